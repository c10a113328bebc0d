//! Compares the rows of a source and a target as multisets, table by table. On the same engine,
//! values must be identical in type and bits. Across engines, they must be logically equal. Schemas
//! are not compared.

use std::collections::BTreeMap;

use super::canonical_values::{LogicalType, RawValue, canonical};
use super::{active_record, checksums, read_mysql, read_postgres, read_sqlite};
use crate::test_env::Database;

/// The strictness with which values are read and compared.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CompareMode {
    /// Compares the engine's native text exactly. Each table partition is a separate table.
    Exact,
    /// Compares logical values. A partitioned table is one table.
    Meaning,
}

#[derive(Clone, Debug)]
pub struct Column {
    pub name: String,
    pub logical_type: LogicalType,
    /// The type as declared in the engine.
    pub declared: String,
}

#[derive(Clone, Debug)]
pub struct Table {
    /// `schema.name`, or only the name for a table in the default schema.
    pub name: String,
    /// The quoted table reference for a FROM clause.
    pub from: String,
    pub columns: Vec<Column>,
}

/// The values of a row, with `None` for NULL.
pub type Row = Vec<Option<RawValue>>;
type NormalizedRow = Vec<Option<String>>;

const REPORTED_ROWS_MAX: usize = 3;

/// Lists all tables with their columns, except the record of the active side.
pub async fn tables(database: &Database, view: CompareMode) -> Vec<Table> {
    use crate::test_env::Kind;
    let mut tables = match database.kind {
        Kind::Sqlite => read_sqlite::tables(database).await,
        Kind::Mariadb | Kind::Mysql9 => read_mysql::tables(database).await,
        Kind::Postgres => read_postgres::tables(database, view).await,
    };
    let is_record = |table: &Table| table.name == active_record::TABLE;
    if tables.iter().any(is_record) && active_record::exists(database).await {
        tables.retain(|table| !is_record(table));
    }
    tables
}

pub async fn rows(database: &Database, table: &Table, view: CompareMode) -> Vec<Row> {
    use crate::test_env::Kind;
    match database.kind {
        Kind::Sqlite => read_sqlite::rows(database, table).await,
        Kind::Mariadb | Kind::Mysql9 => read_mysql::rows(database, table, view).await,
        Kind::Postgres => read_postgres::rows(database, table, view).await,
    }
}

/// Asserts that the target holds the same tables with the same values, and no other table.
/// `left_out` tables of the source must be missing on the target.
pub async fn assert_same(source: &Database, target: &Database, left_out: &[&str]) {
    let found = differences(source, target, left_out).await;
    assert!(
        found.is_empty(),
        "{:?} to {:?}, {} differences:\n{}",
        source.kind,
        target.kind,
        found.len(),
        found.join("\n")
    );
}

/// Returns one line for each difference between source and target. The comparison is exact if both
/// use the same engine.
pub async fn differences(source: &Database, target: &Database, left_out: &[&str]) -> Vec<String> {
    let view = if source.kind.same_engine(target.kind) {
        CompareMode::Exact
    } else {
        CompareMode::Meaning
    };
    compare(source, target, left_out, view).await
}

/// Returns the differences under an explicit comparison mode, for example after a round trip
/// through another engine.
pub async fn compare(
    source: &Database,
    target: &Database,
    excluded: &[&str],
    mode: CompareMode,
) -> Vec<String> {
    let mut found = Vec::new();
    let copies = tables(target, mode).await;
    let mut copies: BTreeMap<String, Table> =
        copies.into_iter().map(|t| (t.name.clone(), t)).collect();
    for table in tables(source, mode).await {
        let is_match = |name: &&str| match name.strip_suffix('*') {
            Some(start) => table.name.starts_with(start),
            None => table.name == *name,
        };
        if excluded.iter().any(is_match) {
            continue;
        }
        let Some(copy) = copies.remove(&table.name) else {
            found.push(format!("{}: missing on the target", table.name));
            continue;
        };
        let names = |t: &Table| t.columns.iter().map(|c| c.name.clone()).collect::<Vec<_>>();
        if names(&table) != names(&copy) {
            let (a, b) = (names(&table), names(&copy));
            found.push(format!("{}: columns {b:?}, not {a:?}", table.name));
            continue;
        }
        let by_sums = checksums::are_equal((source, &table), (target, &copy));
        if mode == CompareMode::Exact && Box::pin(by_sums).await {
            continue;
        }
        let left = rows(source, &table, mode).await;
        let right = rows(target, &copy, mode).await;
        diff_rows(&table, left, right, mode, &mut found);
    }
    found.extend(
        copies
            .keys()
            .map(|name| format!("{name}: only on the target")),
    );
    found
}

