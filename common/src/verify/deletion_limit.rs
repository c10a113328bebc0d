//! Decides whether a resync, adoption or repair would delete an unusually large share of a table.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::DifferenceCounts;
use crate::base::error_code::{Code, Failure};
use crate::base::limits::{DELETED_PERCENT_MAX, DELETED_ROWS_MAX};
use crate::plan::TablePlan;
use crate::schema::table_hierarchy;
use crate::spec::job::{JobSpec, exact_pattern};

/// The number of tables that a refusal names.
const LISTED_TABLES_MAX: usize = 10;

/// What the comparison of a table, or of some of its parts, has found.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PlannedChanges {
    target_rows: u64,
    deleted: u64,
    inserted: u64,
    #[serde(default)]
    overwritten: u64,
}

impl PlannedChanges {
    pub fn new(target_rows: u64, counts: &DifferenceCounts) -> PlannedChanges {
        PlannedChanges {
            target_rows,
            deleted: counts.extra,
            inserted: counts.missing,
            overwritten: counts.different,
        }
    }

    pub fn merge(&mut self, other: PlannedChanges) {
        self.target_rows += other.target_rows;
        self.deleted += other.deleted;
        self.inserted += other.inserted;
        self.overwritten += other.overwritten;
    }

    /// Accounts for the ranges that a repair does not read. The estimate ignores row filters.
    #[must_use]
    pub fn of_some_ranges(mut self, table: &TablePlan) -> PlannedChanges {
        if !table.has_filter() {
            self.target_rows = self.target_rows.max(table.source.rows_estimate);
        }
        self
    }

    /// Returns the number of rows that the table loses, and that it has.
    fn share(self, table: &TablePlan) -> (u64, u64) {
        let mut deleted = self.deleted;
        // Without a key, an update appears as a deletion and an insertion.
        if table.change_key().is_empty() {
            deleted = deleted.saturating_sub(self.inserted);
        }
        (deleted, self.target_rows)
    }
}

/// Fails if the changes to any of `tables` exceed the limit. A partitioned table counts the rows of
/// its table partitions.
pub fn check<'a>(
    spec: &JobSpec,
    tables: impl IntoIterator<Item = (&'a TablePlan, PlannedChanges)>,
) -> Result<(), Failure> {
    let tables = Vec::from_iter(tables);
    let parents = spec.source.engine().map_or_else(BTreeMap::new, |engine| {
        table_hierarchy::partition_parent_names(
            engine,
            tables.iter().map(|(table, _)| &table.source),
        )
    });
    let mut totals: BTreeMap<String, (u64, u64)> = BTreeMap::new();
    for (table, changes) in &tables {
        let (own, (deleted, rows)) = (table.source.full_name(), changes.share(table));
        for name in std::iter::successors(Some(&own), |name| parents.get(*name)).take(tables.len())
        {
            let total = totals.entry(name.clone()).or_default();
            *total = (
                total.0.saturating_add(deleted),
                total.1.saturating_add(rows),
            );
        }
    }
    let mut excess = Vec::new();
    for (table, _) in &tables {
        let (deleted, rows) = totals[&table.source.full_name()];
        if deleted > DELETED_ROWS_MAX && deleted > rows.saturating_mul(DELETED_PERCENT_MAX) / 100 {
            excess.push(format!(
                "{deleted} of {rows} rows of {}",
                table.target.full_name()
            ));
        }
    }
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
    Err(refusal(spec, what))
}

/// Fails if an adoption would delete or overwrite most of the target's rows, because only equal rows
/// show that the databases belong together. All tables count together, since every row of one busy
/// table may have changed since a dump.
pub fn check_adoption<'a>(
    spec: &JobSpec,
    tables: impl Iterator<Item = (&'a TablePlan, PlannedChanges)>,
) -> Result<(), Failure> {
    let mut total = PlannedChanges::default();
    for (table, changes) in tables {
        // Unless the user named an added table, the target's table may be an unrelated one.
        let pattern = exact_pattern(&table.source.full_name());
        let is_unnamed = spec
            .reload()
            .is_some_and(|reload| !reload.within.contains(&pattern));
        let lost = changes.deleted + changes.overwritten;
        let is_unknown = table.has_incomparable_column() && changes.target_rows > 0;
        if is_unnamed && (lost > 0 || is_unknown) {
            let what = format!(
                "the target already has its own table {}, with rows that the source lacks",
                table.target.full_name()
            );
            return Err(refusal(spec, what));
        }
        if !table.has_incomparable_column() {
            total.merge(changes);
        }
    }
    let (lost, rows) = (total.deleted + total.overwritten, total.target_rows);
    if lost <= DELETED_ROWS_MAX.max(rows / 2) {
        return Ok(());
    }
    let what =
        format!("matching the source would delete or overwrite {lost} of the target's {rows} rows");
    Err(refusal(spec, what))
}

/// Returns a failure that `--allow-mass-delete` overrides.
fn refusal(spec: &JobSpec, what: String) -> Failure {
    let mut failure = Failure::new(Code::TargetActive, what)
        .fix("check that the source is the database that applications write to");
    failure.add_remedies(spec.override_advice("to discard these rows", "--allow-mass-delete"));
    failure
}
