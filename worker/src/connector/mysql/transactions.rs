//! Lists and waits for other sessions' open transactions, using `information_schema.innodb_trx`.
//!
//! The server refreshes that table only after it has been unread for 0.1 s. Faster polling, by one
//! or several sessions, returns stale data indefinitely.

use std::time::Duration;

use common::code::Code;
use common::limits;
use tokio::time::{Instant, sleep};

use super::session::Session;
use crate::connector::{Error, Result};

/// InnoDB's `CACHE_MIN_IDLE_TIME` for `innodb_trx`, plus a margin.
const LIST_IS_KEPT: Duration = Duration::from_millis(120);

/// An open InnoDB transaction.
#[derive(Clone, Debug)]
pub struct Transaction {
    /// The InnoDB transaction ID, which is unique only after the transaction has written.
    pub number: u64,
    /// The connection ID, or 0 for a prepared transaction whose session has disconnected.
    pub session: u64,
    pub has_written: bool,
    /// The start time, with a resolution of one second.
    began: String,
}

impl Transaction {
    /// Returns whether `later` is the same transaction. A read-only transaction cannot be
    /// distinguished from another that its session starts in the same second.
    fn is(&self, later: &Transaction) -> bool {
        (self.session, &self.began) == (later.session, &later.began)
            && (!self.has_written || self.number == later.number)
    }
}

/// Returns other sessions' open transactions as of a time after this call began. To rule out cached
/// data, it starts a transaction and polls until that one is listed. The session must not be in a
/// transaction.
pub async fn open(session: &mut Session) -> Result<Vec<Transaction>> {
    session
        .run("SET TRANSACTION ISOLATION LEVEL REPEATABLE READ")
        .await?;
    session
        .run("START TRANSACTION WITH CONSISTENT SNAPSHOT")
        .await?;
    let ours = session.facts.connection;
    let deadline = Instant::now() + Duration::from_millis(limits::STATEMENT_DEADLINE_MS);
    let mut wait = LIST_IS_KEPT;
    loop {
        let mut found = listed(session).await?;
        let count = found.len();
        found.retain(|open| open.session != ours);
        if found.len() < count {
            session.run("COMMIT").await?;
            return Ok(found);
        }
        if Instant::now() > deadline {
            let what = "timed out waiting for information_schema.innodb_trx to refresh: it does not \
                 list this session's own transaction";
            return Err(Error::transient(Code::OpenTransaction, what));
        }
        wait = pause(ours, wait, Duration::from_secs(2)).await;
    }
}

/// Waits up to `patience` for the transactions in `left` to end, and returns whether they did.
pub async fn have_ended(
    session: &mut Session,
    mut left: Vec<Transaction>,
    patience: Duration,
) -> Result<bool> {
    let deadline = Instant::now() + patience;
    let mut wait = LIST_IS_KEPT;
    while !left.is_empty() && Instant::now() < deadline {
        // Keep the interval short, because writes may be blocked during this wait.
        wait = pause(session.facts.connection, wait, 2 * LIST_IS_KEPT).await;
        let now = listed(session).await?;
        left.retain(|open| now.iter().any(|later| open.is(later)));
    }
    Ok(left.is_empty())
}

/// Returns the server's cached list of open transactions, which may be arbitrarily stale.
pub async fn listed(session: &mut Session) -> Result<Vec<Transaction>> {
    let sql = "SELECT trx_id, trx_mysql_thread_id, trx_rows_modified, trx_started FROM \
               information_schema.innodb_trx";
    let open = |row: Vec<Option<String>>| {
        let cell = |at: usize| row.get(at).cloned().flatten().unwrap_or_default();
        let number = |at: usize| cell(at).parse::<u64>().unwrap_or(0);
        Transaction {
            number: number(0),
            session: number(1),
            has_written: number(2) > 0,
            began: cell(3),
        }
    };
    Ok(session.rows(sql).await?.into_iter().map(open).collect())
}

/// Sleeps long enough for `innodb_trx` to refresh, and returns the next delay. Jitter keeps
/// concurrent sessions from polling in step.
async fn pause(session: u64, wait: Duration, longest: Duration) -> Duration {
    sleep(wait + wait * (session % 16) as u32 / 16).await;
    (wait * 2).min(longest)
}
