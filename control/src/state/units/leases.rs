//! Every change of a work unit's stage, epoch and failure count.
//!
//! Invariants: a unit's epoch rises with each lease, and a commit decision survives the loss of its
//! lease.

use super::index::PartitionLayout;
use super::partition_state::PartitionSplit;
use super::task_state::OpenTasks;
use super::{Partition, PartitionStage, Task, TaskStage, Units};
use crate::state::Rejected;
use common::base::error_code::Failure;
use common::base::id::{Millis, PartitionNo, TaskNo, WorkerId};
use common::base::limits::FOLLOW_STEADY_MS;
use common::base::retry;
use common::protocol::lease::{Epoch, Lease, WorkUnit};
use common::protocol::task::{ResolveUnit, TaskKind};

impl Units {
    /// Rejects a lease that is stale.
    pub(crate) fn check_lease(&self, lease: Lease) -> Result<(), Rejected> {
        let found = match lease.unit {
            WorkUnit::Partition(no) => self
                .partition(no)
                .map(|partition| (partition.epoch, partition.stage.worker().is_some())),
            WorkUnit::Task(no) => self
                .task(no)
                .map(|task| (task.epoch, matches!(task.stage, TaskStage::Leased { .. }))),
        };
        match found {
            None => Err(Rejected::UnknownUnit(lease.unit.to_string())),
            Some((held, true)) if held == lease.epoch => Ok(()),
            Some((held, _)) => Err(Rejected::StaleEpoch {
                held,
                presented: lease.epoch,
            }),
        }
    }

    /// Ends the lease of a unit, which may be assigned again from `not_before` on.
    pub(crate) fn release(&mut self, unit: WorkUnit, not_before: Millis) {
        match unit {
            WorkUnit::Partition(no) => self.unassign_partition(no, not_before),
            WorkUnit::Task(no) => self.set_task_stage(no, TaskStage::Waiting { not_before }),
        }
    }

    /// Ends the lease of a failed unit, and delays its next attempt. Returns the number of its
    /// consecutive failures.
    pub(crate) fn retry(&mut self, unit: WorkUnit, failure: &Failure, now: Millis) -> u16 {
        self.record_last_failure(unit, Some(failure.clone()));
        let (attempts, number) = match unit {
            WorkUnit::Partition(no) => (&mut self.partitions[no.0 as usize].attempts, no.0),
            WorkUnit::Task(no) => {
                let task = &mut self.tasks[no.0 as usize];
                // Occasional failures of CDC over days must not stop the job.
                let has_run_steadily = matches!(task.kind, TaskKind::Follow { .. })
                    && now.since(task.assigned_at) >= FOLLOW_STEADY_MS;
                if has_run_steadily {
                    task.attempts = 0;
                }
                (&mut task.attempts, no.0)
            }
        };
        *attempts = attempts.saturating_add(1);
        let attempts = *attempts;
        self.release(unit, now.plus(retry::backoff_ms(attempts, number.into())));
        attempts
    }

    /// Sets the failure that status shows for a task. Partitions store none.
    pub(crate) fn record_last_failure(&mut self, unit: WorkUnit, failure: Option<Failure>) {
        if let WorkUnit::Task(no) = unit {
            self.tasks[no.0 as usize].last_failure = failure;
        }
    }

    pub(crate) fn add_task(&mut self, kind: TaskKind) {
        let no = TaskNo(self.tasks.len() as u32);
        let task = Task {
            kind,
            epoch: Epoch(0),
            attempts: 0,
            stage: TaskStage::Waiting {
                not_before: Millis(0),
            },
            assigned_at: Millis(0),
            last_failure: None,
        };
        self.index.update_task(no, &task, true);
        self.tasks.push(task);
    }

    /// Removes the tasks from number `first` on, none of which may have had a lease.
    pub(crate) fn take_new_tasks(&mut self, first: usize) -> Vec<TaskKind> {
        let mut kinds = Vec::new();
        for no in (first..self.tasks.len()).map(|no| TaskNo(no as u32)) {
            self.set_task_stage(no, TaskStage::Dropped);
            kinds.push(self[no].kind.clone());
        }
        self.tasks.truncate(first);
        kinds
    }

    /// Leases a task with a new epoch, which it returns.
    pub(crate) fn lease_task(&mut self, no: TaskNo, worker: WorkerId, now: Millis) -> Epoch {
        self.set_task_stage(no, TaskStage::Leased { worker });
        let task = &mut self.tasks[no.0 as usize];
        (task.epoch, task.assigned_at) = (task.epoch.next(), now);
        task.epoch
    }

    pub(crate) fn set_task_stage(&mut self, no: TaskNo, stage: TaskStage) {
        self.edit_task(no, |task| task.stage = stage);
    }

    /// Replaces the inputs of a task.
    pub(crate) fn set_task_kind(&mut self, no: TaskNo, kind: TaskKind) {
        self.edit_task(no, |task| task.kind = kind);
    }

    fn edit_task(&mut self, no: TaskNo, edit: impl FnOnce(&mut Task)) {
        let task = &mut self.tasks[no.0 as usize];
        self.index.update_task(no, task, false);
        edit(task);
        self.index.update_task(no, task, true);
    }

    /// Drops all unfinished tasks, and the finished ones that `is_kept` rejects.
    pub(crate) fn drop_tasks_except(&mut self, is_kept: impl Fn(&TaskKind) -> bool) {
        for task in self.tasks.iter_mut() {
            if task.stage != TaskStage::Done || !is_kept(&task.kind) {
                task.stage = TaskStage::Dropped;
            }
        }
        self.index.tasks = OpenTasks::default();
    }

