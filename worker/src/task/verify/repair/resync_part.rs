//! Repairs one part of a table for a table sync, while the source is being written to.
//!
//! Nothing is rechecked: any version of a row that the source had since the sync's position will do,
//! because the replay follows. A table whose changes cannot be replayed twice must instead equal one
//! source snapshot, so it is compared and repaired from a single read. If a column cannot be
//! compared, all rows are rewritten. A repair job instead writes only the differences that a
//! verification reports, and only in the ranges of its plan.

use std::time::Duration;

use common::base::error_code::{Code, Failure};
use common::cdc::StaleCause;
use common::protocol::job_context::RewriteStage;
use common::protocol::lease::Epoch;
use common::protocol::recovery_task::{RecoveryResult, ResyncPart, RewrittenRows};
use common::protocol::table_sync::SyncMode;
use common::protocol::task::TaskResult;
use common::row::digest::Digest;
use common::schema::RangeKey;
use common::schema::{CellForm, KeyRange};
use common::spec::job::JobPurpose;
use common::throttle::MonitoredSide;
use common::transform::OriginalValues;
use common::verify::DifferenceKind;
use common::verify::checksum::RowHashes;
use common::verify::deletion_limit::{self, PlannedChanges};
use common::verify::row_diff::RowMismatch;
use connector_base::{Error, Result};

use super::rewrite::Selection;
use super::row_writer::RepairWriter;
use super::staged_rows::StagedRows;
use super::unmatched_rows::UnmatchedRows;
use super::{replaced_rows, rewrite, saved_rows};
use crate::runtime::work_unit_context::TaskContext;
use crate::task::cdc::{DisplacingApplier, unlogged_cascades};
use crate::task::inspect::schema_drift;
use crate::task::schema::sync_definitions;
use crate::task::verify::hash_spool::HashSpool;
use crate::task::verify::mismatch_list::MismatchList;
use crate::task::verify::range_comparison::{FirstPass, compare_range, hash_side};
use crate::task::verify::range_hashing::{RangeReader, TargetHashing};
use crate::task::verify::table_split;

/// The time that other shards get to delete the rows that have moved to a rejected part.
const SIBLING_WAIT: Duration = Duration::from_millis(250);

pub(crate) async fn run(ctx: &TaskContext, part: ResyncPart) -> Result<TaskResult> {
    let table = ctx.table(part.table)?;
    let (columns, ranges) = match part.range.clone() {
        Some((columns, range)) => (columns, vec![range]),
        None => planned_ranges(ctx, &table.source.full_name())?,
    };
    let mut range = RangeReader::new(ctx, table, columns, ranges, None)?;
    range.pinned = Box::pin(needs_snapshot(&range, &part)).await?;
    if ctx.job.spec.is_reverse() && range.table.has_incomparable_column() {
        let originals = OriginalValues::take(&mut range.table, &ctx.job.spec, &ctx.plan()?.source);
        range.originals = Some(originals.into());
    }
    if rewrites_all_rows(&range) {
        range.target_hashing = TargetHashing::Distrusted;
    }
    match repair(&mut range, &part).await {
        Err(error) if error.failure.code == Code::SourceFailed => {
            Err(schema_drift::explain_table_error(ctx, &range.table, error, false).await)
        }
        Err(error) => {
            Err(Box::pin(sync_definitions::explain_part_error(ctx, part.table, error)).await)
        }
        result => result,
    }
}

fn rewrites_all_rows(range: &RangeReader<'_>) -> bool {
    range.ctx.job.spec.moves_rows() && range.table.has_incomparable_column()
}

/// Returns the columns and bounds of all ranges that a repair job may write in a table; none for the
/// whole table.
fn planned_ranges(ctx: &TaskContext, table: &str) -> Result<(RangeKey, Vec<KeyRange>)> {
    let Some(options) = ctx.job.spec.repair() else {
        return Ok(Default::default());
    };
    let (mut key, mut ranges) = (None, Vec::new());
    for listed in options.ranges.iter().filter(|listed| listed.table == table) {
        if listed.key.columns.is_empty() || listed.ranges.is_empty() {
            return Ok(Default::default());
        }
        if **key.get_or_insert(&listed.key) != listed.key {
            let what = format!("the ranges of table {table} have different columns");
            return Err(Error::permanent(Code::RepairPlan, what));
        }
        ranges.extend_from_slice(&listed.ranges);
    }
    Ok((key.cloned().unwrap_or_default(), ranges))
}

