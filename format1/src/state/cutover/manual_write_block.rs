//! Manual write blocking (`stop = "by-hand"`). The cutover tells the user what to do and waits for
//! confirmation.

use super::wrong_state;
use crate::base::id::JobId;
use crate::cutover::{Side, WriteBlockMethod};
use crate::state::{Applied, CutoverAttempt, Job, Rejected, State};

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
        let Some(cutover) = job.cutover.as_deref_mut().filter(|_| by_hand) else {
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
        let round = self.cutover.as_deref();
        let is_open = |round: &CutoverAttempt| !round.dry_run && !round.step.is_over();
        self.authority == Side::Target || round.is_some_and(is_open)
    }

    /// Returns whether a cutover is in progress for which the user must stop the writers.
    fn uses_manual_stop(&self) -> bool {
        let cutover = self.cutover.as_deref();
        let round = cutover.filter(|cutover| !cutover.dry_run && cutover.step.is_before_commit());
        self.spec.cutover.stop == WriteBlockMethod::ByHand
            && round.is_some_and(|round| round.to == Side::Target)
    }
}

/// The instruction to resume writers that were stopped manually.
pub(super) const RESUME_WRITERS: &str = "resume the writers that you stopped on the source";
