//! A job's work units: its partitions and tasks, with their leases and retries.
//!
//! Other modules read the units, and change them only through the methods in `leases.rs`.

pub(super) mod index;
mod leases;
pub(super) mod partition_state;
pub(super) mod task_state;

use std::ops::Index;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use self::index::{PartitionLayout, UnitIndex};
use self::partition_state::{Partition, PartitionSplit, PartitionStage};
use self::task_state::{Task, TaskStage};
use crate::record::{SharedVec, record_fields};
use common::base::id::{PartitionNo, TableNo, TaskNo, WorkerId};
use common::protocol::lease::{Epoch, Lease, WorkUnit};
use common::protocol::task::{PartitionRun, TaskKind};

/// The work units of one job, numbered by their positions. A number is never used twice.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Units {
    partitions: SharedVec<Partition>,
    tasks: SharedVec<Task>,
    /// The partition splits, in the order in which they were made.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    splits: Vec<PartitionSplit>,
    redone: u64,
    #[serde(skip)]
    index: UnitIndex,
}

record_fields!(Units {
    whole: redone;
    nested: partitions, tasks, splits;
    derived: index;
});

impl Index<PartitionNo> for Units {
    type Output = Partition;

    fn index(&self, no: PartitionNo) -> &Partition {
        &self.partitions[no.0 as usize]
    }
}

impl Index<TaskNo> for Units {
    type Output = Task;

    fn index(&self, no: TaskNo) -> &Task {
        &self.tasks[no.0 as usize]
    }
}

impl Units {
    pub(crate) fn index(&self) -> &UnitIndex {
        &self.index
    }

    /// Returns the number of partitions that were copied again after a failure or a lost worker.
    pub fn redone(&self) -> u64 {
        self.redone
    }

    pub(crate) fn split_count(&self) -> usize {
        self.splits.len()
    }

    /// Returns all tasks in the order of their numbers, including the dropped ones.
    pub(crate) fn task_list(&self) -> &SharedVec<Task> {
        &self.tasks
    }

    pub fn partition(&self, no: PartitionNo) -> Option<&Partition> {
        self.partitions.get(no.0 as usize)
    }

    pub fn partitions(&self) -> &SharedVec<Partition> {
        &self.partitions
    }

    pub fn task(&self, no: TaskNo) -> Option<&Task> {
        self.tasks.get(no.0 as usize)
    }

    pub fn tasks(&self) -> impl Iterator<Item = (TaskNo, &Task)> {
        (0u32..).map(TaskNo).zip(self.tasks.iter())
    }

    pub fn committed(&self) -> u32 {
        self.index.committed
    }

    pub fn in_flight(&self) -> u32 {
        self.index.in_flight
    }

    /// Returns the table that a partition belongs to.
    pub fn table_of(&self, no: PartitionNo) -> Option<TableNo> {
        self.index
            .layout
            .get(no.0 as usize)
            .map(|(table, _, _)| *table)
    }

