//! Moves a job through its phases. Entering a phase adds its initial tasks or partitions; when the
//! last one finishes, the job advances. Also handles job submission, pausing, and task assignment
//! and completion.

use std::iter::repeat_n;
use std::sync::Arc;

use crate::state::copy::two_phase_commit::check_job_running;
use crate::state::{
    Applied, CopyConsistency, Ending, EventKind, Intent, Job, Partition, Phase, Rejected, State,
    TableTotals, TaskStage,
};
use common::base::error_code::Failure;
use common::base::id::{JobId, JobUid, TaskNo, WorkerId};
use common::plan::Plan;
use common::protocol::lease::{Epoch, Lease, WorkUnit};
use common::protocol::snapshot_task::SnapshotResult;
use common::protocol::task::{TaskKind, TaskResult};
use common::spec::job::JobSpec;

impl State {
    pub(crate) fn submit_job(&mut self, uid: JobUid, spec: JobSpec) -> Result<Applied, Rejected> {
        // A retry of a request whose response was lost returns the same job.
        if let Some((id, _)) = self.jobs().find(|(_, job)| job.uid == uid) {
            return Ok(Applied::Job(id));
        }
        if let Some((_, job)) = self.job_named(&spec.name)
            && !matches!(job.phase, Phase::Completed | Phase::Cancelled)
        {
            return Err(Rejected::JobExists(spec.name));
        }
        self.next_job += 1;
        let id = JobId(self.next_job);
        let name = spec.name.clone();
        let mut job = Job::new(uid, spec, self.now);
        job.begin_phase();
        self.jobs.insert(id, job);
        self.log(Some(id), EventKind::JobSubmitted { name });
        Ok(Applied::Job(id))
    }

    pub(crate) fn set_intent(&mut self, id: JobId, intent: Intent) -> Result<Applied, Rejected> {
        let job = self.job_mut(id)?;
        job.check_restored_intent(intent)?;
        match (intent, job.phase) {
            (_, Phase::Completed | Phase::Cancelled) => {
                return Err(Rejected::WrongState(format!("the job is {}", job.phase)));
            }
            (Intent::Run, Phase::Failed) if job.spec.reload.is_some() => {
                let what = "a failed reload cannot be resumed: cancel it and start a new one";
                return Err(Rejected::WrongState(what.to_owned()));
            }
            (Intent::Pause, Phase::Failed) => {
                return Err(Rejected::WrongState("the job is Failed".to_owned()));
            }
            (Intent::Run | Intent::Pause, _) if job.intent == Intent::Cancel => {
                return Err(Rejected::WrongState(
                    "the job is being cancelled".to_owned(),
                ));
            }
            (Intent::Run, _) if job.ending.is_some() && job.restored.is_none() => {
                return Err(Rejected::WrongState("the job is still stopping".to_owned()));
            }
            _ => {}
        }
        let failed = job.phase == Phase::Failed;
        if job.intent != intent {
            job.intent = intent;
            job.outage = None;
            job.early.forget_read_backs();
            self.log(Some(id), EventKind::IntentChanged { intent });
        }
        if intent != Intent::Cancel {
            let reload = self.reload_of(id).map(|(reload, _)| reload);
            let mut reverse_jobs = self.reverse_jobs(id);
            // The offending value stays in the change log, so a resumed job would fail on it again.
            reverse_jobs.retain(|stream| !self.jobs[stream].failed_on_value());
            for other in reload.into_iter().chain(reverse_jobs) {
                // A job that is already ending rejects the change, which is harmless.
                let _ = self.set_intent(other, intent);
            }
        }
        match intent {
            Intent::Run if failed && self.jobs[&id].restored.is_some() => {
                self.job_mut(id)?.begin_reconciliation()
            }
            Intent::Run if failed => self.resume(id),
            Intent::Cancel => self.end_job(id, Ending::Cancelled),
            Intent::Pause => self.revoke_cdc_leases(id, None),
            Intent::Run => self.existing_job(id).retry_unfit_tables(),
        }
        Ok(Applied::Done)
    }

