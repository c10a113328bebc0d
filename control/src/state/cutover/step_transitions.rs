//! The order of the cutover steps and the tasks that each step starts.

use super::wrong_state;
use crate::state::{
    CutoverAttempt, CutoverStep, EventKind, Job, Phase, Rejected, State, TaskStage,
};
use common::base::error_code::{Code, Failure};
use common::base::id::{JobId, Millis};
use common::cutover::refusal::cutover_refusal;
use common::cutover::{CutoverOperation, CutoverTask, HookKind, Side, VerificationCoverage};
use common::plan::preflight_result::{Check, CheckOutcome};
use common::protocol::task::{CdcStopPoint, DrainTask, TaskKind, TaskResult};

/// The goal of a drain task.
#[derive(Clone, Copy, PartialEq, Eq)]
enum DrainMode {
    /// Wait until all changes in the old side's log are applied.
    CatchUp,
    /// Wait until all changes are applied, then fence off further replication.
    CatchUpAndFence,
    /// Apply nothing, and check that no write has reached the old side since.
    CheckLateWrites,
}

impl State {
    /// Advances the cutover past every step that is done or has nothing to do. `id` may be any job
    /// that takes part in it.
    pub(crate) fn advance_cutover(&mut self, id: JobId) {
        let Some(id) = self.cutover_owner(id) else {
            return;
        };
        let in_vain = self.stalled_cutover_failure(id);
        if let Some(failure) = in_vain.or_else(|| self.missing_reverse_failure(id)) {
            return self.roll_back_cutover(id, failure);
        }
        self.finish_arming(id);
        while let Some(next) = self.next_step(id) {
            if self.add_follow_up_tasks(id) || self.waits_at_barrier(id) {
                return;
            }
            self.begin_step(id, next);
        }
    }

    /// Returns a failure if a schema change has stopped replication during the cutover. The new
    /// side can then never catch up, so writes are unblocked without waiting for the timeout.
    fn stalled_cutover_failure(&self, id: JobId) -> Option<Failure> {
        let cutover = self.jobs.get(&id)?.attempt()?;
        if cutover.step.stops_writes() || cutover.step == CutoverStep::Defining {
            self.schema_change_during_cutover(id)
        } else {
            None
        }
    }

    /// Returns a failure if `reverse = true` was set during the attempt, and either came too late
    /// or conflicts with the job's rules.
    fn missing_reverse_failure(&self, id: JobId) -> Option<Failure> {
        let job = self.jobs.get(&id)?;
        let cutover = job.attempt()?;
        let is_requested = job.needs_reverse(cutover) && !cutover.dry_run;
        if !is_requested || cutover.reverse.is_some() || !cutover.step.is_before_commit() {
            return None;
        }
        if cutover.step < CutoverStep::Arming || !cutover.switch.is_armed {
            // The Arming step can still create the reverse job, if the mapping is invertible.
            let closed = job.irreversibility_check(cutover)?;
            return Some(cutover_refusal(&[closed]));
        }
        let what = "`reverse = true` was set after the cutover had started without reverse \
             replication; start the cutover again";
        Some(Failure::new(Code::CutoverAborted, what))
    }

    /// Returns whether the job's replication is on hold for a cutover, and if so advances that
    /// cutover.
    pub(crate) fn yield_to_cutover(&mut self, id: JobId) -> bool {
        let waits = self.jobs[&id].cdc.is_on_hold;
        if waits {
            self.advance_cutover(id);
        }
        waits
    }

    /// Returns the job whose running cutover involves job `id`.
    pub(crate) fn cutover_owner(&self, id: JobId) -> Option<JobId> {
        let job = self.jobs.get(&id)?;
        let main = job.spec.reversed_job().unwrap_or(id);
        let cutover = self.jobs.get(&main)?.attempt()?;
        let concerned = [Some(main), Some(cutover.stream), cutover.reverse];
        (!cutover.step.is_over() && concerned.contains(&Some(id))).then_some(main)
    }

