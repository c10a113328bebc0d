//! Handles keys that occur in several rows of a target table that lacks the key's constraint.
//!
//! A deletion by key removes all of these rows, including one that equals the source's. All must
//! therefore be saved, and the source's row inserted again.

use common::base::error_code::{Code, Failure};
use common::verify::DifferenceKind;
use common::verify::row_diff::RowMismatch;
use connector_base::{Error, Result};

use crate::task::verify::hash_spool::HashSpool;
use crate::task::verify::mismatch_list::MismatchList;
use crate::task::verify::range_hashing::RangeReader;

/// Returns `mismatches` with all rows of each duplicated key marked as different, or `None` if the
/// staged target rows in `index` have no such key.
pub(super) async fn widen(
    range: &RangeReader<'_>,
    mismatches: &MismatchList,
    index: &HashSpool,
) -> Result<Option<MismatchList>> {
    if range.hasher().key_places().is_empty() || mismatches.counts.extra == 0 {
        return Ok(None);
    }
    let (mut widened, mut has_duplicates) = (MismatchList::default(), false);
    let (mut index, mut chunks) = (index.cursor(), mismatches.chunks());
    while let Some(chunk) = chunks.next().await? {
        let groups = Vec::from_iter(chunk.chunk_by(|a, b| a.key == b.key));
        for group in groups {
            let mut copies = 0;
            while index.next_with_key(group[0].key).await?.is_some() {
                copies += 1;
            }
            if copies > 1
                && group
                    .iter()
                    .any(|mismatch| mismatch.class == DifferenceKind::Extra)
            {
                has_duplicates = true;
                widened.extend([RowMismatch {
                    class: DifferenceKind::Different,
                    copies,
                    ..group[0]
                }]);
            } else {
                widened.extend(group.iter().copied());
            }
        }
    }
    // The source's row would come from a later snapshot than the table's other rows.
    if has_duplicates && range.pinned {
        let what = format!(
            "table {} has several rows with one key on the target",
            range.table.target.full_name()
        );
        let fix = "delete these rows on the target";
        return Err(Error::refused(
            Failure::new(Code::TargetRejected, what).fix_and_resume(fix),
        ));
    }
    Ok(has_duplicates.then_some(widened))
}
