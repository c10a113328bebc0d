//! Restores the cluster's state from a snapshot, which can be older than the databases.
//!
//! An unfinished job first runs one read-only task that fetches its [`JobRecords`]. Its later tasks and partitions get
//! numbers and epochs above all recorded ones. It continues, paused, only if the records fit its state. Otherwise it
//! can only be cancelled, which changes no write block.

use std::collections::BTreeSet;

use super::job::run::{Outcome, Run, StopCause};
use super::job::subsystems::RestoreStage;
use super::{Applied, EventKind, Intent, Job, Kind, PartitionStage, Phase, Rejected, State};
use crate::state::Stage;
use common::base::error_code::{Code, Failure};
use common::base::id::{JobId, Millis, TaskNo};
use common::cdc::FollowMode;
use common::cutover::Side;
use common::protocol::job_records::{CommittedPartition, JobRecords};
use common::protocol::lease::Epoch;
use common::protocol::task::TaskKind;

/// Number of epochs and task numbers skipped after the last recorded one. The lost cluster may have issued some that
/// never reached a database.
const SAFETY_GAP: u32 = 64;

/// Number of jobs that a lost cluster is assumed to have started at most. It bounds the uids that a worker derives.
const LOST_JOBS_MAX: u64 = 50_000;

impl State {
    /// Replaces the jobs and history of a cluster that has no jobs with those of `saved`. Saved tokens are dropped,
    /// because they may have been revoked since.
    pub fn restore(&mut self, saved: State, at: Millis) -> Result<Applied, Rejected> {
        if !self.jobs.is_empty() || !self.retired.is_empty() {
            let failure = Failure::new(Code::WrongState, "the cluster already has jobs");
            return Err(Rejected::Refused(
                failure.fix("restore the snapshot into a new cluster"),
            ));
        }
        self.now = self.now.max(at).max(saved.now);
        // The uids of reload and reverse replication jobs derive from their ids, which must therefore be new even if
        // the same snapshot is restored twice.
        self.next_job = saved.next_job.max(self.now.0 / 1_000);
        (self.jobs, self.retired) = (saved.jobs, saved.retired);
        self.retired_groups = saved.retired_groups;
        (self.events, self.next_event) = (saved.events, saved.next_event);
        self.credentials
            .revoked_serials
            .extend(saved.credentials.revoked_serials);
        for name in saved.credentials.revoked_users {
            self.revoke_user(name);
        }
        for record in std::mem::replace(&mut self.audit_log, saved.audit_log).iter() {
            self.record_call(record.at, record.call.clone());
        }
        let unfinished = self.jobs().filter(|(_, job)| !job.is_finished());
        let unfinished: Vec<_> = unfinished
            .map(|(id, job)| (id, self.obstacle(job)))
            .collect();
        for (id, obstacle) in unfinished {
            self.abandon_children(id, saved.next_job);
            self.hold_restored_job(id, obstacle);
        }
        Ok(Applied::Done)
    }

    /// Records the numbers of the job's children that will not continue, so that workers remove their remains: its
    /// unfinished reloads, and any child that began after the snapshot, whose last job had the number `last_saved`.
    fn abandon_children(&mut self, id: JobId, last_saved: u64) {
        if self.jobs[&id].spec.follow != FollowMode::Live || self.jobs[&id].spec.target.is_archive()
        {
            return;
        }
        let reloads = self.jobs().filter(|(_, job)| {
            job.spec.reload().is_some_and(|reload| reload.of == id) && !job.is_finished()
        });
        let mut numbers = Vec::from_iter(reloads.map(|(reload, _)| reload.0..reload.0 + 1));
        let (first, end) = (last_saved + 1, self.next_job + 1);
        numbers.push(first..end.min(first + LOST_JOBS_MAX));
        // An earlier restore of the same snapshot numbered its jobs by the clock.
        numbers.push(first.max(end.saturating_sub(LOST_JOBS_MAX))..end);
        self.existing_job(id)
            .restore
            .abandoned_children
            .extend(numbers);
    }

    /// Returns why a restored job cannot continue, whatever the databases record.
    fn obstacle(&self, job: &Job) -> Option<String> {
        let parent = job.spec.parent().and_then(|parent| self.job(parent));
        let why = if job.is_cutting_over() || parent.is_some_and(Job::is_cutting_over) {
            "a cutover was in progress when the snapshot was saved"
        } else if job.restore.stage == Some(RestoreStage::Outdated) {
            "the job was already outdated when the snapshot was saved"
        } else if !matches!(job.kind, Kind::Migration(_) | Kind::Reverse) {
            "a verification, repair, reload or backup cannot continue from a snapshot"
        } else if job.stage <= Stage::Creating {
            "the snapshot was saved before the copy began"
        } else {
            return None;
        };
        Some(why.to_owned())
    }

