//! Repairs one part of a table for a resync, while the source is being written to.
//!
//! Nothing is rechecked: any version of a row that the source had since the resync's position will
//! do, because the replay follows. A table without a key must instead equal one source snapshot, so
//! it is compared and repaired from a single read. If a column cannot be compared, all rows are
//! rewritten.

use common::base::error_code::Code;
use common::protocol::lease::Epoch;
use common::protocol::recovery_task::{RecoveryResult, ResyncPart, RewrittenRows};
use common::protocol::task::TaskResult;
use common::schema::CellForm;
use common::throttle::MonitoredSide;
use common::verify::DifferenceKind;
use common::verify::checksum::RowHashes;
use common::verify::row_diff::RowMismatch;
use connector_base::Result;

use super::row_writer::{RepairOperation, RepairWriter};
use super::staged_rows::StagedRows;
use crate::runtime::work_unit_context::TaskContext;
use crate::task::inspect::schema_drift;
use crate::task::verify::hash_spool::HashSpool;
use crate::task::verify::mismatch_list::MismatchList;
use crate::task::verify::range_comparison::{FirstPass, hash_side};
use crate::task::verify::range_hashing::RangeReader;
use crate::task::verify::table_split;

pub async fn run(ctx: &TaskContext, part: ResyncPart) -> Result<TaskResult> {
    let table = ctx.table(part.table)?;
    let (columns, ranges) = match part.range.clone() {
        Some((columns, range)) => (columns, vec![range]),
        None => Default::default(),
    };
    let mut range = RangeReader::new(ctx, table, columns, ranges, None)?;
    range.pinned = range.table.change_key().is_empty();
    range.distrusts_target = range.table.has_incomparable_column();
    match repair(&range, &part).await {
        Err(error) if error.failure.code == Code::SourceFailed => {
            Err(schema_drift::explain_table_error(ctx, &range.table, error, false).await)
        }
        result => result,
    }
}

async fn repair(range: &RangeReader<'_>, part: &ResyncPart) -> Result<TaskResult> {
    let ctx = range.ctx;
    let open = || Box::pin(RepairWriter::open(range, part.table, part.lane));
    // An earlier owner may still be writing, so it is fenced even if nothing differs.
    let fenced = match part.is_new && ctx.lease.epoch == Epoch(1) {
        true => None,
        false => Some(open().await?),
    };
    if !range.pinned
        && part.range.is_none()
        && let Some(split) = table_split::split_large_table(ctx, &range.table).await?
    {
        return Ok(TaskResult::Cut(split));
    }
    let (mismatches, old_rows, mut new_rows) = match range.pinned {
        true => Box::pin(compare_in_snapshot(range)).await?,
        false => Box::pin(compare_by_key(range)).await?,
    };
    let (counts, snapshot) = (
        mismatches.counts,
        new_rows.snapshot.take().filter(|_| range.pinned),
    );
    if counts.differing() > 0 {
        let mut writer = match fenced {
            Some(writer) => writer,
            None => open().await?,
        };
        if !range.pinned {
            writer = writer.for_changing_source(part.displaces);
        }
        Box::pin(rewrite(writer, &mismatches, old_rows, new_rows)).await?;
    }
    let rows = RewrittenRows {
        inserted: counts.missing,
        updated: counts.different,
        deleted: counts.extra,
    };
    let read_until = ctx.read_until().await?;
    Ok(TaskResult::Recovered(Box::new(RecoveryResult::Repaired {
        rows,
        snapshot,
        read_until,
    })))
}

/// Returns the differences, with the target's and the source's rows of them.
async fn compare_by_key(range: &RangeReader<'_>) -> Result<(MismatchList, StagedRows, StagedRows)> {
    // Server-side checksums would cost an extra scan of every part that has changed.
    let found = FirstPass::read_rows(range).await?.mismatches;
    let mismatches = stale_rows(range, &found).await?;
    let (old_rows, new_rows) = StagedRows::read_both(range, &mismatches).await?;
    Ok((mismatches, old_rows, new_rows))
}

/// Like [`compare_by_key`], but stages all source rows, in the read that compares them.
async fn compare_in_snapshot(
    range: &RangeReader<'_>,
) -> Result<(MismatchList, StagedRows, StagedRows)> {
    let mut source_hashes = HashSpool::default();
    let hash = |row: RowHashes| {
        source_hashes.push([row.key, row.row, row.raw]);
        true
    };
    let (new_rows, (_, target_hashes)) = tokio::try_join!(
        Box::pin(StagedRows::read(range, MonitoredSide::Source, Some(hash))),
        Box::pin(hash_side(range, MonitoredSide::Target))
    )?;
    let source_hashes = source_hashes.into_sorted(|_| true).await?;
    let target_hashes = target_hashes.into_sorted(|_| true).await?;
    let found = MismatchList::from_row_hashes(&source_hashes, &target_hashes).await?;
    let found = range.without_foreign_rows(found).await?;
    let mismatches = stale_rows(range, &found).await?;
    let old_rows = StagedRows::read_differing(range, MonitoredSide::Target, &mismatches).await?;
    Ok((mismatches, old_rows, new_rows))
}

/// Returns the mismatches to repair. Another representation of a value counts only if values are
/// copied unconverted.
async fn stale_rows(range: &RangeReader<'_>, found: &MismatchList) -> Result<MismatchList> {
    let select = |mismatch: RowMismatch| match mismatch.class {
        DifferenceKind::Representation => {
            (range.table.form == CellForm::Native).then_some(RowMismatch {
                class: DifferenceKind::Different,
                ..mismatch
            })
        }
        _ => Some(mismatch),
    };
    found.filter_map(select).await
}

/// Deletes all stale rows before it inserts any, so that their keys and unique values are free.
async fn rewrite(
    mut writer: RepairWriter<'_, '_>,
    mismatches: &MismatchList,
    old_rows: StagedRows,
    new_rows: StagedRows,
) -> Result<()> {
    for (operation, mut rows) in [
        (RepairOperation::Delete, old_rows),
        (RepairOperation::Insert, new_rows),
    ] {
        let (mut chunks, mut index) = (mismatches.chunks(), rows.index.cursor());
        while let Some(chunk) = chunks.next().await? {
            writer
                .run(operation, &chunk, &mut rows.file, &mut index)
                .await?;
            writer.commit().await?;
            writer.throttle().await;
        }
    }
    Ok(())
}
