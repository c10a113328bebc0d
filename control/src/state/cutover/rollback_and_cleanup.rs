//! Rolls back a cutover before its commit point, and removes the write blocks when a job that was
//! cut over completes.

use super::manual_write_block::RESUME_WRITERS;
use super::{with_failback_remedy, wrong_state};
use crate::state::{Applied, CutoverStep, EventKind, Job, Phase, Rejected, State, Task, TaskStage};
use common::base::error_code::{Code, Failure};
use common::base::id::{JobId, Millis, TaskNo};
use common::base::limits::FOLLOW_ATTEMPTS_MAX;
use common::cutover::{CutoverOperation, HookKind, Side, schema_changes};
use common::plan::Plan;
use common::protocol::lease::Epoch;
use common::protocol::task::{CdcStopPoint, TaskKind};

impl State {
    /// Aborts a cutover at the user's request or after a timeout.
    pub(crate) fn abort_cutover(
        &mut self,
        id: JobId,
        round: Option<u32>,
        failure: Failure,
    ) -> Result<Applied, Rejected> {
        // The members of a group finish a rollback at different times.
        let mut members = self.members_with(id);
        members.retain(|id| self.job(*id).is_some_and(Job::is_cutting_over));
        let job = self.job_mut(members.first().copied().unwrap_or(id))?;
        let active = job.attempt().filter(|cutover| !cutover.step.is_over());
        let Some(cutover) = active else {
            return Err(wrong_state("no cutover of the job is in progress"));
        };
        if round.is_some_and(|round| round != cutover.round) {
            return Err(wrong_state("that cutover attempt has already ended"));
        }
        match cutover.step {
            step if step.is_before_commit() => self.roll_back_members(id, &failure),
            CutoverStep::Undoing | CutoverStep::Resuming | CutoverStep::Disarming
                if round.is_none() =>
            {
                for id in members {
                    self.abandon_stuck_rollback(id);
                }
            }
            CutoverStep::Undoing | CutoverStep::Resuming | CutoverStep::Disarming => {}
            _ => {
                let what = format!(
                    "the cutover is past its commit point and the {} is the active side; use \
                     `sterna reverse` to fail back",
                    job.active_side()
                );
                return Err(wrong_state(what));
            }
        }
        Ok(Applied::Done)
    }

    /// On a repeated abort request, abandons the rollback tasks that have been failing for minutes,
    /// since their server may be lost. The failure message lists what may remain there.
    fn abandon_stuck_rollback(&mut self, id: JobId) {
        let job = self
            .jobs
            .get_mut(&id)
            .expect("the caller checked that the job exists");
        let mut left = Vec::new();
        for no in job.units.index().tasks.iter().collect::<Vec<_>>() {
            let task = &job.units[no];
            let (TaskKind::Cutover(step), Some(why)) = (&task.kind, &task.last_failure) else {
                continue;
            };
            if task.attempts < FOLLOW_ATTEMPTS_MAX {
                // The task may still succeed.
                continue;
            }
            left.push(match &step.act {
                CutoverOperation::Open { side } | CutoverOperation::Disarm { side } => {
                    leftover_write_block_message(*side, &why.what)
                }
                CutoverOperation::TakeBack => format!(
                    "triggers and events copied from the source may still exist on the target \
                     and would act on replicated changes; drop them manually ({})",
                    why.what
                ),
                act => format!(
                    "the cutover action {} was abandoned ({})",
                    act.name(),
                    why.what
                ),
            });
            job.units.set_task_stage(no, TaskStage::Dropped);
        }
        if left.is_empty() {
            return;
        }
        if let Some(cutover) = job.kind.attempt_mut()
            && let Some(failure) = &mut cutover.failure
        {
            failure.what = format!("{}; {}", failure.what, left.join("; "));
        }
        self.advance_cutover(id);
    }

    /// Returns whether the job's attempt may have created triggers or events on the new side.
    pub(super) fn may_have_active_objects(&self, id: JobId) -> bool {
        self.schema_job(id)
            .is_some_and(|no| self.jobs[&no].may_have_created_triggers())
    }

