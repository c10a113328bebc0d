//! An async wrapper around one SQLite connection, with identifier and literal quoting. It is
//! independent of jobs, epochs and column types.
//!
//! Each call moves the connection to a blocking thread, and the next call waits to get it back. The
//! session therefore remains usable after a call times out or its future is dropped.
//!
//! Never open a database file with `std::fs`: closing that descriptor would release all POSIX locks
//! that this process holds on the file, including those of a running transaction. Use
//! `database_file`, which keeps its descriptors open.

use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use common::base::error_code::Code;
use common::base::limits;
use connector_base::shared::lock_yield::SessionWatch;
use connector_base::{Error, Result, Role};
use rusqlite::config::DbConfig;
use rusqlite::{Connection, InterruptHandle, OpenFlags, params_from_iter};
use tokio::sync::{mpsc, oneshot};
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep, timeout};

use super::lock_holders::LockWaitGuard;
use super::lock_probe::SqliteLockProbe;
use super::reuse::{self, ReuseTicket};
use super::value_types::SqliteValue;
pub(crate) use super::value_types::{SqliteParams, SqliteRow, args, bind, cell};
use crate::error::{classify, is_busy};

/// SQLite's busy timeout for one call. It is short so that a revoked work unit stops promptly; the
/// surrounding retry loops enforce the overall deadlines.
const BUSY_TIMEOUT_MS: u64 = 200;
/// Delay between attempts to acquire a lock.
const RETRY_PAUSE_MS: u64 = 25;
/// Page cache size per connection, in KiB.
const CACHE_KIB: u32 = 8 << 10;
/// Capacity of the prepared statement cache.
const STATEMENT_CACHE_SIZE: usize = 16;

/// The mode in which a database file is opened.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum OpenMode {
    Read,
    Write,
    /// Read and write, creating the file if it does not exist.
    Create,
}

impl OpenMode {
    fn flags(self) -> OpenFlags {
        // URI parsing is off, so paths are literal. No mutex is needed because `SqliteSession` uses
        // one thread at a time.
        OpenFlags::SQLITE_OPEN_NO_MUTEX
            | match self {
                OpenMode::Read => OpenFlags::SQLITE_OPEN_READ_ONLY,
                OpenMode::Write => OpenFlags::SQLITE_OPEN_READ_WRITE,
                OpenMode::Create => {
                    OpenFlags::SQLITE_OPEN_READ_WRITE | OpenFlags::SQLITE_OPEN_CREATE
                }
            }
    }
}

/// Quotes an identifier. Always qualify column names, because SQLite treats an unqualified `"x"`
/// that matches no column as a string.
pub(crate) fn quote(name: &str) -> String {
    format!("\"{}\"", name.replace('"', "\"\""))
}

/// Quotes `text` as a SQL string literal.
pub(crate) fn literal(text: &str) -> String {
    format!("'{}'", text.replace('\'', "''"))
}

/// The database path and role (source or target) used to build errors.
#[derive(Clone, Debug)]
pub(crate) struct SqliteErrorContext {
    role: Role,
    path: PathBuf,
}

impl SqliteErrorContext {
    pub(crate) fn error(&self, sql: &str, error: &rusqlite::Error) -> Error {
        classify(self.role, &self.path, &sql_excerpt(sql), error)
    }

    fn timeout_error(&self, doing: &str) -> Error {
        let code = match self.role {
            Role::Source => Code::SourceFailed,
            Role::Target => Code::TargetRejected,
        };
        let what = format!("{}: timed out ({doing})", self.path.display());
        Error::transient(code, what)
    }
}

/// The current owner of a session's connection.
enum ConnectionOwner {
    /// The session holds the connection. The mutex is never contended, because access requires
    /// exclusive use of the session.
    Idle(Mutex<Connection>),
    /// A blocking task holds the connection and returns it when it finishes.
    Busy(JoinHandle<Connection>),
    /// The connection was lost because a blocking task panicked.
    Lost,
}

/// An async SQLite connection. Dropping it interrupts the running statement.
pub(crate) struct SqliteSession {
    owner: ConnectionOwner,
    interrupt: InterruptHandle,
    context: SqliteErrorContext,
    /// Maximum number of rows that [`Self::stream`] buffers.
    row_buffer: usize,
    /// Present if the connection enters the pool when the session ends.
    ticket: Option<Box<ReuseTicket>>,
    watch: Arc<SessionWatch>,
}

