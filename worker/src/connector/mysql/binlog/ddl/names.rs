//! Resolves table names in the binlog to the job's tables, and recognizes new tables that match the
//! job's selection.

use std::collections::{BTreeSet, HashMap};

use common::id::TableNo;
use common::job::JobSpec;
use common::naming::is_helper;
use common::plan::TablePlan;

use crate::connector::mysql::fence::BESIDE;

/// A lookup from source database and table name to the job's table number.
pub struct Names {
    tables: HashMap<(String, String), TableNo>,
    /// Whether the server compares table names case-insensitively.
    folded: bool,
    /// The job's source database, in which new tables can be selected.
    database: String,
    choice: Option<JobSpec>,
    /// Tables that the CDC task already knows about but does not replicate. They are not reported
    /// as new.
    pub strangers: BTreeSet<String>,
}

impl Names {
    pub fn new(
        tables: &[TablePlan],
        database: &str,
        folded: bool,
        choice: Option<JobSpec>,
    ) -> Names {
        let mut names = Names {
            tables: HashMap::new(),
            folded,
            database: database.to_owned(),
            choice,
            strangers: BTreeSet::new(),
        };
        for (no, table) in tables.iter().enumerate() {
            let schema = table.source.schema.as_deref().unwrap_or(database);
            let key = (names.fold(schema), names.fold(&table.source.name));
            names.tables.insert(key, TableNo(no as u32));
        }
        names
    }

    pub fn find(&self, schema: &str, name: &str) -> Option<TableNo> {
        let key = (self.fold(schema), self.fold(name));
        self.tables.get(&key).copied()
    }

    /// Finds a table by its lower-case name, regardless of the server's case sensitivity.
    pub fn find_folded(&self, (schema, name): &(String, String)) -> Option<TableNo> {
        let same = |known: &(String, String)| {
            known.0.to_lowercase() == *schema && known.1.to_lowercase() == *name
        };
        let mut tables = self.tables.iter();
        tables.find(|(known, _)| same(known)).map(|(_, no)| *no)
    }

    pub fn all(&self) -> Vec<TableNo> {
        let mut all: Vec<TableNo> = self.tables.values().copied().collect();
        all.sort_unstable();
        all
    }

    /// Returns all job tables in the given database.
    pub fn of_database(&self, schema: &str) -> Vec<TableNo> {
        let schema = self.fold(schema);
        let there = self.tables.iter().filter(|((ours, _), _)| *ours == schema);
        there.map(|(_, no)| *no).collect()
    }

    /// Returns whether a table matches the job's selection but is not yet part of the job.
    pub fn is_new(&self, schema: &str, name: &str) -> bool {
        let Some(choice) = &self.choice else {
            return false;
        };
        let chosen = |name: &str| !choice.select(&[name]).0.is_empty();
        self.fold(schema) == self.fold(&self.database)
            && self.find(schema, name).is_none()
            && !self.strangers.contains(name)
            && !BESIDE.contains(&name)
            && chosen(name)
            && !is_helper(name, |of| self.find(schema, of).is_some() || !chosen(of))
    }

    fn fold(&self, name: &str) -> String {
        if self.folded {
            name.to_lowercase()
        } else {
            name.to_owned()
        }
    }
}
