//! Who is writing at this server now, in words for people, and waiting for them.

use std::time::Duration;

use common::limits;

use super::super::session::Session;
use super::super::transactions;
use crate::connector::{GuardWork, Result};

/// An application's transactions are shorter; a report or a dump isn't waited for beyond it.
const SNAPSHOTS_WAIT: Duration = Duration::from_secs(5);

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

/// Waits for everybody who has written by now.
pub async fn writers_have_ended(session: &mut Session, work: &GuardWork) -> Result<()> {
    let mut open = transactions::open(session).await?;
    // Without a session they are prepared, and not waited for here.
    open.retain(|open| open.has_written && open.session != 0);
    let patience = Duration::from_millis(limits::GATE_WAIT_MS);
    if transactions::have_ended(session, open, patience).await? {
        return Ok(());
    }
    let who = writers(session, 0).await?;
    Err(work.in_the_way("blocking writes", &who))
}

/// Waits a while for the transactions that are open now. One whose snapshot is older than the table of gates can't
/// read it, and a guard would answer its first write with error 1412.
pub async fn outlast_snapshots(session: &mut Session) -> Result<()> {
    let mut open = transactions::open(session).await?;
    open.retain(|open| open.session != 0);
    transactions::have_ended(session, open, SNAPSHOTS_WAIT).await?;
    Ok(())
}
