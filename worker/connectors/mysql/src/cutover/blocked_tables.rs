//! Determines which tables need write-blocking triggers: the job's tables and all ancestors whose
//! foreign key cascades can change them. An ancestor rejects only the writes that would cascade to a
//! blocked row.

use std::collections::{BTreeMap, BTreeSet};

use common::base::limits;
use common::cutover::block_scope::{BlockScope, trigger_condition};
use common::plan::scope::RowPredicate;
use connector_base::{Result, WriteBlockRequest};

use super::foreign_keys::{ForeignKeyLink, read_columns, read_foreign_keys};
use super::{BlockedTableName, InstalledTrigger, TRIGGER_EVENTS};
use crate::connection::quote::{database_of, quote_ident, text_literal};
use crate::connection::session::{MysqlHost, MysqlSession};

/// The number of foreign keys that a trigger follows. A longer cascade is assumed to reach a blocked
/// row.
const CASCADE_DEPTH_MAX: usize = 4;

/// The rows for which a trigger consults the control row.
pub(super) struct TriggerConditions {
    /// SQL conditions, any of which suffices.
    pub any_of: Vec<String>,
    /// Whether they need the values that the server generates when it stores the row.
    pub needs_stored_row: bool,
}

/// The set of tables that need write-blocking triggers.
#[derive(Default)]
pub(super) struct BlockedTables {
    /// Whether the server compares table names case-insensitively. If it does not, `A` and `a` need
    /// separate triggers.
    ignores_case: bool,
    /// The original table names, keyed by the form that the server compares.
    tables: BTreeMap<BlockedTableName, BlockedTableName>,
    /// The job's tables by the same key, with a predicate if only some rows are blocked.
    own: BTreeMap<BlockedTableName, Option<RowPredicate>>,
    /// The foreign keys in the tables' databases, by the lower-case name of their parent.
    foreign_keys: BTreeMap<BlockedTableName, Vec<ForeignKeyLink>>,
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

    fn add_own(&mut self, table: BlockedTableName, predicate: Option<&RowPredicate>) {
        self.own.insert(self.key(&table), predicate.cloned());
        self.add(table);
    }

    fn contains(&self, table: &BlockedTableName) -> bool {
        self.tables.contains_key(&self.key(table))
    }

    pub(super) fn databases(&self) -> BTreeSet<String> {
        let databases = self.tables.values().map(|(database, _)| database.clone());
        databases.collect()
    }

    pub(super) fn is_own(&self, table: &BlockedTableName) -> bool {
        self.own.contains_key(&self.key(table))
    }

    pub(super) fn is_whole(&self, table: &BlockedTableName) -> bool {
        matches!(self.own.get(&self.key(table)), Some(None))
    }

    /// Returns the tables outside the job that need triggers.
    pub(super) fn ancestors(&self) -> Vec<&BlockedTableName> {
        self.tables
            .values()
            .filter(|table| !self.is_own(table))
            .collect()
    }

    /// Describes the foreign keys between the job's tables and other tables.
    pub(super) fn boundary_keys(&self) -> Vec<String> {
        let keys = self.foreign_keys.values().flatten();
        let keys = keys.filter(|key| self.is_own(&key.child) != self.is_own(&key.parent));
        keys.map(
            |ForeignKeyLink {
                 name,
                 child,
                 parent,
                 ..
             }| {
                format!(
                    "{name} ({}.{} to {}.{})",
                    child.0, child.1, parent.0, parent.1
                )
            },
        )
        .collect()
    }

    pub(super) fn conditions(&self, table: &BlockedTableName, event: &str) -> TriggerConditions {
        if self.is_whole(table) {
            return TriggerConditions {
                any_of: vec!["TRUE".to_owned()],
                needs_stored_row: false,
            };
        }
        let mut any_of = self.cascade_conditions(table, event, "OLD", 1);
        let needs_stored_row = any_of.is_empty() && event != "DELETE";
        if let Some(Some(predicate)) = self.own.get(&self.key(table)) {
            any_of.push(trigger_condition(predicate, event));
        }
        TriggerConditions {
            any_of,
            needs_stored_row,
        }
    }

