//! The tasks before and after the repairs of a table sync. Those that store the checkpoint from which
//! the replay starts first take the fences of earlier writers.

use std::collections::{BTreeMap, BTreeSet};

use crate::task::inspect::table_selection::ensure_partitions_included;
use common::base::error_code::{Code, ErrorClass, Failure};
use common::base::id::{TableNo, TaskNo};
use common::cdc::foreign_key_cascade::changes_cascade;
use common::cdc::{
    Checkpoint, DriftMode, Resynced, StaleCause, StartPosition, TableSuspension, UnreplicatedTables,
};
use common::plan::TablePlan;
use common::protocol::lease::WorkUnit;
use common::protocol::recovery_task::SyncStep;
use common::protocol::recovery_task::{RecoveryResult, ResyncTask};
use common::protocol::table_sync::{SyncContext, SyncMode};
use common::protocol::task::TaskResult;
use common::schema::TableSchema;
use common::schema::difference::TableChange;
use common::schema::table_index::TableIndex;
use connector_base::api::change_stream_and_applier::{SEALED_SYNC_LANE, WRITE_BASELINE_LANE};
use connector_base::{Connector, Error, Result};

use super::apply::checkpoint_rows::checkpoint_rows;
use super::apply::target_session::{NO_BASELINE, connect_lane, hold_fence, lane_session};
use super::schema_change::hidden_data::{Presence, ensure_hidden};
use super::schema_change::state::SchemaState;
use super::{difference_from_plan, spool, start_position, unlogged_cascades};
use crate::runtime::progress_meter::WaitOn;
use crate::runtime::work_unit_context::TaskContext;
use crate::task::inspect::lineage;
use crate::task::schema::sync_definitions;
use crate::task::verify::repair::resync_part;

/// An invalid baseline, after which write detection reports that it covers only the time since. Other
/// clients may have written to the tables that were not synced.
const DISCARDED_BASELINE: &str = "discarded";

const ALTERED_REASON: &str = "the table was altered or dropped while it was stale";

pub(crate) async fn run(ctx: &TaskContext, task: ResyncTask) -> Result<TaskResult> {
    match task {
        ResyncTask::Start {
            apart,
            abandoned_lanes,
        } => {
            fence_lanes(ctx, &abandoned_lanes).await?;
            let current = ctx
                .shared
                .contexts
                .fetch_current(ctx.lease.job, &ctx.job)
                .await?;
            if let Some(origin) = &current.source_origin {
                Box::pin(lineage::check_source(ctx, origin)).await?;
            }
            let started = Box::pin(start(ctx, &apart)).await?;
            Ok(TaskResult::Recovered(Box::new(started)))
        }
        ResyncTask::Repair(part) => Box::pin(resync_part::run(ctx, part)).await,
        ResyncTask::Step {
            step,
            from,
            snapshots,
            has_unique_indexes,
            abandoned_lanes,
        } => {
            fence_lanes(ctx, &abandoned_lanes).await?;
            let resynced = Resynced {
                snapshots,
                has_unique_indexes,
            };
            Box::pin(run_step(ctx, step, from, resynced)).await
        }
    }
}

async fn run_step(
    ctx: &TaskContext,
    step: SyncStep,
    from: StartPosition,
    resynced: Resynced,
) -> Result<TaskResult> {
    let contexts = &ctx.shared.contexts;
    let current = contexts.fetch_current(ctx.lease.job, &ctx.job).await?;
    let (sync, plan) = (current.sync.unwrap_or_default(), ctx.plan()?);
    if sync.step_task.map(WorkUnit::Task) != Some(ctx.lease.unit) {
        return Err(Error::transient(
            Code::Internal,
            "the table sync is at another step",
        ));
    }
    let tables: BTreeSet<TableNo> = (0..plan.tables.len() as u32)
        .map(TableNo)
        .filter(|no| sync.cause(*no).is_some() || sync.restores_all_definitions())
        .filter(|no| !current.suspended_tables.contains(no))
        .collect();
    match step {
        SyncStep::Hold => {
            let checkpoint = Box::pin(hold(ctx, &sync, &from)).await?;
            return Ok(TaskResult::Followed(Box::new(checkpoint)));
        }
        SyncStep::Prepare => {
            let mut outdated = Box::pin(sync_definitions::prepare(ctx, &tables)).await?;
            // A repair never replaces a table.
            outdated.retain(|no| {
                sync.new_target.is_some()
                    || sync
                        .cause(*no)
                        .is_some_and(|cause| cause != StaleCause::Requested)
            });
            return Ok(TaskResult::Prepared(outdated));
        }
        SyncStep::Finish => match Box::pin(sync_definitions::finish(ctx, &tables)).await {
            // `repair --schema` reports what remains missing, and must not stop replication.
            Err(error) if error.class == ErrorClass::Permanent && sync.is_only_requested() => {
                tracing::warn!(lease = %ctx.lease, %error, "cannot create a requested index or key");
            }
            result => result?,
        },
        _ if sync.mode == SyncMode::NoReplay => {}
        _ => Box::pin(seal(ctx, &sync, &from, resynced)).await?,
    }
    Ok(TaskResult::Done)
}

