//! Keeps the steps of a cutover on one worker. The worker that enables writes and calls the hooks
//! after the commit point has then reached both databases and checked the hooks before it.

use crate::state::{CutoverStep, Job, State, Task};
use common::base::id::{JobId, TaskNo, WorkerId};
use common::cutover::CutoverOperation;
use common::protocol::task::TaskKind;

/// One in this many attempts of a step may run anywhere, because the worker itself may be at fault.
const ATTEMPTS_PER_CYCLE: u16 = 3;

impl State {
    /// During a group's write stop, returns the worker that runs the steps of the member for which
    /// job `id` works. Any other worker would first have to connect to that member's databases.
    pub(crate) fn connected_worker(&self, id: JobId) -> Option<WorkerId> {
        let member = self.job(self.cutover_owner(id)?)?;
        let is_stopped = member.cutover_step().is_some_and(CutoverStep::stops_writes);
        let worker = member.kind.cutover()?.checked_worker;
        worker.filter(|_| is_stopped && member.is_group_member())
    }
}

impl Job {
    /// Returns the worker that should run the task if it is available, even without a free slot.
    pub(crate) fn cutover_worker(&self, task: &Task) -> Option<WorkerId> {
        let TaskKind::Cutover(step) = &task.kind else {
            return None;
        };
        let is_bound = step.needs_checked_hooks()
            || matches!(
                step.act,
                CutoverOperation::Hook { .. }
                    | CutoverOperation::Close
                    | CutoverOperation::Open { .. }
            );
        let may_move = task.attempts % ATTEMPTS_PER_CYCLE == ATTEMPTS_PER_CYCLE - 1;
        self.kind
            .cutover()?
            .checked_worker
            .filter(|_| is_bound && !may_move)
    }

    /// Records the assignment of a step that succeeds only on a worker that has checked the hooks.
    pub(crate) fn record_cutover_worker(&mut self, no: TaskNo, worker: WorkerId) {
        if let TaskKind::Cutover(step) = &self.units[no].kind
            && (step.act == CutoverOperation::Look || step.needs_checked_hooks())
            && let Some(cutover) = self.kind.cutover_mut()
        {
            cutover.checked_worker = Some(worker);
        }
    }
}
