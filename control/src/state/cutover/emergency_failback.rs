//! Failback from an attempt that is stuck after its commit point. If the new side became unreachable
//! before accepting any write, the old side still has every row and becomes active again at once. If
//! a hook keeps failing, an ordinary failback replaces the attempt.

use crate::state::{CutoverAttempt, CutoverStep, EventKind, Job, State};
use common::base::id::{JobId, Millis};
use common::base::limits::ATTEMPTS_MAX;
use common::cutover::{CutoverOperation, HookKind};
use common::protocol::task::TaskKind;

impl Job {
    /// Returns whether enabling writes on the new side has failed so often that it may be
    /// permanently lost.
    pub fn lacks_new_side(&self) -> bool {
        let round = self.attempt();
        let Some(cutover) = round.filter(|cutover| cutover.step == CutoverStep::Opening) else {
            return false;
        };
        let open = CutoverOperation::Open { side: cutover.to };
        let tasks = self.units.index().tasks.iter();
        let mut tasks = tasks.map(|no| &self.units[no]);
        tasks.any(|task| {
            let is_open_task = matches!(&task.kind, TaskKind::Cutover(step) if step.act == open);
            is_open_task && task.attempts >= ATTEMPTS_MAX
        })
    }

    /// Returns whether the new side accepts writes, but the hook that switches or resumes clients has
    /// failed.
    pub(crate) fn has_failing_hook(&self) -> bool {
        let steps = [CutoverStep::Switching, CutoverStep::Releasing];
        let mut tasks = self.units.index().tasks.iter().map(|no| &self.units[no]);
        self.attempt()
            .is_some_and(|cutover| steps.contains(&cutover.step))
            && tasks.any(|task| {
                matches!(task.kind, TaskKind::Cutover(_))
                    && task.last_failure.is_some()
                    && !self.is_background_task(&task.kind)
            })
    }

    /// Ends the current attempt, whose hook keeps failing, in favor of `next`. Clients may have been
    /// unable to write all along, and must be resumed even if `next` is rolled back.
    pub(super) fn hand_over_attempt(&mut self, next: &mut CutoverAttempt) {
        let stopped_at = self.attempt().and_then(|before| before.stopped_at);
        if let Some(stopped_at) = stopped_at {
            next.switch.blocked_ms = next.asked_at.since(stopped_at);
        }
        if self.has_paused_clients() {
            let (hook, authority) = (HookKind::Release, self.active_side());
            let release = CutoverOperation::Hook { hook, authority };
            next.once_more.push((release, Millis(0)));
        }
        self.drop_step_tasks();
    }
}

impl State {
    /// Starts a failback that begins after its commit point. This is safe because both sides are
    /// write-blocked and hold the same rows.
    pub(super) fn emergency_failback(&mut self, id: JobId) {
        let now = self.now;
        let job = self
            .jobs
            .get_mut(&id)
            .expect("the caller checked that the job exists");
        let Some(cutover) = job.kind.cutover_mut() else {
            return;
        };
        let Some(before) = cutover.attempt.clone() else {
            return;
        };
        let (round, to) = (before.round + 1, before.to.other());
        let reverse_job = cutover.reverse_job;
        cutover.attempt = Some(CutoverAttempt {
            step: CutoverStep::Opening,
            stopped_at: before.stopped_at,
            dropped: before.dropped,
            ..CutoverAttempt::new(round, to, id, now)
        });
        cutover.commit();
        // This must follow the switch, so that a pending task to block the now active side is also
        // dropped.
        job.drop_step_tasks();
        // The lost side may have enabled writes just before it failed, so block them if it returns.
        job.add_cutover_task(CutoverOperation::Close);
        let dry_run = false;
        self.log(Some(id), EventKind::CutoverAsked { round, to, dry_run });
        let authority = to;
        self.log(Some(id), EventKind::AuthorityChanged { round, authority });
        self.begin_step(id, CutoverStep::Opening);
        if let Some(reverse_job) = reverse_job {
            self.cancel_job(reverse_job);
        }
    }
}
