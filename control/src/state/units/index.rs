//! In-memory indexes of a job's work units, so that a leader tick need not scan all of them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use rpds::RedBlackTreeSetSync;

use super::partition_state::{Partition, PartitionStage};
use super::task_state::{OpenTasks, Task, set_membership, set_shared_membership};
use crate::record::SharedVec;
use common::base::id::{Millis, PartitionNo, TableNo, TaskNo, WorkerId};

/// The table, class and buckets of each partition.
pub(crate) type PartitionLayout = SharedVec<(TableNo, u32, Vec<u32>)>;

/// The indexes are not stored, but rebuilt after a Raft snapshot is loaded.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct UnitIndex {
    pub layout: PartitionLayout,
    /// The scheduling rank of each table, largest first. This leaves small work for the end, and
    /// builds the largest table's key while others are copied.
    pub table_ranks: Arc<[u32]>,
    /// Waiting partitions and committing ones without an owner, ordered by earliest start time and
    /// then by table rank.
    pub waiting: RedBlackTreeSetSync<(Millis, u32, PartitionNo)>,
    pub prepared: BTreeSet<PartitionNo>,
    /// The (head, member) pairs of all groups that are not committed.
    pub group_members: RedBlackTreeSetSync<(PartitionNo, PartitionNo)>,
    pub tasks: OpenTasks,
    pub by_worker: BTreeMap<WorkerId, BTreeSet<PartitionNo>>,
    pub in_flight: u32,
    pub committed: u32,
}

impl UnitIndex {
    /// Returns the scheduling rank of a table. Work without a table ranks first.
    fn rank_of(&self, table: Option<TableNo>) -> u32 {
        let rank = table.and_then(|table| self.table_ranks.get(table.0 as usize));
        rank.copied().unwrap_or_default()
    }

    /// Adds a task to the index or removes it, according to its current stage.
    pub(super) fn update_task(&mut self, no: TaskNo, task: &Task, add: bool) {
        let rank = self.rank_of(task.kind.first_member().table());
        self.tasks.update(no, task, rank, add);
    }

    /// Adds a partition to the index or removes it, according to its current stage.
    pub(super) fn update_partition(&mut self, no: PartitionNo, partition: &Partition, add: bool) {
        let stage = &partition.stage;
        match stage {
            PartitionStage::Waiting | PartitionStage::Committing { worker: None, .. } => {
                let table = self.layout.get(no.0 as usize).map(|(table, _, _)| *table);
                let key = (partition.not_before, self.rank_of(table), no);
                set_shared_membership(&mut self.waiting, key, add);
            }
            PartitionStage::Grouped { head, .. } => {
                set_shared_membership(&mut self.group_members, (*head, no), add)
            }
            PartitionStage::Prepared { .. } => set_membership(&mut self.prepared, no, add),
            PartitionStage::Committed { .. } => {
                self.committed = if add {
                    self.committed + 1
                } else {
                    self.committed - 1
                };
            }
            PartitionStage::Leased { .. } | PartitionStage::Committing { .. } => {}
        }
        if let Some(worker) = stage.worker() {
            self.in_flight = if add {
                self.in_flight + 1
            } else {
                self.in_flight - 1
            };
            let set = self.by_worker.entry(worker).or_default();
            set_membership(set, no, add);
            if set.is_empty() {
                self.by_worker.remove(&worker);
            }
        }
    }
}
