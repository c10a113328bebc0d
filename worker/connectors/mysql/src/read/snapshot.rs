//! Sessions in `START TRANSACTION WITH CONSISTENT SNAPSHOT`. The server cannot share a snapshot between sessions, so
//! they stay open and each read borrows one.
//!
//! After each read the session rolls back to a savepoint. That releases the table's metadata lock, so DDL is not blocked
//! for the whole copy, and it proves that the transaction is still the same.
//!
//! MariaDB with a binlog keeps the locks until the transaction ends. There, an additional session reads the protected
//! tables and is then closed.
//!
//! A guarded table stays locked if [`TableIdentities`] has no other evidence for it.
//!
//! Non-transactional tables are read in sessions of their own. A snapshot does not cover them, and a transaction that has
//! read an Aria table cannot set a savepoint.

use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use async_trait::async_trait;
use common::base::error_code::Code;
use common::base::limits;
use common::protocol::snapshot_task::TableCount;
use common::row::batch::RowBatch;
use common::schema::{Engine, TableSchema};
use connector_base::api::snapshot::{
    Snapshot, SnapshotRequest, snapshot_lost_error, table_invalidated_error,
};
use connector_base::shared::lock_yield::LockOwner;
use connector_base::shared::read::null_count::ServerCounts;
use connector_base::shared::read::row_count;
use connector_base::shared::read::snapshot_session_pool::{BorrowedSession, SnapshotPool};
use connector_base::{Error, ReadRequest, Result, Role, SourceReader};
use futures::future::{join_all, try_join_all};
use tokio::sync::{mpsc, oneshot};
use tokio::task::JoinSet;
use tokio::time::timeout;

use super::reader::MysqlReader;
use super::reader::row_count::{count_if_requested, count_tables};
use super::table_identity::TableIdentities;
use crate::connection::bulk_read_client::TextProtocolClient;
use crate::connection::capacity;
use crate::connection::quote::table_name;
use crate::connection::session::{MysqlHost, SessionUse, SqlSession};
use crate::error::is_cancellation;

/// ER_TABLE_DEF_CHANGED: the table was rebuilt after the snapshot was taken.
const DEFINITION_CHANGED: u16 = 1412;
/// Timeout in milliseconds for acquiring the table locks, and separately for holding them.
const LOCK_MS: u64 = 1_000;
/// Attempts to begin sessions at one binlog position, and the number of them in which InnoDB must
/// also have been idle.
const POSITION_ATTEMPTS: u32 = 200;
const IDLE_ATTEMPTS: u32 = 20;
const POSITION_READINGS: usize = 3;
const LOCKS_PER_ROUND_TRIP: usize = 64;
const BEGIN: &str = "START TRANSACTION WITH CONSISTENT SNAPSHOT, READ ONLY";

/// A pooled session.
struct SessionSlot {
    /// `None` while in use, and permanently after a failure.
    link: Option<TextProtocolClient>,
    /// Whether the session still has metadata locks after a rollback to its savepoint.
    keeps_locks: bool,
}

type Reply<T> = oneshot::Sender<Result<T>>;

/// A pool of sessions that each hold a consistent snapshot open.
pub(crate) struct MysqlSnapshot {
    host: MysqlHost,
    identities: Arc<TableIdentities>,
    pool: Arc<SnapshotPool<SessionSlot>>,
    /// The sessions that replace the pool after the protected tables have been read.
    successors: Option<Arc<SnapshotPool<SessionSlot>>>,
    is_synchronized: bool,
    /// Whether the server keeps metadata locks until the transaction ends.
    keeps_locks: bool,
    /// The tables that every session keeps locked until its end.
    guarded: Vec<TableSchema>,
    /// Background tasks that run the queries, so that cancelling a read does not lose its session.
    reads: Mutex<JoinSet<()>>,
}

