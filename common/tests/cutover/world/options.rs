//! Scenarios that vary the cutover options or change them during a cutover attempt.

use common::code::{Code, Failure};
use common::cutover::{Act, Hook, HookRun, Side, Stop};
use common::job::JobSpec;
use common::rules::TableRule;
use common::state::{Command, Phase, Step};
use common::task::TaskKind;

use super::World;
use crate::model::JOB;

impl World {
    fn amend(&mut self, change: impl Fn(&mut JobSpec)) {
        let job = self.model.state.job(JOB).expect("the job exists");
        let mut spec = job.spec.clone();
        change(&mut spec);
        let amend = Command::AmendJob {
            job: JOB,
            spec: Box::new(spec),
            before: None,
        };
        self.model.apply(amend).expect("the options are accepted");
    }

    /// Sets the method that blocks writes on the source.
    pub fn stopped_by(mut self, stop: &Stop) -> World {
        self.amend(|spec| spec.cutover.stop.clone_from(stop));
        self
    }

    /// Returns whether the write block method can be changed before and after a cutover. A change
    /// while writes are blocked must be rejected, or they would never be unblocked.
    pub fn exchange_stop(&mut self) -> (bool, bool) {
        let takes = |world: &mut World| {
            let mut spec = world
                .model
                .state
                .job(JOB)
                .expect("the job exists")
                .spec
                .clone();
            spec.cutover.stop = match spec.cutover.stop {
                Stop::Triggers => Stop::ReadOnly,
                _ => Stop::Triggers,
            };
            let (job, spec, before) = (JOB, Box::new(spec), None);
            let amended = world.model.apply(Command::AmendJob { job, spec, before });
            amended.is_ok()
        };
        let before = takes(self);
        self.lead_to_target(Step::Done);
        (before, takes(self))
    }

    /// Starts the cutover of a job with a row filter, then enables reverse replication. Returns the
    /// attempt's step and failure immediately afterwards.
    pub fn ask_for_way_back(&mut self) -> (Step, String) {
        self.amend(|spec| {
            spec.cutover.reverse = false;
            spec.rules = vec![TableRule {
                table: "users".to_owned(),
                filter: Some("id > 0".to_owned()),
                ..TableRule::default()
            }];
        });
        for _ in 0..4_000 {
            if self.phase() == Phase::Following {
                break;
            }
            self.tick();
        }
        let (job, to, dry_run) = (JOB, Side::Target, false);
        let asked = self.model.apply(Command::CutOver { job, to, dry_run });
        asked.expect("the cutover is accepted");
        self.amend(|spec| spec.cutover.reverse = true);
        let job = self.model.state.job(JOB);
        let cutover = job.and_then(|job| job.cutover.as_deref());
        let cutover = cutover.expect("a cutover attempt exists");
        (cutover.step, format!("{:?}", cutover.failure))
    }

    /// Requests a cutover while the target lags by `lag_ms`. Returns the attempt's step and failure
    /// one minute later.
    pub fn ask_behind(&mut self, lag_ms: u64) -> (Step, String) {
        self.lag_ms = lag_ms;
        while self.phase() != Phase::Following || self.work.is_empty() {
            self.tick();
        }
        self.lead_to_target(Step::Checking);
        for _ in 0..60_000 / super::TICK_MS {
            self.tick();
        }
        let cutover = { self.model.state.job(JOB) }.and_then(|job| job.cutover.as_deref());
        let cutover = cutover.expect("a cutover attempt exists");
        (cutover.step, format!("{:?}", cutover.failure))
    }

    pub(super) fn hold_clients(&mut self) {
        self.amend(|spec| {
            let hook = Hook {
                run: HookRun::Http("http://proxy.example".to_owned()),
                timeout_ms: 1_000,
            };
            spec.cutover.hold = Some(hook.clone());
            spec.cutover.release = Some(hook);
        });
    }

    /// Returns the `held` flag of the Close task, which implies that the write-blocking triggers
    /// were already counted. The flag must reflect the steps that ran, not a hook that was
    /// configured later.
    pub fn closes_held(&mut self, hold_first: bool) -> Option<bool> {
        if hold_first {
            self.hold_clients()
        } else {
            self.amend(|spec| spec.cutover.hold = None)
        }
        self.lead_to_target(Step::Closing);
        if !hold_first {
            self.hold_clients();
        }
        let job = self.model.state.job(JOB)?;
        job.tasks().find_map(|(_, task)| match &task.kind {
            TaskKind::Cutover(step) if step.act == Act::Close => Some(step.held),
            _ => None,
        })
    }

    /// Holds clients for a cutover, removes the hold hook from the options and aborts the cutover.
    /// Returns whether clients were held before and after the abort.
    pub fn forget_who_held(&mut self) -> (bool, bool) {
        self.hold_clients();
        self.lead_to_target(Step::Closing);
        let held = self.held;
        self.amend(|spec| spec.cutover.hold = None);
        let aborted = self.model.apply(Command::AbortCutover {
            job: JOB,
            round: None,
            failure: Failure::new(Code::CutoverAborted, "by its user"),
        });
        aborted.expect("the cutover has not reached its commit point");
        self.until_over();
        (held, self.held)
    }
}
