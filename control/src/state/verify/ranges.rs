//! The key ranges of a comparison, assessment or repair, and the results of their tasks.

use std::collections::BTreeSet;

use crate::state::Job;
use common::base::id::{PartitionNo, TableNo};
use common::protocol::recovery_task::RewrittenRows;
use common::spec::job::JobPurpose;
use common::verify::{RangeResult, RepairResult, TableRange};

/// The sample rate, in thousandths, that selects every range.
const ALL_PERMILLE: u32 = 1_000;

impl Job {
    /// Returns the numbers of the ranges to verify or repair. The selection is deterministic.
    pub fn ranges(&self) -> Vec<u32> {
        match &self.spec.purpose {
            JobPurpose::Migrate | JobPurpose::Reload(_) | JobPurpose::Reverse(_) => Vec::new(),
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
        let Some(options) = self.spec.repair() else {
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
        if let Some(options) = self.spec.repair() {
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
            .min(self.range_count() - self.verification.splits.len() as u32)
            .max(1);
        let rate = options.rows_per_second?;
        Some((rate / u64::from(at_once)).max(1))
    }

    pub(crate) fn record_range_comparison(&mut self, range: u32, found: RangeResult) {
        if let Some((table, findings)) = self.table_of_range(range).zip(self.kind.findings_mut()) {
            findings.record_range(table, range, found);
        }
    }

    pub(crate) fn record_range_repair(&mut self, range: u32, done: RepairResult) {
        if let Some((table, findings)) = self.table_of_range(range).zip(self.kind.findings_mut()) {
            let rows = RewrittenRows {
                inserted: done.inserted,
                updated: done.updated,
                deleted: done.deleted,
            };
            findings.record_repaired_rows(table, rows);
            findings.record_range(table, range, done.left);
        }
    }
}
