//! Determines which tables need write-blocking triggers: the job's tables and all ancestors whose
//! foreign key cascades can change them.

use std::collections::{BTreeMap, BTreeSet};

use common::base::limits;
use connector_base::{Result, WriteBlockRequest};

use super::{BlockedTableName, InstalledTrigger, TRIGGER_EVENTS};
use crate::connection::quote::{database_of, text_literal};
use crate::connection::session::{MysqlHost, MysqlSession};

/// The set of tables that need write-blocking triggers.
pub(super) struct BlockedTables {
    /// Whether the server compares table names case-insensitively. If it does not, `A` and `a` need
    /// separate triggers.
    ignores_case: bool,
    /// The original table names, keyed by the form that the server compares.
    tables: BTreeMap<BlockedTableName, BlockedTableName>,
}

fn lowercase_name((database, table): &BlockedTableName) -> BlockedTableName {
    (database.to_lowercase(), table.to_lowercase())
}

impl BlockedTables {
    fn key(&self, table: &BlockedTableName) -> BlockedTableName {
        if self.ignores_case {
            lowercase_name(table)
        } else {
            table.clone()
        }
    }

    fn add(&mut self, table: BlockedTableName) {
        let key = self.key(&table);
        self.tables.entry(key).or_insert(table);
    }

    fn contains(&self, table: &BlockedTableName) -> bool {
        self.tables.contains_key(&self.key(table))
    }

    pub(super) fn databases(&self) -> BTreeSet<String> {
        let databases = self.tables.values().map(|(database, _)| database.clone());
        databases.collect()
    }

    /// Returns every (event, table) pair that has no write-blocking trigger.
    pub(super) fn missing_triggers(
        &self,
        installed: &[InstalledTrigger],
    ) -> Vec<(&'static str, &BlockedTableName)> {
        let trigger_key =
            |trigger: &InstalledTrigger| (trigger.event.clone(), self.key(&trigger.table));
        let covered: BTreeSet<(String, BlockedTableName)> =
            installed.iter().map(trigger_key).collect();
        let mut missing = Vec::new();
        for (key, table) in &self.tables {
            for event in TRIGGER_EVENTS {
                if !covered.contains(&(event.to_owned(), key.clone())) {
                    missing.push((event, table));
                }
            }
        }
        missing
    }
}

pub(super) async fn tables_to_block(
    session: &mut MysqlSession,
    host: &MysqlHost,
    work: &WriteBlockRequest,
) -> Result<BlockedTables> {
    let folds = session
        .query_value("SELECT @@lower_case_table_names")
        .await?;
    let mut all = BlockedTables {
        ignores_case: folds.as_deref() != Some("0"),
        tables: BTreeMap::new(),
    };
    for table in &work.tables {
        let database = database_of(&host.database, table).to_owned();
        all.add((database, table.name.clone()));
    }
    let mut scanned: BTreeSet<String> = BTreeSet::new();
    let mut resolved: BTreeSet<BlockedTableName> = BTreeSet::new();
    let mut keys: Vec<(BlockedTableName, BlockedTableName)> = Vec::new();
    loop {
        for database in all.databases() {
            if !scanned.contains(&database) {
                keys.extend(cascading_foreign_keys(session, &database).await?);
                scanned.insert(database);
            }
        }
        let parents = keys.iter().filter(|(child, _)| all.contains(child));
        let parents = parents.map(|(_, parent)| parent);
        let parents = parents.filter(|parent| !all.contains(parent) && !resolved.contains(*parent));
        let parents: BTreeSet<BlockedTableName> = parents.cloned().collect();
        if parents.is_empty() {
            return Ok(all);
        }
        for parent in resolve_parents(session, &parents).await? {
            all.add(parent);
        }
        resolved.extend(parents);
    }
}

/// Returns the (child, parent) tables of every cascading foreign key in a database.
async fn cascading_foreign_keys(
    session: &mut MysqlSession,
    database: &str,
) -> Result<Vec<(BlockedTableName, BlockedTableName)>> {
    let acts = "('CASCADE', 'SET NULL', 'SET DEFAULT')";
    let sql = format!(
        "SELECT constraint_schema, table_name, unique_constraint_schema, referenced_table_name FROM \
         information_schema.referential_constraints WHERE constraint_schema = {} AND (delete_rule IN \
         {acts} OR update_rule IN {acts})",
        text_literal(database)
    );
    let rows = session
        .query_with_timeout(&sql, limits::CATALOG_DEADLINE_MS)
        .await?;
    let pair = |row: Vec<Option<String>>| {
        let mut cells = row.into_iter().map(Option::unwrap_or_default);
        let mut cell = || cells.next().unwrap_or_default();
        ((cell(), cell()), (cell(), cell()))
    };
    Ok(rows.into_iter().map(pair).collect())
}

/// Resolves parent table names from foreign keys to their names in the catalog.
async fn resolve_parents(
    session: &mut MysqlSession,
    parents: &BTreeSet<BlockedTableName>,
) -> Result<Vec<BlockedTableName>> {
    let databases: BTreeSet<&String> = parents.iter().map(|(database, _)| database).collect();
    let mut existing: Vec<BlockedTableName> = Vec::new();
    for database in databases {
        // Selecting only names avoids opening the tables.
        let sql = format!(
            "SELECT table_name FROM information_schema.tables WHERE table_schema = {}",
            text_literal(database)
        );
        let rows = session
            .query_with_timeout(&sql, limits::CATALOG_DEADLINE_MS)
            .await?;
        let tables = rows.into_iter().flatten().flatten();
        existing.extend(tables.map(|table| (database.clone(), table)));
    }
    let resolved = parents
        .iter()
        .flat_map(|parent| match_parent(parent, &existing));
    Ok(resolved.collect())
}

/// Matches a parent table name against the catalog, ignoring case if there is no exact match. An
/// unlisted name is kept, so that creating its triggers reports the problem.
fn match_parent(parent: &BlockedTableName, existing: &[BlockedTableName]) -> Vec<BlockedTableName> {
    if existing.contains(parent) {
        return vec![parent.clone()];
    }
    let matching = existing
        .iter()
        .filter(|table| lowercase_name(table) == lowercase_name(parent));
    let matching: Vec<BlockedTableName> = matching.cloned().collect();
    if matching.is_empty() {
        vec![parent.clone()]
    } else {
        matching
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn name(table: &str) -> BlockedTableName {
        ("shop".to_owned(), table.to_owned())
    }

    #[test]
    fn matches_triggers_with_server_case_sensitivity() {
        let installed = TRIGGER_EVENTS.map(|event| InstalledTrigger {
            name: String::new(),
            table: name("a"),
            event: event.to_owned(),
        });
        for (folds, missing) in [(false, TRIGGER_EVENTS.len()), (true, 0)] {
            let mut tables = BlockedTables {
                ignores_case: folds,
                tables: BTreeMap::new(),
            };
            tables.add(name("A"));
            tables.add(name("a"));
            assert_eq!(
                tables.missing_triggers(&installed).len(),
                missing,
                "folds: {folds}"
            );
        }
    }

    #[test]
    fn resolves_parent_to_its_catalog_name() {
        let existing = [name("Users"), name("users"), name("Orders")];
        for (parent, expected) in [("users", "users"), ("orders", "Orders"), ("gone", "gone")] {
            assert_eq!(match_parent(&name(parent), &existing), [name(expected)]);
        }
    }
}