    /// Revokes all work of a restored job and starts its reconciliation.
    fn hold_restored_job(&mut self, id: JobId, obstacle: Option<String>) {
        let now = self.now;
        let job = self.jobs.get_mut(&id).expect("the job was just listed");
        job.drop_tasks();
        job.units.revoke_partitions(now);
        if let Some(cutover) = job.kind.cutover_mut() {
            cutover.prepare_for_restore();
        }
        job.intent = Intent::Pause;
        job.verification.table_share = None;
        match obstacle {
            // The job has no epochs or task numbers on a target.
            Some(why) if job.plan.is_none() || job.spec.only_reads() => {
                self.retire_outdated_job(id, &why)
            }
            obstacle => {
                job.restore.stage = Some(RestoreStage::Unchecked { obstacle });
                job.begin_reconciliation();
            }
        }
    }

    /// Applies the result of a job's reconcile task.
    pub(super) fn reconcile(&mut self, id: JobId, records: &JobRecords) {
        let job = self.jobs.get_mut(&id).expect("the job has a valid lease");
        let obstacle = match job.restore.stage.take() {
            Some(RestoreStage::Unchecked { obstacle }) => obstacle,
            _ => None,
        };
        let conflict = obstacle.or_else(|| job.conflict_with(records));
        let has_unknown_cdc = job.has_unknown_cdc_task(records);
        job.drop_tasks();
        // All later epochs and task numbers must exceed those that the lost cluster issued.
        job.units
            .skip_numbers(records.last_epoch, records.last_task, SAFETY_GAP);
        if let Some(why) = conflict {
            let side = job.side_shown_by(records);
            if let Some(cutover) = job.kind.cutover_mut() {
                cutover.observed_side = side;
            }
            return self
                .retire_outdated_job(id, &format!("{why}; {}", describe_write_blocks(records)));
        }
        job.adopt_commits(&records.ledger);
        // Tables may have been left out of replication since, which only a new verification shows.
        while let Some(proof) = self.last_full_verification(id).filter(|_| has_unknown_cdc) {
            let uid = proof.uid.clone();
            self.jobs.retain(|_, job| job.uid != uid);
        }
        self.resume(id);
    }

    fn retire_outdated_job(&mut self, id: JobId, why: &str) {
        let job = self
            .jobs
            .get_mut(&id)
            .expect("the caller checked that the job exists");
        let failure = Failure::new(Code::StateOutdated, why);
        job.restore.stage = Some(RestoreStage::Outdated);
        job.intent = Intent::Run;
        let cause = StopCause {
            failure: failure.clone(),
            table: None,
        };
        self.log(Some(id), EventKind::JobFailed { failure });
        let unfinished = None;
        self.record_end(id, Outcome::Failed { cause, unfinished });
    }
}

impl Job {
    /// Records the end of a task that began by removing the remains of the job's abandoned children.
    pub(super) fn forget_abandoned_children(&mut self) {
        if !self.restore.abandoned_children.is_empty() {
            self.restore.abandoned_children.clear();
            self.revision += 1;
        }
    }

    /// Returns the active side. For a restored job that may have missed a cutover, that is the side
    /// that the databases have shown, if any.
    pub fn known_active_side(&self) -> Option<Side> {
        let is_uncertain = self.restore.stage.is_some() && self.spec.follow == FollowMode::Live;
        match self.kind.cutover() {
            Some(cutover) if is_uncertain => cutover.observed_side,
            _ => Some(self.active_side()),
        }
    }

    fn side_shown_by(&self, records: &JobRecords) -> Option<Side> {
        match [Side::Source, Side::Target].map(|side| records.is_blocked(side)) {
            [Some(true), Some(false) | None] | [None, Some(false)] => Some(Side::Target),
            [Some(false) | None, Some(true)] => Some(Side::Source),
            // Completion can remove both write blocks, but it also removes the fence.
            [None, None] if records.has_fence && self.phase() != Phase::CutOver => {
                Some(Side::Source)
            }
            _ => None,
        }
    }

    /// Adds the reconcile task, which holds back all other work.
    pub(super) fn begin_reconciliation(&mut self) {
        self.run = Run::Reconciling {
            cause: self.run.cause().cloned(),
            unfinished: self.run.unfinished(),
        };
        self.units.add_task(TaskKind::Reconcile);
    }

    /// Rejects a request that would make a restored job act on unchecked or outdated state.
    pub(super) fn check_restored_intent(&self, intent: Intent) -> Result<(), Rejected> {
        match (&self.restore.stage, intent, self.failure()) {
            (Some(RestoreStage::Unchecked { .. }), Intent::Cancel, _) => Err(Rejected::WrongState(
                "the restored job has not been compared with its databases yet; start a worker, and resume the job if \
                 it has failed"
                    .to_owned(),
            )),
            (Some(RestoreStage::Outdated), Intent::Run, Some(failure)) => Err(Rejected::Refused(failure.clone())),
            _ => Ok(()),
        }
    }

    /// Rejects any other request for a restored job that is unchecked or outdated.
    pub(super) fn check_reconciled(&self) -> Result<(), Rejected> {
        let what = "the job was restored from a snapshot and is not known to match its databases";
        self.restore
            .stage
            .as_ref()
            .map_or(Ok(()), |_| Err(Rejected::WrongState(what.to_owned())))
    }

