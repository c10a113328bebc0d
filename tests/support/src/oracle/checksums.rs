//! A fast equality check for two tables on the same engine. Servers compute a checksum over all
//! values, and SQLite compares the attached files directly. Only a match is conclusive; otherwise
//! the caller compares the rows.

use mysql_async::prelude::Queryable;
use sqlx::Connection;

use super::canonical_values::LogicalType;
use super::row_diff::{Column, CompareMode, Table};
use super::{open_sqlite, read_mysql, read_postgres};
use crate::test_env::{Database, Kind, connect_mysql};

/// Returns true if both tables are known to be equal under [`CompareMode::Exact`].
pub async fn are_equal(left: (&Database, &Table), right: (&Database, &Table)) -> bool {
    if left.0.kind == Kind::Sqlite && right.0.kind == Kind::Sqlite {
        return compare_sqlite_tables(left, right).await.unwrap_or(false);
    }
    match table_checksum(left).await {
        Some(sum_of_left) => table_checksum(right).await == Some(sum_of_left),
        None => false,
    }
}

/// Returns the row count and the sums of two 64-bit parts of the row hashes, or `None` if the
/// engine cannot compute them.
async fn table_checksum((database, table): (&Database, &Table)) -> Option<String> {
    match database.kind {
        Kind::Sqlite => None,
        Kind::Postgres => postgres_checksum(database, table).await,
        Kind::Mariadb | Kind::Mysql9 => mysql_checksum(database, table).await,
    }
}

async fn postgres_checksum(database: &Database, table: &Table) -> Option<String> {
    let cells = { table.columns.iter() }.map(|c| read_postgres::expression(c, CompareMode::Exact));
    let cells: Vec<String> = cells.collect();
    let half = |from: u8| {
        format!("coalesce(sum(('x' || substr(h, {from}, 16))::bit(64)::int8::numeric), 0)")
    };
    let query = format!(
        "SELECT concat_ws(' ', count(*), {}, {}) FROM (SELECT md5(ROW({})::text) AS h FROM {}) AS hashed",
        half(1),
        half(17),
        cells.join(", "),
        table.from
    );
    let mut conn = read_postgres::connect(database).await;
    let sum = sqlx::query_scalar(sqlx::AssertSqlSafe(query)).fetch_one(&mut conn);
    let sum = sum.await.ok();
    let _ = conn.close().await;
    sum
}

async fn mysql_checksum(database: &Database, table: &Table) -> Option<String> {
    let cells: Vec<String> = table.columns.iter().map(mysql_value_text).collect();
    let half = |from: u8| {
        let number = format!("CONV(SUBSTR(h, {from}, 16), 16, 10)");
        format!("COALESCE(SUM(CAST({number} AS DECIMAL(20, 0))), 0)")
    };
    // A row whose concatenation is NULL has no hash, so the checksum is NULL as well.
    let query = format!(
        "SELECT IF(COUNT(*) = COUNT(h), CONCAT_WS(' ', COUNT(*), {}, {}), NULL) FROM \
         (SELECT SHA2(CONCAT({}), 256) AS h FROM {}) AS hashed",
        half(1),
        half(17),
        cells.join(", ',', "),
        table.from
    );
    let mut conn = connect_mysql(&database.url).await;
    let sum = conn.query_first::<Option<String>, _>(query).await;
    let _ = conn.disconnect().await;
    sum.ok()?.flatten()
}

/// Returns a SQL expression for a value's text without commas. It evaluates to NULL if the text
/// would be lossy.
fn mysql_value_text(column: &Column) -> String {
    let value = read_mysql::expression(column, CompareMode::Exact);
    let text = match column.logical_type {
        // The text form may drop digits, so check that it parses back to the same number.
        LogicalType::Real => {
            let real = format!("CAST({value} AS DOUBLE)");
            let text = format!("CAST({real} AS CHAR)");
            format!("IF({text} + 0e0 = {real}, {text}, NULL)")
        }
        LogicalType::Bytes | LogicalType::Bits | LogicalType::Number => value,
        _ => format!("HEX({value})"),
    };
    let name = read_mysql::backquote(&column.name);
    format!("IF({name} IS NULL, 'NULL', {text})")
}

/// Checks that two SQLite tables have the same row count and that each row of the left table occurs
/// equally often in the right one.
async fn compare_sqlite_tables(
    left: (&Database, &Table),
    right: (&Database, &Table),
) -> Option<bool> {
    let mut conn = open_sqlite(&left.0.name).await;
    let attach = format!("ATTACH '{}' AS other", right.0.name.replace('\'', "''"));
    let attached = sqlx::raw_sql(sqlx::AssertSqlSafe(attach));
    attached.execute(&mut conn).await.ok()?;
    let rows = |schema: &str, table: &Table| {
        let cells: Vec<String> = table.columns.iter().map(sqlite_value_text).collect();
        let (cells, from) = (cells.join(" || ',' || "), &table.from);
        format!("SELECT {cells}, count(*) FROM {schema}.{from} GROUP BY 1")
    };
    let query = format!(
        "SELECT (SELECT count(*) FROM main.{}) = (SELECT count(*) FROM other.{}) \
         AND NOT EXISTS (SELECT * FROM ({} EXCEPT {}))",
        left.1.from,
        right.1.from,
        rows("main", left.1),
        rows("other", right.1)
    );
    let same = sqlx::query_scalar::<_, i64>(sqlx::AssertSqlSafe(query)).fetch_one(&mut conn);
    let same = same.await.ok();
    let _ = conn.close().await;
    same.map(|same| same == 1)
}

/// Returns a SQL expression for a value's storage class and its full digits or bytes.
fn sqlite_value_text(column: &Column) -> String {
    let name = super::read_sqlite::quoted(&column.name);
    let text = format!(
        "CASE typeof({name}) WHEN 'real' THEN printf('%!.20g', {name}) ELSE hex({name}) END"
    );
    format!("typeof({name}) || ':' || {text}")
}