/// Stops CDC at its checkpoint, and resumes the stale tables from the end of the log. The returned
/// checkpoint lists as stale the tables that the sync must also cover.
async fn hold(ctx: &TaskContext, sync: &SyncContext, from: &StartPosition) -> Result<Checkpoint> {
    let (mut session, stored, checkpoint) = hold_fence(ctx).await?;
    let mut checkpoint = checkpoint.unwrap_or_else(|| Checkpoint {
        position: from.position.clone(),
        ..Checkpoint::default()
    });
    let sealed = stored.lanes.get(&SEALED_SYNC_LANE);
    let sealed = sealed.and_then(|text| text.parse().ok()).map(TaskNo);
    if sync
        .new_target
        .iter()
        .any(|work| work.is_lost(&checkpoint, sealed))
    {
        let what = "the new target server lacks a catch-up, table sync or reload that the job has finished";
        return Err(Error::permanent(Code::TargetOther, what));
    }
    // An earlier writer of the spool would continue to omit the stale tables.
    let spooled = spool::final_end(ctx, &stored).await?;
    let plan = ctx.altered_plan(&checkpoint.altered).await?;
    let source = ctx.source()?;
    let stale = sync.stale_tables(&checkpoint);
    if !stale.is_empty() {
        Box::pin(capture_unchanged(ctx, &plan.tables, sync, &mut checkpoint)).await?;
    }
    let waiting = source.change_log()?.visible_end();
    let visible = ctx.meter.timed(WaitOn::Source, waiting).await?.order;
    if !stale.is_empty() {
        if spooled
            .iter()
            .chain([&checkpoint.position])
            .any(|read| read.order > visible)
        {
            let what = "the source has logged changes that its readers do not see yet";
            return Err(Error::transient(Code::SourceFailed, what));
        }
        // The replay skips the schema changes of these tables too.
        suspend_changed_tables(ctx, &*source, &stale, &mut checkpoint).await?;
        let cascades = unlogged_cascades(ctx, &plan.tables).await?;
        let mut reached = BTreeSet::new();
        for no in &stale {
            cascades.reach(*no, &mut reached);
        }
        for child in reached.difference(&stale) {
            let detail = "changes to a table that it references were skipped";
            let suspension = TableSuspension::stale(StaleCause::MissedCascade, detail);
            checkpoint.apart.aside.entry(*child).or_insert(suspension);
        }
    }
    let resumed = sync.stale_tables(&checkpoint);
    sync.resume_tables(&mut checkpoint, visible);
    if alters_stale_tables(ctx) {
        let suspension = TableSuspension::stale(StaleCause::SchemaChange, ALTERED_REASON);
        for no in stale.difference(&resumed) {
            checkpoint.apart.aside.insert(*no, suspension.clone());
        }
    }
    let mut lanes = checkpoint_rows(ctx, &stored, &mut checkpoint)?;
    // A history that follows logged statements ends where they are skipped. One with the server's
    // identifiers stays valid, and keeps the change that caused this sync from being found again.
    let mut schema = SchemaState::parse(&stored.lanes)?;
    schema
        .history
        .retain(|no, history| history.table_id.is_some() || !resumed.contains(no));
    lanes.push(schema.lane()?);
    session.commit(&lanes).await?;
    Ok(checkpoint)
}

/// Returns whether the next CDC task alters the tables that a sync has left out, instead of a reload.
fn alters_stale_tables(ctx: &TaskContext) -> bool {
    ctx.job.spec.drift == DriftMode::Apply
}

/// Takes the `stale` tables that the source has altered or dropped out of the sync.
async fn suspend_changed_tables(
    ctx: &TaskContext,
    source: &dyn Connector,
    stale: &BTreeSet<TableNo>,
    checkpoint: &mut Checkpoint,
) -> Result<()> {
    let (mut seen, dropped) = inspect_source_tables(ctx, source, stale).await?;
    let (plan, logs_cascades) = (ctx.plan()?, source.change_log()?.logs_cascades().await?);
    plan.remove_omitted_keys(&mut seen, &plan.tables);
    let present = TableIndex::new(&seen);
    let (mut altered, alters) = (BTreeSet::new(), alters_stale_tables(ctx));
    // A plan with fixed tables is derived from the forward plan instead of this catalog.
    for no in stale.iter().filter(|_| !ctx.job.spec.has_fixed_tables()) {
        let planned = &plan.table(*no).source;
        let Some(now) = present.get(&planned.schema, &planned.name) else {
            continue;
        };
        let needs_plan = |change: &TableChange| {
            let is_outdated = change.outdates_plan(planned, now)
                || matches!(
                    change,
                    TableChange::WidenType(_) | TableChange::Partitioning
                );
            change.stops_replication()
                || (alters && is_outdated)
                || (!logs_cascades && changes_cascade(change))
        };
        if difference_from_plan(ctx, plan.table(*no), now)?.has(needs_plan) {
            altered.insert(*no);
        }
    }
    if !alters {
        altered.extend(start_position::outdated_among(ctx, seen.clone())?);
    }
    for no in &altered | &dropped {
        let why = ALTERED_REASON.to_owned();
        let gone = dropped.contains(&no);
        checkpoint
            .apart
            .aside
            .insert(no, TableSuspension::altered(why, gone));
    }
    Ok(())
}

