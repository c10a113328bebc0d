//! Replaces the comparison of a whole table with one task for each part that a worker has chosen.
//! The parts are numbered as ranges after the plan's partitions.

use std::ops::Range;

use crate::state::Job;
use common::base::id::{PartitionNo, TableNo};
use common::base::limits::COVERAGE_RANGES_MAX;
use common::plan::PartitionSpec;
use common::protocol::task::TaskKind;
use common::schema::KeySample;
use common::verify::split::is_hash_split;

impl Job {
    /// Adds the tasks that replace `kind`. Returns false, and changes nothing, unless `kind`
    /// compares a whole table.
    pub(crate) fn split_comparison(&mut self, kind: &TaskKind, split: &KeySample) -> bool {
        match kind {
            TaskKind::Compare {
                table,
                at,
                part: None,
                spec: None,
                still,
            } => {
                let ranges = self.record_split(*table, split);
                self.totals[table.0 as usize].unread = ranges.len() as u32;
                for range in ranges {
                    self.units.add_task(TaskKind::Compare {
                        table: *table,
                        at: at.clone(),
                        part: None,
                        spec: self.range_spec(range).map(Box::new),
                        still: *still,
                    });
                }
            }
            TaskKind::Examine { range, .. } => {
                let Some(whole) = self
                    .range_spec(*range)
                    .filter(|spec| spec.key.columns.is_empty())
                else {
                    return false;
                };
                let ranges = self.record_split(whole.table, split);
                let ranges = self.sampled_ranges(ranges);
                if let Some(findings) = self.kind.findings_mut() {
                    findings.verdicts[whole.table.0 as usize].ranges = ranges.len() as u32;
                }
                for range in ranges {
                    self.units.add_task(TaskKind::Examine {
                        range,
                        spec: None,
                        pace: None,
                    });
                }
            }
            _ => return false,
        }
        true
    }

    fn record_split(&mut self, table: TableNo, split: &KeySample) -> Range<u32> {
        let first = self.range_count();
        self.verification
            .splits
            .insert(first, (table, split.clone()));
        first..self.range_count()
    }

    /// Returns the number of planned ranges and parts.
    pub(super) fn range_count(&self) -> u32 {
        match self.verification.splits.last_key_value() {
            Some((first, (_, split))) => first + split.bounds.len() as u32 + 1,
            None => self.units.index().layout.len() as u32,
        }
    }

    /// Returns the table and bounds of a planned range or a part.
    pub(crate) fn range_spec(&self, range: u32) -> Option<PartitionSpec> {
        let Some((first, (table, split))) = self.verification.splits.range(..=range).next_back()
        else {
            return self.partition_spec(PartitionNo(range));
        };
        let part = (range - first) as usize;
        (part <= split.bounds.len()).then(|| parts_spec(range, *table, split, part..part + 1))
    }

    /// Returns the ranges in which a table was compared, merged to a bounded number.
    pub(crate) fn compared_ranges(&self, table: TableNo) -> Option<PartitionSpec> {
        let mut splits = self.verification.splits.iter();
        let Some((first, (_, split))) = splits.find(|(_, (no, _))| *no == table) else {
            return self.coverage_spec(table);
        };
        let mut split = split.clone();
        while split.bounds.len() >= COVERAGE_RANGES_MAX {
            split.bounds.halve();
        }
        Some(parts_spec(*first, table, &split, 0..split.bounds.len() + 1))
    }

    /// Returns the tables that are compared in hash slices.
    pub(super) fn sliced_tables(&self) -> impl Iterator<Item = TableNo> {
        self.verification
            .splits
            .values()
            .filter_map(|(table, split)| {
                let plan = self.plan.as_ref()?.tables.get(table.0 as usize)?;
                is_hash_split(plan, &split.key.columns).then_some(*table)
            })
    }
}

fn parts_spec(range: u32, table: TableNo, split: &KeySample, parts: Range<usize>) -> PartitionSpec {
    PartitionSpec {
        partition: PartitionNo(range),
        table,
        class: parts.start as u32,
        key: split.key.clone(),
        ranges: parts.map(|part| split.bounds.range(part)).collect(),
        left_out: false,
    }
}
