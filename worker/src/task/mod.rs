//! The tasks that a worker runs, grouped by phase. This module fetches the job context that a work
//! unit needs and dispatches the unit to the function for its kind.

mod cdc;
mod cell_codec;
mod cleanup;
pub(crate) mod copy;
pub mod cutover;
pub(crate) mod inspect;
mod plan_scope;
pub(crate) mod row_scope;
pub(crate) mod schema;
mod verify;

use std::sync::Arc;
use std::time::Duration;

use common::base::error_code::{Code, ErrorClass};
use common::base::fault_injection::Fault;
use common::cdc::FollowMode;
use common::plan::Plan;
use common::protocol::messages::{Directive, WorkOrder, WorkUnitOutcome};
use common::protocol::task::{TaskKind, TaskResult};
use common::schema::WriteCounters;
use common::spec::job::JobPurpose;
use common::spec::job::SecretRef;
use common::throttle::{self, ThrottleClass};
use connector_base::shared::commit_and_stop_signals::wait_for_stop;
use connector_base::shared::connection::secret_command;
use connector_base::shared::fault_injection;
use connector_base::{Result, Role};
use futures::FutureExt;
use futures::future::BoxFuture;

pub(crate) use self::cdc::DisplacingApplier;
use self::cdc::spool::retain_log;
use self::cdc::{resync, source_failover, start_position, table_swap};
pub use self::cleanup::abandoned_jobs::{BEYOND_JOB, remove_job};
use self::cleanup::{abandoned_jobs, reconcile, release_cdc_resources, resolve_transactions};
use self::copy::snapshot::hold_and_recheck;
use self::copy::{large_objects, partition, source_write_check};
use self::cutover::{drain_changes, execute_step, inactive_side};
use self::inspect::source_and_target;
use self::schema::{
    create_foreign_keys, create_indexes, create_objects, create_tables, extension_data,
    replicate_drop_table,
};
use self::verify::assessment::constraint_scan;
use self::verify::compare_views::run as compare_views;
use self::verify::missing_parents::with_schema_check;
use self::verify::{
    compare_after_cdc, lost_commits, range_comparison, range_coverage, repair, table_digest,
};
use crate::connector;
use crate::runtime::loaded_job::{LoadedJob, TablePlans};
use crate::runtime::server_instance_pins::ServerPins;
use crate::runtime::work_unit_context::{
    TaskContext, UnitExit, UnitInput, WorkerServices, exit_with_error,
};
use crate::runtime::{lock_wait_monitor, lock_yields};
use crate::throttle::rate_limiter::UnitThrottle;

/// Time for which a work unit keeps its lease after a full server refused it. Meanwhile the leader
/// lowers the connection budget.
const BACK_PRESSURE_DELAY: Duration = Duration::from_secs(1);

/// Runs one work unit to completion. Errors are returned as part of the outcome.
pub fn run(input: UnitInput) -> BoxFuture<'static, UnitExit> {
    let (shared, lease) = (Arc::clone(&input.shared), input.directive.lease);
    // A cutover has its own deadlines, a cancelled job must end, and a worker that cannot import a
    // snapshot is left out.
    let may_wait = match &input.directive.order {
        WorkOrder::Run {
            task: TaskKind::Cutover(_) | TaskKind::Drain(_) | TaskKind::Release,
        } => false,
        WorkOrder::Run {
            task: TaskKind::Resolve { completes, .. },
        } => *completes,
        WorkOrder::Run { task } => task.connections() != (0, 0),
        _ => true,
    };
    async move {
        let exit = run_unit(input).await;
        let failure = match &exit {
            UnitExit::Report(WorkUnitOutcome::Failed { failure, .. }) => Some(failure),
            _ => None,
        };
        if failure.is_some() {
            shared.policy.recheck_jobs().await;
        }
        if !(shared.connection_monitor.is_back_pressure(lease.job, failure) && may_wait) {
            return exit;
        }
        tracing::info!(%lease, "releasing the work unit, because the server is at its connection limit");
        tokio::time::sleep(BACK_PRESSURE_DELAY).await;
        UnitExit::Report(WorkUnitOutcome::Released)
    }
    .boxed()
}

