//! SQL sessions with fixed settings and a timeout on every response. Every setting that affects the
//! meaning of a statement or the format of a value is set explicitly.
//!
//! A session that is dropped after successful work returns to the pool. After an error, or in the
//! middle of a statement or transaction, it is closed instead.

mod host;
pub mod instance;
pub mod pooler;
pub mod resting;

use std::time::Duration;

use bytes::Bytes;
use common::limits;
use futures::stream::BoxStream;
use futures::{StreamExt, TryStreamExt};
use sqlx::postgres::{PgConnection, PgRow};
use sqlx::{AssertSqlSafe, Row, ValueRef};
use tokio::time::timeout;

pub use self::host::Host;
use self::resting::Ticket;
use super::connect::Connection;
use super::error::{Failed, Interrupted, classify};
use super::quote::{ident, text};
pub use super::settings::Duty;
use super::settings::{OWN_PATH, PASS, SQL_FUNCTIONS, pinned, pinned_of};
use crate::connector::own;
use crate::connector::within::within;
use crate::connector::{Error, Role};

/// A result row of text values, with `None` for NULL.
pub type TextRow = Vec<Option<String>>;

/// Query for the schemas that contain extensions.
const EXTENSIONS: &str = "SELECT DISTINCT n.nspname::text FROM pg_catalog.pg_extension x JOIN \
    pg_catalog.pg_namespace n ON n.oid = x.extnamespace WHERE n.nspname <> 'pg_catalog' ORDER BY 1";

/// Properties of the server and backend, read when a session is opened.
#[derive(Clone, Debug, Default)]
pub struct ServerFacts {
    pub version: String,
    /// The server's `server_version_num`, such as 150020 for 15.20.
    pub version_num: u32,
    pub server_encoding: String,
    /// True if the server is a standby.
    pub in_recovery: bool,
    pub max_prepared_transactions: u32,
    /// The backend's process ID. Together with its start time (microseconds since 1970), it
    /// identifies the session uniquely.
    pub pid: u64,
    pub started: u64,
    /// True if the database has user-defined functions written in SQL.
    pub sql_functions: bool,
}

/// A configured connection to PostgreSQL, with a timeout on every statement.
pub struct Session {
    /// The connection, or `None` if it is closed or lent to a COPY.
    conn: Option<Connection>,
    name: String,
    role: Role,
    /// True while a statement is running or after one was interrupted. No other statement can be
    /// sent in this state.
    busy: bool,
    in_transaction: bool,
    /// The permission to return to the pool, or `None` if the session is closed after use.
    ticket: Option<Ticket>,
    /// True if recovery may terminate this session because of unfinished work. Such a session is
    /// not returned to the pool.
    pub is_sought: bool,
    /// Maximum time to wait for more data while reading rows.
    pub read_deadline_ms: u64,
    pub facts: ServerFacts,
}

impl Drop for Session {
    fn drop(&mut self) {
        if let (Some(conn), Some(ticket)) = (self.conn.take(), self.ticket.take())
            && !self.busy
            && !self.in_transaction
            && !self.is_sought
        {
            let name = std::mem::take(&mut self.name);
            resting::give(conn, ticket, name, self.facts.version_num);
        }
    }
}

impl Session {
    async fn pinned(
        host: &Host,
        conn: Connection,
        ticket: Option<Ticket>,
        role: Role,
        purpose: Duty,
    ) -> Result<Session, Failed> {
        let mut session = Session {
            conn: Some(conn),
            name: host.name.clone(),
            role,
            busy: false,
            read_deadline_ms: limits::TRANSFER_DEADLINE_MS,
            in_transaction: false,
            ticket: None,
            is_sought: false,
            facts: ServerFacts::default(),
        };
        session.pin(purpose, &host.schema).await?;
        instance::confirm(host, &mut session).await?;
        session.ticket = ticket;
        Ok(session)
    }

    /// Prevents other jobs from reusing this session. Called before the session is recorded in a
    /// fence row, because the next owner of that row terminates it.
    pub fn be_named(&mut self) {
        self.ticket.take_if(|ticket| ticket.job.is_none());
    }

