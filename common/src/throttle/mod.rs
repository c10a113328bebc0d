//! Throttling: limits that keep a job from slowing other users of its databases.
//!
//! This module defines the user's settings. One worker per job measures the load, the leader
//! computes limits for the whole job, and every worker receives its share of them.

mod ahead;
mod amount;
mod around;
mod control;
mod elsewhere;
mod gate;
mod governor;
mod harm;
mod note;
mod pressure;
mod problems;
mod share;
mod throttles;
mod valve;
mod week;
mod word;

use std::collections::BTreeMap;
use std::fmt;

use serde::{Deserialize, Serialize};

pub use self::ahead::{Ahead, ahead, time_left};
pub use self::amount::{
    Level, bytes_rate, parse_bytes_rate, parse_rows_rate, parse_time, rows_rate, time,
};
pub use self::gate::{Gate, Obeys, obeys};
pub use self::note::{Kind, Reason, Throttled};
pub use self::share::{KEEP_MS, Place, Shares, WHOLE};
pub use self::throttles::Throttles;
pub use self::week::{Clock, Days, Window, is_zone};
pub use self::word::{Answer, Held, Obeyed, Orders, Pace, Probe, Seen, Subject, Watch};
use crate::endpoint::Endpoint;
use crate::schema::Engine;

/// Maximum number of metrics and checks per job. Each is polled once per second.
const CHECKS_MAX: usize = 32;
/// Default time for which a load must stay critical before the job is paused.
const RECHECK_MS: u64 = 2_500;

/// The database, source or target, on which a metric is measured.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum End {
    Source,
    Target,
}

impl End {
    pub const ALL: [End; 2] = [End::Source, End::Target];
}

impl fmt::Display for End {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            End::Source => "source",
            End::Target => "target",
        })
    }
}

/// A limit on rows and on bytes of column data per second, for source and target alike. `None`
/// means unlimited.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Rate {
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rows: Option<u64>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub bytes: Option<u64>,
}

impl Rate {
    pub fn is_free(&self) -> bool {
        *self == Rate::default()
    }

    /// Combines two rate limits, taking the lower row limit and the lower byte limit.
    pub fn and(self, other: Rate) -> Rate {
        let stricter = |one: Option<u64>, two: Option<u64>| one.into_iter().chain(two).min();
        Rate {
            rows: stricter(self.rows, other.rows),
            bytes: stricter(self.bytes, other.bytes),
        }
    }

    /// Returns `share` millionths of this rate limit.
    pub fn part(self, share: u32) -> Rate {
        let part = |whole: u64| (u128::from(whole) * u128::from(share) / u128::from(WHOLE)) as u64;
        Rate {
            rows: self.rows.map(part),
            bytes: self.bytes.map(part),
        }
    }
}

impl fmt::Display for Rate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match (self.rows, self.bytes) {
            (None, None) => f.write_str("no limit"),
            (Some(rows), None) => write!(f, "{} rows/s", amount::short(rows)),
            (None, Some(bytes)) => f.write_str(&bytes_rate(bytes)),
            (Some(rows), Some(bytes)) => {
                write!(
                    f,
                    "{} rows/s and {}",
                    amount::short(rows),
                    bytes_rate(bytes)
                )
            }
        }
    }
}

/// Limits on load metrics of the source and target servers, keyed by metric name or SQL query.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Loads {
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub source: BTreeMap<String, Level>,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub target: BTreeMap<String, Level>,
}

impl Loads {
    fn is_empty(&self) -> bool {
        self.source.is_empty() && self.target.is_empty()
    }

    pub fn of(&self, end: End) -> &BTreeMap<String, Level> {
        match end {
            End::Source => &self.source,
            End::Target => &self.target,
        }
    }

    /// Returns the side, name and limit of every metric.
    pub fn all(&self) -> impl Iterator<Item = (End, &str, Level)> {
        let of =
            |end: End| { self.of(end).iter() }.map(move |(name, most)| (end, name.as_str(), *most));
        End::ALL.into_iter().flat_map(of)
    }
}

/// A replica of the source or target whose replication lag throttles the job.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Replica {
    /// A replica whose lag is queried by connecting to it directly.
    At(Endpoint),
    /// A physical or logical replica whose lag the source or target server reports under this name.
    Listed { end: End, name: String },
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
pub struct Throttle {
    #[serde(skip_serializing_if = "Rate::is_free")]
    pub max_rate: Rate,
    /// Load limits above which the job slows down.
    #[serde(skip_serializing_if = "Loads::is_empty")]
    pub max_load: Loads,
    /// Load limits at which the job pauses.
    #[serde(skip_serializing_if = "Loads::is_empty")]
    pub critical_load: Loads,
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
    /// Enables automatic throttling, which slows the job when read latency on the source rises.
    pub governor: bool,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub windows: Vec<Window>,
}

impl Default for Throttle {
    fn default() -> Throttle {
        Throttle {
            max_rate: Rate::default(),
            max_load: Loads::default(),
            critical_load: Loads::default(),
            recheck_ms: RECHECK_MS,
            max_replica_lag_ms: None,
            replicas: Vec::new(),
            http: None,
            command: None,
            governor: true,
            windows: Vec::new(),
        }
    }
}

impl Throttle {
    pub fn is_default(&self) -> bool {
        *self == Throttle::default()
    }

    /// Returns all metrics and checks that these settings require a worker to poll.
    pub fn subjects(&self) -> Vec<Subject> {
        let loads = self.max_load.all().chain(self.critical_load.all());
        let loads = loads.map(|(end, name, _)| Subject::Load {
            end,
            name: name.to_owned(),
        });
        let replicas = self.replicas.iter().map(|replica| Subject::Lag {
            replica: replica.to_string(),
        });
        let http = self.http.iter().map(|_| Subject::Http);
        let command = self.command.iter().map(|_| Subject::Command);
        let mut all: Vec<Subject> = loads.chain(replicas).chain(http).chain(command).collect();
        all.sort();
        all.dedup();
        all
    }

    /// Returns true if a load or replica lag limit is set. These limits slow the job gradually
    /// instead of pausing it.
    fn has_levels(&self) -> bool {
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
                    End::Source => End::Target,
                    End::Target => End::Source,
                };
            }
        }
    }
}

pub(crate) fn is_file(url: &str) -> bool {
    Engine::of_url(url).is_some_and(|engine| engine.facts().is_file)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_rate_in_parts_is_never_more_than_the_whole() {
        let rate = Rate {
            rows: Some(10),
            bytes: None,
        };
        assert_eq!(rate.part(WHOLE / 3).rows, Some(3));
        assert_eq!(rate.part(WHOLE), rate);
        assert_eq!(
            rate.and(Rate {
                rows: Some(7),
                bytes: Some(9)
            })
            .to_string(),
            "7 rows/s and 9B/s"
        );
    }

    #[test]
    fn limits_go_where_their_server_goes() {
        let mut throttle = Throttle::default();
        let most = "60".parse::<Level>().expect("a number");
        throttle
            .max_load
            .source
            .insert("Threads_running".to_owned(), most);
        throttle.replicas.push(Replica::Listed {
            end: End::Source,
            name: "r1".to_owned(),
        });
        throttle.exchange();
        let ends: Vec<End> = throttle.max_load.all().map(|(end, ..)| end).collect();
        assert_eq!(ends, [End::Target]);
        assert_eq!(throttle.replicas[0].to_string(), "target:r1");
    }
}
