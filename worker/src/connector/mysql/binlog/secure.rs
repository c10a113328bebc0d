//! Establishes the binlog start position for CDC, and reports lag and remaining retention for a
//! position.
//!
//! Every change logged before the start position must be visible to the copy. MariaDB provides a
//! consistent snapshot together with its position. MySQL does not, so Sterna waits for open write
//! transactions to end. On both servers Sterna waits for prepared XA transactions, whose rows are
//! logged before they become visible.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use common::change::{LogOrder, LogState, Position, Secured};
use common::code::{Code, Failure};
use common::id::JobUid;
use common::limits;
use uuid::Uuid;

use super::log::{self, replica_id};
use super::position::{Place, Point};
use super::source::Source;
use crate::connector::mysql::session::{Duty, Host, Session};
use crate::connector::mysql::transactions::{self, Transaction};
use crate::connector::mysql::variables::global;
use crate::connector::{Error, Result, Role, SecureWork};

/// The lowest ID that InnoDB shows for transactions that have not written anything. They have no
/// rows in the binlog, so Sterna does not wait for them.
const READS: u64 = 1 << 48;

const LOOK_AGAIN: Duration = Duration::from_millis(50);

/// Returns the current binlog position after waiting until all changes logged before it are visible
/// to readers.
pub async fn secure(host: &Host, _work: SecureWork) -> Result<Secured> {
    let mut session = host.open(Role::Source, Duty::Read).await?;
    let identity = log::identity(&mut session).await?;
    let place = if session.facts.mariadb {
        snapshot_place(&mut session).await?
    } else {
        log::end(&mut session).await?
    };
    let mut open = prepared(&mut session).await?;
    if !session.facts.mariadb {
        open.extend(writing(transactions::open(&mut session).await?));
    }
    wait_for(&mut session, open).await?;
    Ok(Secured {
        position: place.position(),
        identity,
    })
}

/// Returns the binlog position of a new consistent snapshot. MariaDB only.
async fn snapshot_place(session: &mut Session) -> Result<Place> {
    session
        .run("SET SESSION TRANSACTION ISOLATION LEVEL REPEATABLE READ")
        .await?;
    session
        .run("START TRANSACTION WITH CONSISTENT SNAPSHOT")
        .await?;
    let rows = session.rows("SHOW STATUS LIKE 'binlog_snapshot_%'").await?;
    session.run("COMMIT").await?;
    let value = |name: &str| {
        let mut rows = rows.iter();
        let row = rows.find(|row| {
            let found = row.first().and_then(Option::as_deref);
            found.is_some_and(|found| found.eq_ignore_ascii_case(name))
        })?;
        row.get(1).cloned().flatten()
    };
    let file = value("Binlog_snapshot_file").filter(|file| !file.is_empty());
    let offset = value("Binlog_snapshot_position").and_then(|offset| offset.parse().ok());
    let (Some(file), Some(offset)) = (file, offset) else {
        return Err(log::off());
    };
    let mut place = Place::at(Point::new(file, offset));
    place.executed = log::executed_at(session, &place.point).await?;
    Ok(place)
}

/// A source transaction that must end before copying can start.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Open {
    /// An active transaction, identified by its InnoDB transaction ID and connection ID.
    Transaction(u64, u64),
    Prepared(String),
}

async fn prepared(session: &mut Session) -> Result<BTreeSet<Open>> {
    let rows = session.rows("XA RECOVER").await?;
    let name = |row: Vec<Option<String>>| {
        let cell = |at: usize| row.get(at).cloned().flatten().unwrap_or_default();
        Open::Prepared(format!("{} (format {})", cell(3), cell(0)))
    };
    Ok(rows.into_iter().map(name).collect())
}

/// Selects the transactions that may have written rows to the binlog.
fn writing(all: Vec<Transaction>) -> impl Iterator<Item = Open> {
    let writing = all.into_iter().filter(|open| open.number < READS);
    writing.map(|open| Open::Transaction(open.number, open.session))
}

async fn wait_for(session: &mut Session, mut open: BTreeSet<Open>) -> Result<()> {
    let deadline = Instant::now() + Duration::from_millis(limits::OPEN_TRANSACTIONS_WAIT_MS);
    let mut wait = LOOK_AGAIN;
    while !open.is_empty() {
        let mut now = prepared(session).await?;
        if open
            .iter()
            .any(|open| matches!(open, Open::Transaction(..)))
        {
            now.extend(writing(transactions::listed(session).await?));
        }
        open.retain(|open| now.contains(open));
        let Some(first) = open.first() else { break };
        if Instant::now() > deadline {
            return Err(in_the_way(first, open.len()));
        }
        tokio::time::sleep(wait).await;
        wait = (wait * 2).min(Duration::from_secs(1));
    }
    Ok(())
}

