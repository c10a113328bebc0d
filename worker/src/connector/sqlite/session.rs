//! One SQLite connection: how a file is opened, how names are quoted, how statements are run. The
//! only place that vouches for SQL text. It knows nothing of jobs, epochs or types.
//!
//! SQLite works on threads of its own: each call takes the connection there and leaves it for the
//! next one, which waits for it. So a call that is given up (a deadline, a dropped future) leaves a
//! session that can go on.
//!
//! A database file is never opened with `std::fs` here: closing such a descriptor would drop every
//! POSIX lock this process holds on the file, those of a running transaction included (see `mark`
//! for the one exception).

use std::path::{Path, PathBuf};
use std::sync::Mutex;
use std::time::Duration;

use common::code::Code;
use common::limits;
use rusqlite::config::DbConfig;
use rusqlite::{Connection, InterruptHandle, OpenFlags, params_from_iter};
use tokio::sync::{mpsc, oneshot};
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep, timeout};

use super::error::{classify, is_busy};
use super::row::Value;
pub use super::row::{Arguments, Row, args, bind, cell};
use super::waits::Refused;
use crate::connector::{Error, Result, Role};

/// How long SQLite itself waits for a lock inside one call. Short, so that a session whose unit was
/// taken away notices soon; the loops around it have the deadlines.
const BUSY_WAIT_MS: u64 = 200;
/// Pause between two attempts at a lock.
const RETRY_PAUSE_MS: u64 = 25;
/// Memory of one connection's page cache, KiB.
const CACHE_KIB: u32 = 8 << 10;
/// Statements that are kept compiled.
const STATEMENTS_KEPT: usize = 16;

/// What a session may do.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Access {
    Read,
    Write,
    /// Write, and make the file if it isn't there.
    Create,
}

impl Access {
    fn flags(self) -> OpenFlags {
        // No URIs: a path is taken as it is. One thread at a time is what `Session` sees to.
        OpenFlags::SQLITE_OPEN_NO_MUTEX
            | match self {
                Access::Read => OpenFlags::SQLITE_OPEN_READ_ONLY,
                Access::Write => OpenFlags::SQLITE_OPEN_READ_WRITE,
                Access::Create => OpenFlags::SQLITE_OPEN_READ_WRITE | OpenFlags::SQLITE_OPEN_CREATE,
            }
    }
}

/// `"name"`, safe in any place of a statement. Columns are always qualified: SQLite takes a lone
/// `"x"` that is no column for a string.
pub fn quote(name: &str) -> String {
    format!("\"{}\"", name.replace('"', "\"\""))
}

/// A text as a literal.
pub fn literal(text: &str) -> String {
    format!("'{}'", text.replace('\'', "''"))
}

/// Which file at which end, for an error.
#[derive(Clone, Debug)]
pub struct Place {
    role: Role,
    path: PathBuf,
}

impl Place {
    pub fn error(&self, sql: &str, error: &rusqlite::Error) -> Error {
        classify(self.role, &self.path, &headline(sql), error)
    }

    fn late(&self, doing: &str) -> Error {
        let code = match self.role {
            Role::Source => Code::SourceFailed,
            Role::Target => Code::TargetRejected,
        };
        let what = format!("{}: timed out ({doing})", self.path.display());
        Error::transient(code, what)
    }
}

/// Where the connection is.
enum Held {
    /// Never contended: whoever wants it owns the session.
    Here(Mutex<Connection>),
    /// With a thread that brings it back.
    Away(JoinHandle<Connection>),
    /// A thread of it panicked.
    Gone,
}

/// A connection and what is needed to name it in an error. Dropping it ends what it is doing.
pub struct Session {
    held: Held,
    interrupt: InterruptHandle,
    place: Place,
    /// Rows of [`Self::stream`] that may wait.
    row_buffer: usize,
}

