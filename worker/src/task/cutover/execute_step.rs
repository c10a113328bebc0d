//! Executes one step of a cutover on one or both databases. The replicated state machine determines
//! the order of steps, and each connector implements the write block.

use std::time::Duration;

use common::base::error_code::{Code, ErrorClass};
use common::base::fault_injection::Fault;
use common::cdc::Position;
use common::cutover::sequence_values::{map_sequence_values, require_values_fit};
use common::cutover::{CutoverOperation, CutoverTask, HookKind, InstalledBlocks, Side};
use common::plan::preflight_result::Check;
use common::protocol::task::TaskResult;
use common::schema::inventory::{Item, Reason};
use connector_base::api::foreign_keys::KeyOperation;
use connector_base::shared::fault_injection;
use connector_base::{Error, Result};

use super::endpoint::{
    CutoverEndpoint, call_hook, group_of, leaves_to_primary, plan_without_dropped,
};
use super::{
    active_side_record, definitions, prechecks, probe, recovery, retained_tables, shard_sequences,
    shards, unplanned_tables, unrelated_tables,
};
use crate::preflight;
use crate::runtime::progress_meter::WaitOn;
use crate::runtime::work_unit_context::TaskContext;
use crate::task::inspect;
use crate::task::schema::create_foreign_keys::{alter_cutover_keys, comment_on_postponed_keys};
use crate::task::schema::{
    counters, create_objects, existing_objects, extension_data, named_sequences,
};
use crate::task::verify::schema_check;

/// How long lifting a write block waits for the other server, which may be down.
const ACTIVE_SIDE_WAIT: Duration = Duration::from_secs(5);

pub(crate) async fn run(ctx: &TaskContext, step: CutoverTask) -> Result<TaskResult> {
    let done = fault_point_after(&step.act).filter(|_| !step.drops_only_triggers());
    Box::pin(super::hook_checks::ensure_checked(ctx, &step)).await?;
    let result = execute_step(ctx, step).await?;
    if let Some(done) = done {
        fault_injection::point(done).await?;
    }
    Ok(result)
}

/// Returns the fault point that follows a cutover step, at which tests can kill the process.
fn fault_point_after(act: &CutoverOperation) -> Option<Fault> {
    Some(match act {
        CutoverOperation::CheckDefinitions
        | CutoverOperation::Probe
        | CutoverOperation::RejectLateDdl => return None,
        CutoverOperation::Look => Fault::CutoverLooked,
        CutoverOperation::Arm => Fault::CutoverArmed,
        CutoverOperation::Hook { hook, .. } => match hook {
            HookKind::Hold => Fault::CutoverHeld,
            HookKind::Switch => Fault::CutoverSwitched,
            HookKind::Release => Fault::CutoverReleased,
            HookKind::Close => Fault::CutoverClosed,
            HookKind::Open => Fault::CutoverOpened,
        },
        CutoverOperation::Close => Fault::CutoverClosed,
        CutoverOperation::Settle => Fault::CutoverSettled,
        CutoverOperation::Open { .. } => Fault::CutoverOpened,
        CutoverOperation::Disarm { .. }
        | CutoverOperation::Lift { .. }
        | CutoverOperation::TakeBack => Fault::CutoverDisarmed,
    })
}

