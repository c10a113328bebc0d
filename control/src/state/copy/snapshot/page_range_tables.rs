//! The snapshot in which a job outside snapshot mode reads tables by page ranges.
//!
//! Invariant: when a table leaves `SnapshotState::page_tables` fully copied, all its partitions
//! show one snapshot. From then on the table is final, so a lost snapshot affects only the tables
//! that are partly copied. These tables are copied first, and the snapshot is closed after the last.

use crate::state::copy::snapshot_state::SnapshotStep;
use crate::state::{Job, Phase};
use common::base::error_code::{Code, Failure};
use common::base::id::{Millis, PartitionNo, TableNo, TaskNo};
use common::plan::page_ranges::PageSplit;
use common::protocol::snapshot_task::SnapshotTask;
use common::protocol::task::TaskKind;
use common::schema::RangeKind;

impl Job {
    /// Resets the snapshot when the job enters the Copying phase.
    pub(crate) fn restart_snapshot(&mut self) {
        self.copy.snapshot.restart();
        let Some(plan) = self.plan.as_ref().filter(|plan| !plan.snapshot) else {
            return;
        };
        for (no, (table, totals)) in (0u32..).zip(plan.tables.iter().zip(&self.totals)) {
            if table.split.needs_snapshot() && totals.committed < totals.partitions {
                self.copy.snapshot.page_tables.insert(TableNo(no));
            }
        }
        // A table that was dropped meanwhile cannot be locked.
        self.copy.snapshot.protected.clear();
        self.release_finished_tables();
    }

    pub(super) fn is_copying_page_tables(&self) -> bool {
        self.phase() == Phase::Copying
            && self.ending().is_none()
            && !self.copy.snapshot.page_tables.is_empty()
    }

    /// Returns the condition under which the table's page ranges are currently read.
    pub(crate) fn page_range_kind(&self, table: TableNo, split: &PageSplit) -> RangeKind {
        if self.is_read_in_snapshot(table) {
            RangeKind::SnapshotPages
        } else {
            split.file.map_or(RangeKind::Values, RangeKind::FilePages)
        }
    }

    /// If a partition failed because its table was rewritten, has the table copied again in a
    /// snapshot. A rewrite moves rows without logging them.
    pub(crate) fn recopy_if_rewritten(&mut self, no: PartitionNo, failure: &Failure) {
        let is_rewrite = failure.code == Code::SnapshotLost && failure.table.is_some();
        if let Some(table) = self.units.table_of(no).filter(|_| is_rewrite)
            && !self.is_read_in_snapshot(table)
        {
            self.copy.snapshot.page_tables.insert(table);
            self.copy.snapshot.needs_recheck = true;
            // An open snapshot may be older than the rewrite.
            self.close_snapshot();
        }
    }

    /// Takes the next steps, and returns whether the snapshot was closed after the last table.
    pub(super) fn step_page_snapshot(&mut self, now: Millis) -> Result<bool, Failure> {
        loop {
            self.release_finished_tables();
            if self.copy.snapshot.page_tables.is_empty() {
                self.close_snapshot();
                return Ok(true);
            }
            self.copy.snapshot.step = match self.copy.snapshot.step {
                SnapshotStep::Closed => self.begin_taking(),
                SnapshotStep::Copying => break,
                _ if self
                    .units
                    .index()
                    .tasks
                    .iter()
                    .any(|no| self.delays_page_reads(no)) =>
                {
                    break;
                }
                SnapshotStep::Importing => self.begin_rechecking(now),
                SnapshotStep::Rechecking => self.begin_discarding()?,
                SnapshotStep::Discarding => {
                    self.copy.snapshot.outdated.clear();
                    self.finish_rewrites();
                    SnapshotStep::Copying
                }
                SnapshotStep::Taking | SnapshotStep::Confirming | SnapshotStep::Probing => break,
            };
        }
        self.prioritize_retries(now);
        Ok(false)
    }

    fn delays_page_reads(&self, no: TaskNo) -> bool {
        match &self.units[no].kind {
            TaskKind::Snapshot(task) => !matches!(**task, SnapshotTask::Hold(_)),
            TaskKind::Key { table } => self.has_rewrites(*table),
            kind => matches!(kind, TaskKind::Resolve { .. } | TaskKind::Repair { .. }),
        }
    }

    /// Removes the tables that are fully copied or left to a reload, unless outdated rows are being
    /// found or replaced.
    fn release_finished_tables(&mut self) {
        let snapshot = &self.copy.snapshot;
        if snapshot.step == SnapshotStep::Rechecking
            || !snapshot.outdated.is_empty()
            || !snapshot.rewrites.is_empty()
        {
            return;
        }
        let mut finished = &snapshot.page_tables | &snapshot.protected;
        finished.retain(|table| {
            let totals = &self.totals[table.0 as usize];
            totals.committed >= totals.partitions || self.tables.is_skipped(*table)
        });
        for table in finished {
            self.copy.snapshot.page_tables.remove(&table);
            self.copy.snapshot.protected.remove(&table);
        }
    }

    /// Moves the due retries of these tables to the front of the queue. Retries normally come last,
    /// which would keep the snapshot open for the whole copy.
    fn prioritize_retries(&mut self, now: Millis) {
        let retries = self
            .units
            .index()
            .waiting
            .range((Millis(1), 0, PartitionNo(0))..);
        let due = retries.take_while(|(not_before, ..)| *not_before <= now);
        let due = due
            .map(|(.., no)| *no)
            .filter(|no| self.partition_reads_snapshot(*no));
        for no in due.collect::<Vec<_>>() {
            let stage = self.units[no].stage.clone();
            self.units.set_partition_stage(no, stage, Millis(0));
        }
    }
}
