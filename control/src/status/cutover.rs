//! Cutover status of a job: the active side, the progress of the latest cutover attempt, and
//! reverse replication.

use serde::{Deserialize, Serialize};

use super::bottleneck::describe_blockers;
use super::cdc::unfinished_cdc_task;
use super::{follow_status, stall};
use crate::scheduling::cluster_observations::ClusterView;
use crate::scheduling::cutover_decisions::check_lag;
use crate::state::{CutoverAttempt, CutoverStep, Ending, Intent, Job, Phase, State, TaskStage};
use crate::status::estimate_downtime_ms;
use common::base::error_code::{Code, Failure};
use common::base::id::{JobId, Millis};
use common::cutover::Side;
use common::plan::naming::shell_word;
use common::plan::preflight_result::Check;
use common::protocol::task::TaskKind;
use common::spec::job::exact_pattern;

/// The cutover section of a `JobStatus`. Present once a cutover has been requested.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct CutoverStatus {
    /// The active side, to which applications write.
    pub authority: Side,
    /// Number of the latest cutover attempt, starting at 1.
    pub round: u32,
    pub to: Side,
    pub dry_run: bool,
    pub step: CutoverStep,
    pub step_since_ms: Millis,
    /// Durations of the finished steps.
    pub took: Vec<StepDuration>,
    /// Results of the pre-cutover checks, with their measured values.
    pub checks: Vec<Check>,
    /// Estimated write downtime. `None` if it cannot be estimated at present.
    pub estimated_stop_ms: Option<u64>,
    /// Measured write downtime.
    pub stopped_ms: Option<u64>,
    pub failure: Option<Failure>,
    /// The error because of which the current step is being retried.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tried_again: Option<Failure>,
    /// Instructions for a manual action that the cutover is waiting for.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub by_hand: Option<String>,
    pub reverse: Option<ReverseStatus>,
    /// For a dry run, the status of the latest real cutover attempt.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last: Option<Box<CutoverStatus>>,
}

/// Duration of a finished cutover step.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StepDuration {
    pub step: CutoverStep,
    pub ms: u64,
}

/// Status of reverse replication, which keeps the inactive side up to date for a failback.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct ReverseStatus {
    /// Name of the reverse replication job.
    pub job: String,
    pub phase: Phase,
    /// The side to which changes are applied.
    pub feeds: Side,
    /// `None` while no worker reports it.
    pub lag_ms: Option<u64>,
    /// Time at which reverse replication failed or was cancelled, which makes failback unavailable.
    pub closed_since_ms: Option<Millis>,
    pub failure: Option<Failure>,
    /// Problems that need attention: a change log that grows on the active side, and tables that are
    /// not replicated.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,
}

/// Returns the job's cutover status, or `None` if no cutover was ever requested, or the job was
/// restored from a snapshot that may lack later attempts.
pub fn cutover_status(
    state: &State,
    id: JobId,
    job: &Job,
    view: Option<&ClusterView>,
) -> Option<CutoverStatus> {
    let cutover = job.attempt().filter(|_| job.restore.stage.is_none())?;
    Some(attempt_status(state, id, (job, cutover), view))
}

/// Describes what a running cutover waits for outside the job's own tasks.
pub(super) fn describe_wait(
    state: &State,
    job: &Job,
    view: Option<&ClusterView>,
) -> Option<String> {
    let attempt = job.attempt().filter(|attempt| !attempt.step.is_over())?;
    if state.slots() == 0 {
        return Some("a worker".to_owned());
    }
    let streams = [attempt.stream].into_iter().chain(attempt.reverse);
    streams
        .filter(|_| attempt.step.is_before_commit())
        .find_map(|id| describe_blockers(id, state.job(id)?, view))
}

fn attempt_status(
    state: &State,
    id: JobId,
    (job, cutover): (&Job, &CutoverAttempt),
    view: Option<&ClusterView>,
) -> CutoverStatus {
    let mut checks = Vec::new();
    if let Some(view) = view.filter(|_| cutover.dry_run && cutover.step == CutoverStep::Done) {
        checks.push(check_lag(state, view, (id, job)));
    }
    checks.extend(cutover.found.iter().cloned());
    let took = { cutover.took.iter() }.map(|(step, ms)| StepDuration {
        step: *step,
        ms: *ms,
    });
    let last = cutover.last.as_deref();
    CutoverStatus {
        authority: job.active_side(),
        round: cutover.round,
        to: cutover.to,
        dry_run: cutover.dry_run,
        step: cutover.step,
        step_since_ms: cutover.step_since,
        took: took.collect(),
        checks,
        estimated_stop_ms: view.and_then(|view| estimate_downtime_ms(state, view, id)),
        stopped_ms: cutover.stood_ms,
        failure: cutover.failure.clone(),
        tried_again: retried_failure(state, id, job, cutover),
        by_hand: job.by_hand(),
        reverse: reverse_status(state, id, job, view),
        last: last.map(|last| Box::new(attempt_status(state, id, (job, last), view))),
    }
}