    pub(crate) fn assign_task(
        &mut self,
        id: JobId,
        no: TaskNo,
        worker: WorkerId,
    ) -> Result<Applied, Rejected> {
        self.check_worker_available(worker)?;
        let now = self.now;
        let job = self.job_mut(id)?;
        let task = job
            .task(no)
            .ok_or_else(|| Rejected::UnknownUnit(no.to_string()))?;
        // Cleanup tasks run even if the job is paused or cancelled.
        let is_cleanup = matches!(
            task.kind,
            TaskKind::Resolve { .. } | TaskKind::Release | TaskKind::Reconcile
        );
        if job.ending.is_none() || !is_cleanup {
            check_job_running(job, job.phase)?;
        }
        if !matches!(task.stage, TaskStage::Waiting { .. }) {
            return Err(Rejected::WrongState(format!(
                "task {no} cannot be assigned: its stage is {:?}",
                task.stage
            )));
        }
        if task.kind.reads_snapshot() {
            job.check_holds_snapshot(worker)?;
        }
        let is_retry = task.epoch > Epoch(0);
        let seals = matches!(&task.kind, TaskKind::Drain(drain) if drain.seal);
        if seals && is_retry && self.restart_drain(id) {
            return Ok(Applied::Done);
        }
        self.refresh_verification_coverage(id, no);
        self.admit_members(id);
        let job = self.job_mut(id)?;
        let task = &mut job.tasks[no.0 as usize];
        task.epoch = task.epoch.next();
        task.assigned_at = now;
        let (epoch, kind) = (task.epoch, task.kind.name().to_owned());
        if matches!(task.kind, TaskKind::Follow { .. }) && job.awaits_verification() {
            job.replay_worker = Some((worker, false));
        }
        job.record_cutover_worker(no, worker);
        job.set_task_stage(no, TaskStage::Leased { worker });
        self.log(
            Some(id),
            EventKind::TaskAssigned {
                task: no,
                kind,
                epoch,
                worker,
            },
        );
        Ok(Applied::Lease(Lease {
            job: id,
            unit: WorkUnit::Task(no),
            epoch,
        }))
    }

    /// Returns the job of a task lease, or rejects the lease if it is stale.
    pub(crate) fn check_task_lease(&mut self, lease: Lease) -> Result<&mut Job, Rejected> {
        let WorkUnit::Task(no) = lease.unit else {
            return Err(Rejected::UnknownUnit(lease.unit.to_string()));
        };
        let job = self.job_mut(lease.job)?;
        let task = job
            .task(no)
            .ok_or_else(|| Rejected::UnknownUnit(no.to_string()))?;
        if task.epoch != lease.epoch || !matches!(task.stage, TaskStage::Leased { .. }) {
            return Err(Rejected::StaleEpoch {
                held: task.epoch,
                presented: lease.epoch,
            });
        }
        Ok(job)
    }

    pub(crate) fn record_task(
        &mut self,
        lease: Lease,
        result: TaskResult,
    ) -> Result<Applied, Rejected> {
        let job = self.check_task_lease(lease)?;
        let WorkUnit::Task(no) = lease.unit else {
            unreachable!("the lease was checked to be a task lease")
        };
        if let TaskResult::Snapshot(SnapshotResult::Opened(opened, baseline)) = result {
            return self.record_opened(lease.job, no, opened, baseline);
        }
        let kind = job.tasks[no.0 as usize].kind.clone();
        let done = EventKind::TaskDone {
            task: no,
            kind: kind.name().to_owned(),
            epoch: lease.epoch,
        };
        if let (TaskKind::Reconcile, TaskResult::Reconciled(found)) = (&kind, &result) {
            self.log(Some(lease.job), done);
            self.reconcile(lease.job, found);
            return Ok(Applied::Done);
        }
        let main = job.spec.reverse.as_ref().map(|reverse| reverse.of);
        // The result of a cutover task belongs to the attempt, which the original job holds.
        let owner = main.filter(|_| matches!(kind, TaskKind::Cutover(_)));
        let owner = self.job_mut(owner.unwrap_or(lease.job))?;
        let outcome = owner.batched(|job| job.apply_task_result(&kind, result))?;
        let job = self.job_mut(lease.job)?;
        job.set_task_stage(no, TaskStage::Done);
        job.outage = None;
        self.log(Some(lease.job), done);
        self.log_position(lease.job, &kind);
        match outcome {
            Ok(()) => {
                match &kind {
                    TaskKind::Join(join) => self.on_tables_swapped(lease.job, join),
                    TaskKind::Drain(drain) if drain.seal => self.on_replication_fenced(lease.job),
                    TaskKind::Objects => self.on_objects_created(lease.job),
                    kind if kind.pins_source() => self.on_source_pinned(lease.job, kind),
                    _ => {}
                }
                self.advance_cutover(lease.job);
                self.advance(lease.job);
            }
            Err(failure) => self.fail(lease.job, failure),
        }
        Ok(Applied::Done)
    }

