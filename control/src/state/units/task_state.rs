//! The stored state of a task, and an index of a job's unfinished tasks.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

use rpds::RedBlackTreeSetSync;
use serde::{Deserialize, Serialize};

use common::base::error_code::Failure;
use common::base::id::{Millis, TaskNo, WorkerId};
use common::protocol::lease::Epoch;
use common::protocol::task::TaskKind;
use common::throttle::{ThrottleClass, throttle_class};

/// A task with its lease and retry state.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Task {
    pub kind: TaskKind,
    pub epoch: Epoch,
    pub attempts: u16,
    pub stage: TaskStage,
    /// The time of the most recent assignment.
    #[serde(default)]
    pub assigned_at: Millis,
    /// The failure for which the task is being retried.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_failure: Option<Failure>,
}

/// The progress of a task, as recorded in the replicated state.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum TaskStage {
    Waiting {
        not_before: Millis,
    },
    Leased {
        worker: WorkerId,
    },
    Done,
    /// No longer needed, for example because the job is ending.
    Dropped,
}

/// A waiting task's place in the scheduling order: its table's rank, then its number.
pub(crate) type QueuePosition = (u32, TaskNo);

/// The properties of a task on which scheduling limits depend. A limit that holds back one task
/// holds back all tasks with the same demand.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct TaskDemand {
    class: ThrottleClass,
    connections: (u32, u32),
    is_reading: bool,
    reads_snapshot: bool,
}

/// An index of the unfinished tasks, so that a leader tick need not scan finished ones. A large
/// verification has one task per range.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct OpenTasks {
    /// Waiting tasks, ordered by table rank so that those of the largest tables come first.
    pub waiting: RedBlackTreeSetSync<QueuePosition>,
    /// The same tasks, in one queue per demand.
    by_demand: BTreeMap<TaskDemand, RedBlackTreeSetSync<QueuePosition>>,
    pub by_worker: BTreeMap<WorkerId, BTreeSet<TaskNo>>,
}

impl OpenTasks {
    /// Adds a task to the index or removes it, according to its current stage. `rank` is its
    /// table's scheduling rank.
    pub(crate) fn update(&mut self, no: TaskNo, task: &Task, rank: u32, add: bool) {
        match task.stage {
            TaskStage::Waiting { .. } => {
                set_shared_membership(&mut self.waiting, (rank, no), add);
                let demand = TaskDemand {
                    class: throttle_class(&task.kind),
                    connections: task.kind.connections(),
                    is_reading: task.kind.is_reading(),
                    reads_snapshot: task.kind.reads_snapshot(),
                };
                set_shared_membership(self.by_demand.entry(demand).or_default(), (rank, no), add);
                self.by_demand.retain(|_, queue| !queue.is_empty());
            }
            TaskStage::Leased { worker } => {
                let set = self.by_worker.entry(worker).or_default();
                set_membership(set, no, add);
                if set.is_empty() {
                    self.by_worker.remove(&worker);
                }
            }
            TaskStage::Done | TaskStage::Dropped => {}
        }
    }

    /// Returns the first waiting task of each demand that follows `after`.
    pub(crate) fn queue_heads(
        &self,
        after: Option<QueuePosition>,
    ) -> impl Iterator<Item = QueuePosition> + '_ {
        let start = after.map_or(Bound::Unbounded, Bound::Excluded);
        let queues = self.by_demand.values();
        queues.filter_map(move |queue| {
            queue
                .range::<QueuePosition, _>((start, Bound::Unbounded))
                .next()
                .copied()
        })
    }

    /// Returns the leased tasks, followed by the waiting ones.
    pub(crate) fn iter(&self) -> impl Iterator<Item = TaskNo> + '_ {
        let leased = self.by_worker.values().flatten();
        leased.chain(self.waiting.iter().map(|(_, no)| no)).copied()
    }
}

/// Inserts `one` into the set if `add` is true, and otherwise removes it.
pub(super) fn set_membership<T: Ord>(set: &mut BTreeSet<T>, one: T, add: bool) {
    if add {
        set.insert(one);
    } else {
        set.remove(&one);
    }
}

/// The same for a set that is too large to copy with every change of its job.
pub(super) fn set_shared_membership<T: Ord>(set: &mut RedBlackTreeSetSync<T>, one: T, add: bool) {
    if add {
        set.insert_mut(one);
    } else {
        set.remove_mut(&one);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tasks_with_the_same_demand_share_a_queue() {
        let task = |no: u32| Task {
            kind: if no < 99 {
                TaskKind::Objects
            } else {
                TaskKind::Release
            },
            epoch: Epoch(0),
            attempts: 0,
            stage: TaskStage::Waiting {
                not_before: Millis::default(),
            },
            assigned_at: Millis::default(),
            last_failure: None,
        };
        let mut open = OpenTasks::default();
        for no in 0..100 {
            open.update(TaskNo(no), &task(no), 0, true);
        }
        let heads = BTreeSet::from_iter(open.queue_heads(Some((0, TaskNo(4)))));
        assert_eq!(heads, BTreeSet::from([(0, TaskNo(5)), (0, TaskNo(99))]));
        for no in 0..100 {
            open.update(TaskNo(no), &task(no), 0, false);
        }
        assert_eq!(open, OpenTasks::default());
    }
}
