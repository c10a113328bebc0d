//! Reasons for which a job is throttled. Lasting reasons are recorded in the Raft log, so that a
//! new leader knows when they began.

use serde::{Deserialize, Serialize};

use super::worker_messages::{PollResult, ThrottleCheck};
use crate::base::id::Millis;

macro_rules! kinds {
    ($( $name:ident = $doc:literal; )*) => {
        /// The kind of limit that throttles a job.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
        #[serde(rename_all = "snake_case")]
        pub enum Kind { $( #[doc = $doc] $name, )* }
    };
}

// Listed in display order, most severe first.
kinds! {
    Window = "A weekly time window pauses the job.";
    Check = "The HTTP check or the command check requests a pause.";
    CriticalLoad = "`critical_load`.";
    ReplicaLag = "`max_replica_lag`.";
    MaxLoad = "`max_load`.";
    Unanswered = "A configured metric or check is unavailable.";
    Governor = "Automatic throttling detected an impact on the source.";
    MaxRate = "The `max_rate` of the job or of a time window.";
}

/// One reason for which a job is currently throttled.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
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

/// Throttle reasons as recorded in the Raft log, so that the event history shows why a job was
/// slow.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ThrottleRecord {
    pub reasons: Vec<ThrottleReason>,
    /// Time at which the reasons were recorded.
    pub noted_at: Millis,
}
