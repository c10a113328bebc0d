//! Decides whether a resync, adoption or repair would delete an unusually large share of a table.

use serde::{Deserialize, Serialize};

use super::DifferenceCounts;
use crate::base::error_code::{Code, Failure};
use crate::base::limits::{DELETED_PERCENT_MAX, DELETED_ROWS_MAX};
use crate::plan::TablePlan;
use crate::spec::job::{JobPurpose, JobSpec};

/// The number of tables that a refusal names.
const LISTED_TABLES_MAX: usize = 10;

/// What the comparison of a table, or of some of its parts, has found.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PlannedChanges {
    target_rows: u64,
    deleted: u64,
    inserted: u64,
}

impl PlannedChanges {
    pub fn new(target_rows: u64, counts: &DifferenceCounts) -> PlannedChanges {
        PlannedChanges {
            target_rows,
            deleted: counts.extra,
            inserted: counts.missing,
        }
    }

    pub(crate) fn merge(&mut self, other: PlannedChanges) {
        self.target_rows += other.target_rows;
        self.deleted += other.deleted;
        self.inserted += other.inserted;
    }

    fn describe_excess(self, spec: &JobSpec, table: &TablePlan) -> Option<String> {
        let mut deleted = self.deleted;
        // Without a key, an update appears as a deletion and an insertion.
        if table.change_key().is_empty() {
            deleted = deleted.saturating_sub(self.inserted);
        }
        let mut rows = self.target_rows;
        // A repair reads only the ranges that differ. The estimate ignores row filters.
        if matches!(spec.purpose, JobPurpose::Repair(_)) && !table.has_filter() {
            rows = rows.max(table.source.rows_estimate);
        }
        (deleted > DELETED_ROWS_MAX && deleted > rows.saturating_mul(DELETED_PERCENT_MAX) / 100)
            .then(|| format!("{deleted} of {rows} rows of {}", table.target.full_name()))
    }
}

/// Fails if the changes to any of `tables` exceed the limit.
pub fn check<'a>(
    spec: &JobSpec,
    tables: impl IntoIterator<Item = (&'a TablePlan, PlannedChanges)>,
) -> Result<(), Failure> {
    let mut excess: Vec<String> = tables
        .into_iter()
        .filter_map(|(table, changes)| changes.describe_excess(spec, table))
        .collect();
    if excess.is_empty() {
        return Ok(());
    }
    if excess.len() > LISTED_TABLES_MAX {
        let others = excess.split_off(LISTED_TABLES_MAX - 1).len();
        excess.push(format!("and rows of {others} more tables"));
    }
    let what = format!(
        "matching the source would delete more than {DELETED_PERCENT_MAX}% of a table: {}",
        excess.join(", ")
    );
    let mut failure = Failure::new(Code::TargetActive, what)
        .fix("check that the source is the database that applications write to");
    failure
        .fixes
        .extend(spec.override_advice("to delete these rows", "--allow-mass-delete"));
    Err(failure)
}
