//! Counts the inserts, updates and deletes of each table.
//!
//! Invariant: counts are committed with the checkpoint, so a change is counted once, whichever
//! workers read it. Most commits store only the recently changed tables.

use std::collections::BTreeMap;
use std::sync::Arc;

use common::base::id::TableNo;
use common::cdc::ChangeCounts;
use common::cdc::table_counts::CountsByTable;
use connector_base::api::change_stream_and_applier::{RECENT_COUNTS_LANE, TABLE_COUNTS_LANE};

use crate::runtime::progress_meter::ProgressMeter;

/// Returns the capacity of the row of recent counts. The minimum keeps it below PostgreSQL's TOAST
/// threshold of 2 kB; with many tables, a larger row avoids frequent writes of all counts.
fn recent_tables_max(committed: &CountsByTable) -> usize {
    (committed.len() / 8).max(48)
}

pub(crate) struct TableCounter {
    /// Holds the committed counts.
    meter: Arc<ProgressMeter>,
    /// The committed counts that [`TABLE_COUNTS_LANE`] lacks.
    recent: CountsByTable,
    /// The value of `recent` after the running commit.
    committing: Option<CountsByTable>,
    /// The changes read since the last commit started.
    pending: CountsByTable,
}

impl TableCounter {
    /// Resumes at a checkpoint that covers `rows` changes.
    pub(crate) fn resume(
        meter: Arc<ProgressMeter>,
        lanes: &BTreeMap<u32, String>,
        rows: u64,
    ) -> Self {
        // Unreadable counts are reported as unattributed, and do not stop replication.
        let parse = |lane: u32| -> CountsByTable {
            let parsed = lanes
                .get(&lane)
                .and_then(|text| serde_json::from_str(text).ok());
            parsed.unwrap_or_default()
        };
        let (mut all, mut recent) = (parse(TABLE_COUNTS_LANE), parse(RECENT_COUNTS_LANE));
        // Counts only grow, so the greater ones are newer.
        recent.retain(|no, counts| all.get(no).is_none_or(|older| *older < *counts));
        all.extend(&recent);
        meter.update_table_counts(|counts| {
            counts.unattributed = rows.saturating_sub(all.values().flatten().sum());
            (counts.changed_tables, counts.tables) = (all.len(), all);
        });
        TableCounter {
            meter,
            recent,
            committing: None,
            pending: CountsByTable::new(),
        }
    }

    /// Attributes the growth of the job's counts to one table.
    pub(crate) fn add(&mut self, table: TableNo, before: ChangeCounts, after: ChangeCounts) {
        if before == after {
            return;
        }
        let [inserts, updates, deletes] = self.pending.entry(table).or_default();
        *inserts += after.inserts - before.inserts;
        *updates += after.updates - before.updates;
        *deletes += after.deletes - before.deletes;
    }

    /// Returns the row to commit with the pending changes, if there are any.
    pub(crate) fn start_commit(&mut self) -> Option<(u32, String)> {
        if self.pending.is_empty() {
            return None;
        }
        let recent = self.committing.insert(self.recent.clone());
        let pending = std::mem::take(&mut self.pending);
        self.meter.update_table_counts(|committed| {
            for (no, added) in pending {
                let before = committed.tables.get(&no).copied().unwrap_or_default();
                recent.insert(no, std::array::from_fn(|at| before[at] + added[at]));
            }
            if recent.len() <= recent_tables_max(&committed.tables) {
                return Some((RECENT_COUNTS_LANE, serde_json::to_string(&*recent).ok()?));
            }
            let mut all = committed.tables.clone();
            all.extend(&*recent);
            Some((TABLE_COUNTS_LANE, serde_json::to_string(&all).ok()?))
        })
    }

    pub(crate) fn record_committed(&mut self) {
        let Some(recent) = self.committing.take() else {
            return;
        };
        let capacity = self.meter.update_table_counts(|counts| {
            let capacity = recent_tables_max(&counts.tables);
            counts.tables.extend(&recent);
            counts.changed_tables = counts.tables.len();
            capacity
        });
        self.recent = recent;
        if self.recent.len() > capacity {
            self.recent.clear();
        }
    }

    /// Forgets the uncommitted changes, which will be read again.
    pub(crate) fn rewind(&mut self) {
        self.committing = None;
        self.pending.clear();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_commit_stores_enough_to_resume_and_rollbacks_are_not_counted() {
        let none = ChangeCounts::default();
        let update = ChangeCounts { updates: 1, ..none };
        let (mut lanes, mut expected) = (BTreeMap::new(), CountsByTable::new());
        let mut counter = TableCounter::resume(Arc::default(), &lanes, 5);
        for commit in 1..400u32 {
            let table = TableNo(commit * commit % 211);
            counter.add(table, none, update);
            counter.start_commit();
            counter.rewind();
            counter.add(table, none, update);
            lanes.extend(counter.start_commit());
            counter.record_committed();
            expected.entry(table).or_default()[1] += 1;
            let resumed = TableCounter::resume(Arc::default(), &lanes, 5 + u64::from(commit));
            for meter in [&counter.meter, &resumed.meter] {
                let counts = meter.table_counts(usize::MAX).expect("counts");
                assert_eq!((&counts.tables, counts.unattributed), (&expected, 5));
            }
            if commit % 7 == 0 {
                counter = resumed;
            }
        }
    }
}
