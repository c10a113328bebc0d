//! Establishes the binlog start position for CDC, and reports lag and remaining retention for a
//! position.
//!
//! Every change logged before the start position must be visible to the copy. MariaDB provides a
//! consistent snapshot together with its position. MySQL does not, so Sterna waits for open write
//! transactions to end. On both servers Sterna waits for prepared XA transactions, whose rows are
//! logged before they become visible.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use crate::connection::amazon_rds::Hosting;
use common::base::error_code::{Code, Failure};
use common::base::id::JobUid;
use common::base::limits;
use common::cdc::{LogState, Position, StartPosition};
use connector_base::{CaptureSetupRequest, Error, Result, Role};
use uuid::Uuid;

use super::binlog::event_receiver::BinlogReceiver;
use super::binlog::gtid_lookup;
use super::binlog::position::{BinlogCoordinates, BinlogPosition};
use super::binlog::position_validation;
use super::binlog::reset_detection::stamp_start_position;
use super::binlog::server_status::{self, replica_id};
use crate::connection::open_transactions::{self, InnodbTransaction};
use crate::connection::server_variables::global_variable;
use crate::connection::session::{MysqlHost, MysqlSession, SessionUse};

/// The lowest ID that InnoDB shows for transactions that have not written anything. They have no
/// rows in the binlog, so Sterna does not wait for them.
const MIN_READ_ONLY_TRX_ID: u64 = 1 << 48;

/// Number of attempts to find a moment without commits, before the binlog file is read instead.
const IDLE_END_ATTEMPTS: u32 = 20;

const INITIAL_POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Returns the current binlog position after waiting until all changes logged before it are visible
/// to readers.
pub(crate) async fn establish_start_position(
    host: &MysqlHost,
    _work: CaptureSetupRequest,
) -> Result<StartPosition> {
    visible_position(host).await
}

pub(crate) async fn visible_position(host: &MysqlHost) -> Result<StartPosition> {
    let mut session = host.open(Role::Source, SessionUse::Read).await?;
    let identity = server_status::server_identity(&mut session).await?;
    let mut start = if session.info.mariadb {
        snapshot_position(&mut session).await?
    } else {
        end_position(host, &mut session).await?
    };
    start.generation = gtid_lookup::generation(host);
    let mut open = list_prepared(&mut session).await?;
    if !session.info.mariadb {
        open.extend(write_transactions(
            open_transactions::list_fresh(&mut session).await?,
        ));
    }
    wait_for_transactions(&mut session, open).await?;
    Ok(StartPosition {
        position: stamp_start_position(host, session, &start).await?,
        identity,
    })
}

/// Returns the end of the binlog with exactly the GTIDs before it. MySQL only.
async fn end_position(host: &MysqlHost, session: &mut MysqlSession) -> Result<BinlogPosition> {
    let mut status = server_status::require_binlog_status(session).await?;
    if !gtid_lookup::has_gtids(session).await? {
        return Ok(BinlogPosition::at(status.end));
    }
    for _ in 0..IDLE_END_ATTEMPTS {
        if let Some(end) = gtid_lookup::end_if_idle_since(session, status).await? {
            return Ok(end);
        }
        status = server_status::require_binlog_status(session).await?;
    }
    Ok(BinlogPosition {
        executed: gtid_lookup::gtids_before(host, session, &status.end).await?,
        ..BinlogPosition::at(status.end)
    })
}

/// Returns the binlog position of a new consistent snapshot. MariaDB only.
async fn snapshot_position(session: &mut MysqlSession) -> Result<BinlogPosition> {
    session
        .run("SET SESSION TRANSACTION ISOLATION LEVEL REPEATABLE READ")
        .await?;
    session
        .run("START TRANSACTION WITH CONSISTENT SNAPSHOT")
        .await?;
    let rows = session
        .query_rows("SHOW STATUS LIKE 'binlog_snapshot_%'")
        .await?;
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
        return Err(server_status::binlog_disabled_error());
    };
    let mut position = BinlogPosition::at(BinlogCoordinates::new(file, offset));
    position.executed = position_validation::gtids_at(session, &position.point).await?;
    Ok(position)
}

/// A source transaction that must end before copying can start.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum BlockingTransaction {
    /// An active transaction, identified by its InnoDB transaction ID and connection ID.
    Active(u64, u64),
    Prepared(String),
}

async fn list_prepared(session: &mut MysqlSession) -> Result<BTreeSet<BlockingTransaction>> {
    let rows = session.query_rows("XA RECOVER").await?;
    let name = |row: Vec<Option<String>>| {
        let cell = |at: usize| row.get(at).cloned().flatten().unwrap_or_default();
        BlockingTransaction::Prepared(format!("{} (format {})", cell(3), cell(0)))
    };
    Ok(rows.into_iter().map(name).collect())
}

/// Selects the transactions that may have written rows to the binlog.
fn write_transactions(all: Vec<InnodbTransaction>) -> impl Iterator<Item = BlockingTransaction> {
    let writing = all
        .into_iter()
        .filter(|open| open.id < MIN_READ_ONLY_TRX_ID);
    writing.map(|open| BlockingTransaction::Active(open.id, open.session))
}