impl SqliteSession {
    /// Opens the database, retrying while it is locked. `row_buffer` is the number of rows that
    /// [`Self::stream`] may buffer.
    pub(crate) async fn open(
        path: &Path,
        role: Role,
        access: OpenMode,
        row_buffer: usize,
    ) -> Result<Self> {
        let deadline = Instant::now() + Duration::from_millis(limits::CONNECT_DEADLINE_MS);
        let context = SqliteErrorContext {
            role,
            path: path.to_owned(),
        };
        if access != OpenMode::Read {
            reuse::close_idle_readers(path);
        }
        let action = "opening the database";
        let mut lock_wait = None;
        loop {
            let file = path.to_owned();
            let opening = tokio::task::spawn_blocking(move || connect(&file, access));
            let left = deadline.saturating_duration_since(Instant::now());
            match timeout(left, opening).await {
                Ok(Ok(Ok(conn))) => {
                    return Ok(SqliteSession {
                        interrupt: conn.get_interrupt_handle(),
                        owner: ConnectionOwner::Idle(Mutex::new(conn)),
                        context,
                        row_buffer,
                        ticket: None,
                        watch: watch_reader(path, access),
                    });
                }
                // Another connection is opening, closing or recovering the WAL.
                Ok(Ok(Err(error))) if is_busy(&error) && Instant::now() < deadline => {
                    lock_wait.get_or_insert_with(|| LockWaitGuard::register(path));
                    sleep(Duration::from_millis(RETRY_PAUSE_MS)).await;
                }
                Ok(Ok(Err(error))) => return Err(context.error(action, &error)),
                Ok(Err(_)) => return Err(aborted_call_error()),
                Err(_) => return Err(context.timeout_error(action)),
            }
        }
    }

    /// Like [`Self::open`], but uses the pool if the schema is large. The caller must not change
    /// the connection's settings with a `PRAGMA`.
    pub(crate) async fn open_pooled(
        path: &Path,
        role: Role,
        access: OpenMode,
        row_buffer: usize,
    ) -> Result<Self> {
        let writes = access != OpenMode::Read;
        if let Some((conn, ticket)) = ReuseTicket::take(path, writes).await {
            let path = path.to_owned();
            return Ok(SqliteSession {
                interrupt: conn.get_interrupt_handle(),
                owner: ConnectionOwner::Idle(Mutex::new(conn)),
                watch: watch_reader(&path, access),
                context: SqliteErrorContext { role, path },
                row_buffer,
                ticket: Some(ticket),
            });
        }
        let ticket = ReuseTicket::issue(path, writes).await;
        let mut session = Self::open(path, role, access, row_buffer).await?;
        let is_poolable = session
            .call(move |conn| reuse::is_poolable(conn, writes))
            .await?;
        if is_poolable.unwrap_or(false) {
            session.ticket = ticket;
        }
        Ok(session)
    }

    /// Takes the connection, waiting for the previous call to finish.
    async fn take_connection(&mut self) -> Result<Connection> {
        if let ConnectionOwner::Busy(thread) = &mut self.owner {
            self.owner = match thread.await {
                Ok(conn) => ConnectionOwner::Idle(Mutex::new(conn)),
                Err(_) => ConnectionOwner::Lost,
            };
        }
        match std::mem::replace(&mut self.owner, ConnectionOwner::Lost) {
            ConnectionOwner::Idle(conn) => conn.into_inner().map_err(|_| aborted_call_error()),
            ConnectionOwner::Busy(_) | ConnectionOwner::Lost => Err(aborted_call_error()),
        }
    }