    async fn pin(&mut self, purpose: Duty, schema: &str) -> Result<(), Failed> {
        self.run(&pinned(purpose, self.role)).await?;
        self.ask_facts().await?;
        let mut more = pinned_of(self.facts.version_num, &self.facts.server_encoding);
        if self.facts.sql_functions {
            more.push(OWN_PATH);
        }
        if purpose != Duty::Read {
            more.push(PASS);
        }
        self.run(&more.join("; ")).await?;
        if self.facts.version_num >= 140_000 {
            // Not every platform supports this setting. Without it, the server detects a lost
            // client on its next write.
            let _ = self
                .run("SET client_connection_check_interval = 5000")
                .await;
        }
        match purpose {
            Duty::Define => self.search_path(&[schema]).await?,
            Duty::Load => {
                // The operators of an extension's types are in the extension's schema.
                let extensions = self.rows(EXTENSIONS).await?;
                let extensions: Vec<String> = extensions.into_iter().flatten().flatten().collect();
                let path = std::iter::once(schema).chain(extensions.iter().map(String::as_str));
                self.search_path(&path.collect::<Vec<_>>()).await?;
            }
            Duty::Read => {}
        }
        Ok(())
    }

    async fn ask_facts(&mut self) -> Result<(), Failed> {
        // Querying the `pg_stat_activity` view would cost more than the rest of the session setup.
        let asked = format!(
            "SELECT current_setting('server_version'), \
            current_setting('server_version_num'), current_setting('server_encoding'), \
            pg_is_in_recovery()::text, current_setting('max_prepared_transactions'), \
            pg_backend_pid()::text, (SELECT (extract(epoch FROM backend_start) * 1000000)::int8::text \
            FROM pg_catalog.pg_stat_get_activity(pg_backend_pid())), {SQL_FUNCTIONS}"
        );
        let row = self.row(&asked).await?.unwrap_or_default();
        let cell = |at: usize| row.get(at).cloned().flatten().unwrap_or_default();
        self.facts = ServerFacts {
            version: cell(0),
            version_num: cell(1).parse().unwrap_or(0),
            server_encoding: cell(2),
            in_recovery: cell(3) == "true",
            max_prepared_transactions: cell(4).parse().unwrap_or(0),
            pid: cell(5).parse().unwrap_or(0),
            started: cell(6).parse().unwrap_or(0),
            sql_functions: cell(7) == "true",
        };
        Ok(())
    }

    /// Sets `search_path` to `schemas`, which are searched after `pg_catalog`.
    pub async fn search_path(&mut self, schemas: &[&str]) -> Result<(), Failed> {
        let path: Vec<String> = schemas.iter().map(|schema| ident(schema)).collect();
        let sql = format!(
            "SELECT pg_catalog.set_config('search_path', {}, false)",
            text(&path.join(", "))
        );
        self.run(&sql).await?;
        Ok(())
    }

    /// Runs a statement with the default timeout, and returns the number of affected rows.
    pub async fn run(&mut self, sql: &str) -> Result<u64, Failed> {
        self.run_within(sql, limits::STATEMENT_DEADLINE_MS).await
    }

    /// Runs a statement and returns the number of affected rows. A timeout closes the session.
    pub async fn run_within(&mut self, sql: &str, deadline_ms: u64) -> Result<u64, Failed> {
        self.count(sql);
        let conn = self.conn()?;
        let deadline = Duration::from_millis(deadline_ms);
        let ran = timeout(deadline, vouched(sql).execute(conn)).await;
        Ok(self.answered(ran, sql)?.rows_affected())
    }

    /// Runs several statements in one round trip, and returns the affected rows of each. Stops at
    /// the first error.
    pub async fn run_all(&mut self, sql: &str, deadline_ms: u64) -> Result<Vec<u64>, Failed> {
        self.count(sql);
        let conn = self.conn()?;
        let each = vouched(sql).execute_many(conn);
        let each = each.map(|done| done.map(|done| done.rows_affected()));
        let ran = timeout(Duration::from_millis(deadline_ms), each.try_collect()).await;
        self.answered(ran, sql)
    }

