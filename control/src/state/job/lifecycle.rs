//! Moves a job through its stages. Entering a stage adds its initial tasks or partitions; when the
//! last one finishes, the job advances. Also handles job submission, pausing, and task assignment
//! and completion.

use std::iter::repeat_n;
use std::sync::Arc;

use super::run::{Outcome, Run};
use crate::state::copy::two_phase_commit::check_job_running;
use crate::state::{
    Applied, Ending, EventKind, Intent, Job, Phase, Rejected, Stage, State, TableTotals, TaskStage,
};
use common::base::error_code::Failure;
use common::base::id::{JobId, JobUid, TaskNo, WorkerId};
use common::plan::Plan;
use common::protocol::lease::{Epoch, Lease, WorkUnit};
use common::protocol::snapshot_task::SnapshotResult;
use common::protocol::task::{TaskKind, TaskResult};
use common::spec::job::JobSpec;

/// What a job does once the tasks of its current step are done.
pub(crate) enum NextStep {
    /// The job has added tasks to its stage, or made other progress in it.
    Continue,
    Enter(Stage),
    /// Only a command takes the job further.
    Wait,
    Complete,
}

impl State {
    pub(crate) fn submit_job(&mut self, uid: JobUid, spec: JobSpec) -> Result<Applied, Rejected> {
        // A retry of a request whose response was lost returns the same job.
        if let Some((id, _)) = self.jobs().find(|(_, job)| job.uid == uid) {
            return Ok(Applied::Job(id));
        }
        if let Some((_, job)) = self.job_named(&spec.name)
            && !job.is_finished()
        {
            return Err(Rejected::JobExists(spec.name));
        }
        self.next_job += 1;
        let id = JobId(self.next_job);
        let name = spec.name.clone();
        let mut job = Job::new(uid, spec, self.now);
        job.begin_stage();
        self.jobs.insert(id, job);
        self.log(Some(id), EventKind::JobSubmitted { name });
        Ok(Applied::Job(id))
    }

