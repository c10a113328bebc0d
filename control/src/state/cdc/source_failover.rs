//! Continues a job on the server that has replaced its source or target.
//!
//! A work unit that finds another server stops all reading. One task then proves that the new server
//! has every change that the job has read, and retains every change that it still needs. Only then
//! is the job pinned to that server.
//!
//! A new target needs no such task. Its ledger and checkpoint were committed with the rows, so the
//! job continues from them, and stops if a partition or the change log that it needs is missing.
//! The next table sync checks the rest: definitions, and the results of earlier syncs and reloads.

use crate::state::{Applied, EventKind, Job, PartitionStage, Phase, Rejected, Stage, State};
use common::base::error_code::{Code, Failure};
use common::base::id::{JobId, Millis, PartitionNo};
use common::base::remedy::Remedy;
use common::cdc::Position;
use common::protocol::lease::Lease;
use common::protocol::recovery_task::{FailoverTask, NewSource};
use common::protocol::task::TaskKind;

/// An address that changes its server this often within [`FLAPPING_MS`] is load-balanced.
const FAILOVERS_MAX: usize = 5;
const FLAPPING_MS: u64 = 60_000;

impl State {
    /// Returns whether a work unit's failure leads to a failover rather than to the end of its job.
    pub(crate) fn starts_failover(&self, lease: Lease, failure: &Failure) -> bool {
        let id = self.replicating_job(lease.job);
        let can_continue = |job: &Job| match failure.code {
            Code::SourceOther => job.can_fail_over() && !job.awaits_source(),
            Code::TargetOther => job.can_change_target(failure),
            _ => false,
        };
        self.jobs
            .get(&lease.job)
            .is_some_and(|job| job.ending().is_none())
            && self.cutover_owner(id).is_none()
            && self
                .jobs
                .get(&id)
                .is_some_and(|job| can_continue(job) && job.can_change_server(self.now))
    }

    /// Returns the parent of a reload, and any other job itself.
    fn replicating_job(&self, id: JobId) -> JobId {
        let reload = self.jobs.get(&id).and_then(|job| job.spec.reload());
        reload.map_or(id, |reload| reload.of)
    }

    pub(crate) fn start_failover(
        &mut self,
        lease: Lease,
        failure: Failure,
    ) -> Result<Applied, Rejected> {
        // The job may have changed since the leader chose this command. The worker repeats its report.
        if !self.starts_failover(lease, &failure) {
            return Err(Rejected::WrongState("the job cannot fail over".to_owned()));
        }
        let unit = self.return_unit(lease)?;
        let (id, now) = (self.replicating_job(lease.job), self.now);
        let failover = &mut self.job_mut(id)?.cdc.failover;
        failover.recent.retain(|at| now.since(*at) < FLAPPING_MS);
        failover.recent.push(now);
        if failure.code == Code::TargetOther {
            let (epoch, attempt) = (lease.epoch, failover.recent.len() as u16);
            self.continue_on_new_target(id, &failure);
            self.log(
                Some(id),
                EventKind::Retry {
                    unit,
                    epoch,
                    attempt,
                    failure,
                },
            );
        } else {
            failover.cause = Some(failure.what);
        }
        self.invalidate_verifications(id);
        self.stop_reading(id);
        self.restart_stage(id, self.jobs[&id].stage);
        Ok(Applied::Done)
    }

    pub(crate) fn invalidate_verifications(&mut self, id: JobId) {
        let now = self.now;
        self.existing_job(id).cdc.failover.doubted_at = Some(now);
    }

    /// Accepts another target server if `failure` reports one.
    pub(crate) fn continue_on_new_target(&mut self, id: JobId, failure: &Failure) {
        if matches!(failure.code, Code::SourceOther | Code::TargetOther) {
            self.invalidate_verifications(id);
        }
        let job = self.existing_job(id);
        job.accept_new_target(failure);
        // The earlier phases build all indexes again when they restart.
        let has_finished_work = job.has_passed(Stage::Indexing) || job.syncs.latest.is_some();
        job.syncs.queue.has_new_target |=
            failure.code == Code::TargetOther && job.is_followed() && has_finished_work;
        if failure.code == Code::TargetOther && job.syncs.is_running() && !job.awaits_source() {
            self.repeat_sync(id);
        }
    }

