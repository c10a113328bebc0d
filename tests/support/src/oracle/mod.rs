//! The test oracle, which checks that a target equals its source. It reads both through the
//! database drivers and shares no code with Sterna. Small tables are compared as normalized text,
//! and large tables by server-side checksums per key range.

pub mod active_record;
pub mod canonical_values;
pub mod checksums;
pub mod leftovers;
pub mod read_mysql;
pub mod read_postgres;
pub mod read_sqlite;
pub mod row_diff;
pub mod schema_diff;
pub mod schema_dumps;

use std::collections::BTreeMap;

use mysql_async::prelude::Queryable;
use sqlx::{Column, Connection, Row, TypeInfo, ValueRef};

use self::schema_diff::{Column as Col, Schema, ValueKind};
use crate::wait::secs;

/// A database to compare: a SQLite path or a MySQL URL.
#[derive(Clone, Debug)]
pub enum OracleEndpoint {
    Sqlite(String),
    Mysql(String),
}

impl OracleEndpoint {
    /// Parses a URL in the format that `sterna` accepts.
    pub fn from_url(url: &str) -> OracleEndpoint {
        match url.strip_prefix("sqlite:") {
            Some(path) => OracleEndpoint::Sqlite(path.to_owned()),
            None => OracleEndpoint::Mysql(url.replace("mariadb://", "mysql://")),
        }
    }

    pub fn engine(&self) -> &'static str {
        match self {
            OracleEndpoint::Sqlite(_) => "sqlite",
            OracleEndpoint::Mysql(_) => "mysql",
        }
    }
}

/// A row as the normalized text of each value, with `None` for NULL.
pub type DumpRow = Vec<Option<String>>;

/// Asserts that the target has exactly the source's tables, with the same rows, columns, keys,
/// indexes and foreign keys.
pub async fn assert_equal(source: &str, target: &str) {
    assert_equal_without(source, target, &[]).await;
}

/// Like [`assert_equal`], but the tables in `left_out` must be absent from the target.
pub async fn assert_equal_without(source: &str, target: &str, left_out: &[&str]) {
    let same_engine =
        OracleEndpoint::from_url(source).engine() == OracleEndpoint::from_url(target).engine();
    compare(source, target, left_out, same_engine).await;
}

/// Like [`assert_equal`], but allows column types to differ, as they may after a copy through
/// another engine.
pub async fn assert_same_content(source: &str, target: &str) {
    compare(source, target, &[], false).await;
}

async fn compare(source: &str, target: &str, excluded: &[&str], same_engine: bool) {
    let (from, to) = (
        OracleEndpoint::from_url(source),
        OracleEndpoint::from_url(target),
    );
    let mut schema = Schema::read(&from).await;
    schema
        .tables
        .retain(|name, _| !excluded.contains(&name.as_str()));
    let copy = Schema::read(&to).await;
    let differences = schema.differences(&copy, same_engine);
    assert!(differences.is_empty(), "schema: {differences:#?}");
    for (name, table) in &schema.tables {
        let columns = &table.columns;
        let target_columns = with_target_names(columns, &copy.tables[name].columns);
        if let (OracleEndpoint::Mysql(from), OracleEndpoint::Mysql(to)) = (&from, &to)
            && let Some(target_sum) = table_checksum(to, name, &target_columns).await
            && table_checksum(from, name, columns).await == Some(target_sum)
        {
            continue;
        }
        let left = rows(&from, name, columns).await;
        let right = rows(&to, name, &target_columns).await;
        assert_rows(name, columns, &left, &right);
    }
}

/// Combines the target's column names with the source's value kinds, since the source determines
/// how values are compared.
fn with_target_names(source: &[Col], target: &[Col]) -> Vec<Col> {
    let pairs = source.iter().zip(target);
    pairs
        .map(|(from, to)| Col {
            name: to.name.clone(),
            ..from.clone()
        })
        .collect()
}

