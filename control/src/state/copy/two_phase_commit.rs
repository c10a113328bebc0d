//! The state transitions of a partition's two-phase commit (assigned, prepared, decided,
//! committed), and the retry of failed work units. All transitions reject a stale epoch.

use crate::state::{
    Applied, DecidedTransaction, EventKind, Intent, Job, PartitionStage, Phase, Rejected, State,
    unit_name,
};
use common::base::error_code::{ErrorClass, Failure};
use common::base::id::{JobId, Millis, PartitionNo, WorkerId};
use common::base::limits::{ATTEMPTS_MAX, FOLLOW_ATTEMPTS_MAX};
use common::cdc::Position;
use common::plan::LoadSummary;
use common::protocol::lease::Decision;
use common::protocol::lease::{Epoch, Lease, WorkUnit};
use common::protocol::task::TaskKind;

impl State {
    pub(crate) fn assign_partition(
        &mut self,
        id: JobId,
        no: PartitionNo,
        worker: WorkerId,
    ) -> Result<Applied, Rejected> {
        self.check_worker_available(worker)?;
        let job = self.job_mut(id)?;
        check_job_running(job, Phase::Copying)?;
        job.check_holds_snapshot(worker)?;
        if !job.allows_copying() {
            return Err(Rejected::WrongState("the source is not ready".to_owned()));
        }
        let (epoch, aborted) = job.units.lease_partition(no, worker)?;
        let group = job.units.group_of(no);
        if let Some(before) = aborted {
            let kind = EventKind::Decided {
                partition: no,
                epoch: before,
                decision: Decision::Abort,
            };
            self.log(Some(id), kind);
        }
        for partition in group {
            let kind = EventKind::Assigned {
                partition,
                epoch,
                worker,
            };
            self.log(Some(id), kind);
        }
        Ok(Applied::Lease(Lease {
            job: id,
            unit: WorkUnit::Partition(no),
            epoch,
        }))
    }

    pub(crate) fn record_prepared(
        &mut self,
        lease: Lease,
        loads: &[LoadSummary],
        read_until: Option<Position>,
    ) -> Result<Applied, Rejected> {
        let (job, no) = self.check_partition_lease(lease)?;
        let PartitionStage::Leased { worker, .. } = job.units[no].stage else {
            return Err(Rejected::WrongState(format!(
                "partition {no} is already prepared"
            )));
        };
        let loaded = job.record_group_loads(no, loads)?;
        job.record_source_read(read_until);
        // If an older epoch was decided as Commit, the owner has found that transaction lost (it
        // was only held open) and has fenced it. The new transaction replaces it.
        job.units.set_partition_stage(
            no,
            PartitionStage::Prepared {
                worker: Some(worker),
                loaded,
            },
            Millis(0),
        );
        job.units.forget_failures(no);
        for (partition, loaded) in job.group_loads(no, loaded) {
            let kind = EventKind::Prepared {
                partition,
                epoch: lease.epoch,
                rows: loaded.digest.rows,
                digest: loaded.digest,
            };
            self.log(Some(lease.job), kind);
        }
        Ok(Applied::Done)
    }

    pub(crate) fn decide(
        &mut self,
        id: JobId,
        no: PartitionNo,
        epoch: Epoch,
        decision: Decision,
    ) -> Result<Applied, Rejected> {
        let now = self.now;
        let job = self.job_mut(id)?;
        let partition = job
            .units
            .partition(no)
            .ok_or_else(|| Rejected::UnknownUnit(no.to_string()))?;
        if partition.epoch != epoch {
            return Err(Rejected::StaleEpoch {
                held: partition.epoch,
                presented: epoch,
            });
        }
        let PartitionStage::Prepared { worker, loaded } = partition.stage else {
            return Err(Rejected::WrongState(format!(
                "partition {no} is not prepared"
            )));
        };
        let group = job.units.group_of(no);
        match decision {
            Decision::Commit => {
                let decided = DecidedTransaction { txn: epoch, loaded };
                job.units.set_partition_stage(
                    no,
                    PartitionStage::Committing { worker, decided },
                    Millis(0),
                );
            }
            Decision::Abort => job
                .units
                .set_partition_stage(no, PartitionStage::Waiting, now),
        }
        for partition in group {
            let kind = EventKind::Decided {
                partition,
                epoch,
                decision,
            };
            self.log(Some(id), kind);
        }
        Ok(Applied::Done)
    }

