//! Ends a job by completion, failure or cancellation, and resumes a failed job.

use crate::state::table::transition::ReloadEvent;
use crate::state::{Ending, EventKind, Intent, Job, PartitionStage, Phase, State};
use common::base::error_code::{Code, Failure};
use common::base::id::{JobId, Millis};
use common::base::remedy::{Action, Remedy, RunMode};
use common::protocol::lease::Epoch;
use common::protocol::task::{ResolveUnit, TaskKind};
use common::spec::job::{BackupChainRole, FollowMode};

impl State {
    /// Stops a job with an error. If the job may have changed the target, a resolve task first ends
    /// its open transactions.
    pub(crate) fn fail(&mut self, id: JobId, mut failure: Failure) {
        if self.cutover_handles_failure(id, &failure)
            || self.resync_automatically(id, &failure)
            || self.adopt_added_tables(id, &failure)
            || self.give_up_sync_request(id, &failure)
        {
            return;
        }
        let job = self.existing_job(id);
        if failure.code == Code::NoSuchDatabase
            && job.is_group_member()
            && job.spec.moves_database_of_server()
        {
            failure = failure.fix("restore the database, or omit it with --exclude-database");
        }
        let is_final = job.spec.follow != FollowMode::Live || job.should_finish();
        if is_final
            && job.is_group_member()
            && job.leads_cutover()
            && job.spec.migrates_server_roles()
        {
            failure = failure.fix(
                "this job also migrates the server's roles: if you exclude its database after another \
                 member has completed, copy the remaining roles and role settings yourself",
            );
        }
        let failure = match job.plan {
            Some(_) => {
                // Until the copy starts, there is nothing to resync.
                let has_rows = job.phase > Phase::Creating || job.spec.has_rows();
                job.spec
                    .advised_for_plan(failure, has_rows && job.can_resync())
            }
            None => resume_instead_of_resync(failure),
        };
        if let Some(ending) = job.ending {
            // The cleanup itself failed permanently. Report that; the next resume or cancel retries
            // it.
            job.unfinished = Some(ending).filter(|ending| *ending != Ending::Failed);
            job.failure = Some(failure.clone());
            job.failed_in.get_or_insert(job.phase);
            job.drop_tasks();
            job.ending = None;
            job.intent = Intent::Run;
            self.log(Some(id), EventKind::JobFailed { failure });
            return self.enter_phase(id, Phase::Failed);
        }
        if job.recovers_from_drift(&failure) || job.recovers_by_sync(&failure) {
            // Return to replication, as if the job had been resumed.
            job.drop_tasks();
            job.add_trigger_removal();
            self.enter_phase(id, Phase::Following);
            return self.advance(id);
        }
        job.failure = Some(failure.clone());
        if job.spec.reload.is_some() {
            // A reload cannot be resumed; a new one starts from scratch.
            self.record_failed_reload(id, &failure);
            self.log(Some(id), EventKind::JobFailed { failure });
            return self.end_job(id, Ending::Cancelled);
        }
        job.failed_in = Some(job.phase);
        self.log(Some(id), EventKind::JobFailed { failure });
        self.end_job(id, Ending::Failed);
    }

    /// Starts ending a job: revokes all leases, issues epochs that no stale worker holds, and
    /// schedules the target's cleanup with them.
    pub(crate) fn end_job(&mut self, id: JobId, ending: Ending) {
        let now = self.now;

        if ending != Ending::Failed {
            self.cancel_reverse_jobs(id);
        }
        let job = self.existing_job(id);
        if ending == Ending::Cancelled && job.ending == Some(Ending::Cancelled) {
            return;
        }
        let touched = job.plan.is_some() && !job.only_reads();
        if ending == Ending::Cancelled && job.phase == Phase::Failed {
            job.phase = job.failed_in.unwrap_or(Phase::Checking);
        }
        job.drop_tasks();
        job.failover.abandon();
        job.unfinished = None;
        let units = job.revoke_partitions(now);
        if touched {
            let partitions = job.ledger_rows();
            job.ending = Some(ending);
            let drop_bookkeeping = ending != Ending::Failed;
            // After a completed base backup, the source keeps its change log for incremental
            // backups.
            let stays =
                ending == Ending::Completed && job.spec.chain == Some(BackupChainRole::Begins);
            let releases = drop_bookkeeping || job.is_lost_reverse_replication();
            if releases && job.has_attempted_cdc_setup() && !stays {
                job.add_task(TaskKind::Release);
            }
            job.add_task(TaskKind::Resolve {
                units,
                drop_bookkeeping,
                completes: ending == Ending::Completed,
                partitions,
            });
            // The job must be ending by now. Otherwise the end of this reload would start the next.
            if ending != Ending::Failed
                && let Some((reload, _)) = self.reload_of(id)
            {
                self.end_job(reload, Ending::Cancelled);
            }
            return;
        }
        let phase = match ending {
            Ending::Completed => Phase::Completed,
            Ending::Failed => Phase::Failed,
            Ending::Cancelled => Phase::Cancelled,
        };
        self.enter_phase(id, phase);
    }

