//! Describes the bottleneck of a job and the locks or retries that the job is waiting for.

use std::collections::BTreeSet;

use super::FollowStatus;
use super::admission::queue_status;
use crate::scheduling::cluster_observations::ClusterView;
use crate::scheduling::parallelism::{Parallelism, ParallelismLimit};
use crate::scheduling::scaling::ScalingVerdict;
use crate::scheduling::scheduler::is_waiting_for_slot;
use crate::state::{Intent, Job, Phase, State, TaskStage};
use common::base::count_formatting::format_seconds;
use common::base::id::JobId;
use common::protocol::messages::WaitTimes;
use common::protocol::task::TaskKind;

/// The bottleneck reported while no worker has joined the cluster.
pub const NO_WORKER: &str = "no worker is available: start one with `sterna worker`";

/// The bottleneck reported while other jobs occupy all slots.
pub const NO_FREE_SLOT: &str =
    "no worker has a free slot: start another worker, or restart one with more `--slots`";

/// Describes the sessions that block the job's work units.
pub(crate) fn describe_lock_waits(id: JobId, view: Option<&ClusterView>) -> Option<String> {
    let workers = view.into_iter().flat_map(|view| view.workers.values());
    let units = workers.flat_map(|worker| &worker.progress);
    let named: BTreeSet<&str> = units
        .filter(|(lease, _)| lease.job == id)
        .filter_map(|(_, progress)| progress.waits_for.as_deref())
        .collect();
    (!named.is_empty()).then(|| Vec::from_iter(named).join("; "))
}

/// Describes the job's outage, unless work has visibly resumed.
fn describe_outage(id: JobId, job: &Job, view: &ClusterView) -> Option<String> {
    let outage = job.current_outage(view.now)?;
    let progressed_at = view
        .progress
        .get(&id)
        .map(|progress| progress.progressed_at);
    let left_ms = { job.spec.max_outage_ms }.saturating_sub(view.now.since(outage.since));
    let (left, what) = (format_seconds(left_ms), &outage.failure.what);
    let awaited = if job.awaits_source() {
        "the new source server"
    } else {
        "an unreachable database"
    };
    { progressed_at <= Some(outage.retry_at) }
        .then(|| format!("{awaited}, for up to {left} more: {what}"))
}

/// Describes the blockers that workers report for the job's work units or, if there are none, a
/// pending retry.
pub(crate) fn describe_blockers(
    id: JobId,
    job: &Job,
    view: Option<&ClusterView>,
) -> Option<String> {
    if job.phase().is_ended() {
        return None;
    }
    if let Some(worker) = view.and_then(|view| view.placement_wait(id)) {
        return Some(worker.to_owned());
    }
    if let Some(blockers) = describe_lock_waits(id, view) {
        return Some(blockers);
    }
    if let Some(outage) = view.and_then(|view| describe_outage(id, job, view)) {
        return Some(outage);
    }
    // Retries of the CDC task are reported as the job's bottleneck instead.
    let again = job.units.tasks().find_map(|(_, task)| match &task.stage {
        TaskStage::Waiting { .. } if !matches!(task.kind, TaskKind::Follow { .. }) => {
            task.last_failure.as_ref()
        }
        _ => None,
    })?;
    Some(format!("a retry after {again}"))
}

/// Describes why the job cannot run, or else what limits its parallelism and the activity on which
/// workers spend the most time.
pub(crate) fn describe_bottleneck(
    (id, job): (JobId, &Job),
    follow: Option<&FollowStatus>,
    busy: &WaitTimes,
    state: &State,
    view: Option<&ClusterView>,
) -> Option<String> {
    if job.phase().is_ended() {
        return None;
    }
    if state.slots() == 0 {
        return Some(NO_WORKER.to_owned());
    }
    if job.intent == Intent::Pause {
        return Some("paused".to_owned());
    }
    let view = view.filter(|view| view.placement_wait(id).is_none())?;
    if let Some(queued) = queue_status(state, id, view) {
        return Some(queued.to_string());
    }
    if is_waiting_for_slot(state, view, id, job) {
        return Some(NO_FREE_SLOT.to_owned());
    }
    if let Some(side) = view.throttles.connections.refusing_side(id, view.now) {
        return Some(format!(
            "{side} connection budget (the server is refusing connections or prepared transactions)"
        ));
    }
    let parallelism = Parallelism::of_job(state, view, id, job);
    let limit = describe_parallelism(&parallelism, state.slots());
    // Busy slots are the bottleneck only if the rate is known to depend on their number.
    let waits_first = parallelism.possible > state.slots()
        && parallelism.scaling.verdict != ScalingVerdict::Scales;
    match (limit, describe_waits(job, follow, busy)) {
        (Some(limit), Some(waits)) if waits_first => Some(format!("{waits}; {limit}")),
        (Some(limit), Some(waits)) => Some(format!("{limit}; {waits}")),
        (limit, waits) => limit.or(waits),
    }
}

/// Describes why a started job, its reload or its reverse replication is queued.
pub(super) fn describe_queued_work(state: &State, id: JobId, view: &ClusterView) -> Option<String> {
    let jobs = state.active_jobs();
    jobs.filter(|(other, job)| {
        job.spec.parent() == Some(id) || (*other == id && job.plan.is_some())
    })
    .find_map(|(other, job)| {
        let queued = queue_status(state, other, view)?;
        Some(format!("job {} is {queued}", job.spec.name))
    })
}

/// Describes why the job runs no more bulk work units at once.
fn describe_parallelism(parallelism: &Parallelism, slots: u32) -> Option<String> {
    let Parallelism {
        running,
        possible,
        limit,
        ..
    } = *parallelism;
    Some(match limit {
        _ if possible > slots => match parallelism.scaling.verdict {
            ScalingVerdict::Untested => {
                format!("all slots are busy ({slots} of {possible} usable)")
            }
            ScalingVerdict::Scales => {
                format!("too few workers ({slots} of {possible} usable slots)")
            }
            ScalingVerdict::Saturated { slots, .. } => {
                format!("the rate levels off at a parallelism of {slots}")
            }
        },
        _ if running == 0 => return None,
        ParallelismLimit::Work if possible < slots => {
            format!("too little splittable work ({possible} of {slots} slots)")
        }
        ParallelismLimit::Work => return None,
        ParallelismLimit::Configured => format!("parallelism is set to at most {possible}"),
        ParallelismLimit::Throttle => format!("throttling ({possible} at once)"),
        ParallelismLimit::TargetWriters => {
            format!("the target's limit on write transactions ({possible} at once)")
        }
        ParallelismLimit::SnapshotSessions => {
            format!("sessions of the source snapshot ({possible} at once)")
        }
        ParallelismLimit::ConnectionBudget(side) => {
            format!("{side} connection budget ({possible} at once)")
        }
    })
}

fn describe_waits(job: &Job, follow: Option<&FollowStatus>, busy: &WaitTimes) -> Option<String> {
    let total = busy.source_ms + busy.target_ms + busy.decision_ms;
    // A job that is in sync is only waiting for new changes, which is not a bottleneck.
    let idle = follow.is_some_and(|follow| follow.in_sync);
    if !matches!(job.phase(), Phase::Copying | Phase::Following) || total == 0 || idle {
        return None;
    }
    let all = [
        (busy.source_ms, "source read"),
        (busy.target_ms, "target write"),
        (busy.decision_ms, "commit decisions"),
    ];
    let (ms, name) = all.into_iter().max_by_key(|(ms, _)| *ms)?;
    let share = ms * 100 / total;
    Some(format!("{name} ({share} % of worker time)"))
}
