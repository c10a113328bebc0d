//! Reads the foreign keys through which writes to other tables can reach the job's tables.

use std::collections::BTreeMap;

use common::base::limits;
use connector_base::Result;

use super::BlockedTableName;
use crate::connection::quote::{quote_ident, text_literal};
use crate::connection::session::MysqlSession;

pub(super) struct ForeignKeyLink {
    pub name: String,
    pub child: BlockedTableName,
    pub parent: BlockedTableName,
    delete_rule: String,
    update_rule: String,
    /// The quoted (child, parent) columns, once [`read_columns`] has run.
    pub columns: Vec<(String, String)>,
}

impl ForeignKeyLink {
    /// Returns the event that an event on the parent causes on the child.
    pub(super) fn child_event(&self, event: &str) -> Option<&'static str> {
        let rule = match event {
            "DELETE" => &self.delete_rule,
            "UPDATE" => &self.update_rule,
            _ => return None,
        };
        match rule.as_str() {
            "CASCADE" if event == "DELETE" => Some("DELETE"),
            "CASCADE" | "SET NULL" | "SET DEFAULT" => Some("UPDATE"),
            _ => None,
        }
    }

    pub(super) fn cascades(&self) -> bool {
        self.child_event("DELETE")
            .or(self.child_event("UPDATE"))
            .is_some()
    }
}

/// Returns the foreign keys of a database's tables, without their columns.
pub(super) async fn read_foreign_keys(
    session: &mut MysqlSession,
    database: &str,
) -> Result<Vec<ForeignKeyLink>> {
    let sql = format!(
        "SELECT constraint_name, constraint_schema, table_name, unique_constraint_schema, \
         referenced_table_name, delete_rule, update_rule FROM information_schema.referential_constraints \
         WHERE constraint_schema = {}",
        text_literal(database)
    );
    let rows = session
        .query_with_timeout(&sql, limits::CATALOG_DEADLINE_MS)
        .await?;
    let link = |row: Vec<Option<String>>| {
        let mut cells = row.into_iter().map(Option::unwrap_or_default);
        let mut cell = || cells.next().unwrap_or_default();
        ForeignKeyLink {
            name: cell(),
            child: (cell(), cell()),
            parent: (cell(), cell()),
            delete_rule: cell(),
            update_rule: cell(),
            columns: Vec::new(),
        }
    };
    Ok(rows.into_iter().map(link).collect())
}

/// Fills in the columns of `keys`, with one query per database.
pub(super) async fn read_columns(
    session: &mut MysqlSession,
    keys: Vec<&mut ForeignKeyLink>,
) -> Result<()> {
    let mut databases: BTreeMap<String, BTreeMap<_, _>> = BTreeMap::new();
    for key in keys {
        let database = databases.entry(key.child.0.clone()).or_default();
        database.insert((key.child.1.clone(), key.name.clone()), key);
    }
    for (database, mut keys) in databases {
        let sql = format!(
            "SELECT table_name, constraint_name, column_name, referenced_column_name FROM \
             information_schema.key_column_usage WHERE table_schema = {} AND referenced_column_name IS NOT NULL",
            text_literal(&database)
        );
        for row in session
            .query_with_timeout(&sql, limits::CATALOG_DEADLINE_MS)
            .await?
        {
            let mut cells = row.into_iter().map(Option::unwrap_or_default);
            let mut cell = || cells.next().unwrap_or_default();
            if let Some(key) = keys.get_mut(&(cell(), cell())) {
                key.columns
                    .push((quote_ident(&cell()), quote_ident(&cell())));
            }
        }
    }
    Ok(())
}
