//! Model of a source that receives writes. Transactions arrive at a constant rate until some time
//! after faults stop, and each changes one row of the second table.
//!
//! In some runs, one row of the first table changes without a change log entry, as with a dropped
//! table partition or a session with logging disabled.

use std::collections::{BTreeMap, BTreeSet};

use common::protocol::lease::Lease;
use common::schema::WriteCounters;

use super::source_servers::SourceServers;
use crate::source_incidents::FIRST_SEED;

/// Time of the last source transaction.
const LAST_WRITE_MS: u64 = 110_000;
const WRITE_INTERVAL_MS: u64 = 700;

/// The source's change log, in which transaction n has position n.
#[derive(Clone, Debug, Default)]
pub struct SourceLog {
    /// Whether the source retains its change log for the job.
    pub retained: bool,
    /// Whether servers fail over and lose their log. Only such runs model rows, in all tables.
    pub has_incidents: bool,
    /// Whether the job spools the log while it applies no changes.
    pub spools: bool,
    /// The positions of changes that CDC cannot apply, such as statements in a binlog.
    pub unusable: BTreeSet<u64>,
    pub servers: SourceServers,
    /// Time at which a row of the first partition changes without a change log entry.
    pub unlogged_write_at: Option<u64>,
    /// Whether the user has manually repaired the row on the target.
    pub repaired: bool,
    /// Time at which each lease checked directly on the source whether the first table had changed.
    /// A worker that was declared lost may check late.
    pub checked_at: BTreeMap<Lease, u64>,
}

impl SourceLog {
    pub fn from_seed(seed: u64, following: CdcMode) -> SourceLog {
        let hash = seed.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 20;
        let has_incidents = seed >= FIRST_SEED;
        let happens = following != CdcMode::Off && hash & 1 == 1 && !has_incidents;
        SourceLog {
            has_incidents,
            spools: has_incidents && hash & 1 == 1,
            unlogged_write_at: happens.then_some(hash / 2 % 30_000),
            ..SourceLog::default()
        }
    }

    /// Returns the source's write counter for the first table, which is independent of the change
    /// log.
    pub fn write_counter(&self, now: u64) -> WriteCounters {
        let moved = self.unlogged_write_at.is_some_and(|at| at <= now);
        WriteCounters(u8::from(moved).to_string())
    }

    /// Returns true if the unlogged write happened between `read_at` and `now` and has not been
    /// repaired on the target.
    pub fn is_stale(&self, read_at: Option<u64>, now: u64) -> bool {
        let since = |at: u64| at <= now && read_at.is_some_and(|read| read < at);
        !self.repaired && self.unlogged_write_at.is_some_and(since)
    }

    pub fn end_position(now: u64) -> u64 {
        1 + now.min(LAST_WRITE_MS) / WRITE_INTERVAL_MS
    }
}

/// The CDC mode of the simulated job.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CdcMode {
    Off,
    PointInTime,
    Live,
}

impl CdcMode {
    /// Derives the mode from the seed. Half of the seeds without incidents run without CDC.
    pub fn from_seed(seed: u64) -> CdcMode {
        match seed >> 3 & 3 {
            2 => CdcMode::PointInTime,
            3 => CdcMode::Live,
            _ if seed >= FIRST_SEED => CdcMode::Live,
            _ => CdcMode::Off,
        }
    }
}
