//! Leases, epochs and transaction ids, which establish the ownership of work units.
//!
//! **Fencing rule.** Assigning a unit creates epoch e+1 and, in the same Raft log entry, aborts
//! every undecided transaction of an older epoch. Reports with an older epoch are then rejected
//! with `Rejected::StaleEpoch`. On the target, the new owner raises the fence row to e+1 before it
//! writes. The old owner updates that row `WHERE epoch = e` just before it prepares, and the update
//! must affect one row. Whichever runs first, only one owner can commit. Lease timeouts only decide
//! when a unit is reassigned; safety never depends on them.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::base::id::{JobId, PartitionNo, TaskNo};

/// The fencing token of a work unit. It increases by one with each assignment; 0 means never
/// assigned.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Epoch(pub u32);

impl Epoch {
    /// The epoch of the next assignment.
    pub fn next(self) -> Epoch {
        Epoch(
            self.0
                .checked_add(1)
                .expect("a unit is not assigned four billion times"),
        )
    }
}

impl fmt::Display for Epoch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "e{}", self.0)
    }
}

/// A work unit, which the leader leases to one worker at a time.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum WorkUnit {
    /// A partition of a table's rows, copied with two-phase commit.
    Partition(PartitionNo),
    /// A task, such as inspecting the schema, creating tables or building indexes.
    Task(TaskNo),
}

impl fmt::Display for WorkUnit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            WorkUnit::Partition(no) => no.fmt(f),
            WorkUnit::Task(no) => no.fmt(f),
        }
    }
}

/// The right to process a work unit. The epoch distinguishes successive owners; the replicated
/// state records which worker holds the lease.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Lease {
    pub job: JobId,
    pub unit: WorkUnit,
    pub epoch: Epoch,
}
