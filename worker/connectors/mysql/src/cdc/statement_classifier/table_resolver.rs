//! Resolves table names in the binlog to the job's tables, and recognizes new tables that match the
//! job's selection.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use common::base::id::TableNo;
use common::plan::TablePlan;
use common::plan::naming::is_shadow_table;
use common::schema::{Engine, TableRef};
use common::spec::group::DatabaseSelection;
use common::spec::job::JobSpec;

use crate::connection::session::database_selection::is_selected;
use crate::load::metadata_tables::METADATA_TABLES;

/// A lookup from source database and table name to the job's table number.
#[derive(Clone)]
pub struct TableResolver {
    tables: HashMap<(String, String), TableNo>,
    /// The tables by lower-case name, which several can share on a case-sensitive server.
    folded: HashMap<(String, String), Vec<TableNo>>,
    /// The tables that the binlog does not cover. Only their DDL is reported.
    deferred: BTreeSet<TableNo>,
    /// Whether the server compares table names case-insensitively.
    ignores_case: bool,
    /// The job's source database, in which new tables can be selected.
    database: String,
    /// The databases that take its place, if they are the job's schemas.
    databases: Option<DatabaseSelection>,
    selection: Option<JobSpec>,
    /// Tables that the CDC task already knows about but does not replicate. They are not reported
    /// as new.
    pub strangers: BTreeSet<String>,
}

impl TableResolver {
    pub fn new(
        tables: &[TablePlan],
        database: &str,
        ignores_case: bool,
        selection: Option<JobSpec>,
    ) -> TableResolver {
        let mut names = TableResolver {
            tables: HashMap::new(),
            folded: HashMap::new(),
            deferred: BTreeSet::new(),
            ignores_case,
            database: database.to_owned(),
            databases: selection.as_ref().and_then(|spec| spec.source.databases()),
            selection,
            strangers: BTreeSet::new(),
        };
        for (no, table) in tables.iter().enumerate() {
            names.insert(TableNo(no as u32), &table.source.place());
            if table.log_gap(Engine::Mysql).is_some() {
                names.deferred.insert(TableNo(no as u32));
            }
        }
        names
    }

    /// Returns a resolver in which tables have their `earlier` names. [`Self::find_folded`] also
    /// accepts the planned names, which the server's current triggers and routines use.
    pub(crate) fn with_names(&self, earlier: &BTreeMap<TableNo, &TableRef>) -> TableResolver {
        let mut names = self.clone();
        names.tables.retain(|_, no| !earlier.contains_key(no));
        for (no, table) in earlier {
            names.insert(*no, table);
        }
        names
    }

    fn insert(&mut self, no: TableNo, table: &TableRef) {
        let schema = table.schema.as_deref().unwrap_or(&self.database);
        let key = (
            self.normalize_case(schema),
            self.normalize_case(&table.name),
        );
        let folded = (key.0.to_lowercase(), key.1.to_lowercase());
        self.folded.entry(folded).or_default().push(no);
        self.tables.insert(key, no);
    }

    pub fn find(&self, schema: &str, name: &str) -> Option<TableNo> {
        let key = (self.normalize_case(schema), self.normalize_case(name));
        self.tables.get(&key).copied()
    }

    /// Returns whether the table's row changes are decoded.
    pub(crate) fn is_covered(&self, table: TableNo) -> bool {
        !self.deferred.contains(&table)
    }

    /// Finds the tables with a lower-case name, regardless of the server's case sensitivity.
    pub(crate) fn find_folded(&self, name: &(String, String)) -> Vec<TableNo> {
        self.folded.get(name).cloned().unwrap_or_default()
    }

    pub fn all(&self) -> Vec<TableNo> {
        let mut all: Vec<TableNo> = self.tables.values().copied().collect();
        all.sort_unstable();
        all
    }

    /// Returns all job tables in the given database.
    pub(crate) fn of_database(&self, schema: &str) -> Vec<TableNo> {
        let schema = self.normalize_case(schema);
        let tables = self
            .tables
            .iter()
            .filter(|((database, _), _)| *database == schema);
        tables.map(|(_, no)| *no).collect()
    }

    /// Returns whether a table matches the job's selection but is not yet part of the job.
    pub fn is_new(&self, schema: &str, name: &str) -> bool {
        let Some(selection) = &self.selection else {
            return false;
        };
        let chosen = |name: &str| selection.chooses(&self.full_name(schema, name));
        let is_in_job = match &self.databases {
            Some(databases) => is_selected(databases, schema, self.ignores_case),
            None => self.normalize_case(schema) == self.normalize_case(&self.database),
        };
        is_in_job
            && self.find(schema, name).is_none()
            && !self.strangers.contains(&self.full_name(schema, name))
            && !METADATA_TABLES.contains(&name)
            && chosen(name)
            && !is_shadow_table(name, |base| {
                self.find(schema, base).is_some() || !chosen(base)
            })
    }

    /// Returns the name that a new table would have in the job.
    pub(crate) fn full_name(&self, schema: &str, name: &str) -> String {
        match self.databases {
            Some(_) => format!("{schema}.{name}"),
            None => name.to_owned(),
        }
    }

    /// Returns whether a result of [`Self::full_name`] denotes a table of the job.
    pub(crate) fn contains(&self, full_name: &str) -> bool {
        if self.databases.is_none() {
            return self.find(&self.database, full_name).is_some();
        }
        let mut dots = full_name.match_indices('.');
        dots.any(|(at, _)| self.find(&full_name[..at], &full_name[at + 1..]).is_some())
    }

    pub(crate) fn normalize_case(&self, name: &str) -> String {
        if self.ignores_case {
            name.to_lowercase()
        } else {
            name.to_owned()
        }
    }
}