/// Captures the stale tables that the source has not altered. An error is transient if one of them was
/// altered meanwhile.
async fn capture_unchanged(
    ctx: &TaskContext,
    tables: &[TablePlan],
    sync: &SyncContext,
    checkpoint: &mut Checkpoint,
) -> Result<()> {
    let (source, stale) = (ctx.source()?, sync.stale_tables(checkpoint));
    suspend_changed_tables(ctx, &*source, &stale, checkpoint).await?;
    let Err(mut error) = capture(ctx, &*source, tables, sync, checkpoint).await else {
        return Ok(());
    };
    let captured = sync.stale_tables(checkpoint);
    suspend_changed_tables(ctx, &*source, &captured, checkpoint).await?;
    if error.class == ErrorClass::Permanent && sync.stale_tables(checkpoint) != captured {
        error.class = ErrorClass::Transient;
    }
    Err(error)
}

/// Has the source log the changes of the stale tables, which it need not while they are suspended.
async fn capture(
    ctx: &TaskContext,
    source: &dyn Connector,
    tables: &[TablePlan],
    sync: &SyncContext,
    checkpoint: &Checkpoint,
) -> Result<()> {
    let stale = sync.stale_tables(checkpoint);
    let (mut resumed, mut captured) = (Vec::new(), Vec::new());
    for (no, table) in (0u32..).map(TableNo).zip(tables) {
        resumed.extend(stale.contains(&no).then(|| table.clone()));
        let is_captured = stale.contains(&no) || !checkpoint.apart.aside.contains_key(&no);
        captured.push(is_captured.then(|| table.clone()));
    }
    let (log, job) = (source.change_log()?, &ctx.job);
    log.publications()
        .publish(&job.uid, &resumed, job.spec.set_replica_identity)
        .await?;
    log.update_captured_tables(&job.uid, &captured, &Vec::from_iter(stale))
        .await
}

/// Lists `tables` as altered in the checkpoint, so that a cutover builds their missing indexes.
pub(crate) async fn record_late_indexes(ctx: &TaskContext, tables: &[TableNo]) -> Result<()> {
    let (mut session, stored, checkpoint) = hold_fence(ctx).await?;
    let Some(mut checkpoint) = checkpoint else {
        return Err(Error::permanent(
            Code::TargetOther,
            "the target has lost the job's checkpoint",
        ));
    };
    for no in tables {
        checkpoint
            .altered
            .entry(*no)
            .or_insert(ctx.table(*no)?.without_bounds());
    }
    session
        .commit(&checkpoint_rows(ctx, &stored, &mut checkpoint)?)
        .await
}

async fn fence_lanes(ctx: &TaskContext, lanes: &[u32]) -> Result<()> {
    for lane in lanes {
        lane_session(ctx, *lane).await?.begin().await?;
    }
    Ok(())
}

async fn start(ctx: &TaskContext, apart: &UnreplicatedTables) -> Result<RecoveryResult> {
    let (mut session, stored, previous) = hold_fence(ctx).await?;
    let mut previous = previous.unwrap_or_default();
    if ctx.altered_plan(&previous.altered).await?.tables != ctx.plan()?.tables {
        let what = "CDC altered a table while the resync was starting";
        return Err(Error::transient(Code::SchemaDrift, what));
    }
    previous.apart.merge(apart);
    previous
        .apart
        .aside
        .retain(|_, suspension| suspension.stale_cause().is_none());
    let suspended: BTreeSet<TableNo> = previous.apart.aside.keys().copied().collect();
    let source = ctx.source()?;
    let mut outdated = changed_tables(ctx, &*source, &suspended).await?;
    let start = start_position::secure(ctx, &*source, &suspended | &outdated).await?;
    // The log covers schema changes only from the new position on.
    outdated.extend(changed_tables(ctx, &*source, &suspended).await?);
    let mut schema = SchemaState::parse(&stored.lanes)?;
    // The target may have a part of an unfinished alteration.
    outdated.extend(std::mem::take(&mut schema.intent).into_keys());
    schema.history.clear();
    schema.forget_positions();
    spool::restart_at(ctx, &stored, &start.position).await?;
    let mut checkpoint = Checkpoint {
        position: start.position,
        committed_at: previous.committed_at,
        counts: previous.counts,
        altered: previous.altered,
        apart: previous.apart,
        // The snapshots in the ledger may be another server's.
        resynced: Some(Box::default()),
        ..Checkpoint::default()
    };
    let mut lanes = checkpoint_rows(ctx, &stored, &mut checkpoint)?;
    lanes.push(schema.lane()?);
    session.commit(&lanes).await?;
    Ok(RecoveryResult::Started {
        identity: start.identity,
        servers: ctx.pins.servers(),
        checkpoint: Box::new(checkpoint),
        outdated,
    })
}

