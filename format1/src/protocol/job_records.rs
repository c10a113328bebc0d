//! What the databases record about a job. After a restore, these records can be newer than the cluster's state.

use serde::{Deserialize, Serialize};

use super::lease::Epoch;
use crate::base::id::{PartitionNo, TaskNo};
use crate::cutover::Side;
use crate::plan::LoadSummary;

/// A summary of a job's fence, ledger, prepared transactions and write blocks.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct JobRecords {
    /// Whether the target has a fence row of the job. A job removes them when it completes or is cancelled.
    pub has_fence: bool,
    /// The highest partition number in use.
    pub last_partition: Option<PartitionNo>,
    /// The highest epoch of any partition.
    pub last_epoch: Epoch,
    /// The highest task number in a fence row or write block.
    pub last_task: Option<TaskNo>,
    /// The task that last owned the CDC fence.
    pub cdc_task: Option<TaskNo>,
    pub ledger: Vec<CommittedPartition>,
    pub write_blocks: Vec<WriteBlockState>,
}

/// One row of the ledger.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CommittedPartition {
    pub partition: PartitionNo,
    pub epoch: Epoch,
    pub loaded: LoadSummary,
}

/// A write block that a cutover of the job has installed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct WriteBlockState {
    pub side: Side,
    pub is_enabled: bool,
}

impl JobRecords {
    /// Returns whether the write block of `side` is enabled, or `None` if it has none.
    pub fn is_blocked(&self, side: Side) -> Option<bool> {
        let block = self.write_blocks.iter().find(|block| block.side == side);
        block.map(|block| block.is_enabled)
    }
}
