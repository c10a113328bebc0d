//! Sessions in `START TRANSACTION WITH CONSISTENT SNAPSHOT`. The server cannot share a snapshot between sessions, so
//! they stay open and each read borrows one.
//!
//! After each read the session rolls back to a savepoint. That releases the table's metadata lock, so DDL is not blocked
//! for the whole copy, and it proves that the transaction is still the same.

use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use async_trait::async_trait;
use common::base::error_code::Code;
use common::protocol::snapshot_task::TableCount;
use common::row::batch::RowBatch;
use common::schema::{Engine, TableSchema};
use connector_base::api::snapshot::{
    Snapshot, SnapshotRequest, snapshot_lost_error, table_invalidated_error,
};
use connector_base::shared::read::row_count;
use connector_base::shared::read::snapshot_session_pool::{BorrowedSession, SnapshotPool};
use connector_base::{Error, ReadRequest, Result, Role, SourceReader};
use futures::future::{join_all, try_join_all};
use tokio::sync::{mpsc, oneshot};
use tokio::task::JoinSet;
use tokio::time::timeout;

use super::reader::{MysqlReader, ReadConnection};
use crate::connection::bulk_read_client::TextProtocolClient;
use crate::connection::capacity;
use crate::connection::quote::table_name;
use crate::connection::session::{MysqlHost, SessionUse};

/// ER_TABLE_DEF_CHANGED: the table was rebuilt after the snapshot was taken.
const DEFINITION_CHANGED: u16 = 1412;
/// Timeout in milliseconds for acquiring the table locks, and separately for holding them.
const LOCK_MS: u64 = 1_000;

/// A pooled connection. It is `None` while in use, and permanently after a failure.
type SessionSlot = Option<ReadConnection>;
type Reply<T> = oneshot::Sender<Result<T>>;

/// A pool of sessions that each hold a consistent snapshot open.
pub struct MysqlSnapshot {
    host: MysqlHost,
    pool: Arc<SnapshotPool<SessionSlot>>,
    began_under_lock: bool,
    /// Background tasks that run the queries, so that cancelling a read does not lose its session.
    reads: Mutex<JoinSet<()>>,
}

pub async fn open_snapshot(host: &MysqlHost, request: &SnapshotRequest) -> Result<MysqlSnapshot> {
    let mut session = host.open_new(Role::Source, SessionUse::Read).await?;
    // Take half, because other workers are opening their sessions at the same time.
    let spare = capacity::spare_connections(&mut session)
        .await?
        .unwrap_or(i64::MAX)
        / 2;
    drop(session);
    let mut conns = vec![connect(host).await?];
    let more = 1..i64::from(request.sessions).min(spare + 1);
    conns.extend(
        join_all(more.map(|_| connect(host)))
            .await
            .into_iter()
            .flatten(),
    );
    let began_under_lock = conns.len() > 1 && !request.lockable.is_empty();
    if began_under_lock {
        begin_under_lock(host, &request.lockable, &mut conns).await?;
    } else {
        begin(&mut conns).await?;
    }
    for conn in &mut conns {
        for table in &request.protected {
            lock_definition(conn, host, table).await?;
        }
        conn.run("SAVEPOINT sterna").await?;
    }
    Ok(MysqlSnapshot {
        host: host.clone(),
        pool: SnapshotPool::new(conns.into_iter().map(Some).collect(), Option::is_some),
        began_under_lock,
        reads: Mutex::default(),
    })
}

async fn connect(host: &MysqlHost) -> Result<ReadConnection> {
    let mut link = match TextProtocolClient::open(host, Role::Source).await {
        Some(rows) => ReadConnection::Direct(Box::new(rows)),
        None => ReadConnection::Driver(Box::new(host.open(Role::Source, SessionUse::Read).await?)),
    };
    link.run("SET SESSION TRANSACTION ISOLATION LEVEL REPEATABLE READ")
        .await?;
    Ok(link)
}

async fn begin(links: &mut [ReadConnection]) -> Result<()> {
    let mut beginning = Vec::new();
    for link in links {
        beginning.push(link.run("START TRANSACTION WITH CONSISTENT SNAPSHOT, READ ONLY"));
    }
    try_join_all(beginning).await?;
    Ok(())
}

