//! What the leader tells workers of limits, beside their directives, and what they say of them, beside
//! their reports. Whole each time: nothing depends on a single message.

use std::collections::BTreeMap;
use std::fmt;

use serde::{Deserialize, Serialize};

use super::{End, Level, Rate, Replica};
use crate::endpoint::Endpoint;
use crate::id::JobId;
use crate::schema::TableRef;

/// Everything a worker is told.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Orders {
    /// Jobs that may not go at full speed here.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub paces: Vec<Pace>,
    /// Jobs whose databases this worker asks on behalf of all.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub watches: Vec<Watch>,
}

/// What one worker may do for one job.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Pace {
    pub job: JobId,
    /// Grows within a leader's term whenever `share` is another one.
    pub no: u64,
    /// Of the whole job's rate, in millionths: `rate` is that part.
    pub share: u32,
    /// None = no limit. Holds for a while only, see [`super::KEEP_MS`].
    #[serde(default)]
    pub rate: Rate,
    /// How much of its time a unit may work, in thousandths; 0 = wait.
    pub open: u16,
    /// The same for units that follow the source.
    pub follow: u16,
}

/// What to ask, and whom.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Watch {
    pub job: JobId,
    pub source: Endpoint,
    pub target: Endpoint,
    /// Time small reads at the source.
    #[serde(default)]
    pub probe: bool,
    /// What they read, once it is known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub table: Option<TableRef>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub subjects: Vec<Subject>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub replicas: Vec<Replica>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub http: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub command: Option<String>,
}

/// What is asked.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Subject {
    /// A figure of a server, or what a query gives.
    Load {
        end: End,
        name: String,
    },
    /// How far a replica is behind, in seconds.
    Lag {
        replica: String,
    },
    Http,
    Command,
}

impl fmt::Display for Subject {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Subject::Load { end, name } => write!(f, "{end}: {name}"),
            Subject::Lag { replica } => write!(f, "replica {replica}"),
            Subject::Http => f.write_str("the address in throttle.http"),
            Subject::Command => f.write_str("the command in throttle.command"),
        }
    }
}

/// What came of it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Answer {
    Level(Level),
    Yes,
    /// With what was said.
    No(String),
    /// Nobody answered, or not to the question; why.
    None(String),
}

/// Everything a worker says.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Obeyed {
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub held: Vec<Held>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub seen: Vec<Seen>,
    /// Statements this process has sent to each server that it has spoken to lately.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub servers: BTreeMap<String, u64>,
    /// Tells it from other processes: workers of `sterna clone` are in one, and say the same number.
    #[serde(default)]
    pub process: u64,
}

/// What a worker acts by.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Held {
    pub job: JobId,
    /// Term of the leader that said so, and [`Pace::no`].
    pub term: u64,
    pub no: u64,
    /// 0 where it was said too long ago to be acted by.
    pub share: u32,
    /// Its units waited for the rate within the last second.
    #[serde(default)]
    pub full: bool,
}

/// The newest answers of a job's databases.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Seen {
    pub job: JobId,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub answers: Vec<(Subject, Answer)>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub probe: Option<Probe>,
    /// The source's server, as [`Obeyed::servers`] calls it, while small reads are timed there.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub timed: Option<String>,
    /// That server's other name, where the job's target is reached by it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub also: Option<String>,
}

/// Small reads at the source over the last moments.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Probe {
    /// Another one for each: by a clock, which may be set back.
    pub no: u64,
    /// What one took on average, in microseconds.
    pub read_us: u64,
    /// Statements a second that the server had from others than this worker.
    pub others: u64,
}