    /// Starts the rollback of one job's attempt, after which the old side accepts writes and is
    /// replicated again. With `shares_triggers`, another member may have to drop triggers first.
    pub(super) fn roll_back_attempt(
        &mut self,
        id: JobId,
        mut failure: Failure,
        shares_triggers: bool,
    ) {
        // Replication must not resume until the copied triggers and events are dropped.
        let schema_job = self.schema_job(id);
        let drops_objects = self.may_have_active_objects(id);
        let acts_at_target = drops_objects || shares_triggers;
        // Objects created for the aborted attempt must be created and refreshed again later.
        if let Some(stream) = schema_job {
            self.existing_job(stream).reset_object_tasks();
        }
        let job = self.existing_job(id);
        let mut once_more = job.orphaned_hook_actions();
        once_more.extend(drops_objects.then_some((CutoverOperation::TakeBack, Millis(0))));
        job.drop_step_tasks();
        let Some(cutover) = job.kind.attempt_mut() else {
            return;
        };
        let (round, stream, reverse) = (cutover.round, cutover.stream, cutover.reverse.take());
        once_more.append(&mut cutover.once_more);
        let next = match (cutover.step, cutover.stopped_at) {
            (CutoverStep::Checking | CutoverStep::Defining, _)
                if once_more.is_empty() && !acts_at_target =>
            {
                CutoverStep::Undone
            }
            (_, Some(_)) => CutoverStep::Undoing,
            _ => CutoverStep::Disarming,
        };
        if failure.code.exit() != Code::CutoverAborted.exit() {
            failure.what = format!("{}: {}", failure.code.title(), failure.what);
            failure.code = Code::CutoverAborted;
        }
        failure = with_failback_remedy(failure, cutover.to);
        if cutover.stopped_by_hand {
            failure = failure.fix(RESUME_WRITERS);
        }
        cutover.failure = Some(failure.clone());
        cutover.once_more = once_more;
        self.log(Some(id), EventKind::CutoverUndone { round, failure });
        self.begin_step(id, next);
        if let Some(reverse) = reverse {
            self.cancel_job(reverse);
        }
        // A drain task may have fenced the CDC task without reporting it, so only a new task can
        // resume replication.
        if next == CutoverStep::Undoing || acts_at_target {
            self.stop_continuous_cdc(stream);
        }
        let fed = self
            .jobs
            .get_mut(&stream)
            .expect("a cutover has a replication job");
        fed.abandon_sync();
        if stream != id {
            fed.drop_step_tasks();
        }
        if acts_at_target {
            fed.cdc.is_on_hold = true;
        } else {
            self.resume_replication(stream);
        }
        self.advance_cutover(id);
    }

    /// Resumes normal replication after an aborted cutover.
    pub(super) fn resume_replication(&mut self, stream: JobId) {
        let Some(stream) = self.jobs.get_mut(&stream) else {
            return;
        };
        (stream.cdc.is_on_hold, stream.cdc.checkpoints_when_idle) = (false, false);
        let follows = stream.phase() == Phase::Following && stream.ending().is_none();
        if !follows {
            return;
        }
        // The task of a cutover omits the bypass and some checks.
        stream.units.drop_matching_tasks(|task| {
            task.kind.is_endless()
                && matches!(
                    task.kind,
                    TaskKind::Follow {
                        checkpoints_when_idle: true,
                        ..
                    }
                )
        });
        if !stream.has_open_follow() {
            stream.add_follow(CdcStopPoint::Open);
        }
    }

    /// Returns whether the cutover handles a failure that would otherwise stop the job. Before the
    /// commit point it rolls back; afterwards the task is retried.
    pub(crate) fn cutover_handles_failure(&mut self, id: JobId, failure: &Failure) -> bool {
        let Some(main) = self.cutover_owner(id) else {
            return self.jobs.get(&id).is_some_and(Job::retries_indefinitely);
        };
        let cutover = self.jobs[&main].attempt();
        let Some(step) = cutover.map(|cutover| cutover.step) else {
            return false;
        };
        if step.is_before_commit() {
            self.roll_back_cutover(main, failure.clone());
            return true;
        }
        // A failed reverse replication job only makes failback unavailable.
        id == main
    }
}

