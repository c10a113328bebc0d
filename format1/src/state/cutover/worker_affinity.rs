//! Keeps the steps of a cutover on one worker. The worker that enables writes and calls the hooks
//! after the commit point has then reached both databases and checked the hooks before it.

use crate::base::id::{TaskNo, WorkerId};
use crate::cutover::CutoverOperation;
use crate::protocol::task::TaskKind;
use crate::state::Job;

impl Job {
    /// Records the assignment of a step that succeeds only on a worker that has checked the hooks.
    pub(crate) fn record_cutover_worker(&mut self, no: TaskNo, worker: WorkerId) {
        if let TaskKind::Cutover(step) = &self.tasks[no.0 as usize].kind
            && (step.act == CutoverOperation::Look || step.needs_checked_hooks())
        {
            self.cutover_evidence.checked_worker = Some(worker);
        }
    }
}
