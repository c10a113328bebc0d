//! The job data for workers that `JobContext` cannot hold, because its fields are released. Both
//! are encoded in one JSON object.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::table_sync::SyncContext;
use crate::base::id::{JobUid, TableNo};
use crate::cdc::lineage::SourceOrigin;
use crate::cutover::retained_tables::RetainedTable;
use crate::plan::PartitionSpec;
use crate::schema::WriteCounters;
use crate::schema::inventory::Item;
use crate::spec::job::{Endpoint, JobSpecExtension};

/// Further job data. An older coordinator sends none, which yields the default.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct JobContextExtension {
    pub options: JobSpecExtension,
    /// The partitions that a new snapshot reads first. They change without a new revision.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub protected_partitions: Vec<PartitionSpec>,
    /// For the checks of a group's primary, the source and target of each member that has no change
    /// stream yet.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub starting_members: Vec<(Endpoint, Endpoint)>,
    /// In a split, the primary's shard. Workers must not cache it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub first_shard: Option<Box<Endpoint>>,
    pub rewrite_stage: RewriteStage,
    /// Set while a resync is starting, unless the user trusts the source. Workers must not cache it,
    /// because starting a resync does not change the job's revision.
    pub source_origin: Option<SourceOrigin>,
    /// The unfinished jobs that have this job's source and target swapped.
    pub opposite_jobs: Vec<JobUid>,
    /// The tables whose next reload has the safeguards of a resync. Workers must not cache them.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub unrepaired_tables: BTreeSet<TableNo>,
    /// Whether a cutover has reached its commit point. Workers must not cache it.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub has_switched: bool,
    /// For reverse replication, the job whose write block must be enabled on the target.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub blocking_job: Option<JobUid>,
    /// Whether the job has yet to adopt its target.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_adopting: bool,
    /// Whether the job is running toward its final verification. Workers must not cache it.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub awaits_verification: bool,
    /// The source's and the target's [horizon](crate::verify::changed_rows) of each table that was
    /// read back before the replay. Workers must not cache them.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub row_horizons: BTreeMap<TableNo, (WriteCounters, WriteCounters)>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub sync: Option<SyncContext>,
    /// The tables that CDC and syncs skip. Workers must not cache them.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub suspended_tables: BTreeSet<TableNo>,
    /// The tables that reverse replication excludes until they change. Workers must not cache them for
    /// the job that owns it.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub retained_tables: Vec<RetainedTable>,
    /// The DDL baseline that a holder of the snapshot has reported. Workers must not cache it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ddl_baseline: Option<String>,
    /// Notes on the tables that may be inconsistent. Workers must not cache them.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub inconsistency_notes: Vec<String>,
    /// The items that a backup omits. Workers must not cache them.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub omitted: Vec<Item>,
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
