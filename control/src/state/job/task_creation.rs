//! Creates the tasks of each phase (keys, foreign keys, objects, verification) and determines when
//! a phase's tasks are done.

use super::early_work::EarlyWork;
use crate::state::{Job, Phase};
use common::base::id::{PartitionNo, TableNo, TaskNo};
use common::base::limits::VERIFY_PARTS_MAX;
use common::cdc::Checkpoint;
use common::protocol::task::{PartitionRun, TargetRangeScan, TaskKind};
use common::row::digest::Digest;
use common::schema::{KeySample, ObjectStage};
use common::spec::job::{TargetMode, VerifyMode};

impl Job {
    /// Adds a task for each table except suspended ones, whose target rows are not consistent.
    pub(crate) fn add_for_tables(&mut self, kind: impl Fn(TableNo) -> TaskKind) {
        for table in (0..self.totals.len() as u32).map(TableNo) {
            if !self.tables.is_skipped(table) {
                self.units.add_task(kind(table));
            }
        }
    }

    pub(crate) fn add_source_rereads(&mut self) {
        for table in 0..self.totals.len() as u32 {
            self.add_table_verification(TableNo(table), true);
        }
    }

    /// Adds the tasks that read a table again. A large table is split, so that workers share it and
    /// a lost worker costs less.
    pub(crate) fn add_table_verification(&mut self, table: TableNo, at_source: bool) {
        if !at_source && self.has_final_read_back(table) {
            self.totals[table.0 as usize].verified = true;
            return;
        }
        if !at_source {
            self.verification.nulls.target.remove(&table);
        }
        let archived = { self.plan.iter() }.any(|plan| plan.target.archive.is_some());
        // An archive indexes its files by the partition that wrote them.
        let parts = if archived && !at_source {
            self.partition_runs(table)
        } else if !at_source && self.reads_back_by_pages(table) {
            Vec::new()
        } else {
            self.verification_parts(table, at_source)
        };
        self.totals[table.0 as usize].unread = parts.len().max(1) as u32;
        let verify = |expected, part, scan| TaskKind::Verify {
            table,
            at_source,
            expected,
            part,
            spec: None,
            cut: scan,
        };
        if parts.len() < 2 {
            let expected = self.totals[table.0 as usize].digest;
            let count = self.verification_task_count(table);
            // The plan may not know the keys of a table that the job did not create.
            let can_split = count > 1 && !at_source && !archived && self.spec.makes_tables();
            let scan = can_split.then(|| Box::new(TargetRangeScan::Wanted(count)));
            return self.units.add_task(verify(expected, None, scan));
        }
        for part in parts {
            let these = part.first.0 as usize..part.end.0 as usize;
            let digests = self.units.partitions().range(these);
            let expected =
                digests.fold(Digest::default(), |sum, partition| sum + partition.digest());
            self.units.add_task(verify(expected, Some(part), None));
        }
    }

    /// Page ranges need no index lookups, but a rewrite between two of them would look like a
    /// difference. Only an early read-back prefers them, because the final one follows a difference.
    fn reads_back_by_pages(&self, table: TableNo) -> bool {
        self.phase() == Phase::Copying
            && self.plan.iter().any(|plan| {
                plan.strategy.reads_back_by_pages && !plan.table(table).target.is_hypertable()
            })
    }

    /// Replaces a whole-table verification with one task per range between key bounds sampled on
    /// the target.
    pub(super) fn add_target_range_verification(&mut self, table: TableNo, found: &KeySample) {
        let totals = &mut self.totals[table.0 as usize];
        totals.unread = found.bounds.len() as u32 + 1;
        totals.read_back = Digest::default();
        let expected = totals.digest;
        for at in 0..=found.bounds.len() {
            let (key, range) = (found.key.clone(), found.bounds.range(at));
            self.units.add_task(TaskKind::Verify {
                table,
                at_source: false,
                expected,
                part: None,
                spec: None,
                cut: Some(Box::new(TargetRangeScan::Range { key, range })),
            });
        }
    }

    /// Returns the number of verification tasks that the table's size calls for.
    fn verification_task_count(&self, table: TableNo) -> u32 {
        let each = (self.spec.partition_bytes / 4).max(1);
        let count = self.totals[table.0 as usize].bytes.div_ceil(each);
        count.min(u64::from(VERIFY_PARTS_MAX)) as u32
    }

    /// Groups a table's partitions into runs for verification. Returns none if the partitions are
    /// not key ranges on the side being read.
    pub(crate) fn verification_parts(&self, table: TableNo, at_source: bool) -> Vec<PartitionRun> {
        let Some(plan) = &self.plan else {
            return Vec::new();
        };
        let altered = |checkpoint: &Checkpoint| checkpoint.altered.contains_key(&table);
        if self.cdc.checkpoint.as_ref().is_some_and(altered) {
            // The key bounds predate the table's alteration.
            return Vec::new();
        }
        if !at_source && !common::verify::planner::ranges_apply_to_target(plan, plan.table(table)) {
            return Vec::new();
        }
        self.partition_runs(table)
    }

    /// Divides a table's partitions into consecutive runs according to its size. Returns none if
    /// one task is enough.
    fn partition_runs(&self, table: TableNo) -> Vec<PartitionRun> {
        let (first, end) = self.units.planned_of(table);
        let partitions = end - first;
        let parts = self.verification_task_count(table).min(partitions);
        let edge = |part: u32| {
            let offset = u64::from(partitions) * u64::from(part) / u64::from(parts);
            PartitionNo(first + offset as u32)
        };
        let part = |at| PartitionRun {
            first: edge(at),
            end: edge(at + 1),
        };
        if parts < 2 {
            return Vec::new();
        }
        let mut all: Vec<PartitionRun> = (0..parts).map(part).collect();
        all.extend(
            self.units
                .split_off_partitions(table, partitions.div_ceil(parts)),
        );
        all
    }

