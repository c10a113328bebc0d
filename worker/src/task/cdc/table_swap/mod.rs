//! Swaps the staging tables of a reload in for the live tables. Both jobs pause briefly: the
//! staging tables catch up to the end of the change log, the tables are swapped, and the checkpoint
//! records the position from which the main job replicates them.
//!
//! The checkpoint is written before and after the swap, so a retry knows which steps remain. The
//! task first raises the main job's CDC fence, so no other task can write that checkpoint.

mod dropped_foreign_keys;
mod interrupted_swap;
mod scope_guard;
mod waiting_tables;

use std::collections::BTreeMap;
use std::sync::Arc;

use common::base::error_code::{Code, ErrorClass};
use common::base::fault_injection::Fault;
use common::base::id::{TableNo, TaskNo};
use common::cdc::{PendingSwap, Position, UnreplicatedTables};
use common::plan::partitioner::TableSplit;
use common::plan::{Plan, TablePlan};
use common::protocol::lease::{Lease, WorkUnit};
use common::protocol::task::{CdcStopPoint, TableSwapTask, TaskResult};
use common::schema::TableSchema;
use connector_base::shared::fault_injection;
use connector_base::{Error, Result, TableSwap};

use self::scope_guard::ScopeGuard;
use super::ApplyBuffer;
use crate::connector;
use crate::runtime::loaded_job::{LoadedJob, PlanScope};
use crate::runtime::progress_meter::ProgressMeter;
use crate::runtime::work_unit_context::TaskContext;
use crate::task::cdc;
use crate::task::cutover::endpoint::block_reloaded_tables;
use crate::task::schema::{mirror_objects, port_objects, saved_access};
use crate::task::verify::repair::{replaced_rows, rewrite_report};

pub(crate) async fn run(ctx: &TaskContext, join: TableSwapTask) -> Result<TaskResult> {
    let contexts = &ctx.shared.contexts;
    let job = contexts
        .get(join.job, &join.uid, 0, &PlanScope::Whole)
        .await?;
    let mut buffer = ApplyBuffer::open(ctx, true, &join.from, &join.apart).await?;
    let known = buffer.checkpoint().joining.as_deref();
    let mut known = known.filter(|joining| joining.job == join.uid).cloned();
    // The swap of an earlier attempt starts over, unless it has moved the tables.
    if known.is_some() && interrupted_swap::can_start_over(ctx, &job).await? {
        Box::pin(interrupted_swap::cancel_and_flow(ctx, &join, buffer)).await?;
        buffer = ApplyBuffer::open(ctx, true, &join.from, &join.apart).await?;
        known = None;
    }
    let mut note = None;
    let joining = match known {
        Some(known) => known,
        None => {
            let tables = assign_table_numbers(buffer.plans(), reload_plan(&job)?);
            let watched = tables_after_swap(&buffer, &tables);
            let copied: Vec<TableNo> = tables.keys().copied().collect();
            ctx.source()?
                .change_log()?
                .update_captured_tables(&ctx.job.uid, &watched, &copied)
                .await?;
            fault_injection::point(Fault::JoinBeforeReplay).await?;
            let foreign_keys =
                dropped_foreign_keys::find_unplanned_keys(ctx, &buffer.existing_plans(), &job)
                    .await?;
            let at = catch_up_staging(ctx, &join, &job).await?;
            fault_injection::point(Fault::JoinAfterReplay).await?;
            let live = unrepaired_tables(ctx, buffer.plans(), &copied).await?;
            drop(buffer);
            note = Box::pin(save_replaced_rows(ctx, &live, &job)).await?;
            if !Box::pin(waiting_tables::can_swap_ahead(ctx, &tables)).await? {
                catch_up_live_tables(ctx, &join, at.clone()).await;
            }
            buffer = ApplyBuffer::open(ctx, true, &join.from, &join.apart).await?;
            if job.spec.staging().is_some() {
                let guard = ScopeGuard::new(ctx, &join, buffer.plans(), &tables)?;
                guard.check_unlocked().await?;
            }
            let joining = PendingSwap {
                job: join.uid.clone(),
                at: at.order,
                foreign_keys,
                tables,
            };
            buffer.table_editor().begin_swap(joining.clone()).await?;
            joining
        }
    };
    // The list is empty if an earlier attempt completed the swap but its result was lost.
    if !joining.tables.is_empty() {
        let guard = ScopeGuard::new(ctx, &join, buffer.plans(), &joining.tables)?;
        buffer = Box::pin(swap_tables(ctx, &join, &job, joining, buffer, &guard)).await?;
        let notes = Vec::from_iter(note.into_iter().chain(guard.into_notes()));
        note = (!notes.is_empty()).then(|| notes.join("; "));
    }
    let result = TaskResult::Followed(Box::new(buffer.checkpoint().clone()));
    Ok(rewrite_report(note, result))
}