/// Returns whether the replay must skip exactly those changes that the part's rows contain. It
/// must for a table without a key, and for one whose unique conflicts it could not resolve.
async fn needs_snapshot(range: &RangeReader<'_>, part: &ResyncPart) -> Result<bool> {
    let (ctx, table) = (range.ctx, &range.table);
    let sync = ctx.job.sync.as_ref();
    if part.range.is_some()
        || sync.is_some_and(|sync| sync.mode == SyncMode::NoReplay)
        || ctx.plan()?.log_gap(table).is_some()
    {
        return Ok(false);
    }
    if table.change_key().is_empty() {
        return Ok(true);
    }
    if (DisplacingApplier::resolves_all_conflicts(table) && !table.may_merge_keys(&ctx.job.spec))
        || range.scope.target.is_unknown()
        || !selection(range, part).is_all()
    {
        return Ok(false);
    }
    // Skipping a change would also skip its unlogged cascades.
    let plan = ctx.whole_plan().await?;
    let cascades = unlogged_cascades(ctx, &plan.tables).await?;
    let is_child = cascades.keys().iter().any(|key| key.child == part.table);
    let is_parent = cascades.to(part.table).next().is_some();
    Ok(!is_child && !is_parent)
}

/// Returns the differences that the user has requested to repair. Before a replay, a table without
/// a key is repaired completely.
fn selection<'a>(range: &RangeReader<'a>, part: &ResyncPart) -> Selection<'a> {
    let sync = range.ctx.job.sync.as_ref();
    let sync = sync.filter(|sync| sync.cause(part.table) == Some(StaleCause::Requested));
    let request = sync.and_then(|sync| sync.request.as_ref());
    let (ranges, only) = match (&range.ctx.job.spec.purpose, request) {
        (JobPurpose::Repair(options), _) => (&options.ranges, &options.only),
        (_, Some(request)) if !range.table.change_key().is_empty() => {
            (&request.ranges, &request.only)
        }
        _ => return Selection::default(),
    };
    let name = range.table.source.full_name();
    let mut listed = Vec::from_iter(ranges.iter().filter(|listed| listed.table == name));
    if let Some((_, bounds)) = &part.range
        && let Some(own) = listed
            .iter()
            .copied()
            .find(|listed| listed.ranges.contains(bounds))
    {
        listed = vec![own];
    }
    let keys = listed.into_iter().flat_map(|listed| &listed.keys);
    Selection::new(range, only, keys.map(String::as_str).collect())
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
    Box::pin(prepare_shard_part(range, part)).await?;
    let is_comparing = ctx.job.rewrite_stage == RewriteStage::Comparing;
    // The only part of a repair job knows the totals, which saves a pass.
    let checks_limit = is_comparing && is_only_part(ctx, part);
    let is_comparing = is_comparing && !checks_limit;
    let (at_target, found, mut source_rows) = Box::pin(compare(range, part, is_comparing)).await?;
    let selection = selection(range, part);
    let mismatches = stale_rows(range, &found, &selection).await?;
    let counts = mismatches.counts;
    if range.scope.target.is_unknown() && selection.is_all() && counts.extra + counts.different > 0
    {
        return Err(unowned_rows_error(range));
    }
    let snapshot = source_rows.as_mut().and_then(|rows| rows.snapshot.take());
    let snapshot = snapshot.filter(|_| range.pinned);
    if checks_limit {
        let changes = PlannedChanges::new(at_target.rows, &counts).of_some_ranges(&range.table);
        deletion_limit::check(&ctx.job.spec, [(&range.table, changes)]).map_err(Error::refused)?;
    }
    super::ensure_deletable(range, &counts)?;
    saved_rows::ensure_possible(range, &counts)?;
    let saves = saved_rows::is_required(ctx, &counts);
    if is_comparing && ctx.job.is_adopting && counts.extra + counts.different > 0 {
        Box::pin(ensure_target_is_idle(range, at_target)).await?;
    }
    let note = match counts.differing() {
        0 => None,
        _ if is_comparing => return Ok(rewrite::comparison_report(at_target, counts, None)),
        _ if saves && rewrites_all_rows(range) => {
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
        false => rewrite::rewrite_report(note, result),
    })
}

/// Lets the other shards go first if the part was rejected, and looks for rows on the wrong shard.
async fn prepare_shard_part(range: &RangeReader<'_>, part: &ResyncPart) -> Result<()> {
    if range.ctx.plan()?.merges_shard(&range.ctx.job.spec) {
        tokio::time::sleep(SIBLING_WAIT * part.rejections).await;
    }
    range.check_placement().await
}

