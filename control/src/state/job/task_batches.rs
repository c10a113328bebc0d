//! Merges the tasks of many small tables into batches, each of which needs only one lease, one
//! session and one fence registration.
//!
//! A batch has the same effect as its members. If it fails permanently, its members replace it, so
//! that errors are always handled and reported for a single table.

use std::collections::BTreeMap;

use crate::state::Job;
use common::base::error_code::{Code, Failure};
use common::base::id::TableNo;
use common::base::limits::{BATCH_TABLES_MAX, BATCH_TABLES_MIN, SMALL_TABLE_BYTES};
use common::protocol::task::{TaskKind, TaskResult};

/// Number of batches among which a step is divided if the size limits allow, to keep one worker's
/// slots busy.
const BATCHES_PER_STEP: usize = 4;

impl Job {
    /// Runs `add_tasks` and merges the small tables' tasks that it adds. This renumbers the new
    /// tasks, so `add_tasks` must not store their numbers.
    pub(crate) fn batched<T>(&mut self, add_tasks: impl FnOnce(&mut Job) -> T) -> T {
        let first = self.units.task_list().len();
        let result = add_tasks(self);
        let added = self
            .units
            .task_list()
            .range(first..self.units.task_list().len());
        let small = added.filter(|task| self.can_batch(&task.kind)).count();
        if small >= BATCH_TABLES_MIN {
            self.merge_tasks_from(first);
        }
        result
    }

    fn merge_tasks_from(&mut self, first: usize) {
        let mut by_name: BTreeMap<&str, Vec<TaskKind>> = BTreeMap::new();
        for kind in self.units.take_new_tasks(first) {
            if self.can_batch(&kind) {
                by_name.entry(kind.name()).or_default().push(kind);
            } else {
                self.units.add_task(kind);
            }
        }
        for members in by_name.values() {
            self.add_batches(members);
        }
    }

    /// Adds tasks of one kind in batches of about equal size.
    pub(super) fn add_batches(&mut self, members: &[TaskKind]) {
        let batches = (members.len() / BATCH_TABLES_MIN).clamp(1, BATCHES_PER_STEP);
        let size = members.len().div_ceil(batches).clamp(1, BATCH_TABLES_MAX);
        for batch in members.chunks(size) {
            self.units.add_task(match batch {
                [single] => single.clone(),
                _ => TaskKind::Batch(batch.to_vec()),
            });
        }
    }

    fn can_batch(&self, kind: &TaskKind) -> bool {
        let table = match kind {
            // In an archive, this task merges the table's files.
            TaskKind::Index { .. } if self.spec.target.is_archive() => None,
            // A table that was split is meant to be read in parallel.
            TaskKind::Verify { part: Some(_), .. }
            | TaskKind::Verify { cut: Some(_), .. }
            | TaskKind::Compare { part: Some(_), .. }
            | TaskKind::Compare { spec: Some(_), .. } => None,
            TaskKind::Examine { range, .. } => self
                .table_of_range(*range)
                .zip(self.kind.findings())
                .filter(|(table, found)| found.verdicts[table.0 as usize].ranges == 1)
                .map(|(table, _)| table),
            kind => kind.table(),
        };
        table.is_some_and(|table| self.is_small_table(table))
    }

    /// Returns whether a task for the table costs more in round trips than in work.
    pub(super) fn is_small_table(&self, table: TableNo) -> bool {
        self.plan.as_ref().is_some_and(|plan| {
            let copied = self.totals[table.0 as usize].bytes;
            plan.table(table).source.bytes_estimate.max(copied) < SMALL_TABLE_BYTES
        })
    }

    /// Applies the results of a batch in order, up to the first that fails the job.
    pub(super) fn apply_batch_results(
        &mut self,
        members: &[TaskKind],
        results: Vec<TaskResult>,
    ) -> Result<(), Failure> {
        for (member, result) in members.iter().zip(results) {
            // Earlier members have changed the job, so the command can no longer be rejected.
            self.apply_task_result(member, result)
                .map_err(|rejected| Failure::new(Code::Internal, rejected.to_string()))??;
        }
        Ok(())
    }
}
