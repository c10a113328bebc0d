//! Compares the columns of a table: presence, type, nullability, default, collation and generation.

use super::TableDiffContext;
use super::normalize::{normalize_sql, same_name, same_type};
use crate::plan::TablePlan;
use crate::schema::{Column, ColumnDefault, Engine, PartitionRole, TableSchema};
use crate::verify::SchemaDifference;

/// Returns the planned table, with NOT NULL restored where both source and target have it.
/// Verification accepts every loss, which makes more columns nullable than the copy did.
pub fn expected_table(plan: &TablePlan, engine: Engine, other: &TableSchema) -> TableSchema {
    let mut wanted = plan.target.clone();
    for (row, verdict) in plan.rows().copied_columns().zip(&plan.columns) {
        let there = find_column(engine, other, &verdict.column);
        if row.nullable || there.is_none_or(|there| there.nullable) {
            continue;
        }
        let columns = wanted.columns.iter_mut();
        for column in columns.filter(|column| column.name == verdict.column) {
            column.nullable = false;
        }
    }
    wanted
}

pub fn compare_columns(
    measure: TableDiffContext<'_>,
    wanted: &TableSchema,
    other: &TableSchema,
    found: &mut Vec<SchemaDifference>,
) {
    let dialect = measure.engine.dialect();
    let visible = |column: &&Column| !dialect.is_hidden(column);
    for column in wanted.columns.iter().filter(visible) {
        match find_column(measure.engine, other, &column.name) {
            Some(there) => compare_column(measure, wanted, (column, there), found),
            None => {
                let expected = Some(column.native_type.clone());
                found.push(measure.differs("column", &column.name, expected, None));
            }
        }
    }
    for column in other.columns.iter().filter(visible) {
        if find_column(measure.engine, wanted, &column.name).is_none() {
            let there = Some(column.native_type.clone());
            found.push(measure.differs("column", &column.name, None, there));
        }
    }
}

fn find_column<'a>(engine: Engine, table: &'a TableSchema, name: &str) -> Option<&'a Column> {
    let columns = table.columns.iter();
    // Try an exact match first, to avoid case folding every pair of names in a wide table.
    let spelled_alike = columns.clone().find(|known| known.name == name);
    spelled_alike.or_else(|| { columns }.find(|known| same_name(engine, &known.name, name)))
}

fn compare_column(
    measure: TableDiffContext<'_>,
    wanted: &TableSchema,
    (column, there): (&Column, &Column),
    found: &mut Vec<SchemaDifference>,
) {
    let mut differs = |kind: &str, expected: String, there: String| {
        let (expected, there) = (Some(expected), Some(there));
        found.push(measure.differs(kind, &column.name, expected, there));
    };
    if !same_type(measure.alike, column, there) {
        let (one, two) = (&column.native_type, &there.native_type);
        differs("type", one.clone(), two.clone());
        // Further differences would only be consequences of the type.
        return;
    }
    let of_key = wanted.primary_key.contains(&column.name);
    if !of_key && column.nullable != there.nullable {
        let word = |nullable: bool| if nullable { "NULL" } else { "NOT NULL" };
        let (one, two) = (word(column.nullable), word(there.nullable));
        differs("nullability", one.to_owned(), two.to_owned());
    }
    if !same_generated(measure, column, there) {
        let said = |column: &Column| match &column.generated {
            None => "not generated".to_owned(),
            Some(generated) => generated.expression.clone(),
        };
        differs("generated", said(column), said(there));
    } else if !same_default(measure, column, there) {
        differs("default", describe_default(column), describe_default(there));
    }
    if measure.alike && column.collation != there.collation {
        let said = |column: &Column| column.collation.clone().unwrap_or_default();
        differs("collation", said(column), said(there));
    }
    // Before PostgreSQL 17, a table partition does not report its parent's identity columns.
    let is_own = measure.alike && wanted.member != Some(PartitionRole::Leaf);
    if is_own && column.auto_increment != there.auto_increment {
        let said = |column: &Column| {
            if column.auto_increment {
                "auto-increment"
            } else {
                "no auto-increment"
            }
        };
        let (one, two) = (said(column).to_owned(), said(there).to_owned());
        differs("auto_increment", one, two);
    }
}

fn same_generated(measure: TableDiffContext<'_>, one: &Column, two: &Column) -> bool {
    match (&one.generated, &two.generated) {
        (Some(one), Some(two)) => {
            // SQLite's catalog does not report generation expressions.
            let unsaid = one.expression.is_empty() || two.expression.is_empty();
            !measure.alike
                || unsaid
                || normalize_sql(&one.expression) == normalize_sql(&two.expression)
        }
        (None, None) => true,
        _ => false,
    }
}

/// Returns whether two defaults match. Across engines only a missing literal default counts,
/// because expressions are dialect-specific.
fn same_default(measure: TableDiffContext<'_>, wanted: &Column, there: &Column) -> bool {
    if wanted.auto_increment || wanted.generated.is_some() {
        return true;
    }
    if measure.alike {
        return describe_default(wanted) == describe_default(there);
    }
    !matches!(
        (&wanted.default, &there.default),
        (
            Some(ColumnDefault::Literal(_) | ColumnDefault::Bytes(_)),
            None
        )
    )
}

fn describe_default(column: &Column) -> String {
    match &column.default {
        None => "no default".to_owned(),
        Some(ColumnDefault::Literal(text)) => format!("'{text}'"),
        Some(ColumnDefault::Bytes(digits)) => format!("x'{digits}'"),
        Some(ColumnDefault::CurrentTimestamp { on_update, .. }) => {
            if *on_update {
                "CURRENT_TIMESTAMP ON UPDATE CURRENT_TIMESTAMP".to_owned()
            } else {
                "CURRENT_TIMESTAMP".to_owned()
            }
        }
        Some(ColumnDefault::Expression(text)) => normalize_sql(text),
    }
}