    pub(crate) fn record_committed(
        &mut self,
        lease: Lease,
        committed: Epoch,
    ) -> Result<Applied, Rejected> {
        let (job, no) = self.check_partition_lease(lease)?;
        let DecidedTransaction { txn, loaded } = match &job.units[no].stage {
            PartitionStage::Committing { decided, .. }
            | PartitionStage::Leased {
                decided: Some(decided),
                ..
            } => *decided,
            _ => {
                return Err(Rejected::WrongState(format!(
                    "partition {no} has no commit decision yet"
                )));
            }
        };
        if txn != committed {
            let what = format!(
                "the commit decision was for epoch {txn}, but the ledger has epoch {committed}"
            );
            return Err(Rejected::WrongState(what));
        }
        let group = job.group_loads(no, loaded);
        for &(no, loaded) in &group {
            job.units
                .set_partition_stage(no, PartitionStage::Committed { txn, loaded }, Millis(0));
            job.units.raise_epoch(no, lease.epoch);
            job.units.forget_failures(no);
            let table = job.units.table_of(no).expect("partitions have a table");
            let totals = &mut job.totals[table.0 as usize];
            totals.committed += 1;
            totals.bytes += loaded.bytes;
            totals.digest += loaded.digest;
            job.on_partitions_committed([table]);
        }
        for (partition, _) in group {
            let kind = EventKind::Committed {
                partition,
                epoch: txn,
                by: lease.epoch,
            };
            self.log(Some(lease.job), kind);
        }
        self.job_mut(lease.job)?.servers.outage = None;
        self.advance(lease.job);
        Ok(Applied::Done)
    }

    pub(crate) fn record_failed(
        &mut self,
        lease: Lease,
        class: ErrorClass,
        failure: Failure,
    ) -> Result<Applied, Rejected> {
        let (now, mut attempts_max, mut reload) = (self.now, ATTEMPTS_MAX, None);
        let job = self.job_mut(lease.job)?;
        let holder = job.failed_holder(lease, &failure);
        job.units.check_lease(lease)?;
        let attempt = job.units.retry(lease.unit, &failure, now);
        let unit = match lease.unit {
            WorkUnit::Partition(no) => {
                job.recopy_if_rewritten(no, &failure);
                unit_name(Some(no), None)
            }
            WorkUnit::Task(no) => {
                let kind = &job.units[no].kind;
                if kind.moves_target() {
                    attempts_max = FOLLOW_ATTEMPTS_MAX;
                }
                if let TaskKind::Join(join) = kind {
                    reload = Some(join.job);
                }
                unit_name(None, Some(no))
            }
        };
        let kind = EventKind::Retry {
            unit,
            epoch: lease.epoch,
            attempt,
            failure: failure.clone(),
        };
        self.log(Some(lease.job), kind);
        // If the holder of the newest lease is fenced, the fence row has an epoch that this cluster
        // never issued, so it was modified externally. Unlimited retries would hide that.
        let mut stop = match class {
            ErrorClass::Permanent => true,
            ErrorClass::Transient | ErrorClass::Fenced => attempt >= attempts_max,
        };
        if let Some(worker) = holder {
            stop |= self
                .job_mut(lease.job)?
                .lose_holder(worker, lease.unit, &failure);
        }
        let is_fatal = stop
            && !self.sync_conflicting_copy(lease, &failure)
            && !self.suspend_failed_table(lease, &failure)
            && !self.replace_failed_task(lease, class, &failure);
        match reload {
            _ if !is_fatal => {}
            Some(reload) => self.abort_table_swap(lease.job, reload, failure),
            None => self.fail_in_unit(lease, failure),
        }
        Ok(Applied::Done)
    }

    /// Makes a leased work unit available again, and returns its name.
    pub(crate) fn return_unit(&mut self, lease: Lease) -> Result<String, Rejected> {
        let now = self.now;
        let units = &mut self.job_mut(lease.job)?.units;
        units.check_lease(lease)?;
        units.release(lease.unit, now);
        Ok(lease.unit.to_string())
    }

    pub(crate) fn release(&mut self, lease: Lease) -> Result<Applied, Rejected> {
        let unit = self.return_unit(lease)?;
        self.log(
            Some(lease.job),
            EventKind::Released {
                unit,
                epoch: lease.epoch,
            },
        );
        Ok(Applied::Done)
    }

    /// Returns the job and partition of a lease, or rejects the lease if it is stale.
    fn check_partition_lease(&mut self, lease: Lease) -> Result<(&mut Job, PartitionNo), Rejected> {
        let WorkUnit::Partition(no) = lease.unit else {
            return Err(Rejected::UnknownUnit(lease.unit.to_string()));
        };
        let job = self.job_mut(lease.job)?;
        job.units.check_lease(lease)?;
        Ok((job, no))
    }

    pub(crate) fn check_worker_available(&self, worker: WorkerId) -> Result<(), Rejected> {
        match self.workers.get(&worker) {
            None => Err(Rejected::UnknownWorker(worker)),
            Some(record) if record.draining => {
                Err(Rejected::WrongState(format!("worker {worker} is draining")))
            }
            Some(_) => Ok(()),
        }
    }
}

/// Rejects new work unless the job is running and in `phase`.
pub(crate) fn check_job_running(job: &Job, phase: Phase) -> Result<(), Rejected> {
    if job.phase() != phase || job.ending().is_some() || job.intent != Intent::Run {
        return Err(Rejected::WrongState(format!(
            "the job is in {} with intent {:?}",
            job.phase(),
            job.intent
        )));
    }
    Ok(())
}
