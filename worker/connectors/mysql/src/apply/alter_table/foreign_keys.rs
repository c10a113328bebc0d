//! Drops the foreign keys that the source dropped, and suspends those that block a change.
//!
//! Even without `foreign_key_checks`, the server refuses to change a key's columns or to drop its
//! index. Only planned keys are suspended, because a retry can restore only those.

use std::collections::BTreeSet;

use common::schema::{ForeignKey, TableRef, TableSchema};

use super::table_clauses::{TableClauses, is_key_index};
use crate::connection::quote::{quote_ident, table_name};
use crate::ddl::sql_builder::{foreign_key_sql, named_foreign_keys};

#[derive(Default)]
pub(super) struct KeyStatements {
    pub drops: Vec<String>,
    /// The statements that restore the suspended keys, before any table is renamed.
    pub restores: Vec<String>,
    /// The same with the old column names, for an alteration that fails.
    pub rollbacks: Vec<String>,
}

impl KeyStatements {
    /// Adds the statements for the keys of one table. `job_tables` has the current names of all tables.
    pub(crate) fn add_table(
        &mut self,
        database: &str,
        (planned, existing): (&TableSchema, &TableSchema),
        altered: &[TableClauses<'_>],
        job_tables: &BTreeSet<TableRef>,
    ) {
        let find = |name: TableRef| {
            altered.iter().find(|table| {
                table.existing.name == name.name && table.existing.schema == name.schema
            })
        };
        let (child, table) = (find(existing.place()), table_name(database, existing));
        let mut clauses = BTreeSet::new();
        for (position, (name, key)) in named_foreign_keys(planned).into_iter().enumerate() {
            let found = existing
                .foreign_keys
                .iter()
                .find(|other| other.name.eq_ignore_ascii_case(&name));
            let old = found.unwrap_or(key);
            let mut new = old.clone();
            let mut is_dropped =
                child.is_some_and(|child| child.change.drops_foreign_key(position));
            let mut is_affected = false;
            for (side, columns) in [
                (child, &mut new.columns),
                (find(old.parent()), &mut new.references_columns),
            ] {
                let Some(side) = side else { continue };
                for column in columns {
                    // A key that an interrupted attempt has suspended has the names of the old plan.
                    let renamed = match found {
                        Some(_) => side.pending.new_name(column).to_owned(),
                        None => side.change.new_column_name(column).to_owned(),
                    };
                    is_affected |=
                        side.key_columns.contains(column) || side.key_columns.contains(&renamed);
                    is_dropped |= side.pending.dropped.contains(&column.as_str());
                    *column = renamed;
                }
            }
            if found.is_some() && (is_dropped || is_affected) {
                clauses.insert(format!("DROP FOREIGN KEY {}", quote_ident(&name)));
            }
            // RENAME TABLE changes generated key names.
            let is_missing = job_tables.contains(&old.parent())
                && existing
                    .foreign_keys
                    .iter()
                    .all(|other| other.columns != new.columns);
            if is_dropped || !is_affected || !(found.is_some() || is_missing) {
                continue;
            }
            if found.is_some() {
                clauses.extend(keep_index_clauses(planned, existing, old));
            }
            for (list, key) in [(&mut self.restores, &new), (&mut self.rollbacks, old)] {
                let clause = foreign_key_sql(database, &name, key);
                list.push(format!("ALTER TABLE {table} ADD {clause}"));
            }
        }
        if !clauses.is_empty() {
            self.drops.push(format!(
                "ALTER TABLE {table} {}",
                Vec::from_iter(clauses).join(", ")
            ));
        }
    }
}

/// Adding a key replaces an index that the server created for it, unless that was renamed.
/// An unplanned index with the name of the key stays replaceable, because a planned one may follow.
fn keep_index_clauses(planned: &TableSchema, table: &TableSchema, key: &ForeignKey) -> Vec<String> {
    let indexes = table
        .indexes
        .iter()
        .filter(|index| is_key_index(index, &key.columns))
        .filter(|index| index.name != key.name || planned.indexes.contains(index));
    indexes
        .map(|index| format!("RENAME INDEX {0} TO {0}", quote_ident(&index.name)))
        .collect()
}
