//! The CDC steps of a job. The start position is established while the tables are created, changes
//! made during the copy are replayed after it, and a live job then replicates until it is
//! completed. The authoritative checkpoint is stored on the target; the state holds only a copy.

use std::sync::Arc;

use crate::state::{
    Applied, Ending, EventKind, Intent, Job, Phase, Rejected, ResyncStep, State, Task, TaskStage,
};
use common::base::error_code::{Code, Failure};
use common::base::id::{JobId, TableNo, WorkerId};
use common::base::limits::FINAL_SCHEMA_CHECKS_MAX;
use common::cdc::{Checkpoint, StartPosition};
use common::cutover::schema_changes;
use common::plan::Plan;
use common::protocol::lease::{Epoch, Lease, WorkUnit};
use common::protocol::task::{CdcStopPoint, TaskKind};
use common::schema::WriteCounters;
use common::spec::job::{DriftMode, FollowMode};

impl State {
    /// Requests completion of a live job. If the job is not replicating yet, the request is
    /// remembered.
    pub(crate) fn request_completion(
        &mut self,
        id: JobId,
        lift: bool,
    ) -> Result<Applied, Rejected> {
        self.job_mut(id)?.check_reconciled()?;
        if self.job_mut(id)?.phase() == Phase::CutOver {
            let applied = self.complete_after_cutover(id, lift)?;
            if let Ok(job) = self.job_mut(id) {
                job.expire_server_pins();
            }
            return Ok(applied);
        }
        let job = self.job_mut(id)?;
        let refused = |what: String| Err(Rejected::WrongState(what));
        if job.phase().is_ended() {
            return refused(format!("the job is {}", job.phase()));
        }
        if job.intent == Intent::Cancel || job.ending().is_some() {
            return refused("the job is ending".to_owned());
        }
        let follow = job
            .plan
            .as_ref()
            .map_or(job.spec.follow, |plan| plan.follow);
        if job.spec.is_reload() {
            return refused(
                "a reload job completes automatically once its tables are swapped in".to_owned(),
            );
        }
        if job.is_cutting_over() || job.spec.is_reverse() {
            return refused(
                "the job is part of a cutover or performs reverse replication".to_owned(),
            );
        }
        if follow != FollowMode::Live {
            return refused(
                "the job does not replicate continuously and completes automatically".to_owned(),
            );
        }
        if job.cdc.is_completing {
            return Ok(Applied::Done);
        }
        job.spec
            .require_placement_check()
            .map_err(Rejected::Refused)?;
        job.cdc.is_completing = true;
        // During a reload, replication of the other tables continues.
        if self.reload_of(id).is_none() {
            self.stop_continuous_cdc(id);
        }
        self.log(Some(id), EventKind::CompletionAsked);
        if self.jobs[&id].phase() == Phase::Following {
            self.advance(id);
        }
        Ok(Applied::Done)
    }

    /// Revokes the leases of the job's CDC tasks, which later resume from the target's checkpoint.
    /// With `owner`, revokes only that worker's, so that it can drain.
    pub(crate) fn revoke_cdc_leases(&mut self, id: JobId, owner: Option<WorkerId>) {
        let now = self.now;
        let job = self.existing_job(id);
        let mut released = Vec::new();
        for no in job.units.index().tasks.iter().collect::<Vec<_>>() {
            let task = &job.units[no];
            let held = match task.stage {
                TaskStage::Leased { worker } => owner.is_none_or(|owner| owner == worker),
                _ => false,
            };
            if held && matches!(task.kind, TaskKind::Follow { .. } | TaskKind::RetainLog(_)) {
                released.push((no.to_string(), task.epoch));
                job.units
                    .set_task_stage(no, TaskStage::Waiting { not_before: now });
            }
        }
        for (unit, epoch) in released {
            self.log(Some(id), EventKind::Released { unit, epoch });
        }
    }

    /// Adopts the tables that a continuous CDC task reports, and starts the reloads that they need. A
    /// stale table replaces the task by a sync.
    pub(crate) fn record_running_checkpoint(
        &mut self,
        lease: Lease,
        checkpoint: Checkpoint,
    ) -> Result<Applied, Rejected> {
        // The steps of a cutover follow the ends of tasks.
        let is_cutting_over = self.cutover_owner(lease.job).is_some();
        let job = self.job_mut(lease.job)?;
        let task = job.units.leased_task(lease);
        let task = task.filter(|task| task.kind.is_endless() && !is_cutting_over);
        let (Some(task), WorkUnit::Task(no)) = (task, lease.unit) else {
            return Err(Rejected::WrongState("the task must end".to_owned()));
        };
        let mut kind = task.kind.clone();
        job.forget_abandoned_children();
        job.servers.outage = None;
        if let Err(failure) = job.record_checkpoint(checkpoint) {
            self.fail(lease.job, failure);
            return Ok(Applied::Done);
        }
        if let TaskKind::Follow { apart, .. } = &mut kind {
            *apart = job.tables.unreplicated();
        }
        let needs_sync = job.needs_sync();
        job.units.set_task_kind(no, kind.clone());
        self.log_position(lease.job, &kind);
        if !needs_sync {
            self.begin_reload(lease.job);
        }
        Ok(Applied::Done)
    }