    pub(crate) fn adopt_plan(&mut self, id: JobId, plan: Plan) -> Result<Applied, Rejected> {
        let job = self.job_mut(id)?;
        check_job_running(job, Phase::Planning)?;
        let tables = plan.tables.len();
        job.plan = Some(Arc::new(plan));
        job.totals = repeat_n(TableTotals::default(), tables).collect();
        if !job.spec.purpose.is_migration() {
            self.begin_range_job(id);
            return Ok(Applied::Done);
        }
        let layout = job.partition_layout();
        job.partitions = repeat_n(Partition::default(), layout.len()).collect();
        for (table, _, _) in &layout {
            job.totals[table.0 as usize].partitions += 1;
        }
        job.catalog = None;
        job.reindex();
        job.form_groups();
        self.enter_phase(id, Phase::Creating);
        Ok(Applied::Done)
    }

    pub(crate) fn refuse_plan(&mut self, id: JobId, failure: Failure) -> Result<Applied, Rejected> {
        let job = self.job_mut(id)?;
        check_job_running(job, Phase::Planning)?;
        self.fail(id, failure);
        Ok(Applied::Done)
    }

    /// Moves a job to a phase and adds the phase's initial tasks.
    pub(crate) fn enter_phase(&mut self, id: JobId, to: Phase) {
        let now = self.now;
        let job = self.existing_job(id);
        let from = std::mem::replace(&mut job.phase, to);
        job.phase_since = now;
        job.stop_log_retention();
        job.batched(Job::begin_phase);
        job.start_log_retention();
        if to.is_ended() {
            job.ended_at = Some(now);
            if let Some(membership) = &mut job.membership {
                membership.is_admitted = false;
            }
        }
        let parent = job.spec.reload.as_ref().map(|reload| reload.of);
        let main = job.spec.reverse.as_ref().map(|reverse| reverse.of);
        if from != to || to.is_ended() {
            self.log(Some(id), EventKind::PhaseChanged { from, to });
        }
        if to.is_ended() {
            self.pass_on_to_parent(id);
            self.evict_ended_jobs();
            if let Some(parent) = parent {
                self.after_reload(parent);
            }
            // A parent job that is ending waits for its reverse replication job.
            let is_ending =
                |main: &JobId| self.jobs.get(main).is_some_and(|job| job.ending.is_some());
            if let Some(main) = main.filter(is_ending) {
                self.advance(main);
            }
        }
    }

    /// Advances a job if its current step is done, and continues through phases that have no work.
    pub(crate) fn advance(&mut self, id: JobId) {
        loop {
            let job = self.existing_job(id);
            if job.phase.is_ended() || !job.step_is_done() || job.is_copying_snapshot() {
                return;
            }
            if let Some(ending) = job.ending {
                return self.enter_final_phase(id, ending);
            }
            match job.review_rewrite() {
                Err(failure) => return self.fail(id, failure),
                Ok(true) => continue,
                Ok(false) => {}
            }
            let phase = job.phase;
            if self.advance_sync(id) {
                continue;
            }
            if phase == Phase::Following && (self.yield_to_cutover(id) || self.advance_reloads(id))
            {
                return;
            }
            let job = self.existing_job(id);
            match phase {
                Phase::Checking => return self.enter_phase(id, Phase::Planning),
                Phase::Creating if !job.spec.purpose.is_migration() => {
                    self.enter_phase(id, Phase::Repairing);
                }
                Phase::Creating => self.enter_phase(id, Phase::Copying),
                Phase::Copying if job.source_proof == CopyConsistency::Open => {
                    if job.add_consistency_proof() {
                        return;
                    }
                }
                Phase::Copying => self.enter_phase(id, Phase::Indexing),
                Phase::Indexing if job.batched(Job::add_foreign_keys) || job.add_statistics() => {}
                // Triggers are created last, because they would fire on replicated changes.
                Phase::Indexing if job.needs_following_phase() => {
                    self.enter_phase(id, Phase::Following)
                }
                Phase::Indexing if job.add_objects() => {}
                Phase::Following if job.batched(Job::add_following) => {}
                // Resuming this phase tries again what the target has rejected.
                Phase::Indexing => match job.require_accepted_omissions() {
                    Err(failure) => return self.fail(id, failure),
                    Ok(()) => self.enter_phase(id, Phase::Verifying),
                },
                Phase::Following => self.enter_phase(id, Phase::Verifying),
                Phase::Verifying if job.batched(Job::add_row_verification) => {}
                Phase::Verifying => match job.check_null_counts() {
                    Err(failure) => return self.fail(id, failure),
                    Ok(added) if added || job.add_final_checks() || job.add_drop() => {}
                    Ok(_) => return self.end_job(id, Ending::Completed),
                },
                Phase::Repairing if job.repairs_by_sync() && job.add_repair_step() => {}
                Phase::Repairing => return self.end_job(id, Ending::Completed),
                Phase::CutOver if job.complete => {
                    job.mark_changed_after_cutover();
                    self.end_job(id, Ending::Completed);
                    return;
                }
                _ => return,
            }
        }
    }

