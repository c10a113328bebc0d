//! The state of verification, repair and assessment jobs: one task per key range, and what the tasks
//! find.

use std::collections::BTreeSet;

use crate::state::{Job, Stage, State, Task, TaskStage};
use common::assessment::scan_result::ViolatingRows;
use common::assessment::scan_result::merge_problems;
use common::base::id::{JobId, PartitionNo, TableNo};
use common::base::limits::DIFFERENCES_PER_JOB;
use common::cdc::StaleCause;
use common::protocol::recovery_task::RewrittenRows;
use common::protocol::task::TaskKind;
use common::spec::job::JobPurpose;
use common::verify::{DifferingRange, RangeResult, RepairResult, TableRange, TableVerdict};

/// The sample rate, in thousandths, that selects every range.
const ALL_PERMILLE: u32 = 1_000;

impl State {
    /// Starts a planned verification or repair job. A repair that writes first creates its metadata
    /// tables.
    pub(crate) fn begin_range_job(&mut self, id: JobId) {
        let job = self
            .jobs
            .get_mut(&id)
            .expect("the caller checked that the job exists");
        job.units.reset_partitions(0);
        job.comparison_splits.clear();
        job.catalog = None;
        job.reindex();
        let tables = job.totals.len();
        job.verdicts = std::iter::repeat_n(TableVerdict::default(), tables).collect();
        for range in job.ranges() {
            if let Some(table) = job.table_of_range(range) {
                job.verdicts[table.0 as usize].ranges += 1;
            }
        }
        let stage = match (&job.spec.purpose, job.only_reads()) {
            (JobPurpose::Repair(_), false) => Stage::Creating,
            (JobPurpose::Repair(_), true) => Stage::Repairing,
            _ => Stage::Verifying,
        };
        self.enter_stage(id, stage);
        self.advance(id);
    }
}

impl Job {
    /// Returns whether the job never writes to the target.
    pub(crate) fn only_reads(&self) -> bool {
        match &self.spec.purpose {
            JobPurpose::Migrate => false,
            JobPurpose::Verify(_) | JobPurpose::Assess => true,
            JobPurpose::Repair(options) => options.dry_run,
        }
    }

    /// Adds the next tasks that follow the comparison of rows. Returns false when all are done.
    pub(crate) fn add_final_checks(&mut self) -> bool {
        self.batched(Job::add_row_counts) || self.add_key_validation()
    }

    /// Adds the violations of the target's constraints, one result per table, to an assessment.
    pub(crate) fn record_constraint_scan(&mut self, tables: Vec<Vec<ViolatingRows>>) {
        for (verdict, violations) in self.verdicts.iter_mut().zip(tables) {
            verdict.violations = violations;
        }
    }

    /// Adds the task that evaluates the target's constraints in an assessment, or its foreign keys once
    /// a full verification has found all rows equal. Returns whether the task was added.
    fn add_key_validation(&mut self) -> bool {
        let Some(plan) = &self.plan else {
            return false;
        };
        let is_wanted = match &self.spec.purpose {
            JobPurpose::Assess => true,
            // A CDC job validates its own keys.
            JobPurpose::Verify(options) => {
                options.following.is_none()
                    && options.sample_permille.is_none()
                    && options.columns.is_empty()
                    && plan
                        .tables
                        .iter()
                        .any(|it| !it.target.foreign_keys.is_empty())
                    && self
                        .verdicts
                        .iter()
                        .all(|it| it.counts.differing() + it.counts.in_flight == 0)
            }
            JobPurpose::Migrate | JobPurpose::Repair(_) => false,
        };
        let is_due = is_wanted
            && plan.target.archive.is_none()
            && !self
                .units
                .live_tasks()
                .any(|task| matches!(task.kind, TaskKind::Catalogue { .. }));
        if is_due {
            self.units.add_task(TaskKind::Catalogue { mark: None });
        }
        is_due
    }

    /// Returns the numbers of the ranges to verify or repair. The selection is deterministic.
    pub fn ranges(&self) -> Vec<u32> {
        match &self.spec.purpose {
            JobPurpose::Migrate => Vec::new(),
            JobPurpose::Verify(_) | JobPurpose::Assess => {
                let planned = self.units.index().layout.len() as u32;
                [0..planned, planned..self.range_count()]
                    .map(|ranges| self.sampled_ranges(ranges))
                    .concat()
            }
            JobPurpose::Repair(options) => (0..options.ranges.len() as u32).collect(),
        }
    }

    /// Returns the ranges that the job's sample rate selects.
    pub(super) fn sampled_ranges(&self, ranges: std::ops::Range<u32>) -> Vec<u32> {
        let share = match &self.spec.purpose {
            JobPurpose::Verify(options) => options.sample_permille.unwrap_or(ALL_PERMILLE),
            _ => ALL_PERMILLE,
        };
        let seed = xxhash_rust::xxh3::xxh3_64(self.uid.0.as_bytes());
        let mut tables = BTreeSet::new();
        let drawn = |range: &u32| {
            let hash = xxhash_rust::xxh3::xxh3_64_with_seed(&range.to_le_bytes(), seed);
            let by_chance = hash % u64::from(ALL_PERMILLE) < u64::from(share);
            // Sample at least one range per table, since an empty sample would always match.
            let first = tables.insert(self.table_of_range(*range));
            first || by_chance
        };
        ranges.filter(drawn).collect()
    }