    /// Resumes a failed job in the phase in which it failed.
    pub(crate) fn resume(&mut self, id: JobId) {
        let now = self.now;
        let job = self.existing_job(id);
        if let Some(failure) = job.failure.clone() {
            self.continue_on_new_target(id, &failure);
        }
        let job = self.existing_job(id);
        job.failed_on = None;
        let phase = job.failed_in.take().unwrap_or(Phase::Checking);
        if let Some(ending) = job.unfinished.take() {
            job.failure = None;
            job.ended_at = None;
            // The phase's work is done, so only the cleanup is retried.
            job.phase_since = now;
            let from = std::mem::replace(&mut job.phase, phase);
            self.log(Some(id), EventKind::PhaseChanged { from, to: phase });
            return self.end_job(id, ending);
        }
        if let Some(failure) = job.failure.take() {
            job.queue_reload_for_failure(&failure, phase);
            if failure.code == Code::SourceOther && job.plan.is_none() {
                // The new revision makes the workers discard the server that they have pinned.
                job.servers = None;
                job.revision += 1;
            }
        }
        job.withdraw_rewrite_approval();
        job.queue_remaining_reloads();
        job.record_reload_event(ReloadEvent::Resumed);
        job.reloads_failed = 0;
        job.ended_at = None;
        for partition in job.partitions.iter_mut() {
            partition.attempts = 0;
        }
        self.restart_phase(id, phase);
    }

    /// Drops a job's tasks and begins the work of `phase` again.
    pub(crate) fn restart_phase(&mut self, id: JobId, phase: Phase) {
        let job = self.existing_job(id);
        job.drop_tasks();
        let applies_changes = !job.to_reload.is_empty() || job.is_resyncing() || job.needs_sync();
        let phase = match phase {
            Phase::Planning => Phase::Checking,
            // Catch up first, so that any repairs are verified against the current source.
            Phase::Verifying if job.can_resume_cdc() || applies_changes => Phase::Following,
            other => other,
        };
        if phase == Phase::Following || job.is_resyncing() {
            job.add_trigger_removal();
        }
        self.enter_phase(id, phase);
        self.advance(id);
    }
}

/// Adapts the remedies to a job without a plan, which has nothing to resync and inspects both
/// servers again when it resumes.
fn resume_instead_of_resync(mut failure: Failure) -> Failure {
    let mut remedies = failure.remedies();
    if failure.code == Code::SourceOther && remedies.iter().any(Remedy::resyncs) {
        for remedy in remedies.iter_mut().filter(|remedy| remedy.resyncs()) {
            remedy.action = Some(Action::Resume);
        }
        failure.set_remedies(remedies, RunMode::Cluster);
    }
    failure
}

impl Job {
    /// Revokes the partitions that were started but not committed, and gives them epochs that no
    /// worker holds.
    pub(crate) fn revoke_partitions(&mut self, now: Millis) -> Vec<ResolveUnit> {
        let mut units = Vec::new();
        for no in (0..self.partitions.len() as u32).map(common::base::id::PartitionNo) {
            let partition = &self.partitions[no.0 as usize];
            if partition.epoch == Epoch(0)
                || matches!(partition.stage, PartitionStage::Committed { .. })
            {
                continue;
            }
            self.unassign_partition(no, now);
            let partition = &mut self.partitions[no.0 as usize];
            partition.epoch = partition.epoch.next();
            let decided = match &partition.stage {
                PartitionStage::Committing { decided, .. } => Some(decided.txn),
                _ => None,
            };
            units.push(ResolveUnit {
                partition: no,
                fence: partition.epoch,
                decided,
            });
        }
        units
    }
}
