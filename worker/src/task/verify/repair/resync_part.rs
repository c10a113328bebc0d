//! Repairs one part of a table for a resync, while the source is being written to.
//!
//! Nothing is rechecked: any version of a row that the source had since the resync's position will
//! do, because the replay follows. A table without a key must instead equal one source snapshot, so
//! it is compared and repaired from a single read. If a column cannot be compared, all rows are
//! rewritten.

use common::base::error_code::{Code, Failure};
use common::base::limits::STAGED_TABLE_BYTES_MAX;
use common::protocol::context_extension::RewriteStage;
use common::protocol::lease::Epoch;
use common::protocol::recovery_task::{RecoveryResult, ResyncPart, RewrittenRows};
use common::protocol::task::TaskResult;
use common::row::digest::Digest;
use common::schema::CellForm;
use common::throttle::MonitoredSide;
use common::verify::DifferenceKind;
use common::verify::checksum::RowHashes;
use common::verify::row_diff::RowMismatch;
use connector_base::{Error, Result};

use super::row_writer::RepairWriter;
use super::staged_rows::StagedRows;
use super::{replaced_rows, rewrite, saved_rows};
use crate::runtime::work_unit_context::TaskContext;
use crate::task::inspect::schema_drift;
use crate::task::verify::hash_spool::HashSpool;
use crate::task::verify::mismatch_list::MismatchList;
use crate::task::verify::range_comparison::{FirstPass, hash_side};
use crate::task::verify::range_hashing::{RangeReader, TargetHashing};
use crate::task::verify::table_split;

pub async fn run(ctx: &TaskContext, part: ResyncPart) -> Result<TaskResult> {
    let table = ctx.table(part.table)?;
    let (columns, ranges) = match part.range.clone() {
        Some((columns, range)) => (columns, vec![range]),
        None => Default::default(),
    };
    let mut range = RangeReader::new(ctx, table, columns, ranges, None)?;
    range.pinned = range.table.change_key().is_empty();
    if range.table.has_incomparable_column() {
        range.target_hashing = TargetHashing::Distrusted;
    }
    match repair(&mut range, &part).await {
        Err(error) if error.failure.code == Code::SourceFailed => {
            Err(schema_drift::explain_table_error(ctx, &range.table, error, false).await)
        }
        result => result,
    }
}

async fn repair(range: &mut RangeReader<'_>, part: &ResyncPart) -> Result<TaskResult> {
    let ctx = range.ctx;
    let writer = Box::pin(open_writer(range, part)).await?;
    if !range.pinned
        && part.range.is_none()
        && part.rejections == 0
        && let Some(split) = table_split::split_large_table(ctx, &range.table).await?
    {
        return Ok(TaskResult::Cut(split));
    }
    // The rows of a single read have no conflicting unique values.
    let reads_once = part.rejections > 0
        && part.range.is_none()
        && range.table.source.bytes_estimate <= STAGED_TABLE_BYTES_MAX;
    let (at_target, found, mut source_rows) = if range.pinned || reads_once {
        Box::pin(compare_in_snapshot(range)).await?
    } else {
        // Server-side checksums would cost an extra scan of every part that has changed.
        let pass = Box::pin(FirstPass::read_rows(range)).await?;
        (pass.at_target, pass.mismatches, None)
    };
    let mismatches = stale_rows(range, &found).await?;
    let counts = mismatches.counts;
    if range.scope.target.is_unknown() && counts.extra + counts.different > 0 {
        return Err(unowned_rows_error(range));
    }
    let snapshot = source_rows.as_mut().and_then(|rows| rows.snapshot.take());
    let snapshot = snapshot.filter(|_| range.pinned);
    super::ensure_deletable(range, &counts)?;
    saved_rows::ensure_possible(range, &counts)?;
    let saves = saved_rows::is_required(ctx, &counts);
    let is_comparing = ctx.job.extension.rewrite_stage == RewriteStage::Comparing;
    if is_comparing && ctx.job.extension.is_adopting && counts.extra + counts.different > 0 {
        Box::pin(ensure_target_is_idle(range, at_target)).await?;
    }
    let note = match counts.differing() {
        0 => None,
        _ if is_comparing => return Ok(rewrite::comparison_report(at_target, counts, None)),
        _ if saves && range.table.has_incomparable_column() => {
            let run = replaced_rows::rewrite_incomparable(range, writer, &mismatches, source_rows);
            saved_rows::with_note(ctx, Box::pin(run).await)?
        }
        _ => {
            let run = rewrite::run(range, writer, &mismatches, source_rows, saves);
            saved_rows::with_note(ctx, Box::pin(run).await)?
        }
    };
    let rows = RewrittenRows {
        inserted: counts.missing,
        updated: counts.different,
        deleted: counts.extra,
    };
    let read_until = ctx.read_until().await?;
    let result = TaskResult::Recovered(Box::new(RecoveryResult::Repaired {
        rows,
        snapshot,
        read_until,
    }));
    Ok(match is_comparing {
        true => rewrite::comparison_report(at_target, counts, Some(result)),
        false => rewrite::rewrite_report(ctx, note, result),
    })
}

