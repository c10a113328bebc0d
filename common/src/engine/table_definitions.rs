//! What a comparison of two table definitions must know about an engine.

use std::collections::BTreeMap;

use crate::schema::{Column, TableSchema};
use crate::sql::lexer::Syntax;

/// A part of a table's native DDL that the other fields of [`TableSchema`] do not describe.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Property {
    /// The identity clause or the owned sequence of a column.
    Identity(String),
    OnUpdate(String),
    ColumnOptions(String),
    /// What follows the condition of the CHECK constraint with this name.
    CheckOptions(String),
    PrimaryKey,
    PrimaryKeyName,
    Partitioning,
    Options,
    /// What no statement can alter.
    Structure,
}

/// The SQL text of each property, without the table's own name.
#[derive(Debug, Default)]
pub(crate) struct NativeProperties(BTreeMap<Property, String>);

impl NativeProperties {
    pub(crate) fn append(&mut self, property: Property, sql: &str) {
        let text = self.0.entry(property).or_default();
        if !text.is_empty() {
            text.push(' ');
        }
        text.push_str(sql);
    }

    /// Returns an empty text if the table lacks the property.
    pub(crate) fn get(&self, property: Property) -> &str {
        self.0.get(&property).map_or("", String::as_str)
    }
}

/// An engine's table definitions, as its connector inspects them.
pub(crate) trait TableDefinitions: Sync {
    /// Splits the native DDL into properties. Unknown clauses count as options.
    fn native_properties(&self, table: &TableSchema) -> NativeProperties;

    /// Returns an index's native definition without the names of the index and its table.
    fn index_body(&self, native: &str) -> String;

    /// Returns whether the change between two types is a listed widening: every value of `old` is
    /// valid in `new`, and has the same text there.
    fn widens(&self, _old: &Column, _new: &Column) -> bool {
        false
    }

    /// Returns whether a constraint that is named after its table, followed by `suffix`, is renamed
    /// together with the table.
    fn is_renamed_with_table(&self, _suffix: &str) -> bool {
        false
    }
}

/// Splits SQL at the white space outside quotes and parentheses.
pub fn top_level_words(syntax: Syntax, sql: &str) -> Vec<&str> {
    let ranges = syntax
        .split_top_level(sql, &[' ', '\n', '\r', '\t'])
        .into_iter();
    ranges
        .map(|range| &sql[range])
        .filter(|word| !word.is_empty())
        .collect()
}

/// Returns whether `new` has all labels of `old`, in the same order.
pub(crate) fn keeps_labels(old: &[String], new: &[String]) -> bool {
    let mut remaining = new.iter();
    old.iter()
        .all(|label| remaining.any(|other| other == label))
}