    fn has_unknown_cdc_task(&self, records: &JobRecords) -> bool {
        let is_known = |no: TaskNo| {
            self.units
                .task(no)
                .is_some_and(|task| task.kind != TaskKind::Reconcile)
        };
        records.cdc_task.is_some_and(|no| !is_known(no))
    }

    /// Returns why the job cannot continue on databases with these records.
    fn conflict_with(&self, records: &JobRecords) -> Option<String> {
        let why = if !self.matches_write_blocks(records) {
            "a cutover or failback began after the snapshot was saved"
        } else if self.phase() == Phase::CutOver {
            // Only the reverse replication job moves rows, and it is reconciled separately.
            return None;
        } else if !records.has_fence {
            "the job was completed or cancelled after the snapshot was saved"
        } else if records
            .last_partition
            .is_some_and(|no| self.units.partition(no).is_none())
        {
            "partitions were split after the snapshot was saved"
        } else if !self.is_in_ledger(&records.ledger) {
            "the target's ledger lacks partitions that were committed"
        } else if records.ledger.iter().any(|row| !self.expects_commit(row))
            && !self.can_adopt_commits()
        {
            "partitions were committed after the snapshot was saved, and this job cannot verify them"
        } else if self.has_unknown_cdc_task(records)
            && (!self.is_verifiable() || self.has_firing_triggers() || self.spec.is_reverse())
        {
            "replication was reconfigured after the snapshot was saved"
        } else {
            return None;
        };
        Some(why.to_owned())
    }

    fn matches_write_blocks(&self, records: &JobRecords) -> bool {
        if self.phase() != Phase::CutOver {
            return records.write_blocks.is_empty();
        }
        let inactive = self.active_side().other();
        records.is_blocked(self.active_side()) != Some(true)
            && (!self.has_own_write_block(inactive) || records.is_blocked(inactive) == Some(true))
    }

    /// Returns whether a write block of this job stops the writes to `side` while it is inactive.
    pub(super) fn has_own_write_block(&self, side: Side) -> bool {
        (side == Side::Target || self.spec.cutover.stop.is_triggers())
            && !self
                .group()
                .is_some_and(|group| group.leaves_to_primary(side))
    }

    /// Returns whether `ledger` has every partition that the job recorded as committed.
    fn is_in_ledger(&self, ledger: &[CommittedPartition]) -> bool {
        let rows: BTreeSet<(u32, Epoch)> = ledger
            .iter()
            .map(|row| (row.partition.0, row.epoch))
            .collect();
        (0u32..)
            .zip(self.units.partitions())
            .all(|(no, partition)| match partition.stage {
                PartitionStage::Committed { txn, .. } => rows.contains(&(no, txn)),
                _ => true,
            })
    }

    /// Returns whether the job has recorded or decided the commit of this ledger row.
    fn expects_commit(&self, row: &CommittedPartition) -> bool {
        match self.units[row.partition].stage {
            PartitionStage::Committed { .. } => true,
            PartitionStage::Committing { decided, .. } => decided.txn == row.epoch,
            PartitionStage::Grouped { head, .. } => self.expects_commit(&CommittedPartition {
                partition: head,
                ..*row
            }),
            _ => false,
        }
    }

    /// Returns whether the job will compare its result with the source. A partition may have been split without a trace
    /// before it was committed, so its ledger row does not prove that all its rows were copied.
    fn can_adopt_commits(&self) -> bool {
        let rereads_source = !self.spec.allow_changing_source && !self.uses_snapshot();
        self.is_verifiable() && (self.is_followed() || rereads_source)
    }

    /// Records the commits that the job did not expect.
    fn adopt_commits(&mut self, ledger: &[CommittedPartition]) {
        let is_new = |row: &&CommittedPartition| {
            self.units.partition(row.partition).is_some() && !self.expects_commit(row)
        };
        for row in ledger.iter().filter(is_new).collect::<Vec<_>>() {
            let (no, loaded) = (row.partition, row.loaded);
            self.units.set_partition_stage(
                no,
                PartitionStage::Committed {
                    txn: row.epoch,
                    loaded,
                },
                Millis(0),
            );
            let table = self.units.table_of(no).expect("partitions have a table");
            let totals = &mut self.totals[table.0 as usize];
            totals.committed += 1;
            totals.bytes += loaded.bytes;
            totals.digest += loaded.digest;
            // Without write counters, the job reads the source again and compares the digests.
            self.copy.write_counters = None;
        }
    }
}

/// Tells the operator where applications can write.
fn describe_write_blocks(records: &JobRecords) -> &'static str {
    match [Side::Source, Side::Target].map(|side| records.is_blocked(side) == Some(true)) {
        [true, true] => "both sides are write-blocked, which `sterna operator unblock` resolves",
        [true, false] => "the source is write-blocked, so the target is the active side",
        [false, true] => "the target is write-blocked, so the source is the active side",
        [false, false] => "neither side has an enabled write block of this job",
    }
}