impl Session {
    /// `row_buffer` rows may wait between SQLite's thread and the caller of [`Self::stream`].
    pub async fn open(path: &Path, role: Role, access: Access, row_buffer: usize) -> Result<Self> {
        let deadline = Instant::now() + Duration::from_millis(limits::CONNECT_DEADLINE_MS);
        let place = Place {
            role,
            path: path.to_owned(),
        };
        let doing = "opening the database";
        let mut refused = None;
        loop {
            let file = path.to_owned();
            let opening = tokio::task::spawn_blocking(move || connect(&file, access));
            let left = deadline.saturating_duration_since(Instant::now());
            match timeout(left, opening).await {
                Ok(Ok(Ok(conn))) => {
                    return Ok(Session {
                        interrupt: conn.get_interrupt_handle(),
                        held: Held::Here(Mutex::new(conn)),
                        place,
                        row_buffer,
                    });
                }
                // Somebody opens or closes a file in WAL mode, or recovers it.
                Ok(Ok(Err(error))) if is_busy(&error) && Instant::now() < deadline => {
                    refused.get_or_insert_with(|| Refused::of(path));
                    sleep(Duration::from_millis(RETRY_PAUSE_MS)).await;
                }
                Ok(Ok(Err(error))) => return Err(place.error(doing, &error)),
                Ok(Err(_)) => return Err(cut_short()),
                Err(_) => return Err(place.late(doing)),
            }
        }
    }

    /// The connection, once the last call has left it.
    async fn claim(&mut self) -> Result<Connection> {
        if let Held::Away(thread) = &mut self.held {
            self.held = match thread.await {
                Ok(conn) => Held::Here(Mutex::new(conn)),
                Err(_) => Held::Gone,
            };
        }
        match std::mem::replace(&mut self.held, Held::Gone) {
            Held::Here(conn) => conn.into_inner().map_err(|_| cut_short()),
            Held::Away(_) | Held::Gone => Err(cut_short()),
        }
    }