    /// Runs `work` with the connection on a blocking thread. The work continues if the future is
    /// dropped.
    pub(crate) async fn call<T: Send + 'static>(
        &mut self,
        work: impl FnOnce(&mut Connection) -> T + Send + 'static,
    ) -> Result<T> {
        self.spawn_call(work)
            .await?
            .await
            .map_err(|_| aborted_call_error())
    }

    async fn spawn_call<T: Send + 'static>(
        &mut self,
        work: impl FnOnce(&mut Connection) -> T + Send + 'static,
    ) -> Result<oneshot::Receiver<T>> {
        let mut conn = self.take_connection().await?;
        let (sender, receiver) = oneshot::channel();
        let watch = Arc::clone(&self.watch);
        watch.set_active();
        self.owner = ConnectionOwner::Busy(tokio::task::spawn_blocking(move || {
            // The caller may have stopped waiting.
            let _ = sender.send(work(&mut conn));
            if conn.is_autocommit() {
                watch.set_idle();
            }
            conn
        }));
        Ok(receiver)
    }

    /// Disables all triggers for this session.
    pub(crate) async fn disable_triggers(&mut self) -> Result<()> {
        self.ticket = None;
        let switch = DbConfig::SQLITE_DBCONFIG_ENABLE_TRIGGER;
        let switched = self.call(move |conn| conn.set_db_config(switch, false));
        let on = switched.await?;
        let on = on.map_err(|error| self.context.error("disabling triggers", &error))?;
        if on {
            Err(Error::permanent(
                Code::Internal,
                "SQLite did not disable triggers for the connection",
            ))
        } else {
            Ok(())
        }
    }

    /// Returns false after [`SqliteSession::disable_triggers`].
    pub(crate) async fn fires_triggers(&mut self) -> Result<bool> {
        let switch = DbConfig::SQLITE_DBCONFIG_ENABLE_TRIGGER;
        let on = self.call(move |conn| conn.db_config(switch)).await?;
        on.map_err(|error| self.context.error("reading the trigger setting", &error))
    }

    /// Runs one statement without a timeout and returns the number of changed rows.
    pub(crate) async fn run(&mut self, sql: &str, args: SqliteParams) -> Result<u64> {
        let text = sql.to_owned();
        let ran = self.call(move |conn| execute(conn, &text, &args));
        ran.await?.map_err(|error| self.context.error(sql, &error))
    }

    /// Runs one statement with the standard statement timeout and returns the number of changed
    /// rows.
    pub(crate) async fn run_timed(&mut self, sql: &str, args: SqliteParams) -> Result<u64> {
        let deadline = Duration::from_millis(limits::STATEMENT_DEADLINE_MS);
        match timeout(deadline, self.run(sql, args)).await {
            Ok(done) => done,
            Err(_) => Err(self.interrupt_on_timeout(sql)),
        }
    }

    /// Runs a query with the standard statement timeout and returns all rows. Intended for small
    /// results.
    pub(crate) async fn query(&mut self, sql: &str, args: SqliteParams) -> Result<Vec<SqliteRow>> {
        let text = sql.to_owned();
        let read = self.call(move |conn| {
            let mut rows = Vec::new();
            scan_rows(conn, &text, &args, |row| {
                rows.push(SqliteRow::copy_from(row)?);
                Ok(true)
            })?;
            Ok(rows)
        });
        let deadline = Duration::from_millis(limits::STATEMENT_DEADLINE_MS);
        match timeout(deadline, read).await {
            Ok(rows) => rows?.map_err(|error| self.context.error(sql, &error)),
            Err(_) => Err(self.interrupt_on_timeout(sql)),
        }
    }

    /// Returns whether the database's text encoding is UTF-16.
    pub(crate) async fn is_utf16(&mut self) -> Result<bool> {
        let row = self.query_row("PRAGMA encoding", args([])).await?;
        let encoding: Option<String> = row.map(|row| cell(&row, 0)).transpose()?;
        Ok(encoding.is_some_and(|encoding| encoding != "UTF-8"))
    }

    fn interrupt_on_timeout(&self, sql: &str) -> Error {
        self.interrupt.interrupt();
        self.context.timeout_error(&sql_excerpt(sql))
    }

    /// Runs a query and returns its first row, if any.
    pub(crate) async fn query_row(
        &mut self,
        sql: &str,
        args: SqliteParams,
    ) -> Result<Option<SqliteRow>> {
        Ok(self.query(sql, args).await?.into_iter().next())
    }

    /// Returns the first column of the first row as an integer, or `None` if there is no row or the
    /// value is NULL.
    pub(crate) async fn query_i64(&mut self, sql: &str, args: SqliteParams) -> Result<Option<i64>> {
        match self.query_row(sql, args).await? {
            Some(row) => cell(&row, 0),
            None => Ok(None),
        }
    }

    /// Streams the rows of a query. Dropping the stream stops the query early.
    pub(crate) async fn stream(
        &mut self,
        sql: &str,
        args: SqliteParams,
    ) -> Result<SqliteRowStream> {
        let (sender, rows) = mpsc::channel(self.row_buffer.max(1));
        let text = sql.to_owned();
        let ended = self.spawn_call(move |conn| {
            scan_rows(conn, &text, &args, |row| {
                Ok(sender.blocking_send(SqliteRow::copy_from(row)?).is_ok())
            })
        });
        Ok(SqliteRowStream {
            rows,
            outcome: Some(ended.await?),
            context: self.context.clone(),
            sql: sql.to_owned(),
        })
    }

    /// Begins a write transaction, waiting up to `wait_ms` for the write lock.
    pub(crate) async fn begin_write(&mut self, wait_ms: u64) -> Result<()> {
        self.retry_while_busy("BEGIN IMMEDIATE", wait_ms).await
    }

    /// Begins a read transaction. Its first statement establishes the snapshot.
    pub(crate) async fn begin_read(&mut self) -> Result<()> {
        self.run_timed("BEGIN", SqliteParams::default())
            .await
            .map(drop)
    }

    /// Begins a read transaction and establishes its snapshot immediately. May wait for a commit in
    /// progress.
    pub(crate) async fn begin_snapshot(&mut self) -> Result<()> {
        self.begin_read().await?;
        self.retry_while_busy(
            "SELECT 1 FROM sqlite_master LIMIT 1",
            limits::STATEMENT_DEADLINE_MS,
        )
        .await
    }

    /// Returns whether the database is in WAL mode, in which readers and writers do not block each
    /// other.
    pub(crate) async fn is_wal_mode(&mut self) -> Result<bool> {
        let row = self
            .query_row("PRAGMA journal_mode", SqliteParams::default())
            .await?;
        let mode: Option<String> = row.map(|row| cell(&row, 0)).transpose()?;
        Ok(mode.is_some_and(|mode| mode.eq_ignore_ascii_case("wal")))
    }

    /// Puts a database that has never been written to in WAL mode, which reverse replication needs.
    /// Any other database keeps the mode that its owner chose.
    pub(crate) async fn use_wal_if_new(&mut self) -> Result<()> {
        let file = tokio::fs::metadata(&self.context.path).await;
        if file.is_ok_and(|file| file.len() == 0) {
            self.query_row("PRAGMA journal_mode = WAL", args([]))
                .await?;
        }
        Ok(())
    }

    /// Commits the transaction, waiting for readers if they block it.
    pub(crate) async fn commit(&mut self) -> Result<()> {
        self.retry_while_busy("COMMIT", limits::STATEMENT_DEADLINE_MS)
            .await
    }

    /// Rolls back the transaction. Also succeeds if SQLite has already rolled it back.
    pub(crate) async fn rollback(&mut self) -> Result<()> {
        // After a failure, callers rely on `close` to end the transaction.
        self.ticket = None;
        match self.run_timed("ROLLBACK", SqliteParams::default()).await {
            Err(error) if error.server_message().contains("no transaction is active") => Ok(()),
            done => done.map(|_| ()),
        }
    }

    /// Runs a statement, retrying for up to `wait_ms` while another connection holds a conflicting
    /// lock.
    async fn retry_while_busy(&mut self, sql: &'static str, wait_ms: u64) -> Result<()> {
        let deadline = Instant::now() + Duration::from_millis(wait_ms);
        let mut refused = None;
        loop {
            let ran = self.call(move |conn| execute(conn, sql, &[]));
            let error = match ran.await? {
                Ok(_) => return Ok(()),
                Err(error) => error,
            };
            if !is_busy(&error) || Instant::now() >= deadline {
                return Err(self.context.error(sql, &error));
            }
            refused.get_or_insert_with(|| LockWaitGuard::register(&self.context.path));
            sleep(Duration::from_millis(RETRY_PAUSE_MS)).await;
        }
    }

    /// Closes or pools the connection, and waits until its transaction has ended.
    pub(crate) async fn close(mut self) {
        let closing = async {
            if self.ticket.is_some() {
                // `drop` pools the connection, or closes it if the transaction remains open.
                let _ = self.call(|conn| reuse::end_transaction(conn)).await;
            } else if let Ok(conn) = self.take_connection().await {
                // The file is released regardless of the result.
                let _ = tokio::task::spawn_blocking(move || drop(conn)).await;
            }
        };
        let deadline = Duration::from_millis(limits::STATEMENT_DEADLINE_MS);
        // After a timeout, the blocking thread still closes the file.
        let _ = timeout(deadline, closing).await;
    }

    pub(crate) fn error_context(&self) -> SqliteErrorContext {
        self.context.clone()
    }
}

