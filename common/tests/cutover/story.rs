//! The course of one simulation run: a period with faults, then a fault-free period in which all
//! operations must finish.

use common::state::{Command, Phase, Step};

use crate::model::JOB;
use crate::world::World;

impl World {
    fn until(&mut self, what: &str, done: impl Fn(&World) -> bool) {
        for _ in 0..4_000 {
            if !self.wrong.is_empty() || done(self) {
                return;
            }
            self.tick();
        }
        let job = self.model.state.job(JOB);
        let cutover = job.and_then(|job| job.cutover.as_deref());
        let step = cutover.map(|cutover| cutover.step);
        self.wrong.push(format!("liveness: no {what}; {step:?}"));
    }

    /// Runs one more cutover in each direction, without faults.
    fn lead_there_and_back(&mut self) {
        for _ in 0..2 {
            let to = self.authority().other();
            let asked = Command::CutOver {
                job: JOB,
                to,
                dry_run: false,
            };
            let _ = self.model.apply(Command::SetIntent {
                job: JOB,
                intent: common::state::Intent::Run,
            });
            if let Err(refused) = self.model.apply(asked) {
                self.wrong.push(format!("liveness: {refused}"));
            }
            self.until("cutover", |world| !world.cuts_over());
            let job = self.model.state.job(JOB).expect("the job exists");
            let step = job.cutover.as_deref().map(|cutover| cutover.step);
            if self.wrong.is_empty() && (job.authority, step) != (to, Some(Step::Done)) {
                self.wrong.push(format!(
                    "liveness: cutover to the {to} did not finish without faults: {step:?}"
                ));
            }
        }
    }

    /// Runs the simulation and returns the violation that stopped it, if any.
    pub fn run(&mut self) -> Option<String> {
        self.until("following", |world| world.phase() == Phase::Following);
        self.calm = false;
        for _ in 0..600 {
            self.trouble();
            self.tick();
            if !self.wrong.is_empty() {
                return self.wrong.pop();
            }
        }
        self.calm = true;
        (self.source.away, self.target.away) = (false, false);
        self.until("end of a cutover", |world| !world.cuts_over());
        if self.wrong.is_empty() && !self.at(self.authority()).takes_writes() {
            self.wrong
                .push("liveness: writes are blocked, but no cutover is in progress".to_owned());
        }
        if self.wrong.is_empty() && self.held {
            self.wrong
                .push("liveness: clients are held, but no cutover is in progress".to_owned());
        }
        self.lead_there_and_back();
        let complete = Command::Complete {
            job: JOB,
            lift: false,
        };
        drop(self.model.apply(complete));
        self.until("end", |world| world.phase() == Phase::Completed);
        self.wrong.pop()
    }
}