    /// Revokes the work that reads a job's source. A running reload is cancelled and queued again.
    pub(crate) fn stop_reading(&mut self, id: JobId) {
        let now = self.now;
        let reload = self.reload_of(id);
        let reload = reload.map(|(reload, job)| (reload, job.spec.include.clone()));
        let job = self.existing_job(id);
        for no in (0..job.units.partitions().len() as u32).map(PartitionNo) {
            if matches!(job.units[no].stage, PartitionStage::Leased { .. }) {
                job.units.unassign_partition(no, now);
            }
        }
        if let Some((reload, patterns)) = reload {
            job.cdc.reloads.queue(patterns);
            self.cancel_job(reload);
        }
    }

    /// Continues a job whose task has pinned a new source server.
    pub(crate) fn on_source_pinned(&mut self, id: JobId, kind: &TaskKind) {
        if let TaskKind::FailOver(task) = kind {
            let cause = task.cause.clone();
            self.log(Some(id), EventKind::SourceFailedOver { cause });
        }
        self.restart_stage(id, self.jobs[&id].stage);
    }
}

impl Job {
    /// Returns whether the job reads nothing until a task has pinned its source server.
    pub(crate) fn awaits_source(&self) -> bool {
        self.cdc.failover.cause.is_some() || self.is_starting_resync()
    }

    fn can_change_server(&self, now: Millis) -> bool {
        let recent = self.cdc.failover.recent.iter();
        let is_flapping =
            recent.filter(|at| now.since(**at) < FLAPPING_MS).count() >= FAILOVERS_MAX;
        (Phase::Copying..=Phase::Verifying).contains(&self.phase())
            && self.ending().is_none()
            && self.restore.stage.is_none()
            && !is_flapping
    }

    /// A target that has lost commits is reported without the remedy to resume. An automatic resync
    /// is preferred, because it also recovers from such a loss.
    fn can_change_target(&self, failure: &Failure) -> bool {
        let resyncs = self.spec.auto_resync && self.can_resync() && !self.is_starting_resync();
        // A running sync cannot start again before the new source is accepted.
        let is_sync_held = self.cdc.failover.cause.is_some() && self.syncs.is_running();
        self.plan.is_some()
            && self.spec.moves_rows()
            && !resyncs
            && !is_sync_held
            && !self.has_unverifiable_rewrites()
            && failure.remedies().iter().any(Remedy::continues_job)
            && !self.servers.changed_hosts.may_explain(failure)
    }

    fn can_fail_over(&self) -> bool {
        let has_unknown_reads = self.phase() == Phase::Copying
            && self.cdc.failover.read_until.is_none()
            && self.units.partitions().iter().any(|partition| {
                !matches!(
                    partition.stage,
                    PartitionStage::Waiting
                        | PartitionStage::Grouped { .. }
                        | PartitionStage::Leased { decided: None, .. }
                )
            });
        self.plan.iter().any(|plan| plan.can_fail_over())
            && self.cdc.start.is_some()
            && !has_unknown_reads
    }

    /// Records the end of the source's change log after some rows were read; `None` if it is unknown. A
    /// later position covers those rows too.
    pub(crate) fn record_source_read(&mut self, until: Option<Position>) {
        let known = self.cdc.failover.read_until.take();
        self.cdc.failover.read_until = until.map(|until| match known {
            Some(known) if known.order > until.order => known,
            _ => until,
        });
    }

    /// Adds the task that pins the source, if the job awaits one. Returns whether it does.
    pub(crate) fn add_source_pinning(&mut self) -> bool {
        match (&self.cdc.failover.cause, &self.cdc.start) {
            (Some(cause), Some(from)) => {
                self.units
                    .add_task(TaskKind::FailOver(Box::new(FailoverTask {
                        from: from.clone(),
                        read_until: self.cdc.failover.read_until.clone(),
                        cause: cause.clone(),
                    })))
            }
            _ if self.is_starting_resync() => self.add_resync_start(),
            _ => return false,
        }
        true
    }

    pub(crate) fn record_failover(&mut self, source: NewSource) {
        if let Some(start) = &mut self.cdc.start {
            start.identity = source.identity;
        }
        self.servers.expected.get_or_insert_default().source = source.server;
        self.cdc.failover.restart_at(source.read_until);
        self.cdc.failover.cause = None;
        // The position up to which a sync skips changes belongs to the previous server.
        self.restart_sync();
        self.servers.changed_hosts.source = false;
        self.spec.source_failovers = source.failovers;
        // Write counters are local to a server.
        self.copy.write_counters = None;
        self.revision += 1;
    }
}
