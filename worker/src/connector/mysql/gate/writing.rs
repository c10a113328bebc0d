//! Lists open write transactions for cutover messages and waits for them to end.

use std::time::Duration;

use common::limits;

use super::super::session::Session;
use super::super::transactions;
use crate::connector::{GuardWork, Result};

/// Maximum wait for open transactions before installing triggers. It covers typical application
/// transactions, but not reports or dumps.
const SNAPSHOTS_WAIT: Duration = Duration::from_secs(5);

/// Maximum number of sessions listed in a message.
const NAMED_MAX: u32 = 5;

/// Describes the write transactions that have been open for at least `older_than_s` seconds, oldest
/// first, as `session 7 of app (…)`.
pub async fn writers(session: &mut Session, older_than_s: u32) -> Result<Vec<String>> {
    // `trx_started` is in the system time zone.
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

/// Waits for all currently open write transactions to end, and fails on timeout.
pub async fn writers_have_ended(session: &mut Session, work: &GuardWork) -> Result<()> {
    let mut open = transactions::open(session).await?;
    // Transactions without a session are prepared, and are awaited separately.
    open.retain(|open| open.has_written && open.session != 0);
    let patience = Duration::from_millis(limits::GATE_WAIT_MS);
    if transactions::have_ended(session, open, patience).await? {
        return Ok(());
    }
    let who = writers(session, 0).await?;
    Err(work.in_the_way("blocking writes", &who))
}

/// Waits a limited time for the currently open transactions to end. A snapshot older than the
/// control table cannot read it, so the trigger would fail that transaction's first write with
/// error 1412.
pub async fn outlast_snapshots(session: &mut Session) -> Result<()> {
    let mut open = transactions::open(session).await?;
    open.retain(|open| open.session != 0);
    transactions::have_ended(session, open, SNAPSHOTS_WAIT).await?;
    Ok(())
}
