//! Computes the key ranges that one or more partitions cover.

use crate::state::Job;
use common::base::id::{PartitionNo, TableNo};
use common::base::limits::COVERAGE_RANGES_MAX;
use common::plan::PartitionSpec;
use common::plan::page_ranges::POSITION_COLUMN;
use common::plan::partitioner::TableSplit;
use common::protocol::task::PartitionRun;
use common::schema::{KeyRange, RangeKey};

impl Job {
    /// Returns the table and key ranges of a partition.
    pub fn partition_spec(&self, no: PartitionNo) -> Option<PartitionSpec> {
        let end = PartitionNo(no.0 + 1);
        let spec = self.spec_of(PartitionRun { first: no, end })?;
        Some(PartitionSpec {
            left_out: self.tables.is_skipped(spec.table),
            ..spec
        })
    }

    /// Returns the key ranges of all partitions of a table. Only adjacent buckets are merged, so
    /// any gap is preserved.
    pub(crate) fn coverage_spec(&self, table: TableNo) -> Option<PartitionSpec> {
        let split = &self.plan.as_ref()?.table(table).split;
        let layout = self
            .units
            .index()
            .layout
            .iter()
            .filter(|(no, _, _)| *no == table);
        let mut buckets: Vec<u32> = layout.flat_map(|(_, _, group)| group).copied().collect();
        buckets.sort_unstable();
        let per_range = buckets.len().div_ceil(COVERAGE_RANGES_MAX).max(1);
        let runs = buckets.chunks(per_range).flat_map(adjacent_runs);
        Some(PartitionSpec {
            ranges: runs
                .map(|(first, last)| key_range_of_run(split, first, last))
                .collect(),
            ..self.partition_spec(PartitionNo(self.units.planned_of(table).0))?
        })
    }

    /// Returns the combined key ranges of consecutive partitions of one table.
    pub fn spec_of(&self, part: PartitionRun) -> Option<PartitionSpec> {
        let these = part.first.0 as usize..part.end.0 as usize;
        let layout = &self.units.index().layout;
        let (table, class, _) = layout
            .get(these.start)
            .filter(|_| !these.is_empty() && these.end <= layout.len())?;
        let split = &self.plan.as_ref()?.table(*table).split;
        let mut buckets: Vec<u32> = layout
            .range(these)
            .flat_map(|(_, _, group)| group)
            .copied()
            .collect();
        buckets.sort_unstable();
        let runs = adjacent_runs(&buckets).map(|(a, b)| key_range_of_run(split, a, b));
        let (key, ranges) = match split {
            TableSplit::Whole | TableSplit::Elsewhere => Default::default(),
            TableSplit::Bucketed { columns, .. } => {
                (RangeKey::values(columns.clone()), runs.collect())
            }
            TableSplit::Hashed(hash) => (hash.to_key(), runs.collect()),
            TableSplit::Pages(pages) => (
                RangeKey {
                    columns: vec![POSITION_COLUMN.to_owned()],
                    kind: self.page_range_kind(*table, pages),
                },
                runs.collect(),
            ),
        };
        Some(PartitionSpec {
            partition: part.first,
            table: *table,
            class: *class,
            key,
            ranges,
            left_out: false,
        })
    }
}

/// Groups adjacent buckets into (first, last) runs, each of which is read with one scan.
fn adjacent_runs(buckets: &[u32]) -> impl Iterator<Item = (u32, u32)> {
    let mut runs: Vec<(u32, u32)> = Vec::new();
    for bucket in buckets {
        match runs.last_mut() {
            Some((_, last)) if *last + 1 == *bucket => *last = *bucket,
            _ => runs.push((*bucket, *bucket)),
        }
    }
    runs.into_iter()
}

fn key_range_of_run(split: &TableSplit, first: u32, last: u32) -> KeyRange {
    KeyRange {
        from: split.range(first).from,
        until: split.range(last).until,
    }
}
