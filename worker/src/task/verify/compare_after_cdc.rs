//! The final verification of a CDC job: compares a table, or a part of it, between source and
//! target without trusting the applied changes. Row versions may limit it to the changed rows.
//!
//! The source may still receive writes while the target stays at a fixed position. A differing row
//! counts as in flight if the change log modifies it after that position, and is then checked against
//! its earlier values. Any other difference is real.
//!
//! An append without CDC compares its shared tables in the same way, but has no log to ask.

use std::time::Duration;

use common::base::error_code::{Code, Failure};
use common::base::fault_injection::Fault;
use common::base::id::TableNo;
use common::base::remedy::{Action, Remedy};
use common::cdc::{Checkpoint, FollowMode, StartPosition};
use common::plan::PartitionSpec;
use common::protocol::task::{CompareResult, TaskResult};
use common::schema::KeySample;
use common::verify::changed_rows::fits_single_scan;
use common::verify::row_diff::{RowMismatch, count_mismatches};
use common::verify::split::is_hash_split;
use common::verify::{DifferenceCounts, DifferenceKind};
use connector_base::shared::fault_injection;
use connector_base::{Error, Result};

use super::in_flight_changes::AppliedState;
use super::range_comparison::FirstPass;
use super::range_hashing::RangeReader;
use super::row_samples::RowSamples;
use super::rows_at_position::remove_confirmed;
use super::{changed_rows, generated_values, replay_snapshot, table_split};
use crate::runtime::work_unit_context::TaskContext;
use crate::task::cdc::explain_difference;
use crate::task::inspect::schema_drift;

/// Maximum number of differing rows that are reported in detail.
const LISTED_MAX: usize = 5;

pub(crate) async fn run(
    ctx: &TaskContext,
    no: TableNo,
    at: StartPosition,
    writes_blocked: bool,
    part: Option<PartitionSpec>,
) -> Result<TaskResult> {
    // The plan includes the changes that CDC has reported, but during a cutover it is still running.
    let altered = if writes_blocked {
        let stored = read_checkpoint(ctx).await?.altered.remove(&no);
        stored.map(|table| table.with_later_acceptances(&ctx.job.spec))
    } else {
        None
    };
    let table = altered.map_or_else(|| ctx.table(no), Ok)?;
    let is_whole = part.is_none();
    let (columns, ranges) = part.map_or_else(Default::default, |part| (part.key, part.ranges));
    let range = RangeReader::new(ctx, table, columns, ranges, None)?;
    // A cutover verifies only small tables.
    if !writes_blocked
        && let Some(result) = Box::pin(narrow_or_split(&range, no, &at, is_whole)).await?
    {
        return Ok(result);
    }
    Box::pin(range.check_placement()).await?;
    let plan = ctx.plan()?;
    if plan.follow == FollowMode::Off && !plan.is_shared(&range.table) {
        if ctx.job.spec.verifies_placement() {
            ensure_same_keys(&range, &Box::pin(FirstPass::run(&range)).await?)?;
        }
        let compared = Box::pin(generated_values::compare(&range)).await?;
        return Ok(TaskResult::Compared(compared));
    }
    let compared = Box::pin(compare(&range, no, at, writes_blocked)).await?;
    let listed = &compared.listed;
    if !listed.is_empty()
        && listed
            .iter()
            .all(|row| generated_values::explains(&range, row))
    {
        return Err(generated_values::difference_error(&range, listed));
    }
    Ok(TaskResult::Compared(compared))
}

/// Compares only the changed rows, or else splits a whole table. Returns `None` if neither applies.
async fn narrow_or_split(
    range: &RangeReader<'_>,
    no: TableNo,
    at: &StartPosition,
    is_whole: bool,
) -> Result<Option<TaskResult>> {
    let (ctx, table) = (range.ctx, &range.table);
    let mut split: Option<KeySample> = None;
    let splits_first = is_whole && !fits_single_scan(&ctx.job.spec, table);
    if splits_first {
        split = table_split::split_large_table(ctx, table).await?;
    }
    // Key ranges keep the scans short, whereas each hash slice would scan the whole table.
    if split
        .as_ref()
        .is_none_or(|split| is_hash_split(table, split.columns()))
        && !range.is_hash_slice()
        && let Some(compared) = Box::pin(compare_changed_rows(range, no, at)).await?
    {
        return Ok(Some(TaskResult::Compared(compared)));
    }
    if is_whole && !splits_first {
        split = table_split::split_large_table(ctx, table).await?;
    }
    Ok(split.map(TaskResult::Cut))
}

/// Compares the rows that either side has written since the copy. Returns `None` unless all other
/// rows are known to be equal.
async fn compare_changed_rows(
    range: &RangeReader<'_>,
    no: TableNo,
    at: &StartPosition,
) -> Result<Option<CompareResult>> {
    let Some(changed) = Box::pin(changed_rows::find(range, no, at)).await? else {
        return Ok(None);
    };
    let mut compared = CompareResult::default();
    if let Some(conditions) = changed.conditions {
        compared = Box::pin(compare(&range.with_keys(conditions), no, at.clone(), false)).await?;
    }
    let (table, rows, unchanged) = (
        range.table.source.full_name(),
        compared.at_target.rows,
        changed.equal_rows,
    );
    if rows + unchanged != changed.target_rows {
        return Ok(None);
    }
    tracing::info!(%table, rows, unchanged, "compared only the changed rows");
    range
        .throttle_server_scan(Duration::ZERO, unchanged, true)
        .await;
    compared.at_source.rows += unchanged;
    compared.at_target.rows += unchanged;
    Ok(Some(compared))
}

