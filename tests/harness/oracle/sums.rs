//! A fast equality check for two tables on the same engine. Servers compute a checksum over all
//! values, and SQLite compares the attached files directly. Only a match is conclusive; otherwise
//! the caller compares the rows.

use mysql_async::prelude::Queryable;
use sqlx::Connection;

use super::meaning::Meaning;
use super::values::{Column, Table, View};
use super::{read_mysql, read_postgres, sqlite};
use crate::harness::lab::{Database, Kind, mysql};

/// Returns true if both tables are known to be equal under [`View::Exact`].
pub async fn are_equal(left: (&Database, &Table), right: (&Database, &Table)) -> bool {
    if left.0.kind == Kind::Sqlite && right.0.kind == Kind::Sqlite {
        return in_files(left, right).await.unwrap_or(false);
    }
    match sum(left).await {
        Some(sum_of_left) => sum(right).await == Some(sum_of_left),
        None => false,
    }
}

/// Returns the row count and the sums of two 64-bit parts of the row hashes, or `None` if the
/// engine cannot compute them.
async fn sum((database, table): (&Database, &Table)) -> Option<String> {
    match database.kind {
        Kind::Sqlite => None,
        Kind::Postgres => in_postgres(database, table).await,
        Kind::Mariadb | Kind::Mysql9 => in_mysql(database, table).await,
    }
}

async fn in_postgres(database: &Database, table: &Table) -> Option<String> {
    let cells = { table.columns.iter() }.map(|c| read_postgres::expression(c, View::Exact));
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
    let mut conn = read_postgres::session(database).await;
    let sum = sqlx::query_scalar(sqlx::AssertSqlSafe(query)).fetch_one(&mut conn);
    let sum = sum.await.ok();
    let _ = conn.close().await;
    sum
}

async fn in_mysql(database: &Database, table: &Table) -> Option<String> {
    let cells: Vec<String> = table.columns.iter().map(cell_in_mysql).collect();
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
    let mut conn = mysql(&database.url).await;
    let sum = conn.query_first::<Option<String>, _>(query).await;
    let _ = conn.disconnect().await;
    sum.ok()?.flatten()
}

/// Returns a SQL expression for a value's text without commas. It evaluates to NULL if the text
/// would be lossy.
fn cell_in_mysql(column: &Column) -> String {
    let value = read_mysql::expression(column, View::Exact);
    let text = match column.meaning {
        // The text form may drop digits, so check that it parses back to the same number.
        Meaning::Real => {
            let real = format!("CAST({value} AS DOUBLE)");
            let text = format!("CAST({real} AS CHAR)");
            format!("IF({text} + 0e0 = {real}, {text}, NULL)")
        }
        Meaning::Bytes | Meaning::Bits | Meaning::Number => value,
        _ => format!("HEX({value})"),
    };
    let name = read_mysql::ticked(&column.name);
    format!("IF({name} IS NULL, 'NULL', {text})")
}

/// Checks that two SQLite tables have the same row count and that each row of the left table occurs
/// equally often in the right one.
async fn in_files(left: (&Database, &Table), right: (&Database, &Table)) -> Option<bool> {
    let mut conn = sqlite(&left.0.name).await;
    let attach = format!("ATTACH '{}' AS other", right.0.name.replace('\'', "''"));
    let attached = sqlx::raw_sql(sqlx::AssertSqlSafe(attach));
    attached.execute(&mut conn).await.ok()?;
    let rows = |schema: &str, table: &Table| {
        let cells: Vec<String> = table.columns.iter().map(cell_in_sqlite).collect();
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
fn cell_in_sqlite(column: &Column) -> String {
    let name = super::read_sqlite::quoted(&column.name);
    let text = format!(
        "CASE typeof({name}) WHEN 'real' THEN printf('%!.20g', {name}) ELSE hex({name}) END"
    );
    format!("typeof({name}) || ':' || {text}")
}
