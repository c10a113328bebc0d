//! A connection with every setting pinned that could change what a statement means or how a value
//! is printed, and a deadline on every answer. One that stopped in the middle of anything is closed
//! hard; one whose work went well [rests](resting) when it is dropped.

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

/// A row of a short answer: each cell's text, None = NULL.
pub type TextRow = Vec<Option<String>>;

/// The schemas that extensions are in.
const EXTENSIONS: &str = "SELECT DISTINCT n.nspname::text FROM pg_catalog.pg_extension x JOIN \
    pg_catalog.pg_namespace n ON n.oid = x.extnamespace WHERE n.nspname <> 'pg_catalog' ORDER BY 1";

/// What the server says about itself.
#[derive(Clone, Debug, Default)]
pub struct ServerFacts {
    pub version: String,
    /// 150020 for 15.20.
    pub version_num: u32,
    pub server_encoding: String,
    /// A standby.
    pub in_recovery: bool,
    pub max_prepared_transactions: u32,
    /// Process id of this session, and when it began (microseconds since 1970): together they
    /// name a session for ever.
    pub pid: u64,
    pub started: u64,
    /// The database has functions of its own in SQL.
    pub sql_functions: bool,
}

/// See the module.
pub struct Session {
    /// None once it broke.
    conn: Option<Connection>,
    name: String,
    role: Role,
    /// A statement is under way, or was cut off: nothing else can be sent.
    busy: bool,
    in_transaction: bool,
    /// None = it is closed after this use.
    ticket: Option<Ticket>,
    /// Somebody may come to end it, for work that it has left undone: it is closed after this use.
    pub is_sought: bool,
    /// How long the server may be silent while rows are read.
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

    /// A fence is about to name it, and whoever comes next there ends it: it does no other job's work from now on.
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
            // A server that can't notice it at once notices it at the next write.
            let _ = self
                .run("SET client_connection_check_interval = 5000")
                .await;
        }
        match purpose {
            Duty::Define => self.search_path(&[schema]).await?,
            Duty::Load => {
                // Operators of an extension's types are where the extension is.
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
        // The view pg_stat_activity would cost each new session more than all the rest.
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

    /// Where unqualified names are looked up, after `pg_catalog`.
    pub async fn search_path(&mut self, schemas: &[&str]) -> Result<(), Failed> {
        let path: Vec<String> = schemas.iter().map(|schema| ident(schema)).collect();
        let sql = format!(
            "SELECT pg_catalog.set_config('search_path', {}, false)",
            text(&path.join(", "))
        );
        self.run(&sql).await?;
        Ok(())
    }

    /// A statement that gives no rows and should be quick. Returns the rows it affected.
    pub async fn run(&mut self, sql: &str) -> Result<u64, Failed> {
        self.run_within(sql, limits::STATEMENT_DEADLINE_MS).await
    }

    /// A statement that gives no rows. After a late answer the session is gone.
    pub async fn run_within(&mut self, sql: &str, deadline_ms: u64) -> Result<u64, Failed> {
        self.count(sql);
        let conn = self.conn()?;
        let deadline = Duration::from_millis(deadline_ms);
        let ran = timeout(deadline, vouched(sql).execute(conn)).await;
        Ok(self.answered(ran, sql)?.rows_affected())
    }

    /// Several statements in one go; the rows each of them affected. The first that fails ends them.
    pub async fn run_all(&mut self, sql: &str, deadline_ms: u64) -> Result<Vec<u64>, Failed> {
        self.count(sql);
        let conn = self.conn()?;
        let each = vouched(sql).execute_many(conn);
        let each = each.map(|done| done.map(|done| done.rows_affected()));
        let ran = timeout(Duration::from_millis(deadline_ms), each.try_collect()).await;
        self.answered(ran, sql)
    }

    /// All rows of a short answer as text.
    pub async fn rows(&mut self, sql: &str) -> Result<Vec<TextRow>, Failed> {
        self.rows_within(sql, limits::STATEMENT_DEADLINE_MS).await
    }

    /// All rows of a short answer that may take its time.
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

    /// The first row of a short answer.
    pub async fn row(&mut self, sql: &str) -> Result<Option<TextRow>, Failed> {
        Ok(self.rows(sql).await?.into_iter().next())
    }

    /// The first cell of a short answer.
    pub async fn cell(&mut self, sql: &str) -> Result<Option<String>, Failed> {
        let row = self.row(sql).await?;
        Ok(row.and_then(|row| row.into_iter().next().flatten()))
    }

    /// The connection, for a statement that keeps it until [`Session::regain`].
    pub fn lend(&mut self) -> Result<Connection, Failed> {
        self.count("COPY");
        self.conn()?;
        self.busy = false;
        self.conn
            .take()
            .ok_or_else(|| Failed::unreachable(self.name.clone()))
    }

    /// Takes the connection back, unless what happened has ended it.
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

    /// The error of an answer that didn't come.
    pub fn late(&self, what: &str) -> Error {
        Failed::late(&self.name, what).into()
    }

    /// COPY TO STDOUT: bytes as the server sends them. Until their end the session is good for
    /// nothing else.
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

    /// The server counts transactions: a statement is one where none is open.
    fn count(&mut self, sql: &str) {
        if !self.in_transaction {
            own::count(&self.name);
        }
        if sets_savepoint(sql) {
            own::count_savepoint(&self.name);
        }
        self.in_transaction = leaves_open(sql, self.in_transaction);
    }

    /// False once a statement was cut off: nothing can be sent any more.
    pub fn is_alive(&self) -> bool {
        self.conn.is_some() && !self.busy
    }

    /// The connection, busy until [`Session::answered`] or the end of a copy says otherwise.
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

    /// Sorts an answer; anything but the server's own refusal ends the session.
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

    /// Closes the socket at once, whatever is under way on it.
    pub fn close(&mut self) {
        // The driver's own drop sends nothing and waits for nothing.
        self.conn = None;
    }
}

/// Whether a transaction is open after these statements of ours; `was`: before them.
fn leaves_open(sql: &str, was: bool) -> bool {
    let ends = sql.ends_with("COMMIT") || sql.ends_with("ROLLBACK");
    (was || sql.starts_with("BEGIN")) && !ends && !sql.starts_with("PREPARE TRANSACTION")
}

fn sets_savepoint(sql: &str) -> bool {
    let sql = sql.strip_prefix("BEGIN; ").unwrap_or(sql);
    sql.starts_with("SAVEPOINT")
}

/// The one place that says that a text is SQL: names and values in it went through `quote`.
fn vouched(sql: &str) -> sqlx::RawSql {
    sqlx::raw_sql(AssertSqlSafe(sql))
}

/// See [`Session::copy_out`].
pub struct Pieces<'a> {
    stream: BoxStream<'a, sqlx::Result<Bytes>>,
    busy: &'a mut bool,
    deadline: Duration,
    name: String,
    role: Role,
}

impl Pieces<'_> {
    /// None = the end, and the session is free again.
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