async fn execute_step(ctx: &TaskContext, step: CutoverTask) -> Result<TaskResult> {
    let old = step.to.other();
    Ok(match step.act {
        CutoverOperation::Look => TaskResult::Checked(Box::pin(check(ctx, &step)).await?),
        CutoverOperation::CheckDefinitions => Box::pin(definitions::check(ctx, &step)).await?,
        CutoverOperation::Probe => TaskResult::Checked(Vec::from_iter(
            Box::pin(probe::check(ctx, &step, true)).await?,
        )),
        CutoverOperation::RejectLateDdl => {
            Box::pin(definitions::reject_late_ddl(ctx, &step)).await?;
            TaskResult::Done
        }
        CutoverOperation::Arm => Box::pin(arm(ctx, &step)).await?,
        CutoverOperation::Hook { hook, authority } => {
            if hook == HookKind::Hold {
                CutoverEndpoint::open(ctx, &step, old)?
                    .verify_triggers()
                    .await?;
            }
            call_hook(ctx, &step, hook, authority).await?;
            TaskResult::Done
        }
        CutoverOperation::Close => {
            let end = CutoverEndpoint::open(ctx, &step, old)?;
            if !step.held {
                end.verify_triggers().await?;
            }
            ctx.meter
                .timed(WaitOn::Source, end.block_writes(ctx, &step))
                .await?;
            if !leaves_to_primary(ctx, old) {
                Box::pin(active_side_record::follow_manual_block(&step, &end, false)).await;
            }
            Box::pin(unplanned_tables::block_for_all_shards(ctx, &step, &end)).await?;
            TaskResult::Done
        }
        CutoverOperation::Settle => finalize_new_side(ctx, &step).await?,
        CutoverOperation::TakeBack => Box::pin(create_objects::drop_active_objects(ctx)).await?,
        CutoverOperation::Open { side } | CutoverOperation::Disarm { side }
            if leaves_to_primary(ctx, side) =>
        {
            TaskResult::Done
        }
        CutoverOperation::Open { side } => Box::pin(open(ctx, &step, side)).await?,
        CutoverOperation::Disarm { side } => Box::pin(disarm(ctx, &step, side)).await?,
        CutoverOperation::Lift { side } => {
            let end = CutoverEndpoint::open(ctx, &step, side)?;
            let guard = end.connector.write_blocker()?;
            if let Err(error) = Box::pin(catch_up_sequences(ctx, &step, &end)).await {
                tracing::warn!(lease = %ctx.lease, %error, "cannot copy the active side's sequence values; sequences only advance past the existing rows");
            }
            guard.raise_counters(&end.work, &[]).await?;
            guard.disarm(&end.work).await?;
            end.call_write_block_hook(ctx, &step, HookKind::Open)
                .await?;
            TaskResult::Done
        }
    })
}

/// Allows writes on `side`.
async fn open(ctx: &TaskContext, step: &CutoverTask, side: Side) -> Result<TaskResult> {
    let end = CutoverEndpoint::open(ctx, step, side)?;
    recovery::ensure_not_abandoned(&*end.connector, &end.work).await?;
    end.connector.write_blocker()?.open(&end.work).await?;
    active_side_record::follow_manual_block(step, &end, true).await;
    end.call_write_block_hook(ctx, step, HookKind::Open).await?;
    Ok(create_objects::confirm_scheduled_jobs(ctx.plan()?, &*end.connector).await)
}

/// Removes the write block of an aborted first cutover, or reduces the active side's to its record. No
/// application waits for this on an active target, so it also validates the keys that the cutover has
/// added, and refreshes the views of the tables that it has synced.
async fn disarm(ctx: &TaskContext, step: &CutoverTask, side: Side) -> Result<TaskResult> {
    let end = CutoverEndpoint::open(ctx, step, side)?;
    let guard = end.connector.write_blocker()?;
    if step.is_first {
        return guard.disarm(&end.work).await.map(|()| TaskResult::Done);
    }
    if !step.drops_only_triggers() {
        active_side_record::ensure_open(guard, &end.work, side).await?;
    }
    Box::pin(active_side_record::write(ctx, guard, &end.work)).await?;
    let plan = ctx.plan()?;
    let mut items = existing_objects::refresh_after_switch(ctx, step, side).await?;
    if side == Side::Target && plan.strategy.cutover_keys.is_some() {
        match alter_cutover_keys(ctx, plan, KeyOperation::Validate, &step.dropped).await {
            Err(error) if error.class == ErrorClass::Permanent => {
                let note = format!("foreign keys remain NOT VALID: {}", error.failure.what);
                let item = Item::omitted_definition("foreign key", "validation", Reason::Rejected);
                items.push(item.with_note(note).implied_if(true));
            }
            validated => validated?,
        }
    }
    Ok(plan.attach_items(TaskResult::Done, items))
}

/// Adds the keys that have waited for the first cutover. Those that would act on replicated changes
/// wait until the target `is_sealed`.
async fn add_keys(ctx: &TaskContext, step: &CutoverTask, is_sealed: bool) -> Result<()> {
    let plan = ctx.plan()?;
    if !step.is_first || plan.fires_triggers() != is_sealed {
        return Ok(());
    }
    Box::pin(alter_cutover_keys(
        ctx,
        plan,
        KeyOperation::Add,
        &step.dropped,
    ))
    .await
}

