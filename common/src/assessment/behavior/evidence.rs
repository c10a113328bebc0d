//! Watches a scan for values that fit the planned type, but not the type that a decision proposes,
//! or that make a key compare differently. Such a column is reported as a [`ColumnProblems`] without problems.

use std::collections::BTreeMap;

use super::columns::ColumnPair;
use crate::assessment::scan_result::ColumnProblems;
use crate::engine::type_name_parser::parse_canonical_type;
use crate::plan::mapping::key_collation::{self, AsciiLocales};
use crate::plan::{Plan, TablePlan};
use crate::row::conversion::Conversion;
use crate::schema::{CanonicalType as T, Column, Engine, TableSchema};
use crate::verify::TableVerdict;

/// The result of the scan of each source table, by name.
pub(crate) type Scanned = BTreeMap<String, TableVerdict>;

/// Returns whether the scan found no value against another type for a source column.
pub(crate) fn is_unopposed(scanned: &Scanned, table: &TablePlan, column: &str) -> bool {
    let found = scanned.get(&table.source.full_name());
    found.is_none_or(|scan| scan.problems.iter().all(|found| found.column != column))
}

/// Returns the key columns in which the scan found a value that only the source equates with others.
pub(crate) fn differently_compared_keys(plan: &Plan, scanned: &Scanned) -> Vec<String> {
    let mut names = Vec::new();
    for table in &plan.tables {
        let name = table.source.full_name();
        let found = scanned.get(&name).map_or(&[][..], |table| &table.problems);
        for (column, _) in key_collation::column_tests(plan, table, AsciiLocales::default()) {
            let is_opposed = found.contains(&opposed_column(column.name.clone()));
            names.extend(is_opposed.then(|| format!("{name}.{}", column.name)));
        }
    }
    names.dedup();
    names
}

fn opposed_column(column: String) -> ColumnProblems {
    ColumnProblems {
        column,
        ..ColumnProblems::default()
    }
}

/// Returns the type in which `engine` stores booleans, in lower case.
pub(crate) fn boolean_type(engine: Engine) -> Option<String> {
    let column = Column::new("", "", T::Bool);
    let (_, name) = engine
        .dialect()
        .column(&TableSchema::default(), &[], &column)?;
    Some(name.to_lowercase())
}

/// Returns the columns that the source declares as booleans, and that get another type.
pub(crate) fn lost_booleans<'a>(plan: &Plan, table: &'a TablePlan) -> Vec<ColumnPair<'a>> {
    let names = Vec::from_iter(
        Engine::ALL
            .iter()
            .filter_map(|engine| boolean_type(*engine)),
    );
    let is_declared = |column: &Column| {
        let native = column.native_type.to_lowercase();
        column.canonical == T::Bit { width: 1 }
            || names.iter().any(|name| native.starts_with(name.as_str()))
            || parse_canonical_type(plan.source.engine, &native) == Some(T::Bool)
    };
    ColumnPair::in_table(table)
        .filter(|column| column.target.canonical != T::Bool && is_declared(column.source))
        .collect()
}

type ValueTest = fn(&[u8]) -> bool;

/// Returns the test for the values of `column` that can become booleans.
pub(crate) fn boolean_test(column: &Column) -> ValueTest {
    match column.canonical {
        T::Text { .. } => |cell| Conversion::WordToBoolean.apply(cell).is_some(),
        _ => |cell| matches!(cell, b"0" | b"1"),
    }
}

/// The tests of one range's columns.
pub(crate) struct Evidence {
    /// The position and name of each source column whose values have all passed its test.
    watched: Vec<(usize, String, ValueTest)>,
    opposed: Vec<String>,
}

impl Evidence {
    pub(crate) fn new(plan: &Plan, table: &TablePlan) -> Evidence {
        let mut watched = Vec::new();
        let mut watch = |name: &str, test: ValueTest| {
            let index = table
                .source
                .copied_columns()
                .position(|column| column.name == name);
            watched.extend(index.map(|index| (index, name.to_owned(), test)));
        };
        for column in lost_booleans(plan, table) {
            watch(&column.source.name, boolean_test(column.source));
        }
        for (column, test) in key_collation::column_tests(plan, table, AsciiLocales::default()) {
            watch(&column.name, test);
        }
        Evidence {
            watched,
            opposed: Vec::new(),
        }
    }

    /// Tests a source row in canonical form.
    pub(crate) fn observe(&mut self, cells: &[Option<&[u8]>]) {
        self.watched.retain(|(index, name, test)| {
            let passes = cells[*index].is_none_or(*test);
            if !passes {
                self.opposed.push(name.clone());
            }
            passes
        });
    }

    pub(crate) fn finish(self) -> Vec<ColumnProblems> {
        self.opposed.into_iter().map(opposed_column).collect()
    }
}
