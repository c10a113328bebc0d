//! What a migration stores about its cutovers and failbacks.

use serde::{Deserialize, Serialize};

use crate::state::CutoverAttempt;
use common::base::id::{JobId, WorkerId};
use common::cutover::Side;

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Cutover {
    /// The side to which applications write.
    pub(crate) active_side: Side,
    /// The most recent attempt.
    pub(crate) attempt: Option<CutoverAttempt>,
    /// After a cutover, the job that replicates to the inactive side.
    pub(crate) reverse_job: Option<JobId>,
    /// Messages about the cleanup that was abandoned on an unreachable server at completion.
    pub leftovers: Vec<String>,
    /// The active side according to the databases, if a restored job is outdated and they show one.
    pub(crate) observed_side: Option<Side>,
    /// The worker that checks the hooks of the latest attempt, and runs its steps.
    pub(crate) checked_worker: Option<WorkerId>,
}

impl Cutover {
    /// Passes the commit point of the running attempt, and returns that attempt.
    pub(super) fn commit(&mut self) -> Option<&CutoverAttempt> {
        let attempt = self.attempt.as_ref()?;
        (self.active_side, self.reverse_job) = (attempt.to, attempt.reverse);
        Some(attempt)
    }

    /// Forgets what only the cluster that saved a snapshot could know.
    pub(crate) fn prepare_for_restore(&mut self) {
        self.attempt.take_if(|attempt| !attempt.step.is_over());
        (self.observed_side, self.checked_worker) = (None, None);
    }
}
