//! Manual write blocking (`stop = "by-hand"`). The cutover tells the user what to do and waits for
//! confirmation.

use super::wrong_state;
use crate::state::{Applied, CutoverAttempt, CutoverStep, Job, Rejected, State};
use common::base::id::JobId;
use common::cutover::{Side, WriteBlockMethod};

impl State {
    /// Records the user's confirmation that only Sterna still writes to the source. It may arrive
    /// before the cutover needs it.
    pub(crate) fn confirm_manual_stop(&mut self, id: JobId) -> Result<Applied, Rejected> {
        let members = self.members_with(id);
        self.for_all_members(&members, State::record_manual_stop)
    }

    fn record_manual_stop(&mut self, id: JobId) -> Result<Applied, Rejected> {
        let job = self.job_mut(id)?;
        let by_hand = job.uses_manual_stop();
        let Some(cutover) = job.kind.attempt_mut().filter(|_| by_hand) else {
            let what = "no cutover is waiting for this confirmation: none has started, or `stop` \
                 under [cutover] is not \"by-hand\"";
            return Err(wrong_state(what));
        };
        cutover.stopped_by_hand = true;
        Ok(Applied::Done)
    }
}

impl Job {
    /// Returns whether writes to the source are blocked or about to be. The blocking method must
    /// not change then, because it is also needed to unblock them.
    pub(crate) fn is_source_stopped(&self) -> bool {
        let round = self.attempt();
        let is_open = |round: &CutoverAttempt| !round.dry_run && !round.step.is_over();
        self.active_side() == Side::Target || round.is_some_and(is_open)
    }

    /// Returns whether a cutover is in progress for which the user must stop the writers.
    fn uses_manual_stop(&self) -> bool {
        let cutover = self.attempt();
        let round = cutover.filter(|cutover| !cutover.dry_run && cutover.step.is_before_commit());
        self.spec.cutover.stop == WriteBlockMethod::ByHand
            && round.is_some_and(|round| round.to == Side::Target)
    }

    /// Returns whether the cutover is waiting for the user to confirm that writers are stopped.
    pub fn waits_for_hand(&self) -> bool {
        let cutover = self.attempt();
        self.uses_manual_stop() && cutover.is_some_and(|cutover| !cutover.stopped_by_hand)
    }

    /// Returns the manual action that the user must take now, if any.
    pub fn by_hand(&self) -> Option<String> {
        let name = self.command_name();
        let cutover = self.attempt()?;
        if self.waits_for_hand() {
            let what = format!(
                "stop all writers on the source except Sterna, then run: sterna cutover \
                 stopped -j {name}"
            );
            return Some(what);
        }
        // Writers must be resumed after an aborted attempt and after a failback.
        let aborted = cutover.stopped_by_hand && cutover.step > CutoverStep::Done;
        let failed_back = cutover.to == Side::Source && self.active_side() == Side::Source;
        let opens =
            (CutoverStep::Opening..=CutoverStep::Done).contains(&cutover.step) && !cutover.dry_run;
        let should_resume = self.spec.cutover.stop == WriteBlockMethod::ByHand
            && (aborted || (failed_back && opens));
        should_resume.then(|| RESUME_WRITERS.to_owned())
    }
}

/// The instruction to resume writers that were stopped manually.
pub(super) const RESUME_WRITERS: &str = "resume the writers that you stopped on the source";