pub(crate) async fn open_snapshot(
    host: &MysqlHost,
    request: &SnapshotRequest,
) -> Result<MysqlSnapshot> {
    let mut session = host.open_new(Role::Source, SessionUse::Read).await?;
    let identities = Arc::new(Box::pin(TableIdentities::read(&mut session, host)).await?);
    // Take half, because other workers are opening their sessions at the same time.
    let capacity = capacity::server_capacity(&mut session).await?;
    let spare = capacity.spare_connections();
    let spare = (spare.unwrap_or(i64::MAX) - i64::from(host.pool.reserved_connections())) / 2;
    let keeps_locks = session.info.mariadb
        && session.query_value("SELECT @@log_bin").await?.as_deref() == Some("1");
    drop(session);
    let needs_lock = |table: &&TableSchema| identities.needs_lock(table);
    let guarded = Vec::from_iter(request.guarded.iter().filter(needs_lock).cloned());
    let mut locked = Vec::from_iter(request.protected.iter().filter(needs_lock).cloned());
    locked.extend_from_slice(&guarded);
    *identities.locked.lock().await = locked.iter().map(TableSchema::place).collect();
    let holder = lock_in_advance(host, &locked).await?;
    let mut conns = connect_up_to(host, i64::from(request.sessions).min(spare + 1)).await?;
    let (wanted, has_protected) = (conns.len(), !request.protected.is_empty());
    if keeps_locks && has_protected {
        conns.extend(connect(host).await.ok());
    }
    let is_synchronized = if conns.len() > 1 && !request.lockable.is_empty() {
        begin_under_lock(host, &request.lockable, &mut conns).await?;
        true
    } else if conns.len() > wanted {
        begin_at_one_position(&mut conns).await?
    } else {
        begin(&mut conns).await?;
        false
    };
    if !is_synchronized {
        conns.truncate(wanted);
    }
    for conn in &mut conns {
        lock_tables(conn, host, &guarded).await?;
    }
    let mut successors = None;
    if conns.len() > wanted {
        successors = Some(new_pool(conns.split_off(1), keeps_locks).await?);
    }
    if has_protected {
        for conn in &mut conns {
            conn.start("SAVEPOINT unlocked").await?;
            let protected = request.protected.iter();
            for table in protected.filter(|table| !table.non_transactional) {
                lock_definition(conn, host, table).await?;
            }
        }
    }
    if let Some(mut holder) = holder {
        // Success proves that the locks were held until now.
        holder.start("ROLLBACK").await?;
    }
    Ok(MysqlSnapshot {
        host: host.clone(),
        identities,
        pool: new_pool(conns, keeps_locks || has_protected || !guarded.is_empty()).await?,
        successors,
        is_synchronized,
        keeps_locks,
        guarded,
        reads: Mutex::default(),
    })
}

/// Opens one connection, and as many more as the server accepts.
async fn connect_up_to(host: &MysqlHost, count: i64) -> Result<Vec<TextProtocolClient>> {
    let first = connect(host).await?;
    let more = join_all((1..count).map(|_| connect(host))).await;
    Ok([first]
        .into_iter()
        .chain(more.into_iter().flatten())
        .collect())
}

/// Returns a session that locks the tables until the snapshot's sessions do, because starting a
/// transaction releases a session's locks.
async fn lock_in_advance(
    host: &MysqlHost,
    tables: &[TableSchema],
) -> Result<Option<TextProtocolClient>> {
    if tables.is_empty() {
        return Ok(None);
    }
    let mut holder = connect(host).await?;
    holder.start("START TRANSACTION READ ONLY").await?;
    lock_tables(&mut holder, host, tables).await?;
    Ok(Some(holder))
}

/// Takes the tables' metadata locks without reading a row.
async fn lock_tables(
    link: &mut TextProtocolClient,
    host: &MysqlHost,
    tables: &[TableSchema],
) -> Result<()> {
    let lock = |table| {
        format!(
            "SELECT 1 FROM {} LIMIT 0",
            table_name(&host.database, table)
        )
    };
    for chunk in tables.chunks(LOCKS_PER_ROUND_TRIP) {
        let locks = Vec::from_iter(chunk.iter().map(lock));
        link.run_statements(&locks, limits::TRANSFER_DEADLINE_MS)
            .await?;
    }
    Ok(())
}

async fn new_pool(
    links: Vec<TextProtocolClient>,
    keeps_locks: bool,
) -> Result<Arc<SnapshotPool<SessionSlot>>> {
    let mut slots = Vec::new();
    for mut link in links {
        link.start("SAVEPOINT sterna").await?;
        if !keeps_locks {
            link.watch.set_idle();
        }
        slots.push(SessionSlot {
            link: Some(link),
            keeps_locks,
        });
    }
    Ok(SnapshotPool::new(slots, |slot| slot.link.is_some()))
}

