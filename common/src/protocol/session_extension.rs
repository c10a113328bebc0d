//! The data of a worker's session that the released reports and directives cannot hold.
//!
//! Each extension shares one JSON object with the throttling message of its direction, so its keys
//! must differ from that message's. An older process ignores the keys and sends none, which yields
//! the default. Every message carries the complete current state.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::job_resources::{JobResources, Refusal};
use super::lease::Lease;
use super::server_capacity::{ServerCapacity, ServerSharing};
use crate::base::id::{JobId, JobUid};
use crate::cdc::table_counts::TableCounts;
use crate::cutover::downtime_measurement::DowntimeMeasurement;
use crate::spec::job::Endpoint;

/// Further data that a worker sends to the leader with each report.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ReportExtension {
    /// False for an older worker, which would run the member of a group as an independent job.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub supports_groups: bool,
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

/// Further data that the leader sends to a worker with its directives.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct DirectivesExtension {
    /// What each active job needs on a worker.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub job_resources: BTreeMap<JobId, JobResources>,
    /// The failed jobs whose retained change log the worker must measure, with their sources.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub logs_to_measure: Vec<(JobUid, Endpoint)>,
    /// The endpoints whose servers several migrations use, by URL.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub shared_servers: BTreeMap<String, ServerSharing>,
    /// The jobs in a cutover that does not wait for their checkpoints yet.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub deferred_checkpoints: BTreeSet<JobId>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub coordinators: Option<ClusterMembers>,
}

/// The coordinators of a cluster, according to one of them.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ClusterMembers {
    /// The id of the cluster. Empty if the coordinator has not joined one.
    pub cluster: String,
    /// Increases with each change of the membership. 0 without addresses.
    pub revision: u64,
    /// Empty if the coordinator knows no leader, as after its removal, because its state may then be
    /// out of date.
    pub addresses: Vec<String>,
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