fn assert_rows(table: &str, columns: &[Col], left: &[DumpRow], right: &[DumpRow]) {
    let counted = |rows: &[DumpRow]| {
        let mut counts: BTreeMap<DumpRow, i64> = BTreeMap::new();
        for row in rows {
            *counts.entry(row.clone()).or_default() += 1;
        }
        counts
    };
    let (left_counts, right_counts) = (counted(left), counted(right));
    if left_counts == right_counts {
        return;
    }
    let names: Vec<_> = columns.iter().map(|c| c.name.as_str()).collect();
    let only = |a: &BTreeMap<DumpRow, i64>, b: &BTreeMap<DumpRow, i64>| -> Vec<DumpRow> {
        let missing = a.iter().filter(|(row, n)| b.get(*row) != Some(n));
        missing.take(3).map(|(row, _)| row.clone()).collect()
    };
    panic!(
        "{table} {names:?}: {} rows on the source, {} on the target\nonly source: {:?}\nonly target: {:?}",
        left.len(),
        right.len(),
        only(&left_counts, &right_counts),
        only(&right_counts, &left_counts)
    );
}

/// Reads all rows of a table as normalized text.
pub async fn rows(side: &OracleEndpoint, table: &str, columns: &[Col]) -> Vec<DumpRow> {
    let raw = match side {
        OracleEndpoint::Mysql(url) => mysql_rows(url, table, columns).await,
        OracleEndpoint::Sqlite(path) => sqlite_rows(path, table, columns).await,
    };
    raw.into_iter()
        .map(|row| {
            let cells = row.into_iter().zip(columns);
            cells
                .map(|(cell, column)| cell.map(|text| column.kind.normalize(&text)))
                .collect()
        })
        .collect()
}

async fn mysql_rows(url: &str, table: &str, columns: &[Col]) -> Vec<DumpRow> {
    let list: Vec<String> = columns.iter().map(mysql_expression).collect();
    let query = format!("SELECT {} FROM {}", list.join(", "), backquote(table));
    let mut conn = mysql_async::Conn::from_url(url)
        .await
        .expect("the oracle can connect");
    conn.query_drop("SET time_zone = '+00:00'")
        .await
        .expect("utc");
    let rows: Vec<mysql_async::Row> = conn
        .query(&query)
        .await
        .expect("the oracle's query succeeds");
    let _ = conn.disconnect().await;
    rows.into_iter()
        .map(|row| {
            let values = row.unwrap().into_iter();
            values
                .map(mysql_async::from_value::<Option<String>>)
                .collect()
        })
        .collect()
}

/// Returns the SQL expression that reads a column. Text and binary values are read as hex to avoid
/// character set conversion, and FLOAT is widened to DOUBLE.
fn mysql_expression(column: &Col) -> String {
    let name = backquote(&column.name);
    match column.kind {
        ValueKind::Text => format!("HEX(CONVERT({name} USING utf8mb4))"),
        ValueKind::Bytes => format!("HEX({name})"),
        ValueKind::Real => format!("CAST(CAST({name} AS DOUBLE) AS CHAR)"),
        ValueKind::Bits => format!("CAST({name} + 0 AS CHAR)"),
        ValueKind::Number | ValueKind::Time => format!("CAST({name} AS CHAR)"),
    }
}

fn backquote(name: &str) -> String {
    format!("`{}`", name.replace('`', "``"))
}

async fn sqlite_rows(path: &str, table: &str, columns: &[Col]) -> Vec<DumpRow> {
    let list: Vec<String> = columns.iter().map(|c| format!("\"{}\"", c.name)).collect();
    let query = format!("SELECT {} FROM \"{table}\"", list.join(", "));
    let mut conn = open_sqlite(path).await;
    let rows = sqlx::query(sqlx::AssertSqlSafe(query))
        .fetch_all(&mut conn)
        .await
        .expect("the oracle's query succeeds");
    let _ = conn.close().await;
    rows.iter().map(|row| sqlite_row(row, columns)).collect()
}

fn sqlite_row(row: &sqlx::sqlite::SqliteRow, columns: &[Col]) -> DumpRow {
    let mut cells = Vec::new();
    for (i, column) in columns.iter().enumerate() {
        let value = row.try_get_raw(i).expect("a cell");
        assert_eq!(row.columns()[i].ordinal(), i);
        let class = value.type_info().name().to_owned();
        cells.push(match (value.is_null(), class.as_str()) {
            (true, _) => None,
            (_, "INTEGER") => Some(row.get_unchecked::<i64, _>(i).to_string()),
            (_, "REAL") => Some(row.get_unchecked::<f64, _>(i).to_string()),
            // Numbers beyond SQLite's precision are stored as BLOBs of digits.
            (_, "BLOB") if column.kind == ValueKind::Number => {
                let digits = row.get_unchecked::<Vec<u8>, _>(i);
                Some(String::from_utf8_lossy(&digits).into_owned())
            }
            (_, "BLOB") => Some(hex(&row.get_unchecked::<Vec<u8>, _>(i))),
            _ => {
                let text = row.get_unchecked::<String, _>(i);
                Some(match column.kind {
                    ValueKind::Text | ValueKind::Bytes => hex(text.as_bytes()),
                    _ => text,
                })
            }
        });
    }
    cells
}