/// Begins the transactions repeatedly until MariaDB reports one binlog position for all of them, and
/// returns whether it did. The position counts only if InnoDB was idle or the binlog is receiving the
/// writes, which is not the case on every replica.
async fn begin_at_one_position(links: &mut [TextProtocolClient]) -> Result<bool> {
    let (mut first, mut previous) = (None, Vec::new());
    for attempt in 0..POSITION_ATTEMPTS {
        begin(links).await?;
        // Another session's SHOW STATUS can overwrite a reading, so each must be repeated.
        let mut rows = Vec::new();
        for at in 0..POSITION_READINGS * links.len() {
            rows.push(snapshot_position(&mut links[at / POSITION_READINGS]).await?);
        }
        let Some(Some(position)) = rows[0].first().cloned() else {
            break;
        };
        let is_shared = rows.iter().all(|row| row.first() == rows[0].first());
        let is_idle = rows.iter().all(|row| *row == previous);
        let is_logging = *first.get_or_insert_with(|| position.clone()) != position;
        if is_idle || (is_shared && is_logging && attempt >= IDLE_ATTEMPTS) {
            return Ok(true);
        }
        previous = rows.swap_remove(0);
    }
    Ok(false)
}

/// Returns the binlog position of the session's snapshot, and InnoDB's current transaction counter.
async fn snapshot_position(link: &mut TextProtocolClient) -> Result<Vec<Option<String>>> {
    let sql = "SELECT GROUP_CONCAT(IF(variable_name LIKE 'BINLOG%', variable_value, NULL) ORDER BY \
               variable_name), MAX(IF(variable_name LIKE 'INNODB%', variable_value, NULL)) FROM \
               information_schema.session_status WHERE variable_name IN ('BINLOG_SNAPSHOT_FILE', \
               'BINLOG_SNAPSHOT_POSITION', 'INNODB_MAX_TRX_ID')";
    link.cells(sql).await
}

async fn connect(host: &MysqlHost) -> Result<TextProtocolClient> {
    let mut link = TextProtocolClient::open(host).await?;
    link.start("SET SESSION TRANSACTION ISOLATION LEVEL REPEATABLE READ")
        .await?;
    Ok(link)
}

async fn begin(links: &mut [TextProtocolClient]) -> Result<()> {
    let mut beginning = Vec::new();
    for link in links {
        beginning.push(link.start(BEGIN));
    }
    try_join_all(beginning).await?;
    Ok(())
}

/// Starts all snapshots under `LOCK TABLES … READ`, so that they see the same data. The lock waits
/// for current writers and blocks new ones.
async fn begin_under_lock(
    host: &MysqlHost,
    tables: &[TableSchema],
    conns: &mut [TextProtocolClient],
) -> Result<()> {
    let mut locker = host.open(Role::Source, SessionUse::Read).await?;
    let locks: Vec<String> = tables
        .iter()
        .map(|table| format!("{} READ", table_name(&host.database, table)))
        .collect();
    locker
        .run(&format!(
            "SET SESSION lock_wait_timeout = {}",
            LOCK_MS / 1_000
        ))
        .await?;
    locker
        .run_with_timeout(&format!("LOCK TABLES {}", locks.join(", ")), LOCK_MS)
        .await?;
    let started = timeout(Duration::from_millis(LOCK_MS), begin(conns)).await;
    // A successful UNLOCK proves that the locks were held until now.
    locker.run("UNLOCK TABLES").await?;
    started.map_err(|_| {
        Error::transient(
            Code::SourceFailed,
            "timed out starting the snapshot transactions while the tables were locked",
        )
    })?
}

/// Takes the table's metadata lock and checks that the snapshot can read the table.
async fn lock_definition(
    link: &mut TextProtocolClient,
    host: &MysqlHost,
    table: &TableSchema,
) -> Result<()> {
    match link.start(&lock_definition_sql(host, table)).await {
        Err(failed) if failed.number == DEFINITION_CHANGED => Err(table_invalidated_error(
            table,
            "it was truncated or rebuilt",
        )),
        probed => Ok(probed?),
    }
}

fn lock_definition_sql(host: &MysqlHost, table: &TableSchema) -> String {
    let name = table_name(&host.database, table);
    format!("SELECT 1 FROM {name} LIMIT 1 INTO @sterna_row")
}