async fn check(ctx: &TaskContext, step: &CutoverTask) -> Result<Vec<Check>> {
    let mut checks = Box::pin(prechecks::run(ctx, step)).await?;
    checks.extend(Box::pin(inspect::group::check_again(ctx, Some(step))).await?);
    checks.extend(Box::pin(retained_tables::check(ctx, step)).await?);
    checks.extend(Box::pin(extension_data::check_cutover(ctx, step)).await);
    let (source, target, plan) = (
        ctx.source()?,
        ctx.target()?,
        plan_without_dropped(ctx, step)?,
    );
    let ties = named_sequences::check_ties((&*source, &*target), &plan, &ctx.job.spec, step.to);
    checks.extend(Box::pin(ties).await);
    Ok(checks)
}

/// Refreshes the new side's materialized views and installs the write blocks.
async fn arm(ctx: &TaskContext, step: &CutoverTask) -> Result<TaskResult> {
    let mut outdated = Vec::new();
    if !leaves_to_primary(ctx, step.to) {
        outdated = existing_objects::refresh_before_switch(ctx, step).await?;
    }
    let installed = Box::pin(install_blocks(ctx, step)).await?;
    Ok(ctx
        .plan()?
        .attach_items(TaskResult::Armed(installed), outdated))
}

async fn install_blocks(ctx: &TaskContext, step: &CutoverTask) -> Result<InstalledBlocks> {
    let (old, new) = (
        CutoverEndpoint::open(ctx, step, step.to.other())?,
        CutoverEndpoint::open(ctx, step, step.to)?,
    );
    Box::pin(active_side_record::test_creation(ctx, &new)).await?;
    // Applications do not use the new side yet. Block writes there to prevent accidental ones.
    new.install_write_block(ctx, step, true).await?;
    // This also clears the mark of an abandoned attempt.
    new.connector
        .write_blocker()?
        .raise_fencing_token(&new.work)
        .await?;
    add_keys(ctx, step, false).await?;
    fault_injection::point(Fault::CutoverArmMidway).await?;
    let blocked = old.install_write_block(ctx, step, false).await?;
    Box::pin(unplanned_tables::arm(ctx, step)).await?;
    Box::pin(retained_tables::arm(ctx, step)).await?;
    // Synchronize sequences now, so that only those that advance later add to the write downtime.
    if let Err(error) = sync_sequences(ctx, step, &old, &new).await {
        tracing::info!(lease = %ctx.lease, %error, "cannot synchronize sequence values in advance; this will be done while writes are blocked");
        // No check can tell whether every server allows this, and a refusal must not cost a write stop.
        let plan = plan_without_dropped(ctx, step)?;
        if let Ok(numbers) = old
            .connector
            .write_blocker()?
            .counter_values(&old.work)
            .await
        {
            require_values_fit(&plan, step.to, &numbers).map_err(Error::refused)?;
        }
        Box::pin(named_sequences::advance(ctx, &plan, step.to)).await?;
        Box::pin(shard_sequences::interleave(ctx, &plan, step.to)).await?;
    }
    Box::pin(extension_data::prepare_cutover(ctx, step)).await?;
    let unrelated = Box::pin(unrelated_tables::list(ctx, step, &old, &new)).await?;
    Ok(InstalledBlocks {
        blocked_ms: u64::try_from(blocked.as_millis()).unwrap_or(u64::MAX),
        unrelated,
    })
}

/// Advances the new side's sequences and AUTO_INCREMENT values to those of the old side, so that no
/// value is generated twice.
async fn sync_sequences(
    ctx: &TaskContext,
    step: &CutoverTask,
    old: &CutoverEndpoint,
    new: &CutoverEndpoint,
) -> Result<()> {
    let numbers = old
        .connector
        .write_blocker()?
        .counter_values(&old.work)
        .await?;
    let (plan, guard) = (
        &plan_without_dropped(ctx, step)?,
        new.connector.write_blocker()?,
    );
    require_values_fit(plan, new.side, &numbers).map_err(Error::refused)?;
    let numbers = map_sequence_values(plan, new.side, numbers);
    let raising = if plan.source.engine != plan.target.engine {
        guard.raise_counters(&new.work, &numbers)
    } else if step.mirrored && schema_check::is_same_dialect(plan) {
        guard.reset_counters(&new.work, &numbers)
    } else {
        guard.continue_counters(&new.work, &numbers)
    };
    ctx.meter.timed(WaitOn::Target, raising).await?;
    if step.is_first {
        Box::pin(counters::restore_previous(ctx)).await?;
    }
    Box::pin(named_sequences::advance(ctx, plan, new.side)).await?;
    Box::pin(shard_sequences::interleave(ctx, plan, new.side)).await
}