/// Returns the replicated tables that the source has altered or dropped. Fails if it has none of them.
async fn changed_tables(
    ctx: &TaskContext,
    source: &dyn Connector,
    suspended: &BTreeSet<TableNo>,
) -> Result<BTreeSet<TableNo>> {
    let planned = (0..ctx.plan()?.tables.len() as u32).map(TableNo);
    let replicated: BTreeSet<TableNo> = planned.filter(|no| !suspended.contains(no)).collect();
    let (seen, dropped) = inspect_source_tables(ctx, source, &replicated).await?;
    if dropped == replicated && !dropped.is_empty() {
        let what = "the source has none of the job's tables; the resync has changed nothing";
        let mut error = Error::permanent(Code::SourceOther, what);
        error.failure = error
            .failure
            .fix("check the source's address and the account's privileges");
        return Err(error);
    }
    let presence = |no: TableNo| match dropped.contains(&no) {
        true => Some(Presence::Gone),
        false => replicated.contains(&no).then_some(Presence::Listed),
    };
    ensure_hidden(
        &ctx.job.spec,
        &ctx.plan()?.tables,
        &Vec::from_iter(&seen),
        presence,
    )?;
    Ok(&dropped | &start_position::outdated_among(ctx, seen)?)
}

/// Returns the source's definitions of `tables`, and the tables that it has dropped.
async fn inspect_source_tables(
    ctx: &TaskContext,
    source: &dyn Connector,
    tables: &BTreeSet<TableNo>,
) -> Result<(Vec<TableSchema>, BTreeSet<TableNo>)> {
    let inspecting = source.source_tables(&ctx.job.spec);
    let mut seen = ctx.meter.timed(WaitOn::Source, inspecting).await?;
    let plan = ctx.plan()?;
    ensure_partitions_included(&ctx.job.spec, plan, &seen)?;
    let named = tables
        .iter()
        .map(|no| (plan.table(*no).source.full_name(), *no));
    let mut dropped: BTreeMap<String, TableNo> = named.collect();
    seen.retain(|table| dropped.remove(&table.full_name()).is_some());
    if let Some(name) = dropped
        .keys()
        .next()
        .filter(|_| ctx.job.spec.has_fixed_tables())
    {
        let what = format!("table {name} no longer exists on the active side");
        let fix = "create the table again, empty, wherever it was dropped";
        return Err(Error::refused(
            Failure::new(Code::SchemaDrift, what).fix_and_resume(fix),
        ));
    }
    Ok((seen, dropped.into_values().collect()))
}

async fn seal(
    ctx: &TaskContext,
    sync: &SyncContext,
    from: &StartPosition,
    mut resynced: Resynced,
) -> Result<()> {
    let (mut session, stored, mut checkpoint, plan) = connect_lane(ctx, 0, from).await?;
    // A tolerant replay would let one row replace another with the same key. The tables outside the
    // sync match the checkpoint, so their changes can apply strictly, unless a cascade is unlogged.
    let logs_cascades = plan.strategy.untraced_children.is_none();
    for (no, table) in (0u32..).map(TableNo).zip(&plan.tables) {
        if sync.cause(no).is_none()
            && table.may_merge_keys(&ctx.job.spec)
            && (logs_cascades || table.source.foreign_keys.is_empty())
        {
            resynced.snapshots.entry(no).or_default();
        }
    }
    sync.seal(&mut checkpoint, &plan, resynced);
    // The repairs must not count as writes by other clients.
    let baseline = match sync.mode {
        SyncMode::NewPosition => NO_BASELINE,
        _ => DISCARDED_BASELINE,
    };
    let baseline = (WRITE_BASELINE_LANE, baseline.to_owned());
    let mut lanes = checkpoint_rows(ctx, &stored, &mut checkpoint)?;
    lanes.push(baseline);
    lanes.extend(
        sync.step_task
            .map(|task| (SEALED_SYNC_LANE, task.0.to_string())),
    );
    session.commit(&lanes).await
}
