//! The job data that workers fetch from the leader.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use serde::{Deserialize, Serialize};

use super::table_sync::SyncContext;
use crate::base::id::{JobUid, PartitionNo, TableNo};
use crate::cdc::lineage::SourceOrigin;
use crate::cutover::retained_tables::RetainedTable;
use crate::engine::archive;
use crate::plan::{PartitionSpec, Plan};
use crate::schema::WriteCounters;
use crate::schema::inventory::Item;
use crate::schema::server_identity::JobServers;
use crate::spec::job::{Endpoint, JobSpec};

/// The job data that a worker needs. It is fetched once and cached by job UID and revision.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct JobContext {
    pub uid: JobUid,
    pub revision: u32,
    pub spec: JobSpec,
    /// The header of the plan, or `None` until planning ends.
    pub plan: Option<Plan>,
    /// The number of planned partitions of each table, in table order. Partitions split off later
    /// are numbered after all of these.
    pub partitions: Vec<u32>,
    /// The servers that every connection must reach. None before inspection and for jobs of older versions.
    pub servers: Option<JobServers>,
    /// The number of partitions, if all were committed when this context was fetched.
    pub committed_partitions: Option<u32>,
    /// The numbers of the child jobs of a restored job whose remains must be removed.
    pub abandoned_children: Vec<Range<u64>>,
    /// The partitions that a new snapshot reads first. They change without a new revision.
    pub protected_partitions: Vec<PartitionSpec>,
    /// For the checks of a group's primary, the source and target of each member that has no change
    /// stream yet.
    pub starting_members: Vec<(Endpoint, Endpoint)>,
    /// In a split, the primary's shard. Workers must not cache it.
    pub first_shard: Option<Box<Endpoint>>,
    pub rewrite_stage: RewriteStage,
    /// Set while a resync is starting, unless the user trusts the source. Workers must not cache it,
    /// because starting a resync does not change the job's revision.
    pub source_origin: Option<SourceOrigin>,
    /// The unfinished jobs that have this job's source and target swapped.
    pub opposite_jobs: Vec<JobUid>,
    /// The tables whose next reload has the safeguards of a resync. Workers must not cache them.
    pub unrepaired_tables: BTreeSet<TableNo>,
    /// Whether a cutover has reached its commit point. Workers must not cache it.
    pub has_switched: bool,
    /// For reverse replication, the job whose write block must be enabled on the target.
    pub blocking_job: Option<JobUid>,
    /// Whether the job has yet to adopt its target.
    pub is_adopting: bool,
    /// Whether the job is running toward its final verification. Workers must not cache it.
    pub awaits_verification: bool,
    /// The source's and the target's [horizon](crate::verify::changed_rows) of each table that was
    /// read back before the replay. Workers must not cache them.
    pub row_horizons: BTreeMap<TableNo, (WriteCounters, WriteCounters)>,
    pub sync: Option<SyncContext>,
    /// The tables that CDC and syncs skip. Workers must not cache them.
    pub suspended_tables: BTreeSet<TableNo>,
    /// The tables that reverse replication excludes until they change. Workers must not cache them for
    /// the job that owns it.
    pub retained_tables: Vec<RetainedTable>,
    /// The checksums that were reported with the snapshot. Workers must not cache them.
    pub ddl_baseline: Option<String>,
    /// Notes on the tables that may be inconsistent. Workers must not cache them.
    pub inconsistency_notes: Vec<String>,
    /// The items that a backup omits. Workers must not cache them.
    pub omitted: Vec<Item>,
    /// Whether the source has tables that the job does not select.
    pub has_excluded_tables: bool,
}

impl JobContext {
    /// Creates the context of a job that has no plan yet.
    pub fn new(uid: JobUid, spec: JobSpec) -> JobContext {
        JobContext {
            uid,
            spec,
            revision: Default::default(),
            plan: Default::default(),
            partitions: Default::default(),
            servers: Default::default(),
            committed_partitions: Default::default(),
            abandoned_children: Default::default(),
            protected_partitions: Default::default(),
            starting_members: Default::default(),
            first_shard: Default::default(),
            rewrite_stage: Default::default(),
            source_origin: Default::default(),
            opposite_jobs: Default::default(),
            unrepaired_tables: Default::default(),
            has_switched: Default::default(),
            blocking_job: Default::default(),
            is_adopting: Default::default(),
            awaits_verification: Default::default(),
            row_horizons: Default::default(),
            sync: Default::default(),
            suspended_tables: Default::default(),
            retained_tables: Default::default(),
            ddl_baseline: Default::default(),
            inconsistency_notes: Default::default(),
            omitted: Default::default(),
            has_excluded_tables: false,
        }
    }

    /// Adds the planned backup to archive URLs, so that all workers open the same backup.
    pub fn as_planned(mut self) -> JobContext {
        if let Some(plan) = &self.plan {
            let (source, target) = (&mut self.spec.source.url, &mut self.spec.target.url);
            *source = archive::to_planned_url(source, &plan.source);
            *target = archive::to_planned_url(target, &plan.target);
        }
        self
    }

    /// Returns the job in whose name the source retains its change log, for example in a
    /// replication slot.
    pub fn keeper(&self) -> &JobUid {
        self.spec.since().map_or(&self.uid, |since| &since.keeper)
    }

    /// Returns the table of a planned partition, or `None` for a partition that was split off
    /// later.
    pub fn table_of(&self, partition: PartitionNo) -> Option<TableNo> {
        let mut until = 0;
        let table = self.partitions.iter().position(|count| {
            until += count;
            partition.0 < until
        })?;
        Some(TableNo(table as u32))
    }
}

/// What the task for one part of a resync or repair does.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum RewriteStage {
    /// Return a `Batch` of `Examined`, followed by the result if the part needs no writes.
    #[default]
    Comparing,
    /// Write. If rows were saved, return a `Batch` of `Noted` and the result.
    Approved,
}
