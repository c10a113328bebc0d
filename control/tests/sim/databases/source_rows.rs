//! The source's row keys and their assignment to partitions by the core's half-open key ranges.

use common::base::id::TableNo;
use common::plan::PartitionSpec;
use common::protocol::recovery_task::ResyncPart;
use common::schema::{KeyBound, KeyRange};

use super::source_servers::{Rows, SourceTxn};
use crate::injected_bugs::{Bug, BugSet};

/// Row count of each table. Keys are consecutive from 0.
pub const ROWS: [u32; 2] = [120, 7];
/// In runs with incidents, this table has no key, and the other one has a unique index.
pub const KEYLESS_TABLE: TableNo = TableNo(1);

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

/// Returns the table of a key written by source transactions. `tables` has the table of each
/// partition.
pub fn table_of(key: u64, tables: &[u32]) -> TableNo {
    TableNo(tables[partition_of(key, tables.len())])
}

pub fn is_in_range(key: u64, range: &KeyRange) -> bool {
    range_contains(range, key as u32 * 37 % ROWS[0], BugSet::default())
}

pub fn is_in_part(key: u64, tables: &[u32], part: &ResyncPart) -> bool {
    table_of(key, tables) == part.table
        && part.range.iter().all(|(_, range)| is_in_range(key, range))
}

/// Returns the keys of the other `stored` rows that hold a unique value of the `written` rows. Every
/// insert takes the same value, which the update of its row releases.
pub fn unique_conflicts(stored: &Rows, written: &Rows, tables: &[u32]) -> Vec<u64> {
    let holds = |key: u64, txn: SourceTxn| {
        txn.0.is_multiple_of(2) && table_of(key, tables) != KEYLESS_TABLE
    };
    if !written.iter().any(|(key, txn)| holds(*key, *txn)) {
        return Vec::new();
    }
    let others = stored
        .keys()
        .copied()
        .filter(|key| !written.contains_key(key));
    others.filter(|key| holds(*key, stored[key])).collect()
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
