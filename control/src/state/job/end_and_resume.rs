//! Ends a job by completion, failure or cancellation, and resumes a failed job.

use super::run::{Outcome, Run, StopCause};
use crate::state::{Ending, EventKind, Intent, Job, Phase, Stage, State};
use common::base::error_code::{Code, Failure};
use common::base::id::{JobId, TableNo};
use common::base::remedy::{Action, Remedy, RunMode};
use common::protocol::task::TaskKind;
use common::spec::job::{BackupChainRole, FollowMode};

impl State {
    /// Stops a job with an error. If the job may have changed the target, a resolve task first ends
    /// its open transactions.
    pub(crate) fn fail(&mut self, id: JobId, failure: Failure) {
        self.fail_on_table(id, failure, None);
    }

    /// Like [`State::fail`], for a failure of the work on `table`.
    pub(crate) fn fail_on_table(&mut self, id: JobId, failure: Failure, table: Option<TableNo>) {
        if self.cutover_handles_failure(id, &failure)
            || self.resync_automatically(id, &failure)
            || self.adopt_added_tables(id, &failure)
            || self.give_up_sync_request(id, &failure)
        {
            return;
        }
        let job = self.existing_job(id);
        let failure = add_remedies(job, failure);
        let cause = StopCause {
            failure: failure.clone(),
            table,
        };
        if job.ending().is_some() {
            // The cleanup itself failed permanently. Report that; the next resume or cancel retries
            // it.
            let unfinished = job.run.unfinished();
            job.drop_tasks();
            job.intent = Intent::Run;
            self.log(Some(id), EventKind::JobFailed { failure });
            return self.record_end(id, Outcome::Failed { cause, unfinished });
        }
        if job.recovers_from_drift(&failure) || job.recovers_by_sync(&failure) {
            // Return to replication, as if the job had been resumed.
            job.drop_tasks();
            job.add_trigger_removal();
            self.enter_stage(id, Stage::Following);
            return self.advance(id);
        }
        let outcome = if job.spec.is_reload() {
            // A reload cannot be resumed; a new one starts from scratch.
            self.record_failed_reload(id, &failure);
            Outcome::Cancelled { cause: Some(cause) }
        } else {
            let unfinished = None;
            Outcome::Failed { cause, unfinished }
        };
        self.log(Some(id), EventKind::JobFailed { failure });
        self.end_job(id, outcome);
    }

    pub(crate) fn complete_job(&mut self, id: JobId) {
        self.end_job(id, Outcome::Completed);
    }

    pub(crate) fn cancel_job(&mut self, id: JobId) {
        let cause = self.jobs[&id].run.cause().cloned();
        self.end_job(id, Outcome::Cancelled { cause });
    }

    /// Starts ending a job: revokes all leases, issues epochs that no stale worker holds, and
    /// schedules the target's cleanup with them.
    fn end_job(&mut self, id: JobId, outcome: Outcome) {
        let (now, ending) = (self.now, outcome.ending());
        if ending != Ending::Failed {
            self.cancel_reverse_jobs(id);
        }
        let job = self.existing_job(id);
        if job.is_finished()
            || (ending == Ending::Cancelled && job.ending() == Some(Ending::Cancelled))
        {
            return;
        }
        let touched = job.plan.is_some() && !job.spec.only_reads();
        job.run = Run::Ending(outcome.clone());
        job.drop_tasks();
        job.cdc.failover.abandon();
        let units = job.units.revoke_partitions(now);
        if touched {
            let partitions = job.ledger_rows();
            let drop_bookkeeping = ending != Ending::Failed;
            // After a completed base backup, the source keeps its change log for incremental
            // backups.
            let stays =
                ending == Ending::Completed && job.spec.chain == Some(BackupChainRole::Begins);
            let releases = drop_bookkeeping || job.is_lost_reverse_replication();
            if releases && job.has_attempted_cdc_setup() && !stays {
                job.units.add_task(TaskKind::Release);
            }
            job.units.add_task(TaskKind::Resolve {
                units,
                drop_bookkeeping,
                completes: ending == Ending::Completed,
                partitions,
            });
            // The job must be ending by now. Otherwise the end of this reload would start the next.
            if ending != Ending::Failed
                && let Some((reload, _)) = self.reload_of(id)
            {
                self.cancel_job(reload);
            }
            return;
        }
        self.record_end(id, outcome);
    }