    /// Runs a query with a small result under the default timeout, and returns all rows as text.
    pub async fn rows(&mut self, sql: &str) -> Result<Vec<TextRow>, Failed> {
        self.rows_within(sql, limits::STATEMENT_DEADLINE_MS).await
    }

    /// Runs a query with a small result under the given timeout, and returns all rows as text.
    pub async fn rows_within(
        &mut self,
        sql: &str,
        deadline_ms: u64,
    ) -> Result<Vec<TextRow>, Failed> {
        self.count(sql);
        let conn = self.conn()?;
        let deadline = Duration::from_millis(deadline_ms);
        let rows = timeout(deadline, vouched(sql).fetch_all(conn)).await;
        let rows: Vec<PgRow> = self.answered(rows, sql)?;
        Ok(rows.iter().map(texts).collect())
    }

    /// Runs a query and returns its first row.
    pub async fn row(&mut self, sql: &str) -> Result<Option<TextRow>, Failed> {
        Ok(self.rows(sql).await?.into_iter().next())
    }

    /// Runs a query and returns the first column of its first row, or `None` for NULL or an empty
    /// result.
    pub async fn cell(&mut self, sql: &str) -> Result<Option<String>, Failed> {
        let row = self.row(sql).await?;
        Ok(row.and_then(|row| row.into_iter().next().flatten()))
    }

    /// Takes the connection out of the session for a COPY FROM STDIN. [`Session::regain`] returns
    /// it.
    pub fn lend(&mut self) -> Result<Connection, Failed> {
        self.count("COPY");
        self.conn()?;
        self.busy = false;
        self.conn
            .take()
            .ok_or_else(|| Failed::unreachable(self.name.clone()))
    }

    /// Returns the result of a COPY and puts its connection back, unless the error made the
    /// connection unusable.
    pub fn regain<T>(
        &mut self,
        (conn, ended): (Connection, Result<T, Interrupted>),
    ) -> Result<T, Error> {
        let failed = match ended {
            Ok(value) => {
                self.conn = Some(conn);
                return Ok(value);
            }
            Err(Interrupted::Cell(error)) => return Err(error),
            Err(Interrupted::Driver(error)) => classify(&error, &self.name, self.role),
        };
        self.ticket = None;
        if !failed.is_fatal() {
            self.conn = Some(conn);
        }
        Err(failed.into())
    }

    /// Returns a timeout error for the operation `what`.
    pub fn late(&self, what: &str) -> Error {
        Failed::late(&self.name, what).into()
    }

    /// Starts COPY TO STDOUT and returns its raw output. The session cannot run other statements
    /// until the output has been read to its end.
    pub async fn copy_out(&mut self, sql: &str) -> Result<Pieces<'_>, Failed> {
        self.count(sql);
        let (name, role) = (self.name.clone(), self.role);
        let deadline = Duration::from_millis(self.read_deadline_ms);
        self.conn()?;
        let Some(conn) = self.conn.as_mut() else {
            return Err(Failed::unreachable(name));
        };
        match timeout(deadline, conn.copy_out_raw(sql)).await {
            Err(_) => Err(Failed::late(&name, "COPY TO STDOUT")),
            Ok(Err(error)) => Err(classify(&error, &name, role)),
            Ok(Ok(stream)) => Ok(Pieces {
                stream,
                busy: &mut self.busy,
                deadline,
                name,
                role,
            }),
        }
    }

    /// Tracks whether a transaction is open, and counts Sterna's transactions as the server does,
    /// so that throttling can exclude them.
    fn count(&mut self, sql: &str) {
        if !self.in_transaction {
            own::count(&self.name);
        }
        if sets_savepoint(sql) {
            own::count_savepoint(&self.name);
        }
        self.in_transaction = leaves_open(sql, self.in_transaction);
    }

    /// Returns whether the session can run another statement, which is false after a disconnect or
    /// an interrupted statement.
    pub fn is_alive(&self) -> bool {
        self.conn.is_some() && !self.busy
    }

    /// Returns the connection and marks it busy until [`Session::answered`] is called or a COPY
    /// ends.
    fn conn(&mut self) -> Result<&mut PgConnection, Failed> {
        if self.busy {
            self.close();
        }
        match &mut self.conn {
            Some(conn) => {
                self.busy = true;
                Ok(conn)
            }
            None => {
                let what = format!("{}: the connection is closed", self.name);
                Err(Failed::unreachable(what))
            }
        }
    }

    /// Classifies a statement's result. Closes the session on any failure other than an ordinary
    /// server error.
    fn answered<T>(
        &mut self,
        answer: Result<sqlx::Result<T>, tokio::time::error::Elapsed>,
        what: &str,
    ) -> Result<T, Failed> {
        let failed = match answer {
            Ok(Ok(value)) => {
                self.busy = false;
                return Ok(value);
            }
            Ok(Err(error)) => classify(&error, &self.name, self.role),
            Err(_) => {
                let what: String = what.chars().take(60).collect();
                Failed::late(&self.name, &what)
            }
        };
        self.ticket = None;
        if failed.is_fatal() {
            self.close()
        } else {
            self.busy = false
        }
        Err(failed)
    }

    /// Closes the socket immediately, even if a statement is running.
    pub fn close(&mut self) {
        // Dropping the driver's connection neither sends nor waits for anything.
        self.conn = None;
    }
}