    /// Returns, for each foreign key, the condition under which `event` on `row` of `table` cascades
    /// to a blocked row. The reads lock, because a cascade also reaches rows newer than the snapshot.
    fn cascade_conditions(
        &self,
        table: &BlockedTableName,
        event: &str,
        row: &str,
        depth: usize,
    ) -> Vec<String> {
        let alias = format!("sterna_child_{depth}");
        let keys = self
            .foreign_keys
            .get(&lowercase_name(table))
            .into_iter()
            .flatten();
        // The server may report a parent's name in another case, or have tables that differ only so.
        let keys = keys
            .filter(|key| self.key(&key.parent) == self.key(table) || !self.contains(&key.parent));
        let conditions = keys.filter(|key| self.contains(&key.child)).filter_map(|key| {
            let child_event = key.child_event(event)?;
            let is_blocked = match self.own.get(&self.key(&key.child)) {
                Some(Some(predicate)) => predicate.sql(Some(&alias)),
                None if depth < CASCADE_DEPTH_MAX => {
                    let nested = self.cascade_conditions(&key.child, child_event, &alias, depth + 1);
                    (!nested.is_empty()).then(|| nested.join(" OR "))?
                }
                Some(None) | None => "TRUE".to_owned(),
            };
            let (mut join, mut unchanged) = (String::new(), Vec::new());
            for (child, parent) in &key.columns {
                join.push_str(&format!("{alias}.{child} = {row}.{parent} AND "));
                unchanged.push(format!("CAST(OLD.{parent} AS BINARY) <=> CAST(NEW.{parent} AS BINARY)"));
            }
            let (database, name) = (quote_ident(&key.child.0), quote_ident(&key.child.1));
            let exists = format!(
                "EXISTS (SELECT 1 FROM {database}.{name} {alias} WHERE {join}({is_blocked}) LOCK IN SHARE MODE)"
            );
            Some(if event == "UPDATE" && depth == 1 && !unchanged.is_empty() {
                format!("NOT ({}) AND {exists}", unchanged.join(" AND "))
            } else {
                exists
            })
        });
        conditions.collect()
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
                if !covered.contains(&(event.to_owned(), key.clone()))
                    && !self.conditions(table, event).any_of.is_empty()
                {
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
    scope: &BlockScope,
) -> Result<BlockedTables> {
    let folds = session
        .query_value("SELECT @@lower_case_table_names")
        .await?;
    let mut all = BlockedTables {
        ignores_case: folds.as_deref() != Some("0"),
        ..BlockedTables::default()
    };
    for table in work.tables.iter().filter(|table| scope.blocks(table)) {
        let database = database_of(&host.database, table).to_owned();
        all.add_own((database, table.name.clone()), scope.predicate(table));
    }
    let mut scanned: BTreeSet<String> = BTreeSet::new();
    let mut resolved: BTreeSet<BlockedTableName> = BTreeSet::new();
    let mut keys: Vec<ForeignKeyLink> = Vec::new();
    loop {
        for database in all.databases() {
            if !scanned.contains(&database) {
                keys.extend(read_foreign_keys(session, &database).await?);
                scanned.insert(database);
            }
        }
        let parents = keys
            .iter()
            .filter(|key| key.cascades() && all.contains(&key.child));
        let parents = parents.map(|key| &key.parent);
        let parents = parents.filter(|parent| !all.contains(parent) && !resolved.contains(*parent));
        let parents: BTreeSet<BlockedTableName> = parents.cloned().collect();
        if parents.is_empty() {
            break;
        }
        for parent in resolve_parents(session, &parents).await? {
            all.add(parent);
        }
        resolved.extend(parents);
    }
    let followed =
        Vec::from_iter(keys.iter_mut().filter(|key| {
            key.cascades() && all.contains(&key.child) && !all.is_whole(&key.parent)
        }));
    read_columns(session, followed).await?;
    for key in keys {
        all.foreign_keys
            .entry(lowercase_name(&key.parent))
            .or_default()
            .push(key);
    }
    Ok(all)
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
                ..BlockedTables::default()
            };
            tables.add_own(name("A"), None);
            tables.add_own(name("a"), None);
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
