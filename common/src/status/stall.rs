//! Decides whether a job is stalled: it has work, is not paused, and has made no progress for its
//! `stall_after` time, or its cutover is unfinished.

use serde::{Deserialize, Serialize};

use super::bottleneck::{NO_FREE_SLOT, NO_WORKER, describe_lock_waits};
use super::{cdc, throttle};
use crate::base::id::{JobId, Millis};
use crate::control::cluster_observations::ClusterView;
use crate::control::progress_tracker::is_idle;
use crate::control::scheduler::is_waiting_for_slot;
use crate::state::{Event, EventKind, Job, State};

/// A period in which a job has made no progress.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Stall {
    /// The time of the last progress, or the start of the leader's term if that is later.
    pub since_ms: Millis,
    /// The cause in one sentence.
    pub reason: String,
}

/// Returns the job's stall, or `None` if the job is not stalled.
pub fn stall(state: &State, id: JobId, job: &Job, view: &ClusterView) -> Option<Stall> {
    if let Some(stall) = super::unfinished_cutover(job, view.now) {
        return Some(stall);
    }
    let since_ms = view.progress.get(&id)?.progressed_at;
    if view.now.since(since_ms) < job.spec.stall_after_ms || is_idle(state, view, id, job) {
        return None;
    }
    let reason = describe_cause(state, (id, job), view, since_ms)
        .unwrap_or_else(|| "the source, the target or a worker is not responding".to_owned());
    Some(Stall { since_ms, reason })
}

fn describe_cause(
    state: &State,
    (id, job): (JobId, &Job),
    view: &ClusterView,
    since: Millis,
) -> Option<String> {
    if state.slots() == 0 {
        return Some(NO_WORKER.to_owned());
    }
    if let Some(worker) = view.placement_wait(id) {
        return Some(format!("waiting for {worker}"));
    }
    let throttling = throttle::throttle_status(state, id, job, Some(view));
    let throttled = || throttle::describe_throttling(state, job, throttling.as_ref(), view.now);
    let is_held = view.throttles.gate(state, id).open == 0;
    let refusing_side = view.throttles.connections.refusing_side(id, view.now);
    { is_held.then(throttled).flatten() }
        .or_else(|| is_waiting_for_slot(state, view, id, job).then(|| NO_FREE_SLOT.to_owned()))
        .or_else(|| describe_lock_waits(id, Some(view)).map(|locks| format!("waiting for {locks}")))
        .or_else(|| describe_retries(state, id, since))
        .or_else(|| refusing_side.map(|side| format!("the {side} is refusing connections")))
        .or_else(|| cdc::follow_status(id, job, Some(view))?.warning)
        .or_else(throttled)
}

/// Describes the job's last retry since `since`. The description reaches webhooks, so it omits the
/// server's message, which can quote row values.
fn describe_retries(state: &State, id: JobId, since: Millis) -> Option<String> {
    let describe = |event: &Event| match &event.kind {
        EventKind::Retry {
            attempt, failure, ..
        } if event.job == Some(id) => Some(format!(
            "retrying after [{}] {} (attempt {attempt})",
            failure.code,
            failure.code.title()
        )),
        _ => None,
    };
    let newest_first = state.events_after(0).rev();
    newest_first
        .take_while(|event| event.at >= since)
        .find_map(describe)
}