fn diff_rows(
    table: &Table,
    left: Vec<Row>,
    right: Vec<Row>,
    view: CompareMode,
    found: &mut Vec<String>,
) {
    if left.len() != right.len() {
        let (name, n, m) = (&table.name, left.len(), right.len());
        found.push(format!("{name}: {n} rows on the source, {m} on the target"));
    }
    let plain = |rows: Vec<Row>| {
        let mut rows: Vec<NormalizedRow> = rows
            .into_iter()
            .map(|row| normalize_row(table, row, view))
            .collect();
        rows.sort_unstable();
        rows
    };
    let (missing, extra) = unmatched(plain(left), plain(right));
    for row in missing.iter().take(REPORTED_ROWS_MAX) {
        // If the target has a row with the same key, report only the values that differ.
        let twin = extra.iter().find(|other| other.first() == row.first());
        found.push(match twin {
            Some(twin) => describe_mismatch(table, row, twin),
            None => format!(
                "{}: row missing on the target: {}",
                table.name,
                format_row(row)
            ),
        });
    }
    let twins: Vec<_> = missing.iter().filter_map(|row| row.first()).collect();
    let alone = { extra.iter() }.filter(|row| !row.first().is_some_and(|key| twins.contains(&key)));
    for row in alone.take(REPORTED_ROWS_MAX) {
        found.push(format!(
            "{}: row only on the target: {}",
            table.name,
            format_row(row)
        ));
    }
    let more = missing.len().max(extra.len());
    if more > REPORTED_ROWS_MAX {
        found.push(format!("{}: {more} rows differ", table.name));
    }
}

fn normalize_row(table: &Table, row: Row, view: CompareMode) -> NormalizedRow {
    let cells = row.into_iter().zip(&table.columns);
    let plain = cells.map(|(cell, column)| {
        cell.map(|cell| match view {
            CompareMode::Exact => format!("{}:{}", cell.class, cell.text),
            CompareMode::Meaning => canonical(column.logical_type, &cell),
        })
    });
    plain.collect()
}

/// Returns the rows that occur only in the left and only in the right of two sorted lists.
fn unmatched(
    left: Vec<NormalizedRow>,
    right: Vec<NormalizedRow>,
) -> (Vec<NormalizedRow>, Vec<NormalizedRow>) {
    let (mut missing, mut extra) = (Vec::new(), Vec::new());
    let mut left = left.into_iter().peekable();
    let mut right = right.into_iter().peekable();
    loop {
        match (left.peek(), right.peek()) {
            (Some(a), Some(b)) if a == b => {
                left.next();
                right.next();
            }
            (Some(a), Some(b)) if a < b => missing.extend(left.next()),
            (Some(_), Some(_)) | (None, Some(_)) => extra.extend(right.next()),
            (Some(_), None) => missing.extend(left.next()),
            (None, None) => return (missing, extra),
        }
    }
}

fn describe_mismatch(table: &Table, expected: &NormalizedRow, got: &NormalizedRow) -> String {
    let pairs = table.columns.iter().zip(expected.iter().zip(got));
    let cells: Vec<String> = pairs
        .filter(|(_, (a, b))| a != b)
        .map(|(column, (a, b))| {
            let (name, ty) = (&column.name, &column.declared);
            format!(
                "{name} ({ty}): expected {}, got {}",
                format_value(a),
                format_value(b)
            )
        })
        .collect();
    let key = expected.first().map(format_value).unwrap_or_default();
    format!("{} row {key}: {}", table.name, cells.join("; "))
}

fn format_row(row: &NormalizedRow) -> String {
    let cells: Vec<String> = row.iter().take(20).map(format_value).collect();
    cells.join(" | ")
}

fn format_value(cell: &Option<String>) -> String {
    match cell {
        None => "NULL".to_owned(),
        Some(text) if text.chars().count() > 100 => {
            let start: String = text.chars().take(100).collect();
            format!("{start:?}… ({} bytes)", text.len())
        }
        Some(text) => format!("{text:?}"),
    }
}
