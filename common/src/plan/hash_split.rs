//! Decides which tables are copied in hash classes (see [`RowHash`]).
//!
//! A connector proposes a hash for a table that it cannot split into key ranges. The plan accepts
//! the proposal unless reading the classes at different times could produce a wrong copy.

use std::collections::BTreeSet;

use super::partitioner::TableSplit;
use super::{Plan, TablePlan};
use crate::row::row_hash::RowHash;
use crate::schema::{Column, ForeignKey, KeySample, TableSchema};
use crate::spec::job::{FollowMode, JobSpec};

/// Maximum number of classes of a table. Each class costs the source a scan of the whole table.
pub const CLASSES_MAX: u32 = 8;
/// Maximum number of hashed columns, which limits the source's CPU time per scanned row.
const COLUMNS_MAX: usize = 16;

/// Proposes at most `buckets` hash classes. A table with a key is hashed by that key, so that a row
/// stays in its class. Other tables are hashed by the columns for which `is_logged_as_read` holds:
/// the change log and a read yield the same bytes. The sample is empty if there is no such column.
pub fn propose_classes(
    table: &TableSchema,
    buckets: u32,
    is_logged_as_read: impl Fn(&Column) -> bool,
) -> KeySample {
    let mut columns = table.change_key();
    if columns.is_empty() {
        let usable = table
            .copied_columns()
            .filter(|column| is_logged_as_read(column));
        columns.extend(usable.take(COLUMNS_MAX).map(|column| column.name.clone()));
    }
    if columns.is_empty() || buckets < 2 {
        return KeySample::default();
    }
    let classes = buckets.min(CLASSES_MAX);
    RowHash { columns, classes }.to_sample()
}

/// Confirms each proposed hash, or replaces it by [`TableSplit::Whole`]. Classes beyond
/// the number of `writers` add scans but no speed, so only a few are kept for workers that join later.
///
/// In a CDC job, a table without a key also loses any split by a rowid or an uncopied key, because
/// the replay could not tell the partition of a change. An archive source has no changes.
pub(super) fn restrict_splits(mut plan: Plan, spec: &JobSpec, writers: u32) -> Plan {
    let replays = plan.follow != FollowMode::Off && plan.source.archive.is_none();
    let cascading = tables_in_cascades(&plan.tables);
    for table in &mut plan.tables {
        let TableSplit::Hashed(hash) = &table.split else {
            let is_bucketed = matches!(table.split, TableSplit::Bucketed { .. });
            if is_bucketed && replays && table.change_key().is_empty() {
                table.split = TableSplit::Whole;
            }
            continue;
        };
        let classes = writers
            .max(CLASSES_MAX / 2)
            .min(plan.target.writers_max)
            .min(hash.classes);
        let is_by_key = table.source.change_key() == hash.columns;
        let is_safe = match plan.follow {
            // Nothing would notice an update that moves a row into a class that was already read.
            FollowMode::Off => is_by_key || !spec.allow_changing_source,
            _ if is_by_key => !table.change_key().is_empty(),
            _ => can_replay_by_class(table) && !cascading.contains(&table.source.name),
        };
        table.split = if is_safe && classes > 1 {
            TableSplit::Hashed(RowHash {
                classes,
                ..hash.clone()
            })
        } else {
            TableSplit::Whole
        };
    }
    plan
}

/// Returns whether each class of a table without a key may have its own snapshot. Until the replay
/// ends, the target can hold two versions of a row, which a unique index would reject.
fn can_replay_by_class(table: &TablePlan) -> bool {
    table.change_key().is_empty()
        && table.target.primary_key.is_empty()
        && !table.target.indexes.iter().any(|index| index.unique)
}

/// Returns the tables at either end of a foreign key with an action. CDC replays an unlogged action
/// on all rows of a table, so it cannot leave out the classes that already contain the effect.
fn tables_in_cascades(tables: &[TablePlan]) -> BTreeSet<String> {
    let has_action = |key: &&ForeignKey| {
        let rules = [&key.on_delete, &key.on_update];
        rules
            .iter()
            .any(|rule| *rule == "CASCADE" || rule.starts_with("SET "))
    };
    let mut names = BTreeSet::new();
    for table in tables {
        for key in table.source.foreign_keys.iter().filter(has_action) {
            names.extend([table.source.name.clone(), key.references_table.clone()]);
        }
    }
    names
}