    /// Logs an event with the position that a CDC task reached.
    pub(crate) fn log_position(&mut self, id: JobId, kind: &TaskKind) {
        let job = &self.jobs[&id];
        let event = match (kind, &job.cdc.start, &job.cdc.checkpoint) {
            (TaskKind::Secure, Some(start), _) => EventKind::Secured {
                position: start.position.to_string(),
            },
            (TaskKind::Follow { .. } | TaskKind::Join(_), _, Some(checkpoint)) => {
                EventKind::Followed {
                    position: checkpoint.position.to_string(),
                    transactions: checkpoint.counts.transactions,
                    rows: checkpoint.counts.rows(),
                }
            }
            _ => return,
        };
        self.log(Some(id), event);
    }

    /// Fails the job of a work unit, and records the unit's table.
    pub(crate) fn fail_in_unit(&mut self, lease: Lease, failure: Failure) {
        let job = self.existing_job(lease.job);
        let table = match lease.unit {
            WorkUnit::Partition(no) => job.failed_table(no, &failure),
            WorkUnit::Task(no) => job.units.task(no).and_then(|task| task.kind.table()),
        };
        let plan = job.plan.as_ref().filter(|_| job.spec.is_reload());
        let reloaded = plan.and_then(|plan| plan.tables.get(table?.0 as usize));
        let reloaded = reloaded.map(|table| table.source.full_name());
        let mut failure = self.annotate_failure(lease, failure);
        // A failed reload ends, so only the failure tells its parent job the table.
        failure.table = failure.table.or(reloaded);
        self.fail_on_table(lease.job, failure, table);
    }

    /// Adds context to a work unit's failure: a reload remedy for work on one table, or what
    /// remains on the source after a failed cleanup.
    pub(crate) fn annotate_failure(&self, lease: Lease, mut failure: Failure) -> Failure {
        let Some(job) = self.jobs.get(&lease.job) else {
            return failure;
        };
        let (kind, table) = match lease.unit {
            WorkUnit::Partition(no) => (None, job.failed_table(no, &failure)),
            WorkUnit::Task(no) => {
                let kind = job.units.task(no).map(|task| &task.kind);
                (kind, kind.and_then(TaskKind::table))
            }
        };
        if let Some(table) = table.filter(|table| !job.tables.is_skipped(*table)) {
            return job.with_reload_remedy(table, failure);
        }
        if kind == Some(&TaskKind::Release) {
            failure.what = format!(
                "the replication slot or triggers of job {} (uid {}) could not be removed \
                 from the source: {}",
                job.spec.name, job.uid, failure.what
            );
            // Cancelling would turn a finished migration into a cancelled one.
            let verb = match job.ending() {
                Some(Ending::Completed) => "resume",
                _ => "cancel",
            };
            failure = failure.fix(format!(
                "sterna {verb} -j {}: retries the cleanup once the source is reachable",
                job.spec.name
            ));
        }
        failure
    }
}

impl Job {
    /// Returns whether the job uses CDC to apply source changes to the target.
    pub fn is_followed(&self) -> bool {
        let off = FollowMode::Off;
        self.plan.as_ref().is_some_and(|plan| plan.follow != off)
    }

    /// Returns whether the job enters the Following phase after the copy. A job that copies nothing
    /// always does, since it has no other replay.
    pub(crate) fn needs_following_phase(&self) -> bool {
        let live = FollowMode::Live;
        let live = self.plan.as_ref().is_some_and(|plan| plan.follow == live);
        let more = !self.cdc.is_completing || self.spec.has_rows();
        // Suspended tables must be reloaded or synced first.
        live && more
            || self.spec.adopt
            || self.tables.has_skipped()
            || self.needs_sync()
            || !self.final_sync_tables().is_empty()
            || self
                .plan
                .iter()
                .any(|plan| !plan.tables_with_cutover_keys().is_empty())
    }

    /// Returns whether replication should stop as soon as the target has caught up.
    pub(crate) fn should_finish(&self) -> bool {
        let live = FollowMode::Live;
        self.cdc.is_completing || self.plan.as_ref().is_some_and(|plan| plan.follow != live)
    }

    /// Returns whether CDC setup was attempted on the source, successfully or not.
    pub(crate) fn has_attempted_cdc_setup(&self) -> bool {
        self.units
            .task_list()
            .iter()
            .any(|task| task.kind == TaskKind::Secure)
    }