    /// Returns whether the job verifies its result. The rows of other writers are in no digest, so it
    /// must either leave them out or compare the shared tables with a source database.
    pub(crate) fn is_verifiable(&self) -> bool {
        let compares = self
            .plan
            .iter()
            .any(|plan| plan.source.archive.is_none() && !plan.strategy.shared_tables.is_empty());
        self.spec.verify == VerifyMode::Full && (compares || self.identifies_copied_rows())
    }

    /// Returns whether the ownership of the table's target rows is unknown.
    pub(crate) fn shares_table(&self, table: TableNo) -> bool {
        self.plan
            .iter()
            .any(|plan| plan.is_shared(plan.table(table)))
    }

    /// Returns whether the job can tell its target rows from those that an append found there.
    pub(crate) fn identifies_copied_rows(&self) -> bool {
        match &self.plan {
            Some(plan) => plan.identifies_copied_rows(&self.spec),
            None => !self.spec.shares_tables(),
        }
    }

    /// Returns whether a table is created without its primary key, because the target loads faster
    /// that way. An archive only records keys in its schema.
    pub(crate) fn builds_key_after_rows(&self, table: TableNo) -> bool {
        self.plan.as_ref().is_some_and(|plan| {
            plan.target.engine.facts().keys.after_rows
                && plan.target.archive.is_none()
                && self.spec.target_mode != TargetMode::Append
                && !plan.table(table).target.primary_key.is_empty()
        })
    }

    /// Returns whether an archived table needs no index task, because it has no changes to merge
    /// and no auto-increment value to update.
    pub(crate) fn is_final_in_archive(&self, table: TableNo) -> bool {
        let archived = { self.plan.as_ref() }.filter(|plan| plan.target.archive.is_some());
        archived.is_some_and(|plan| {
            let mut columns = plan.table(table).target.columns.iter();
            let counts = self.is_followed() && columns.any(|column| column.auto_increment);
            let is_touched = |checkpoint: &Checkpoint| checkpoint.touched.contains(&table);
            !counts && !self.cdc.checkpoint.as_ref().is_some_and(is_touched)
        })
    }

    /// Adds the foreign key tasks, which require all unique keys. Returns false if there are none
    /// or they were already added.
    pub(super) fn add_foreign_keys(&mut self) -> bool {
        if self
            .units
            .live_tasks()
            .any(|task| matches!(task.kind.first_member(), TaskKind::ForeignKeys { .. }))
        {
            return false;
        }
        let plan = self.plan.clone().expect("indexing follows planning");
        // A reload's foreign keys are validated once its rows are at the same position as the other
        // tables.
        let later = self.spec.is_reload() && plan.target.engine.facts().keys.are_checked;
        let archived = plan.target.archive.is_some();
        if archived || self.spec.has_rows() || later || self.tables.has_skipped() {
            return false;
        }
        let (postponed, mut any) = (plan.tables_with_postponed_keys(), false);
        for (table, target) in (0u32..).map(TableNo).zip(&plan.tables) {
            if !target.target.foreign_keys.is_empty() && !postponed.contains(&table) {
                self.units.add_task(TaskKind::ForeignKeys { table });
                any = true;
            }
        }
        any
    }

    /// Adds the tasks for views, triggers and large objects, which come after the tables are final.
    /// Returns false if there are none or they were already added.
    pub(crate) fn add_objects(&mut self) -> bool {
        let plan = self.plan.as_ref().expect("indexing follows planning");
        let none = !self.spec.grants
            && plan.strategy.kept_owners.is_empty()
            && !self.spec.migrates_database_settings()
            && !self.spec.mirrors_schema()
            && !common::plan::objects::has_pending_objects(plan)
            && plan.translated_sequences().is_empty()
            && !{ plan.objects.iter() }.any(|object| object.stage == ObjectStage::AfterData);
        // In snapshot mode the large objects were copied with the rows.
        let large_objects = plan.copies_large_objects(&self.spec) && !plan.snapshot;
        let is_added =
            |kind: &TaskKind| kind.makes_objects() && (large_objects || *kind == TaskKind::Objects);
        if self.units.live_tasks().any(|task| is_added(&task.kind)) {
            return false;
        }
        if !none {
            self.units.add_task(TaskKind::Objects);
        }
        if large_objects {
            let last = !self.is_cutting_over();
            self.units.add_task(TaskKind::LargeObjects { last });
        }
        !none || large_objects
    }

    pub(crate) fn copies_large_objects(&self) -> bool {
        self.plan
            .iter()
            .any(|plan| plan.copies_large_objects(&self.spec))
    }

    pub(super) fn has_write_detection_task(&self) -> bool {
        self.units
            .live_tasks()
            .any(|task| matches!(task.kind, TaskKind::Settle { .. }))
    }

    /// Drops all tasks except finished range tasks, whose results stay valid.
    pub(crate) fn drop_tasks(&mut self) {
        self.units
            .drop_tasks_except(|kind| kind.first_member().range().is_some());
        self.copy.early = EarlyWork::default();
    }

    /// Returns whether all tasks are done and, in the Copying phase, all partitions are committed.
    pub(crate) fn step_is_done(&self) -> bool {
        let copying = self.phase() == Phase::Copying && self.ending().is_none();
        let committed = self.units.index().committed as usize == self.units.partitions().len();
        let is_background = |no: TaskNo| self.units[no].kind.is_background();
        (!copying || committed) && self.units.index().tasks.iter().all(is_background)
    }
}
