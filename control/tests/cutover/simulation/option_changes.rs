//! Scenarios that vary the cutover options or change them during a cutover attempt.

use common::base::error_code::{Code, Failure};
use common::cutover::{CutoverOperation, Hook, HookRun, Side, WriteBlockMethod};
use common::protocol::task::TaskKind;
use common::spec::job::JobSpec;
use common::spec::transform_rules::TableRule;
use control::state::{Command, CutoverStep, Phase, SwitchRequest};

use super::CutoverWorld;
use crate::support::cluster_model::JOB;

impl CutoverWorld {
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
    pub fn with_write_block(mut self, stop: &WriteBlockMethod) -> CutoverWorld {
        self.amend(|spec| spec.cutover.stop.clone_from(stop));
        self
    }

    /// Returns whether the write block method can be changed before and after a cutover. A change
    /// while writes are blocked must be rejected, or they would never be unblocked.
    pub fn try_change_write_block(&mut self) -> (bool, bool) {
        let takes = |world: &mut CutoverWorld| {
            let mut spec = world
                .model
                .state
                .job(JOB)
                .expect("the job exists")
                .spec
                .clone();
            spec.cutover.stop = match spec.cutover.stop {
                WriteBlockMethod::Triggers => WriteBlockMethod::ReadOnly,
                _ => WriteBlockMethod::Triggers,
            };
            let (job, spec, before) = (JOB, Box::new(spec), None);
            let amended = world.model.apply(Command::AmendJob { job, spec, before });
            amended.is_ok()
        };
        let before = takes(self);
        self.cut_over_until(CutoverStep::Done);
        (before, takes(self))
    }

    /// Starts the cutover of a job with an irreversible filter, then enables reverse replication.
    /// Returns the attempt's step and failure immediately afterwards.
    pub fn enable_reverse_replication(&mut self) -> (CutoverStep, String) {
        self.amend(|spec| {
            spec.cutover.reverse = false;
            spec.rules = vec![TableRule {
                table: "users".to_owned(),
                filter: Some("id + id > 0".to_owned()),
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
        let result = self.model.apply(Command::Switch(SwitchRequest {
            job,
            to,
            dry_run,
            without_reverse: false,
        }));
        result.expect("the cutover is accepted");
        self.amend(|spec| spec.cutover.reverse = true);
        let job = self.model.state.job(JOB);
        let cutover = job.and_then(|job| job.attempt());
        let cutover = cutover.expect("a cutover attempt exists");
        (cutover.step, format!("{:?}", cutover.failure))
    }

    /// Requests a cutover while the target lags by `lag_ms`. Returns the attempt's step and failure
    /// one minute later.
    pub fn cut_over_with_lag(&mut self, lag_ms: u64) -> (CutoverStep, String) {
        self.lag_ms = lag_ms;
        while self.phase() != Phase::Following || self.running.is_empty() {
            self.tick();
        }
        self.cut_over_until(CutoverStep::Checking);
        for _ in 0..60_000 / super::TICK_MS {
            self.tick();
        }
        let cutover = { self.model.state.job(JOB) }.and_then(|job| job.attempt());
        let cutover = cutover.expect("a cutover attempt exists");
        (cutover.step, format!("{:?}", cutover.failure))
    }

    pub(super) fn configure_hold_hooks(&mut self) {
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
    pub fn close_task_held_flag(&mut self, hold_first: bool) -> Option<bool> {
        if hold_first {
            self.configure_hold_hooks()
        } else {
            self.amend(|spec| spec.cutover.hold = None)
        }
        self.cut_over_until(CutoverStep::Closing);
        if !hold_first {
            self.configure_hold_hooks();
        }
        let job = self.model.state.job(JOB)?;
        job.units.tasks().find_map(|(_, task)| match &task.kind {
            TaskKind::Cutover(step) if step.act == CutoverOperation::Close => Some(step.held),
            _ => None,
        })
    }

    /// Holds clients for a cutover, removes the hold hook from the options and aborts the cutover.
    /// Returns whether clients were held before and after the abort.
    pub fn remove_hold_hook_and_abort(&mut self) -> (bool, bool) {
        self.configure_hold_hooks();
        self.cut_over_until(CutoverStep::Closing);
        let held = self.clients_held;
        self.amend(|spec| spec.cutover.hold = None);
        let aborted = self.model.apply(Command::AbortCutover {
            job: JOB,
            round: None,
            failure: Failure::new(Code::CutoverAborted, "aborted by the user"),
        });
        aborted.expect("the cutover has not reached its commit point");
        self.finish_cutover();
        (held, self.clients_held)
    }
}
