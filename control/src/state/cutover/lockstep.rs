//! Moves the members of a group through one cutover. Each member has its own attempt. One command
//! starts, commits or rolls back all of them, and barriers order the steps in between.

use std::collections::{BTreeMap, BTreeSet};

use super::attempt::SwitchProgress;
use super::wrong_state;
use crate::state::{Applied, CutoverStep, Intent, Job, Phase, Rejected, State};
use common::base::error_code::{Code, Failure};
use common::base::id::JobId;
use common::cutover::{CutoverOperation, CutoverTask, HookKind, Side};
use common::plan::preflight_result::Check;
use common::protocol::task::TaskKind;
use common::spec::group::GroupMember;

/// Failures to reopen one old database after which the clients of the others are resumed.
const REOPEN_ATTEMPTS: u16 = 3;

impl Job {
    /// Returns whether the job calls the hooks.
    pub(crate) fn leads_cutover(&self) -> bool {
        self.group().is_none_or(GroupMember::is_primary)
    }

    pub(crate) fn cutover_step(&self) -> Option<CutoverStep> {
        self.attempt().map(|attempt| attempt.step)
    }

    /// Returns whether all members of the job's group are switching to one database.
    fn shares_new_side(&self) -> bool {
        let shared = self.group().and_then(GroupMember::shared_side);
        self.attempt()
            .is_some_and(|attempt| shared == Some(attempt.to))
    }

    /// Returns false if the primary enables writes on the active side for this member.
    fn opens_active_side(&self) -> bool {
        !self
            .group()
            .is_some_and(|group| group.delegates_write_block(&self.spec, self.active_side()))
    }

    /// Returns whether the task enables writes on a new database without which the group has continued.
    pub(super) fn is_pending_opening(&self, task: &CutoverTask) -> bool {
        task.act == CutoverOperation::Open { side: task.to }
            && self.is_group_member()
            && self.cutover_step() > Some(CutoverStep::Opening)
    }

    /// Tells the user what to do while the job has such a task.
    pub(crate) fn describe_pending_opening(&self) -> Option<String> {
        let mut tasks = self.units.waiting_tasks().chain(self.units.leased_tasks());
        let (_, task) = tasks.find(
            |(_, task)| matches!(&task.kind, TaskKind::Cutover(step) if self.is_pending_opening(step)),
        )?;
        let why = task
            .last_failure
            .as_ref()
            .map_or("no answer", |failure| failure.what.as_str());
        Some(format!(
            "the group has switched, but writes could not be enabled on the {} of job {} ({why}); \
             restore that server, and Sterna enables them; if it is permanently lost, see \
             docs/operations/groups.md",
            self.active_side(),
            self.spec.name
        ))
    }

    fn fails_to_reopen(&self) -> bool {
        let mut tasks = self.units.waiting_tasks().chain(self.units.leased_tasks());
        self.cutover_step() == Some(CutoverStep::Undoing)
            && tasks.any(|(_, task)| {
                matches!(task.kind, TaskKind::Cutover(_)) && task.attempts >= REOPEN_ATTEMPTS
            })
    }
}

