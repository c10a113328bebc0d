//! Reasons for which a job is throttled. Lasting reasons are recorded in the Raft log, so that a
//! new leader knows when they began.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::worker_messages::{PollResult, ThrottleCheck};
use crate::base::id::Millis;

macro_rules! kinds {
    ($( $name:ident = $text:literal, $doc:literal; )*) => {
        /// The kind of limit that throttles a job.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
        #[serde(rename_all = "snake_case")]
        pub enum Kind { $( #[doc = $doc] $name, )* }

        impl Kind {
            pub const ALL: &'static [Kind] = &[$(Kind::$name),*];

            /// Returns the value of the `reason` label in metrics.
            pub fn as_str(self) -> &'static str {
                match self { $(Kind::$name => $text),* }
            }
        }
    };
}

// Listed in display order, most severe first.
kinds! {
    Window = "window", "A weekly time window pauses the job.";
    Check = "check", "The HTTP check or the command check requests a pause.";
    CriticalLoad = "critical_load", "`critical_load`.";
    ReplicaLag = "replica_lag", "`max_replica_lag`.";
    MaxLoad = "max_load", "`max_load`.";
    Unanswered = "unanswered", "A configured metric or check is unavailable.";
    Governor = "governor", "Automatic throttling detected an impact on the source.";
    MaxRate = "max_rate", "The `max_rate` of the job or of a time window.";
}

impl Kind {
    /// Returns true for reasons that come and go frequently as the load varies.
    pub fn is_soft(self) -> bool {
        matches!(self, Kind::MaxLoad | Kind::Governor | Kind::MaxRate)
    }
}

impl fmt::Display for Kind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

/// One reason for which a job is currently throttled.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ThrottleReason {
    pub reason: Kind,
    /// Description with the measured value, such as `source: Threads_running is 61 (limit 60)`.
    pub what: String,
    pub since_ms: Millis,
    /// True if the job is paused rather than slowed.
    #[serde(default)]
    pub pauses: bool,
    /// The measurements that `what` describes. A new leader uses them until it receives new ones.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub measurements: Vec<(ThrottleCheck, PollResult)>,
}

impl ThrottleReason {
    /// Formats the reason and its duration for status output.
    pub fn told(&self, now: Millis) -> String {
        let time = now.since(self.since_ms) / 1_000;
        let time = match time {
            0..120 => format!("{time} s"),
            120..7_200 => format!("{} min", time / 60),
            _ => format!("{} h", time / 3_600),
        };
        format!("{}, for the last {time}", self.what)
    }
}

/// Throttle reasons as recorded in the Raft log, so that the event history shows why a job was
/// slow.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ThrottleRecord {
    pub reasons: Vec<ThrottleReason>,
    /// Time at which the reasons were recorded.
    pub noted_at: Millis,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn kind_labels_match_json_and_reasons_show_duration() {
        for kind in Kind::ALL {
            let json = serde_json::to_value(kind).expect("JSON");
            assert_eq!(json.as_str(), Some(kind.as_str()));
        }
        let reason = ThrottleReason {
            reason: Kind::MaxLoad,
            what: "source: Threads_running 61 of 60".to_owned(),
            since_ms: Millis(1_000),
            pauses: false,
            measurements: Vec::new(),
        };
        let expected = "source: Threads_running 61 of 60, for the last 12 s";
        assert_eq!(reason.told(Millis(13_400)), expected);
    }
}
