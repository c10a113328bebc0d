//! Finds the key columns in which only the source equates some values: those that differ in accents,
//! in trailing spaces, or in the case of letters outside ASCII.
//!
//! Nearly every MySQL key is such a column, so a job needs acceptance only if a key holds such a value.

use crate::engine::CaseRules;
use crate::engine::mapping::indexes_and_keys::is_in_unique_key;
use crate::plan::{Plan, TablePlan};
use crate::row::column_search::ColumnTest;
use crate::schema::inventory::{Consequence, Inventory, Item, Reason};
use crate::schema::{CanonicalType, Column};
use crate::spec::job::JobSpec;

/// The name of the item and of the check.
pub const NAME: &str = "key-collation";
pub const EFFECT: &str =
    "lookups, joins and unique keys on the target distinguish values that the source equates";

/// Whether the locale of each database converts the case of ASCII letters only.
#[derive(Clone, Copy, Debug, Default)]
pub struct AsciiLocales {
    pub source: bool,
    pub target: bool,
}

/// Returns the tests for the source's columns. A value fails if only the source equates it with another.
pub fn column_tests(plan: &Plan, table: &TablePlan, locales: AsciiLocales) -> Vec<ColumnTest> {
    key_tests(plan, table, locales, |row, _| table.source_column(row))
}

/// Like [`column_tests`], for the target's columns.
pub fn target_tests(plan: &Plan, table: &TablePlan, locales: AsciiLocales) -> Vec<ColumnTest> {
    key_tests(plan, table, locales, |_, target| Some(target))
}

/// Returns whether the job must still search its keys before a cutover and at its end.
pub fn needs_review(spec: &JobSpec) -> bool {
    let mut inventory = Inventory::default();
    inventory.extend([item("")]);
    spec.loads_live_database()
        && !spec.has_earlier_defaults
        && !inventory.unaccepted(spec).is_empty()
}

/// Tests the column that `choose` selects for each column of a unique or foreign key. A column that
/// stops ignoring case is reported as such instead.
fn key_tests<'a>(
    plan: &Plan,
    table: &'a TablePlan,
    locales: AsciiLocales,
    choose: impl Fn(&'a Column, &'a Column) -> Option<&'a Column>,
) -> Vec<ColumnTest> {
    let (from, to) = (plan.source.engine, plan.target.engine);
    let (reader, writer, rows) = (from.dialect(), to.dialect(), table.rows());
    let mut tests: Vec<ColumnTest> = Vec::new();
    for (row, target) in rows.columns.iter().zip(&table.target.columns) {
        let mut foreign_keys = rows.foreign_keys.iter();
        let is_compared = from != to
            && matches!(target.canonical, CanonicalType::Text { .. })
            && reader.folds_case(row) == writer.folds_case(target)
            && (is_in_unique_key(rows, &row.name)
                || foreign_keys.any(|key| key.columns.contains(&row.name)));
        let chosen = choose(row, target);
        let Some(column) = chosen.filter(|column| is_compared && column.generated.is_none()) else {
            continue;
        };
        if reader.ignores_accents(row) {
            tests.push((column.clone(), |cell| !has_letter(cell, is_accented)));
            // The older collations equate all characters outside the Basic Multilingual Plane.
            tests.push((column.clone(), |cell| {
                !has_letter(cell, |letter| letter > '\u{ffff}')
            }));
        }
        if reader.pads(row) {
            tests.push((column.clone(), |cell| !cell.ends_with(b" ")));
        }
        let ascii = Some(CaseRules::Ascii);
        if reader.folds_case(row)
            && !(locales.source || reader.case_folding(rows, row) == ascii)
            && (locales.target || writer.case_folding(&table.target, target) == ascii)
        {
            tests.push((column.clone(), |cell| !has_letter(cell, has_other_case)));
        }
    }
    tests
}

/// Describes the `columns` that hold a value which fails its test.
pub fn describe(columns: &str) -> String {
    format!(
        "these keys hold accents, emoji, trailing spaces or non-ASCII letters that only the source \
         treats as variants: {columns}"
    )
}

/// Returns the item that stands for all such `columns`.
pub fn item(columns: &str) -> Item {
    Item::omitted("text", NAME, Reason::NoEquivalent, Consequence::Results)
        .with_note(format!("{}; {EFFECT}", describe(columns)))
}

fn has_letter(cell: &[u8], matches: fn(char) -> bool) -> bool {
    !cell.is_ascii() && String::from_utf8_lossy(cell).chars().any(matches)
}

/// Matches the Latin and Greek letters with an accent, the combining accents, and `ё`.
fn is_accented(letter: char) -> bool {
    matches!(letter, 'À'..='ɏ' | 'Ḁ'..='ῼ' | '\u{300}'..='\u{36f}' | 'ё' | 'Ё')
        || matches!(letter, 'Ά'..='ΐ' | 'Ϊ'..='ΰ' | 'ϊ'..='ώ')
}

fn has_other_case(letter: char) -> bool {
    !letter.is_ascii() && (letter.is_lowercase() || letter.is_uppercase())
}
