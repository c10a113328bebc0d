//! Rewrites the differing rows of one range, for resync, adoption and repair alike.
//!
//! A target row is saved before it is deleted or overwritten, and is addressed only by the key, or
//! the values, with which it was read inside the job's scope. All stale rows are updated or deleted
//! before any row is inserted, so that their keys and unique values are free.

use std::collections::BTreeSet;

use common::base::error_code::{Code, ErrorClass};
use common::protocol::task::TaskResult;
use common::row::digest::Digest;
use common::throttle::MonitoredSide;
use common::verify::row_diff::RowMismatch;
use common::verify::{DifferenceCounts, DifferenceKind, RangeResult};
use connector_base::{Error, Result};

use super::row_writer::{RepairOperation, RepairWriter};
use super::staged_rows::{RowFile, StagedRows, next_batch};
use super::{duplicate_keys, saved_rows};
use crate::runtime::saved_row_store::SavedRowKind;
use crate::task::verify::hash_spool::{HashSpool, Record, SpoolCursor};
use crate::task::verify::mismatch_list::MismatchList;
use crate::task::verify::range_hashing::RangeReader;

/// The number of times that a range's rejected updates are halved to find the rows at fault. Each
/// rejection costs a new session.
const BISECTIONS_MAX: u32 = 256;

/// Returns the report of a part's first pass. See `RewriteStage::Comparing`.
pub(crate) fn comparison_report(
    at_target: Digest,
    counts: DifferenceCounts,
    result: Option<TaskResult>,
) -> TaskResult {
    let found = RangeResult {
        at_target,
        counts,
        ..RangeResult::default()
    };
    match result {
        Some(result) => result.with_findings(|findings| findings.compared = Some(found)),
        None => TaskResult::Examined(Box::new(found)),
    }
}

/// Adds the note about saved rows to a part's result. See `RewriteStage::Approved`.
pub(crate) fn rewrite_report(note: Option<String>, result: TaskResult) -> TaskResult {
    result.with_findings(|findings| findings.saved_rows = note)
}

/// The differences that a user has chosen to repair. An empty list selects all.
#[derive(Default)]
pub(super) struct Selection<'a> {
    pub classes: &'a [DifferenceKind],
    pub key_hashes: BTreeSet<&'a str>,
}

impl<'a> Selection<'a> {
    /// With unknown ownership, a differing row is overwritten only if `only` names that class.
    pub(super) fn new(
        range: &RangeReader<'_>,
        only: &'a [DifferenceKind],
        key_hashes: BTreeSet<&'a str>,
    ) -> Self {
        let mut classes = only;
        if classes.is_empty() && range.scope.target.is_unknown() {
            classes = &[DifferenceKind::Missing];
        }
        Selection {
            classes,
            key_hashes,
        }
    }

    pub(super) fn is_all(&self) -> bool {
        self.classes.is_empty() && self.key_hashes.is_empty()
    }

    pub(super) fn contains(&self, row: &RowMismatch) -> bool {
        !matches!(
            row.class,
            DifferenceKind::Representation | DifferenceKind::InFlight
        ) && (self.classes.is_empty() || self.classes.contains(&row.class))
            && (self.key_hashes.is_empty()
                || self
                    .key_hashes
                    .contains(format!("{:032x}", row.key).as_str()))
    }
}

/// Rewrites `mismatches`, from `source_rows` if those are staged already.
pub(super) async fn run(
    range: &mut RangeReader<'_>,
    mut writer: RepairWriter<'_>,
    mismatches: &MismatchList,
    source_rows: Option<StagedRows>,
    saves: bool,
) -> Result<()> {
    if saves {
        range.target_only_columns = saved_rows::target_only_columns(range).await?;
    }
    let (mut old, mut new) = match source_rows {
        Some(new) => (
            Box::pin(StagedRows::read_differing(
                range,
                MonitoredSide::Target,
                mismatches,
            ))
            .await?,
            new,
        ),
        None => Box::pin(StagedRows::read_both(range, mismatches)).await?,
    };
    let widened = Box::pin(duplicate_keys::widen(range, mismatches, &old.index)).await?;
    let mismatches = widened.as_ref().unwrap_or(mismatches);
    if widened.is_some() {
        let reading = StagedRows::read_differing(range, MonitoredSide::Source, mismatches);
        new = Box::pin(reading).await?;
    }
    let has_key = !range.hasher().key_places().is_empty() && writer.can_update();
    let rows = Box::pin(RowLocations::find(
        mismatches, &old.index, &new.index, has_key,
    ))
    .await?;
    if saves {
        let lost = rows.lost();
        Box::pin(saved_rows::save(
            range,
            &mut old.file,
            &lost,
            SavedRowKind::Planned,
        ))
        .await?;
        range.target_only_columns.clear();
    } else if !rows.deleted.is_empty() {
        Box::pin(saved_rows::save_at_failback(
            range,
            &mut old.file,
            &rows.deleted,
        ))
        .await;
    }
    writer
        .write_all(RepairOperation::Delete, &mut old.file, &rows.deleted)
        .await?;
    let rejected = update_rows(&mut writer, &mut new.file, &rows.updated).await?;
    writer
        .write_all(RepairOperation::Delete, &mut new.file, &rejected)
        .await?;
    writer.release_unique_values().await?;
    writer
        .write_all(RepairOperation::Insert, &mut new.file, &rejected)
        .await?;
    writer
        .write_all(RepairOperation::Insert, &mut new.file, &rows.inserted)
        .await?;
    writer.commit().await
}