    /// Adds a task that drops any triggers and events already created on the target, before
    /// replication resumes.
    pub(crate) fn add_trigger_removal(&mut self) {
        let has_started = |task: &Task| task.kind == TaskKind::Objects && task.epoch > Epoch(0);
        let has_writers = |plan: &Plan| schema_changes::writing_objects(plan).next().is_some();
        let may_remove =
            self.active_side().is_source() && !self.is_cutting_over() && !self.has_legacy_plan();
        if may_remove
            && self.plan.as_deref().is_some_and(has_writers)
            && self.units.task_list().iter().any(has_started)
        {
            self.units.add_task(TaskKind::TakeBack);
        }
    }

    /// Returns whether replication can resume after the job's objects were created. A job of the
    /// first release cannot remove its triggers again.
    pub(crate) fn can_resume_cdc(&self) -> bool {
        let is_live = |plan: &&Arc<Plan>| plan.follow == FollowMode::Live;
        let plan = self.plan.as_ref().filter(is_live);
        plan.is_some_and(|plan| plan.surveyed || !self.has_firing_triggers())
    }

    /// Returns whether the job automatically returns to replication because its final verification
    /// found new, dropped or altered tables. It does not if the reload of an existing table has failed.
    pub(crate) fn recovers_from_drift(&self, failure: &Failure) -> bool {
        let is_check = |task: &&Task| matches!(task.kind, TaskKind::Catalogue { .. });
        let checks = self.units.task_list().iter().filter(is_check).count();
        failure.code == Code::SchemaDrift
            && self.phase() == Phase::Verifying
            && self.spec.drift == DriftMode::Apply
            && self
                .cdc
                .reloads
                .failed
                .values()
                .all(|why| why.code == Code::NoTableMatches)
            && self.can_resume_cdc()
            && (1..FINAL_SCHEMA_CHECKS_MAX).contains(&checks)
    }

    /// Returns whether the job migrates triggers that would fire on replicated changes.
    pub(crate) fn has_firing_triggers(&self) -> bool {
        let fires =
            |plan: &Plan| schema_changes::writing_objects(plan).any(|one| one.kind == "trigger");
        self.plan.as_deref().is_some_and(fires)
    }

    /// Adds the task that establishes the CDC start position, unless there already is one.
    pub(crate) fn add_cdc_setup(&mut self) {
        if self.is_followed() && self.cdc.start.is_none() && !self.syncs.is_running() {
            self.units.add_task(TaskKind::Secure);
        }
    }

    /// Adds an index task for each table that needs one. Tables that another tool loaded already
    /// have their indexes.
    pub(crate) fn add_indexes(&mut self) {
        if self.spec.has_rows() {
            return;
        }
        for table in (0..self.totals.len() as u32).map(TableNo) {
            if self.is_final_in_archive(table) {
                self.totals[table.0 as usize].indexed = true;
            } else if !self.tables.is_skipped(table) {
                self.units.add_task(TaskKind::Index { table });
            }
        }
    }

    /// Adds the task that replays the changes made during the copy or since the parent backup.
    /// Returns false if it has already run or nothing was copied.
    pub(crate) fn add_replay(&mut self) -> bool {
        let to = match self.spec.since() {
            Some(_) => CdcStopPoint::Now,
            None => CdcStopPoint::EndOfCopy,
        };
        if self.spec.has_rows() || self.has_follow(to) {
            return false;
        }
        self.add_follow(to)
    }

    /// Adds the next task of the Following phase: continuous replication, the final catch-up and
    /// sync, then indexes, foreign keys and other objects. Returns false when all are done.
    pub(crate) fn add_following(&mut self) -> bool {
        if !self.should_finish() {
            return self.add_follow(CdcStopPoint::Open);
        }
        // After a table swap, the job must catch up again.
        let last = self
            .units
            .live_tasks()
            .filter(|task| task.kind.moves_target())
            .last();
        if !last.is_some_and(|task| task.kind.is_follow(CdcStopPoint::Now)) {
            return self.add_follow(CdcStopPoint::Now);
        }
        if self.spec.has_rows() && self.has_legacy_plan() {
            return false;
        }
        if self.add_final_sync_step() {
            return true;
        }
        let last = self.units.live_tasks().last();
        match last.map(|task| task.kind.first_member()) {
            // AUTO_INCREMENT values have advanced since they were first set.
            Some(TaskKind::Follow { .. } | TaskKind::Resync(_)) => {
                let before = self.units.task_list().len();
                self.add_for_tables(|table| TaskKind::Index { table });
                // The source may have dropped every table.
                self.units.task_list().len() > before || self.add_final_objects()
            }
            // Foreign keys come after indexes, because a referenced unique index may be new.
            Some(TaskKind::Index { .. }) => {
                let has_postponed = self.add_postponed_foreign_keys();
                self.add_final_foreign_keys() || has_postponed || self.add_final_objects()
            }
            _ => self.add_final_objects(),
        }
    }

