//! The differing rows of a range, in any number, and the merge join that finds them.

use std::collections::BTreeSet;

use common::base::limits::PAIRED_ROWS_MAX;
use common::verify::row_diff::{RowMismatch, RowMultiset, compare_multisets};
use common::verify::{DifferenceCounts, DifferenceKind};
use connector_base::Result;

use super::hash_spool::{HashSpool, KeyFilter, Record, SpoolCursor};

/// Number of mismatches that are held in memory at once.
const CHUNK_MISMATCHES: usize = PAIRED_ROWS_MAX as usize / 2;

/// Differing rows in the order in which they were added.
#[derive(Default)]
pub(super) struct MismatchList {
    spool: HashSpool,
    pub counts: DifferenceCounts,
}

impl MismatchList {
    /// Pairs the rows of two sorted spools of key, row and representation hashes.
    pub(crate) async fn from_row_hashes(
        source: &HashSpool,
        target: &HashSpool,
    ) -> Result<MismatchList> {
        let mut list = MismatchList::default();
        let (mut source, mut target) = (source.cursor(), target.cursor());
        loop {
            let heads = [source.peek().await?, target.peek().await?];
            let Some([key, ..]) = heads.into_iter().flatten().min() else {
                return Ok(list);
            };
            // Among duplicates, this changes only the fingerprint, which costs one more recheck.
            if heads[0] == heads[1] {
                source.next().await?;
                target.next().await?;
                continue;
            }
            let source_rows = rows_with_key(&mut source, key).await?;
            let target_rows = rows_with_key(&mut target, key).await?;
            list.extend(compare_multisets(key, &source_rows, &target_rows));
        }
    }

    pub(super) fn extend(&mut self, mismatches: impl IntoIterator<Item = RowMismatch>) {
        for mismatch in mismatches {
            self.counts.add(mismatch.class, mismatch.copies);
            let class_and_copies = ((mismatch.class as u128) << 64) | u128::from(mismatch.copies);
            self.spool
                .push([mismatch.key, mismatch.state, class_and_copies]);
        }
    }

    pub(super) async fn filter_map(
        &self,
        select: impl Fn(RowMismatch) -> Option<RowMismatch>,
    ) -> Result<MismatchList> {
        let (mut selected, mut chunks) = (MismatchList::default(), self.chunks());
        while let Some(chunk) = chunks.next().await? {
            selected.extend(chunk.into_iter().filter_map(&select));
        }
        Ok(selected)
    }

    pub(crate) async fn into_sorted(self) -> Result<MismatchList> {
        Ok(MismatchList {
            spool: self.spool.into_sorted(|_| true).await?,
            counts: self.counts,
        })
    }

    pub(crate) async fn key_filter(&self) -> Result<KeyFilter> {
        self.spool.key_filter().await
    }

    pub(super) async fn first(&self, count: usize) -> Result<Vec<RowMismatch>> {
        let mut first = self.chunks().next().await?.unwrap_or_default();
        first.truncate(count);
        Ok(first)
    }

    pub(super) fn chunks(&self) -> MismatchChunks<'_> {
        MismatchChunks(self.spool.cursor())
    }
}

/// Reads a sorted list in chunks of bounded size. The mismatches of one key share a chunk.
pub(super) struct MismatchChunks<'a>(SpoolCursor<'a>);

impl MismatchChunks<'_> {
    pub(super) async fn next(&mut self) -> Result<Option<Vec<RowMismatch>>> {
        let mut chunk = Vec::new();
        while chunk.len() < CHUNK_MISMATCHES
            && let Some([key, ..]) = self.0.peek().await?
        {
            while let Some(record) = self.0.next_with_key(key).await? {
                chunk.push(decode(record));
            }
        }
        Ok((!chunk.is_empty()).then_some(chunk))
    }
}

fn decode([key, state, class_and_copies]: Record) -> RowMismatch {
    RowMismatch {
        class: DifferenceKind::ALL[(class_and_copies >> 64) as usize],
        key,
        copies: class_and_copies as u64,
        state,
    }
}

/// Takes the rows with `key` from a sorted spool, counted by value and by stored representation.
pub(crate) async fn rows_with_key(
    cursor: &mut SpoolCursor<'_>,
    key: u128,
) -> Result<(RowMultiset, RowMultiset)> {
    let (mut rows, mut stored) = (RowMultiset::new(), RowMultiset::new());
    while let Some([_, row, raw]) = cursor.next_with_key(key).await? {
        *rows.entry(row).or_default() += 1;
        *stored.entry(raw).or_default() += 1;
    }
    Ok((rows, stored))
}

pub(crate) fn keys_of(mismatches: &[RowMismatch]) -> BTreeSet<u128> {
    mismatches.iter().map(|mismatch| mismatch.key).collect()
}