    /// Returns whether writes are blocked, or about to be, for a cutover that involves this job.
    /// Such a job must not be delayed.
    pub fn is_waited_for(&self, id: JobId) -> bool {
        let main = self.cutover_owner(id).and_then(|id| self.jobs.get(&id));
        let round = main.and_then(|main| main.attempt());
        round.is_some_and(|round| round.step != CutoverStep::Checking)
    }

    /// Returns the current attempt if all tasks of its current step are done.
    pub(super) fn idle_attempt(&self, id: JobId) -> Option<&CutoverAttempt> {
        let job = self.jobs.get(&id)?;
        let cutover = job.attempt()?;
        // After the commit point, the cutover does not wait for the old replication job to end.
        let before = cutover.step.is_before_commit() || cutover.step == CutoverStep::Disarming;
        let stream = self.jobs.get(&cutover.stream).filter(|_| before);
        (!job.has_open_step() && !stream.is_some_and(Job::has_open_step)).then_some(cutover)
    }

    pub(super) fn next_step(&self, id: JobId) -> Option<CutoverStep> {
        let (job, cutover) = (self.jobs.get(&id)?, self.idle_attempt(id)?);
        match cutover.step {
            CutoverStep::Checking if cutover.dry_run => Some(CutoverStep::Done),
            CutoverStep::Checking => Some(CutoverStep::Defining),
            CutoverStep::Defining => Some(CutoverStep::Arming),
            CutoverStep::Arming => (cutover.switch.is_armed && self.is_reverse_ready(id))
                .then_some(CutoverStep::Nearing),
            CutoverStep::Holding => Some(CutoverStep::Closing),
            CutoverStep::Closing => Some(CutoverStep::Draining),
            CutoverStep::Draining => Some(CutoverStep::Proving),
            CutoverStep::Proving => Some(CutoverStep::Sealing),
            CutoverStep::Sealing => Some(CutoverStep::Settling),
            CutoverStep::Settling if job.needs_late_write_check() => Some(CutoverStep::Looking),
            CutoverStep::Settling | CutoverStep::Looking => Some(CutoverStep::Ready),
            CutoverStep::Opening => Some(CutoverStep::Switching),
            CutoverStep::Switching => Some(CutoverStep::Releasing),
            CutoverStep::Releasing => Some(CutoverStep::Done),
            CutoverStep::Undoing => Some(CutoverStep::Resuming),
            CutoverStep::Resuming => Some(CutoverStep::Disarming),
            CutoverStep::Disarming => Some(CutoverStep::Undone),
            // These steps end only by a command from the leader.
            CutoverStep::Nearing | CutoverStep::Ready => None,
            CutoverStep::Done | CutoverStep::Undone => None,
        }
    }

    /// Records the start of a cutover step and adds its tasks.
    pub(super) fn begin_step(&mut self, id: JobId, step: CutoverStep) {
        let now = self.now;
        let job = self
            .jobs
            .get_mut(&id)
            .expect("the caller checked that the job exists");
        let Some(cutover) = job.kind.attempt_mut() else {
            return;
        };
        if cutover.step != step {
            let ms = now.since(cutover.step_since);
            cutover.took.push((cutover.step, ms));
            (cutover.step, cutover.step_since) = (step, now);
        }
        let (round, to, stream) = (cutover.round, cutover.to, cutover.stream);
        if matches!(step, CutoverStep::Done | CutoverStep::Resuming) {
            cutover.record_downtime(now);
        }
        match step {
            CutoverStep::Checking => {
                job.add_cutover_task(CutoverOperation::Look);
                self.add_stream_task(id, CutoverOperation::CheckDefinitions);
            }
            CutoverStep::Defining => self.begin_schema_sync(id),
            CutoverStep::Arming => self.prepare_cutover(id, stream),
            CutoverStep::Holding => job.add_hook(HookKind::Hold, to.other()),
            CutoverStep::Closing => job.add_cutover_task(CutoverOperation::Close),
            CutoverStep::Draining => self.add_drain_task(stream, DrainMode::CatchUp),
            CutoverStep::Proving => self.begin_cutover_verification(id, stream),
            CutoverStep::Sealing => self.add_drain_task(stream, DrainMode::CatchUpAndFence),
            CutoverStep::Settling => {
                job.add_cutover_task(CutoverOperation::Settle);
                self.add_stream_task(id, CutoverOperation::RejectLateDdl);
            }
            CutoverStep::Looking => self.begin_late_write_check(stream),
            CutoverStep::Opening => job.add_cutover_task(CutoverOperation::Open { side: to }),
            CutoverStep::Switching => job.add_hook(HookKind::Switch, to),
            CutoverStep::Releasing => job.add_release_tasks(),
            CutoverStep::Undoing => job.add_unblock_task(),
            CutoverStep::Resuming => job.add_resume_clients_task(),
            CutoverStep::Disarming => {
                let drops_objects = stream != id && job.take_deferred(&CutoverOperation::TakeBack);
                job.add_write_block_removal();
                if drops_objects {
                    self.add_stream_task(id, CutoverOperation::TakeBack);
                }
            }
            CutoverStep::Undone => self.resume_replication(stream),
            CutoverStep::Nearing | CutoverStep::Ready | CutoverStep::Done => {}
        }
        self.log(Some(id), EventKind::CutoverStep { round, step });
        if step.is_over() {
            self.existing_job(id).add_block_trigger_removal();
            // Start any reload that was waiting for the cutover to end.
            self.begin_reload(self.stream_of(id).map_or(id, |(stream, _)| stream));
        }
    }

