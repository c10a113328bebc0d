//! The course of one simulation run: a period with faults, then a fault-free period in which all
//! operations must finish.

use control::state::{Command, CutoverStep, Phase, SwitchRequest};

use crate::simulation::CutoverWorld;
use crate::support::cluster_model::JOB;

impl CutoverWorld {
    pub fn run_until(&mut self, what: &str, done: impl Fn(&CutoverWorld) -> bool) {
        for _ in 0..4_000 {
            if !self.violations.is_empty() || done(self) {
                return;
            }
            self.tick();
        }
        let job = self.model.state.job(JOB);
        let cutover = job.and_then(|job| job.attempt());
        let step = cutover.map(|cutover| cutover.step);
        self.violations
            .push(format!("liveness: no {what}; {step:?}"));
    }

    /// Runs one more cutover in each direction, without faults.
    fn cut_over_and_back(&mut self) {
        for _ in 0..2 {
            let to = self.active_side().other();
            let command = Command::Switch(SwitchRequest {
                without_reverse: false,
                job: JOB,
                to,
                dry_run: false,
            });
            let _ = self.model.apply(Command::SetIntent {
                job: JOB,
                intent: control::state::Intent::Run,
            });
            if let Err(refused) = self.model.apply(command) {
                self.violations.push(format!("liveness: {refused}"));
            }
            self.run_until("cutover", |world| !world.is_cutting_over());
            let job = self.model.state.job(JOB).expect("the job exists");
            let step = job.attempt().map(|cutover| cutover.step);
            if self.violations.is_empty()
                && (job.active_side(), step) != (to, Some(CutoverStep::Done))
            {
                self.violations.push(format!(
                    "liveness: cutover to the {to} did not finish without faults: {step:?}"
                ));
            }
        }
    }

    /// Runs the simulation and returns the violation that stopped it, if any.
    pub fn run(&mut self) -> Option<String> {
        self.run_until("following", |world| world.phase() == Phase::Following);
        self.faults_disabled = false;
        for _ in 0..600 {
            self.inject_faults();
            self.tick();
            if !self.violations.is_empty() {
                return self.violations.pop();
            }
        }
        self.faults_disabled = true;
        self.on_each_member(|member| {
            (member.source.unreachable, member.target.unreachable) = (false, false)
        });
        self.run_until("end of a cutover", |world| !world.is_cutting_over());
        let open =
            self.on_each_member(|member| member.database(member.active_side()).accepts_writes());
        if self.violations.is_empty() && open.contains(&false) {
            self.violations
                .push("liveness: writes are blocked, but no cutover is in progress".to_owned());
        }
        if self.violations.is_empty() && self.clients_held {
            self.violations
                .push("liveness: clients are held, but no cutover is in progress".to_owned());
        }
        self.cut_over_and_back();
        self.complete()
    }

    /// Completes a job that was cut over while one reload is not planned yet and another is queued.
    pub fn complete_during_reloads(&mut self) -> Option<String> {
        self.run_until("following", |world| world.phase() == Phase::Following);
        self.cut_over_and_back();
        for table in ["orders", "users"] {
            let tables = vec![table.to_owned()];
            let reload = Command::Reload { job: JOB, tables };
            self.model.apply(reload).expect("the schema is mirrored");
        }
        self.complete()
    }

    pub fn complete(&mut self) -> Option<String> {
        let complete = Command::Complete {
            job: JOB,
            lift: false,
        };
        drop(self.model.apply(complete));
        self.run_until("end", |world| {
            world.all_members(|job| job.phase() == Phase::Completed)
        });
        self.violations.pop()
    }
}
