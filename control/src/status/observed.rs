//! The statements about a job that the CLI and the dashboard share. Each one says what was
//! observed, or that it is unknown.

use super::{CutoverStatus, JobStatus};
use crate::state::{CutoverStep, Intent, Phase};
use common::base::count_formatting::{format_bytes, format_seconds};
use common::base::error_code::Code;
use common::base::remedy::Action;
use common::cutover::{HookKind, Side};
use common::schema::Engine;

const RECOVERY_ADVICE: &str = "continue as docs/operations/recovery.md describes";

impl JobStatus {
    fn has_failed_with(&self, code: Code) -> bool {
        self.failure.iter().any(|failure| failure.code == code)
    }

    /// Describes the active side. `None` if that is the source and no cutover was requested.
    pub fn describe_active_side(&self) -> Option<String> {
        let is_outdated = self.has_failed_with(Code::StateOutdated);
        let Some(side) = self.authority else {
            let text = "unknown: the job was restored from a snapshot, and no write block has \
                 shown where applications write";
            return (is_outdated || self.follow.is_some()).then(|| text.to_owned());
        };
        let detail = match self.cutover.as_ref().map(|cutover| cutover.step) {
            None if is_outdated => "according to the write blocks found after the restore",
            None if side.is_source() => return None,
            Some(step) if step.stops_writes() => "the cutover is stopping writes",
            Some(CutoverStep::Opening | CutoverStep::Undoing) => "writes are not enabled yet",
            Some(CutoverStep::Switching) => "it accepts writes, but traffic is not switched yet",
            Some(CutoverStep::Releasing | CutoverStep::Resuming) => {
                "it accepts writes, but clients may still be paused"
            }
            _ if self.stalled.is_some() => "it accepts writes",
            _ => "applications write there",
        };
        Some(format!("{side}: {detail}"))
    }

    /// Describes whether a failback is possible. `None` unless the job is cut over.
    pub fn describe_failback(&self) -> Option<String> {
        let cutover = { self.cutover.as_ref() }.filter(|_| self.phase == Phase::CutOver)?;
        let side = cutover.authority.other();
        let running =
            { cutover.reverse.as_ref() }.filter(|reverse| reverse.closed_since_ms.is_none());
        let Some(reverse) = running else {
            return Some(format!(
                "unavailable: changes are not replicated to the {side}"
            ));
        };
        let lag = reverse.lag_ms.map(format_seconds);
        Some(match (reverse.warnings.is_empty(), lag) {
            (true, Some(lag)) => format!("available: replicating to the {side}, lag {lag}"),
            (true, None) => format!("unknown: replication to the {side} has not reported yet"),
            (false, lag) => format!(
                "needs attention: the lag of the {side} is {}",
                lag.as_deref().unwrap_or("unknown")
            ),
        })
    }

    /// Describes what the running cutover step waits for, other than a retry or a manual step.
    pub fn cutover_wait(&self) -> Option<String> {
        let cutover = self
            .cutover
            .as_ref()
            .filter(|cutover| !cutover.step.is_over())?;
        if cutover.by_hand.is_some() || cutover.tried_again.is_some() {
            return None;
        }
        if self.waits_for.is_some() {
            return self.waits_for.clone();
        }
        let lag_ms = match &cutover.reverse {
            Some(reverse) => reverse.lag_ms,
            None => self.follow.as_ref()?.lag_ms,
        };
        let lag = lag_ms.map_or("unknown".to_owned(), format_seconds);
        matches!(cutover.step, CutoverStep::Nearing | CutoverStep::Draining)
            .then(|| format!("replication to the {} (lag {lag})", cutover.to))
    }

    /// Describes the change log that accumulates on the source of a failed or paused job, or behind
    /// failed reverse replication. `bytes` is its measured size.
    pub fn retained_log(&self, bytes: Option<u64>) -> Option<String> {
        let size = bytes.map(format_bytes);
        if self.phase == Phase::CutOver {
            return Some(format!(
                "{} of change log on the {}",
                size?, self.authority?
            ));
        }
        self.follow.as_ref()?.secured_position.as_ref()?;
        let is_paused =
            self.intent == Intent::Pause && !self.phase.is_ended() && self.phase != Phase::CutOver;
        let is_retained = (is_paused || self.phase == Phase::Failed)
            && self.authority == Some(Side::Source)
            && !self.has_failed_with(Code::LogLost);
        let what = Engine::of_url(&self.source)?.facts().kept?;
        let what = what.replace("UID", &self.uid);
        let size = size.as_deref().unwrap_or("size unknown");
        is_retained
            .then(|| format!("{size}: the source {what} until the job continues or is cancelled"))
    }

    /// Returns the next step for a failed or cancelled job, which agrees with its error's remedies.
    pub fn next_step_after_failure(&self) -> Option<String> {
        let (job, is_outdated) = (&self.job, self.has_failed_with(Code::StateOutdated));
        if self.phase == Phase::Cancelled {
            let may_have_moved = self.follow.is_some() && self.authority != Some(Side::Source);
            return Some(if is_outdated || may_have_moved {
                RECOVERY_ADVICE.to_owned()
            } else {
                "to start a new job: sterna apply -f FILE".to_owned()
            });
        }
        let failure = { self.failure.as_ref() }.filter(|_| self.phase == Phase::Failed)?;
        let mut remedies = failure.remedies();
        if remedies.is_empty() {
            remedies.push(failure.code.remedy());
        }
        let actions = Vec::from_iter(remedies.into_iter().filter_map(|remedy| remedy.action));
        Some(if is_outdated {
            format!("sterna cancel -j {job}, then {RECOVERY_ADVICE}")
        } else if failure.needs_resync() {
            format!("sterna resync -j {job}")
        } else if actions.is_empty() || actions.contains(&Action::Resume) {
            format!("fix the cause, then: sterna resume -j {job}")
        } else {
            "follow the advice in the error".to_owned()
        })
    }
}

impl CutoverStatus {
    /// Returns the hook that the step would call, if the attempt's checks found none.
    fn missing_hook(&self, step: CutoverStep) -> Option<HookKind> {
        let kind = match step {
            CutoverStep::Holding => HookKind::Hold,
            CutoverStep::Switching => HookKind::Switch,
            CutoverStep::Releasing | CutoverStep::Resuming => HookKind::Release,
            _ => return None,
        };
        let name = format!("hook-{}", kind.name());
        self.checks
            .iter()
            .all(|check| check.name != name)
            .then_some(kind)
    }

    /// Returns the label and the duration in milliseconds of each step that has ended. The step that
    /// a rollback has interrupted does not claim its result.
    pub fn finished_steps(&self) -> Vec<(String, u64)> {
        let last = self
            .took
            .iter()
            .rposition(|timing| timing.step.is_before_commit());
        let interrupted = last.filter(|_| self.failure.is_some());
        let steps = self.took.iter().enumerate().map(|(at, took)| {
            let label = if Some(at) == interrupted {
                format!("aborted while {}", took.step.activity())
            } else if let Some(hook) = self.missing_hook(took.step).filter(|_| took.ms == 0) {
                format!("no {} hook", hook.name())
            } else {
                took.step.title().to_owned()
            };
            (label, took.ms)
        });
        steps.collect()
    }
}
