//! Lists and waits for other sessions' open transactions, using `information_schema.innodb_trx`.
//!
//! The server refreshes that table only after it has been unread for 0.1 s. Faster polling, by one
//! or several sessions, returns stale data indefinitely.

use std::time::Duration;

use common::base::error_code::Code;
use common::base::limits;
use connector_base::{Error, Result};
use tokio::time::{Instant, sleep};

use super::session::MysqlSession;

/// InnoDB's `CACHE_MIN_IDLE_TIME` for `innodb_trx`, plus a margin.
const TRX_CACHE_IDLE_TIME: Duration = Duration::from_millis(120);

/// An open InnoDB transaction.
#[derive(Clone, Debug)]
pub(crate) struct InnodbTransaction {
    /// The InnoDB transaction ID, which is unique only after the transaction has written.
    pub id: u64,
    /// The connection ID, or 0 for a prepared transaction whose session has disconnected.
    pub session: u64,
    pub has_written: bool,
    /// The start time, with a resolution of one second.
    started_at: String,
}

impl InnodbTransaction {
    /// Returns whether `later` is the same transaction. A read-only transaction cannot be
    /// distinguished from another that its session starts in the same second.
    fn is_same_as(&self, later: &InnodbTransaction) -> bool {
        (self.session, &self.started_at) == (later.session, &later.started_at)
            && (!self.has_written || self.id == later.id)
    }
}

/// Returns other sessions' open transactions as of a time after this call began. To rule out cached
/// data, it starts a transaction and polls until that one is listed. The session must not be in a
/// transaction.
pub(crate) async fn list_fresh(session: &mut MysqlSession) -> Result<Vec<InnodbTransaction>> {
    session
        .run("SET TRANSACTION ISOLATION LEVEL REPEATABLE READ")
        .await?;
    session
        .run("START TRANSACTION WITH CONSISTENT SNAPSHOT")
        .await?;
    let session_id = session.info.connection_id;
    let deadline = Instant::now() + Duration::from_millis(limits::STATEMENT_DEADLINE_MS);
    let mut wait = TRX_CACHE_IDLE_TIME;
    loop {
        let mut found = list_cached(session).await?;
        let count = found.len();
        found.retain(|open| open.session != session_id);
        if found.len() < count {
            session.run("COMMIT").await?;
            return Ok(found);
        }
        if Instant::now() > deadline {
            let what = "timed out waiting for information_schema.innodb_trx to refresh: it does not \
                 list this session's own transaction";
            return Err(Error::transient(Code::OpenTransaction, what));
        }
        wait = back_off(session_id, wait, Duration::from_secs(2)).await;
    }
}

/// Waits up to `patience` for the transactions in `left` to end, and returns whether they did.
pub(crate) async fn wait_until_ended(
    session: &mut MysqlSession,
    mut left: Vec<InnodbTransaction>,
    patience: Duration,
) -> Result<bool> {
    let deadline = Instant::now() + patience;
    let mut wait = TRX_CACHE_IDLE_TIME;
    while !left.is_empty() && Instant::now() < deadline {
        // Keep the interval short, because writes may be blocked during this wait.
        wait = back_off(session.info.connection_id, wait, 2 * TRX_CACHE_IDLE_TIME).await;
        let now = list_cached(session).await?;
        left.retain(|open| now.iter().any(|later| open.is_same_as(later)));
    }
    Ok(left.is_empty())
}

/// Returns the server's cached list of open transactions, which may be arbitrarily stale.
pub(crate) async fn list_cached(session: &mut MysqlSession) -> Result<Vec<InnodbTransaction>> {
    let sql = "SELECT trx_id, trx_mysql_thread_id, trx_rows_modified, trx_started FROM \
               information_schema.innodb_trx";
    let open = |row: Vec<Option<String>>| {
        let cell = |at: usize| row.get(at).cloned().flatten().unwrap_or_default();
        let number = |at: usize| cell(at).parse::<u64>().unwrap_or(0);
        InnodbTransaction {
            id: number(0),
            session: number(1),
            has_written: number(2) > 0,
            started_at: cell(3),
        }
    };
    Ok(session
        .query_rows(sql)
        .await?
        .into_iter()
        .map(open)
        .collect())
}

/// Sleeps long enough for `innodb_trx` to refresh, and returns the next delay. Jitter keeps
/// concurrent sessions from polling in step.
async fn back_off(session: u64, wait: Duration, longest: Duration) -> Duration {
    sleep(wait + wait * (session % 16) as u32 / 16).await;
    (wait * 2).min(longest)
}