    /// Runs `work` on a thread of SQLite's. It goes on when the caller goes away.
    pub async fn call<T: Send + 'static>(
        &mut self,
        work: impl FnOnce(&mut Connection) -> T + Send + 'static,
    ) -> Result<T> {
        self.start(work).await?.await.map_err(|_| cut_short())
    }

    async fn start<T: Send + 'static>(
        &mut self,
        work: impl FnOnce(&mut Connection) -> T + Send + 'static,
    ) -> Result<oneshot::Receiver<T>> {
        let mut conn = self.claim().await?;
        let (tell, told) = oneshot::channel();
        self.held = Held::Away(tokio::task::spawn_blocking(move || {
            // Nobody may wait for it any more.
            let _ = tell.send(work(&mut conn));
            conn
        }));
        Ok(told)
    }

    /// No trigger of the file acts on what this session writes from here on.
    pub async fn switch_triggers_off(&mut self) -> Result<()> {
        let switch = DbConfig::SQLITE_DBCONFIG_ENABLE_TRIGGER;
        let switched = self.call(move |conn| conn.set_db_config(switch, false));
        let on = switched.await?;
        let on = on.map_err(|error| self.place.error("disabling triggers", &error))?;
        if on {
            Err(Error::permanent(
                Code::Internal,
                "SQLite did not disable triggers for the connection",
            ))
        } else {
            Ok(())
        }
    }

    /// Runs one statement, with as much time as it needs. Returns how many rows it changed.
    pub async fn run(&mut self, sql: &str, args: Arguments) -> Result<u64> {
        let text = sql.to_owned();
        let ran = self.call(move |conn| execute(conn, &text, &args));
        ran.await?.map_err(|error| self.place.error(sql, &error))
    }

    /// Runs one quick statement.
    pub async fn quick(&mut self, sql: &str, args: Arguments) -> Result<u64> {
        let deadline = Duration::from_millis(limits::STATEMENT_DEADLINE_MS);
        match timeout(deadline, self.run(sql, args)).await {
            Ok(done) => done,
            Err(_) => Err(self.give_up(sql)),
        }
    }

    /// All rows of a statement that yields few.
    pub async fn rows(&mut self, sql: &str, args: Arguments) -> Result<Vec<Row>> {
        let text = sql.to_owned();
        let read = self.call(move |conn| {
            let mut rows = Vec::new();
            scan(conn, &text, &args, |row| {
                rows.push(Row::keep(row)?);
                Ok(true)
            })?;
            Ok(rows)
        });
        let deadline = Duration::from_millis(limits::STATEMENT_DEADLINE_MS);
        match timeout(deadline, read).await {
            Ok(rows) => rows?.map_err(|error| self.place.error(sql, &error)),
            Err(_) => Err(self.give_up(sql)),
        }
    }

    /// Whether the file keeps text in UTF-16.
    pub async fn is_wide(&mut self) -> Result<bool> {
        let row = self.row("PRAGMA encoding", args([])).await?;
        let encoding: Option<String> = row.map(|row| cell(&row, 0)).transpose()?;
        Ok(encoding.is_some_and(|encoding| encoding != "UTF-8"))
    }

    fn give_up(&self, sql: &str) -> Error {
        self.interrupt.interrupt();
        self.place.late(&headline(sql))
    }

    /// The first row, if any.
    pub async fn row(&mut self, sql: &str, args: Arguments) -> Result<Option<Row>> {
        Ok(self.rows(sql, args).await?.into_iter().next())
    }

    /// The first cell of the first row; None = no row, or NULL.
    pub async fn number(&mut self, sql: &str, args: Arguments) -> Result<Option<i64>> {
        match self.row(sql, args).await? {
            Some(row) => cell(&row, 0),
            None => Ok(None),
        }
    }

    /// The rows of one statement as they come. Stopping half way costs nothing.
    pub async fn stream(&mut self, sql: &str, args: Arguments) -> Result<RowStream> {
        let (sender, rows) = mpsc::channel(self.row_buffer.max(1));
        let text = sql.to_owned();
        let ended = self.start(move |conn| {
            scan(conn, &text, &args, |row| {
                Ok(sender.blocking_send(Row::keep(row)?).is_ok())
            })
        });
        Ok(RowStream {
            rows,
            ended: Some(ended.await?),
            place: self.place.clone(),
            sql: sql.to_owned(),
        })
    }

    /// Opens a transaction that may write, waiting for its turn at most `wait_ms`.
    pub async fn begin_write(&mut self, wait_ms: u64) -> Result<()> {
        self.patiently("BEGIN IMMEDIATE", wait_ms).await
    }

    /// Opens a transaction that reads; its snapshot is taken by the first statement.
    pub async fn begin_read(&mut self) -> Result<()> {
        self.quick("BEGIN", Arguments::default()).await.map(drop)
    }

    /// Opens a transaction that reads and takes its snapshot now; a commit in progress may make it wait.
    pub async fn begin_snapshot(&mut self) -> Result<()> {
        self.begin_read().await?;
        self.patiently(
            "SELECT 1 FROM sqlite_master LIMIT 1",
            limits::STATEMENT_DEADLINE_MS,
        )
        .await
    }

    /// Whether the file is in WAL mode: readers and writers don't wait for each other.
    pub async fn has_log(&mut self) -> Result<bool> {
        let row = self
            .row("PRAGMA journal_mode", Arguments::default())
            .await?;
        let mode: Option<String> = row.map(|row| cell(&row, 0)).transpose()?;
        Ok(mode.is_some_and(|mode| mode.eq_ignore_ascii_case("wal")))
    }

    /// Commits; readers of the file may make it wait.
    pub async fn commit(&mut self) -> Result<()> {
        self.patiently("COMMIT", limits::STATEMENT_DEADLINE_MS)
            .await
    }

    /// Ends the transaction without a trace; Ok if SQLite has ended it already.
    pub async fn rollback(&mut self) -> Result<()> {
        match self.quick("ROLLBACK", Arguments::default()).await {
            Err(error) if error.server_message().contains("no transaction is active") => Ok(()),
            done => done.map(|_| ()),
        }
    }

    /// Repeats a statement that only fails because somebody else holds a lock.
    async fn patiently(&mut self, sql: &'static str, wait_ms: u64) -> Result<()> {
        let deadline = Instant::now() + Duration::from_millis(wait_ms);
        let mut refused = None;
        loop {
            let ran = self.call(move |conn| execute(conn, sql, &[]));
            let error = match ran.await? {
                Ok(_) => return Ok(()),
                Err(error) => error,
            };
            if !is_busy(&error) || Instant::now() >= deadline {
                return Err(self.place.error(sql, &error));
            }
            refused.get_or_insert_with(|| Refused::of(&self.place.path));
            sleep(Duration::from_millis(RETRY_PAUSE_MS)).await;
        }
    }

    /// Closes and waits until SQLite has let go of the file.
    pub async fn close(mut self) {
        let closing = async {
            if let Ok(conn) = self.claim().await {
                // What SQLite says to it changes nothing: the file is let go.
                let _ = tokio::task::spawn_blocking(move || drop(conn)).await;
            }
        };
        let deadline = Duration::from_millis(limits::STATEMENT_DEADLINE_MS);
        // Nothing depends on it: a file that isn't closed in time is closed by its thread.
        let _ = timeout(deadline, closing).await;
    }

    pub fn place(&self) -> Place {
        self.place.clone()
    }
}