    /// Returns the partitions leased to `worker`, with their epochs.
    pub fn partitions_of_worker(
        &self,
        worker: WorkerId,
    ) -> impl Iterator<Item = (PartitionNo, Epoch)> + '_ {
        let held = self.index.by_worker.get(&worker).into_iter().flatten();
        held.map(|no| (*no, self.partitions[no.0 as usize].epoch))
    }

    /// Returns the tasks leased to `worker`, with their epochs.
    pub(crate) fn tasks_of_worker(
        &self,
        worker: WorkerId,
    ) -> impl Iterator<Item = (TaskNo, Epoch)> + '_ {
        let held = self.index.tasks.by_worker.get(&worker);
        let held = held.into_iter().flatten();
        held.map(|no| (*no, self.tasks[no.0 as usize].epoch))
    }

    /// The kinds of the tasks that occupy slots of `worker`.
    pub(crate) fn tasks_in_slots(&self, worker: WorkerId) -> impl Iterator<Item = &TaskKind> {
        let kinds = self
            .tasks_of_worker(worker)
            .map(|(no, _)| &self.tasks[no.0 as usize].kind);
        kinds.filter(|kind| kind.takes_slot())
    }

    /// Returns the unassigned tasks, those of the largest tables first.
    pub fn waiting_tasks(&self) -> impl Iterator<Item = (TaskNo, &Task)> {
        { self.index.tasks.waiting.iter() }.map(|(_, no)| (*no, &self.tasks[no.0 as usize]))
    }

    /// Returns the rank and number of the first eligible waiting task that follows `after`, and the
    /// task. An ineligible task hides the later ones with the same demand, which are not visited.
    pub(crate) fn next_waiting_task(
        &self,
        after: Option<(u32, TaskNo)>,
        is_eligible: impl Fn(TaskNo, &Task) -> bool,
    ) -> Option<(u32, TaskNo, &Task)> {
        let heads = self.index.tasks.queue_heads(after);
        let eligible = heads.filter(|(_, no)| is_eligible(*no, &self.tasks[no.0 as usize]));
        let (rank, no) = eligible.min()?;
        Some((rank, no, &self.tasks[no.0 as usize]))
    }

    /// Returns the task of a lease that is still current.
    pub fn leased_task(&self, lease: Lease) -> Option<&Task> {
        match lease.unit {
            WorkUnit::Task(no) => self.check_lease(lease).ok().and(self.task(no)),
            WorkUnit::Partition(_) => None,
        }
    }

    /// Returns the tasks that are leased to a worker.
    pub fn leased_tasks(&self) -> impl Iterator<Item = (TaskNo, &Task)> {
        { self.index.tasks.by_worker.values().flatten() }
            .map(|no| (*no, &self.tasks[no.0 as usize]))
    }

    pub(crate) fn live_tasks(&self) -> impl Iterator<Item = &Task> {
        self.tasks
            .iter()
            .filter(|task| task.stage != TaskStage::Dropped)
    }

    /// Returns the partitions that the transaction of `head` copies, in order, starting with `head`.
    pub fn group_of(&self, head: PartitionNo) -> Vec<PartitionNo> {
        let members = self
            .index
            .group_members
            .range((head, PartitionNo(0))..=(head, PartitionNo(u32::MAX)));
        std::iter::once(head)
            .chain(members.map(|(_, member)| *member))
            .collect()
    }

    /// Returns the half-open range of a table's partition numbers as planned, before any split.
    pub fn planned_of(&self, table: TableNo) -> (u32, u32) {
        let layout = &self.index.layout;
        let planned = layout.len() - self.splits.len();
        let before =
            |last: TableNo| layout.partition_point(planned, |(table, _, _)| *table < last) as u32;
        (before(table), before(TableNo(table.0 + 1)))
    }

    /// Returns the partitions split off from a table's planned ones, in consecutive runs of at most
    /// `run_max`.
    pub(crate) fn split_off_partitions(&self, table: TableNo, run_max: u32) -> Vec<PartitionRun> {
        let layout = &self.index.layout;
        let planned = layout.len() - self.splits.len();
        let mut runs: Vec<PartitionRun> = Vec::new();
        for no in (planned..layout.len()).filter(|no| layout[*no].0 == table) {
            let no = no as u32;
            match runs.last_mut() {
                Some(run) if run.end.0 == no && no - run.first.0 < run_max => run.end.0 += 1,
                _ => runs.push(PartitionRun {
                    first: PartitionNo(no),
                    end: PartitionNo(no + 1),
                }),
            }
        }
        runs
    }

    /// Rebuilds the index. `table_ranks` has the scheduling rank of each table.
    pub(crate) fn reindex(&mut self, layout: PartitionLayout, table_ranks: Arc<[u32]>) {
        let mut index = UnitIndex {
            layout,
            table_ranks,
            ..UnitIndex::default()
        };
        for (no, partition) in (0u32..).map(PartitionNo).zip(self.partitions.iter()) {
            index.update_partition(no, partition, true);
        }
        for (no, task) in self.tasks() {
            index.update_task(no, task, true);
        }
        self.index = index;
    }

    /// Returns whether these are the `old` units, with at most more splits, partitions and tasks.
    pub(crate) fn extends(&self, old: &Units) -> bool {
        self.splits.starts_with(&old.splits)
            && self.partitions.len() >= old.partitions.len()
            && self.tasks.len() >= old.tasks.len()
    }

    /// Updates the index after a change was merged into `old`, which these units must extend.
    pub(crate) fn update_index(&mut self, old: &Units) {
        for split in &self.splits[old.splits.len()..] {
            split.apply(&mut self.index.layout);
        }
        for no in self.partitions.unshared(&old.partitions, 0) {
            let (new, old) = (&self.partitions[no], old.partitions.get(no));
            let no = PartitionNo(no as u32);
            if old != Some(new) {
                old.inspect(|old| self.index.update_partition(no, old, false));
                self.index.update_partition(no, new, true);
            }
        }
        for no in self.tasks.unshared(&old.tasks, 0) {
            let (new, old) = (&self.tasks[no], old.tasks.get(no));
            let no = TaskNo(no as u32);
            if old != Some(new) {
                old.inspect(|old| self.index.update_task(no, old, false));
                self.index.update_task(no, new, true);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_largest_of_a_thousand_tables_comes_first() {
        let mut units = Units::default();
        units.reindex(PartitionLayout::default(), (0..1_000).rev().collect());
        for table in (0..1_000).map(TableNo) {
            units.add_task(TaskKind::Index { table });
        }
        let first = units.waiting_tasks().next();
        assert_eq!(first.map(|(no, _)| no), Some(TaskNo(999)));
    }
}
