//! The stored state of a partition and its two-phase commit stages.

use serde::{Deserialize, Serialize};

use crate::record::SharedVec;
use common::base::id::{Millis, PartitionNo, TableNo, WorkerId};
use common::plan::LoadSummary;
use common::protocol::lease::Epoch;
use common::row::digest::Digest;

/// The state of a partition. Its table and key ranges are derived from the plan and are not stored.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "Packed", into = "Packed")]
pub struct Partition {
    /// The most recently issued epoch.
    pub epoch: Epoch,
    /// Number of consecutive failures.
    pub attempts: u16,
    /// The earliest time at which the partition may be assigned again.
    pub not_before: Millis,
    pub stage: PartitionStage,
}

impl Partition {
    /// Returns the digest of the partition's rows, or an empty digest until it is committed.
    pub fn digest(&self) -> Digest {
        match &self.stage {
            PartitionStage::Committed { loaded, .. } => loaded.digest,
            _ => Digest::default(),
        }
    }
}

/// The serialized form of a partition. It is a tuple rather than a map, because there may be
/// millions.
type Packed = (u32, u16, u64, PartitionStage);

impl From<Packed> for Partition {
    fn from((epoch, attempts, not_before, stage): Packed) -> Partition {
        Partition {
            epoch: Epoch(epoch),
            attempts,
            not_before: Millis(not_before),
            stage,
        }
    }
}

impl From<Partition> for Packed {
    fn from(partition: Partition) -> Packed {
        (
            partition.epoch.0,
            partition.attempts,
            partition.not_before.0,
            partition.stage,
        )
    }
}

/// A transaction that was decided as Commit but is not yet recorded as committed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DecidedTransaction {
    pub txn: Epoch,
    pub loaded: LoadSummary,
}

/// The two-phase commit stage of a partition.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum PartitionStage {
    /// Unassigned, after planning, a failure, a release or a lost worker. Ends with
    /// `AssignPartition`.
    #[serde(rename = "W")]
    #[default]
    Waiting,
    /// Assigned to a worker, which recovers, loads and prepares it. `decided` is an older
    /// transaction with a Commit decision. Ends with `RecordPrepared`, `RecordCommitted` or the
    /// loss of the worker.
    #[serde(rename = "L")]
    Leased {
        worker: WorkerId,
        decided: Option<DecidedTransaction>,
    },
    /// The current epoch's transaction is prepared on the target. Ends with `Decide`, or with
    /// reassignment if a transaction that was only held open is lost.
    #[serde(rename = "P")]
    Prepared {
        worker: Option<WorkerId>,
        loaded: LoadSummary,
    },
    /// The decision is Commit, and the owner, if any, is committing. Ends with `RecordCommitted`,
    /// or with reassignment to a worker that resolves the transaction.
    #[serde(rename = "D")]
    Committing {
        worker: Option<WorkerId>,
        decided: DecidedTransaction,
    },
    /// The transaction is committed and has its ledger row.
    #[serde(rename = "C")]
    Committed { txn: Epoch, loaded: LoadSummary },
    /// Copied in the transaction of partition `head`, and committed with it. `loaded` is this
    /// partition's part of the transaction that `head` prepared last.
    #[serde(rename = "G")]
    Grouped {
        head: PartitionNo,
        loaded: LoadSummary,
    },
}

impl PartitionStage {
    /// Returns the worker that currently holds the partition.
    pub fn worker(&self) -> Option<WorkerId> {
        match self {
            PartitionStage::Leased { worker, .. } => Some(*worker),
            PartitionStage::Prepared { worker, .. } | PartitionStage::Committing { worker, .. } => {
                *worker
            }
            PartitionStage::Waiting
            | PartitionStage::Committed { .. }
            | PartitionStage::Grouped { .. } => None,
        }
    }
}

/// A record that `partition` was split after its first `kept` buckets.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct PartitionSplit {
    pub partition: PartitionNo,
    pub kept: u32,
}

impl PartitionSplit {
    /// Moves the buckets that the partition gives up to a new partition at the end of `layout`.
    pub(super) fn apply(&self, layout: &mut SharedVec<(TableNo, u32, Vec<u32>)>) {
        let (table, class, buckets) = &mut layout[self.partition.0 as usize];
        let rest = (*table, *class, buckets.split_off(self.kept as usize));
        layout.push(rest);
    }
}
