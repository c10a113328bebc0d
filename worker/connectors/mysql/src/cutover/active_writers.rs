//! Lists open write transactions for cutover messages and waits for them to end.

use std::time::Duration;

use common::base::limits;
use connector_base::{Result, WriteBlockRequest};

use crate::connection::open_transactions;
use crate::connection::session::MysqlSession;

/// Maximum wait for open transactions before installing triggers. It covers typical application
/// transactions, but not reports or dumps.
const SNAPSHOTS_WAIT: Duration = Duration::from_secs(5);

/// Maximum number of sessions listed in a message.
const NAMED_MAX: u32 = 5;

/// A session with an open write transaction.
pub(super) struct ActiveWriter {
    pub session_id: String,
    /// The session's ID, user, database, command and transaction start time, for messages.
    pub description: String,
}

/// Returns the descriptions of the sessions that [`list_writers`] finds.
pub(crate) async fn describe_writers(
    session: &mut MysqlSession,
    older_than_s: u32,
) -> Result<Vec<String>> {
    let writers = list_writers(session, older_than_s).await?.into_iter();
    Ok(writers.map(|writer| writer.description).collect())
}

/// Lists write transactions that have been open for at least `older_than_s` seconds, oldest first.
async fn list_writers(session: &mut MysqlSession, older_than_s: u32) -> Result<Vec<ActiveWriter>> {
    list_transactions(session, "t.trx_rows_modified > 0", older_than_s).await
}

/// Like [`list_writers`], for the transactions `t` of the sessions `p` that satisfy `condition`.
pub(super) async fn list_transactions(
    session: &mut MysqlSession,
    condition: &str,
    older_than_s: u32,
) -> Result<Vec<ActiveWriter>> {
    // `trx_started` is in the system time zone.
    session.run("SET time_zone = 'SYSTEM'").await?;
    let sql = format!(
        "SELECT p.id, CONCAT('session ', p.id, ' of ', p.user, COALESCE(CONCAT(' on ', p.db), ''), ' (', \
         LOWER(p.command), ', open since ', t.trx_started, ')') FROM information_schema.innodb_trx t JOIN \
         information_schema.processlist p ON p.id = t.trx_mysql_thread_id WHERE {condition} \
         AND p.id <> CONNECTION_ID() AND t.trx_started <= NOW() - INTERVAL {older_than_s} SECOND ORDER BY \
         t.trx_started LIMIT {NAMED_MAX}"
    );
    let rows = session.query_rows(&sql).await;
    session.run("SET time_zone = '+00:00'").await?;
    let writers = rows?.into_iter().filter_map(|row| {
        let mut cells = row.into_iter();
        Some(ActiveWriter {
            session_id: cells.next()??,
            description: cells.next()??,
        })
    });
    Ok(writers.collect())
}

/// Waits for all currently open write transactions to end, and fails on timeout.
pub(crate) async fn wait_for_writers(
    session: &mut MysqlSession,
    work: &WriteBlockRequest,
) -> Result<()> {
    let mut open = open_transactions::list_fresh(session).await?;
    // Transactions without a session are prepared, and are awaited separately.
    open.retain(|open| open.has_written && open.session != 0);
    let max_wait = Duration::from_millis(limits::WRITE_BLOCK_WAIT_MS);
    if open_transactions::wait_until_ended(session, open, max_wait).await? {
        return Ok(());
    }
    let writers = describe_writers(session, 0).await?;
    Err(work.in_the_way("blocking writes", &writers))
}

/// Waits a limited time for the currently open transactions to end. A snapshot older than the
/// control table cannot read it, so the trigger would fail that transaction's first write with
/// error 1412.
pub(crate) async fn wait_for_old_snapshots(session: &mut MysqlSession) -> Result<()> {
    let mut open = open_transactions::list_fresh(session).await?;
    open.retain(|open| open.session != 0);
    open_transactions::wait_until_ended(session, open, SNAPSHOTS_WAIT).await?;
    Ok(())
}