    /// Ends a job whose cleanup is done or not needed.
    pub(crate) fn record_end(&mut self, id: JobId, outcome: Outcome) {
        let now = self.now;
        let job = self.existing_job(id);
        let (from, to) = (job.phase(), outcome.ending().into());
        (job.run, job.phase_since) = (Run::Ended { outcome, at: now }, now);
        job.stop_log_retention();
        if let Some(membership) = &mut job.membership {
            membership.is_admitted = false;
        }
        let parent = job.spec.reloaded_job();
        let main = job.spec.reversed_job();
        self.log(Some(id), EventKind::PhaseChanged { from, to });
        self.pass_on_to_parent(id);
        self.evict_ended_jobs();
        if let Some(parent) = parent {
            self.after_reload(parent);
        }
        // A parent job that is ending waits for its reverse replication job.
        let is_ending = |main: &JobId| self.job(*main).is_some_and(|job| job.ending().is_some());
        if let Some(main) = main.filter(is_ending) {
            self.advance(main);
        }
    }

    /// Resumes a failed or reconciled job in the stage in which it stopped.
    pub(crate) fn resume(&mut self, id: JobId) {
        let now = self.now;
        let failure = self.jobs[&id].failure().cloned();
        if let Some(failure) = &failure {
            self.continue_on_new_target(id, failure);
        }
        let job = self.existing_job(id);
        let stage = job.stage;
        if let Some(ending) = job.run.unfinished() {
            // The stage's work is done, so only the cleanup is retried.
            let (from, to) = (job.phase(), stage.into());
            (job.run, job.phase_since) = (Run::Active, now);
            self.log(Some(id), EventKind::PhaseChanged { from, to });
            return match ending {
                Ending::Completed => self.complete_job(id),
                _ => self.cancel_job(id),
            };
        }
        if let Some(failure) = failure {
            job.queue_reload_for_failure(&failure, stage.into());
            if failure.code == Code::SourceOther && job.plan.is_none() {
                // The new revision makes the workers discard the server that they have pinned.
                job.servers.expected = None;
                job.revision += 1;
            }
        }
        job.withdraw_rewrite_approval();
        job.queue_remaining_reloads();
        job.cdc.reloads.forget_failures();
        job.units.forget_all_failures();
        self.restart_stage(id, stage);
    }

    /// Drops a job's tasks and begins the work of `stage` again.
    pub(crate) fn restart_stage(&mut self, id: JobId, stage: Stage) {
        let job = self.existing_job(id);
        job.drop_tasks();
        let applies_changes =
            !job.cdc.reloads.queued.is_empty() || job.syncs.is_running() || job.needs_sync();
        let stage = match stage {
            Stage::Planning => Stage::Checking,
            // Catch up first, so that any repairs are verified against the current source.
            Stage::Verifying if job.can_resume_cdc() || applies_changes => Stage::Following,
            other => other,
        };
        if stage == Stage::Following || job.syncs.is_running() {
            job.add_trigger_removal();
        }
        self.enter_stage(id, stage);
        self.advance(id);
    }
}

/// Adds the remedies that depend on the job, and adapts the others to it.
fn add_remedies(job: &Job, mut failure: Failure) -> Failure {
    if failure.code == Code::NoSuchDatabase
        && job.is_group_member()
        && job.spec.moves_database_of_server()
    {
        failure = failure.fix("restore the database, or omit it with --exclude-database");
    }
    let is_final = job.spec.follow != FollowMode::Live || job.should_finish();
    if is_final && job.is_group_member() && job.leads_cutover() && job.spec.migrates_server_roles()
    {
        failure = failure.fix(
            "this job also migrates the server's roles: if you exclude its database after another \
                 member has completed, copy the remaining roles and role settings yourself",
        );
    }
    match job.plan {
        Some(_) => {
            // Until the copy starts, there is nothing to resync.
            let has_rows = job.phase() > Phase::Creating || job.spec.has_rows();
            job.spec
                .advised_for_plan(failure, has_rows && job.can_resync())
        }
        None => resume_instead_of_resync(failure),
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