    /// Ends a job whose own cleanup is done.
    fn enter_final_phase(&mut self, id: JobId, ending: Ending) {
        // Reload and reverse replication jobs must finish their cleanup first.
        let others = self.reload_of(id).is_some() || self.has_active_reverse_job(id);
        if ending != Ending::Failed && others {
            return;
        }
        let job = self.existing_job(id);
        job.ending = None;
        // Users read only the report of the parent job.
        if let Some(parent) = job.spec.reverse.as_ref().map(|it| it.of)
            && let Some(items) = job.late_items.remove(super::inventory::CLEANUP_ITEMS)
            && let Some(parent) = self.jobs.get_mut(&parent)
        {
            parent.late_items.insert(format!("cleanup {}", id.0), items);
        }
        let phase = match ending {
            Ending::Completed => Phase::Completed,
            Ending::Failed => Phase::Failed,
            Ending::Cancelled => Phase::Cancelled,
        };
        self.enter_phase(id, phase);
    }
}

impl Job {
    /// Adds the task that makes a finished copy consistent or proves that it is. Returns false, and
    /// records the proof, if that task is done.
    fn add_consistency_proof(&mut self) -> bool {
        if self.is_followed() {
            if self.add_replay() {
                return true;
            }
            self.source_proof = CopyConsistency::Replayed;
        } else if self.has_write_detection_task() {
            // Every table was read again and was equal.
            self.source_proof = CopyConsistency::Reread;
        } else {
            let counters = self.mark.clone();
            self.add_task(TaskKind::Settle { mark: counters });
            return true;
        }
        false
    }

    /// Adds the initial tasks of the job's phase, on first entry or on resume.
    pub(crate) fn begin_phase(&mut self) {
        let is_reading = (Phase::Copying..=Phase::Verifying).contains(&self.phase);
        if is_reading && self.add_source_pinning() {
            return;
        }
        match self.phase {
            Phase::Checking => self.add_task(TaskKind::Inspect { slots: 0 }),
            Phase::Creating => {
                self.add_task(TaskKind::Create);
                self.add_cdc_setup();
            }
            Phase::Copying => {
                // A result from before the job stopped may be stale.
                self.source_proof = CopyConsistency::Open;
                self.restart_snapshot();
                self.restart_early_work();
            }
            // Repairs could violate a unique index that is being built.
            Phase::Indexing if self.is_resyncing() => {}
            Phase::Indexing => self.add_indexes(),
            Phase::Verifying if self.spec.purpose.is_migration() => self.add_final_verification(),
            Phase::Repairing if self.repairs_by_sync() => {}
            Phase::Verifying | Phase::Repairing => self.add_range_tasks(),
            // These phases have no initial tasks: the leader plans, and `advance` adds the CDC
            // tasks.
            Phase::Planning | Phase::Following | Phase::CutOver => {}
            Phase::Completed | Phase::Failed | Phase::Cancelled => {}
        }
    }
}