fn is_only_part(ctx: &TaskContext, part: &ResyncPart) -> bool {
    let Some(options) = ctx.job.spec.repair() else {
        return false;
    };
    matches!(options.ranges.as_slice(), [only]
        if part.range.iter().all(|(_, own)| only.ranges.iter().eq([own])))
}

/// Returns the target's digest, the differences, and their source rows if those are staged already.
async fn compare(
    range: &RangeReader<'_>,
    part: &ResyncPart,
    only_counts: bool,
) -> Result<(Digest, MismatchList, Option<StagedRows>)> {
    // Another tool may be replicating to the target, so a repair job skips rows that are in flight.
    if !only_counts && !range.ctx.job.spec.moves_rows() {
        let (result, found) = Box::pin(compare_range(range)).await?;
        return Ok((result.at_target, found, None));
    }
    // The rows of a single read have no conflicting unique values.
    if range.pinned || (part.rejections > 0 && part.range.is_none()) {
        return Box::pin(compare_in_snapshot(range)).await;
    }
    // Server-side checksums would cost an extra scan of every part that has changed.
    let pass = Box::pin(FirstPass::read_rows(range)).await?;
    Ok((pass.at_target, pass.mismatches, None))
}

async fn open_writer<'a>(range: &RangeReader<'a>, part: &ResyncPart) -> Result<RepairWriter<'a>> {
    let ctx = range.ctx;
    let mut writer = RepairWriter::new(range, part.lane);
    if ctx.job.spec.moves_rows() && !range.pinned && !range.table.change_key().is_empty() {
        let keeps_rows = ctx.job.rewrite_stage == RewriteStage::Approved
            && (!range.scope.target.is_all()
                || !saved_rows::target_only_columns(range).await?.is_empty());
        // The holder of a unique value may be a row that the user has not selected.
        let cause = ctx
            .job
            .sync
            .as_ref()
            .and_then(|sync| sync.cause(part.table));
        let is_partial = !selection(range, part).is_all()
            || (cause == Some(StaleCause::Requested) && part.range.is_some());
        // The new version of a row may not fit.
        let keeps_rows = keeps_rows || is_partial || cause == Some(StaleCause::UnfitValue);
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
        .fix_and_resume("stop the writes to the target");
    Err(Error::refused(failure))
}

fn unowned_rows_error(range: &RangeReader<'_>) -> Error {
    let what = format!(
        "rows of {} differ from the source, but the job's row filter does not show whether they belong to the job",
        range.table.target.full_name()
    );
    let fix = "delete the job's outdated rows on the target";
    Error::refused(Failure::new(Code::TargetActive, what).fix_and_resume(fix))
}

/// Returns the target's digest, the differences, and their source rows, which are staged in the
/// read that compares them.
pub(super) async fn compare_in_snapshot(
    range: &RangeReader<'_>,
) -> Result<(Digest, MismatchList, Option<StagedRows>)> {
    let (target_sums, target_hashes) = Box::pin(hash_side(range, MonitoredSide::Target)).await?;
    let mut unmatched = UnmatchedRows::new(target_hashes).await?;
    let mut source_hashes = HashSpool::default();
    let differs = |row: RowHashes| {
        let is_unmatched = !unmatched.take([row.key, row.row, row.raw]);
        if is_unmatched {
            source_hashes.push([row.key, row.row, row.raw]);
        }
        is_unmatched
    };
    let new_rows = Box::pin(StagedRows::read(
        range,
        MonitoredSide::Source,
        Some(differs),
    ))
    .await?;
    let source_hashes = source_hashes.into_sorted(|_| true).await?;
    let target_hashes = unmatched.remaining().await?;
    let found = MismatchList::from_row_hashes(&source_hashes, &target_hashes).await?;
    let found = range.without_foreign_rows(found).await?;
    Ok((target_sums.digest(), found, Some(new_rows)))
}

/// Returns the mismatches to repair. Another representation of a value counts only if the job
/// copies values unconverted.
pub(super) async fn stale_rows(
    range: &RangeReader<'_>,
    found: &MismatchList,
    selection: &Selection<'_>,
) -> Result<MismatchList> {
    let is_exact = range.table.form == CellForm::Native && range.ctx.job.spec.moves_rows();
    let select = |mut mismatch: RowMismatch| {
        if mismatch.class == DifferenceKind::Representation && is_exact {
            mismatch.class = DifferenceKind::Different;
        }
        selection.contains(&mismatch).then_some(mismatch)
    };
    found.filter_map(select).await
}
