//! The source's row keys and their assignment to partitions by the core's half-open key ranges.

use common::plan::PartitionSpec;
use common::protocol::recovery_task::ResyncPart;
use common::schema::{KeyBound, KeyRange};

use crate::injected_bugs::{Bug, BugSet};

/// Row count of each table. Keys are consecutive from 0.
pub const ROWS: [u32; 2] = [120, 7];

pub fn partition_keys(spec: &PartitionSpec, bugs: BugSet) -> Vec<u32> {
    let keys = 0..ROWS[spec.table.0 as usize];
    if spec.ranges.is_empty() {
        keys.collect()
    } else {
        keys.filter(|key| {
            spec.ranges
                .iter()
                .any(|range| range_contains(range, *key, bugs))
        })
        .collect()
    }
}

/// Returns the partition, among `count`, that holds a key written by source transactions.
pub fn partition_of(key: u64, count: usize) -> usize {
    key as usize % count
}

/// Returns whether a key written by source transactions belongs to `part`. `tables` has the table of
/// each partition.
pub fn is_in_part(key: u64, tables: &[u32], part: &ResyncPart) -> bool {
    let id = key as u32 * 37 % ROWS[0];
    let mut ranges = part.range.iter();
    tables[partition_of(key, tables.len())] == part.table.0
        && ranges.all(|(_, range)| range_contains(range, id, BugSet::default()))
}

fn range_contains(range: &KeyRange, key: u32, bugs: BugSet) -> bool {
    let bound = |bound: &KeyBound| bound.0[0].parse::<u32>().expect("bounds are numbers");
    let after = range.from.as_ref().is_none_or(|from| {
        let from = bound(from);
        key > from || (key == from && !bugs.has(Bug::OpenRanges))
    });
    let before = range.until.as_ref().is_none_or(|until| {
        let until = bound(until);
        key < until || (key == until && bugs.has(Bug::ClosedRanges))
    });
    after && before
}