/// Builds the message about a write block that remains on an unreachable server.
fn leftover_write_block_message(side: Side, why: &str) -> String {
    format!(
        "the write block on the {side} could not be changed and may or may not be active; \
         docs/guides/cutover-failback.md explains how to remove it manually ({why})"
    )
}

impl Job {
    /// Returns whether the job has been cut over, after which only the user can end it.
    fn retries_indefinitely(&self) -> bool {
        self.phase() == Phase::CutOver && self.ending().is_none()
    }

    fn record_leftover(&mut self, message: String) {
        if let Some(cutover) = self.kind.cutover_mut() {
            cutover.leftovers.push(message);
        }
    }

    fn has_open_follow(&self) -> bool {
        let mut open = self.units.index().tasks.iter();
        open.any(|no| matches!(self.units[no].kind, TaskKind::Follow { .. }))
    }

    /// Returns whether this attempt may have created triggers or events on the target.
    fn may_have_created_triggers(&self) -> bool {
        let has_started = |task: &Task| task.kind == TaskKind::Objects && task.epoch > Epoch(0);
        let has_writers = |plan: &Plan| schema_changes::writing_objects(plan).next().is_some();
        self.plan.as_deref().is_some_and(has_writers) && self.units.live_tasks().any(has_started)
    }

    fn reset_object_tasks(&mut self) {
        self.units
            .drop_matching_tasks(|task| task.kind.makes_objects() && task.stage == TaskStage::Done);
    }

    pub(super) fn add_unblock_task(&mut self) {
        let side = self.active_side();
        self.add_cutover_task(CutoverOperation::Open { side });
    }

    pub(super) fn add_resume_clients_task(&mut self) {
        if self.has_paused_clients() {
            self.add_hook(HookKind::Release, self.active_side());
        }
    }

    pub(super) fn add_release_tasks(&mut self) {
        self.add_hook(HookKind::Release, self.active_side());
        let mut once_more = self.orphaned_hook_actions();
        // A delayed write block on the old side is harmless after the commit point.
        once_more.retain(|(act, _)| matches!(act, CutoverOperation::Hook { .. }));
        if let Some(cutover) = self.kind.attempt_mut() {
            cutover.once_more = once_more;
        }
    }

    /// Removes both write blocks after an aborted first cutover. After later attempts the inactive
    /// side stays blocked.
    pub(super) fn add_write_block_removal(&mut self) {
        if self.phase() == Phase::Following {
            self.add_cutover_task(CutoverOperation::Disarm { side: Side::Source });
            self.add_cutover_task(CutoverOperation::Disarm { side: Side::Target });
        }
        self.add_deferred_actions();
    }

    /// Adds the task that drops the active side's triggers when an attempt has ended. With them,
    /// applications would depend on Sterna's account.
    pub(super) fn add_block_trigger_removal(&mut self) {
        // The removal would outdate the fencing token of a pending task that enables writes.
        let is_due = self.phase() == Phase::CutOver
            && self.describe_pending_opening().is_none()
            && self
                .plan
                .iter()
                .any(|plan| plan.strategy.scopes_write_blocks);
        // The rollback of a dry run drops no background task, so none needs to be replaced.
        if let Some(attempt) = self.attempt().filter(|attempt| is_due && !attempt.dry_run) {
            let side = self.active_side();
            let mut task = self.cutover_task(attempt, CutoverOperation::Disarm { side });
            task.held = true;
            self.units.add_task(TaskKind::Cutover(Box::new(task)));
        }
    }

    /// Drops a removal of triggers that is not running, because a new attempt needs them.
    pub(super) fn drop_waiting_trigger_removal(&mut self) {
        for no in self.units.index().tasks.iter().collect::<Vec<_>>() {
            let task = &self.units[no];
            if matches!(&task.kind, TaskKind::Cutover(step) if step.drops_only_triggers())
                && matches!(task.stage, TaskStage::Waiting { .. })
            {
                self.units.set_task_stage(no, TaskStage::Dropped);
            }
        }
    }