async fn open_writer<'a>(range: &RangeReader<'a>, part: &ResyncPart) -> Result<RepairWriter<'a>> {
    let ctx = range.ctx;
    let mut writer = RepairWriter::new(range, part.lane);
    if !range.pinned {
        // An older coordinator does not merge the parts that are rejected as a result.
        let keeps_rows = ctx.job.extension.rewrite_stage == RewriteStage::Approved
            && (!range.scope.target.is_all()
                || !saved_rows::target_only_columns(range).await?.is_empty());
        writer = writer.for_changing_source(part.displaces, keeps_rows);
    }
    // An earlier owner may still be writing, so it is fenced even if nothing differs.
    if !part.is_new || ctx.lease.epoch != Epoch(1) {
        writer.fence().await?;
    }
    Ok(writer)
}

/// Fails if the target's rows have changed since they were `compared`, although no part has written.
async fn ensure_target_is_idle(range: &RangeReader<'_>, compared: Digest) -> Result<()> {
    if range.ctx.job.spec.overwrite_active_target
        || hash_side(range, MonitoredSide::Target).await?.0.digest() == compared
    {
        return Ok(());
    }
    let what = format!(
        "another session is writing to {} on the target",
        range.table.target.full_name()
    );
    let failure = Failure::new(Code::TargetActive, what)
        .fix("check whether source and target are swapped")
        .fix("stop the writes to the target, and resume the job");
    Err(Error::refused(failure))
}

fn unowned_rows_error(range: &RangeReader<'_>) -> Error {
    let what = format!(
        "rows of {} differ from the source, but the job's row filter does not show whether they belong to the job",
        range.table.target.full_name()
    );
    let fix = "delete the job's outdated rows on the target and resume the job";
    Error::refused(Failure::new(Code::TargetActive, what).fix(fix))
}

/// Returns the target's digest, the differences, and all source rows, which are staged in the read
/// that compares them.
async fn compare_in_snapshot(
    range: &RangeReader<'_>,
) -> Result<(Digest, MismatchList, Option<StagedRows>)> {
    let mut source_hashes = HashSpool::default();
    let hash = |row: RowHashes| {
        source_hashes.push([row.key, row.row, row.raw]);
        true
    };
    let (new_rows, (target_sums, target_hashes)) = tokio::try_join!(
        Box::pin(StagedRows::read(range, MonitoredSide::Source, Some(hash))),
        Box::pin(hash_side(range, MonitoredSide::Target))
    )?;
    let source_hashes = source_hashes.into_sorted(|_| true).await?;
    let target_hashes = target_hashes.into_sorted(|_| true).await?;
    let found = MismatchList::from_row_hashes(&source_hashes, &target_hashes).await?;
    let found = range.without_foreign_rows(found).await?;
    Ok((target_sums.digest(), found, Some(new_rows)))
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
