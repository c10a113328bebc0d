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

use crate::base::id::{JobId, JobUid, PartitionNo, TaskNo};

/// The fencing token of a work unit. It increases by one with each assignment; 0 means never
/// assigned.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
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
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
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
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Lease {
    pub job: JobId,
    pub unit: WorkUnit,
    pub epoch: Epoch,
}

impl fmt::Display for Lease {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}/{}", self.job, self.unit, self.epoch)
    }
}

/// The id of the target transaction that loads a partition. It is recorded in the Raft log before
/// any row is written.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct TxnId {
    pub job: JobUid,
    pub partition: PartitionNo,
    pub epoch: Epoch,
}

impl fmt::Display for TxnId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "sterna/{}/{}/{}",
            self.job, self.partition.0, self.epoch.0
        )
    }
}

impl TxnId {
    /// Parses the `Display` form. Returns `None` for a transaction that Sterna did not create.
    pub fn parse(text: &str) -> Option<TxnId> {
        let mut parts = text.split('/');
        if parts.next()? != "sterna" {
            return None;
        }
        let job = JobUid::parse(parts.next()?)?;
        let partition = PartitionNo(parts.next()?.parse().ok()?);
        let epoch = Epoch(parts.next()?.parse().ok()?);
        parts.next().is_none().then_some(TxnId {
            job,
            partition,
            epoch,
        })
    }
}

/// The two-phase commit decision for a transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Decision {
    Commit,
    Abort,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn transaction_id_round_trips_and_foreign_ids_are_rejected() {
        let job = JobUid::parse("0123456789abcdef0123456789abcdef").expect("32 hex digits");
        let txn = TxnId {
            job,
            partition: PartitionNo(7),
            epoch: Epoch(3),
        };
        assert_eq!(TxnId::parse(&txn.to_string()), Some(txn.clone()));
        assert!(txn.to_string().len() <= 64, "an XA gtrid holds 64 bytes");
        for foreign in [
            "",
            "sterna",
            "sterna/xyz/1/2",
            "other/0/1/2",
            &format!("{txn}/4"),
        ] {
            assert_eq!(TxnId::parse(foreign), None, "{foreign}");
        }
    }
}