/// Fails if a shard's rows are not those that the source assigns to it. No log can excuse that, because
/// another shard may have stopped before or after the same change.
fn ensure_same_keys(range: &RangeReader<'_>, pass: &FirstPass) -> Result<()> {
    let (missing, extra) = (pass.mismatches.counts.missing, pass.mismatches.counts.extra);
    if missing + extra == 0 || !range.table.has_filter() {
        return Ok(());
    }
    let what = format!(
        "table {} has other rows than its source ({missing} missing, {extra} extra); without a \
         cutover, a row that changes its shard can be lost or doubled",
        range.table.source.full_name()
    );
    let repair = "stop writes on the source, run sterna verify -f JOB_FILE --plan repair.json, \
                  apply that plan with `sterna repair`";
    Err(Error::refused(
        Failure::new(Code::Differences, what)
            .remedy(Remedy::on_target(repair).then(Action::Resume)),
    ))
}

async fn read_checkpoint(ctx: &TaskContext) -> Result<Checkpoint> {
    let checkpoint = ctx.target()?.writable()?.checkpoint(&ctx.job.uid).await?;
    Ok(checkpoint.unwrap_or_default())
}

async fn first_pass(range: &RangeReader<'_>, no: TableNo, at: &StartPosition) -> Result<FirstPass> {
    // One write makes the checksums of a slice differ, and each costs a scan of the whole table.
    // Those of a table that is being updated are likely to differ too.
    let is_updated = replay_snapshot::find(&range.ctx.job.uid)
        .upgrade()
        .is_some_and(|held| held.has_updates(no));
    if (range.is_hash_slice() || is_updated || range.key_conditions.is_some())
        && !range.scope.target.is_unknown()
        && range.ctx.source()?.change_log()?.log_end().await?.order > at.position.order
    {
        return FirstPass::read_rows(range).await;
    }
    FirstPass::run(range).await
}

/// Explaining a difference takes the change log, and therefore the plans of all tables.
async fn compare(
    copied: &RangeReader<'_>,
    no: TableNo,
    at: StartPosition,
    writes_blocked: bool,
) -> Result<CompareResult> {
    let widened = copied.with_generated_values(false);
    let (ctx, range) = (copied.ctx, widened.as_deref().unwrap_or(copied));
    let pass = match first_pass(range, no, &at).await {
        Err(error) if error.failure.code == Code::SourceFailed && !writes_blocked => {
            return Err(schema_drift::explain_table_error(ctx, &copied.table, error, false).await);
        }
        result => result?,
    };
    fault_injection::point(Fault::VerifyMidway).await?;
    let mut compared = CompareResult {
        at_source: pass.at_source,
        at_target: pass.at_target,
        ..CompareResult::default()
    };
    if pass.mismatches.counts == DifferenceCounts::default() {
        compared.at_target = compared.at_source;
        return Ok(compared);
    }
    if ctx.job.spec.verifies_placement() && !writes_blocked {
        ensure_same_keys(range, &pass)?;
    }
    let has_log = ctx.plan()?.follow != FollowMode::Off;
    if has_log && !writes_blocked && ctx.plan()?.log_gap(&copied.table).is_some() {
        // No log shows whether the rows were written after their sync, so the table stays unverified.
        compared.written_since = true;
        return Ok(compared);
    }
    let checkpoint = match has_log {
        true => read_checkpoint(ctx).await?,
        false => Checkpoint::default(),
    };
    let plan = ctx.altered_plan(&checkpoint.altered).await?;
    let applied_state = &AppliedState::new(at, &plan.tables, &checkpoint);
    let (mut listed, mut chunks) = (Vec::<RowMismatch>::new(), pass.mismatches.chunks());
    while let Some(mut mismatches) = chunks.next().await? {
        // During a cutover, the CDC task is still running and is using the change log.
        if has_log && !writes_blocked {
            let hashes = widened.is_none().then_some(&pass.target_rows);
            let lookup = pass.lookup.as_ref().filter(|_| widened.is_none());
            let by_key = lookup.map(|lookup| copied.with_keys(lookup.conditions.clone()));
            let rows = by_key.as_deref().unwrap_or(copied);
            let checking = remove_confirmed(rows, applied_state, no, hashes, &mut mismatches);
            Box::pin(checking).await?;
        }
        compared.counts.merge(&count_mismatches(&mismatches));
        listed.extend(mismatches.into_iter().filter(is_real_difference));
        listed.truncate(LISTED_MAX);
    }
    match (compared.counts.differing(), compared.counts.in_flight) {
        // As of the target's position, at most the representation of values differs.
        (0, 0) => {
            let found = &pass.mismatches.counts;
            compared.at_source.rows = compared.at_source.rows + found.extra - found.missing;
            compared.at_target = compared.at_source;
        }
        (0, _) => compared.written_since = true,
        _ if !has_log => {}
        _ => compared.missed = explain_difference(ctx, &plan, no).await?,
    }
    compared.listed = RowSamples::new(&listed).describe(range, &listed).await?;
    Ok(compared)
}

fn is_real_difference(mismatch: &RowMismatch) -> bool {
    !matches!(
        mismatch.class,
        DifferenceKind::InFlight | DifferenceKind::Representation
    )
}
