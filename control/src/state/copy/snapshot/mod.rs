//! The Copying phase of a job in snapshot mode.
//!
//! Invariant: when the phase ends, every committed partition was either read in the last snapshot
//! or has the same digest there. Reads go only to workers that hold the snapshot. When the last
//! holder is gone, the job takes a new snapshot and replaces the partitions that differ before it
//! copies anything else, so the target never holds conflicting rows of two snapshots.
//!
//! [`State::step_snapshots`] runs after every command and derives the next step from the state
//! alone.

mod holding_workers;
mod page_range_tables;
mod recopy_outdated_partitions;
mod rewrite_partitions;

use std::collections::BTreeSet;

use super::snapshot_state::SnapshotStep;
use crate::state::{CopyConsistency, Job, Phase, State};
use common::base::error_code::{Code, Failure};
use common::base::id::{Millis, PartitionNo, TableNo, TaskNo};
use common::base::limits;
use common::protocol::snapshot_task::{SnapshotResult, SnapshotTask, SourceActivity};
use common::protocol::task::{TaskKind, TaskResult};

impl State {
    /// Advances every job that is copying from a snapshot.
    pub(crate) fn step_snapshots(&mut self) {
        let copying = self
            .jobs()
            .filter(|(_, job)| job.is_copying_snapshot() || job.is_copying_page_tables())
            .filter(|(_, job)| !job.awaits_source());
        for id in copying.map(|(id, _)| id).collect::<Vec<_>>() {
            self.update_holders(id);
            let now = self.now;
            let Some(job) = self.jobs.get_mut(&id) else {
                continue;
            };
            let released = if job.uses_snapshot() {
                job.step_snapshot(now).map(|()| false)
            } else {
                job.step_page_snapshot(now)
            };
            match released {
                // The Hold tasks may have been the last open tasks.
                Ok(true) => self.advance(id),
                Ok(false) => {}
                Err(failure) => self.fail(id, failure),
            }
        }
    }
}

impl Job {
    /// Whether the job reads a consistent snapshot instead of using CDC.
    pub(crate) fn uses_snapshot(&self) -> bool {
        self.plan.as_ref().is_some_and(|plan| plan.snapshot)
    }

    /// Whether reads are currently assigned only to workers that hold the job's snapshot.
    fn needs_holders(&self) -> bool {
        self.uses_snapshot() || self.is_copying_page_tables()
    }

    fn is_read_in_snapshot(&self, table: TableNo) -> bool {
        self.uses_snapshot() || self.copy.snapshot.page_tables.contains(&table)
    }

    fn partition_reads_snapshot(&self, no: PartitionNo) -> bool {
        self.units
            .table_of(no)
            .is_some_and(|table| self.is_read_in_snapshot(table))
    }

    pub(crate) fn is_copying_snapshot(&self) -> bool {
        self.phase() == Phase::Copying
            && self.uses_snapshot()
            && self.ending().is_none()
            && self.copy.consistency == CopyConsistency::Open
    }

    /// Returns whether partitions may be copied, which is false while the job has no source server,
    /// a snapshot is being taken or outdated rows are being replaced.
    pub(crate) fn allows_copying(&self) -> bool {
        !self.awaits_source()
            && (!self.needs_holders() || self.copy.snapshot.step == SnapshotStep::Copying)
    }

    /// Returns whether the table's copy may differ from its rows at the time of the snapshot.
    pub(crate) fn may_be_inconsistent(&self, table: TableNo) -> bool {
        self.copy.snapshot.unstable.contains(&table) || self.copy.snapshot.unproven.contains(&table)
    }

    /// Names the tables that may be inconsistent, for the job's status and a backup's manifest.
    pub(crate) fn inconsistency_notes(&self) -> Vec<String> {
        let Some(plan) = &self.plan else {
            return Vec::new();
        };
        let tables = self
            .copy
            .snapshot
            .unstable
            .union(&self.copy.snapshot.unproven);
        Vec::from_iter(tables.map(|no| {
            format!(
                "{}: may be inconsistent: the table may have changed during the copy in a way that the \
                 snapshot does not cover, as with a write to a non-transactional table",
                plan.table(*no).source.full_name()
            )
        }))
    }