impl State {
    /// Starts a cutover of the job and the other members of its group, or with `dry_run` only its checks.
    pub(crate) fn start_cutover(
        &mut self,
        id: JobId,
        to: Side,
        dry_run: bool,
        switch: SwitchProgress,
    ) -> Result<Applied, Rejected> {
        self.job_mut(id)?;
        let members = self.members_with(id);
        let jobs = || members.iter().map(|id| &self.jobs[id]);
        let attempts = || jobs().filter_map(|job| job.attempt());
        if let Some(active) = attempts().find(|attempt| !attempt.step.is_over()) {
            if (active.to, active.dry_run) == (to, dry_run) {
                // A retry of the same request, whose response was lost.
                return Ok(Applied::Done);
            }
            if !dry_run
                && jobs()
                    .filter(|job| job.opens_active_side())
                    .all(Job::lacks_new_side)
            {
                for id in members {
                    self.emergency_failback(id);
                }
                return Ok(Applied::Done);
            }
            if let Some(what) = self.describe_partial_opening(id) {
                return Err(wrong_state(what));
            }
            if dry_run || !jobs().any(Job::has_failing_hook) {
                return Err(super::already_in_progress(active, dry_run));
            }
        }
        if let Some(what) = jobs().find_map(Job::describe_pending_opening) {
            return Err(wrong_state(what));
        }
        if let Some(job) =
            jobs().find(|job| job.is_group_member() && job.phase() == Phase::Cancelled)
        {
            return Err(wrong_state(format!(
                "job {} is cancelled, and a group switches only as a whole; submit the group again",
                job.spec.name
            )));
        }
        if let Some(job) = jobs().find(|job| job.is_group_member() && job.intent == Intent::Pause) {
            let failure =
                Failure::new(Code::WrongState, format!("job {} is paused", job.spec.name));
            return Err(Rejected::Refused(
                failure.fix(format!("sterna resume -j {}", job.command_name())),
            ));
        }
        if jobs().any(|job| job.spec.cutover.stop != self.jobs[&id].spec.cutover.stop) {
            return Err(wrong_state(
                "the members differ in `cutover.stop`; apply the group's job file again",
            ));
        }
        // A dry run does not use up an attempt number.
        let round = attempts()
            .map(|attempt| attempt.round + u32::from(!attempt.dry_run))
            .max();
        self.for_all_members(&members, |state, id| {
            state.start_attempt(id, round.unwrap_or(1), to, dry_run, switch.clone())
        })
    }

    /// Returns the streams of switching groups that need no checkpoint while they are idle. Members
    /// share a change log, so each commit on the old side would otherwise cost one commit per member.
    pub fn deferred_checkpoints(&self) -> BTreeSet<JobId> {
        self.active_jobs()
            .filter(|(_, job)| job.group().is_some_and(|group| group.members.len() > 1))
            .filter_map(|(_, job)| job.attempt())
            .filter(|attempt| attempt.step < CutoverStep::Draining)
            .map(|attempt| attempt.stream)
            .collect()
    }

    /// Explains that there is no emergency failback, if a member of the job's group cannot enable writes
    /// on its new side although another one has.
    pub(crate) fn describe_partial_opening(&self, id: JobId) -> Option<String> {
        let mut members = self.members_with(id);
        members.retain(|id| self.jobs[id].opens_active_side());
        let lost = members.iter().find(|id| self.jobs[*id].lacks_new_side())?;
        let open = members
            .iter()
            .find(|id| self.has_finished_step(**id, CutoverStep::Opening))?;
        let (lost, open) = (&self.jobs[lost], &self.jobs[open]);
        let (side, lost, open) = (lost.active_side(), &lost.spec.name, &open.spec.name);
        Some(format!(
            "the {side} of job {open} already accepts writes, so the group cannot switch back \
             without the {side} of job {lost}; the switch continues without that server"
        ))
    }

    /// Rolls back the attempts of the job and of the other members of its group.
    pub(super) fn roll_back_members(&mut self, id: JobId, failure: &Failure) {
        let members = self.members_with(id);
        // On a shared database, one member's triggers would fire on the changes of all.
        let shares_triggers = self.jobs[&id].shares_new_side()
            && members.iter().any(|id| self.may_have_active_objects(*id));
        for id in members {
            if self.jobs[&id]
                .cutover_step()
                .is_some_and(CutoverStep::is_before_commit)
            {
                self.roll_back_attempt(id, failure.clone(), shares_triggers);
            }
        }
    }

    /// Rolls back a cutover because of a failure of job `id`.
    pub(super) fn roll_back_cutover(&mut self, id: JobId, mut failure: Failure) {
        let job = &self.jobs[&id];
        if job.is_group_member() {
            failure.what = format!("job {}: {}", job.spec.name, failure.what);
        }
        self.roll_back_members(id, &failure);
    }

    /// Returns whether the job's attempt is past `step`, or waits only for the other members.
    pub(crate) fn has_finished_step(&self, id: JobId, step: CutoverStep) -> bool {
        let current = self.jobs[&id].cutover_step();
        current.is_none_or(|current| {
            current > step || (current == step && self.next_step(id).is_some())
        })
    }