/// Starts all snapshots under `LOCK TABLES … READ`, so that they see the same data. The lock waits
/// for current writers and blocks new ones.
async fn begin_under_lock(
    host: &MysqlHost,
    tables: &[TableSchema],
    conns: &mut [ReadConnection],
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
    link: &mut ReadConnection,
    host: &MysqlHost,
    table: &TableSchema,
) -> Result<()> {
    match link.run(&lock_definition_sql(host, table)).await {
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

/// Counts small tables in three round trips. Returns `None` after any error.
async fn count_together(
    slot: &mut SessionSlot,
    host: &MysqlHost,
    requests: &[ReadRequest],
) -> Option<Vec<u64>> {
    let mut link = slot.take()?;
    let locks = Vec::from_iter(
        requests
            .iter()
            .map(|request| lock_definition_sql(host, &request.table)),
    );
    let counts = match link.run_all(&locks).await {
        Ok(()) => link.count_tables(host, requests).await,
        Err(error) => Err(error),
    };
    // After a timeout, the response could still arrive and be taken for that of another statement.
    if counts
        .as_ref()
        .err()
        .is_none_or(|error| error.failure.server_error().is_some())
    {
        return_connection(slot, link).await;
    }
    counts.ok()
}

async fn return_connection(slot: &mut SessionSlot, mut link: ReadConnection) {
    if link.run("ROLLBACK TO SAVEPOINT sterna").await.is_ok() {
        *slot = Some(link);
    }
}

async fn open_reader(
    slot: &mut SessionSlot,
    host: &MysqlHost,
    request: &ReadRequest,
) -> Result<MysqlReader> {
    let mut link = slot.take().ok_or_else(session_closed_error)?;
    if let Err(error) = lock_definition(&mut link, host, &request.table).await {
        return_connection(slot, link).await;
        return Err(error);
    }
    MysqlReader::in_transaction(link, host, request).await
}

/// Reads batches on request, and returns the session to the pool when the caller drops its reader.
async fn serve_reads(
    mut slot: BorrowedSession<SessionSlot>,
    host: MysqlHost,
    request: ReadRequest,
    opened: Reply<SnapshotReadHandle>,
) {
    let mut reader = match open_reader(&mut slot, &host, &request).await {
        Ok(reader) => reader,
        Err(error) => return drop(opened.send(Err(error))),
    };
    let (requests, mut receiver) = mpsc::channel(1);
    let server_count = reader.server_count();
    // A send fails only if the read was cancelled, which also ends the loop.
    drop(opened.send(Ok(SnapshotReadHandle {
        requests,
        server_count,
    })));
    while let Some(reply) = receiver.recv().await {
        let batch = reader.next().await;
        let is_broken = batch.is_err();
        drop(reply.send(batch));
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
    server_count: Option<u64>,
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
        self.server_count
    }
}

impl MysqlSnapshot {
    fn spawn(&self, read: impl Future<Output = ()> + Send + 'static) {
        let mut reads = self.reads.lock().unwrap_or_else(PoisonError::into_inner);
        while reads.try_join_next().is_some() {}
        reads.spawn(read);
    }

    /// Counts the tables together if possible, and otherwise separately, so that an error names its table.
    async fn count_batch(&self, requests: &[ReadRequest]) -> Result<Vec<u64>> {
        if requests.len() > 1 {
            let mut slot = self.pool.borrow().await?;
            let (host, requests) = (self.host.clone(), requests.to_vec());
            let (reply, counts) = oneshot::channel();
            self.spawn(async move {
                drop(reply.send(count_together(&mut slot, &host, &requests).await))
            });
            if let Ok(Some(counts)) = counts.await {
                return Ok(counts);
            }
        }
        let mut counts = Vec::with_capacity(requests.len());
        for request in requests {
            let request = ReadRequest {
                counted: true,
                ..request.clone()
            };
            let reader = self.read(request).await?;
            counts.push(reader.server_count().ok_or_else(session_closed_error)?);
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
        self.began_under_lock || self.sessions() == 1
    }

    async fn read(&self, request: ReadRequest) -> Result<Box<dyn SourceReader>> {
        let slot = self.pool.borrow().await?;
        let (opened, reader) = oneshot::channel();
        self.spawn(serve_reads(slot, self.host.clone(), request, opened));
        Ok(Box::new(reader.await.map_err(|_| session_closed_error())??))
    }

    async fn count(&self, requests: &[ReadRequest]) -> Result<Vec<TableCount>> {
        let mut counts = Vec::with_capacity(requests.len());
        for batch in row_count::batches(requests, |request| &request.table) {
            for (rows, request) in self.count_batch(batch).await?.into_iter().zip(batch) {
                let in_snapshot = Engine::Mysql.dialect().marks(&request.table);
                counts.push(TableCount { rows, in_snapshot });
            }
        }
        Ok(counts)
    }

    async fn keep_alive(&self) -> Result<()> {
        for mut slot in self.pool.borrow_idle() {
            if let Some(link) = slot.take() {
                return_connection(&mut slot, link).await;
            }
        }
        self.pool.check()
    }
}
