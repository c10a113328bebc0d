//! Keeps the columns that only the target has out of reverse replication. They are outside the job's
//! scope, so their values stay on the target.
//!
//! A worker lists them among the `unrelated_tables` of [`super::InstalledBlocks`], which cannot get
//! another field.

use crate::spec::job::JobSpec;
use crate::spec::transform_rules::ColumnRule;

/// Separates a table from a column in such an entry. No engine allows it in a name.
const SEPARATOR: char = '\0';

/// A column of a target table that its source table lacks.
#[derive(Clone, Debug)]
pub struct TargetOnlyColumn {
    /// The full name of the table on the target.
    pub table: String,
    pub name: String,
}

impl TargetOnlyColumn {
    pub fn new(table: &str, name: &str) -> TargetOnlyColumn {
        TargetOnlyColumn {
            table: table.to_owned(),
            name: name.to_owned(),
        }
    }

    pub fn to_entry(&self) -> String {
        format!("{}{SEPARATOR}{}", self.table, self.name)
    }
}

/// Removes the results of [`TargetOnlyColumn::to_entry`] from a list of tables, and returns them.
pub fn take_entries(unrelated: &mut Vec<String>) -> Vec<TargetOnlyColumn> {
    let pairs = unrelated
        .iter()
        .filter_map(|entry| entry.split_once(SEPARATOR));
    let columns = Vec::from_iter(pairs.map(|(table, name)| TargetOnlyColumn::new(table, name)));
    unrelated.retain(|entry| !entry.contains(SEPARATOR));
    columns
}

/// Adds the rules with which a reverse replication job omits `columns`. That job must not mirror the
/// schema.
pub fn omit(stream: &mut JobSpec, columns: &[TargetOnlyColumn]) {
    for column in columns {
        stream.rule_mut(&column.table).columns.push(ColumnRule {
            column: column.name.clone(),
            drop: true,
            ..ColumnRule::default()
        });
    }
}