    /// Returns whether the job must stay at its step until other members have finished it.
    pub(super) fn waits_at_barrier(&self, id: JobId) -> bool {
        let job = &self.jobs[&id];
        let Some(step) = job.cutover_step().filter(|_| job.is_group_member()) else {
            return false;
        };
        let members = self.members_with(id);
        let mut behind = members
            .iter()
            .filter(|id| !self.has_finished_step(**id, step));
        let is_barrier = match step {
            CutoverStep::Defining | CutoverStep::Proving | CutoverStep::Looking => false,
            // Triggers, sequence values and the log position of a shared database concern all streams.
            CutoverStep::Draining | CutoverStep::Sealing | CutoverStep::Disarming => {
                job.shares_new_side()
            }
            // The primary stops the writers of all members.
            CutoverStep::Holding if job.needs_late_write_check() && !job.leads_cutover() => {
                return !self.has_finished_step(members[0], CutoverStep::Closing);
            }
            CutoverStep::Settling => job.needs_late_write_check(),
            CutoverStep::Undoing => return behind.any(|id| !self.jobs[id].fails_to_reopen()),
            CutoverStep::Resuming => return behind.any(|id| self.jobs[id].leads_cutover()),
            _ => true,
        };
        is_barrier && behind.next().is_some()
    }

    /// Returns whether all members of the job's group have installed their write blocks and objects.
    pub(super) fn is_group_armed(&self, id: JobId) -> bool {
        self.members_with(id).into_iter().all(|id| {
            self.jobs[&id].attempt().is_some_and(|attempt| {
                attempt.switch.is_armed
                    || (attempt.step == CutoverStep::Arming && self.idle_attempt(id).is_some())
            })
        })
    }

    /// Advances the members for which the last command has opened a barrier.
    pub(crate) fn advance_groups(&mut self) {
        self.continue_without_lost_databases();
        loop {
            let mut idle: BTreeMap<_, Vec<JobId>> = BTreeMap::new();
            for (id, job) in self
                .jobs()
                .filter(|(_, job)| job.is_group_member() && job.is_cutting_over())
            {
                if self.idle_attempt(id).is_some() {
                    idle.entry((job.group_run(), job.leads_cutover(), self.cutover_stage(id)))
                        .or_default()
                        .push(id);
                }
            }
            let mut has_advanced = false;
            for ((.., stage), members) in idle {
                for id in members {
                    self.advance_cutover(id);
                    self.resume_clients_early(id);
                    // The same barrier holds the remaining members.
                    if self.cutover_stage(id) == stage {
                        break;
                    }
                    has_advanced = true;
                }
            }
            if !has_advanced {
                return;
            }
        }
    }

    /// Ends the wait for new databases that keep failing once all others accept writes. The group cannot
    /// switch back then, so waiting would only keep all clients paused. Their tasks are still retried.
    fn continue_without_lost_databases(&mut self) {
        let is_decided = |id: JobId| {
            self.jobs[&id].lacks_new_side() || self.has_finished_step(id, CutoverStep::Opening)
        };
        let lost = self.jobs().filter(|(id, job)| {
            job.is_group_member()
                && job.lacks_new_side()
                && self.describe_partial_opening(*id).is_some()
                && self.members_with(*id).into_iter().all(is_decided)
        });
        let lost = Vec::from_iter(lost.map(|(id, _)| id));
        for id in lost {
            self.begin_step(id, CutoverStep::Switching);
            let job = self.existing_job(id);
            let found = job.describe_pending_opening();
            if let Some((found, attempt)) = found.zip(job.kind.attempt_mut()) {
                let check =
                    Check::warning("writes-enabled", attempt.to.end(), Code::CheckFound, found);
                attempt
                    .found
                    .push(check.means("the clients of that database cannot write"));
            }
        }
    }

    /// Returns the job's step, and whether the first half of `Arming` is done.
    fn cutover_stage(&self, id: JobId) -> Option<(CutoverStep, bool)> {
        let attempt = self.jobs[&id].attempt()?;
        Some((attempt.step, attempt.switch.is_armed))
    }

    /// Calls the `release` hook for a member that has reopened its old side, if the primary cannot reopen
    /// its own. The primary calls the hook again once it has.
    fn resume_clients_early(&mut self, id: JobId) {
        let job = &self.jobs[&id];
        if job.cutover_step() == Some(CutoverStep::Resuming) && job.opens_active_side() {
            let primary = self.members_with(id)[0];
            let primary = self.existing_job(primary);
            if primary.fails_to_reopen() && !primary.has_hook_task(HookKind::Release) {
                primary.add_resume_clients_task();
            }
        }
    }
}
