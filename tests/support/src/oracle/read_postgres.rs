//! The oracle's reader for PostgreSQL. Values are read in the server's text format, and binary data
//! as hex.

use sqlx::{Connection, Row as _};

use super::canonical_values::{LogicalType, RawValue};
use super::row_diff::{Column, CompareMode, Row, Table};
use crate::test_env::Database;

const SESSION_SETTINGS: &str = "SET timezone = 'UTC'; SET datestyle = 'ISO'; SET intervalstyle = 'postgres'; \
                       SET extra_float_digits = 3; SET bytea_output = 'hex'; SET search_path = ''";

pub fn quoted(name: &str) -> String {
    format!("\"{}\"", name.replace('"', "\"\""))
}

pub async fn connect(database: &Database) -> sqlx::PgConnection {
    let mut conn = database.pg().await;
    sqlx::raw_sql(SESSION_SETTINGS)
        .execute(&mut conn)
        .await
        .expect("a session");
    conn
}

/// Lists the tables to compare. An exact comparison covers ordinary tables, table partitions and
/// populated materialized views. A logical comparison treats each partitioned table as one table.
pub async fn tables(database: &Database, view: CompareMode) -> Vec<Table> {
    let kinds = match view {
        CompareMode::Exact => "c.relkind = 'r' OR (c.relkind = 'm' AND c.relispopulated)",
        CompareMode::Meaning => {
            "c.relkind IN ('r', 'p') AND to_jsonb(c) -> 'relispartition' IS DISTINCT FROM 'true'"
        }
    };
    let query = format!(
        "SELECT n.nspname::text AS schema, c.relname::text AS name, c.relkind::text AS kind, \
         a.attname::text AS column, pg_catalog.format_type(a.atttypid, a.atttypmod) AS declared, \
         coalesce(b.typname, t.typname)::text AS base, coalesce(b.typtype, t.typtype)::text AS typtype \
         FROM pg_catalog.pg_class c JOIN pg_catalog.pg_namespace n ON n.oid = c.relnamespace \
         LEFT JOIN pg_catalog.pg_attribute a ON a.attrelid = c.oid AND a.attnum > 0 AND NOT a.attisdropped \
         LEFT JOIN pg_catalog.pg_type t ON t.oid = a.atttypid \
         LEFT JOIN pg_catalog.pg_type b ON b.oid = t.typbasetype AND t.typtype = 'd' \
         WHERE ({kinds}) AND n.nspname <> 'information_schema' AND n.nspname NOT LIKE 'pg\\_%' \
         ORDER BY 1, 2, a.attnum"
    );
    let mut conn = connect(database).await;
    let found = sqlx::query(sqlx::AssertSqlSafe(query))
        .fetch_all(&mut conn)
        .await;
    let found = found.expect("columns");
    let _ = conn.close().await;
    let mut tables: Vec<Table> = Vec::new();
    for row in &found {
        let (schema, name): (String, String) = (row.get("schema"), row.get("name"));
        let full = if schema == default_schema(database) {
            name.clone()
        } else {
            format!("{schema}.{name}")
        };
        if tables.last().is_none_or(|last| last.name != full) {
            let only = if row.get::<&str, _>("kind") == "r" {
                "ONLY "
            } else {
                ""
            };
            tables.push(Table {
                from: format!("{only}{}.{}", quoted(&schema), quoted(&name)),
                name: full,
                columns: Vec::new(),
            });
        }
        let Some(column) = row.get::<Option<String>, _>("column") else {
            continue;
        };
        let base: String = row.get("base");
        if let Some(table) = tables.last_mut() {
            table.columns.push(Column {
                name: column,
                logical_type: classify_type(&base),
                declared: row.get("declared"),
            });
        }
    }
    tables
}

/// Returns the URL's `schema` parameter, or `public`.
fn default_schema(database: &Database) -> &str {
    let schema = database.url.split("schema=").nth(1);
    schema.map_or("public", |rest| rest.split('&').next().unwrap_or(rest))
}

fn classify_type(base: &str) -> LogicalType {
    match base {
        "bool" => LogicalType::Bool,
        "int2" | "int4" | "int8" | "oid" | "numeric" | "money" => LogicalType::Number,
        "float4" | "float8" => LogicalType::Real,
        "bytea" => LogicalType::Bytes,
        "date" | "timestamp" | "timestamptz" => LogicalType::Moment,
        "time" | "interval" => LogicalType::Time,
        "json" | "jsonb" => LogicalType::Json,
        "uuid" => LogicalType::Uuid,
        "inet" | "cidr" => LogicalType::Inet,
        "bit" => LogicalType::Bits,
        _ => LogicalType::Text,
    }
}

pub fn expression(column: &Column, view: CompareMode) -> String {
    let name = quoted(&column.name);
    match column.logical_type {
        // Widening to float8 is lossless. The shortest float4 text would parse as a different
        // float8.
        LogicalType::Real => format!("({name}::float8)::text"),
        LogicalType::Bytes => format!("upper(encode({name}, 'hex'))"),
        LogicalType::Number if column.declared == "money" && view == CompareMode::Meaning => {
            format!("({name}::numeric)::text")
        }
        LogicalType::Bits if view == CompareMode::Meaning => match column.declared.as_str() {
            // Read a bit string as an unsigned number, or as binary digits if it exceeds 64 bits.
            declared if bit_width(declared) <= 64 => format!(
                "(CASE WHEN get_bit(lpad({name}::text, 64, '0')::bit(64), 0) = 1 \
                 THEN 18446744073709551616 ELSE 0 END \
                 + lpad({name}::text, 64, '0')::bit(64)::int8)::text"
            ),
            _ => format!("{name}::text"),
        },
        _ => format!("{name}::text"),
    }
}

/// Returns n for the type `bit(n)`.
fn bit_width(declared: &str) -> u32 {
    let inner = declared.trim_start_matches("bit(").trim_end_matches(')');
    inner.parse().unwrap_or(1)
}

pub async fn rows(database: &Database, table: &Table, view: CompareMode) -> Vec<Row> {
    let list: Vec<String> = table.columns.iter().map(|c| expression(c, view)).collect();
    let query = format!("SELECT {} FROM {}", list.join(", "), table.from);
    let mut conn = connect(database).await;
    let rows = sqlx::query(sqlx::AssertSqlSafe(query))
        .fetch_all(&mut conn)
        .await;
    let rows =
        rows.unwrap_or_else(|error| panic!("the oracle cannot read {}: {error}", table.name));
    let _ = conn.close().await;
    let cells = |row: &sqlx::postgres::PgRow| -> Row {
        (0..table.columns.len())
            .map(|i| {
                row.get::<Option<String>, _>(i)
                    .map(|text| RawValue::new("", text))
            })
            .collect()
    };
    rows.iter().map(cells).collect()
}