fn run_unit(input: UnitInput) -> BoxFuture<'static, UnitExit> {
    async move {
        let lease = input.directive.lease;
        let mut signal = input.signal.clone();
        let fetching = fetch_job(&input.directive, &input.shared).boxed();
        let fetched = tokio::select! {
            biased;
            () = wait_for_stop(&mut signal) => return UnitExit::Report(WorkUnitOutcome::Released),
            fetched = fetching => fetched,
        };
        let (job, pins) = match fetched {
            Ok(fetched) => fetched,
            Err(error) => return exit_with_error(error),
        };
        let obeys = match &input.directive.order {
            WorkOrder::Run { task } => throttle::throttle_class(task),
            _ => ThrottleClass::AsWork,
        };
        let unit_throttle = UnitThrottle::new(input.shared.throttles.for_job(lease.job), obeys);
        let ctx = TaskContext {
            lease,
            throttle: Arc::new(unit_throttle),
            job,
            shared: input.shared,
            meter: input.meter,
            signal: input.signal,
            prepared: input.prepared,
            pins,
        };
        let task = match &input.directive.order {
            WorkOrder::Run { task } => Some(task.clone()),
            _ => None,
        };
        ctx.shared
            .presence
            .ensure_session(lease.job, &ctx.job, task.as_ref(), || ctx.source());
        let work = async {
            match input.directive.order {
                WorkOrder::Prepare { spec, decided } => {
                    partition::run(&ctx, vec![spec], decided).await
                }
                WorkOrder::PrepareGroup { specs, decided } => {
                    partition::run(&ctx, specs, decided).await
                }
                WorkOrder::Commit => partition::commit_prepared(&ctx).await,
                WorkOrder::Run { task } => run_task(&ctx, task).await,
            }
        };
        let work = lock_yields::run_yielding(&ctx, task.as_ref(), work.boxed());
        tokio::select! {
            biased;
            ended = work => {
                let ended = retry_with_new_password(&ctx, ended);
                retry_with_new_settings(&ctx, task.as_ref(), ended).await
            }
            never = lock_wait_monitor::monitor_blockers(&ctx, task.as_ref()) => match never {},
            never = lock_wait_monitor::monitor_index_build(&ctx, task.as_ref()) => match never {},
            never = cutover::shard_sequences::watch(&ctx, task.as_ref()).boxed() => match never {},
        }
    }
    .boxed()
}

/// If a server rejected a password that a command printed, runs the command again in the next attempt.
fn retry_with_new_password(ctx: &TaskContext, mut exit: UnitExit) -> UnitExit {
    if let UnitExit::Report(WorkUnitOutcome::Failed { class, failure }) = &mut exit
        && failure.code == Code::AccessDenied
    {
        for endpoint in [&ctx.job.spec.source, &ctx.job.spec.target] {
            if let Some(SecretRef::Command { argv, .. }) = &endpoint.password {
                secret_command::expire(argv);
                *class = ErrorClass::Transient;
            }
        }
    }
    exit
}

/// If the target rejected a row, retries after giving it the source's new rows of extension tables,
/// such as a reference system that an index needs.
async fn retry_with_new_settings(
    ctx: &TaskContext,
    task: Option<&TaskKind>,
    mut exit: UnitExit,
) -> UnitExit {
    if let UnitExit::Report(WorkUnitOutcome::Failed { class, failure }) = &mut exit
        && failure.code == Code::TargetRejected
        // These also run while the target is the active side.
        && !matches!(task, Some(TaskKind::Cutover(_) | TaskKind::Resolve { .. } | TaskKind::Release))
        && extension_data::insert_missing_settings(ctx).boxed().await
    {
        *class = ErrorClass::Transient;
    }
    exit
}

/// Returns the job context for a work unit, and the servers to which the unit may connect.
async fn fetch_job(
    directive: &Directive,
    shared: &WorkerServices,
) -> Result<(Arc<LoadedJob>, ServerPins)> {
    let (id, scope) = (directive.lease.job, plan_scope::for_order(&directive.order));
    let job = shared
        .contexts
        .get(id, &directive.uid, directive.revision, &scope)
        .await?;
    fault_injection::point(Fault::WorkerAfterContext).await?;
    shared.policy.register_secrets(&job.spec);
    let pins = shared.contexts.pins(id, &job).for_order(&directive.order);
    let job = match &directive.order {
        WorkOrder::Run { task } => context_for_task(task, job, shared, &pins).await?,
        _ => with_staging_tables(job),
    };
    Ok((job, pins))
}

