//! The tables and views that a view may read, by their source names.

use std::collections::BTreeMap;

use super::TranslatedView;
use crate::schema::{TableRef, TableSchema};
use crate::spec::name_rule::NameRule;

/// The time zone in which the job converts each column of a table, by its source name.
pub(crate) type TimeZones = BTreeMap<String, String>;

#[derive(Debug, Default)]
pub struct Relations {
    source_schema: Option<String>,
    target_schema: Option<String>,
    by_lowercase_name: BTreeMap<String, Vec<Relation>>,
    /// Converts the column names of views and subqueries.
    pub(crate) name_rule: Option<NameRule>,
}

#[derive(Debug)]
pub(super) struct Relation {
    pub source: TableRef,
    pub target: TableRef,
    pub definition: Definition,
}

#[derive(Debug)]
pub(super) enum Definition {
    Table {
        source: Box<TableSchema>,
        target: Box<TableSchema>,
        is_partial: bool,
        time_zones: TimeZones,
    },
    View(TranslatedView),
}

impl Relations {
    /// Takes the default schemas of source and target.
    pub fn new(source_schema: Option<&str>, target_schema: Option<&str>) -> Relations {
        Relations {
            source_schema: source_schema.map(str::to_owned),
            target_schema: target_schema.map(str::to_owned),
            by_lowercase_name: BTreeMap::new(),
            name_rule: None,
        }
    }

    /// Returns the name that a query's column should have on the target.
    pub(super) fn output_name(&self, name: &str) -> String {
        NameRule::target_name(self.name_rule, name)
    }

    /// Adds a table. The columns of `source` and `target` correspond by position.
    pub fn add(&mut self, source: &TableSchema, target: &TableSchema) {
        self.add_table(source, target, false, TimeZones::new());
    }

    /// Adds a table that has further columns on the source, which no view may read.
    pub fn add_partial(&mut self, source: &TableSchema, target: &TableSchema) {
        self.add_table(source, target, true, TimeZones::new());
    }

    pub(crate) fn add_view(&mut self, source: TableRef, target: TableRef, view: &TranslatedView) {
        self.insert(source, target, Definition::View(view.clone()));
    }

    pub(crate) fn add_table(
        &mut self,
        source: &TableSchema,
        target: &TableSchema,
        is_partial: bool,
        time_zones: TimeZones,
    ) {
        let definition = Definition::Table {
            source: Box::new(source.clone()),
            target: Box::new(target.clone()),
            is_partial,
            time_zones,
        };
        self.insert(source.place(), target.place(), definition);
    }

    fn insert(&mut self, source: TableRef, mut target: TableRef, definition: Definition) {
        target.schema = target.schema.or_else(|| self.target_schema.clone());
        let entry = self.by_lowercase_name.entry(source.name.to_lowercase());
        entry.or_default().push(Relation {
            source,
            target,
            definition,
        });
    }

    /// Returns `None` for the source's default schema.
    pub(super) fn explicit_schema<'a>(&self, schema: Option<&'a str>) -> Option<&'a str> {
        schema.filter(|_| schema != self.source_schema.as_deref())
    }

    pub(super) fn find(&self, wanted: &TableRef, ignores_case: bool) -> Option<&Relation> {
        let candidates = self.by_lowercase_name.get(&wanted.name.to_lowercase())?;
        candidates.iter().find(|Relation { source, .. }| {
            self.explicit_schema(source.schema.as_deref()) == wanted.schema.as_deref()
                && (source.name == wanted.name
                    || (ignores_case && source.name.eq_ignore_ascii_case(&wanted.name)))
        })
    }
}
