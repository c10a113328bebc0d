//! Throttling messages that accompany the leader's directives and the workers' reports.
//!
//! Every message carries the complete current state, so losing one is harmless.

use serde::{Deserialize, Serialize};

use super::{MetricValue, MonitoredSide};

/// A metric or external check that is polled for throttling.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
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

/// The result of polling one metric or external check.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum PollResult {
    Level(MetricValue),
    Yes,
    /// The check requests a pause. Contains the check's response.
    No(String),
    /// The poll failed or returned an unusable result. Contains the reason.
    None(String),
}
