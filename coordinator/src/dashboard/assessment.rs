//! Decides whether a job is healthy, and what its operator should do next.

use common::base::count_formatting::{format_seconds, plural};
use common::base::error_code::{Code, Failure};
use common::base::shell_quoting::shell_word;
use common::plan::preflight_result::{Check, CheckOutcome};
use control::state::{Intent, Phase};
use control::status::{CutoverStatus, FollowStage, JobStatus, NO_WORKER};
use serde::Serialize;

use super::queries::JobSummary;

/// A replication lag above this is a warning, unless the lag is shrinking.
const LAG_WARNING_MS: u64 = 60_000;

/// From worst to best.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Health {
    Failed,
    Stalled,
    Warning,
    Paused,
    Queued,
    Healthy,
    Completed,
    Cancelled,
}

#[derive(Clone, Debug, Serialize)]
pub(super) struct Assessment {
    pub health: Health,
    /// The situation in one sentence.
    pub summary: String,
    pub next_step: String,
    /// The command that takes the next step.
    pub next_command: Option<String>,
}

/// Writes the `sterna` commands for one job.
#[derive(Clone, Copy)]
pub(super) struct Commands<'a> {
    /// The gRPC address of a coordinator.
    pub address: &'a str,
    pub job: &'a str,
}

impl Commands<'_> {
    pub(super) fn of(&self, verb: &str) -> String {
        let (address, job) = (shell_word(self.address), shell_word(self.job));
        format!("sterna -C {address} {verb} -j {job}")
    }
}

impl Assessment {
    fn new(health: Health, summary: impl Into<String>, next_step: impl Into<String>) -> Assessment {
        Assessment {
            health,
            summary: summary.into(),
            next_step: next_step.into(),
            next_command: None,
        }
    }

    fn run(self, command: String) -> Assessment {
        Assessment {
            next_command: Some(command),
            ..self
        }
    }
}

/// Assesses a job. `has_eta` tells whether its current stage is measurably nearing its end.
pub(super) fn assess(job: &JobSummary, has_eta: bool, commands: Commands) -> Assessment {
    let cutover = job.status.cutover.as_deref();
    let cutover = cutover.filter(|cutover| !cutover.step.is_over() && !cutover.dry_run);
    let group = Commands {
        job: job.group().unwrap_or(commands.job),
        ..commands
    };
    ended(job, commands)
        .or_else(|| cutover.map(|cutover| switching(job, cutover, group)))
        .or_else(|| stopped(job, commands))
        .or_else(|| cancelled_member(job))
        .or_else(|| delayed(job, has_eta))
        .or_else(|| unready_to_switch(job, group))
        .or_else(|| {
            warning(
                job.details.overcommitted.as_ref()?.to_string(),
                "Start another worker.",
            )
        })
        .unwrap_or_else(|| running(job, group))
}

/// Returns false if the job's state was restored from a snapshot that the databases have outrun.
pub(crate) fn can_resume(status: &JobStatus) -> bool {
    status
        .failure
        .iter()
        .all(|failure| failure.code != Code::StateOutdated)
}

fn first_remedy(failure: &Failure) -> &str {
    { failure.fixes.first() }.map_or(failure.code.fix(), String::as_str)
}

fn ended(job: &JobSummary, commands: Commands) -> Option<Assessment> {
    let status = &job.status;
    Some(match (status.phase, job.rows_differing) {
        (Phase::Failed, _) => {
            let title = status.failure.as_ref().map(|failure| failure.code.title());
            let summary = format!("The job has failed: {}.", title.unwrap_or("unknown error"));
            if !can_resume(status) {
                let next = status.next_step_after_failure().unwrap_or_default();
                return Some(Assessment::new(Health::Failed, summary, next));
            }
            let needs_resync = status.failure.as_ref().is_some_and(Failure::needs_resync);
            let verb = if needs_resync { "resync" } else { "resume" };
            let next = format!("Fix the cause as the error describes, then {verb} the job.");
            Assessment::new(Health::Failed, summary, next).run(commands.of(verb))
        }
        (Phase::Cancelled, _) => {
            let summary = "The job was cancelled. Committed rows remain on the target.";
            Assessment::new(Health::Cancelled, summary, "Nothing to do.")
        }
        (Phase::Completed, Some(rows)) if status.exit_code != 0 => {
            let summary = match rows {
                0 => "The comparison did not show that source and target are equal.".to_owned(),
                rows => format!("Source and target differ in {}.", plural(rows, "row")),
            };
            let next = "Read the report, which can also write a repair plan.";
            Assessment::new(Health::Warning, summary, next).run(commands.of("verify"))
        }
        (Phase::Completed, None) if status.exit_code != 0 => {
            let summary = "The job has completed, but its rows could not be verified.";
            Assessment::new(Health::Warning, summary, "Read the notes below.")
        }
        (Phase::Completed, _) if !job.omissions.is_empty() => {
            let summary = "The job has completed with omissions.";
            Assessment::new(Health::Completed, summary, "Review the omitted items.")
        }
        (Phase::Completed, _) if status.verified => {
            let summary = "The job has completed, and the target was verified.";
            Assessment::new(Health::Completed, summary, "Nothing to do.")
        }
        (Phase::Completed, _) => Assessment::new(
            Health::Completed,
            "The job has completed.",
            "Nothing to do.",
        ),
        _ => return None,
    })
}

