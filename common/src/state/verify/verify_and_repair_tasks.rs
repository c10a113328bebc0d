//! The state of verification, repair and assessment jobs: one task per key range, and what the tasks
//! find.

use std::collections::BTreeSet;

use crate::assessment::scan_result::merge_problems;
use crate::base::id::{JobId, PartitionNo, TableNo};
use crate::base::limits::DIFFERENCES_PER_JOB;
use crate::protocol::task::TaskKind;
use crate::spec::job::JobPurpose;
use crate::state::{Job, Phase, State, TaskStage};
use crate::verify::{DifferingRange, RangeResult, RepairResult, TableRange, TableVerdict};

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
        job.partitions.clear();
        job.comparison_splits.clear();
        job.catalog = None;
        job.reindex();
        let tables = job.totals.len();
        job.verdicts = vec![TableVerdict::default(); tables];
        for range in job.ranges() {
            if let Some(table) = job.table_of_range(range) {
                job.verdicts[table.0 as usize].ranges += 1;
            }
        }
        let phase = match (&job.spec.purpose, job.only_reads()) {
            (JobPurpose::Repair(_), false) => Phase::Creating,
            (JobPurpose::Repair(_), true) => Phase::Repairing,
            _ => Phase::Verifying,
        };
        self.enter_phase(id, phase);
        self.advance(id);
    }
}

impl Job {
    /// Returns whether the job never writes to the target.
    pub fn only_reads(&self) -> bool {
        match &self.spec.purpose {
            JobPurpose::Migrate => false,
            JobPurpose::Verify(_) | JobPurpose::Assess => true,
            JobPurpose::Repair(options) => options.dry_run,
        }
    }

    /// Returns the numbers of the ranges to verify or repair. The selection is deterministic.
    pub fn ranges(&self) -> Vec<u32> {
        match &self.spec.purpose {
            JobPurpose::Migrate => Vec::new(),
            JobPurpose::Verify(_) | JobPurpose::Assess => {
                let planned = self.index.layout.len() as u32;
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
    pub fn table_of_range(&self, range: u32) -> Option<TableNo> {
        let JobPurpose::Repair(options) = &self.spec.purpose else {
            return self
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
            let mut merged = options.ranges.get(range as usize)?.clone();
            for other in self.ranges_merged_into(range) {
                let other = &options.ranges[other as usize];
                merged.ranges.extend_from_slice(&other.ranges);
                merged.keys.extend_from_slice(&other.keys);
            }
            return Some(merged);
        }
        let spec = self.range_spec(range)?;
        let table = self.plan.as_ref()?.tables.get(spec.table.0 as usize)?;
        Some(TableRange {
            table: table.source.full_name(),
            columns: spec.columns,
            ranges: spec.ranges,
            keys: Vec::new(),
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

    /// Adds a task for each range that is not done.
    pub(crate) fn add_range_tasks(&mut self) {
        let done: BTreeSet<u32> = { self.tasks.iter() }
            .filter(|task| task.stage == TaskStage::Done)
            .flat_map(|task| task.kind.members())
            .filter_map(TaskKind::range)
            .collect();
        let repairs = matches!(self.spec.purpose, JobPurpose::Repair(_));
        for range in self.ranges() {
            let is_merged = self
                .rewrite
                .rejected_ranges
                .get(&range)
                .is_some_and(|head| *head != range);
            if is_merged || (done.contains(&range) && !self.rewrite.awaits_rewrite(range)) {
                continue;
            }
            self.add_task(if repairs {
                TaskKind::Repair { range, spec: None }
            } else {
                TaskKind::Examine {
                    range,
                    spec: None,
                    pace: None,
                }
            });
        }
        if self.rewrite.rejected_ranges.is_empty() {
            self.add_view_comparison();
        }
    }

    /// Records that one part of a table was read again and matched the copy.
    pub(crate) fn record_read_back(&mut self, table: TableNo, at_source: bool) {
        let totals = &mut self.totals[table.0 as usize];
        totals.unread = totals.unread.saturating_sub(1);
        totals.verified |= !at_source && totals.unread == 0;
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
        listed.truncate(DIFFERENCES_PER_JOB.saturating_sub(self.index.stored_differences));
        self.index.stored_differences += listed.len();
        let differing = DifferingRange {
            table,
            range,
            counts: found.counts,
            listed,
        };
        if let Some(before) = self.differing.insert(range, differing) {
            self.index.stored_differences -= before.listed.len();
        }
    }

    /// Leaves a rejected range to a second round, and returns whether it did. There, one task rewrites
    /// the rejected ranges of a table, so that their rows can exchange unique values.
    pub(crate) fn defer_rejected_range(&mut self, range: u32) -> bool {
        let JobPurpose::Repair(options) = &self.spec.purpose else {
            return false;
        };
        let rejected = &self.rewrite.rejected_ranges;
        if !self.syncs_tables() || options.ranges.len() < 2 || rejected.contains_key(&range) {
            return false;
        }
        let shape = |range: u32| {
            let range = &options.ranges[range as usize];
            (&range.table, &range.columns, range.keys.is_empty())
        };
        let head = rejected
            .values()
            .copied()
            .find(|head| shape(*head) == shape(range));
        self.rewrite
            .rejected_ranges
            .insert(range, head.unwrap_or(range));
        true
    }

    /// Starts the second round of a repair, and returns whether it has any task.
    pub(crate) fn add_rejected_ranges(&mut self) -> bool {
        if !self.rewrite.rejected_ranges.is_empty() {
            self.add_range_tasks();
        }
        !self.step_is_done()
    }

    fn ranges_merged_into(&self, head: u32) -> Vec<u32> {
        let rejected = self.rewrite.rejected_ranges.iter();
        let merged = rejected.filter(|(range, into)| **into == head && **range != head);
        merged.map(|(range, _)| *range).collect()
    }

    pub(crate) fn record_range_repair(&mut self, range: u32, done: RepairResult) {
        for merged in self.ranges_merged_into(range) {
            self.rewrite.forget_part(merged);
            self.record_range_comparison(merged, RangeResult::default());
        }
        if let Some(table) = self.table_of_range(range) {
            let verdict = &mut self.verdicts[table.0 as usize];
            verdict.inserted += done.inserted;
            verdict.updated += done.updated;
            verdict.deleted += done.deleted;
        }
        self.record_range_comparison(range, done.left);
    }
}
