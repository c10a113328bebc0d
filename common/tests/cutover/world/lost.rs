//! Answers that nobody heard, and a leader that is lost.

use common::code::{Code, Failure};
use common::cutover::{Act, Side};
use common::limits::CUTOVER_LOOKED_MS;
use common::state::{Command, Step};
use common::task::TaskKind;

use super::{TICK_MS, World};
use crate::model::JOB;
use crate::sides::Gate;

impl World {
    /// Somebody gets past what stops writers when everything is ready and nobody leads. Why the round is given up by
    /// the next leader.
    pub fn switch_late(&mut self) -> String {
        self.lead_to_target(Step::Ready);
        self.write(Side::Source);
        self.model.view.now = self.model.view.now.plus(CUTOVER_LOOKED_MS + TICK_MS);
        self.until_over();
        let cutover = { self.model.state.job(JOB) }.and_then(|job| job.cutover.as_deref());
        format!("{:?}", cutover.and_then(|cutover| cutover.failure.as_ref()))
    }

    /// The worker that is given this step next dies before it has said anything.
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

    /// Whoever has a program of the user's hold clients dies, another goes on, and the program is done when they were
    /// released. Where the round ends, and whether clients are held then.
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

    /// Whoever has a program of the user's stop writers dies, the round is given up, and only then the program is done.
    /// Whether writers go on in the end.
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

    /// Whoever seals the target dies when that is done, and the source's log goes on by something that is no
    /// row. Where the round ends.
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