    /// Drops the tasks that match, whether they have finished or not.
    pub(crate) fn drop_matching_tasks(&mut self, matches: impl Fn(&Task) -> bool) {
        let matching = self.tasks().filter(|(_, task)| matches(task));
        for no in Vec::from_iter(matching.map(|(no, _)| no)) {
            self.set_task_stage(no, TaskStage::Dropped);
        }
    }

    /// Gives the job `count` waiting partitions. The caller must rebuild the index.
    pub(crate) fn reset_partitions(&mut self, count: usize) {
        self.partitions = std::iter::repeat_n(Partition::default(), count).collect();
    }

    /// Applies the job's splits to the layout of its plan.
    pub(crate) fn split_layout(&self, mut planned: PartitionLayout) -> PartitionLayout {
        for split in &self.splits {
            split.apply(&mut planned);
        }
        planned
    }

    /// Splits a waiting partition, and returns the new one.
    pub(crate) fn split_partition(&mut self, split: PartitionSplit) -> PartitionNo {
        let new = PartitionNo(self.partitions.len() as u32);
        split.apply(&mut self.index.layout);
        self.splits.push(split);
        self.partitions.push(Partition::default());
        self.set_partition_stage(new, PartitionStage::Waiting, Millis(0));
        new
    }

    /// Leases a partition with a new epoch, which aborts every older transaction without a commit
    /// decision. Returns that epoch, and the previous one if this aborts its transaction.
    pub(crate) fn lease_partition(
        &mut self,
        no: PartitionNo,
        worker: WorkerId,
    ) -> Result<(Epoch, Option<Epoch>), Rejected> {
        let unknown = || Rejected::UnknownUnit(no.to_string());
        let partition = self.partition(no).ok_or_else(unknown)?;
        let before = partition.epoch;
        let (decided, aborted) = match &partition.stage {
            PartitionStage::Waiting => (None, (before > Epoch(0)).then_some(before)),
            PartitionStage::Committing {
                worker: None,
                decided,
            } => (Some(*decided), None),
            stage => {
                return Err(Rejected::WrongState(format!(
                    "partition {no} cannot be assigned: its stage is {stage:?}"
                )));
            }
        };
        self.raise_epoch(no, before.next());
        self.set_partition_stage(no, PartitionStage::Leased { worker, decided }, Millis(0));
        self.redone += u64::from(aborted.is_some());
        Ok((before.next(), aborted))
    }

    pub(crate) fn set_partition_stage(
        &mut self,
        no: PartitionNo,
        stage: PartitionStage,
        not_before: Millis,
    ) {
        let partition = &mut self.partitions[no.0 as usize];
        self.index.update_partition(no, partition, false);
        partition.stage = stage;
        partition.not_before = not_before;
        self.index.update_partition(no, partition, true);
    }

    /// Sets the epoch of a partition: its next one, or that of its group's head.
    pub(crate) fn raise_epoch(&mut self, no: PartitionNo, epoch: Epoch) {
        self.partitions[no.0 as usize].epoch = epoch;
    }

    pub(crate) fn forget_failures(&mut self, no: PartitionNo) {
        self.partitions[no.0 as usize].attempts = 0;
    }

    pub(crate) fn forget_all_failures(&mut self) {
        for partition in self.partitions.iter_mut() {
            partition.attempts = 0;
        }
    }

    /// Counts a committed partition whose rows were written again.
    pub(crate) fn count_rewrite(&mut self) {
        self.redone += 1;
    }

    /// Removes a partition's owner. Any commit decision is preserved.
    pub(crate) fn unassign_partition(&mut self, no: PartitionNo, not_before: Millis) {
        let stage = match self[no].stage {
            PartitionStage::Committing { decided, .. }
            | PartitionStage::Leased {
                decided: Some(decided),
                ..
            } => PartitionStage::Committing {
                worker: None,
                decided,
            },
            _ => PartitionStage::Waiting,
        };
        self.set_partition_stage(no, stage, not_before);
    }

    /// Revokes the partitions that were started but not committed, and gives them epochs that no
    /// worker holds.
    pub(crate) fn revoke_partitions(&mut self, now: Millis) -> Vec<ResolveUnit> {
        let mut units = Vec::new();
        for no in (0..self.partitions.len() as u32).map(PartitionNo) {
            let Partition { epoch, stage, .. } = &self[no];
            if *epoch == Epoch(0) || matches!(stage, PartitionStage::Committed { .. }) {
                continue;
            }
            let fence = epoch.next();
            self.unassign_partition(no, now);
            self.raise_epoch(no, fence);
            let decided = match &self[no].stage {
                PartitionStage::Committing { decided, .. } => Some(decided.txn),
                _ => None,
            };
            units.push(ResolveUnit {
                partition: no,
                fence,
                decided,
            });
        }
        units
    }

    /// Makes all later epochs and task numbers exceed the given ones and the current ones by `gap`.
    pub(crate) fn skip_numbers(&mut self, last_epoch: Epoch, last_task: Option<TaskNo>, gap: u32) {
        for partition in self.partitions.iter_mut() {
            // The members of a group use the epoch of its head.
            if !matches!(
                partition.stage,
                PartitionStage::Committed { .. } | PartitionStage::Grouped { .. }
            ) {
                partition.epoch = Epoch(partition.epoch.max(last_epoch).0.saturating_add(gap));
            }
        }
        let used = last_task.map_or(0, |no| no.0 as usize + 1);
        let count = used.max(self.tasks.len()) + gap as usize;
        for no in self.tasks.len()..count {
            self.add_task(TaskKind::Reconcile);
            self.set_task_stage(TaskNo(no as u32), TaskStage::Dropped);
        }
    }
}
