//! The source's row keys and their assignment to partitions by the core's half-open key ranges.

use common::plan::PartitionSpec;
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
