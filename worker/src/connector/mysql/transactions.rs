//! The transactions that others have open, by `information_schema.innodb_trx`.
//!
//! The server renews that list only when nobody has read it for 0.1 s: who asks more often than that, or
//! together with others, is told the same for ever.

use std::time::Duration;

use common::code::Code;
use common::limits;
use tokio::time::{Instant, sleep};

use super::session::Session;
use crate::connector::{Error, Result};

/// InnoDB's `CACHE_MIN_IDLE_TIME` of its tables about transactions, and a little.
const LIST_IS_KEPT: Duration = Duration::from_millis(120);

/// One that is open.
#[derive(Clone, Debug)]
pub struct Transaction {
    /// InnoDB's; it tells them apart only once they have written.
    pub number: u64,
    /// 0 = it is prepared, and its session is gone.
    pub session: u64,
    pub has_written: bool,
    /// To the second.
    began: String,
}

impl Transaction {
    /// One that has only read is taken for the next of its session that begins in the same second.
    fn is(&self, later: &Transaction) -> bool {
        (self.session, &self.began) == (later.session, &later.began)
            && (!self.has_written || self.number == later.number)
    }
}

/// As they were at a moment after this call began. For a session that is in no transaction: the list is asked
/// for until it shows one that this call makes.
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

/// Waits until all of `left` have ended, or for `patience`; whether they have.
pub async fn have_ended(
    session: &mut Session,
    mut left: Vec<Transaction>,
    patience: Duration,
) -> Result<bool> {
    let deadline = Instant::now() + patience;
    let mut wait = LIST_IS_KEPT;
    while !left.is_empty() && Instant::now() < deadline {
        // Writes may stand still meanwhile.
        wait = pause(session.facts.connection, wait, 2 * LIST_IS_KEPT).await;
        let now = listed(session).await?;
        left.retain(|open| now.iter().any(|later| open.is(later)));
    }
    Ok(left.is_empty())
}

/// As the server has them, which may be as they were long ago.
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

/// Lets the list be renewed; returns the next wait. Sessions that began to wait together don't ask together again.
async fn pause(session: u64, wait: Duration, longest: Duration) -> Duration {
    sleep(wait + wait * (session % 16) as u32 / 16).await;
    (wait * 2).min(longest)
}
