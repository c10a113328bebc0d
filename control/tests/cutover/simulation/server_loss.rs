//! Cutover scenarios in which a database server is lost and the user continues without it.

use common::base::error_code::{Code, Failure};
use common::cutover::Side;
use control::state::{Command, CutoverStep, Phase, SwitchRequest};

use super::{CutoverWorld, TICK_MS};
use crate::support::cluster_model::JOB;

impl CutoverWorld {
    pub(super) fn cut_over_until(&mut self, until: CutoverStep) {
        for _ in 0..4_000 {
            let cutover = { self.model.state.job(JOB) }.and_then(|job| job.attempt());
            match cutover.map(|cutover| cutover.step) {
                Some(step) if step >= until => return,
                None if self.phase() == Phase::Following => {
                    let (job, to, dry_run) = (JOB, Side::Target, false);
                    drop(self.model.apply(Command::Switch(SwitchRequest {
                        job,
                        to,
                        dry_run,
                        without_reverse: false,
                    })));
                }
                _ => {}
            }
            self.tick();
        }
    }

    /// Runs until no cutover is in progress.
    pub(super) fn finish_cutover(&mut self) {
        for _ in 0..4_000 {
            if !self.is_cutting_over() {
                break;
            }
            self.tick();
        }
    }

    /// Permanently loses the target after a cutover, then completes the job. Returns `None` if the
    /// job ends, successfully or not, and reports the write block that it left behind.
    pub fn lose_active_side(&mut self) -> Option<String> {
        self.cut_over_until(CutoverStep::Done);
        if self.active_side() != Side::Target {
            return Some("no cutover".to_owned());
        }
        self.target.unreachable = true;
        for _ in 0..4_000 {
            let (job, lift) = (JOB, false);
            drop(self.model.apply(Command::Complete { job, lift }));
            if self.phase().is_ended() {
                let left = self
                    .model
                    .state
                    .job(JOB)
                    .and_then(|job| job.kind.cutover())
                    .map(|cutover| cutover.leftovers.join("; "));
                let left = left.unwrap_or_default();
                let reported = left.contains("the write block on the target could not be changed");
                return (!reported).then(|| format!("the job reports these leftovers: {left:?}"));
            }
            self.model.view.now = self.model.view.now.plus(10_000);
            self.tick();
        }
        Some(format!("{:?}", self.phase()))
    }

    /// Loses the target after it became the active side, before its first write and while clients
    /// are held, then fails back. Returns `None` if clients write to the source and the target
    /// rejects writes when it returns.
    pub fn lose_new_side(&mut self) -> Option<String> {
        self.configure_hold_hooks();
        self.cut_over_until(CutoverStep::Ready);
        self.target.unreachable = true;
        let rows = self.source.rows.len();
        let refused = self.retry_cutover(Side::Source);
        let held = self.clients_held;
        for _ in 0..4_000 {
            if !self.is_cutting_over() && self.source.rows.len() > rows {
                break;
            }
            self.tick();
        }
        let cutover = { self.model.state.job(JOB) }.and_then(|job| job.attempt());
        let step = cutover.map(|cutover| cutover.step);
        let is = (held, self.clients_held, self.active_side(), step);
        if refused < 100 || is != (true, false, Side::Source, Some(CutoverStep::Done)) {
            return Some(format!("refused {refused} times, then {is:?}"));
        }
        // The target had unblocked writes, but the result was never reported.
        self.target
            .write_block
            .as_mut()
            .expect("the write block is installed")
            .closed = false;
        self.target.unreachable = false;
        for _ in 0..1_000 {
            self.model.view.now = self.model.view.now.plus(TICK_MS);
            self.tick_leader();
            self.deliver_directives();
            self.run_tasks();
        }
        if self.target.accepts_writes() {
            return Some("the target accepts writes".to_owned());
        }
        let (job, lift) = (JOB, false);
        drop(self.model.apply(Command::Complete { job, lift }));
        for _ in 0..4_000 {
            self.tick();
        }
        let ended = self.phase() == Phase::Completed;
        self.violations
            .pop()
            .or((!ended).then(|| self.phase().to_string()))
    }

    /// Requests a cutover to `to` until the request is accepted. Returns the number of rejections.
    fn retry_cutover(&mut self, to: Side) -> u32 {
        let (job, dry_run) = (JOB, false);
        let mut refused = 0;
        while refused < 4_000 {
            self.tick();
            let result = self.model.apply(Command::Switch(SwitchRequest {
                job,
                to,
                dry_run,
                without_reverse: false,
            }));
            if result.is_ok() {
                break;
            }
            refused += 1;
        }
        refused
    }

    /// Permanently loses the target at the commit point, fails back and completes the job. Returns
    /// the leftovers that the job reports.
    pub fn abandon_new_side(&mut self) -> String {
        self.cut_over_until(CutoverStep::Ready);
        self.target.unreachable = true;
        self.retry_cutover(Side::Source);
        self.finish_cutover();
        let (job, lift) = (JOB, false);
        let result = self.model.apply(Command::Complete { job, lift });
        result.expect("no cutover is in progress");
        let job = self.model.state.job(JOB);
        job.and_then(|job| job.kind.cutover())
            .map(|cutover| cutover.leftovers.join("; "))
            .unwrap_or_default()
    }

    /// Makes both sides unreachable right after the commit point, while the user requests a cutover
    /// to the source and then to the target. Returns `None` if the target accepts writes once both
    /// sides are back.
    pub fn lose_both_sides(&mut self) -> Option<String> {
        self.cut_over_until(CutoverStep::Ready);
        (self.source.unreachable, self.target.unreachable) = (true, true);
        self.retry_cutover(Side::Source);
        self.retry_cutover(Side::Target);
        (self.source.unreachable, self.target.unreachable) = (false, false);
        self.finish_cutover();
        let cutover = { self.model.state.job(JOB) }.and_then(|job| job.attempt());
        let round = cutover.map(|cutover| (cutover.round, cutover.to, cutover.step));
        let actual = (round, self.target.accepts_writes());
        let expected = (Some((3, Side::Target, CutoverStep::Done)), true);
        self.violations
            .pop()
            .or((actual != expected).then(|| format!("{actual:?}")))
    }

    /// Permanently loses the target during a cutover, which the user aborts repeatedly. Returns
    /// `None` if the attempt ends and reports the write block that it left behind.
    pub fn lose_target(&mut self) -> Option<String> {
        let job = JOB;
        self.cut_over_until(CutoverStep::Nearing);
        self.target.unreachable = true;
        for _ in 0..4_000 {
            let failure = Failure::new(Code::CutoverAborted, "aborted by the user");
            let round = None;
            drop(self.model.apply(Command::AbortCutover {
                job,
                round,
                failure,
            }));
            if !self.is_cutting_over() {
                break;
            }
            self.model.view.now = self.model.view.now.plus(10_000);
            self.tick();
        }
        let cutover = { self.model.state.job(JOB) }.and_then(|job| job.attempt());
        let message = format!("{:?}", cutover.and_then(|cutover| cutover.failure.as_ref()));
        let reported = message.contains("the write block on the target could not be changed");
        (self.is_cutting_over() || !reported).then_some(message)
    }
}
