//! Splits a partition before it starts. It keeps its first buckets, and the rest become a new
//! partition with the next free number. Nothing has been written for it yet, so only the replicated
//! state changes.
//!
//! A partition is split if it would take longer than [`LOAD_MS_MAX`] at the measured throughput,
//! since a rollback takes about as long as the load. It is also split if fewer partitions are
//! waiting than slots are free.

use super::two_phase_commit::check_job_running;
use crate::record::SharedVec;
use crate::state::units::partition_state::PartitionSplit;
use crate::state::{Applied, EventKind, Job, PartitionStage, Phase, Rejected, State};
use common::base::id::{JobId, PartitionNo, TableNo};
use common::base::limits::{LOAD_MS_MAX, PARTITIONS_MAX};
use common::protocol::lease::Epoch;

/// The table and bucket count of a partition that has not started.
#[derive(Clone, Copy, Debug)]
pub(crate) struct PartitionExtent {
    table: TableNo,
    buckets: u32,
}

impl PartitionExtent {
    pub(crate) fn remainder(self, kept: u32) -> PartitionExtent {
        PartitionExtent {
            buckets: self.buckets - kept,
            ..self
        }
    }
}

impl State {
    pub(crate) fn split_partition(
        &mut self,
        id: JobId,
        no: PartitionNo,
        kept: u32,
    ) -> Result<Applied, Rejected> {
        let job = self.job_mut(id)?;
        check_job_running(job, Phase::Copying)?;
        let partition = job
            .units
            .partition(no)
            .ok_or_else(|| Rejected::UnknownUnit(no.to_string()))?;
        let untouched = partition.epoch == Epoch(0) && partition.stage == PartitionStage::Waiting;
        let (table, _, buckets) = &job.units.index().layout[no.0 as usize];
        if !untouched || kept == 0 || kept as usize >= buckets.len() {
            return Err(Rejected::WrongState(format!(
                "partition {no} cannot be split after {kept} buckets"
            )));
        }
        job.totals[table.0 as usize].partitions += 1;
        let new = job.units.split_partition(PartitionSplit {
            partition: no,
            kept,
        });
        self.log(Some(id), EventKind::Cut { partition: no, new });
        Ok(Applied::Done)
    }
}

impl Job {
    /// Returns the table, class and buckets of every partition. The list is empty if the job copies
    /// no rows.
    pub(crate) fn partition_layout(&self) -> SharedVec<(TableNo, u32, Vec<u32>)> {
        self.units.split_layout(match &self.plan {
            Some(plan) if self.spec.copies() => plan.partitions().into_iter().collect(),
            _ => SharedVec::default(),
        })
    }

    /// Returns the extent of a partition that can still be split, or `None` if it has started.
    pub(crate) fn splittable_extent(&self, no: PartitionNo) -> Option<PartitionExtent> {
        if self.is_protected(self.units.table_of(no)?) {
            return None;
        }
        let (table, _, buckets) = self.units.index().layout.get(no.0 as usize)?;
        let buckets = buckets.len() as u32;
        let untouched = self.units.partition(no)?.epoch == Epoch(0);
        untouched.then_some(PartitionExtent {
            table: *table,
            buckets,
        })
    }

    /// Returns the number of buckets that a partition should keep, or `None` if it need not be
    /// split. `pace` is the throughput of one stream in bytes per second; `waiting` partitions
    /// share `free` slots.
    pub(crate) fn buckets_to_keep(
        &self,
        extent: PartitionExtent,
        pace: Option<u64>,
        (waiting, free): (u32, u32),
    ) -> Option<u32> {
        let count = u64::from(extent.buckets);
        if count < 2 || self.units.partitions().len() >= PARTITIONS_MAX as usize {
            return None;
        }
        let table = self.plan.as_ref()?.table(extent.table);
        let bytes = (table.source.bytes_estimate / u64::from(table.split.buckets())).max(1);
        let in_time = pace.map_or(count, |pace| {
            pace.saturating_mul(LOAD_MS_MAX) / 1_000 / bytes
        });
        // On a slow connection, a bucket that takes a second is worth a transaction of its own.
        let bytes_min = self.spec.split_bytes_min.min(pace.unwrap_or(u64::MAX));
        let worth_sharing = bytes >= bytes_min && waiting < free;
        let shared = if worth_sharing {
            // Each of the other waiting partitions takes one slot.
            count.div_ceil(u64::from(free + 1 - waiting))
        } else {
            count
        };
        let kept = in_time.min(shared).max(1);
        (kept < count).then_some(kept as u32)
    }
}