    /// Returns the table of a range, or `None` if a repair names a table that is not in the plan.
    pub(crate) fn table_of_range(&self, range: u32) -> Option<TableNo> {
        let JobPurpose::Repair(options) = &self.spec.purpose else {
            return self
                .units
                .table_of(PartitionNo(range))
                .or_else(|| Some(self.range_spec(range)?.table));
        };
        let name = &options.ranges.get(range as usize)?.table;
        let tables = &self.plan.as_ref()?.tables;
        let index = tables
            .iter()
            .position(|table| table.source.full_name() == *name)?;
        Some(TableNo(index as u32))
    }

    /// Returns a range's table and key bounds, for reports and repair plans.
    pub fn range(&self, range: u32) -> Option<TableRange> {
        if let JobPurpose::Repair(options) = &self.spec.purpose {
            return options.ranges.get(range as usize).cloned();
        }
        let spec = self.range_spec(range)?;
        let table = self.plan.as_ref()?.tables.get(spec.table.0 as usize)?;
        Some(TableRange {
            table: table.source.full_name(),
            key: spec.key,
            ranges: spec.ranges,
            keys: Vec::new(),
            target_key: Vec::new(),
        })
    }

    /// Returns the row rate limit per verification task: the user's limit divided by the number of
    /// concurrent tasks.
    pub fn pace(&self, slots: u32) -> Option<u64> {
        let JobPurpose::Verify(options) = &self.spec.purpose else {
            return None;
        };
        let at_once = slots
            .min(self.range_count() - self.comparison_splits.len() as u32)
            .max(1);
        let rate = options.rows_per_second?;
        Some((rate / u64::from(at_once)).max(1))
    }

    /// Returns whether a table sync writes the rows of this repair job, whose range tasks then only
    /// compare.
    pub(crate) fn repairs_by_sync(&self) -> bool {
        !self.only_reads()
    }

    /// Starts the next step of a repair job: sync, keys, comparison. Returns false once all are done.
    pub(crate) fn add_repair_step(&mut self) -> bool {
        if self.resync.is_none() {
            let names = BTreeSet::from_iter(self.requested_ranges().iter().map(|it| &it.table));
            let planned = self.plan.iter().flat_map(|plan| &plan.tables);
            let tables: Vec<TableNo> = (0u32..)
                .zip(planned)
                .filter(|(_, table)| names.contains(&table.source.full_name()))
                .map(|(no, _)| TableNo(no))
                .collect();
            self.sync_without_replay(tables, StaleCause::Requested);
            return true;
        }
        let has_keys =
            |task: &Task| task.kind == TaskKind::Objects && task.stage == TaskStage::Done;
        if self.spec.repairs_schema && !self.units.task_list().iter().any(has_keys) {
            self.units.add_task(TaskKind::Objects);
            return true;
        }
        self.batched(Job::add_unfinished_ranges);
        !self.step_is_done()
    }

    /// Adds the tasks that compare the job's ranges and views.
    pub(crate) fn add_range_tasks(&mut self) {
        self.add_unfinished_ranges();
        self.add_view_comparison();
    }

    fn add_unfinished_ranges(&mut self) {
        let done: BTreeSet<u32> = { self.units.task_list().iter() }
            .filter(|task| task.stage == TaskStage::Done)
            .flat_map(|task| task.kind.members())
            .filter_map(TaskKind::range)
            .collect();
        let repairs = matches!(self.spec.purpose, JobPurpose::Repair(_));
        for range in self.ranges() {
            if done.contains(&range) && !self.rewrite.awaits_rewrite(range) {
                continue;
            }
            self.units.add_task(if repairs {
                TaskKind::Repair { range, spec: None }
            } else {
                TaskKind::Examine {
                    range,
                    spec: None,
                    pace: None,
                }
            });
        }
    }

    /// Records that one part of a table was read again and matched the copy.
    pub(crate) fn record_read_back(&mut self, table: TableNo, at_source: bool) {
        let totals = &mut self.totals[table.0 as usize];
        totals.unread = totals.unread.saturating_sub(1);
        totals.verified |= !at_source && totals.unread == 0;
        self.add_generated_comparison(table);
    }

    pub(crate) fn record_range_comparison(&mut self, range: u32, found: RangeResult) {
        let Some(table) = self.table_of_range(range) else {
            return;
        };
        let verdict = &mut self.verdicts[table.0 as usize];
        verdict.ranges_done += 1;
        verdict.at_source += found.at_source;
        verdict.at_target += found.at_target;
        verdict.counts.merge(&found.counts);
        merge_problems(&mut verdict.problems, found.problems);
        if found.counts == Default::default() {
            return;
        }
        let mut listed = found.listed;
        listed.truncate(DIFFERENCES_PER_JOB.saturating_sub(self.stored_differences));
        self.stored_differences += listed.len();
        let differing = DifferingRange {
            table,
            range,
            counts: found.counts,
            listed,
        };
        if let Some(before) = self.differing.get(&range) {
            self.stored_differences -= before.listed.len();
        }
        self.differing.insert(range, differing);
    }

    pub(crate) fn count_repaired_rows(&mut self, table: TableNo, rows: RewrittenRows) {
        let verdict = &mut self.verdicts[table.0 as usize];
        verdict.inserted += rows.inserted;
        verdict.updated += rows.updated;
        verdict.deleted += rows.deleted;
    }

    pub(crate) fn record_range_repair(&mut self, range: u32, done: RepairResult) {
        let RepairResult {
            inserted,
            updated,
            deleted,
            left,
        } = done;
        if let Some(table) = self.table_of_range(range) {
            self.count_repaired_rows(
                table,
                RewrittenRows {
                    inserted,
                    updated,
                    deleted,
                },
            );
        }
        self.record_range_comparison(range, left);
    }
}