async fn wait_for_transactions(
    session: &mut MysqlSession,
    mut open: BTreeSet<BlockingTransaction>,
) -> Result<()> {
    let deadline = Instant::now() + Duration::from_millis(limits::OPEN_TRANSACTIONS_WAIT_MS);
    let mut wait = INITIAL_POLL_INTERVAL;
    while !open.is_empty() {
        let mut now = list_prepared(session).await?;
        if open
            .iter()
            .any(|open| matches!(open, BlockingTransaction::Active(..)))
        {
            now.extend(write_transactions(
                open_transactions::list_cached(session).await?,
            ));
        }
        open.retain(|open| now.contains(open));
        let Some(first) = open.first() else { break };
        if Instant::now() > deadline {
            return Err(open_transaction_error(first, open.len()));
        }
        tokio::time::sleep(wait).await;
        wait = (wait * 2).min(Duration::from_secs(1));
    }
    Ok(())
}

fn open_transaction_error(open: &BlockingTransaction, count: usize) -> Error {
    let minutes = limits::OPEN_TRANSACTIONS_WAIT_MS / 60_000;
    let (what, fix) = match open {
        BlockingTransaction::Active(number, thread) => (
            format!("transaction {number} of session {thread}"),
            Hosting::SelfManaged.kill(thread),
        ),
        BlockingTransaction::Prepared(xid) => (
            format!("prepared XA transaction {xid}"),
            "find the transaction with XA RECOVER, then end it with XA COMMIT or XA ROLLBACK \
             as its application requires"
                .to_owned(),
        ),
    };
    let more = match count {
        1 => String::new(),
        more => format!(" and {} more", more - 1),
    };
    let what = format!("{what}{more} did not end within {minutes} minutes");
    Error {
        class: common::base::error_code::ErrorClass::Permanent,
        failure: Failure::new(Code::OpenTransaction, what).fix(fix),
    }
}

/// Tests binlog access by connecting as a replica and reading one event.
pub(crate) async fn probe_binlog_access(host: &MysqlHost) -> Result<()> {
    // Use a unique replica ID. With a reused ID, the server would terminate the earlier session,
    // which takes 0.1 s.
    let probe_id = Uuid::now_v7().simple().to_string();
    let mut session = host.open(Role::Source, SessionUse::Read).await?;
    let end = server_status::require_binlog_status(&mut session)
        .await?
        .end;
    let mut source = BinlogReceiver::open(host, session, &JobUid(probe_id), &end).await?;
    source.next().await.map(drop)
}

/// Terminates any remaining binlog dump session of the job, such as that of a stalled worker, by
/// connecting with the same replica ID. CDC keeps no other state on the source.
pub(crate) async fn release_dump_session(host: &MysqlHost, job: &JobUid) -> Result<()> {
    let mut session = host.open(Role::Source, SessionUse::Read).await?;
    let replicas =
        server_status::query_with_fallback(&mut session, "SHOW SLAVE HOSTS", "SHOW REPLICAS").await;
    let server_id = replica_id(job).to_string();
    let has_id = |row: &Vec<Option<String>>| {
        row.first()
            .is_some_and(|id| id.as_ref() == Some(&server_id))
    };
    if !replicas.is_ok_and(|rows| rows.iter().any(has_id)) {
        return Ok(());
    }
    let end = server_status::require_binlog_status(&mut session)
        .await?
        .end;
    // The server terminates the old session before it answers, so no wait is needed.
    BinlogReceiver::open(host, session, job, &end)
        .await
        .map(drop)
}

/// Returns how many bytes `position` lags behind the end of the binlog, and how much time and space
/// remain before it is purged.
pub(crate) async fn binlog_state(host: &MysqlHost, position: &Position) -> Result<LogState> {
    let mut parsed = BinlogPosition::parse(&position.text)?;
    let mut session = host.open(Role::Source, SessionUse::Read).await?;
    let generation = gtid_lookup::generation(host);
    if parsed.generation < generation {
        parsed = gtid_lookup::locate(host, &mut session, &parsed).await?;
    }
    let files = server_status::list_binlog_files(&mut session).await?;
    let order = parsed.point.order();
    let number = |file: &str| super::binlog::position::file_number(file).unwrap_or(0);
    let mut state = LogState::default();
    let (mut retained, mut is_last) = (0, true);
    for file in &files {
        if number(&file.name) > order.0 {
            state.behind_bytes += file.bytes;
        } else if number(&file.name) == order.0 {
            state.behind_bytes += file.bytes.saturating_sub(order.1);
        }
        if number(&file.name) >= parsed.start().order().0 {
            retained += file.bytes;
        }
        is_last &= number(&file.name) <= parsed.start().order().0;
        let end = BinlogCoordinates::new(&file.name, file.bytes);
        state.end = state.end.max(end.order_in(generation));
    }
    if let Some(limit) = global_variable(&mut session, "max_binlog_total_size").await?
        && let Ok(limit) = limit.parse::<u64>()
        && limit > 0
    {
        state.headroom_bytes = Some(limit.saturating_sub(retained));
    }
    state.headroom_ms = super::binlog::retention::read_retention(&mut session)
        .await?
        .seconds
        .map(|seconds| {
            // The retention period of a binlog file starts only when the file is rotated.
            let age = if is_last || parsed.at == 0 {
                0
            } else {
                now_ms().saturating_sub(parsed.at * 1_000)
            };
            (seconds * 1_000).saturating_sub(age)
        });
    Ok(state)
}

fn now_ms() -> u64 {
    let now = std::time::SystemTime::now().duration_since(std::time::SystemTime::UNIX_EPOCH);
    now.map_or(0, |now| now.as_millis() as u64)
}