/// Opens a read-only connection to a SQLite file.
pub async fn open_sqlite(path: &str) -> sqlx::SqliteConnection {
    let options = sqlx::sqlite::SqliteConnectOptions::new()
        .filename(path)
        .busy_timeout(secs(300))
        .read_only(true);
    sqlx::SqliteConnection::connect_with(&options)
        .await
        .unwrap_or_else(|error| panic!("the oracle cannot open {path}: {error}"))
}

/// Encodes bytes as upper-case hex, like the servers' `HEX()`.
pub fn hex(bytes: &[u8]) -> String {
    hex::encode_upper(bytes)
}

/// Asserts that two MariaDB tables have the same rows without transferring them. Compares the row
/// count, the sum of CRC32 and the XOR of 64 bits of MD5 for each range of 100,000 keys.
pub async fn assert_large_equal(source: &str, target: &str, table: &str, key: &str) {
    let columns = Schema::read(&OracleEndpoint::from_url(source)).await.tables[table]
        .columns
        .clone();
    let left = range_checksums(source, table, key, &columns).await;
    let right = range_checksums(target, table, key, &columns).await;
    assert!(!left.is_empty(), "{table} is empty on the source");
    for (range, sums) in &left {
        assert_eq!(
            Some(sums),
            right.get(range),
            "{table}: key range {range} differs"
        );
    }
    assert_eq!(
        left.len(),
        right.len(),
        "{table}: the target has key ranges that the source lacks"
    );
}

/// Returns a table's row count and the sum of its row hashes, computed by the server. Returns
/// `None` if the server cannot concatenate the values of some row.
async fn table_checksum(url: &str, table: &str, columns: &[Col]) -> Option<(u64, String)> {
    let query = format!(
        "SELECT COUNT(*), COUNT(*) - COUNT(hash), \
         COALESCE(CAST(SUM(CAST(CONV(LEFT(hash, 16), 16, 10) AS DECIMAL(20, 0))) AS CHAR), '') FROM \
         (SELECT SHA2({}, 256) AS hash FROM {}) AS hashed",
        concat_expression(columns),
        backquote(table)
    );
    let mut conn = mysql_async::Conn::from_url(url)
        .await
        .expect("the oracle can connect");
    conn.query_drop("SET time_zone = '+00:00'")
        .await
        .expect("utc");
    let sums = conn
        .query_first(query)
        .await
        .expect("the oracle's query succeeds");
    let _ = conn.disconnect().await;
    let (rows, unhashed, sum): (u64, u64, String) =
        sums.expect("an aggregate query returns one row");
    (unhashed == 0).then_some((rows, sum))
}

fn concat_expression(columns: &[Col]) -> String {
    let cells: Vec<String> = columns
        .iter()
        .map(|c| format!("COALESCE({}, 'null!')", mysql_expression(c)))
        .collect();
    format!("CONCAT_WS('|', {})", cells.join(", "))
}

async fn range_checksums(
    url: &str,
    table: &str,
    key: &str,
    columns: &[Col],
) -> BTreeMap<i64, (u64, String, String)> {
    let row = concat_expression(columns);
    let query = format!(
        "SELECT `{key}` DIV 100000, COUNT(*), CAST(SUM(CRC32({row})) AS CHAR), \
         CAST(BIT_XOR(CONV(LEFT(MD5({row}), 16), 16, 10)) AS CHAR) \
         FROM `{table}` GROUP BY 1"
    );
    let mut conn = mysql_async::Conn::from_url(url)
        .await
        .expect("the oracle can connect");
    let rows: Vec<(i64, u64, String, String)> = conn
        .query(query)
        .await
        .expect("the oracle's query succeeds");
    let _ = conn.disconnect().await;
    rows.into_iter()
        .map(|(range, count, crc, xor)| (range, (count, crc, xor)))
        .collect()
}
