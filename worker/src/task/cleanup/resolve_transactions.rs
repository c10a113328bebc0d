//! Commits or rolls back every transaction that the job left on the target, and fences out late
//! writes.

use std::collections::BTreeSet;
use std::sync::Arc;

use common::base::error_code::Code;
use common::plan::Plan;
use common::protocol::lease::WorkUnit;
use common::protocol::task::{ResolveUnit, TaskResult};
use common::schema::inventory::Notes;
use common::spec::job::FollowMode;
use connector_base::{Error, ResolveRequest, Result};

use crate::runtime::loaded_job::PlanScope;
use crate::runtime::work_unit_context::TaskContext;
use crate::task::cdc::incremental_backup;
use crate::task::cutover::{active_side_record, shard_sequences, shards};
use crate::task::schema::create_foreign_keys::{has_unvalidated_keys, validate_reloaded_keys};
use crate::task::schema::{counters, create_objects, existing_objects};

pub(crate) async fn run(
    ctx: &TaskContext,
    units: Vec<ResolveUnit>,
    partitions: u32,
    drop_bookkeeping: bool,
    completes: bool,
) -> Result<TaskResult> {
    let WorkUnit::Task(task) = ctx.lease.unit else {
        let what = format!(
            "resolving transactions requires a task lease, but work unit {} is a partition",
            ctx.lease.unit
        );
        return Err(Error::permanent(Code::Internal, what));
    };
    let work = ResolveRequest {
        job: ctx.job.uid.clone(),
        task,
        epoch: ctx.lease.epoch,
        units,
        drop_bookkeeping,
        completes,
        partitions,
    };
    let cancels_member = drop_bookkeeping && !completes && ctx.job.spec.moves_database_of_server();
    match Box::pin(resolve(ctx, work)).await {
        // A database with prepared transactions can be neither dropped nor renamed.
        Err(error) if cancels_member && error.failure.code == Code::NoSuchDatabase => {
            Ok(TaskResult::Resolved {
                committed: 0,
                rolled_back: 0,
            })
        }
        resolved => resolved,
    }
}

async fn resolve(ctx: &TaskContext, work: ResolveRequest) -> Result<TaskResult> {
    let (drop_bookkeeping, completes) = (work.drop_bookkeeping, work.completes);
    let units = work.units.clone();
    let target = ctx.target()?;
    let reload = ctx.job.spec.reload();
    let reload = reload.filter(|_| drop_bookkeeping);
    let altered = Box::pin(plan_with_keys_to_validate(ctx, &work)).await?;
    if reload.is_some() || altered.is_some() {
        let first = ResolveRequest {
            drop_bookkeeping: false,
            ..work.clone()
        };
        target.writable()?.resolve(first).await?;
    }
    if let Some(reload) = reload {
        // Drop the reload's staging tables and the old tables that it replaced.
        target
            .writable()?
            .drop_staging_tables(&reload.place)
            .await?;
    }
    let mut items = match &altered {
        Some(plan) => Box::pin(validate_reloaded_keys(ctx, plan, completes)).await?,
        None => Vec::new(),
    };
    if completes {
        items.extend(Box::pin(existing_objects::update_at_completion(ctx, altered.clone())).await?);
        Box::pin(shard_sequences::interleave_at_completion(
            ctx,
            altered.clone(),
        ))
        .await?;
        Box::pin(shards::continue_merged_sequences(ctx, altered.clone())).await?;
        Box::pin(counters::advance_at_completion(ctx)).await?;
        Box::pin(active_side_record::write_at_completion(ctx)).await?;
        items.extend(Box::pin(create_objects::start_scheduled_jobs(ctx)).await?);
        incremental_backup::record_log_retention(ctx).await?;
    }
    let notes = archive_notes(ctx, completes).await?;
    let (committed, rolled_back) = target.writable()?.resolve_with_notes(work, &notes).await?;
    if completes {
        incremental_backup::release_superseded_logs(ctx).await;
    }
    let may_rewrite = !drop_bookkeeping
        && !ctx.job.spec.target.is_archive()
        && units.iter().any(|unit| unit.decided.is_some());
    if may_rewrite {
        return Box::pin(outcome_of_each(ctx, &units)).await;
    }
    let resolved = TaskResult::Resolved {
        committed,
        rolled_back,
    };
    Ok(match altered {
        Some(plan) => plan.attach_items(resolved, items),
        None if items.is_empty() => resolved,
        None => ctx.whole_plan().await?.attach_items(resolved, items),
    })
}

async fn archive_notes(ctx: &TaskContext, completes: bool) -> Result<Notes> {
    let mut notes = Notes::default();
    if completes && ctx.job.spec.target.is_archive() {
        let current = ctx.shared.contexts.fetch_current(ctx.lease.job, &ctx.job);
        let current = Box::pin(current).await?;
        notes.items = current.omitted;
        if ctx.plan()?.snapshot {
            notes.texts = current.inconsistency_notes;
        }
    }
    Ok(notes)
}

/// Returns the current plan if the job may leave keys to validate, as a reload or an adoption does.
/// Reverse replication ends by being cancelled.
async fn plan_with_keys_to_validate(
    ctx: &TaskContext,
    work: &ResolveRequest,
) -> Result<Option<Arc<Plan>>> {
    let spec = &ctx.job.spec;
    let is_due = work.drop_bookkeeping
        && (work.completes || spec.is_reverse())
        && (spec.follow == FollowMode::Live || spec.adopt)
        && !spec.is_reload()
        && !spec.target.is_archive()
        && ctx
            .plan()
            .ok()
            .is_none_or(|plan| plan.target.engine.facts().keys.are_checked);
    if !is_due {
        return Ok(None);
    }
    let (target, job) = (ctx.target()?, &ctx.job);
    let checkpoint = target
        .writable()?
        .checkpoint(&job.uid)
        .await?
        .unwrap_or_default();
    let has_other_tables =
        spec.adopt || !checkpoint.altered.is_empty() || checkpoint.joining.is_some();
    if !has_other_tables && !work.completes {
        return Ok(None);
    }
    let contexts = &ctx.shared.contexts;
    let whole = contexts
        .get(ctx.lease.job, &job.uid, job.revision, &PlanScope::Whole)
        .await?;
    let plan = whole.with_altered(&checkpoint.altered).plan;
    Ok(plan.filter(|plan| has_other_tables || has_unvalidated_keys(plan)))
}

/// Reports which of the fenced partitions are committed. A transaction that was only held open may
/// have been lost after the decision to commit it.
async fn outcome_of_each(ctx: &TaskContext, units: &[ResolveUnit]) -> Result<TaskResult> {
    let target = ctx.target()?;
    let records = target.writable()?.job_records(&ctx.job.uid).await?;
    let ledger: BTreeSet<_> = records.ledger.iter().map(|row| row.partition).collect();
    let outcomes = units.iter().map(|unit| ledger.contains(&unit.partition));
    Ok(TaskResult::Committed(outcomes.collect()))
}