    /// Prepares the cutover while applications still write: installs the write blocks and creates the
    /// remaining objects.
    fn prepare_cutover(&mut self, id: JobId, stream: JobId) {
        self.existing_job(id)
            .add_cutover_task(CutoverOperation::Arm);
        self.add_object_sync(id, false);
        // Restart CDC in the mode that writes a checkpoint as soon as it is idle.
        self.stop_continuous_cdc(stream);
        let stream = self
            .jobs
            .get_mut(&stream)
            .expect("a cutover has a replication job");
        stream.cdc.checkpoints_when_idle = true;
        stream.add_follow(CdcStopPoint::Open);
    }

    /// Sets up reverse replication and tests the application's login, once the new side has the
    /// objects and accounts that both depend on.
    fn finish_arming(&mut self, id: JobId) {
        let attempt = self.idle_attempt(id);
        let Some(attempt) = attempt
            .filter(|attempt| attempt.step == CutoverStep::Arming && self.is_group_armed(id))
        else {
            return;
        };
        let needs_reverse = self.jobs[&id].needs_reverse(attempt);
        let job = self.existing_job(id);
        let switch = job.kind.attempt_mut().map(|attempt| &mut attempt.switch);
        let Some(switch) = switch.filter(|switch| !switch.is_armed) else {
            return;
        };
        switch.is_armed = true;
        if job.spec.cutover.probe.is_some() {
            job.add_cutover_task(CutoverOperation::Probe);
        }
        if needs_reverse {
            self.create_reverse_job(id);
        }
    }

    /// Adds the current step's follow-up tasks after its earlier ones have finished. Returns false
    /// if there are none.
    fn add_follow_up_tasks(&mut self, id: JobId) -> bool {
        let now = self.now;
        let job = self.existing_job(id);
        match job.kind.attempt_mut() {
            Some(cutover) if cutover.step == CutoverStep::Defining => {
                self.add_schema_sync_tasks(id)
            }
            Some(cutover) if cutover.step == CutoverStep::Draining => {
                let stream = cutover.stream;
                let stream = self.existing_job(stream);
                stream.add_final_sync_step() || stream.batched(Job::add_postponed_foreign_keys)
            }
            Some(cutover) if cutover.step == CutoverStep::Releasing => {
                cutover.record_downtime(now);
                job.add_deferred_actions()
            }
            _ => false,
        }
    }

    fn add_drain_task(&mut self, stream: JobId, to: DrainMode) {
        let stream = self
            .jobs
            .get_mut(&stream)
            .expect("a cutover has a replication job");
        let from = stream
            .cdc
            .start
            .clone()
            .expect("a replicating job has a start position");
        stream.units.add_task(TaskKind::Drain(Box::new(DrainTask {
            from,
            seal: to == DrainMode::CatchUpAndFence,
            look: to == DrainMode::CheckLateWrites,
        })));
    }

