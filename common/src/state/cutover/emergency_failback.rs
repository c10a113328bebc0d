//! Emergency failback when the new side becomes unreachable after the commit point but before
//! accepting any write. The old side still has every row, and becomes active again at the user's
//! request.

use crate::base::id::JobId;
use crate::base::limits::ATTEMPTS_MAX;
use crate::cutover::CutoverOperation;
use crate::protocol::task::TaskKind;
use crate::state::{CutoverAttempt, CutoverStep, Ending, EventKind, Job, State};

impl Job {
    /// Returns whether enabling writes on the new side has failed so often that it may be
    /// permanently lost.
    pub fn lacks_new_side(&self) -> bool {
        let round = self.cutover.as_deref();
        let Some(cutover) = round.filter(|cutover| cutover.step == CutoverStep::Opening) else {
            return false;
        };
        let open = CutoverOperation::Open { side: cutover.to };
        let tasks = self.index.tasks.iter();
        let mut tasks = tasks.map(|no| &self.tasks[no.0 as usize]);
        tasks.any(|task| {
            let is_open_task = matches!(&task.kind, TaskKind::Cutover(step) if step.act == open);
            is_open_task && task.attempts >= ATTEMPTS_MAX
        })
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
        let Some(before) = job.cutover.take() else {
            return;
        };
        let (round, to) = (before.round + 1, before.to.other());
        let reverse_job = job.stream.take();
        job.authority = to;
        // This must follow the switch, so that a pending task to block the now active side is also
        // dropped.
        job.drop_step_tasks();
        job.cutover = Some(Box::new(CutoverAttempt {
            round,
            to,
            dry_run: false,
            stopped_by_hand: false,
            step: CutoverStep::Opening,
            asked_at: now,
            step_since: now,
            stopped_at: before.stopped_at,
            stood_ms: None,
            took: Vec::new(),
            found: Vec::new(),
            dropped: before.dropped,
            stream: id,
            reverse: None,
            settled: None,
            failure: None,
            once_more: Vec::new(),
            last: None,
        }));
        // The lost side may have enabled writes just before it failed, so block them if it returns.
        job.add_cutover_task(CutoverOperation::Close);
        let dry_run = false;
        self.log(Some(id), EventKind::CutoverAsked { round, to, dry_run });
        let authority = to;
        self.log(Some(id), EventKind::AuthorityChanged { round, authority });
        self.begin_step(id, CutoverStep::Opening);
        if let Some(reverse_job) = reverse_job {
            self.end_job(reverse_job, Ending::Cancelled);
        }
    }
}