/// Returns whether a transaction is open after `sql`, given whether one `was` open before.
/// Recognizes only the statement forms that Sterna generates.
fn leaves_open(sql: &str, was: bool) -> bool {
    let ends = sql.ends_with("COMMIT") || sql.ends_with("ROLLBACK");
    (was || sql.starts_with("BEGIN")) && !ends && !sql.starts_with("PREPARE TRANSACTION")
}

fn sets_savepoint(sql: &str) -> bool {
    let sql = sql.strip_prefix("BEGIN; ").unwrap_or(sql);
    sql.starts_with("SAVEPOINT")
}

/// Marks a string as safe SQL for the driver. This is the only place that does so; callers must
/// have quoted all names and values.
fn vouched(sql: &str) -> sqlx::RawSql {
    sqlx::raw_sql(AssertSqlSafe(sql))
}

/// The output stream of [`Session::copy_out`].
pub struct Pieces<'a> {
    stream: BoxStream<'a, sqlx::Result<Bytes>>,
    busy: &'a mut bool,
    deadline: Duration,
    name: String,
    role: Role,
}

impl Pieces<'_> {
    /// Returns the next chunk of data, or `None` at the end, after which the session is usable
    /// again.
    pub async fn next(&mut self) -> Result<Option<Bytes>, Failed> {
        match within(self.deadline, self.stream.next()).await {
            Err(_) => Err(Failed::late(&self.name, "COPY TO STDOUT")),
            Ok(Some(Ok(piece))) => Ok(Some(piece)),
            Ok(Some(Err(error))) => Err(classify(&error, &self.name, self.role)),
            Ok(None) => {
                *self.busy = false;
                Ok(None)
            }
        }
    }
}

fn texts(row: &PgRow) -> TextRow {
    let cell = |at: usize| {
        let value = row.try_get_raw(at).ok().filter(|value| !value.is_null())?;
        let bytes = value.as_bytes().ok()?;
        Some(String::from_utf8_lossy(bytes).into_owned())
    };
    (0..row.len()).map(cell).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn statements_of_one_transaction_count_once() {
        let mut open = false;
        let mut begun = |sql: &str| {
            let begins = !open;
            open = leaves_open(sql, open);
            begins
        };
        let set = [
            ("SELECT 1", true),
            ("BEGIN; SAVEPOINT sterna_set; DELETE FROM t", true),
            ("ROLLBACK TO SAVEPOINT sterna_set", false),
            ("COMMIT", false),
            ("BEGIN", true),
            ("INSERT INTO t VALUES ('COMMIT')", false),
            ("PREPARE TRANSACTION 'x'", false),
            ("COMMIT PREPARED 'x'", true),
            ("SELECT 1", true),
        ];
        for (sql, begins) in set {
            assert_eq!(begun(sql), begins, "{sql}");
        }
        assert!(sets_savepoint(set[1].0) && !sets_savepoint(set[2].0));
    }
}