async fn run_task(ctx: &TaskContext, kind: TaskKind) -> UnitExit {
    if matches!(kind, TaskKind::Release | TaskKind::Resolve { .. }) {
        verify::replay_snapshot::release(&ctx.job.uid);
    }
    let mut signal = ctx.signal.clone();
    let work = async {
        fault_injection::point(Fault::WorkerBeforeTask).await?;
        lost_commits::check_before(ctx, kind.first_member())
            .boxed()
            .await?;
        if matches!(kind, TaskKind::Follow { .. } | TaskKind::Release) {
            abandoned_jobs::remove(ctx).boxed().await?;
        }
        require_inactive_target(ctx, &kind).await?;
        let result = dispatch(ctx, kind).await?;
        fault_injection::point(Fault::WorkerAfterTask).await?;
        Ok(result)
    };
    // Tasks are idempotent, so an interrupted task is simply run again by its next owner.
    tokio::select! {
        biased;
        () = wait_for_stop(&mut signal) => UnitExit::Report(WorkUnitOutcome::Released),
        () = ctx.throttle.pause_expired() => UnitExit::Report(WorkUnitOutcome::Released),
        result = work => match result {
            Ok(result) => UnitExit::Report(WorkUnitOutcome::Task(result)),
            Err(error) => exit_with_error(error),
        },
    }
}

/// Runs a batch, or a single task of a kind that handles many tables at once.
fn run_members(ctx: &TaskContext, kind: TaskKind) -> BoxFuture<'_, Result<TaskResult>> {
    async move {
        let members = kind.members();
        let mut results = vec![TaskResult::Done; members.len()];
        match kind.first_member() {
            TaskKind::Key { .. }
            | TaskKind::Index { .. }
            | TaskKind::EarlyIndexes { .. }
            | TaskKind::Analyze { .. } => create_indexes::run(ctx, &kind).await?,
            TaskKind::ForeignKeys { .. } => results = create_foreign_keys::run(ctx, &kind).await?,
            _ => {
                for (member, result) in members.iter().zip(&mut results) {
                    *result = dispatch(ctx, member.clone()).await?;
                }
            }
        }
        Ok(match kind {
            TaskKind::Batch(_) => TaskResult::Batch(results),
            _ => results.remove(0),
        })
    }
    .boxed()
}

async fn dispatch(ctx: &TaskContext, kind: TaskKind) -> Result<TaskResult> {
    match kind {
        TaskKind::Inspect { slots } => source_and_target::run(ctx, slots).boxed().await,
        TaskKind::Secure => start_position::run(ctx).await,
        TaskKind::Follow {
            from,
            to,
            apart,
            checkpoints_when_idle: when_idle,
        } => cdc::run(ctx, from, to, apart, when_idle).boxed().await,
        TaskKind::RetainLog(task) => retain_log::run(ctx, *task).boxed().await,
        TaskKind::FailOver(task) => source_failover::run(ctx, *task).boxed().await,
        TaskKind::Resync(task) => resync::run(ctx, *task).boxed().await,
        TaskKind::Cutover(step) => execute_step::run(ctx, *step).boxed().await,
        TaskKind::Drain(drain) => drain_changes::run(ctx, *drain).boxed().await,
        TaskKind::Join(join) => table_swap::run(ctx, *join).boxed().await,
        TaskKind::Release => release_cdc_resources::run(ctx).await,
        TaskKind::Reconcile => reconcile::run(ctx).boxed().await,
        TaskKind::Settle { mark } => source_write_check::run(ctx, mark).await,
        TaskKind::Snapshot(task) => hold_and_recheck::run(ctx, *task).boxed().await,
        TaskKind::Create => create_tables::run(ctx).await,
        TaskKind::ProbeWrites { table, mark } => source_write_check::probe(ctx, table, mark).await,
        TaskKind::Key { .. }
        | TaskKind::Index { .. }
        | TaskKind::EarlyIndexes { .. }
        | TaskKind::ForeignKeys { .. }
        | TaskKind::Analyze { .. }
        | TaskKind::Batch(_) => run_members(ctx, kind).await,
        TaskKind::Drop { table } => replicate_drop_table::run(ctx, table).await,
        TaskKind::Objects => create_objects::run(ctx).boxed().await,
        TaskKind::CompareViews { states, limit_ms } => compare_views(ctx, &states, limit_ms).await,
        TaskKind::TakeBack => create_objects::drop_active_objects(ctx).boxed().await,
        TaskKind::LargeObjects { last } => large_objects::run(ctx, last).boxed().await,
        TaskKind::Verify {
            table,
            at_source,
            expected,
            part,
            spec,
            cut,
        } => {
            let written = part.filter(|_| !at_source && ctx.job.spec.target.is_archive());
            let part = table_digest::DigestScope::new(written, cut, spec, expected.rows);
            table_digest::run(ctx, table, at_source, part).boxed().await
        }
        TaskKind::Catalogue { mark } => check_catalog(ctx, mark).boxed().await,
        TaskKind::Compare {
            table,
            at,
            spec,
            still,
            ..
        } => {
            let comparing = compare_after_cdc::run(ctx, table, at, still, spec.map(|spec| *spec));
            comparing.boxed().await
        }
        TaskKind::CountRows(count) => range_coverage::run(ctx, *count).boxed().await,
        TaskKind::Examine { spec, pace, .. } => {
            range_comparison::run(ctx, spec, pace).boxed().await
        }
        TaskKind::Repair { range, spec } => repair::run(ctx, range, spec).boxed().await,
        TaskKind::Resolve {
            units,
            drop_bookkeeping,
            completes,
            partitions,
        } => resolve_transactions::run(ctx, units, partitions, drop_bookkeeping, completes).await,
    }
}

