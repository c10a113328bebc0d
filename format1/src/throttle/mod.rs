//! Throttling: limits that keep a job from slowing other users of its databases.
//!
//! This module defines the user's settings. One worker per job measures the load, the leader
//! computes limits for the whole job, and every worker receives its share of them.

mod rate_and_duration_parsing;
mod reasons;
mod time_windows;
mod work_assignment_limits;
mod worker_messages;

use std::collections::BTreeMap;
use std::fmt;

use serde::{Deserialize, Serialize};

pub use self::rate_and_duration_parsing::{
    MetricValue, format_bytes_rate, format_duration_ms, format_rows_rate,
};
pub use self::reasons::{Kind, ThrottleReason, ThrottleRecord};
pub use self::time_windows::TimeWindow;
pub use self::work_assignment_limits::{ThrottleClass, throttle_class};
use crate::spec::endpoint::Endpoint;

/// Default time for which a load must stay critical before the job is paused.
const RECHECK_MS: u64 = 2_500;
const MIN_SPEED_PERCENT: u8 = 1;

/// The database, source or target, on which a metric is measured.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum MonitoredSide {
    Source,
    Target,
}

impl fmt::Display for MonitoredSide {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            MonitoredSide::Source => "source",
            MonitoredSide::Target => "target",
        })
    }
}

/// A limit on rows and on bytes of column data per second, for source and target alike. `None`
/// means unlimited.
#[derive(Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RateLimit {
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rows: Option<u64>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub bytes: Option<u64>,
}

impl RateLimit {
    pub fn is_free(&self) -> bool {
        *self == RateLimit::default()
    }
}

/// Limits on load metrics of the source and target servers, keyed by metric name or SQL query.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LoadLimits {
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub source: BTreeMap<String, MetricValue>,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub target: BTreeMap<String, MetricValue>,
}

impl LoadLimits {
    fn is_empty(&self) -> bool {
        self.source.is_empty() && self.target.is_empty()
    }
}

/// A replica of the source or target whose replication lag throttles the job.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Replica {
    /// A replica whose lag is queried by connecting to it directly.
    At(Endpoint),
    /// A physical or logical replica whose lag the source or target server reports under this name.
    Listed { end: MonitoredSide, name: String },
}

impl fmt::Display for Replica {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Replica::At(endpoint) => f.write_str(&endpoint.url),
            Replica::Listed { end, name } => write!(f, "{end}:{name}"),
        }
    }
}

/// The `[throttle]` and `[windows]` settings of a job. They can be changed while the job runs.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ThrottleSettings {
    #[serde(skip_serializing_if = "RateLimit::is_free")]
    pub max_rate: RateLimit,
    /// Load limits above which the job slows down.
    #[serde(skip_serializing_if = "LoadLimits::is_empty")]
    pub max_load: LoadLimits,
    /// Load limits at which the job pauses.
    #[serde(skip_serializing_if = "LoadLimits::is_empty")]
    pub critical_load: LoadLimits,
    pub recheck_ms: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub max_replica_lag_ms: Option<u64>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub replicas: Vec<Replica>,
    /// URL of an HTTP check. The job pauses while the response status is not 2xx.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub http: Option<String>,
    /// Command to run as a check. The job pauses while its exit status is not 0.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub command: Option<String>,
    /// Enables automatic throttling, which slows the job when it harms other sessions.
    pub governor: bool,
    /// The speed below which automatic throttling does not slow the job.
    #[serde(skip_serializing_if = "is_default_min_speed")]
    pub min_speed_percent: u8,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub windows: Vec<TimeWindow>,
}

fn is_default_min_speed(percent: &u8) -> bool {
    *percent == MIN_SPEED_PERCENT
}

impl Default for ThrottleSettings {
    fn default() -> ThrottleSettings {
        ThrottleSettings {
            max_rate: RateLimit::default(),
            max_load: LoadLimits::default(),
            critical_load: LoadLimits::default(),
            recheck_ms: RECHECK_MS,
            max_replica_lag_ms: None,
            replicas: Vec::new(),
            http: None,
            command: None,
            governor: true,
            min_speed_percent: MIN_SPEED_PERCENT,
            windows: Vec::new(),
        }
    }
}

impl ThrottleSettings {
    pub fn is_default(&self) -> bool {
        *self == ThrottleSettings::default()
    }

    /// Swaps the source and target limits, so that each server keeps its limits when replication is
    /// reversed.
    pub fn exchange(&mut self) {
        for loads in [&mut self.max_load, &mut self.critical_load] {
            std::mem::swap(&mut loads.source, &mut loads.target);
        }
        for replica in &mut self.replicas {
            if let Replica::Listed { end, .. } = replica {
                *end = match *end {
                    MonitoredSide::Source => MonitoredSide::Target,
                    MonitoredSide::Target => MonitoredSide::Source,
                };
            }
        }
    }
}
