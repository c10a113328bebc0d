//! The number of source row changes that CDC has committed for each table, as workers report it.

use std::collections::BTreeMap;
use std::ops::Bound;

use serde::{Deserialize, Serialize};

use crate::base::id::TableNo;

/// The inserts, updates and deletes of each changed table.
pub type CountsByTable = BTreeMap<TableNo, [u64; 3]>;

/// The counts of some or all changed tables of one job.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct TableCounts {
    pub tables: CountsByTable,
    /// The number of changed tables, including those that `tables` omits.
    pub changed_tables: usize,
    /// The job's row changes that no table's counts include, such as those of a backup's earlier tasks.
    pub unattributed: u64,
}

impl TableCounts {
    /// Returns up to `limit` tables that follow `cursor`, wrapping around, and advances `cursor`.
    pub fn next_page(&self, cursor: &mut u32, limit: usize) -> TableCounts {
        let last = TableNo(*cursor);
        let later = self.tables.range((Bound::Excluded(last), Bound::Unbounded));
        let mut tables = CountsByTable::new();
        for (no, counts) in later.chain(self.tables.range(..=last)).take(limit) {
            tables.insert(*no, *counts);
            *cursor = no.0;
        }
        TableCounts { tables, ..*self }
    }

    /// Adds a newer page.
    pub fn merge(&mut self, page: TableCounts) {
        // Counting has restarted, or the target has gone back to an earlier checkpoint.
        if page.changed_tables < self.changed_tables || page.unattributed != self.unattributed {
            self.tables.clear();
        }
        (self.changed_tables, self.unattributed) = (page.changed_tables, page.unattributed);
        self.tables.extend(page.tables);
    }

    /// Returns the number of all row changes, or `None` while a page is missing.
    pub fn total(&self) -> Option<u64> {
        let attributed: u64 = self.tables.values().flatten().sum();
        (self.tables.len() >= self.changed_tables).then_some(attributed + self.unattributed)
    }

    /// Returns `None` while a missing page may have the table.
    pub fn get(&self, table: TableNo) -> Option<[u64; 3]> {
        let unchanged = (self.tables.len() >= self.changed_tables).then_some([0; 3]);
        self.tables.get(&table).copied().or(unchanged)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_table_is_unknown_until_all_pages_have_arrived() {
        let all = TableCounts {
            tables: (0..5).map(|no| (TableNo(no * 2), [1, 2, 3])).collect(),
            changed_tables: 5,
            unattributed: 7,
        };
        let (mut known, mut cursor) = (TableCounts::default(), 0);
        for expected in [None, None, Some([0; 3])] {
            known.merge(all.next_page(&mut cursor, 2));
            assert_eq!(known.get(TableNo(1)), expected);
        }
        assert_eq!(known, all);
    }
}
