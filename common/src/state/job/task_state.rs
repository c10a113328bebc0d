//! The stored state of a task, and an index of a job's unfinished tasks.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::base::error_code::Failure;
use crate::base::id::{Millis, TaskNo, WorkerId};
use crate::protocol::lease::Epoch;
use crate::protocol::task::TaskKind;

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

/// An index of the unfinished tasks, so that a leader tick need not scan finished ones. A large
/// verification has one task per range.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct OpenTasks {
    /// Waiting tasks, ordered by table rank so that those of the largest tables come first.
    pub waiting: BTreeSet<(u32, TaskNo)>,
    pub by_worker: BTreeMap<WorkerId, BTreeSet<TaskNo>>,
}

impl OpenTasks {
    /// Adds a task to the index or removes it, according to its current stage. `rank` is its
    /// table's scheduling rank.
    pub(crate) fn update(&mut self, no: TaskNo, task: &Task, rank: u32, add: bool) {
        match task.stage {
            TaskStage::Waiting { .. } => {
                set_membership(&mut self.waiting, (rank, no), add);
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