/// Counts small tables in a few round trips. Returns `None` after any error.
async fn count_together(
    slot: &mut SessionSlot,
    host: &MysqlHost,
    identities: &TableIdentities,
    requests: &[ReadRequest],
) -> Option<Vec<ServerCounts>> {
    let mut link = slot.link.take()?;
    let locks = Vec::from_iter(
        requests
            .iter()
            .map(|request| lock_definition_sql(host, &request.table)),
    );
    let tables = Vec::from_iter(requests.iter().map(|request| &request.table));
    let counting = async {
        link.run_statements(&locks, limits::TRANSFER_DEADLINE_MS)
            .await?;
        identities.verify(&mut link, &tables).await?;
        count_tables(&mut link, host, requests).await
    };
    let counts = Box::pin(counting).await;
    // After a timeout, the response could still arrive and be taken for that of another statement.
    if counts.as_ref().err().is_none_or(|error| {
        error.failure.server_error().is_some() || error.failure.code == Code::SnapshotLost
    }) {
        return_connection(slot, link).await;
    }
    counts.ok()
}

async fn return_connection(slot: &mut SessionSlot, mut link: TextProtocolClient) {
    let rollback = "ROLLBACK TO SAVEPOINT sterna";
    let result = match link.start(rollback).await {
        // The cancellation was meant for the read.
        Err(failed) if is_cancellation(&failed.error) => link.start(rollback).await,
        result => result,
    };
    if result.is_ok() {
        if !slot.keeps_locks {
            link.watch.set_idle();
        }
        slot.link = Some(link);
    }
}

async fn open_reader(
    slot: &mut SessionSlot,
    host: &MysqlHost,
    identities: &TableIdentities,
    request: &ReadRequest,
) -> Result<MysqlReader> {
    let mut link = slot.link.take().ok_or_else(session_closed_error)?;
    let locking = async {
        lock_definition(&mut link, host, &request.table).await?;
        identities.verify(&mut link, &[&request.table]).await
    };
    let locked = Box::pin(locking).await;
    if let Err(error) = locked {
        return_connection(slot, link).await;
        return Err(error);
    }
    match count_if_requested(&mut link, host, request).await {
        Err(error) if is_cancellation(&error) || error.failure.server_error().is_some() => {
            return_connection(slot, link).await;
            Err(error)
        }
        count => MysqlReader::in_transaction(link, host, request, count?),
    }
}

/// Reads batches on request, and returns the session to the pool when the caller drops its reader.
async fn serve_reads(
    mut slot: BorrowedSession<SessionSlot>,
    host: MysqlHost,
    identities: Arc<TableIdentities>,
    request: ReadRequest,
    opened: Reply<SnapshotReadHandle>,
) {
    let mut reader = match open_reader(&mut slot, &host, &identities, &request).await {
        Ok(reader) => reader,
        Err(error) => return drop(opened.send(Err(error))),
    };
    let (requests, mut receiver) = mpsc::channel(1);
    let server_count = reader.counts.counted.clone();
    // A send fails only if the read was cancelled, which also ends the loop.
    drop(opened.send(Ok(SnapshotReadHandle {
        requests,
        server_count,
    })));
    while let Some(reply) = receiver.recv().await {
        let batch = reader.next().await;
        let is_broken = batch.is_err();
        let is_cancelled = batch.as_ref().is_err_and(is_cancellation);
        drop(reply.send(batch));
        if is_cancelled {
            reader.mark_cancelled();
            break;
        }
        if is_broken {
            return;
        }
    }
    if let Some(conn) = reader.into_connection().await {
        return_connection(&mut slot, conn).await;
    }
}

fn session_closed_error() -> Error {
    snapshot_lost_error("its session was closed during a read")
}

/// A reader that requests batches from the background task running [`serve_reads`].
struct SnapshotReadHandle {
    requests: mpsc::Sender<Reply<Option<RowBatch>>>,
    server_count: Option<ServerCounts>,
}

#[async_trait]
impl SourceReader for SnapshotReadHandle {
    async fn next(&mut self) -> Result<Option<RowBatch>> {
        let (reply, batch) = oneshot::channel();
        self.requests
            .send(reply)
            .await
            .map_err(|_| session_closed_error())?;
        batch.await.map_err(|_| session_closed_error())?
    }

    fn server_count(&self) -> Option<u64> {
        self.server_count.as_ref().map(|counts| counts.rows)
    }
}

impl MysqlSnapshot {
    fn spawn(&self, read: impl Future<Output = ()> + Send + 'static) {
        let mut reads = self.reads.lock().unwrap_or_else(PoisonError::into_inner);
        while reads.try_join_next().is_some() {}
        match LockOwner::current() {
            Some(borrower) => reads.spawn(borrower.scope(read)),
            None => reads.spawn(read),
        };
    }