impl Drop for SqliteSession {
    fn drop(&mut self) {
        if let ConnectionOwner::Busy(_) = self.owner {
            self.interrupt.interrupt();
        }
        if let Some(ticket) = self.ticket.take()
            && let ConnectionOwner::Busy(last_call) =
                std::mem::replace(&mut self.owner, ConnectionOwner::Lost)
        {
            ticket.put(last_call);
        }
    }
}

/// The rows of a running query, returned by [`SqliteSession::stream`].
pub(crate) struct SqliteRowStream {
    rows: mpsc::Receiver<SqliteRow>,
    outcome: Option<oneshot::Receiver<rusqlite::Result<()>>>,
    context: SqliteErrorContext,
    sql: String,
}

impl SqliteRowStream {
    /// Returns the next row, or `None` at the end of the result.
    pub(crate) async fn next(&mut self) -> Result<Option<SqliteRow>> {
        if let Some(row) = self.rows.recv().await {
            return Ok(Some(row));
        }
        match self.outcome.take() {
            None => Ok(None),
            Some(ended) => match ended.await {
                Ok(ended) => ended
                    .map(|()| None)
                    .map_err(|error| self.context.error(&self.sql, &error)),
                Err(_) => Err(aborted_call_error()),
            },
        }
    }
}

fn watch_reader(path: &Path, access: OpenMode) -> Arc<SessionWatch> {
    if access != OpenMode::Read {
        return Arc::default();
    }
    Arc::new(SessionWatch::new(&SqliteLockProbe(path.to_owned()), 0))
}