    /// Scans the change log, and compares the tables that it does not cover.
    fn begin_late_write_check(&mut self, stream: JobId) {
        self.add_drain_task(stream, DrainMode::CheckLateWrites);
        let stream = self.existing_job(stream);
        stream.add_blocked_comparisons(stream.final_sync_tables());
    }

    /// Stops replication once the new side has all changes and is fenced against further ones.
    pub(crate) fn on_replication_fenced(&mut self, stream: JobId) {
        self.stop_continuous_cdc(stream);
        let job = self
            .jobs
            .get_mut(&stream)
            .expect("the caller checked that the job exists");
        (job.cdc.is_on_hold, job.cdc.checkpoints_when_idle) = (true, false);
    }

    /// Restarts replication and returns to the Draining step after the fencing task's worker was
    /// lost. It may already have fenced the CDC task, which could then never reach the log's
    /// current end.
    pub(crate) fn restart_drain(&mut self, stream: JobId) -> bool {
        let Some(id) = self.cutover_owner(stream) else {
            return false;
        };
        self.stop_continuous_cdc(stream);
        let job = self
            .jobs
            .get_mut(&stream)
            .expect("the caller checked that the job exists");
        job.drop_step_tasks();
        job.add_follow(CdcStopPoint::Open);
        self.begin_step(id, CutoverStep::Draining);
        true
    }

    fn begin_cutover_verification(&mut self, id: JobId, stream: JobId) {
        self.add_object_sync(id, true);
        let were_compared = self.jobs[&id].spec.cutover.max_proof_age_ms.is_some();
        let stream = self
            .jobs
            .get_mut(&stream)
            .expect("a cutover has a replication job");
        if stream.copies_large_objects() {
            stream.units.add_task(TaskKind::LargeObjects { last: true });
        }
        stream.add_cutover_verification(were_compared);
        stream.add_blocked_view_comparison();
    }
}

impl CutoverAttempt {
    /// Records the write downtime, when writers resume.
    fn record_downtime(&mut self, now: Millis) {
        if let Some(stopped) = self.stopped_at {
            let earlier_ms = self.switch.blocked_ms;
            self.stood_ms.get_or_insert(earlier_ms + now.since(stopped));
        }
    }
}

impl Job {
    /// Removes a deferred action from the current attempt. Returns whether there was one.
    fn take_deferred(&mut self, action: &CutoverOperation) -> bool {
        self.kind.attempt_mut().is_some_and(|cutover| {
            let count = cutover.once_more.len();
            cutover.once_more.retain(|(other, _)| other != action);
            cutover.once_more.len() < count
        })
    }

    /// Applies the result of a cutover task. `Ok(Err(_))` means that the attempt must be aborted.
    pub(crate) fn apply_cutover_result(
        &mut self,
        step: &CutoverTask,
        result: TaskResult,
    ) -> Result<Result<(), Failure>, Rejected> {
        if step.drops_only_triggers() {
            // This task outlives its attempt.
            return Ok(Ok(()));
        }
        let result = match step.act {
            CutoverOperation::CheckDefinitions => self.with_omissions_check(result),
            _ => result,
        };
        let attempt = self.kind.attempt_mut();
        let Some(cutover) = attempt.filter(|cutover| cutover.round == step.round) else {
            return Err(wrong_state("that cutover attempt has already ended"));
        };
        match (&step.act, result) {
            (
                CutoverOperation::Look
                | CutoverOperation::CheckDefinitions
                | CutoverOperation::Probe,
                TaskResult::Checked(found),
            ) => {
                let is_repeated = |check: &Check| found.iter().any(|new| new.name == check.name);
                cutover.found.retain(|check| !is_repeated(check));
                cutover.found.extend(found);
                let failed = |check: &Check| check.grade == CheckOutcome::Failed;
                if !cutover.dry_run && cutover.found.iter().any(failed) {
                    return Ok(Err(cutover_refusal(&cutover.found)));
                }
            }
            (CutoverOperation::Open { .. }, TaskResult::Checked(found)) => {
                cutover.found.extend(found)
            }
            (CutoverOperation::Settle, TaskResult::Placed(position)) => {
                cutover.settled = Some(position)
            }
            (CutoverOperation::Arm, TaskResult::Armed(installed)) => {
                cutover.switch.blocked_ms += installed.blocked_ms;
                cutover.switch.unrelated = installed.unrelated;
            }
            (
                CutoverOperation::Arm
                | CutoverOperation::RejectLateDdl
                | CutoverOperation::Close
                | CutoverOperation::Hook { .. }
                | CutoverOperation::Open { .. }
                | CutoverOperation::Disarm { .. }
                | CutoverOperation::Lift { .. }
                | CutoverOperation::TakeBack,
                TaskResult::Done,
            ) => {}
            (act, result) => {
                let what = format!(
                    "unexpected result {result:?} for cutover action {}",
                    act.name()
                );
                return Err(wrong_state(what));
            }
        }
        Ok(Ok(()))
    }

