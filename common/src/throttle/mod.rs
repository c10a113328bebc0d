//! Throttling: limits that keep a job from slowing other users of its databases.
//!
//! This module defines the user's settings. One worker per job measures the load, the leader
//! computes limits for the whole job, and every worker receives its share of them.

mod rate_and_duration_parsing;
mod reasons;
mod scheduled_limit_forecast;
mod time_windows;
mod validation;
mod work_assignment_limits;
mod worker_messages;

use std::collections::BTreeMap;
use std::fmt;

use serde::{Deserialize, Serialize};

pub use self::rate_and_duration_parsing::{
    MetricValue, format_bytes_rate, format_duration_ms, format_rows_rate, parse_bytes_rate,
    parse_rows_rate,
};
pub use self::reasons::{Kind, ThrottleReason, ThrottleRecord};
pub use self::scheduled_limit_forecast::{ScheduledLimit, estimate_remaining_ms, forecast_limits};
pub use self::time_windows::{TimeOfDay, TimeWindow, Weekdays, WeeklySchedule, is_time_zone};
pub use self::work_assignment_limits::{SchedulingLimits, ThrottleClass, throttle_class};
pub use self::worker_messages::{
    ConnectionDirective, ConnectionReport, FULL_SHARE, HeldShare, LatencyProbe, LoadMeasurements,
    MonitorAssignment, PollResult, SHARE_VALIDITY_MS, ThrottleCheck, ThrottleDirectives,
    ThrottleReport, WorkerAllowance,
};
use crate::schema::Engine;
use crate::spec::endpoint::Endpoint;

/// Maximum number of metrics and checks per job. Each is polled once per second.
const CHECKS_MAX: usize = 32;
/// Default time for which a load must stay critical before the job is paused.
const RECHECK_MS: u64 = 2_500;
const MIN_SPEED_PERCENT: u8 = 1;

/// The database, source or target, on which a metric is measured.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum MonitoredSide {
    Source,
    Target,
}

impl MonitoredSide {
    pub const ALL: [MonitoredSide; 2] = [MonitoredSide::Source, MonitoredSide::Target];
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
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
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

    /// Combines two rate limits, taking the lower row limit and the lower byte limit.
    pub fn and(self, other: RateLimit) -> RateLimit {
        let stricter = |one: Option<u64>, two: Option<u64>| one.into_iter().chain(two).min();
        RateLimit {
            rows: stricter(self.rows, other.rows),
            bytes: stricter(self.bytes, other.bytes),
        }
    }

    /// Returns `share` millionths of this rate limit.
    pub fn part(self, share: u32) -> RateLimit {
        let part =
            |total: u64| (u128::from(total) * u128::from(share) / u128::from(FULL_SHARE)) as u64;
        RateLimit {
            rows: self.rows.map(part),
            bytes: self.bytes.map(part),
        }
    }
}

impl fmt::Display for RateLimit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match (self.rows, self.bytes) {
            (None, None) => f.write_str("no limit"),
            (Some(rows), None) => {
                write!(
                    f,
                    "{} rows/s",
                    rate_and_duration_parsing::abbreviate_count(rows)
                )
            }
            (None, Some(bytes)) => f.write_str(&format_bytes_rate(bytes)),
            (Some(rows), Some(bytes)) => {
                write!(
                    f,
                    "{} rows/s and {}",
                    rate_and_duration_parsing::abbreviate_count(rows),
                    format_bytes_rate(bytes)
                )
            }
        }
    }
}

/// Limits on load metrics of the source and target servers, keyed by metric name or SQL query.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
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

    pub fn of(&self, end: MonitoredSide) -> &BTreeMap<String, MetricValue> {
        match end {
            MonitoredSide::Source => &self.source,
            MonitoredSide::Target => &self.target,
        }
    }

    /// Returns the side, name and limit of every metric.
    pub fn all(&self) -> impl Iterator<Item = (MonitoredSide, &str, MetricValue)> {
        let limits = |side: MonitoredSide| {
            { self.of(side).iter() }.map(move |(name, max)| (side, name.as_str(), *max))
        };
        MonitoredSide::ALL.into_iter().flat_map(limits)
    }
}

/// A replica of the source or target whose replication lag throttles the job.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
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
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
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

    /// Returns all metrics and checks that these settings require a worker to poll.
    pub fn subjects(&self) -> Vec<ThrottleCheck> {
        let loads = self.max_load.all().chain(self.critical_load.all());
        let loads = loads.map(|(end, name, _)| ThrottleCheck::Load {
            end,
            name: name.to_owned(),
        });
        let replicas = self.replicas.iter().map(|replica| ThrottleCheck::Lag {
            replica: replica.to_string(),
        });
        let http = self.http.iter().map(|_| ThrottleCheck::Http);
        let command = self.command.iter().map(|_| ThrottleCheck::Command);
        let mut all: Vec<ThrottleCheck> =
            loads.chain(replicas).chain(http).chain(command).collect();
        all.sort();
        all.dedup();
        all
    }

    /// Returns true if a load or replica lag limit is set. These limits slow the job gradually
    /// instead of pausing it.
    pub fn has_gradual_limits(&self) -> bool {
        !self.max_load.is_empty() || !self.replicas.is_empty()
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

pub fn is_file_database(url: &str) -> bool {
    Engine::of_url(url).is_some_and(|engine| engine.facts().is_file)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rate_shares_never_exceed_the_total() {
        let rate = RateLimit {
            rows: Some(10),
            bytes: None,
        };
        assert_eq!(rate.part(FULL_SHARE / 3).rows, Some(3));
        assert_eq!(rate.part(FULL_SHARE), rate);
        assert_eq!(
            rate.and(RateLimit {
                rows: Some(7),
                bytes: Some(9)
            })
            .to_string(),
            "7 rows/s and 9B/s"
        );
    }

    #[test]
    fn limits_stay_with_their_server_when_sides_swap() {
        let mut throttle = ThrottleSettings::default();
        let max = "60".parse::<MetricValue>().expect("a number");
        throttle
            .max_load
            .source
            .insert("Threads_running".to_owned(), max);
        throttle.replicas.push(Replica::Listed {
            end: MonitoredSide::Source,
            name: "r1".to_owned(),
        });
        throttle.exchange();
        let sides: Vec<MonitoredSide> = throttle.max_load.all().map(|(side, ..)| side).collect();
        assert_eq!(sides, [MonitoredSide::Target]);
        assert_eq!(throttle.replicas[0].to_string(), "target:r1");
    }
}
