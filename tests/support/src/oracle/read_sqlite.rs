//! The oracle's reader for SQLite. Each value is read with its storage class.

use sqlx::{Connection, Row as _, TypeInfo, ValueRef};

use super::canonical_values::{LogicalType, RawValue};
use super::row_diff::{Column, Row, Table};
use super::{hex, open_sqlite};
use crate::test_env::Database;

pub fn quoted(name: &str) -> String {
    format!("\"{}\"", name.replace('"', "\"\""))
}

pub async fn tables(database: &Database) -> Vec<Table> {
    let mut conn = open_sqlite(&database.name).await;
    let names: Vec<String> = sqlx::query_scalar(
        "SELECT name FROM sqlite_schema WHERE type = 'table' AND name NOT LIKE 'sqlite\\_%' ESCAPE '\\'",
    )
    .fetch_all(&mut conn)
    .await
    .expect("tables");
    let mut tables = Vec::new();
    for name in names {
        let columns = sqlx::query("SELECT name, type FROM pragma_table_xinfo(?) WHERE hidden <> 1")
            .bind(&name)
            .fetch_all(&mut conn)
            .await
            .expect("columns");
        let columns = columns.iter().map(|row| {
            let declared: String = row.get("type");
            Column {
                name: row.get("name"),
                logical_type: classify_type(&declared),
                declared,
            }
        });
        tables.push(Table {
            from: quoted(&name),
            columns: columns.collect(),
            name,
        });
    }
    let _ = conn.close().await;
    tables
}

/// Derives the logical type from keywords in the declared type. The default is text.
fn classify_type(declared: &str) -> LogicalType {
    let declared = declared.to_ascii_uppercase();
    let has = |words: &[&str]| words.iter().any(|word| declared.contains(word));
    if has(&["BOOL"]) {
        LogicalType::Bool
    } else if has(&["INT", "DEC", "NUM", "YEAR"]) {
        LogicalType::Number
    } else if has(&["CHAR", "CLOB", "TEXT"]) {
        LogicalType::Text
    } else if has(&["DATE", "TIMESTAMP"]) {
        LogicalType::Moment
    } else if has(&["TIME"]) {
        LogicalType::Time
    } else if has(&["BLOB", "BINARY"]) {
        LogicalType::Bytes
    } else if has(&["REAL", "FLOA", "DOUB"]) {
        LogicalType::Real
    } else if has(&["JSON"]) {
        LogicalType::Json
    } else if has(&["BIT"]) {
        LogicalType::Bits
    } else {
        LogicalType::Text
    }
}

pub async fn rows(database: &Database, table: &Table) -> Vec<Row> {
    let list: Vec<String> = table.columns.iter().map(|c| quoted(&c.name)).collect();
    let query = format!("SELECT {} FROM {}", list.join(", "), table.from);
    let mut conn = open_sqlite(&database.name).await;
    let rows = sqlx::query(sqlx::AssertSqlSafe(query))
        .fetch_all(&mut conn)
        .await
        .unwrap_or_else(|error| panic!("the oracle cannot read {}: {error}", table.name));
    let _ = conn.close().await;
    rows.iter()
        .map(|row| decode_row(row, &table.columns))
        .collect()
}

fn decode_row(row: &sqlx::sqlite::SqliteRow, columns: &[Column]) -> Row {
    let cell = |i: usize| {
        let value = row.try_get_raw(i).expect("a cell");
        let class = value.type_info().name().to_owned();
        match (value.is_null(), class.as_str()) {
            (true, _) => None,
            (_, "INTEGER") => Some(RawValue::new(
                "number",
                row.get_unchecked::<i64, _>(i).to_string(),
            )),
            (_, "REAL") => Some(RawValue::new(
                "real",
                row.get_unchecked::<f64, _>(i).to_string(),
            )),
            // Numbers beyond SQLite's precision are stored as BLOBs of digits.
            (_, "BLOB") if columns[i].logical_type == LogicalType::Number => {
                let digits = row.get_unchecked::<Vec<u8>, _>(i);
                Some(RawValue::new("number", String::from_utf8_lossy(&digits)))
            }
            (_, "BLOB") => Some(RawValue::new(
                "bytes",
                hex(&row.get_unchecked::<Vec<u8>, _>(i)),
            )),
            // Read text as bytes, because SQLite can store invalid UTF-8.
            _ => Some(
                match String::from_utf8(row.get_unchecked::<Vec<u8>, _>(i)) {
                    Ok(text) => RawValue::new("text", text),
                    Err(raw) => RawValue::new("text", format!("raw {}", hex(raw.as_bytes()))),
                },
            ),
        }
    };
    (0..columns.len()).map(cell).collect()
}