fn switching(job: &JobSummary, cutover: &CutoverStatus, commands: Commands) -> Assessment {
    let summary = format!("Applications are being switched to the {}", cutover.to);
    if let Some(stall) = job
        .status
        .stalled
        .as_ref()
        .filter(|_| cutover.by_hand.is_none())
    {
        let next = cutover
            .tried_again
            .as_ref()
            .map_or("Remove the cause.", first_remedy);
        return Assessment::new(
            Health::Stalled,
            format!("{summary}: {}", stall.reason),
            next,
        );
    }
    match (&cutover.by_hand, &cutover.tried_again) {
        (Some(step), _) => {
            let summary = format!("{summary}, which needs a manual step.");
            Assessment::new(Health::Warning, summary, step).run(commands.of("cutover stopped"))
        }
        (None, Some(failure)) => {
            let summary = format!("{summary}, but a step is being retried: {}", failure.what);
            Assessment::new(Health::Warning, summary, first_remedy(failure))
        }
        (None, None) => {
            let next = "Watch the steps on the Cutover page.";
            Assessment::new(Health::Healthy, format!("{summary}."), next)
        }
    }
}

fn stopped(job: &JobSummary, commands: Commands) -> Option<Assessment> {
    let status = &job.status;
    if status.intent == Intent::Pause {
        let mut summary = "The job is paused.".to_owned();
        if job.replication.is_some() {
            summary.push_str(" The change log that it needs keeps growing.");
        }
        let paused = Assessment::new(Health::Paused, summary, "Resume the job.");
        return Some(paused.run(commands.of("resume")));
    }
    if status.limited_by.as_deref() == Some(NO_WORKER) {
        let summary = "The job cannot run, because the cluster has no worker.";
        let start = format!("sterna worker --join {}", shell_word(commands.address));
        return Some(Assessment::new(Health::Stalled, summary, "Start a worker.").run(start));
    }
    if let Some(queue) = &job.details.queued {
        let summary = format!("Number {} in the queue: {}", queue.position, queue.reason);
        return Some(Assessment::new(Health::Queued, summary, &queue.remedy));
    }
    let stall = status.stalled.as_ref()?;
    let summary = format!(
        "No progress for {}: {}",
        format_seconds(status.now_ms.since(stall.since_ms)),
        stall.reason
    );
    let next = "Remove the cause. The job then continues by itself.";
    Some(Assessment::new(Health::Stalled, summary, next))
}

fn warning(summary: impl Into<String>, next_step: impl Into<String>) -> Option<Assessment> {
    Some(Assessment::new(Health::Warning, summary, next_step))
}

fn cancelled_member(group: &JobSummary) -> Option<Assessment> {
    let name = group
        .cancelled_member
        .as_ref()
        .filter(|_| group.status.intent != Intent::Cancel)?;
    warning(
        format!("The member {name} is cancelled, so the group cannot be cut over."),
        "Repeat the clone or apply command to replace the member, or cancel the group.",
    )
}

fn delayed(job: &JobSummary, has_eta: bool) -> Option<Assessment> {
    const WAIT: &str = "The job retries by itself. If the wait continues, end that session or \
        bring that server back.";
    if let Some(blocker) = &job.status.waits_for {
        return warning(format!("The job is waiting for {blocker}"), WAIT);
    }
    let replication = job.replication.as_ref()?;
    if replication.is_headroom_low() {
        let summary = "The source may soon discard changes that the job still needs.";
        return warning(
            summary,
            "Increase the binlog or WAL retention on the source.",
        );
    }
    let is_retrying = replication.lag_ms.is_some() && replication.lag_bytes.is_none();
    let retry = job.status.limited_by.as_ref().filter(|_| is_retrying);
    if let Some(problem) = replication.warning.as_ref().or(retry) {
        let next =
            "The job retries by itself. Check that both databases are running and reachable.";
        return warning(format!("Replication has a problem: {problem}"), next);
    }
    if replication.stage == FollowStage::Following && replication.lag_bytes.is_none() {
        let summary = "No worker reports the replication, so its state is unknown.";
        return warning(summary, "If this continues, check the workers.");
    }
    let lag = { replication.lag_ms }.filter(|ms| *ms > LAG_WARNING_MS && !has_eta)?;
    let summary = format!(
        "Replication is {} behind and not gaining.",
        format_seconds(lag)
    );
    match replication.applied_per_second.rows() > 0.0 {
        true => warning(summary, "Remove what limits the job, or reduce the writes."),
        false => warning(
            summary,
            "No change is being applied. Look for a lock on the target.",
        ),
    }
}

