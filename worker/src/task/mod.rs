//! The tasks that a worker runs, grouped by phase. This module fetches the job context that a work
//! unit needs and dispatches the unit to the function for its kind.

mod altered;
mod catalogue;
mod chain;
mod compare;
mod copy;
mod coverage;
mod create;
mod cutover;
mod drain;
mod dropped;
mod examine;
mod fingerprint;
mod follow;
mod foreign_keys;
mod index;
pub(crate) mod inspect;
mod join;
mod ledger;
mod objects;
mod pieces;
mod release;
mod repair;
mod resolve;
mod scan;
mod secure;
mod settle;
mod shaped;
mod snapshot;
mod verify;

use std::sync::Arc;

use common::change::FollowMode;
use common::cutover::Act;
use common::directive::{Directive, JobContext, Order, Outcome};
use common::fault::Fault;
use common::plan::Plan;
use common::task::{TaskKind, TaskResult};
use common::throttle::{self, Obeys};
use futures::FutureExt;
use futures::future::BoxFuture;

use crate::connector::{self, Result, Role};
use crate::faults;
use crate::pace::UnitPace;
use crate::pins::ServerPins;
use crate::unit::{Ended, Shared, TaskContext, UnitInput, failed};
use crate::waits;
use crate::word::stopped;

/// Runs one work unit to completion. Errors are returned as part of the outcome.
pub fn run(input: UnitInput) -> BoxFuture<'static, Ended> {
    async move {
        let lease = input.directive.lease;
        let mut word = input.word.clone();
        let fetching = fetch_job(&input.directive, &input.shared).boxed();
        let fetched = tokio::select! {
            biased;
            () = stopped(&mut word) => return Ended::Said(Outcome::Released),
            fetched = fetching => fetched,
        };
        let (job, pins) = match fetched {
            Ok(fetched) => fetched,
            Err(error) => return failed(error),
        };
        let obeys = match &input.directive.order {
            Order::Run { task } => throttle::obeys(task),
            _ => Obeys::AsWork,
        };
        let pace = UnitPace::new(input.shared.paces.of(lease.job), obeys);
        let ctx = TaskContext {
            lease,
            pace: Arc::new(pace),
            job,
            shared: input.shared,
            meter: input.meter,
            word: input.word,
            prepared: input.prepared,
            pins,
        };
        ctx.shared
            .attending
            .begin(lease.job, &ctx.job, || ctx.source());
        let task = match &input.directive.order {
            Order::Run { task } => Some(task.clone()),
            _ => None,
        };
        let work = async {
            match input.directive.order {
                Order::Prepare { spec, decided } => copy::run(&ctx, spec, decided).await,
                Order::Commit => copy::finish(&ctx).await,
                Order::Run { task } => run_task(&ctx, task).await,
            }
        };
        tokio::select! {
            biased;
            ended = work => ended,
            never = waits::watch(&ctx, task.as_ref()) => match never {},
        }
    }
    .boxed()
}

/// Returns the job context for a work unit, and the servers to which the unit may connect.
async fn fetch_job(
    directive: &Directive,
    shared: &Shared,
) -> Result<(Arc<JobContext>, ServerPins)> {
    let planned = match &directive.order {
        Order::Prepare { .. } | Order::Commit => true,
        Order::Run { task } => needs_plan(task),
    };
    let (id, wanted) = (directive.lease.job, (directive.revision, planned));
    let job = shared.contexts.get(id, &directive.uid, wanted).await?;
    faults::point(Fault::WorkerAfterContext).await?;
    let pins = shared.contexts.pins(id, &job).for_order(&directive.order);
    let job = match &directive.order {
        Order::Run { task } => as_it_is_for(task, job, shared, &pins).await?,
        _ => beside(job),
    };
    Ok((job, pins))
}

async fn run_task(ctx: &TaskContext, kind: TaskKind) -> Ended {
    let mut word = ctx.word.clone();
    let work = async {
        faults::point(Fault::WorkerBeforeTask).await?;
        ledger::check_before(ctx, &kind).boxed().await?;
        let result = dispatch(ctx, kind).await?;
        faults::point(Fault::WorkerAfterTask).await?;
        Ok(result)
    };
    // Tasks are idempotent, so an interrupted task is simply run again by its next owner.
    tokio::select! {
        biased;
        () = stopped(&mut word) => Ended::Said(Outcome::Released),
        () = ctx.pace.given_back() => Ended::Said(Outcome::Released),
        result = work => match result {
            Ok(result) => Ended::Said(Outcome::Task(result)),
            Err(error) => failed(error),
        },
    }
}