/// Returns the job context with the plan that the task needs: with staging tables for a reload, or
/// with the schema changes applied during CDC.
async fn context_for_task(
    task: &TaskKind,
    job: Arc<LoadedJob>,
    shared: &WorkerServices,
    pins: &ServerPins,
) -> Result<Arc<LoadedJob>> {
    match task {
        // The plan includes the tables that CDC has reported as altered.
        task if task.first_member().table().is_some() => Ok(with_staging_tables(job)),
        // After a cutover, the plan is newer than the checkpoint of the original replication.
        TaskKind::Cutover(step) if !step.is_first => Ok(job),
        task if runs_after_cdc(task) => with_altered_tables(job, shared, pins).await,
        _ => Ok(with_staging_tables(job)),
    }
}

/// Redirects the plan of a reload job to its staging tables. Other jobs are returned unchanged.
fn with_staging_tables(job: Arc<LoadedJob>) -> Arc<LoadedJob> {
    let (Some(reload), None) = (job.spec.staging(), &job.own_tables) else {
        return job;
    };
    Arc::new(job.with_derived_plan(&TablePlans::new(), |plan| {
        connector::staging_plan(plan, reload)
    }))
}

/// Updates the job's plan with the altered and added tables recorded in the target's CDC
/// checkpoint.
async fn with_altered_tables(
    job: Arc<LoadedJob>,
    shared: &WorkerServices,
    pins: &ServerPins,
) -> Result<Arc<LoadedJob>> {
    let follows = |plan: &Plan| plan.follow != FollowMode::Off;
    if !job.plan.as_deref().is_some_and(follows) || job.spec.is_reload() {
        return Ok(with_staging_tables(job));
    }
    let target = pins.open(Role::Target, &job.spec, &shared.secrets)?;
    let checkpoint = target.writable()?.checkpoint(&job.uid).await?;
    Ok(Arc::new(
        job.with_altered(&checkpoint.unwrap_or_default().altered),
    ))
}

async fn check_catalog(ctx: &TaskContext, mark: Option<WriteCounters>) -> Result<TaskResult> {
    match ctx.job.spec.purpose {
        JobPurpose::Assess => constraint_scan::run(ctx).boxed().await,
        _ => {
            inspect::group::require_unchanged(ctx, None).boxed().await?;
            with_schema_check(ctx, mark).boxed().await
        }
    }
}

/// Returns whether the task works on tables that may have been altered or added during CDC.
fn runs_after_cdc(kind: &TaskKind) -> bool {
    if let TaskKind::Cutover(step) = kind {
        return !step.act.lets_go();
    }
    matches!(
        kind,
        TaskKind::Drop { .. }
            | TaskKind::Objects
            | TaskKind::CompareViews { .. }
            | TaskKind::Catalogue { .. }
            | TaskKind::Resync(_)
    )
}

/// Fails if the task would write to a side on which applications can write.
async fn require_inactive_target(ctx: &TaskContext, kind: &TaskKind) -> Result<()> {
    if matches!(kind, TaskKind::Follow { .. } | TaskKind::Resync(_)) {
        inactive_side::require_write_block(ctx).boxed().await?;
    }
    if starts_replacing_rows(kind) {
        inspect::superseded::check_before_task(ctx).boxed().await?;
    }
    Ok(())
}

/// Returns whether the task begins to change rows that the target already has: by CDC, a sync, a reload
/// or a replicated `DROP TABLE`.
fn starts_replacing_rows(kind: &TaskKind) -> bool {
    match kind {
        TaskKind::Resync(_) => kind.resync_part().is_none(),
        kind => matches!(
            kind,
            TaskKind::Follow { .. } | TaskKind::Join(_) | TaskKind::Drop { .. }
        ),
    }
}
