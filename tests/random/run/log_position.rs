//! Reads binlog and WAL positions from servers and job reports, to determine whether a copy
//! includes the last write to the source.

use mysql_async::prelude::Queryable;
use sqlx::Connection;
use test_support::test_env::{Database, Kind, connect_mysql};

/// A binlog file number and offset, or the two halves of a PostgreSQL LSN.
pub type NumericLogPosition = (u64, u64);

/// Returns the current end of the binlog or WAL, or `None` for SQLite.
pub async fn current_position(database: &Database) -> Option<NumericLogPosition> {
    match database.kind {
        Kind::Sqlite => return None,
        Kind::Postgres => {
            let mut conn = database.pg().await;
            let query = sqlx::query_scalar("SELECT pg_current_wal_lsn()::text");
            let latest: String = query.fetch_one(&mut conn).await.ok()?;
            let _ = conn.close().await;
            return parse_position(&latest);
        }
        Kind::Mariadb | Kind::Mysql9 => {}
    }
    let mut conn = connect_mysql(&database.url).await;
    // This is the only form that every server version supports.
    let files = conn.query("SHOW BINARY LOGS").await;
    let mut files: Vec<mysql_async::Row> = files.expect("binary logging should be enabled");
    let _ = conn.disconnect().await;
    let latest = files.pop()?;
    let (file, at): (Option<String>, Option<u64>) = (latest.get(0), latest.get(1));
    parse_position(&format!("{}:{}", file?, at?))
}

/// Parses a position such as `bin.000001:1286 …` or `0/1924210`.
pub fn parse_position(text: &str) -> Option<NumericLogPosition> {
    let word = text.split_whitespace().next()?;
    if let Some((high, low)) = word.split_once('/') {
        let part = |text| u64::from_str_radix(text, 16).ok();
        return Some((part(high)?, part(low)?));
    }
    let (file, at) = word.rsplit_once(':')?;
    let number = file.rsplit('.').next()?;
    Some((number.parse().ok()?, at.parse().ok()?))
}