    /// Adds tasks for the foreign keys that appeared during replication or were postponed while a
    /// table was suspended. Returns false if there are none.
    pub(crate) fn add_final_foreign_keys(&mut self) -> bool {
        let swapped =
            { self.units.live_tasks() }.any(|task| matches!(task.kind, TaskKind::Join(_)));
        let altered = { self.cdc.checkpoint.as_ref() }
            .is_some_and(|checkpoint| !checkpoint.altered.is_empty());
        let may_have_new = altered && !self.has_legacy_plan() && self.spec.creates_objects();
        // The foreign keys were waiting for a table that has been dropped, excluded or synced.
        let waited = (self.syncs.latest.is_some() || self.tables.has_skipped())
            && !self.spec.has_rows()
            && !self.spec.target.is_archive();
        let Some(plan) = self
            .plan
            .clone()
            .filter(|_| swapped || may_have_new || waited)
        else {
            return false;
        };
        let before = self.units.task_list().len();
        let postponed = plan.tables_with_postponed_keys();
        for (table, planned) in (0u32..).map(TableNo).zip(&plan.tables) {
            let has_keys = !planned.target.foreign_keys.is_empty() && !postponed.contains(&table);
            // Skip tables that were dropped or renamed on the source, since another table may now
            // use their constraint names.
            if has_keys && !self.tables.is_skipped(table) {
                self.units.add_task(TaskKind::ForeignKeys { table });
            }
        }
        self.units.task_list().len() > before
    }

    /// Adds the tasks that create non-table objects, unless the job only applies changes.
    pub(crate) fn add_final_objects(&mut self) -> bool {
        self.spec.creates_objects() && self.add_objects()
    }

    fn has_follow(&self, to: CdcStopPoint) -> bool {
        self.units.live_tasks().any(|task| task.kind.is_follow(to))
    }

    pub(crate) fn add_follow(&mut self, to: CdcStopPoint) -> bool {
        let from = self
            .cdc
            .start
            .clone()
            .expect("the CDC start position is established before the copy");
        self.stop_log_retention();
        self.units.add_task(TaskKind::Follow {
            from,
            to,
            apart: self.tables.unreplicated(),
            checkpoints_when_idle: self.cdc.checkpoints_when_idle,
        });
        true
    }

    /// Marks unverified tables as changed since the copy, because applications have written to them
    /// after the cutover.
    pub(crate) fn mark_changed_after_cutover(&mut self) {
        for totals in self.totals.iter_mut() {
            totals.written_since |= !totals.verified;
        }
    }

    /// Returns whether the plan is from the first release; see [`Plan::surveyed`].
    pub(crate) fn has_legacy_plan(&self) -> bool {
        self.plan.as_ref().is_some_and(|plan| !plan.surveyed)
    }

    /// Records the CDC start position and new write counters, since CDC setup itself changes the
    /// counters.
    pub(crate) fn record_start_position(
        &mut self,
        start: StartPosition,
        counters: Option<WriteCounters>,
    ) {
        (self.cdc.start, self.copy.write_counters) = (Some(start), counters);
    }

    /// Records a checkpoint and enforces `position_monotonic`: a target whose position moves
    /// backward has lost data.
    pub(crate) fn record_checkpoint(&mut self, checkpoint: Checkpoint) -> Result<(), Failure> {
        if let Some(before) = &self.cdc.checkpoint
            && checkpoint.position.order < before.position.order
        {
            let what = format!(
                "the target's checkpoint moved backward from {} to {}",
                before.position, checkpoint.position
            );
            return Err(Failure::new(Code::Internal, what));
        }
        self.adopt_checkpoint(checkpoint);
        Ok(())
    }

    /// Takes over the position and the table states of a checkpoint.
    pub(crate) fn adopt_checkpoint(&mut self, checkpoint: Checkpoint) {
        self.select_changed_retained_tables(&checkpoint.apart.newcomers);
        let departed = &self.tables.new - &checkpoint.apart.newcomers;
        let step = self.syncs.running().map(|sync| sync.step);
        let interrupts_sync = step != Some(ResyncStep::Replaying);
        self.tables
            .record_report(&checkpoint.apart, interrupts_sync);
        let known = self.cdc.checkpoint.replace(checkpoint).unwrap_or_default();
        self.revise_plan_tables();
        self.record_unverified_tables(&known.schema_changes);
        if !departed.is_empty() && self.spec.drift == DriftMode::Apply {
            for name in &departed - &self.planned_tables_matching(&[]) {
                self.cdc.reloads.forget_vanished(&name);
            }
        }
        // The task may have started before the tables were excluded.
        self.release_excluded_tables();
    }
}
