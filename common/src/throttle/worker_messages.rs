//! Throttling messages that accompany the leader's directives and the workers' reports.
//!
//! Every message carries the complete current state, so losing one is harmless.

use std::collections::BTreeMap;
use std::fmt;

use serde::{Deserialize, Serialize};

use super::{MetricValue, MonitoredSide, RateLimit, Replica};
use crate::base::id::JobId;
use crate::schema::TableRef;
use crate::spec::endpoint::Endpoint;

/// Limits and monitoring assignments that the leader sends to a worker.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ThrottleDirectives {
    /// Limits for the jobs that are throttled on this worker.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub paces: Vec<WorkerAllowance>,
    /// Jobs whose databases this worker monitors on behalf of all workers.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub watches: Vec<MonitorAssignment>,
    /// The endpoints that have a connection budget.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub connections: Vec<ConnectionDirective>,
}

/// A worker's part in keeping one side of a job within its connection budget.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ConnectionDirective {
    pub job: JobId,
    pub side: MonitoredSide,
    pub endpoint: Endpoint,
    /// The interval at which this worker must count the free connections, or 0 for never.
    pub measure_interval_ms: u64,
    /// True if the worker should keep no idle connections to the endpoint.
    pub is_scarce: bool,
}

/// A worker's latest observations of the connections on one side of a job.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ConnectionReport {
    pub job: JobId,
    pub side: MonitoredSide,
    /// The number of measurements that this worker has made.
    pub measurements: u64,
    /// The free connections beyond the reserve for applications, or `None` if unknown.
    pub spare: Option<i64>,
    /// The number of work units that this worker released because the server was full.
    pub refusals: u64,
}

/// The rate limit and duty cycles that one worker must apply to one job.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct WorkerAllowance {
    pub job: JobId,
    /// Sequence number. Within a leader's term, it increases whenever `share` changes.
    pub no: u64,
    /// This worker's share of the job's rate limit, in millionths. `rate` is the resulting limit.
    pub share: u32,
    /// This worker's rate limit. It expires after `SHARE_VALIDITY_MS` unless the leader renews
    /// it.
    #[serde(default)]
    pub rate: RateLimit,
    /// Fraction of the time that a bulk work unit may run, in thousandths. 0 pauses the unit.
    pub open: u16,
    /// Fraction of the time that a CDC work unit may run, in thousandths.
    pub follow: u16,
}

/// The metrics, replicas and external checks that a worker must poll for one job.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MonitorAssignment {
    pub job: JobId,
    pub source: Endpoint,
    pub target: Endpoint,
    /// True if the worker must measure the latency of small reads on the source.
    #[serde(default)]
    pub probe: bool,
    /// The table that latency probes read. `None` until the job is planned.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub table: Option<TableRef>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub subjects: Vec<ThrottleCheck>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub replicas: Vec<Replica>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub http: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub command: Option<String>,
}

/// A metric or external check that is polled for throttling.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ThrottleCheck {
    /// A load metric of a server, or the result of a user-defined query.
    Load {
        end: MonitoredSide,
        name: String,
    },
    /// The replication lag of a replica, in seconds.
    Lag {
        replica: String,
    },
    Http,
    Command,
}

impl fmt::Display for ThrottleCheck {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            ThrottleCheck::Load { end, name } => write!(f, "{end}: {name}"),
            ThrottleCheck::Lag { replica } => write!(f, "replica {replica}"),
            ThrottleCheck::Http => f.write_str("the address in throttle.http"),
            ThrottleCheck::Command => f.write_str("the command in throttle.command"),
        }
    }
}

/// The result of polling one metric or external check.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum PollResult {
    Level(MetricValue),
    Yes,
    /// The check requests a pause. Contains the check's response.
    No(String),
    /// The poll failed or returned an unusable result. Contains the reason.
    None(String),
}

/// Throttle state and load measurements that a worker sends to the leader with each report.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ThrottleReport {
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub held: Vec<HeldShare>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub seen: Vec<LoadMeasurements>,
    /// Cumulative number of statements that this process has sent to each recently used server.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub servers: BTreeMap<String, u64>,
    /// Identifier of the worker's process. The workers of `sterna clone` share one process and
    /// report the same value.
    #[serde(default)]
    pub process: u64,
    /// `None` from a simulated worker, which opens no connections.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub connections: Option<Vec<ConnectionReport>>,
}

/// The rate share that a worker is currently using for one job.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct HeldShare {
    pub job: JobId,
    /// Term of the leader that granted the share. Together with [`WorkerAllowance::no`], it
    /// identifies the grant.
    pub term: u64,
    pub no: u64,
    /// Share of the job's rate limit in millionths, or 0 if the grant has expired.
    pub share: u32,
    /// True if the job's work units on this worker waited for the rate limit within the last
    /// second.
    #[serde(default)]
    pub full: bool,
}

/// The latest load measurements and check results for one job.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LoadMeasurements {
    pub job: JobId,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub answers: Vec<(ThrottleCheck, PollResult)>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub probe: Option<LatencyProbe>,
    /// Key of the source server in [`ThrottleReport::servers`]. Set while the source's read latency
    /// is being probed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub timed: Option<String>,
    /// A second key of the source server, if the target is on the same server under a different
    /// address.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub also: Option<String>,
}

/// Read latency and application throughput measured on the source over one short interval.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LatencyProbe {
    /// Identifier of this probe. It comes from a clock that can go back, so compare it only for
    /// equality.
    pub no: u64,
    /// Mean latency of the probe reads, in microseconds.
    pub read_us: u64,
    /// Statements per second that the server received from clients other than this worker.
    pub others: u64,
}

/// The entire rate limit, expressed as a share in millionths.
pub const FULL_SHARE: u32 = 1_000_000;
/// Time for which a worker may use its rate share after sending a report that the leader
/// acknowledged. After that the worker waits. This is longer than a leader election takes.
pub const SHARE_VALIDITY_MS: u64 = 5_000;