fn unready_to_switch(job: &JobSummary, commands: Commands) -> Option<Assessment> {
    if let Some(comparison) = &job.differences_found_by {
        let summary = format!("The job {comparison} found differences between source and target.");
        let next = "Sync the tables that differ and verify again, before you switch applications.";
        let report = Commands {
            job: comparison,
            ..commands
        }
        .of("verify");
        return Some(warning(summary, next)?.run(report));
    }
    let cutover = job.status.cutover.as_ref()?;
    if let Some(reverse) = &cutover.reverse {
        if reverse.closed_since_ms.is_some() {
            let summary = "Failback is unavailable, because reverse replication has stopped.";
            let next = "Fix the error on the Cutover page and resume, or complete the job.";
            return Some(warning(summary, next)?.run(commands.of("resume")));
        }
        if let Some(problem) = reverse.warnings.first() {
            return warning("Reverse replication needs attention.", problem);
        }
    }
    let is_failed = |check: &Check| check.grade == CheckOutcome::Failed;
    let is_blocked = cutover.failure.is_some() || cutover.checks.iter().any(is_failed);
    if !is_blocked || cutover.to == cutover.authority || job.lag_check.is_none() {
        return None;
    }
    let summary = format!("The last checks or switch to the {} failed.", cutover.to);
    let next = "Fix what the Cutover page lists, then run the checks again.";
    let again = commands.of(cutover.to.switch_command()) + " --dry-run";
    Some(warning(summary, next)?.run(again))
}

fn running(job: &JobSummary, commands: Commands) -> Assessment {
    let status = &job.status;
    let healthy = |summary: &str, next: &str| Assessment::new(Health::Healthy, summary, next);
    let replication = job.replication.as_ref();
    let summary = match (
        status.phase,
        replication.map(|stream| (stream.stage, stream.in_sync)),
    ) {
        _ if status.intent == Intent::Cancel => "The job is being cancelled.",
        _ if replication.is_some_and(|stream| stream.running_resync().is_some()) => {
            "A resync is rewriting the rows that differ from the source."
        }
        _ if status
            .follow
            .as_ref()
            .is_some_and(|follow| follow.completing) =>
        {
            "The job is being completed."
        }
        (Phase::Following, Some((_, true))) if job.parent.is_some() => {
            "The inactive side is in sync, so a failback is possible."
        }
        (Phase::Following, Some((_, true))) => {
            let next = "When you are ready, run the checks on the Cutover page and cut over.";
            let in_sync = healthy("The target is in sync with the source.", next);
            return in_sync.run(commands.of("cutover") + " --dry-run");
        }
        (Phase::CutOver, _) => {
            let summary = match status.authority {
                Some(side) => format!("Applications write to the {side}."),
                None => "The active side is unknown.".to_owned(),
            };
            let switched = healthy(
                &summary,
                "Complete the job once you no longer need to switch back.",
            );
            return switched.run(commands.of("complete"));
        }
        (_, Some((FollowStage::Replaying, _))) => {
            "Changes made during the copy are being replayed."
        }
        (Phase::Following, Some((FollowStage::Standing, _))) => "No changes are being applied.",
        (Phase::Following, _) => "Replication is catching up with the source.",
        (Phase::Checking, _) => "Both databases are being checked.",
        (Phase::Planning, _) => "The migration is being planned.",
        (Phase::Creating, _) => "The target tables are being created.",
        (Phase::Indexing, _) => "Indexes and foreign keys are being built.",
        (Phase::Verifying, _) => "The rows are being verified.",
        (Phase::Repairing, _) => "Differing rows are being repaired.",
        _ if job.current_step().is_some() => "The copied rows are being indexed or checked.",
        _ => "Rows are being copied.",
    };
    let is_throttled =
        { status.throttle.as_ref() }.is_some_and(|throttle| !throttle.reasons.is_empty());
    if is_throttled {
        healthy(
            summary,
            "Nothing is required. To finish sooner, relax the throttle.",
        )
    } else {
        healthy(summary, "Nothing to do. The job continues by itself.")
    }
}