async fn swap_tables<'a>(
    ctx: &TaskContext,
    join: &TableSwapTask,
    job: &LoadedJob,
    joining: PendingSwap,
    mut buffer: ApplyBuffer<'a>,
    guard: &ScopeGuard<'_>,
) -> Result<ApplyBuffer<'a>> {
    fault_injection::point(Fault::JoinBeforeExchange).await?;
    if job.spec.staging().is_none() {
        // The tables were added in place.
        Box::pin(finish_mirrored_swap(ctx, &joining)).await?;
        buffer.table_editor().finish_swap(ctx, Vec::new()).await?;
        return Ok(buffer);
    }
    let mut swaps = build_swaps(ctx, job, &joining, &buffer.suspended_targets()).await?;
    for swap in &mut swaps {
        let altered = &buffer.checkpoint().altered;
        ctx.plan()?
            .add_retired_items(&ctx.job.spec, altered, &mut swap.beside);
    }
    let tables = Vec::from_iter(joining.tables.values());
    Box::pin(port_objects::drop_dependents(ctx, buffer.plans(), &tables)).await?;
    Box::pin(saved_access::save_grants(ctx)).await?;
    if let Err(error) = buffer.table_editor().swap(ctx, &swaps, guard).await {
        // After a permanent error no table was changed, so cancel the swap.
        if error.class == ErrorClass::Permanent {
            drop(buffer);
            let mut buffer = ApplyBuffer::open(ctx, true, &join.from, &join.apart).await?;
            cancel_swap(ctx, &mut buffer).await?;
        }
        return Err(error);
    }
    fault_injection::point(Fault::JoinAfterExchange).await?;
    let finished = if ctx.job.spec.reverses_ddl() {
        Box::pin(finish_mirrored_swap(ctx, &joining)).await
    } else {
        let added = joining.tables.range(TableNo(buffer.plans().len() as u32)..);
        let added = Vec::from_iter(added.map(|(no, table)| (*no, table)));
        Box::pin(saved_access::record_added_tables(ctx, &added)).await
    };
    // The swap has happened, so only a retry can finish it.
    finished.map_err(|error| Error {
        class: ErrorClass::Transient,
        ..error
    })?;
    let dropped = dropped_foreign_keys::find_dropped_keys(ctx, joining.foreign_keys).await?;
    buffer.table_editor().finish_swap(ctx, dropped).await?;
    Ok(buffer)
}

/// Resumes the replication of the old copies, which no swap may have replaced.
async fn cancel_swap(ctx: &TaskContext, buffer: &mut ApplyBuffer<'_>) -> Result<()> {
    buffer.table_editor().abort_swap().await?;
    Box::pin(saved_access::restore_grants(ctx, &ctx.plan()?.objects)).await
}

/// Returns the live tables among `reloaded` that a resync has skipped. They may hold the last copy of
/// commits that the source has lost.
async fn unrepaired_tables(
    ctx: &TaskContext,
    live: &[TablePlan],
    reloaded: &[TableNo],
) -> Result<Vec<TablePlan>> {
    let contexts = &ctx.shared.contexts;
    let current = Box::pin(contexts.fetch_current(ctx.lease.job, &ctx.job)).await?;
    let unrepaired = reloaded
        .iter()
        .filter(|no| current.unrepaired_tables.contains(*no));
    Ok(unrepaired
        .filter_map(|no| live.get(no.0 as usize).cloned())
        .collect())
}

async fn save_replaced_rows(
    ctx: &TaskContext,
    live: &[TablePlan],
    job: &Arc<LoadedJob>,
) -> Result<Option<String>> {
    let staged = crate::task::with_staging_tables(Arc::clone(job));
    let mut pairs = Vec::new();
    for staging in &reload_plan(&staged)?.tables {
        let name = staging.source.full_name();
        let table = live.iter().find(|table| table.source.full_name() == name);
        pairs.extend(table.map(|table| (table, staging)));
    }
    replaced_rows::before_swap(ctx, &pairs).await
}

/// Restores the write block and the dependent objects of tables on the inactive side of a cutover.
async fn finish_mirrored_swap(ctx: &TaskContext, swap: &PendingSwap) -> Result<()> {
    let tables = swap.tables.values().map(|table| table.target.clone());
    block_reloaded_tables(ctx, tables.collect()).await?;
    mirror_objects::sync_after_reload(ctx).await
}

fn reload_plan(job: &LoadedJob) -> Result<&Plan> {
    let missing = || Error::transient(Code::Internal, "the reload job has no plan");
    job.plan.as_deref().ok_or_else(missing)
}

