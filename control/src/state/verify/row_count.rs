//! Checks the rows that a job read against the server's `COUNT(*)` of whole tables.

use std::collections::BTreeSet;

use crate::state::Job;
use common::base::id::TableNo;
use common::protocol::task::{CountRows, TaskKind};
use common::spec::job::JobPurpose;

impl Job {
    /// Requires a full comparison of each table whose copied row count differs from the source's
    /// `COUNT(*)`.
    pub(super) fn record_row_counts(&mut self, row_counts: &[(TableNo, u64)]) {
        for (table, rows) in row_counts {
            let totals = self.totals.get(table.0 as usize);
            if totals.is_none_or(|totals| totals.digest.rows != *rows) {
                self.verification.unwritten.remove(table);
            }
        }
    }

    /// Adds a count task for each table that `select` finds compared in ranges. Returns false if there
    /// is none or they were already added.
    pub(crate) fn add_row_counts(&mut self, select: fn(&Job) -> Vec<CountRows>) -> bool {
        let added = self
            .units
            .live_tasks()
            .any(|task| matches!(task.kind.first_member(), TaskKind::CountRows(_)));
        if added {
            return false;
        }
        let mut counts = select(self);
        // Every row has a hash, and each slice has counted its rows in a scan of the whole table.
        let sliced: BTreeSet<TableNo> = self.sliced_tables().collect();
        counts.retain(|count| !sliced.contains(&count.table));
        let any = !counts.is_empty();
        self.batched(|job| {
            for count in counts {
                job.units.add_task(TaskKind::CountRows(Box::new(count)));
            }
        });
        any
    }

    pub(crate) fn counts_after_cdc(&self) -> Vec<CountRows> {
        let in_parts = self.units.live_tasks().filter_map(|task| match task.kind {
            TaskKind::Compare {
                table,
                part: Some(_),
                ..
            } => Some(table),
            _ => None,
        });
        let count = |table: TableNo| CountRows {
            table,
            source_rows: self.totals[table.0 as usize].rows_compared,
            target_rows: None,
            spec: None,
        };
        in_parts
            .chain(self.verification.splits.values().map(|(table, _)| *table))
            .filter(|table| self.is_followed() || self.shares_table(*table))
            .collect::<BTreeSet<_>>()
            .into_iter()
            .map(count)
            .collect()
    }

    pub(super) fn counts_after_verify(&self) -> Vec<CountRows> {
        let JobPurpose::Verify(options) = &self.spec.purpose else {
            return Vec::new();
        };
        let verdicts = (0u32..).map(TableNo).zip(self.verdicts());
        // A sample scans a whole table only if a repair would delete rows from it.
        let due = verdicts.filter(|(_, verdict)| {
            if options.sample_permille.is_some() {
                verdict.counts.extra > 0
            } else {
                verdict.ranges > 1
            }
        });
        let counts = due.map(|(table, verdict)| CountRows {
            table,
            source_rows: verdict.at_source.rows,
            target_rows: Some(verdict.at_target.rows),
            spec: None,
        });
        counts.collect()
    }
}