    pub(super) fn add_cutover_task(&mut self, act: CutoverOperation) {
        if let Some(cutover) = self.attempt() {
            self.units
                .add_task(TaskKind::Cutover(Box::new(self.cutover_task(cutover, act))));
        }
    }

    pub(super) fn cutover_task(
        &self,
        cutover: &CutoverAttempt,
        act: CutoverOperation,
    ) -> CutoverTask {
        CutoverTask {
            round: cutover.round,
            to: cutover.to,
            held: act == CutoverOperation::Close && self.has_paused_clients(),
            act,
            dry_run: cutover.dry_run,
            proven: VerificationCoverage::Never,
            is_first: self.phase() == Phase::Following,
            dropped: cutover.dropped.clone(),
            mirrored: cutover.switch.mirrored,
            without_reverse: cutover.switch.without_reverse,
        }
    }

    /// Returns whether clients may have been paused in this attempt. It checks the tasks, because
    /// the options may have changed since.
    pub(super) fn has_paused_clients(&self) -> bool {
        self.has_hook_task(HookKind::Hold)
    }

    /// Returns whether the current attempt has added a task that calls this hook.
    pub(super) fn has_hook_task(&self, kind: HookKind) -> bool {
        let round = self.attempt().map(|cutover| cutover.round);
        self.units.task_list().iter().any(|task| match &task.kind {
            TaskKind::Cutover(step) => {
                matches!(step.act, CutoverOperation::Hook { hook, .. } if hook == kind)
                    && Some(step.round) == round
            }
            _ => false,
        })
    }

    /// Adds a task that calls the hook, if it is configured.
    pub(super) fn add_hook(&mut self, hook: HookKind, authority: Side) {
        if self.spec.cutover.hook(hook).is_some() && self.leads_cutover() {
            self.add_cutover_task(CutoverOperation::Hook { hook, authority });
        }
    }

    /// Returns whether a task runs in the background, so that no cutover step waits for it.
    pub(super) fn is_background_task(&self, kind: &TaskKind) -> bool {
        match kind {
            TaskKind::Follow { .. } => kind.is_endless(),
            TaskKind::Release => true,
            // A new attempt waits for this task, which could otherwise drop that attempt's triggers.
            TaskKind::Cutover(step) if step.drops_only_triggers() => self
                .attempt()
                .is_none_or(|attempt| attempt.dry_run || attempt.step.is_over()),
            TaskKind::Cutover(step) if self.is_pending_opening(step) => true,
            // Blocks writes on a side that was unreachable during an emergency failback.
            TaskKind::Cutover(step) => {
                step.act == CutoverOperation::Close && step.to == self.active_side()
            }
            _ => false,
        }
    }

    /// Returns whether any task that the current cutover step waits for is unfinished.
    fn has_open_step(&self) -> bool {
        let mut open = self.units.index().tasks.iter();
        open.any(|no| !self.is_background_task(&self.units[no].kind))
    }

    /// Drops all unfinished tasks except background tasks.
    pub(super) fn drop_step_tasks(&mut self) {
        for no in self.units.index().tasks.iter().collect::<Vec<_>>() {
            if !self.is_background_task(&self.units[no].kind) {
                self.units.set_task_stage(no, TaskStage::Dropped);
            }
        }
    }
}