    pub(crate) fn snapshot_ddl_baseline(&self) -> Option<String> {
        self.copy.snapshot.ddl_baseline.clone()
    }

    /// Whether any difference between the source's catalog and the plan arose after the snapshot.
    pub(crate) fn snapshot_has_planned_schema(&self) -> bool {
        self.copy.consistency == CopyConsistency::Snapshot && self.copy.snapshot.schema_as_planned()
    }

    fn add_snapshot_task(&mut self, task: SnapshotTask) {
        self.units.add_task(TaskKind::Snapshot(Box::new(task)));
    }

    fn begin_taking(&mut self) -> SnapshotStep {
        self.copy.snapshot.declined.clear();
        self.copy.snapshot.unproven.clear();
        self.copy.snapshot.ddl_baseline = None;
        let mut request = self.open_request(self.session_budget());
        request.mark = request.mark.or_else(|| self.copy.write_counters.clone());
        self.add_snapshot_task(SnapshotTask::Take(request));
        SnapshotStep::Taking
    }

    fn step_snapshot(&mut self, now: Millis) -> Result<(), Failure> {
        if self.copy.snapshot.step == SnapshotStep::Closed {
            self.copy.snapshot.step = self.begin_taking();
        }
        while self.is_snapshot_step_done() {
            self.copy.snapshot.step = match self.copy.snapshot.step {
                SnapshotStep::Closed | SnapshotStep::Taking | SnapshotStep::Probing => break,
                SnapshotStep::Importing => self.begin_rechecking(now),
                SnapshotStep::Rechecking => self.begin_discarding()?,
                SnapshotStep::Discarding => self.begin_copying(),
                SnapshotStep::Copying => self.begin_confirming(),
                SnapshotStep::Confirming => self.begin_probing(now)?,
            };
        }
        Ok(())
    }

    /// Returns whether the current step's tasks are done. It normally ignores the work on copied
    /// tables, which is slow and does not need the snapshot.
    fn is_snapshot_step_done(&self) -> bool {
        let step = self.copy.snapshot.step;
        let is_awaited = |no: TaskNo| match &self.units[no].kind {
            kind if self.is_early_work(kind) => {
                step == SnapshotStep::Rechecking
                    && (self.copy.snapshot.needs_recheck || !self.copy.snapshot.rewrites.is_empty())
            }
            kind => !matches!(kind.snapshot(), Some(SnapshotTask::Hold(_))),
        };
        let copied = step != SnapshotStep::Copying
            || self.units.committed() as usize == self.units.partitions().len();
        copied && !self.units.index().tasks.iter().any(is_awaited)
    }

    fn begin_copying(&mut self) -> SnapshotStep {
        self.copy.snapshot.outdated.clear();
        self.finish_rewrites();
        if self.copy.snapshot.counted.is_none() {
            let check_schema = self.copy.write_counters.is_none()
                || self.copy.write_counters != self.copy.snapshot.mark;
            self.add_snapshot_task(SnapshotTask::Count { check_schema });
        }
        if self.copies_large_objects() {
            self.units.add_task(TaskKind::LargeObjects { last: true });
        }
        SnapshotStep::Copying
    }

    fn begin_confirming(&mut self) -> SnapshotStep {
        let counts = self
            .copy
            .snapshot
            .counted
            .iter()
            .flat_map(|counted| &counted.tables);
        let uncovered = (0u32..)
            .map(TableNo)
            .zip(counts)
            .filter(|(_, count)| !count.in_snapshot);
        let uncovered: BTreeSet<TableNo> = uncovered.map(|(table, _)| table).collect();
        self.add_rechecks(|table| uncovered.contains(&table));
        SnapshotStep::Confirming
    }