/// Assigns each reloaded table its number in the main job: its existing number, or the next free
/// one for a new table.
fn assign_table_numbers(plans: &[TablePlan], copied: &Plan) -> BTreeMap<TableNo, TablePlan> {
    let mut next = plans.len() as u32;
    let mut placed = BTreeMap::new();
    for table in &copied.tables {
        let name = table.source.full_name();
        let known = plans
            .iter()
            .position(|plan| plan.source.full_name() == name);
        let no = known.map_or(next, |known| known as u32);
        next += u32::from(known.is_none());
        let table = TablePlan {
            split: TableSplit::Elsewhere,
            ..table.clone()
        };
        placed.insert(TableNo(no), table);
    }
    placed
}

/// Returns the tables that the job will replicate after the swap, indexed by table number, with
/// `None` for suspended tables.
fn tables_after_swap(
    buffer: &ApplyBuffer<'_>,
    swapped: &BTreeMap<TableNo, TablePlan>,
) -> Vec<Option<TablePlan>> {
    let suspended = &buffer.checkpoint().apart.aside;
    let numbered = (0u32..).map(TableNo).zip(buffer.plans());
    let mut tables: Vec<Option<TablePlan>> = numbered
        .map(|(no, table)| (!suspended.contains_key(&no)).then(|| table.clone()))
        .collect();
    for (no, table) in swapped {
        match tables.get_mut(no.0 as usize) {
            Some(entry) => *entry = Some(table.clone()),
            None => tables.push(Some(table.clone())),
        }
    }
    tables
}

/// Applies changes to the staging tables up to the current end of the change log, under the reload
/// job's fence. Returns that position, which is past the checkpoint of the paused main job.
async fn catch_up_staging(
    ctx: &TaskContext,
    join: &TableSwapTask,
    job: &Arc<LoadedJob>,
) -> Result<Position> {
    let WorkUnit::Task(own) = ctx.lease.unit else {
        return Err(Error::permanent(
            Code::Internal,
            "a table swap requires a task lease, but the work unit is a partition",
        ));
    };
    let copy = TaskContext {
        lease: Lease {
            job: join.job,
            // This number exceeds that of every earlier task of the reload, including earlier
            // swaps.
            unit: WorkUnit::Task(TaskNo(join.tasks + own.0)),
            epoch: ctx.lease.epoch,
        },
        job: crate::task::with_staging_tables(Arc::clone(job)),
        shared: Arc::clone(&ctx.shared),
        meter: Arc::new(ProgressMeter::default()),
        signal: ctx.signal.clone(),
        prepared: ctx.prepared.clone(),
        throttle: Arc::clone(&ctx.throttle),
        pins: ctx.pins.clone(),
    };
    let from = join.secured.clone();
    let replaying = cdc::run(
        &copy,
        from,
        CdcStopPoint::Now,
        UnreplicatedTables::default(),
        false,
    );
    match replaying.await? {
        TaskResult::Followed(checkpoint) => Ok(checkpoint.position),
        other => {
            let what =
                format!("CDC for the staging tables returned an unexpected result: {other:?}");
            Err(Error::permanent(Code::Internal, what))
        }
    }
}

/// Advances the main job's tables to the position of the staging tables, so that readers see whole
/// transactions before and after the swap. An error does not prevent the swap; the main job
/// encounters it again when it resumes.
async fn catch_up_live_tables(ctx: &TaskContext, join: &TableSwapTask, at: Position) {
    let met = cdc::apply_up_to(ctx, join.from.clone(), join.apart.clone(), at);
    if let Err(error) = met.await {
        tracing::warn!(lease = %ctx.lease, %error, "the other tables could not catch up before the swap, so the reloaded tables are \
             temporarily ahead of them");
    }
}

async fn build_swaps(
    ctx: &TaskContext,
    job: &LoadedJob,
    pending: &PendingSwap,
    left: &Arc<[TableSchema]>,
) -> Result<Vec<TableSwap>> {
    let missing = || {
        Error::permanent(
            Code::Internal,
            "the reload job has no staging table for a table to be swapped",
        )
    };
    let reload = job.spec.reload().ok_or_else(missing)?;
    let staged = connector::staging_plan(reload_plan(job)?, reload);
    let recreated = Box::pin(mirror_objects::mirrored_views(ctx)).await?;

    let pair = |table: &TablePlan| {
        let name = table.source.full_name();
        let staging = { staged.tables.iter() }.find(|staging| staging.source.full_name() == name);
        Some(TableSwap {
            beside: staging?.clone(),
            table: table.clone(),
            left: Arc::clone(left),
            recreated: recreated.clone(),
        })
    };
    let pairs: Option<Vec<TableSwap>> = pending.tables.values().map(pair).collect();
    pairs.ok_or_else(missing)
}
