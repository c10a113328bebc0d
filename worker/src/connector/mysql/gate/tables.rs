//! Determines which tables need write-blocking triggers: the job's tables and all ancestors whose
//! foreign key cascades can change them.

use std::collections::{BTreeMap, BTreeSet};

use common::limits;

use super::super::quote::{database_of, text};
use super::super::session::{Host, Session};
use super::{EVENTS, Guard, Name};
use crate::connector::{GuardWork, Result};

/// The set of tables that need write-blocking triggers.
pub(super) struct Guarded {
    /// Whether the server compares table names case-insensitively. If it does not, `A` and `a` need
    /// separate triggers.
    folds: bool,
    /// The original table names, keyed by the form that the server compares.
    tables: BTreeMap<Name, Name>,
}

fn lower((database, table): &Name) -> Name {
    (database.to_lowercase(), table.to_lowercase())
}

impl Guarded {
    fn key(&self, table: &Name) -> Name {
        if self.folds {
            lower(table)
        } else {
            table.clone()
        }
    }

    fn add(&mut self, table: Name) {
        let key = self.key(&table);
        self.tables.entry(key).or_insert(table);
    }

    fn has(&self, table: &Name) -> bool {
        self.tables.contains_key(&self.key(table))
    }

    pub(super) fn databases(&self) -> BTreeSet<String> {
        let databases = self.tables.values().map(|(database, _)| database.clone());
        databases.collect()
    }

    /// Returns every (event, table) pair that has no write-blocking trigger.
    pub(super) fn bare(&self, there: &[Guard]) -> Vec<(&'static str, &Name)> {
        let duty = |guard: &Guard| (guard.event.clone(), self.key(&guard.table));
        let duties: BTreeSet<(String, Name)> = there.iter().map(duty).collect();
        let mut bare = Vec::new();
        for (key, table) in &self.tables {
            for event in EVENTS {
                if !duties.contains(&(event.to_owned(), key.clone())) {
                    bare.push((event, table));
                }
            }
        }
        bare
    }
}

pub(super) async fn guarded(
    session: &mut Session,
    host: &Host,
    work: &GuardWork,
) -> Result<Guarded> {
    let folds = session.cell("SELECT @@lower_case_table_names").await?;
    let mut all = Guarded {
        folds: folds.as_deref() != Some("0"),
        tables: BTreeMap::new(),
    };
    for table in &work.tables {
        let database = database_of(&host.database, table).to_owned();
        all.add((database, table.name.clone()));
    }
    let mut asked: BTreeSet<String> = BTreeSet::new();
    let mut sought: BTreeSet<Name> = BTreeSet::new();
    let mut keys: Vec<(Name, Name)> = Vec::new();
    loop {
        for database in all.databases() {
            if !asked.contains(&database) {
                keys.extend(acting_keys(session, &database).await?);
                asked.insert(database);
            }
        }
        let above = keys.iter().filter(|(child, _)| all.has(child));
        let above = above.map(|(_, parent)| parent);
        let above = above.filter(|parent| !all.has(parent) && !sought.contains(*parent));
        let above: BTreeSet<Name> = above.cloned().collect();
        if above.is_empty() {
            return Ok(all);
        }
        for parent in listed(session, &above).await? {
            all.add(parent);
        }
        sought.extend(above);
    }
}

/// Returns the (child, parent) tables of every cascading foreign key in a database.
async fn acting_keys(session: &mut Session, database: &str) -> Result<Vec<(Name, Name)>> {
    let acts = "('CASCADE', 'SET NULL', 'SET DEFAULT')";
    let sql = format!(
        "SELECT constraint_schema, table_name, unique_constraint_schema, referenced_table_name FROM \
         information_schema.referential_constraints WHERE constraint_schema = {} AND (delete_rule IN \
         {acts} OR update_rule IN {acts})",
        text(database)
    );
    let rows = session
        .rows_within(&sql, limits::CATALOG_DEADLINE_MS)
        .await?;
    let pair = |row: Vec<Option<String>>| {
        let mut cells = row.into_iter().map(Option::unwrap_or_default);
        let mut cell = || cells.next().unwrap_or_default();
        ((cell(), cell()), (cell(), cell()))
    };
    Ok(rows.into_iter().map(pair).collect())
}

/// Resolves parent table names from foreign keys to their names in the catalog.
async fn listed(session: &mut Session, parents: &BTreeSet<Name>) -> Result<Vec<Name>> {
    let databases: BTreeSet<&String> = parents.iter().map(|(database, _)| database).collect();
    let mut there: Vec<Name> = Vec::new();
    for database in databases {
        // Selecting only names avoids opening the tables.
        let sql = format!(
            "SELECT table_name FROM information_schema.tables WHERE table_schema = {}",
            text(database)
        );
        let rows = session
            .rows_within(&sql, limits::CATALOG_DEADLINE_MS)
            .await?;
        let tables = rows.into_iter().flatten().flatten();
        there.extend(tables.map(|table| (database.clone(), table)));
    }
    let meant = parents.iter().flat_map(|parent| meant(parent, &there));
    Ok(meant.collect())
}

/// Matches a parent table name against the catalog, ignoring case if there is no exact match. An
/// unlisted name is kept, so that creating its triggers reports the problem.
fn meant(parent: &Name, there: &[Name]) -> Vec<Name> {
    if there.contains(parent) {
        return vec![parent.clone()];
    }
    let alike = there.iter().filter(|one| lower(one) == lower(parent));
    let alike: Vec<Name> = alike.cloned().collect();
    if alike.is_empty() {
        vec![parent.clone()]
    } else {
        alike
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn name(table: &str) -> Name {
        ("shop".to_owned(), table.to_owned())
    }

    #[test]
    fn a_guard_is_one_of_its_own_table() {
        let there = EVENTS.map(|event| Guard {
            name: String::new(),
            table: name("a"),
            event: event.to_owned(),
        });
        for (folds, bare) in [(false, EVENTS.len()), (true, 0)] {
            let mut guarded = Guarded {
                folds,
                tables: BTreeMap::new(),
            };
            guarded.add(name("A"));
            guarded.add(name("a"));
            assert_eq!(guarded.bare(&there).len(), bare, "folds: {folds}");
        }
    }

    #[test]
    fn a_parent_is_the_one_that_the_catalogue_has() {
        let there = [name("Users"), name("users"), name("Orders")];
        for (said, meant_by_it) in [("users", "users"), ("orders", "Orders"), ("gone", "gone")] {
            assert_eq!(meant(&name(said), &there), [name(meant_by_it)]);
        }
    }
}