fn in_the_way(open: &Open, count: usize) -> Error {
    let minutes = limits::OPEN_TRANSACTIONS_WAIT_MS / 60_000;
    let (what, fix) = match open {
        Open::Transaction(number, thread) => (
            format!("transaction {number} of session {thread}"),
            format!("KILL {thread}"),
        ),
        Open::Prepared(xid) => (
            format!("prepared XA transaction {xid}"),
            "find the transaction with XA RECOVER, then end it with XA COMMIT or XA ROLLBACK \
             as its application requires".to_owned(),
        ),
    };
    let more = match count {
        1 => String::new(),
        more => format!(" and {} more", more - 1),
    };
    let what = format!("{what}{more} did not end within {minutes} minutes");
    Error {
        class: common::code::ErrorClass::Permanent,
        failure: Failure::new(Code::OpenTransaction, what).fix(fix),
    }
}

/// Tests binlog access by connecting as a replica and reading one event.
pub async fn try_stream(host: &Host) -> Result<()> {
    // Use a unique replica ID. With a reused ID, the server would terminate the earlier session,
    // which takes 0.1 s.
    let nobody = Uuid::now_v7().simple().to_string();
    let mut session = host.open(Role::Source, Duty::Read).await?;
    let end = log::status(&mut session).await?.ok_or_else(log::off)?.end;
    let mut source = Source::open(host, session, &JobUid(nobody), &end).await?;
    source.next().await.map(drop)
}

/// Terminates any remaining binlog dump session of the job, such as that of a stalled worker, by
/// connecting with the same replica ID. CDC keeps no other state on the source.
pub async fn release(host: &Host, job: &JobUid) -> Result<()> {
    let mut session = host.open(Role::Source, Duty::Read).await?;
    let replicas = log::either(&mut session, "SHOW SLAVE HOSTS", "SHOW REPLICAS").await;
    let ours = replica_id(job).to_string();
    let is_ours =
        |row: &Vec<Option<String>>| row.first().is_some_and(|id| id.as_ref() == Some(&ours));
    if !replicas.is_ok_and(|rows| rows.iter().any(is_ours)) {
        return Ok(());
    }
    let end = log::status(&mut session).await?.ok_or_else(log::off)?.end;
    // The server terminates the old session before it answers, so no wait is needed.
    Source::open(host, session, job, &end).await.map(drop)
}

/// Returns how many bytes `position` lags behind the end of the binlog, and how much time and space
/// remain before it is purged.
pub async fn log_state(host: &Host, position: &Position) -> Result<LogState> {
    let place = Place::parse(&position.text)?;
    let mut session = host.open(Role::Source, Duty::Read).await?;
    let files = log::files(&mut session).await?;
    let order = place.point.order();
    let number = |file: &str| super::position::file_number(file).unwrap_or(0);
    let mut state = LogState::default();
    let (mut kept, mut is_last) = (0, true);
    for file in &files {
        if number(&file.name) > order.0 {
            state.behind_bytes += file.bytes;
        } else if number(&file.name) == order.0 {
            state.behind_bytes += file.bytes.saturating_sub(order.1);
        }
        if number(&file.name) >= place.start().order().0 {
            kept += file.bytes;
        }
        is_last &= number(&file.name) <= place.start().order().0;
        state.end = state.end.max(LogOrder(number(&file.name), file.bytes));
    }
    if let Some(most) = global(&mut session, "max_binlog_total_size").await?
        && let Ok(most) = most.parse::<u64>()
        && most > 0
    {
        state.headroom_bytes = Some(most.saturating_sub(kept));
    }
    state.headroom_ms = super::kept::kept(&mut session)
        .await?
        .seconds
        .map(|seconds| {
            // The retention period of a binlog file starts only when the file is rotated.
            let age = if is_last || place.at == 0 {
                0
            } else {
                now_ms().saturating_sub(place.at * 1_000)
            };
            (seconds * 1_000).saturating_sub(age)
        });
    Ok(state)
}

fn now_ms() -> u64 {
    let now = std::time::SystemTime::now().duration_since(std::time::SystemTime::UNIX_EPOCH);
    now.map_or(0, |now| now.as_millis() as u64)
}
