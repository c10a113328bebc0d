//! Chooses the small tables that are copied together in one transaction.
//!
//! Fencing, preparing and committing a transaction take more round trips than copying a small
//! table. Size estimates affect only speed: a grouped table is streamed like any other.

use super::partitioner::TableSplit;
use super::{Plan, TablePlan};
use crate::base::id::TableNo;
use crate::schema::PartitionRole;

/// Number of small tables from which a job groups them.
const SMALL_TABLES_MIN: usize = 16;
const SMALL_TABLE_BYTES_MAX: u64 = 2 << 20;
const GROUP_TABLES_MAX: usize = 32;
const GROUP_BYTES_MAX: u64 = 16 << 20;

/// Returns groups of at least two tables each, small enough to occupy `writers` connections.
///
/// [`GROUP_TABLES_MAX`] limits the locks of a transaction: by default, PostgreSQL's shared lock table
/// has 64 entries per connection.
pub(super) fn group_small_tables(
    plan: &Plan,
    partition_bytes: u64,
    writers: u32,
) -> Vec<Vec<TableNo>> {
    let is_server = plan.target.archive.is_none() && !plan.target.engine.facts().is_file;
    let tables = (0u32..).map(TableNo).zip(&plan.tables);
    let small: Vec<_> = tables
        .filter(|(no, table)| is_small(table) && !plan.strategy.copied_after.contains_key(no))
        .collect();
    if !is_server || small.len() < SMALL_TABLES_MIN {
        return Vec::new();
    }
    // Every writer gets the same number of groups.
    let group_count = small
        .len()
        .div_ceil(GROUP_TABLES_MAX)
        .next_multiple_of(writers.max(1) as usize);
    let tables_max = small.len().div_ceil(group_count);
    let bytes_max = partition_bytes.min(GROUP_BYTES_MAX);
    let mut groups: Vec<Vec<TableNo>> = Vec::new();
    let mut bytes = 0;
    for (no, table) in small {
        bytes += table.source.bytes_estimate;
        match groups.last_mut() {
            Some(group) if group.len() < tables_max && bytes <= bytes_max => group.push(no),
            _ => {
                groups.push(vec![no]);
                bytes = table.source.bytes_estimate;
            }
        }
    }
    groups.retain(|group| group.len() > 1);
    groups
}

/// A partitioned table is never small, because loading it can lock all of its table partitions.
fn is_small(table: &TablePlan) -> bool {
    table.split == TableSplit::Whole
        && table.source.bytes_estimate <= SMALL_TABLE_BYTES_MAX
        && table.target.member != Some(PartitionRole::Root)
        && !table.source.is_hypertable()
        && !table.target.is_hypertable()
}
