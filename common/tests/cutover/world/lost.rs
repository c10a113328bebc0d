//! Cutover scenarios in which the leader is lost, or a worker crashes before reporting its result.

use common::code::{Code, Failure};
use common::cutover::{Act, Side};
use common::limits::CUTOVER_LOOKED_MS;
use common::state::{Command, Step};
use common::task::TaskKind;

use super::{TICK_MS, World};
use crate::model::JOB;
use crate::sides::Gate;

impl World {
    /// Bypasses the write block while the cutover is ready and there is no leader. Returns the
    /// failure with which the next leader aborts the attempt.
    pub fn switch_late(&mut self) -> String {
        self.lead_to_target(Step::Ready);
        self.write(Side::Source);
        self.model.view.now = self.model.view.now.plus(CUTOVER_LOOKED_MS + TICK_MS);
        self.until_over();
        let cutover = { self.model.state.job(JOB) }.and_then(|job| job.cutover.as_deref());
        format!("{:?}", cutover.and_then(|cutover| cutover.failure.as_ref()))
    }

    /// Kills the next worker that is assigned a matching step, before it reports a result.
    fn lose_who(&mut self, takes: impl Fn(&Act) -> bool) {
        let takes = |kind: &TaskKind| matches!(kind, TaskKind::Cutover(step) if takes(&step.act));
        for _ in 0..100 {
            self.model.view.now = self.model.view.now.plus(TICK_MS);
            self.leader();
            self.tell();
            if let Some(at) = self.work.iter().position(|work| takes(&work.kind)) {
                let work = self.work.remove(at);
                return self.lose(work.worker);
            }
        }
        panic!("the step was not assigned to any worker");
    }

    /// Kills the worker that runs the hold hook. Another worker continues, and the orphaned hook
    /// takes effect after clients were released. Returns the final step and whether clients are
    /// still held.
    pub fn hold_late(&mut self) -> (Option<Step>, bool) {
        self.hold_clients();
        self.lead_to_target(Step::Holding);
        self.lose_who(|act| matches!(act, Act::Hook { .. }));
        self.lead_to_target(Step::Releasing);
        while self.held {
            self.tick();
        }
        self.held = true;
        self.until_over();
        let cutover = { self.model.state.job(JOB) }.and_then(|job| job.cutover.as_deref());
        (cutover.map(|cutover| cutover.step), self.held)
    }

    /// Kills the worker that runs the close hook and aborts the cutover. The orphaned hook takes
    /// effect only afterwards. Returns whether writes resume eventually.
    pub fn close_late(&mut self) -> bool {
        self.lead_to_target(Step::Closing);
        self.lose_who(|act| *act == Act::Close);
        let aborted = self.model.apply(Command::AbortCutover {
            job: JOB,
            round: None,
            failure: Failure::new(Code::CutoverAborted, "by its user"),
        });
        aborted.expect("the cutover has not reached its commit point");
        let mut is_closed = false;
        for _ in 0..4_000 {
            let cutover = { self.model.state.job(JOB) }.and_then(|job| job.cutover.as_deref());
            let step = cutover.map(|cutover| cutover.step);
            if !is_closed && step > Some(Step::Undoing) {
                let turn = 0;
                self.source.gate = Some(Gate { closed: true, turn });
                is_closed = true;
            }
            if !self.cuts_over() {
                break;
            }
            self.tick();
        }
        is_closed && self.source.takes_writes()
    }

    /// Kills the worker right after it sealed the target, then appends a non-row entry to the
    /// source's change log. Returns the final step.
    pub fn lose_seal(&mut self) -> Option<Step> {
        self.lead_to_target(Step::Sealing);
        let seals = |kind: &TaskKind| matches!(kind, TaskKind::Drain(drain) if drain.seal);
        for _ in 0..100 {
            self.model.view.now = self.model.view.now.plus(TICK_MS);
            self.leader();
            self.tell();
            let Some(at) = self.work.iter().position(|work| seals(&work.kind)) else {
                continue;
            };
            let work = self.work.remove(at);
            self.act(work.lease, &work.kind, false)?.ok()?;
            self.lose(work.worker);
            self.source.log.push(0);
            break;
        }
        self.until_over();
        let cutover = { self.model.state.job(JOB) }.and_then(|job| job.cutover.as_deref());
        cutover.map(|cutover| cutover.step)
    }
}
