//! Detects a cutover that keeps applications from writing and that no timeout will end: it is stuck
//! after its commit point, or in its rollback.

use super::Stall;
use crate::base::id::Millis;
use crate::cutover::{CutoverOperation, HookKind};
use crate::protocol::task::TaskKind;
use crate::state::{CutoverStep, Job, Phase, Task, TaskStage};

/// Duration after which a step that has failed is reported. One quick retry raises no alert.
const FAILING_STEP_MS: u64 = 3_000;
/// Duration after which a step is reported even without an error, as when no worker is left.
const SILENT_STEP_MS: u64 = 30_000;

/// Returns since when and why the job's cutover is unfinished. The reason reaches webhooks, so it
/// quotes no error message.
pub fn unfinished_cutover(job: &Job, now: Millis) -> Option<Stall> {
    let attempt = { job.cutover.as_deref() }.filter(|_| !job.phase.is_ended())?;
    let attempt = attempt.last.as_deref().unwrap_or(attempt);
    let (since_ms, active) = (attempt.step_since, job.authority);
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
                job.spec.name
            );
            return Some(Stall { since_ms, reason });
        }
        _ => return None,
    };
    let is_failing = { job.waiting_tasks().chain(job.leased_tasks()) }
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
        authority: job.authority,
    };
    let is_switch = |task: &&Task| matches!(&task.kind, TaskKind::Cutover(it) if it.act == switch);
    job.phase == Phase::CutOver && { job.tasks.iter().rfind(is_switch) }
        .is_some_and(|it| it.stage == TaskStage::Dropped)
}