    /// Adds the compensating tasks that were deferred to the end of the attempt. Returns false if
    /// there are none.
    pub(super) fn add_deferred_actions(&mut self) -> bool {
        let round = self.kind.attempt_mut();
        let once_more = round.map(|cutover| std::mem::take(&mut cutover.once_more));
        let before = self.units.task_list().len();
        for (act, not_before) in once_more.unwrap_or_default() {
            let no = TaskNo(self.units.task_list().len() as u32);
            self.add_cutover_task(act);
            self.units
                .set_task_stage(no, TaskStage::Waiting { not_before });
        }
        self.units.task_list().len() > before
    }

    /// Returns compensating actions for hooks whose worker was lost. Such a hook may still be
    /// running, and could block, pause or switch clients too late. Clients are released again after
    /// its timeout, and no new attempt starts before that.
    fn orphaned_hook_actions(&self) -> Vec<(CutoverOperation, Millis)> {
        let (round, authority) = (self.attempt(), self.active_side());
        let mut repeats = Vec::new();
        for task in self.units.task_list() {
            let TaskKind::Cutover(step) = &task.kind else {
                continue;
            };
            // The current lease holder will see its own hook finish.
            let is_accounted = matches!(task.stage, TaskStage::Leased { .. } | TaskStage::Done);
            let answers = u32::from(task.attempts) + u32::from(is_accounted);
            if round.is_none_or(|round| round.round != step.round) || task.epoch.0 <= answers {
                continue;
            }
            let (hook, act) = match &step.act {
                CutoverOperation::Close if step.to == Side::Target => {
                    (HookKind::Close, CutoverOperation::Open { side: authority })
                }
                CutoverOperation::Hook {
                    hook: lost @ (HookKind::Hold | HookKind::Switch),
                    ..
                } => {
                    let hook = HookKind::Release;
                    (*lost, CutoverOperation::Hook { hook, authority })
                }
                _ => continue,
            };
            if let Some(hook) = self
                .spec
                .cutover
                .hook(hook)
                .filter(|_| self.leads_cutover())
            {
                repeats.push((act, task.assigned_at.plus(hook.timeout_ms)));
            }
        }
        repeats
    }

    /// On a repeated completion request, abandons write block removals that have been failing for
    /// minutes, and records what remains on that server.
    pub(super) fn abandon_write_blocks(&mut self) {
        for no in self.units.index().tasks.iter().collect::<Vec<_>>() {
            let task = &self.units[no];
            let TaskKind::Cutover(step) = &task.kind else {
                continue;
            };
            let (CutoverOperation::Disarm { side } | CutoverOperation::Lift { side }) = &step.act
            else {
                continue;
            };
            if task.attempts < FOLLOW_ATTEMPTS_MAX {
                // The task may still succeed.
                continue;
            }
            let why = task.last_failure.as_ref();
            let why = why.map_or("its worker was lost", |why| why.what.as_str());
            let left = leftover_write_block_message(*side, why);
            self.record_leftover(left);
            self.units.set_task_stage(no, TaskStage::Dropped);
        }
    }

    /// Adds the tasks that remove the write blocks when a job that was cut over completes.
    pub(super) fn add_cutover_cleanup(&mut self, lift: bool) {
        // Background tasks would be retried forever. The job's final cleanup releases the source
        // again, and reports an error if that fails.
        for no in self.units.index().tasks.iter().collect::<Vec<_>>() {
            let task = &self.units[no];
            if !self.is_background_task(&task.kind) {
                continue;
            }
            if !lift
                && matches!(&task.kind, TaskKind::Cutover(step) if step.act == CutoverOperation::Close)
            {
                // Nothing will block writes on the unreachable side if it returns.
                let why = task.last_failure.as_ref();
                let why = why.map_or("the server was unreachable", |why| why.what.as_str());
                let left = leftover_write_block_message(self.active_side().other(), why);
                self.record_leftover(left);
            }
            self.units.set_task_stage(no, TaskStage::Dropped);
        }
        let side = self.active_side();
        self.add_cutover_task(CutoverOperation::Disarm { side });
        if lift {
            let side = side.other();
            self.add_cutover_task(CutoverOperation::Lift { side });
        }
    }
}
