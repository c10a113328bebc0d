//! Who is writing at this server now, in words for people.

use super::super::session::Session;
use crate::connector::Result;

/// As many are named as anybody reads.
const NAMED_MAX: u32 = 5;

/// Transactions that have written, the oldest first, as `session 7 of app (…)`.
pub async fn writers(session: &mut Session, older_than_s: u32) -> Result<Vec<String>> {
    // The times are the server's own.
    session.run("SET time_zone = 'SYSTEM'").await?;
    let sql = format!(
        "SELECT CONCAT('session ', p.id, ' of ', p.user, COALESCE(CONCAT(' on ', p.db), ''), ' (', \
         LOWER(p.command), ', open since ', t.trx_started, ')') FROM information_schema.innodb_trx t JOIN \
         information_schema.processlist p ON p.id = t.trx_mysql_thread_id WHERE t.trx_rows_modified > 0 \
         AND p.id <> CONNECTION_ID() AND t.trx_started <= NOW() - INTERVAL {older_than_s} SECOND ORDER BY \
         t.trx_started LIMIT {NAMED_MAX}"
    );
    let rows = session.rows(&sql).await;
    session.run("SET time_zone = '+00:00'").await?;
    Ok(rows?.into_iter().flatten().flatten().collect())
}
