//! Model of a source that receives writes. Transactions arrive at a constant rate until some time
//! after faults stop, and each changes one row of the second table.
//!
//! In some runs, one row of the first table changes without a change log entry, as with a dropped
//! table partition or a session with logging disabled.

use std::collections::BTreeMap;

use common::epoch::Lease;
use common::schema::SourceMark;

/// Time of the last source transaction.
const QUIET_AT_MS: u64 = 110_000;
const EVERY_MS: u64 = 700;

/// The source's change log, in which transaction n has position n.
#[derive(Clone, Debug, Default)]
pub struct Log {
    /// Whether the source retains its change log for the job.
    pub kept: bool,
    /// Time at which a row of the first partition changes without a change log entry.
    pub silent_at: Option<u64>,
    /// Whether the user has manually repaired the row on the target.
    pub mended: bool,
    /// Time at which each lease checked directly on the source whether the first table had changed.
    /// A worker that was declared lost may check late.
    pub asked: BTreeMap<Lease, u64>,
}

impl Log {
    pub fn of(seed: u64, following: Following) -> Log {
        let hash = seed.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 20;
        let happens = following != Following::Off && hash & 1 == 1;
        Log {
            silent_at: happens.then_some(hash / 2 % 30_000),
            ..Log::default()
        }
    }

    /// Returns the source's write counter for the first table, which is independent of the change
    /// log.
    pub fn mark(&self, now: u64) -> SourceMark {
        let moved = self.silent_at.is_some_and(|at| at <= now);
        SourceMark(u8::from(moved).to_string())
    }

    /// Returns true if the unlogged write happened between `read_at` and `now` and has not been
    /// repaired on the target.
    pub fn is_stale(&self, read_at: Option<u64>, now: u64) -> bool {
        let since = |at: u64| at <= now && read_at.is_some_and(|read| read < at);
        !self.mended && self.silent_at.is_some_and(since)
    }

    pub fn end(now: u64) -> u64 {
        1 + now.min(QUIET_AT_MS) / EVERY_MS
    }
}

/// The CDC mode of the simulated job.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Following {
    Off,
    PointInTime,
    Live,
}

impl Following {
    /// Derives the mode from the seed. Half of the seeds run without CDC.
    pub fn of(seed: u64) -> Following {
        match seed >> 3 & 3 {
            2 => Following::PointInTime,
            3 => Following::Live,
            _ => Following::Off,
        }
    }
}
