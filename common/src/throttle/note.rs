//! Why a job is held back, in words with figures; and what the log keeps of it, so that a new leader
//! knows since when.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::word::{Answer, Subject};
use crate::id::Millis;

macro_rules! kinds {
    ($( $name:ident = $text:literal, $doc:literal; )*) => {
        /// What holds a job back.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
        #[serde(rename_all = "snake_case")]
        pub enum Kind { $( #[doc = $doc] $name, )* }

        impl Kind {
            pub const ALL: &'static [Kind] = &[$(Kind::$name),*];

            /// A label of metrics.
            pub fn as_str(self) -> &'static str {
                match self { $(Kind::$name => $text),* }
            }
        }
    };
}

// In the order in which they are told.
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
    /// Comes and goes as others work.
    pub fn is_soft(self) -> bool {
        matches!(self, Kind::MaxLoad | Kind::Governor | Kind::MaxRate)
    }
}

impl fmt::Display for Kind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

/// One thing that holds a job back now.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Reason {
    pub reason: Kind,
    /// With figures: `source: Threads_running 61 of 60`.
    pub what: String,
    pub since_ms: Millis,
    /// Nothing is worked on, rather than less.
    #[serde(default)]
    pub pauses: bool,
    /// The measurements that `what` describes. A new leader uses them until it receives new ones.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub measurements: Vec<(Subject, Answer)>,
}

impl Reason {
    /// For a line that people read.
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

/// What the log knows of it: who reads the events learns why a job was slow.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Throttled {
    pub reasons: Vec<Reason>,
    /// When this was written down.
    pub noted_at: Millis,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn kinds_are_written_alike_everywhere() {
        for kind in Kind::ALL {
            let json = serde_json::to_value(kind).expect("JSON");
            assert_eq!(json.as_str(), Some(kind.as_str()));
        }
        let reason = Reason {
            reason: Kind::MaxLoad,
            what: "source: Threads_running 61 of 60".to_owned(),
            since_ms: Millis(1_000),
            pauses: false,
            measurements: Vec::new(),
        };
        let told = "source: Threads_running 61 of 60, since 12 s";
        assert_eq!(reason.told(Millis(13_400)), told);
    }
}
