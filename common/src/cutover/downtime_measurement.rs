//! The measurements that a worker reports for the estimate of the write downtime.

use serde::{Deserialize, Serialize};

use crate::base::id::TableNo;

/// The response times of one database, as a worker sees them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct ResponseTimes {
    /// The time to open and set up a session.
    pub session_us: u64,
    pub round_trip_us: u64,
}

/// What the checks of an attempt have measured for the job that replicates to the new side.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct DowntimeMeasurement {
    /// The number of the task that measured. The latest one counts.
    pub task: u32,
    pub old_side: ResponseTimes,
    pub new_side: ResponseTimes,
    /// The time to read the old side's sequence values.
    pub sequences_ms: u64,
    /// The time to mirror the active side's objects, if triggers make that part of the write stop.
    pub(super) mirroring_ms: u64,
    /// What the growth of the deferred tables since planning adds to their final sync.
    pub(super) sync_growth_ms: u64,
    /// The tables that have grown most since planning, with their growth in bytes.
    pub(super) grown_tables: Vec<(TableNo, u64)>,
}