    async fn open_read(&self, request: ReadRequest) -> Result<SnapshotReadHandle> {
        let slot = self.pool.borrow().await?;
        let (opened, reader) = oneshot::channel();
        let (host, identities) = (self.host.clone(), Arc::clone(&self.identities));
        self.spawn(serve_reads(slot, host, identities, request, opened));
        reader.await.map_err(|_| session_closed_error())?
    }

    /// Counts the tables together if possible, and otherwise separately, so that an error names its table.
    async fn count_batch(&self, requests: &[ReadRequest]) -> Result<Vec<ServerCounts>> {
        if requests.len() > 1
            && !requests
                .iter()
                .any(|request| request.table.non_transactional)
        {
            let mut slot = self.pool.borrow().await?;
            let (host, requests) = (self.host.clone(), requests.to_vec());
            let identities = Arc::clone(&self.identities);
            let (reply, counts) = oneshot::channel();
            self.spawn(async move {
                drop(reply.send(count_together(&mut slot, &host, &identities, &requests).await))
            });
            if let Ok(Some(counts)) = counts.await {
                return Ok(counts);
            }
        }
        let mut counts = Vec::with_capacity(requests.len());
        for request in requests {
            let mut request = request.clone();
            if !std::mem::replace(&mut request.counted, true) {
                // Count no NULLs.
                request.canonical.columns.clear();
            }
            let counted = if request.table.non_transactional {
                let mut link = TextProtocolClient::open(&self.host).await?;
                count_if_requested(&mut link, &self.host, &request).await?
            } else {
                self.open_read(request).await?.server_count
            };
            counts.push(counted.ok_or_else(session_closed_error)?);
        }
        Ok(counts)
    }
}

#[async_trait]
impl Snapshot for MysqlSnapshot {
    fn sessions(&self) -> u32 {
        self.pool.size()
    }

    fn is_synchronized(&self) -> bool {
        self.is_synchronized || self.sessions() == 1
    }

    async fn read(&self, request: ReadRequest) -> Result<Box<dyn SourceReader>> {
        if request.table.non_transactional {
            return Ok(Box::new(MysqlReader::open(&self.host, &request).await?));
        }
        Ok(Box::new(self.open_read(request).await?))
    }

    async fn count(&self, requests: &[ReadRequest]) -> Result<Vec<TableCount>> {
        let counts = self.count_with_nulls(requests).await?;
        Ok(counts.into_iter().map(|(count, _)| count).collect())
    }

    async fn count_with_nulls(
        &self,
        requests: &[ReadRequest],
    ) -> Result<Vec<(TableCount, Vec<u64>)>> {
        let mut counts = Vec::with_capacity(requests.len());
        for batch in row_count::batches(requests, |request| &request.table) {
            for (ServerCounts { rows, nulls, .. }, request) in
                self.count_batch(batch).await?.into_iter().zip(batch)
            {
                let in_snapshot = Engine::Mysql.dialect().marks(&request.table);
                counts.push((TableCount { rows, in_snapshot }, nulls));
            }
        }
        Ok(counts)
    }

    async fn unlock_protected(&mut self) -> Result<()> {
        *self.identities.locked.lock().await =
            self.guarded.iter().map(TableSchema::place).collect();
        if let Some(successors) = self.successors.take() {
            self.pool = successors;
            return Ok(());
        }
        let mut links = Vec::new();
        while let Ok(mut slot) = self.pool.borrow().await {
            links.extend(slot.link.take());
        }
        if links.is_empty() {
            return Err(session_closed_error());
        }
        for link in &mut links {
            link.start("ROLLBACK TO SAVEPOINT unlocked").await?;
            if !self.keeps_locks {
                // Report only the locks that remain.
                link.watch.set_idle();
                lock_tables(link, &self.host, &self.guarded).await?;
            }
        }
        self.pool = new_pool(links, self.keeps_locks || !self.guarded.is_empty()).await?;
        Ok(())
    }

    async fn keep_alive(&self) -> Result<()> {
        for mut slot in self.pool.borrow_idle() {
            if let Some(link) = slot.link.take() {
                return_connection(&mut slot, link).await;
            }
        }
        Box::pin(self.identities.follow_binlog()).await;
        self.pool.check()
    }
}