/// Updates rows in place. Returns those that the target rejects, as it does while a row of another
/// range holds one of their unique values, or fails if the writer must keep them.
async fn update_rows(
    writer: &mut RepairWriter<'_>,
    rows: &mut RowFile,
    locations: &HashSpool,
) -> Result<HashSpool> {
    let (mut rejected, mut bisections) = (HashSpool::default(), 0);
    let mut has_rejections = false;
    let mut locations = locations.cursor();
    while let Some(batch) = next_batch(&mut locations).await? {
        // A rejection rolls back the open transaction.
        writer.commit().await?;
        let mut pending = vec![batch];
        while let Some(mut batch) = pending.pop() {
            match writer
                .write(RepairOperation::Update, rows.read(&batch)?)
                .await
            {
                Ok(()) => {}
                Err(error) if !is_rejection(&error) => return Err(error),
                Err(_) if batch.len() > 1 && bisections < BISECTIONS_MAX => {
                    bisections += 1;
                    pending.push(batch.split_off(batch.len() / 2));
                    pending.push(batch);
                }
                Err(_) => {
                    has_rejections = true;
                    for location in batch {
                        rejected.push(location);
                    }
                }
            }
        }
    }
    let rejected = rejected.into_sorted(|_| true).await?;
    if !has_rejections {
        return Ok(rejected);
    }
    let exchanging = async {
        writer
            .write_all(RepairOperation::Exchange, rows, &rejected)
            .await?;
        writer.commit().await
    };
    let exchanged = Box::pin(exchanging).await;
    match exchanged {
        Ok(()) => HashSpool::default().into_sorted(|_| true).await,
        Err(error) if is_rejection(&error) && !writer.keeps_rows => Ok(rejected),
        Err(error) => Err(error),
    }
}

pub(crate) fn is_rejection(error: &Error) -> bool {
    error.class == ErrorClass::Permanent
        && matches!(
            error.failure.code,
            Code::TargetRejected | Code::ReplayMismatch
        )
}

/// The locations of staged rows by what happens to them, in the order in which they were read.
#[derive(Default)]
pub(super) struct RowLocations {
    /// Target rows.
    deleted: HashSpool,
    overwritten: HashSpool,
    /// Source rows.
    updated: HashSpool,
    inserted: HashSpool,
}

impl RowLocations {
    /// A row that was deleted before it could be staged is left to the next comparison or the replay.
    pub(super) async fn find(
        mismatches: &MismatchList,
        old_index: &HashSpool,
        new_index: &HashSpool,
        has_key: bool,
    ) -> Result<RowLocations> {
        let (mut old_index, mut new_index) = (old_index.cursor(), new_index.cursor());
        let (mut rows, mut chunks) = (RowLocations::default(), mismatches.chunks());
        while let Some(chunk) = chunks.next().await? {
            for (at, mismatch) in chunk.iter().enumerate() {
                let (key, class) = (mismatch.key, mismatch.class);
                // A target without a key constraint can have several rows with one key.
                let neighbors = &chunk[at.saturating_sub(1)..chunk.len().min(at + 2)];
                let is_unique = has_key
                    && mismatch.copies == 1
                    && neighbors
                        .iter()
                        .filter(|neighbor| neighbor.key == key)
                        .count()
                        == 1;
                for _ in 0..mismatch.copies {
                    let (mut old, mut new) = (None, None);
                    if class != DifferenceKind::Missing {
                        old = next_location(&mut old_index, key).await?;
                    }
                    if class != DifferenceKind::Extra {
                        new = next_location(&mut new_index, key).await?;
                    }
                    rows.add(old, new, is_unique);
                }
            }
        }
        for spool in [
            &mut rows.deleted,
            &mut rows.overwritten,
            &mut rows.updated,
            &mut rows.inserted,
        ] {
            *spool = std::mem::take(spool).into_sorted(|_| true).await?;
        }
        Ok(rows)
    }

    /// Returns the target rows to save, by action.
    pub(super) fn lost(&self) -> [(&'static str, &HashSpool); 2] {
        [
            ("deleted", &self.deleted),
            ("overwritten", &self.overwritten),
        ]
    }

    fn add(&mut self, old: Option<Record>, new: Option<Record>, is_unique: bool) {
        let (old_rows, new_rows) = match is_unique && old.is_some() && new.is_some() {
            true => (&mut self.overwritten, &mut self.updated),
            false => (&mut self.deleted, &mut self.inserted),
        };
        if let Some(old) = old {
            old_rows.push(old);
        }
        if let Some(new) = new {
            new_rows.push(new);
        }
    }
}

async fn next_location(index: &mut SpoolCursor<'_>, key: u128) -> Result<Option<Record>> {
    let entry = index.next_with_key(key).await?;
    Ok(entry.map(|[_, offset, length]| [offset, length, length]))
}
