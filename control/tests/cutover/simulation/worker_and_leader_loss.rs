//! Cutover scenarios in which the leader is lost, or a worker crashes before reporting its result.

use common::base::error_code::{Code, Failure};
use common::base::limits::LATE_WRITE_CHECK_VALID_MS;
use common::cutover::{CutoverOperation, Side};
use common::protocol::task::TaskKind;
use control::state::{Command, CutoverStep};

use super::{CutoverWorld, TICK_MS};
use crate::database_model::ModelWriteBlock;
use crate::support::cluster_model::JOB;

impl CutoverWorld {
    /// Bypasses the write block while the cutover is ready and there is no leader. Returns the
    /// failure with which the next leader aborts the attempt.
    pub fn write_before_late_commit(&mut self) -> String {
        self.cut_over_until(CutoverStep::Ready);
        self.write(Side::Source);
        self.model.view.now = self
            .model
            .view
            .now
            .plus(LATE_WRITE_CHECK_VALID_MS + TICK_MS);
        self.finish_cutover();
        let cutover = { self.model.state.job(JOB) }.and_then(|job| job.attempt());
        format!("{:?}", cutover.and_then(|cutover| cutover.failure.as_ref()))
    }

    /// Kills the next worker that is assigned a matching step, before it reports a result.
    fn kill_worker_at_step(&mut self, takes: impl Fn(&CutoverOperation) -> bool) {
        let takes = |kind: &TaskKind| matches!(kind, TaskKind::Cutover(step) if takes(&step.act));
        for _ in 0..100 {
            self.model.view.now = self.model.view.now.plus(TICK_MS);
            self.tick_leader();
            self.deliver_directives();
            if let Some(at) = self.running.iter().position(|work| takes(&work.kind)) {
                let work = self.running.remove(at);
                return self.kill_worker(work.worker);
            }
        }
        panic!("the step was not assigned to any worker");
    }

    /// Kills the worker that runs the hold hook. Another worker continues, and the orphaned hook
    /// takes effect after clients were released. Returns the final step and whether clients are
    /// still held.
    pub fn run_late_hold_hook(&mut self) -> (Option<CutoverStep>, bool) {
        self.configure_hold_hooks();
        self.cut_over_until(CutoverStep::Holding);
        self.kill_worker_at_step(|act| matches!(act, CutoverOperation::Hook { .. }));
        self.cut_over_until(CutoverStep::Releasing);
        while self.clients_held {
            self.tick();
        }
        self.clients_held = true;
        self.finish_cutover();
        let cutover = { self.model.state.job(JOB) }.and_then(|job| job.attempt());
        (cutover.map(|cutover| cutover.step), self.clients_held)
    }

    /// Kills the worker that runs the close hook and aborts the cutover. The orphaned hook takes
    /// effect only afterwards. Returns whether writes resume eventually.
    pub fn run_late_close_hook(&mut self) -> bool {
        self.cut_over_until(CutoverStep::Closing);
        self.kill_worker_at_step(|act| *act == CutoverOperation::Close);
        let aborted = self.model.apply(Command::AbortCutover {
            job: JOB,
            round: None,
            failure: Failure::new(Code::CutoverAborted, "aborted by the user"),
        });
        aborted.expect("the cutover has not reached its commit point");
        let mut is_closed = false;
        for _ in 0..4_000 {
            let cutover = { self.model.state.job(JOB) }.and_then(|job| job.attempt());
            let step = cutover.map(|cutover| cutover.step);
            if !is_closed && step > Some(CutoverStep::Undoing) {
                let fencing_token = 0;
                self.source.write_block = Some(ModelWriteBlock {
                    closed: true,
                    fencing_token,
                });
                is_closed = true;
            }
            if !self.is_cutting_over() {
                break;
            }
            self.tick();
        }
        is_closed && self.source.accepts_writes()
    }

    /// Kills the worker right after it sealed the target, then appends a non-row entry to the
    /// source's change log. Returns the final step.
    pub fn lose_seal_result(&mut self) -> Option<CutoverStep> {
        self.cut_over_until(CutoverStep::Sealing);
        let seals = |kind: &TaskKind| matches!(kind, TaskKind::Drain(drain) if drain.seal);
        for _ in 0..100 {
            self.model.view.now = self.model.view.now.plus(TICK_MS);
            self.tick_leader();
            self.deliver_directives();
            let Some(at) = self.running.iter().position(|work| seals(&work.kind)) else {
                continue;
            };
            let work = self.running.remove(at);
            self.step_task(work.lease, &work.kind, false)?.ok()?;
            self.kill_worker(work.worker);
            self.source.log.push(0);
            break;
        }
        self.finish_cutover();
        let cutover = { self.model.state.job(JOB) }.and_then(|job| job.attempt());
        cutover.map(|cutover| cutover.step)
    }
}