impl Drop for Session {
    fn drop(&mut self) {
        if let Held::Away(_) = self.held {
            self.interrupt.interrupt();
        }
    }
}

/// See [`Session::stream`].
pub struct RowStream {
    rows: mpsc::Receiver<Row>,
    ended: Option<oneshot::Receiver<rusqlite::Result<()>>>,
    place: Place,
    sql: String,
}

impl RowStream {
    /// The next row; None = that was all.
    pub async fn next(&mut self) -> Result<Option<Row>> {
        if let Some(row) = self.rows.recv().await {
            return Ok(Some(row));
        }
        match self.ended.take() {
            None => Ok(None),
            Some(ended) => match ended.await {
                Ok(ended) => ended
                    .map(|()| None)
                    .map_err(|error| self.place.error(&self.sql, &error)),
                Err(_) => Err(cut_short()),
            },
        }
    }
}

fn connect(path: &Path, access: Access) -> rusqlite::Result<Connection> {
    let conn = Connection::open_with_flags(path, access.flags())?;
    conn.busy_timeout(Duration::from_millis(BUSY_WAIT_MS))?;
    conn.set_prepared_statement_cache_capacity(STATEMENTS_KEPT);
    // A copy is exact whatever the constraints say; they are there again afterwards. FULL leaves the
    // end of a rollback journal unsynced: a commit could be undone by a power loss that follows it.
    conn.execute_batch(&format!(
        "PRAGMA foreign_keys = OFF; PRAGMA ignore_check_constraints = ON; \
         PRAGMA synchronous = EXTRA; PRAGMA cache_size = -{CACHE_KIB};"
    ))?;
    Ok(conn)
}

/// Runs a statement to its end, whatever rows it yields. Returns how many rows it changed.
fn execute(conn: &Connection, sql: &str, args: &[Value]) -> rusqlite::Result<u64> {
    let mut statement = conn.prepare_cached(sql)?;
    let mut rows = statement.query(params_from_iter(args))?;
    while rows.next()?.is_some() {}
    Ok(conn.changes())
}

/// The rows of a statement, until `each` says false.
pub fn scan(
    conn: &Connection,
    sql: &str,
    args: &[Value],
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

fn cut_short() -> Error {
    Error::permanent(Code::Internal, "the thread running a SQLite call panicked or was cancelled")
}

/// The beginning of a statement, for an error.
fn headline(sql: &str) -> String {
    let line: String = sql.chars().take(80).collect();
    line.replace('\n', " ")
}