async fn dispatch(ctx: &TaskContext, kind: TaskKind) -> Result<TaskResult> {
    match kind {
        TaskKind::Inspect { slots } => inspect::run(ctx, slots).boxed().await,
        TaskKind::Secure => secure::run(ctx).await,
        TaskKind::Follow {
            from,
            to,
            apart,
            closely,
        } => {
            let followed = follow::run(ctx, from, to, apart, closely).boxed().await;
            chain::checked(ctx, followed)
        }
        TaskKind::Cutover(step) => cutover::run(ctx, *step).boxed().await,
        TaskKind::Drain(drain) => drain::run(ctx, *drain).boxed().await,
        TaskKind::Join(join) => join::run(ctx, *join).boxed().await,
        TaskKind::Release => release::run(ctx).await,
        TaskKind::Settle { mark } => settle::run(ctx, mark).await,
        TaskKind::Snapshot(task) => snapshot::run(ctx, *task).boxed().await,
        TaskKind::Create => create::run(ctx).await,
        TaskKind::Key { table } => index::key(ctx, table).boxed().await,
        TaskKind::Index { table } => index::run(ctx, table).await,
        TaskKind::ForeignKeys { table } => foreign_keys::run(ctx, table).await,
        TaskKind::Drop { table } => dropped::run(ctx, table).await,
        TaskKind::Objects => objects::run(ctx).boxed().await,
        TaskKind::TakeBack => objects::take_back(ctx).boxed().await,
        TaskKind::LargeObjects { last } => pieces::run(ctx, last).boxed().await,
        TaskKind::Verify {
            table,
            at_source,
            expected,
            part,
            spec,
            cut,
        } => {
            let written = part.filter(|_| !at_source && ctx.job.spec.target.is_archive());
            let part = match (written, cut) {
                (Some(part), _) => verify::Part::Written(part),
                (None, Some(cut)) => verify::Part::Cut(*cut, expected.rows),
                (None, None) => verify::Part::Ranges(spec.map(|spec| *spec)),
            };
            verify::run(ctx, table, at_source, part).boxed().await
        }
        TaskKind::Catalogue { mark } => catalogue::run(ctx, mark).boxed().await,
        TaskKind::Compare {
            table,
            at,
            spec,
            still,
            ..
        } => {
            let spec = spec.map(|spec| *spec);
            compare::run(ctx, table, at, still, spec).boxed().await
        }
        TaskKind::CountRows(count) => coverage::run(ctx, *count).boxed().await,
        TaskKind::Examine { spec, pace, .. } => examine::run(ctx, spec, pace).boxed().await,
        TaskKind::Repair { range, spec } => repair::run(ctx, range, spec).boxed().await,
        TaskKind::Resolve {
            units,
            drop_bookkeeping,
            completes,
            partitions,
        } => resolve::run(ctx, units, partitions, drop_bookkeeping, completes).await,
    }
}

/// Returns the job context with the plan that the task needs: with staging tables for a reload, or
/// with the schema changes applied during CDC.
async fn as_it_is_for(
    task: &TaskKind,
    job: Arc<JobContext>,
    shared: &Shared,
    pins: &ServerPins,
) -> Result<Arc<JobContext>> {
    match task {
        // If the target is unreachable, use the tables of the original plan.
        TaskKind::Cutover(step) if matches!(step.act, Act::Lift { .. }) => {
            Ok(as_followed(Arc::clone(&job), shared, pins)
                .await
                .unwrap_or(job))
        }
        task if is_after_following(task) => as_followed(job, shared, pins).await,
        _ => Ok(beside(job)),
    }
}

/// Redirects the plan of a reload job to its staging tables. Other jobs are returned unchanged.
fn beside(job: Arc<JobContext>) -> Arc<JobContext> {
    let (Some(reload), Some(plan)) = (&job.spec.reload, &job.plan) else {
        return job;
    };
    let mut aside = JobContext::clone(&job);
    aside.plan = Some(connector::beside(plan, reload));
    Arc::new(aside)
}

/// Updates the job's plan with the altered and added tables recorded in the target's CDC
/// checkpoint.
async fn as_followed(
    job: Arc<JobContext>,
    shared: &Shared,
    pins: &ServerPins,
) -> Result<Arc<JobContext>> {
    let follows = |plan: &Plan| plan.follow != FollowMode::Off;
    if !job.plan.as_ref().is_some_and(follows) || job.spec.reload.is_some() {
        return Ok(beside(job));
    }
    let target = pins.open(Role::Target, &job.spec, &shared.secrets)?;
    let mark = target.writable()?.follow_mark(&job.uid).await?;
    let Some(mark) = mark.filter(|mark| !mark.altered.is_empty()) else {
        return Ok(job);
    };
    let mut job = JobContext::clone(&job);
    if let Some(plan) = &mut job.plan {
        follow::update_plans(&mut plan.tables, &mark);
    }
    Ok(Arc::new(job))
}

fn needs_plan(kind: &TaskKind) -> bool {
    match kind {
        TaskKind::Inspect { .. } | TaskKind::Resolve { .. } | TaskKind::Release => false,
        TaskKind::Create
        | TaskKind::Secure
        | TaskKind::Follow { .. }
        | TaskKind::Join(_)
        | TaskKind::Cutover(_)
        | TaskKind::Drain(_)
        | TaskKind::Settle { .. }
        | TaskKind::Snapshot(_)
        | TaskKind::Key { .. }
        | TaskKind::Index { .. }
        | TaskKind::ForeignKeys { .. }
        | TaskKind::Drop { .. }
        | TaskKind::Objects
        | TaskKind::TakeBack
        | TaskKind::LargeObjects { .. }
        | TaskKind::Verify { .. }
        | TaskKind::Catalogue { .. }
        | TaskKind::Compare { .. }
        | TaskKind::CountRows(_)
        | TaskKind::Examine { .. }
        | TaskKind::Repair { .. } => true,
    }
}

/// Returns whether the task works on tables that may have been altered or added during CDC.
fn is_after_following(kind: &TaskKind) -> bool {
    if let TaskKind::Cutover(step) = kind {
        return !step.act.lets_go();
    }
    matches!(
        kind,
        TaskKind::Index { .. }
            | TaskKind::ForeignKeys { .. }
            | TaskKind::Drop { .. }
            | TaskKind::Objects
            | TaskKind::Verify { .. }
            | TaskKind::Catalogue { .. }
    )
}
