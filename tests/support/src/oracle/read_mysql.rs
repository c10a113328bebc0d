//! The oracle's reader for MariaDB and MySQL. Text is read as UTF-8 and binary data as hex, so that
//! character sets do not affect the comparison.

use mysql_async::prelude::Queryable;

use super::canonical_values::{LogicalType, RawValue};
use super::row_diff::{Column, CompareMode, Row, Table};
use crate::test_env::{Database, connect_mysql};

pub fn backquote(name: &str) -> String {
    format!("`{}`", name.replace('`', "``"))
}

pub async fn tables(database: &Database) -> Vec<Table> {
    let mut conn = connect_mysql(&database.url).await;
    let columns: Vec<(String, String, String, String)> = conn
        .query(
            "SELECT c.table_name, c.column_name, c.data_type, c.column_type \
             FROM information_schema.columns c JOIN information_schema.tables t \
             ON t.table_schema = c.table_schema AND BINARY t.table_name = c.table_name \
             WHERE c.table_schema = DATABASE() AND t.table_type IN ('BASE TABLE', 'SYSTEM VERSIONED') \
             ORDER BY BINARY c.table_name, c.ordinal_position",
        )
        .await
        .expect("columns");
    let _ = conn.disconnect().await;
    let mut tables: Vec<Table> = Vec::new();
    for (table, name, data_type, declared) in columns {
        if tables.last().is_none_or(|last| last.name != table) {
            tables.push(Table {
                from: backquote(&table),
                name: table,
                columns: Vec::new(),
            });
        }
        if let Some(table) = tables.last_mut() {
            table.columns.push(Column {
                name,
                logical_type: classify_type(&data_type),
                declared,
            });
        }
    }
    tables
}

fn classify_type(data_type: &str) -> LogicalType {
    match data_type {
        "float" | "double" => LogicalType::Real,
        "bit" => LogicalType::Bits,
        "date" | "datetime" | "timestamp" => LogicalType::Moment,
        "time" => LogicalType::Time,
        "json" => LogicalType::Json,
        "uuid" => LogicalType::Uuid,
        "inet4" | "inet6" => LogicalType::Inet,
        "char" | "varchar" | "tinytext" | "text" | "mediumtext" | "longtext" | "enum" | "set" => {
            LogicalType::Text
        }
        "tinyint" | "smallint" | "mediumint" | "int" | "bigint" | "decimal" | "year" => {
            LogicalType::Number
        }
        _ => LogicalType::Bytes,
    }
}

/// Returns the SQL expression that reads a column: text as UTF-8, binary data as hex and floats at
/// full precision. An exact comparison also includes the ENUM index, because an invalid value is ''
/// with index 0.
pub fn expression(column: &Column, view: CompareMode) -> String {
    let name = backquote(&column.name);
    match column.logical_type {
        LogicalType::Text if view == CompareMode::Exact && column.declared.starts_with("enum") => {
            format!("CONCAT({name} + 0, ' ', CONVERT({name} USING utf8mb4))")
        }
        LogicalType::Text => format!("CONVERT({name} USING utf8mb4)"),
        LogicalType::Bytes => format!("HEX({name})"),
        // Read through the binary protocol, because MySQL's CAST to CHAR drops digits of long
        // numbers.
        LogicalType::Real => name,
        LogicalType::Bits => format!("CAST({name} + 0 AS CHAR)"),
        _ => format!("CAST({name} AS CHAR CHARACTER SET utf8mb4)"),
    }
}

pub async fn rows(database: &Database, table: &Table, view: CompareMode) -> Vec<Row> {
    let list: Vec<String> = table.columns.iter().map(|c| expression(c, view)).collect();
    let query = format!("SELECT {} FROM {}", list.join(", "), table.from);
    let mut conn = connect_mysql(&database.url).await;
    let rows: Vec<mysql_async::Row> = match conn.exec(&query, ()).await {
        Ok(rows) => rows,
        Err(error) => panic!("the oracle cannot read {}: {error}", table.name),
    };
    let _ = conn.disconnect().await;
    rows.into_iter().map(|row| decode_row(row, table)).collect()
}

fn decode_row(row: mysql_async::Row, table: &Table) -> Row {
    let values = row.unwrap().into_iter().zip(&table.columns);
    let cells = values.map(|(value, column)| match value {
        mysql_async::Value::NULL => None,
        mysql_async::Value::Double(value) => Some(RawValue::new("", format!("{value:e}"))),
        mysql_async::Value::Float(value) => {
            Some(RawValue::new("", format!("{:e}", f64::from(value))))
        }
        mysql_async::Value::Bytes(bytes) => match String::from_utf8(bytes) {
            Ok(text) => Some(RawValue::new("", text)),
            Err(_) => panic!("{}.{} isn't UTF-8", table.name, column.name),
        },
        other => panic!(
            "{}.{} has an unexpected value: {other:?}",
            table.name, column.name
        ),
    });
    cells.collect()
}
