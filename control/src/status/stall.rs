//! Decides whether a job is stalled: it has work, is not paused, and has made no progress for its
//! `stall_after` time, or its cutover is unfinished.

use serde::{Deserialize, Serialize};

use super::admission::queue_status;
use super::bottleneck::{NO_FREE_SLOT, NO_WORKER, describe_lock_waits};
use super::{cdc, throttle};
use crate::scheduling::cluster_observations::ClusterView;
use crate::scheduling::progress_tracker::is_idle;
use crate::scheduling::scheduler::is_waiting_for_slot;
use crate::state::{CutoverStep, Event, EventKind, Job, Phase, State, Task, TaskStage};
use common::base::id::{JobId, Millis};
use common::cutover::{CutoverOperation, HookKind};
use common::protocol::task::TaskKind;

/// Duration after which a cutover step that has failed is reported. One quick retry raises no alert.
const FAILING_STEP_MS: u64 = 3_000;
/// Duration after which a cutover step is reported even without an error, as when no worker is left.
const SILENT_STEP_MS: u64 = 30_000;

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
    if let Some(stall) = unfinished_cutover(job, view.now) {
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
        .or_else(|| queue_status(state, id, view).map(|queued| queued.reason))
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

/// Returns since when and why the job's cutover is stuck after its commit point or in its rollback,
/// where no timeout ends it. The reason reaches webhooks, so it quotes no error message.
pub fn unfinished_cutover(job: &Job, now: Millis) -> Option<Stall> {
    let attempt = job.attempt().filter(|_| !job.phase().is_ended())?;
    let attempt = attempt.last.as_deref().unwrap_or(attempt);
    let (since_ms, active) = (attempt.step_since, job.active_side());
    let stage = match attempt.step {
        // Clients were resumed, and only a precautionary second call is pending.
        CutoverStep::Releasing if attempt.stood_ms.is_some() => return None,
        CutoverStep::Opening | CutoverStep::Switching | CutoverStep::Releasing => {
            "after its commit point"
        }
        CutoverStep::Undoing | CutoverStep::Resuming => "in its rollback",
        CutoverStep::Disarming | CutoverStep::Undone if has_abandoned_switch(job) => {
            let reason = format!(
                "the {active} is the active side, but traffic was never switched to it; redirect \
                 the clients yourself, or fix the hook and run `sterna {} -j {}`",
                active.other().switch_command(),
                job.command_name()
            );
            return Some(Stall { since_ms, reason });
        }
        _ => return None,
    };
    let is_failing = { job.units.waiting_tasks().chain(job.units.leased_tasks()) }
        .any(|(_, task)| matches!(task.kind, TaskKind::Cutover(_)) && task.last_failure.is_some());
    let (limit_ms, advice) = if is_failing {
        (
            FAILING_STEP_MS,
            "fix the step's error, and the cutover continues by itself",
        )
    } else {
        (
            SILENT_STEP_MS,
            "check that a worker is running and can reach the active side",
        )
    };
    (now.since(since_ms) >= limit_ms).then(|| Stall {
        since_ms,
        reason: format!(
            "the cutover is stuck {stage} while {}, so applications may be unable to write; {advice}",
            attempt.step.activity()
        ),
    })
}

/// Returns whether the last `switch` call was given up for an attempt in the other direction.
fn has_abandoned_switch(job: &Job) -> bool {
    let switch = CutoverOperation::Hook {
        hook: HookKind::Switch,
        authority: job.active_side(),
    };
    let is_switch =
        |task: &&Task| matches!(&task.kind, TaskKind::Cutover(step) if step.act == switch);
    job.phase() == Phase::CutOver && { job.units.task_list().iter().rfind(is_switch) }
        .is_some_and(|task| task.stage == TaskStage::Dropped)
}
