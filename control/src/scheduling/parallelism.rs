//! The number of work units that a job could run at once, and what limits that number. `sterna
//! status` and the `sterna_workers_desired` metric are derived from it.

use super::admission::queued_jobs;
use super::cluster_observations::ClusterView;
use super::scaling::ScalingEstimator;
use super::shortage::Shortage;
use crate::state::{Intent, Job, Phase, State};
use common::base::id::JobId;
use common::throttle::{MonitoredSide, ThrottleClass, throttle_class};

/// Number of waiting tasks beyond which a job's demand is not examined.
const WAITING_TASKS_MAX: usize = 4_096;
/// Assumed slots per worker while no worker is registered.
const ASSUMED_SLOTS: u32 = 4;

/// The reason why more worker slots would not be used.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ParallelismLimit {
    /// Every work unit would be running.
    Work,
    Configured,
    Throttle,
    /// The target's concurrent write transactions.
    TargetWriters,
    SnapshotSessions,
    ConnectionBudget(MonitoredSide),
}

/// The bulk work units that a job runs, and those that it could run with enough workers.
pub(crate) struct Parallelism {
    pub running: u32,
    pub possible: u32,
    pub limit: ParallelismLimit,
    pub scaling: ScalingEstimator,
    /// The running and waiting tasks that are not bulk work.
    other_tasks: u32,
}

/// Returns the number of bulk work units that may use the job's source and its target.
pub(super) fn connection_budget(view: &ClusterView, id: JobId, job: &Job) -> [u32; 2] {
    let [source, target] = view.throttles.connections.units(id);
    // A read in a snapshot's own session opens no connection.
    let is_held = job.phase() == Phase::Copying && free_snapshot_sessions(job).is_some();
    [if is_held { u32::MAX } else { source }, target]
}

/// Returns the unused sessions of an open snapshot that other sessions cannot import.
fn free_snapshot_sessions(job: &Job) -> Option<u32> {
    let free = job
        .snapshot_capacity()?
        .into_values()
        .reduce(u32::saturating_add)?;
    (free < u32::MAX).then_some(free)
}

/// Returns each limit on a job's concurrent bulk work units. Of those units, `tasks` are not
/// partitions, and `unaffected` do not use the source and the target, respectively.
fn unit_limits(
    state: &State,
    view: &ClusterView,
    (id, job): (JobId, &Job),
    tasks: u32,
    unaffected: [u32; 2],
) -> Vec<(u32, ParallelismLimit)> {
    let gate = view.throttles.gate(state, id);
    let parallel = job.spec.parallel;
    let configured = [
        parallel.max_source_connections,
        parallel.max_target_connections,
    ];
    let budget = connection_budget(view, id, job);
    let writers = job
        .plan
        .as_ref()
        .map_or(u32::MAX, |plan| plan.target.writers_max);
    let mut limits = vec![
        (
            if gate.open == 0 { 0 } else { gate.streams },
            ParallelismLimit::Throttle,
        ),
        (
            writers.saturating_add(tasks),
            ParallelismLimit::TargetWriters,
        ),
    ];
    for (at, side) in MonitoredSide::ALL.into_iter().enumerate() {
        let allowed = configured[at].unwrap_or(u32::MAX);
        limits.insert(
            0,
            (
                allowed.saturating_add(unaffected[at]),
                ParallelismLimit::Configured,
            ),
        );
        limits.push((
            budget[at].saturating_add(unaffected[at]),
            ParallelismLimit::ConnectionBudget(side),
        ));
    }
    limits
}

impl Parallelism {
    pub(crate) fn of_job(state: &State, view: &ClusterView, id: JobId, job: &Job) -> Parallelism {
        let is_copying = job.phase() == Phase::Copying && job.ending().is_none();
        let waiting = if is_copying {
            job.units.index().waiting.size() as u32
        } else {
            0
        };
        let (mut running, partitions) = (job.units.in_flight(), job.units.in_flight() + waiting);
        let (mut units, mut other_tasks, mut unaffected) = (partitions, 0, [0, 0]);
        let leased = job.units.leased_tasks().map(|(_, task)| (&task.kind, 1));
        let queued = job.units.waiting_tasks().map(|(_, task)| (&task.kind, 0));
        for (kind, is_running) in leased.chain(queued.take(WAITING_TASKS_MAX)) {
            if throttle_class(kind) != ThrottleClass::AsWork {
                other_tasks += u32::from(kind.takes_slot());
                continue;
            }
            let (source, target) = kind.connections();
            unaffected[0] += u32::from(source == 0);
            unaffected[1] += u32::from(target == 0);
            units += 1;
            running += is_running;
        }
        let mut limits = unit_limits(state, view, (id, job), units - partitions, unaffected);
        // Free slots beside a fully used snapshot belong to workers that could not open it.
        if is_copying && free_snapshot_sessions(job) == Some(0) && running < state.slots() {
            limits.push((running, ParallelismLimit::SnapshotSessions));
        }
        let tightest = limits
            .into_iter()
            .filter(|(max, _)| *max < units)
            .min_by_key(|(max, _)| *max);
        let (possible, limit) = tightest.unwrap_or((units, ParallelismLimit::Work));
        Parallelism {
            running,
            possible,
            limit,
            scaling: view
                .progress
                .get(&id)
                .map(|progress| progress.scaling)
                .unwrap_or_default(),
            other_tasks,
        }
    }
}

/// Returns the number of workers, of the current average size, from which the active jobs gain or
/// may gain. It is 0 only if every job has ended or is paused.
pub fn workers_desired(state: &State, view: &ClusterView) -> u32 {
    let slots_needed = |(id, job): (JobId, &Job)| {
        let parallelism = Parallelism::of_job(state, view, id, job);
        if job.intent == Intent::Pause && job.ending().is_none() {
            return parallelism.running;
        }
        // More workers cannot speed up a job that throttling slows down.
        let bulk = if view.throttles.reasons(state, id).is_empty() {
            let limit = parallelism.scaling.slot_limit(parallelism.running);
            parallelism.possible.max(parallelism.running).min(limit)
        } else {
            parallelism.running
        };
        (bulk + parallelism.other_tasks).max(1)
    };
    let queued = queued_jobs(state, view);
    let started = state
        .active_jobs()
        .filter(|(id, _)| !queued.contains_key(id));
    let mut slots: u32 = started.map(slots_needed).sum();
    let without_slot = queued
        .values()
        .filter(|shortage| matches!(shortage, Shortage::WorkerSlot | Shortage::GroupSlots(_)));
    let without_slot = without_slot.count() as u32;
    if without_slot > 0 {
        // Paused and failed jobs run nothing, but their slots are not available for admission.
        slots = slots.max(state.admitted_jobs().count() as u32) + without_slot;
    }
    // A worker must measure the servers for which jobs are queued.
    slots = slots.max(u32::from(!queued.is_empty()));
    let workers = state
        .workers()
        .filter(|(_, worker)| !worker.draining)
        .count() as u32;
    slots.div_ceil(
        state
            .slots()
            .checked_div(workers)
            .unwrap_or(ASSUMED_SLOTS)
            .max(1),
    )
}