/// Returns the error of the cutover step that is being retried. Adds a remedy if the new active
/// side may be permanently unavailable.
fn retried_failure(
    state: &State,
    id: JobId,
    job: &Job,
    cutover: &CutoverAttempt,
) -> Option<Failure> {
    if !job.is_cutting_over() && !job.cdc.is_completing {
        return None;
    }
    // Of the running tasks, consider only cutover steps: the CDC task's last failure may be long
    // past.
    let steps = job.units.leased_tasks();
    let steps = steps.filter(|(_, task)| matches!(task.kind, TaskKind::Cutover(_)));
    let mut tasks = job.units.waiting_tasks().chain(steps);
    let mut failure = tasks.find_map(|(_, task)| task.last_failure.clone())?;
    let (to, back) = (cutover.to, cutover.to.other());
    let verb = back.switch_command();
    if job.has_failing_hook() {
        failure = failure.fix(format!(
            "fix the hook, which is called until it succeeds; meanwhile you can direct clients to \
             the {to} yourself"
        ));
        failure = failure.fix(format!(
            "sterna {verb} -j {}: switches back to the {back}, but only if the hooks work in that \
             direction",
            job.command_name()
        ));
    }
    if job.lacks_new_side() {
        if let Some(what) = state.describe_partial_opening(id) {
            return Some(failure.fix(what));
        }
        failure.what = format!(
            "{}; the {to} is the active side, but no write to it is known: unless it received \
             one, the {back} still has every row",
            failure.what
        );
        failure = failure.fix(format!(
            "sterna {verb} -j {}: if the {to} is permanently lost, this switches applications \
             back to the {back}",
            job.command_name()
        ));
    }
    Some(failure)
}

fn reverse_status(
    state: &State,
    id: JobId,
    job: &Job,
    view: Option<&ClusterView>,
) -> Option<ReverseStatus> {
    if job.phase() != Phase::CutOver {
        return None;
    }
    let (stream, reverse) = state.stream_of(id)?;
    // A failed job enters the Failed phase only after its open transactions are resolved.
    let fails = reverse.ending() == Some(Ending::Failed);
    let closed = fails || matches!(reverse.phase(), Phase::Failed | Phase::Cancelled);
    let mut failure = reverse.failure().cloned();
    if let Some(failure) = failure
        .as_mut()
        .filter(|_| job.active_side() == Side::Target)
    {
        failure.what.push_str(&format!(
            " (in reverse replication, the source is {} and the target is {})",
            job.spec.target.url, job.spec.source.url
        ));
    }
    let reported = follow_status(stream, reverse, view).filter(|status| status.lag_bytes.is_some());
    let lag_ms = reported.as_ref().and_then(|status| status.lag_ms);
    let mut warnings = reverse_warnings(job, reverse, closed);
    warnings.extend(reported.and_then(|follow| follow.warning.filter(|_| !follow.in_sync)));
    if (warnings.is_empty() || reverse.intent == Intent::Pause) && !closed {
        warnings.extend(describe_interruption(state, (stream, reverse), view));
    }
    let reports = view
        .into_iter()
        .flat_map(|view| view.observations().values());
    let mut shard_warnings = reports.flat_map(|report| &report.shard_warnings);
    warnings.extend(
        shard_warnings
            .find(|warning| warning.0 == stream)
            .map(|warning| warning.1.clone()),
    );
    Some(ReverseStatus {
        job: reverse.spec.name.clone(),
        phase: reverse.phase(),
        feeds: job.active_side().other(),
        lag_ms,
        closed_since_ms: closed.then(|| reverse.ended_at().unwrap_or(state.now())),
        failure,
        warnings,
    })
}

/// Describes why reverse replication that has not failed applies no changes.
fn describe_interruption(
    state: &State,
    (id, reverse): (JobId, &Job),
    view: Option<&ClusterView>,
) -> Option<String> {
    let task = unfinished_cdc_task(reverse).map(|(_, task)| task);
    let waiting = task.filter(|task| matches!(task.stage, TaskStage::Waiting { .. }));
    let why = if reverse.intent == Intent::Pause {
        "the job is paused".to_owned()
    } else if state.slots() == 0 {
        super::NO_WORKER.to_owned()
    } else if let Some(failure) = waiting.and_then(|task| task.last_failure.as_ref()) {
        format!("retrying after {failure}")
    } else {
        stall(state, id, reverse, view?)?.reason
    };
    Some(format!("reverse replication is interrupted: {why}"))
}

/// Returns whether the job's reverse replication needs attention, or `None` if it has none.
pub fn is_reverse_replication_stopped(state: &State, id: JobId, job: &Job) -> Option<bool> {
    let reverse = reverse_status(state, id, job, None)?;
    let is_unassigned = unfinished_cdc_task(state.stream_of(id)?.1)
        .is_some_and(|(_, task)| matches!(task.stage, TaskStage::Waiting { .. }));
    Some(is_unassigned || reverse.closed_since_ms.is_some() || !reverse.warnings.is_empty())
}

fn reverse_warnings(job: &Job, reverse: &Job, is_stopped: bool) -> Vec<String> {
    let (name, active) = (&job.spec.name, job.active_side());
    let is_released = reverse.phase() == Phase::Cancelled || reverse.is_lost_reverse_replication();
    let retains = (is_stopped && !is_released) || reverse.intent == Intent::Pause;
    let retained = reverse
        .spec
        .source
        .engine()
        .and_then(|engine| engine.facts().kept);
    let retained = retained.filter(|_| retains).map(|what| {
        format!(
            "the {active} {}, which can fill its disk; run `sterna resume -j {name}` or `sterna \
             complete -j {}`",
            what.replace("UID", &reverse.uid.0),
            job.command_name()
        )
    });
    let failed = reverse.cdc.reloads.failed.iter().map(|(table, why)| {
        if why.code == Code::NoTableMatches {
            return format!("{table} could not be reloaded: {}", why.what);
        }
        format!(
            "table {table} is not replicated, which prevents failback: {}; after fixing that, run \
             `sterna reload -j {name} -t {}`",
            why.what,
            shell_word(&exact_pattern(table))
        )
    });
    let unfit = reverse.describe_unfit_tables().map(|what| {
        format!(
            "{what}; until then, no switch is possible (`sterna resume -j {name}` checks at once)"
        )
    });
    retained.into_iter().chain(failed).chain(unfit).collect()
}
