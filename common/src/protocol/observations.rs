//! What a worker measures or finds besides the progress of its work units.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::job_resources::Refusal;
use super::lease::Lease;
use super::server_capacity::ServerCapacity;
use crate::base::id::{JobId, JobUid};
use crate::cdc::table_counts::TableCounts;
use crate::cutover::downtime_measurement::DowntimeMeasurement;

/// The complete current observations of one worker. The leader keeps those of its latest report.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct WorkerObservations {
    /// The bytes of change log that each job of `logs_to_measure` retains, where known.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub retained_logs: Vec<(JobUid, u64)>,
    /// The last result for each endpoint that the worker is asked to measure, by URL.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub server_capacities: BTreeMap<String, ServerCapacity>,
    /// Why the worker's policy file cannot be loaded.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub policy_error: Option<String>,
    /// What the latest cutover checks have measured, by the UID of the replication job.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub downtimes: BTreeMap<String, DowntimeMeasurement>,
    /// The jobs for which the worker lacks a permission or resource.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub refused_jobs: BTreeMap<JobId, Refusal>,
    /// The progress of long index builds.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub index_builds: Vec<(Lease, IndexProgress)>,
    /// The warnings of reverse replication jobs about a shard's unreplicated tables and colliding keys.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub shard_warnings: Vec<(JobId, String)>,
    /// One page of the counts of each CDC task, oldest task first. The leader keeps earlier pages.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub table_counts: Vec<(JobId, TableCounts)>,
}

/// The progress of an index task, as the server reports it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct IndexProgress {
    pub stage: String,
    /// The finished work in thousandths, if the server measures it.
    pub permille: Option<u32>,
}

impl IndexProgress {
    pub fn new(stage: String, permille: Option<u32>) -> IndexProgress {
        IndexProgress {
            stage,
            permille: permille.map(|permille| permille.min(999)),
        }
    }
}