    pub(crate) fn set_intent(&mut self, id: JobId, intent: Intent) -> Result<Applied, Rejected> {
        let job = self.job_mut(id)?;
        job.check_restored_intent(intent)?;
        match (intent, job.phase()) {
            (_, Phase::Completed | Phase::Cancelled) => {
                return Err(Rejected::WrongState(format!("the job is {}", job.phase())));
            }
            (Intent::Run, Phase::Failed) if job.spec.is_reload() => {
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
            (Intent::Run, _) if job.ending().is_some() && job.restore.stage.is_none() => {
                return Err(Rejected::WrongState("the job is still stopping".to_owned()));
            }
            _ => {}
        }
        let failed = job.phase() == Phase::Failed;
        if job.intent != intent {
            job.intent = intent;
            job.servers.outage = None;
            job.copy.early.forget_read_backs();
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
            Intent::Run if failed && self.jobs[&id].restore.stage.is_some() => {
                self.job_mut(id)?.begin_reconciliation()
            }
            Intent::Run if failed => self.resume(id),
            Intent::Cancel => self.cancel_job(id),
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
            .units
            .task(no)
            .ok_or_else(|| Rejected::UnknownUnit(no.to_string()))?;
        // Cleanup tasks run even if the job is paused or cancelled.
        let is_cleanup = matches!(
            task.kind,
            TaskKind::Resolve { .. } | TaskKind::Release | TaskKind::Reconcile
        );
        if job.ending().is_none() || !is_cleanup {
            check_job_running(job, job.phase())?;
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
        let epoch = job.units.lease_task(no, worker, now);
        let task = &job.units[no];
        let kind = task.kind.name().to_owned();
        if matches!(task.kind, TaskKind::Follow { .. }) && job.awaits_verification() {
            job.verification.replay_worker = Some((worker, false));
        }
        job.record_cutover_worker(no, worker);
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

    pub(crate) fn record_task(
        &mut self,
        lease: Lease,
        result: TaskResult,
    ) -> Result<Applied, Rejected> {
        let WorkUnit::Task(no) = lease.unit else {
            return Err(Rejected::UnknownUnit(lease.unit.to_string()));
        };
        let job = self.job_mut(lease.job)?;
        job.units.check_lease(lease)?;
        if let TaskResult::Snapshot(SnapshotResult::Opened(opened, baseline)) = result {
            return self.record_opened(lease.job, no, opened, baseline);
        }
        let kind = job.units[no].kind.clone();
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
        let main = job.spec.reversed_job();
        // The result of a cutover task belongs to the attempt, which the original job holds.
        let owner = main.filter(|_| matches!(kind, TaskKind::Cutover(_)));
        let owner = self.job_mut(owner.unwrap_or(lease.job))?;
        let outcome = owner.batched(|job| job.apply_task_result(&kind, result))?;
        let job = self.job_mut(lease.job)?;
        job.units.set_task_stage(no, TaskStage::Done);
        job.servers.outage = None;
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
        job.catalog = None;
        let stage = match job.kind.findings() {
            Some(_) => job.plan_ranges(),
            None => job.plan_partitions(),
        };
        self.enter_stage(id, stage);
        self.advance(id);
        Ok(Applied::Done)
    }

    pub(crate) fn refuse_plan(&mut self, id: JobId, failure: Failure) -> Result<Applied, Rejected> {
        let job = self.job_mut(id)?;
        check_job_running(job, Phase::Planning)?;
        self.fail(id, failure);
        Ok(Applied::Done)
    }

    /// Moves a job to a stage and adds the stage's initial tasks. A job that has stopped works again.
    pub(crate) fn enter_stage(&mut self, id: JobId, stage: Stage) {
        let now = self.now;
        let job = self.existing_job(id);
        let (from, to) = (job.phase(), stage.into());
        if from == Phase::Failed || matches!(job.run, Run::Reconciling { .. }) {
            job.run = Run::Active;
        }
        (job.stage, job.phase_since) = (stage, now);
        job.stop_log_retention();
        job.batched(Job::begin_stage);
        job.start_log_retention();
        if from != to {
            self.log(Some(id), EventKind::PhaseChanged { from, to });
        }
    }

    /// Advances a job if its current step is done, and continues through stages that have no work.
    pub(crate) fn advance(&mut self, id: JobId) {
        loop {
            let job = self.existing_job(id);
            match &job.run {
                Run::Ended { .. } | Run::Reconciling { .. } => return,
                _ if !job.step_is_done() || job.is_copying_snapshot() => return,
                Run::Ending(outcome) => {
                    let outcome = outcome.clone();
                    return self.finish_cleanup(id, outcome);
                }
                Run::Active => {}
            }
            match job.review_rewrite() {
                Err(failure) => return self.fail(id, failure),
                Ok(true) => continue,
                Ok(false) => {}
            }
            let stage = job.stage;
            if self.advance_sync(id) {
                continue;
            }
            if stage == Stage::Following && (self.yield_to_cutover(id) || self.advance_reloads(id))
            {
                return;
            }
            match self.existing_job(id).next_step() {
                Ok(NextStep::Continue) => {}
                Ok(NextStep::Enter(stage)) => self.enter_stage(id, stage),
                Ok(NextStep::Wait) => return,
                Ok(NextStep::Complete) => return self.complete_job(id),
                Err(failure) => return self.fail(id, failure),
            }
        }
    }

    /// Ends a job whose own cleanup is done.
    fn finish_cleanup(&mut self, id: JobId, outcome: Outcome) {
        // Reload and reverse replication jobs must finish their cleanup first.
        let others = self.reload_of(id).is_some() || self.has_active_reverse_job(id);
        if outcome.ending() != Ending::Failed && others {
            return;
        }
        let job = self.existing_job(id);
        // Users read only the report of the parent job.
        if let Some(parent) = job.spec.reversed_job()
            && let Some(items) = job.notes.late_items.remove(super::inventory::CLEANUP_ITEMS)
            && let Some(parent) = self.jobs.get_mut(&parent)
        {
            parent
                .notes
                .late_items
                .insert(format!("cleanup {}", id.0), items);
        }
        self.record_end(id, outcome);
    }
}

impl Job {
    /// Adds the initial tasks of the job's stage, on first entry or on resume.
    pub(crate) fn begin_stage(&mut self) {
        match self.stage {
            Stage::Checking => self.units.add_task(TaskKind::Inspect { slots: 0 }),
            // The leader plans.
            Stage::Planning => {}
            _ if self.kind.findings().is_some() => self.begin_comparison_stage(),
            _ => self.begin_pipeline_stage(),
        }
    }

    /// Decides what follows the tasks that have finished.
    fn next_step(&mut self) -> Result<NextStep, Failure> {
        match self.stage {
            Stage::Checking => Ok(NextStep::Enter(Stage::Planning)),
            Stage::Planning => Ok(NextStep::Wait),
            _ if self.kind.findings().is_some() => Ok(self.next_comparison_step()),
            _ => self.next_pipeline_step(),
        }
    }
}