fn connect(path: &Path, access: OpenMode) -> rusqlite::Result<Connection> {
    let conn = Connection::open_with_flags(path, access.flags())?;
    conn.busy_timeout(Duration::from_millis(BUSY_TIMEOUT_MS))?;
    super::hash_function::register(&conn)?;
    conn.set_prepared_statement_cache_capacity(STATEMENT_CACHE_SIZE);
    // Disable foreign key and check constraints for this connection only, so that rows are copied
    // as they are. Use `EXTRA` because `FULL` does not sync the removal of a rollback journal, so a
    // power loss could undo a commit.
    conn.execute_batch(&format!(
        "PRAGMA foreign_keys = OFF; PRAGMA ignore_check_constraints = ON; \
         PRAGMA synchronous = EXTRA; PRAGMA cache_size = -{CACHE_KIB};"
    ))?;
    Ok(conn)
}

/// Runs a statement to completion, discarding any result rows. Returns the number of changed rows.
fn execute(conn: &Connection, sql: &str, args: &[SqliteValue]) -> rusqlite::Result<u64> {
    let mut statement = conn.prepare_cached(sql)?;
    let mut rows = statement.query(params_from_iter(args))?;
    while rows.next()?.is_some() {}
    Ok(conn.changes())
}

/// Runs a query and passes each row to the callback until it returns `false`.
pub(crate) fn scan_rows(
    conn: &Connection,
    sql: &str,
    args: &[SqliteValue],
    mut each: impl FnMut(&rusqlite::Row<'_>) -> rusqlite::Result<bool>,
) -> rusqlite::Result<()> {
    let mut statement = conn.prepare(sql)?;
    let mut rows = statement.query(params_from_iter(args))?;
    while let Some(row) = rows.next()? {
        if !each(row)? {
            break;
        }
    }
    Ok(())
}

fn aborted_call_error() -> Error {
    Error::permanent(
        Code::Internal,
        "the thread running a SQLite call panicked or was cancelled",
    )
}

/// Returns the first 80 characters of a statement on one line, for error messages.
fn sql_excerpt(sql: &str) -> String {
    let line: String = sql.chars().take(80).collect();
    line.replace('\n', " ")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn create(path: &Path, tables: u32, journal_mode: &str) {
        let conn = Connection::open(path).expect("opened");
        let tables = Vec::from_iter((0..tables).map(|no| format!("CREATE TABLE t{no} (a);")));
        conn.execute_batch(&format!("BEGIN; {} COMMIT", tables.concat()))
            .expect("created");
        execute(&conn, &format!("PRAGMA journal_mode = {journal_mode}"), &[]).expect("set");
    }

    /// Abandons an insert, and returns the number of inserts that its connection has run.
    async fn connection_uses(path: &Path) -> Option<i64> {
        let opening = SqliteSession::open_pooled(path, Role::Target, OpenMode::Write, 2);
        let mut session = opening.await.expect("opened");
        session.begin_write(0).await.expect("no open transaction");
        let none = SqliteParams::default;
        session
            .run("INSERT INTO t0 VALUES (1)", none())
            .await
            .expect("inserted");
        let uses = session.query_i64("SELECT total_changes()", none()).await;
        session.close().await;
        uses.expect("counted")
    }

    #[tokio::test]
    async fn writers_are_reused_only_for_the_same_large_database_without_a_wal() {
        let dir = tempfile::tempdir().expect("created");
        let (path, new) = (dir.path().join("a.db"), dir.path().join("new.db"));
        for (tables, journal_mode, uses) in [(200, "delete", 2), (1, "delete", 1), (200, "wal", 1)]
        {
            create(&new, tables, journal_mode);
            std::fs::rename(&new, &path).expect("replaced");
            assert_eq!(connection_uses(&path).await, Some(1));
            assert_eq!(connection_uses(&path).await, Some(uses));
        }
        assert!(!dir.path().join("a.db-wal").exists());
    }
}