    fn begin_probing(&mut self, now: Millis) -> Result<SnapshotStep, Failure> {
        let changed = std::mem::take(&mut self.copy.snapshot.changed);
        self.copy.snapshot.unstable = changed
            .iter()
            .filter_map(|no| self.units.table_of(*no))
            .collect();
        self.check_row_counts()?;
        self.close_snapshot();
        // A backup represents the time of its snapshot. Tables that the job did not create may not
        // allow a DELETE.
        let may_catch_up = !self.copy.snapshot.catching_up
            && self.spec.makes_tables()
            && !self.spec.target.is_archive();
        let watch_ms = (now.since(self.copy.snapshot.taken_at) / limits::SNAPSHOT_WATCH_DIVISOR)
            .clamp(limits::SNAPSHOT_WATCH_MS_MIN, limits::SNAPSHOT_WATCH_MS_MAX);
        self.add_snapshot_task(SnapshotTask::Probe {
            mark: self
                .copy
                .snapshot
                .mark
                .clone()
                .filter(|_| self.copy.snapshot.unstable.is_empty()),
            watch_ms: may_catch_up.then_some(watch_ms),
            schema_as_planned: self.copy.snapshot.schema_as_planned(),
        });
        Ok(SnapshotStep::Probing)
    }

    /// Compares the copied rows with the server's counts. Workers do so for tables with a row filter.
    fn check_row_counts(&mut self) -> Result<(), Failure> {
        let (Some(plan), Some(counted)) = (&self.plan, &self.copy.snapshot.counted) else {
            return Ok(());
        };
        let tables = plan.tables.iter().zip(&self.totals).zip(&counted.tables);
        for (no, ((table, totals), count)) in (0u32..).map(TableNo).zip(tables) {
            if table.has_filter() || totals.digest.rows == count.rows {
                continue;
            }
            if count.in_snapshot {
                let what = format!(
                    "table {}: {} rows were copied, but the source counts {} in the same snapshot",
                    table.source.full_name(),
                    totals.digest.rows,
                    count.rows
                );
                return Err(Failure::new(Code::RowCountMismatch, what));
            }
            self.copy.snapshot.unstable.insert(no);
        }
        Ok(())
    }

    /// Records the result of a snapshot task. Returns false, and changes nothing, if the result
    /// does not match the task.
    pub(crate) fn record_snapshot_result(
        &mut self,
        task: &SnapshotTask,
        result: &TaskResult,
    ) -> bool {
        use SnapshotResult as R;
        use SnapshotTask as T;
        match (task, result) {
            (T::Import(_), TaskResult::Snapshot(R::NotImported))
            | (T::Discard { .. }, TaskResult::Done) => {}
            (T::Count { .. }, TaskResult::Snapshot(R::Counted(counted))) => {
                self.copy.snapshot.counted = Some(counted.clone());
            }
            (T::Recheck { partition, .. }, TaskResult::Digested(found)) => {
                self.record_recheck(*partition, *found);
            }
            (T::Probe { .. }, TaskResult::Snapshot(R::Probed(activity))) => match activity {
                SourceActivity::Unchanged => self.copy.consistency = CopyConsistency::Unmoved,
                SourceActivity::Unknown => self.copy.consistency = CopyConsistency::Snapshot,
                // Take one more snapshot, to include late writes to a source that is now idle.
                SourceActivity::Idle => {
                    self.copy.snapshot.catching_up = true;
                    self.copy.snapshot.mark = None;
                    self.copy.snapshot.step = SnapshotStep::Closed;
                }
            },
            (T::Probe { .. }, TaskResult::Noted(names)) => {
                self.copy.consistency = CopyConsistency::Snapshot;
                let names = BTreeSet::from_iter(names);
                let tables = self.plan.iter().flat_map(|plan| &plan.tables);
                let named = (0u32..)
                    .zip(tables)
                    .filter(|(_, table)| names.contains(&table.source.full_name()));
                self.copy.snapshot.unproven = named.map(|(no, _)| TableNo(no)).collect();
            }
            _ => return false,
        }
        true
    }

    /// Fills in the task parameters that the Raft log does not store. `slots` is the slot count of
    /// the task's worker.
    pub(crate) fn complete_snapshot_task(&self, task: &mut SnapshotTask, slots: u32) {
        match task {
            SnapshotTask::Take(request) => request.sessions = request.sessions.min(slots),
            SnapshotTask::Recheck { partition, spec } => *spec = self.partition_spec(*partition),
            SnapshotTask::Discard { outdated, ranges } if outdated.key.is_some() => {
                let specs = outdated
                    .partitions
                    .iter()
                    .filter_map(|(no, _)| self.partition_spec(*no));
                *ranges = specs.flat_map(|spec| spec.ranges).collect();
            }
            _ => {}
        }
    }
}
