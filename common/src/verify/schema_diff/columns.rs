//! Compares the columns of a table: presence, type, nullability, default, collation and generation.

use super::TableDiffContext;
use super::normalize::{normalize_sql, same_name, same_type};
use crate::plan::TablePlan;
use crate::schema::{CanonicalType, Column, ColumnDefault, Engine, PartitionRole, TableSchema};
use crate::verify::SchemaDifference;

/// Returns the planned table, with NOT NULL restored where both source and target have it.
/// Verification accepts every loss, which makes more columns nullable than the copy did.
pub(crate) fn expected_table(plan: &TablePlan, engine: Engine, other: &TableSchema) -> TableSchema {
    let mut expected = plan.target.clone();
    for (row, verdict) in plan.rows().copied_columns().zip(&plan.columns) {
        let actual = find_column(engine, other, &verdict.column);
        if row.nullable || actual.is_none_or(|actual| actual.nullable) {
            continue;
        }
        let columns = expected.columns.iter_mut();
        for column in columns.filter(|column| column.name == verdict.column) {
            column.nullable = false;
        }
    }
    // Earlier releases create the column for a count since 1970 with microseconds, whatever its unit.
    for (row, column) in plan.rows().columns.iter().zip(&mut expected.columns) {
        use CanonicalType as T;
        if row.stored_as.is_some_and(|form| form.unit_ns().is_some())
            && let Some(actual) = find_column(engine, other, &column.name)
            && matches!(
                (&column.canonical, &actual.canonical),
                (T::Timestamp { .. }, T::Timestamp { fraction: 6 })
                    | (T::DateTime { .. }, T::DateTime { fraction: 6 })
            )
        {
            column.canonical = actual.canonical.clone();
        }
    }
    expected
}

pub(crate) fn compare_columns(
    context: TableDiffContext<'_>,
    planned: &TableSchema,
    other: &TableSchema,
    found: &mut Vec<SchemaDifference>,
) {
    let visible = |column: &&Column| !column.is_implicit;
    for column in planned.columns.iter().filter(visible) {
        match find_column(context.engine, other, &column.name) {
            Some(actual) => compare_column(context, planned, (column, actual), found),
            None => {
                let expected = Some(column.native_type.clone());
                found.push(context.differs("column", &column.name, expected, None));
            }
        }
    }
    for column in other.columns.iter().filter(visible) {
        if find_column(context.engine, planned, &column.name).is_none() {
            let actual = Some(column.native_type.clone());
            found.push(context.differs("column", &column.name, None, actual));
        }
    }
}

fn find_column<'a>(engine: Engine, table: &'a TableSchema, name: &str) -> Option<&'a Column> {
    let columns = table.columns.iter();
    // Try an exact match first, to avoid case folding every pair of names in a wide table.
    let exact = columns.clone().find(|known| known.name == name);
    exact.or_else(|| { columns }.find(|known| same_name(engine, &known.name, name)))
}

fn compare_column(
    context: TableDiffContext<'_>,
    planned: &TableSchema,
    (column, actual): (&Column, &Column),
    found: &mut Vec<SchemaDifference>,
) {
    let mut differs = |kind: &str, expected: String, actual: String| {
        let (expected, actual) = (Some(expected), Some(actual));
        found.push(context.differs(kind, &column.name, expected, actual));
    };
    if !same_type(context.alike, column, actual) {
        let (left, right) = (&column.native_type, &actual.native_type);
        differs("type", left.clone(), right.clone());
        // Further differences would only be consequences of the type.
        return;
    }
    let of_key = planned.primary_key.contains(&column.name);
    if !of_key && column.nullable != actual.nullable {
        let word = |nullable: bool| if nullable { "NULL" } else { "NOT NULL" };
        let (left, right) = (word(column.nullable), word(actual.nullable));
        differs("nullability", left.to_owned(), right.to_owned());
    }
    if !same_generated(context, column, actual) {
        let describe = |column: &Column| match &column.generated {
            None => "not generated".to_owned(),
            Some(generated) => generated.expression.clone(),
        };
        differs("generated", describe(column), describe(actual));
    } else if !same_default(context, column, actual) {
        differs(
            "default",
            describe_default(column),
            describe_default(actual),
        );
    }
    let collation = |column: &Column| column.collation.as_deref().map(normalize_sql);
    if context.alike && collation(column) != collation(actual) {
        let describe = |column: &Column| column.collation.clone().unwrap_or_default();
        differs("collation", describe(column), describe(actual));
    }
    // Before PostgreSQL 17, a table partition does not report its parent's identity columns.
    let is_own = context.alike && planned.member != Some(PartitionRole::Leaf);
    if is_own && column.auto_increment != actual.auto_increment {
        let describe = |column: &Column| {
            if column.auto_increment {
                "auto-increment"
            } else {
                "no auto-increment"
            }
        };
        let (left, right) = (describe(column).to_owned(), describe(actual).to_owned());
        differs("auto_increment", left, right);
    }
}

fn same_generated(context: TableDiffContext<'_>, left: &Column, right: &Column) -> bool {
    match (&left.generated, &right.generated) {
        (Some(left), Some(right)) => {
            // SQLite's catalog does not report generation expressions.
            let unknown = left.expression.is_empty() || right.expression.is_empty();
            !context.alike
                || unknown
                || normalize_sql(&left.expression) == normalize_sql(&right.expression)
        }
        (None, None) => true,
        _ => false,
    }
}

/// Returns whether two defaults match. Across engines only a missing literal default counts,
/// because expressions are dialect-specific.
fn same_default(context: TableDiffContext<'_>, planned: &Column, actual: &Column) -> bool {
    if planned.auto_increment || planned.generated.is_some() {
        return true;
    }
    if context.alike {
        return describe_default(planned) == describe_default(actual);
    }
    !matches!(
        (&planned.default, &actual.default),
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
