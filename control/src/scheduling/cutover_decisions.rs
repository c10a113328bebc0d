//! The leader's cutover decisions that depend on replication lag and elapsed time.

use crate::scheduling::cluster_observations::ClusterView;
use crate::state::{Command, CutoverAttempt, CutoverStep, Job, State};
use crate::status::cdc::follow_status;
use common::base::error_code::{Code, Failure};
use common::base::id::{JobId, Millis};
use common::base::limits::{
    CUTOVER_CATCH_UP_MS, CUTOVER_EXCESS_LAG_MS, CUTOVER_PREPARE_MS, CUTOVER_STEADY_MS,
};
use common::cutover::refusal::cutover_refusal;
use common::plan::preflight_result::{Check, CheckOutcome, CheckScope};

/// Returns the cutover commands that are due: block writes, switch the active side, or abort an
/// attempt.
pub fn decide_cutovers(state: &State, view: &ClusterView) -> Vec<Command> {
    let jobs = state
        .active_jobs()
        .filter(|(_, job)| job.is_cutting_over() && job.leads_cutover());
    jobs.filter_map(|(id, _)| decide_members(state, view, id))
        .collect()
}

/// Returns the command that is due for a job and the other members of its group. Any member can abort
/// the cutover, but it proceeds only if all are ready.
fn decide_members(state: &State, view: &ClusterView, primary: JobId) -> Option<Command> {
    let mut members = state.members_with(primary);
    // A timeout names the member for which the others wait.
    members.sort_by_cached_key(|id| {
        let step = state.job(*id)?.cutover_step()?;
        Some((step, state.has_finished_step(*id, step)))
    });
    let mut due = Vec::new();
    for id in members {
        let job = state.job(id)?;
        let mut command = decide_attempt(state, view, (id, job), job.attempt()?);
        if let Some(Command::AbortCutover { failure, .. }) = &mut command {
            if job.is_group_member() {
                failure.what = format!("job {}: {}", job.spec.name, failure.what);
            }
            return command;
        }
        due.push(command);
    }
    due.into_iter().reduce(|first, next| next.and(first))?
}

fn decide_attempt(
    state: &State,
    view: &ClusterView,
    (id, job): (JobId, &Job),
    cutover: &CutoverAttempt,
) -> Option<Command> {
    let round = cutover.round;
    let abort = |failure| {
        Some(Command::AbortCutover {
            job: id,
            round: Some(round),
            failure,
        })
    };
    let step = cutover.step;
    let downtime_ms = cutover.stopped_at.map_or(0, |at| view.now.since(at));
    if step.stops_writes() && downtime_ms > job.spec.cutover.max_write_stop_ms {
        return abort(downtime_exceeded_in_step(job, cutover, downtime_ms));
    }
    if step == CutoverStep::Checking && !cutover.dry_run {
        let lag = check_lag(state, view, (id, job));
        if lag.grade == CheckOutcome::Failed {
            return abort(cutover_refusal(&[lag]));
        }
    }
    let waited_ms = view.now.since(cutover.step_since);
    match step {
        CutoverStep::Ready => Some(Command::SwitchAuthority { job: id, round }),
        CutoverStep::Nearing if !job.waits_for_hand() && is_caught_up(state, view, id) => {
            Some(Command::StopWrites { job: id, round })
        }
        CutoverStep::Nearing if job.waits_for_hand() && waited_ms > CUTOVER_CATCH_UP_MS => {
            let what = format!(
                "no confirmation that writes to the source have stopped was received within \
                 {} s",
                waited_ms / 1_000
            );
            abort(Failure::new(Code::CutoverAborted, what))
        }
        CutoverStep::Nearing if waited_ms > CUTOVER_CATCH_UP_MS => {
            let what = format!(
                "replication lag of the {} stayed above max_lag ({} ms) for {} s",
                cutover.to,
                job.spec.cutover.max_lag_ms,
                waited_ms / 1_000
            );
            abort(Failure::new(Code::CutoverAborted, what))
        }
        CutoverStep::Checking | CutoverStep::Defining | CutoverStep::Arming
            if waited_ms > CUTOVER_PREPARE_MS =>
        {
            let what = format!(
                "the cutover step \"{}\" took more than {} s",
                step.title(),
                waited_ms / 1_000
            );
            abort(Failure::new(Code::CutoverAborted, what))
        }
        _ => None,
    }
}

fn downtime_exceeded_in_step(job: &Job, cutover: &CutoverAttempt, downtime_ms: u64) -> Failure {
    let mut failure = crate::state::downtime_exceeded(downtime_ms);
    let last = job
        .units
        .tasks()
        .filter_map(|(_, task)| task.last_failure.as_ref());
    let why = last.last().map(|failure| format!(" ({failure})"));
    failure.what = format!(
        "{}, during the step \"{}\"{}",
        failure.what,
        cutover.step.title(),
        why.unwrap_or_default()
    );
    failure
}

/// Returns whether the lag is within `max_lag` and the new side has been transactionally consistent
/// for at least `CUTOVER_STEADY_MS`.
pub fn is_caught_up(state: &State, view: &ClusterView, id: JobId) -> bool {
    let Some((max_ms, follow)) = { state.job(id) }.and_then(|job| {
        let (stream, stream_job) = state.stream_of(id)?;
        let follow = follow_status(stream, stream_job, Some(view))?;
        Some((job.spec.cutover.max_lag_ms, follow))
    }) else {
        return false;
    };
    let steady = |since: Millis| view.now.since(since) >= CUTOVER_STEADY_MS;
    follow.lag_ms.is_some_and(|ms| ms <= max_ms) && follow.caught_up_since_ms.is_some_and(steady)
}

/// Checks the replication lag before a cutover. Moderate lag is a warning, since the cutover waits
/// for it to drop; lag far above `max_lag` fails the check.
pub fn check_lag(state: &State, view: &ClusterView, (id, job): (JobId, &Job)) -> Check {
    let max_ms = job.spec.cutover.max_lag_ms;
    let stream = state.stream_of(id);
    let follow = stream.and_then(|(id, stream_job)| follow_status(id, stream_job, Some(view)));
    let lag_ms = follow.and_then(|follow| follow.lag_ms);
    let found = match lag_ms {
        Some(ms) => format!("replication lag is {ms} ms; the limit is {max_ms} ms (max_lag)"),
        None => "replication lag is currently unknown".to_owned(),
    };
    if is_caught_up(state, view, id) {
        Check::passed("lag", CheckScope::Both, found)
    } else if lag_ms.is_some_and(|ms| ms > max_ms.saturating_add(CUTOVER_EXCESS_LAG_MS)) {
        let fix = format!(
            "run `sterna status -j {}` to see what delays replication",
            job.spec.name
        );
        let check = Check::failed("lag", CheckScope::Both, Code::CutoverRefused, found);
        check
            .means("writes would be blocked until all pending changes are applied")
            .fix(fix)
    } else {
        Check::warning("lag", CheckScope::Both, Code::CutoverRefused, found)
            .means("the cutover will wait until replication has stayed caught up for a short time")
    }
}