/// Advances the sequences of the `inactive` side to those of the active one, whose last rows may still
/// be on their way. Other tenants keep their own key ranges.
async fn catch_up_sequences(
    ctx: &TaskContext,
    step: &CutoverTask,
    inactive: &CutoverEndpoint,
) -> Result<()> {
    if inactive.scope.is_shared() {
        return Ok(());
    }
    let active = CutoverEndpoint::open(ctx, step, inactive.side.other())?;
    let reading = active
        .connector
        .write_blocker()?
        .counter_values(&active.work);
    let Ok(numbers) = tokio::time::timeout(ACTIVE_SIDE_WAIT, reading).await else {
        return Err(Error::transient(
            Code::SourceFailed,
            "the active side does not answer",
        ));
    };
    let plan = plan_without_dropped(ctx, step)?;
    let numbers = map_sequence_values(&plan, inactive.side, numbers?);
    inactive
        .connector
        .write_blocker()?
        .raise_counters(&inactive.work, &numbers)
        .await?;
    Box::pin(named_sequences::advance(ctx, &plan, inactive.side)).await
}

/// With writes blocked on both sides, synchronizes sequences and checks for late schema changes.
/// Returns the new side's log position, after which all changes come from applications.
async fn finalize_new_side(ctx: &TaskContext, step: &CutoverTask) -> Result<TaskResult> {
    let old = CutoverEndpoint::open(ctx, step, step.to.other())?;
    let new = CutoverEndpoint::open(ctx, step, step.to)?;
    let children = Box::pin(prechecks::unreplicated_children(ctx, step, &old));
    let references = Box::pin(shards::compare_reference_tables(ctx, step));
    let unplanned = Box::pin(unplanned_tables::find(ctx, step));
    let sequences = Box::pin(sync_sequences(ctx, step, &old, &new));
    let extensions = Box::pin(extension_data::finish_cutover(ctx, step));
    let unchanged = Box::pin(inspect::group::require_unchanged(ctx, Some(step)));
    let not_abandoned = Box::pin(recovery::ensure_not_abandoned(&*new.connector, &new.work));
    // Many members keep both servers busy. Consecutive queries then share a pooled session, whereas
    // each concurrent one would start a backend.
    let (children, references, unplanned) =
        if group_of(ctx).is_some_and(|group| group.has_many_databases()) {
            unchanged.await?;
            let found = (children.await?, references.await?, unplanned.await?);
            not_abandoned.await?;
            sequences.await?;
            extensions.await?;
            found
        } else {
            let (children, references, unplanned, ..) = tokio::try_join!(
                children,
                references,
                unplanned,
                sequences,
                extensions,
                unchanged,
                not_abandoned
            )?;
            (children, references, unplanned)
        };
    preflight::blocking_error(&Vec::from_iter(children.into_iter().chain(references)))
        .map_or(Ok(()), Err)?;
    Box::pin(unplanned_tables::settle(ctx, step, &unplanned)).await?;
    Box::pin(retained_tables::settle(ctx, step)).await?;
    add_keys(ctx, step, true).await?;
    if step.is_first {
        Box::pin(comment_on_postponed_keys(ctx)).await?;
    }
    fault_injection::point(Fault::CutoverSettleMidway).await?;
    match new.connector.change_log()?.resumable_end().await {
        // Only reverse replication needs the new side to have a change log.
        Err(error)
            if matches!(error.failure.code, Code::LogLost | Code::LogUnusable)
                && !prechecks::needs_reverse(ctx, step) =>
        {
            Ok(TaskResult::Placed(Position::default()))
        }
        end => end.map(TaskResult::Placed),
    }
}
