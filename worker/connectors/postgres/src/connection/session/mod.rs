//! SQL sessions with fixed settings and a timeout on every response. Every setting that affects the
//! meaning of a statement or the format of a value is set explicitly.
//!
//! A session that is dropped after successful work returns to the pool. After an error, or in the
//! middle of a statement or transaction, it is closed instead.

mod endpoint;
pub(crate) mod instance_identity;
pub(crate) mod pooler_detection;
mod setup;
mod time_zone;

use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use common::base::limits;
use connector_base::shared::connection::lazy_timeout::with_lazy_timeout;
use connector_base::shared::connection::own_statement_counts;
use connector_base::shared::connection::pool::{self, PoolTicket, RecentSetup};
use connector_base::shared::connection::query_batch::BatchSession;
use connector_base::shared::lock_yield::SessionWatch;
use connector_base::shared::recovery::StatementOutput;
use connector_base::shared::recovery::metadata_tables::MetadataTables;
use connector_base::{Error, Role};
use futures::stream::BoxStream;
use futures::{StreamExt, TryStreamExt};
use sqlx::postgres::{PgConnection, PgRow};
use sqlx::{AssertSqlSafe, Either, Row, ValueRef};
use tokio::time::timeout;

pub(crate) use self::endpoint::PgEndpoint;
use super::quote::{ident, quote_literal};
pub(crate) use super::session_settings::PgPurpose;
use super::startup::DriverConnection;
use super::version::query_rewrite::adapt_statements;
use super::version::{Feature, ServerVersion};
use crate::error::{CopyInError, PgError, classify, is_unavailable};

/// A result row of text values, with `None` for NULL.
pub(crate) type TextRow = Vec<Option<String>>;

/// Properties of the server and backend, read when a session is opened.
#[derive(Clone, Debug, Default)]
pub(crate) struct PgServerInfo {
    pub version: String,
    pub version_num: ServerVersion,
    pub server_encoding: String,
    /// True if the server is a standby.
    pub in_recovery: bool,
    pub max_prepared_transactions: u32,
    /// The backend's process ID. Together with its start time (microseconds since 1970), it
    /// identifies the session uniquely.
    pub pid: u64,
    pub started_us: u64,
    /// True if the database has user-defined functions written in SQL.
    pub has_sql_functions: bool,
    /// True if the session can write, and the database has an enabled event trigger outside extensions.
    pub has_event_triggers: bool,
    /// The `TimeZone` with which the session started.
    pub time_zone: String,
}

impl PgServerInfo {
    pub(crate) fn has(&self, feature: Feature) -> bool {
        self.version_num.has(feature)
    }
}

/// A configured connection to PostgreSQL, with a timeout on every statement.
pub(crate) struct PgSession {
    /// The connection, or `None` if it is closed or lent to a COPY.
    conn: Option<DriverConnection>,
    name: String,
    role: Role,
    /// True while a statement is running or after one was interrupted. No other statement can be
    /// sent in this state.
    busy: bool,
    in_transaction: bool,
    watch: SessionWatch,
    /// The permission to return to the pool, or `None` if the session is closed after use.
    ticket: Option<PoolTicket>,
    /// True if recovery may terminate this session because of unfinished work. Such a session is
    /// not returned to the pool.
    pub may_be_killed: bool,
    /// True if the session may hold advisory locks or unflushed write statistics.
    needs_cleanup: bool,
    /// True after [`PgSession::use_database_zone`], unless that zone is UTC.
    is_in_local_zone: bool,
    /// The last setup, if it was for reading and no statement has changed the session since.
    read_setup: Option<RecentSetup>,
    /// The result of the last search for the metadata tables.
    pub metadata: Option<MetadataTables>,
    /// Maximum time to wait for more data while reading rows.
    pub read_deadline_ms: u64,
    pub server: PgServerInfo,
}

#[async_trait]
impl BatchSession for PgSession {
    type Error = PgError;

    async fn run_queries(&mut self, queries: &[String]) -> Result<Vec<StatementOutput>, PgError> {
        if self.is_in_local_zone {
            return self.run_queries_in_utc(queries).await;
        }
        self.run_statements(queries, limits::CATALOG_DEADLINE_MS)
            .await
    }

    fn is_usable(&self) -> bool {
        self.is_alive()
    }
}

impl PgSession {
    fn new(conn: DriverConnection, name: String, role: Role) -> PgSession {
        let server = PgServerInfo {
            version_num: conn.version,
            ..PgServerInfo::default()
        };
        PgSession {
            conn: Some(conn),
            name,
            role,
            busy: false,
            read_deadline_ms: limits::TRANSFER_DEADLINE_MS,
            in_transaction: false,
            watch: SessionWatch::default(),
            ticket: None,
            may_be_killed: false,
            needs_cleanup: false,
            is_in_local_zone: false,
            read_setup: None,
            metadata: None,
            server,
        }
    }

    /// Prevents other jobs from reusing this session. Called before the session is recorded in a
    /// fence row, because the next owner of that row terminates it.
    pub(crate) fn restrict_to_job(&mut self) {
        self.ticket.take_if(|ticket| ticket.reservation.is_none());
    }

    /// Returns the metadata tables that this connection has already located for its job.
    pub(crate) fn cached_metadata(&self) -> Option<MetadataTables> {
        self.ticket.as_ref()?.reservation.as_ref()?;
        self.metadata.clone()
    }

    /// Sets `search_path` to `schemas`, which are searched after `pg_catalog`.
    pub(crate) async fn set_search_path(&mut self, schemas: &[&str]) -> Result<(), PgError> {
        let path: Vec<String> = schemas.iter().map(|schema| ident(schema)).collect();
        let sql = format!(
            "SELECT pg_catalog.set_config('search_path', {}, false)",
            quote_literal(&path.join(", "))
        );
        self.run(&sql).await?;
        Ok(())
    }

    /// Runs a statement with the default timeout, and returns the number of affected rows.
    pub(crate) async fn run(&mut self, sql: &str) -> Result<u64, PgError> {
        self.run_within(sql, limits::STATEMENT_DEADLINE_MS).await
    }

    /// Runs a statement and returns the number of affected rows. A timeout closes the session.
    pub(crate) async fn run_within(&mut self, sql: &str, deadline_ms: u64) -> Result<u64, PgError> {
        let sql = &*adapt_statements(sql, self.server.version_num);
        self.track_transaction(sql);
        let conn = self.begin_statement()?;
        let deadline = Duration::from_millis(deadline_ms);
        let ran = timeout(deadline, trusted_sql(sql).execute(conn)).await;
        Ok(self.finish_statement(ran, sql)?.rows_affected())
    }

    /// Runs statements in one round trip, up to the first error, and returns one output for each. An
    /// element may hold several statements if none of them ends a transaction.
    pub(crate) async fn run_statements(
        &mut self,
        statements: &[String],
        deadline_ms: u64,
    ) -> Result<Vec<StatementOutput>, PgError> {
        let parts = Vec::from_iter(statements.iter().map(String::as_str));
        self.run_joined(&parts, &parts.join("; "), deadline_ms)
            .await
    }

    /// Like [`PgSession::run_statements`], for `statements` that are already joined into `sql`.
    pub(crate) async fn run_joined(
        &mut self,
        statements: &[&str],
        sql: &str,
        deadline_ms: u64,
    ) -> Result<Vec<StatementOutput>, PgError> {
        let sql = adapt_statements(sql, self.server.version_num);
        let was_open = self.in_transaction;
        self.track_transaction(&sql);
        let track = |open, statement: &&str| leaves_transaction_open(statement, open);
        self.in_transaction = statements.iter().fold(was_open, track);
        if was_open
            && statements
                .split_last()
                .is_some_and(|(_, first)| !first.iter().fold(true, track))
        {
            // The statements after the end of the transaction form another one.
            own_statement_counts::record_statement(&self.name);
        }
        let results = trusted_sql(&sql).fetch_many(self.begin_statement()?);
        let ran = timeout(
            Duration::from_millis(deadline_ms),
            results.try_collect::<Vec<_>>(),
        )
        .await;
        let (mut outputs, mut rows) = (Vec::new(), Vec::new());
        for result in self.finish_statement(ran, &sql)? {
            match result {
                Either::Right(row) => rows.push(to_text_row(&row)),
                Either::Left(done) => outputs.push(StatementOutput {
                    affected: done.rows_affected(),
                    rows: std::mem::take(&mut rows),
                }),
            }
        }
        self.needs_cleanup &= !sql.ends_with(self.cleanup_sql());
        Ok(outputs)
    }

    /// Runs a query with a small result under the default timeout, and returns all rows as text.
    pub(crate) async fn rows(&mut self, sql: &str) -> Result<Vec<TextRow>, PgError> {
        self.rows_within(sql, limits::STATEMENT_DEADLINE_MS).await
    }

    /// Runs a query with a small result under the given timeout, and returns all rows as text.
    pub(crate) async fn rows_within(
        &mut self,
        sql: &str,
        deadline_ms: u64,
    ) -> Result<Vec<TextRow>, PgError> {
        let sql = &*self.query_in_utc(adapt_statements(sql, self.server.version_num));
        self.track_transaction(sql);
        let conn = self.begin_statement()?;
        let deadline = Duration::from_millis(deadline_ms);
        let rows = timeout(deadline, trusted_sql(sql).fetch_all(conn)).await;
        let rows: Vec<PgRow> = self.finish_statement(rows, sql)?;
        Ok(rows.iter().map(to_text_row).collect())
    }

    /// Runs a query and returns its first row.
    pub(crate) async fn row(&mut self, sql: &str) -> Result<Option<TextRow>, PgError> {
        Ok(self.rows(sql).await?.into_iter().next())
    }

    /// Runs a query and returns the first column of its first row, or `None` for NULL or an empty
    /// result.
    pub(crate) async fn scalar(&mut self, sql: &str) -> Result<Option<String>, PgError> {
        let row = self.row(sql).await?;
        Ok(row.and_then(|row| row.into_iter().next().flatten()))
    }

    /// Like [`PgSession::scalar`], but also returns `None` if the server does not offer a function
    /// or view of the query. That would abort a transaction, so none may be open.
    pub(crate) async fn scalar_if_available(
        &mut self,
        sql: &str,
    ) -> Result<Option<String>, PgError> {
        match self.scalar(sql).await {
            Err(failed) if is_unavailable(&failed.error) => Ok(None),
            result => result,
        }
    }

    /// Returns the cluster's system identifier, if the role can read it with SQL.
    pub(crate) async fn system_identifier(&mut self) -> Result<Option<String>, PgError> {
        let sql = "SELECT system_identifier::text FROM pg_catalog.pg_control_system()";
        self.scalar_if_available(sql).await
    }

    /// Takes the connection out of the session for a COPY FROM STDIN.
    /// [`PgSession::restore_connection`] returns it.
    pub(crate) fn take_connection(&mut self) -> Result<DriverConnection, PgError> {
        self.track_transaction("COPY");
        self.begin_statement()?;
        self.busy = false;
        self.conn
            .take()
            .ok_or_else(|| PgError::unreachable(self.name.clone()))
    }

    /// Returns the result of a COPY and puts its connection back, unless the error made the
    /// connection unusable.
    pub(crate) fn restore_connection<T>(
        &mut self,
        (conn, ended): (DriverConnection, Result<T, CopyInError>),
    ) -> Result<T, Error> {
        let failed = match ended {
            Ok(value) => {
                self.conn = Some(conn);
                return Ok(value);
            }
            Err(CopyInError::Encoding(error)) => return Err(error),
            Err(CopyInError::Driver(error)) => classify(&error, &self.name, self.role),
        };
        self.ticket = None;
        if !failed.is_fatal() {
            self.conn = Some(conn);
        }
        Err(failed.into())
    }

    /// Returns a timeout error for the operation `what`.
    pub(crate) fn timeout_error(&self, what: &str) -> Error {
        PgError::timed_out(&self.name, what).into()
    }

    /// Starts COPY TO STDOUT and returns its raw output. The session cannot run other statements
    /// until the output has been read to its end.
    pub(crate) async fn copy_out(&mut self, sql: &str) -> Result<CopyOutStream<'_>, PgError> {
        self.track_transaction(sql);
        let (name, role) = (self.name.clone(), self.role);
        let deadline = Duration::from_millis(self.read_deadline_ms);
        self.begin_statement()?;
        let Some(conn) = self.conn.as_mut() else {
            return Err(PgError::unreachable(name));
        };
        match timeout(deadline, conn.copy_out_raw(sql)).await {
            Err(_) => Err(PgError::timed_out(&name, "COPY TO STDOUT")),
            Ok(Err(error)) => Err(classify(&error, &name, role)),
            Ok(Ok(stream)) => Ok(CopyOutStream {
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
    fn track_transaction(&mut self, sql: &str) {
        if !self.in_transaction {
            own_statement_counts::record_statement(&self.name);
        }
        if sql.starts_with("BEGIN") {
            // A DDL script chains several transactions.
            let chained = sql.matches("\nCOMMIT; BEGIN");
            chained.for_each(|_| own_statement_counts::record_statement(&self.name));
        }
        if sets_savepoint(sql) {
            own_statement_counts::record_savepoint(&self.name);
        }
        self.read_setup
            .take_if(|_| pool::changes_session(sql) || sql.contains("BEGIN"));
        // Load sessions always need cleanup. Other sessions write no rows, except to delete them.
        self.needs_cleanup =
            self.needs_cleanup || sql.contains("_advisory_lock") || sql.contains("DELETE FROM");
        self.in_transaction = leaves_transaction_open(sql, self.in_transaction);
    }

    pub(crate) fn is_in_transaction(&self) -> bool {
        self.in_transaction
    }

    /// Returns whether the session can run another statement, which is false after a disconnect or
    /// an interrupted statement.
    pub(crate) fn is_alive(&self) -> bool {
        self.conn.is_some() && !self.busy
    }

    /// Returns the connection and marks it busy until [`PgSession::finish_statement`] is called or a COPY
    /// ends.
    fn begin_statement(&mut self) -> Result<&mut PgConnection, PgError> {
        if self.busy {
            self.close();
        }
        match &mut self.conn {
            Some(conn) => {
                self.busy = true;
                self.watch.set_active();
                Ok(conn)
            }
            None => {
                let what = format!("{}: the connection is closed", self.name);
                Err(PgError::unreachable(what))
            }
        }
    }

    /// Classifies a statement's result. Closes the session on any failure other than an ordinary
    /// server error.
    fn finish_statement<T>(
        &mut self,
        answer: Result<sqlx::Result<T>, tokio::time::error::Elapsed>,
        what: &str,
    ) -> Result<T, PgError> {
        if !self.in_transaction {
            self.watch.set_idle();
        }
        let failed = match answer {
            Ok(Ok(value)) => {
                self.busy = false;
                return Ok(value);
            }
            Ok(Err(error)) => classify(&error, &self.name, self.role),
            Err(_) => {
                let what: String = what.chars().take(60).collect();
                PgError::timed_out(&self.name, &what)
            }
        };
        // A partition's session is pooled only after its commit, which shows that the error was harmless.
        self.ticket.take_if(|_| !self.may_be_killed);
        if failed.is_fatal() {
            self.close()
        } else {
            self.busy = false
        }
        Err(failed)
    }

    /// Closes the socket immediately, even if a statement is running.
    pub(crate) fn close(&mut self) {
        // Dropping the driver's connection neither sends nor waits for anything.
        self.conn = None;
    }
}

/// Returns whether a transaction is open after `sql`, given whether one `was_open` open before.
/// Recognizes only the statement forms that Sterna generates.
fn leaves_transaction_open(sql: &str, was_open: bool) -> bool {
    let closes = sql.ends_with("COMMIT") || sql.ends_with("ROLLBACK");
    let begins = sql.starts_with("BEGIN") || sql.ends_with("; BEGIN");
    (was_open || begins) && !closes && !sql.starts_with("PREPARE TRANSACTION")
}

fn sets_savepoint(sql: &str) -> bool {
    let sql = sql.strip_prefix("BEGIN; ").unwrap_or(sql);
    // The CDC applier releases a savepoint only to set the next one.
    sql.starts_with("SAVEPOINT") || sql.starts_with("RELEASE SAVEPOINT")
}

/// Marks a string as safe SQL for the driver. This is the only place that does so; callers must
/// have quoted all names and values.
fn trusted_sql(sql: &str) -> sqlx::RawSql {
    sqlx::raw_sql(AssertSqlSafe(sql))
}

/// The output stream of [`PgSession::copy_out`].
pub(crate) struct CopyOutStream<'a> {
    stream: BoxStream<'a, sqlx::Result<Bytes>>,
    busy: &'a mut bool,
    deadline: Duration,
    name: String,
    role: Role,
}

impl CopyOutStream<'_> {
    /// Returns the next chunk of data, or `None` at the end, after which the session is usable
    /// again.
    pub(crate) async fn next(&mut self) -> Result<Option<Bytes>, PgError> {
        match with_lazy_timeout(self.deadline, self.stream.next()).await {
            Err(_) => Err(PgError::timed_out(&self.name, "COPY TO STDOUT")),
            Ok(Some(Ok(chunk))) => Ok(Some(chunk)),
            Ok(Some(Err(error))) => Err(classify(&error, &self.name, self.role)),
            Ok(None) => {
                *self.busy = false;
                Ok(None)
            }
        }
    }
}

fn to_text_row(row: &PgRow) -> TextRow {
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
        let mut starts_transaction = |sql: &str| {
            let begins = !open;
            open = leaves_transaction_open(sql, open);
            begins
        };
        let cases = [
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
        for (sql, begins) in cases {
            assert_eq!(starts_transaction(sql), begins, "{sql}");
        }
        assert!(sets_savepoint(cases[1].0) && !sets_savepoint(cases[2].0));
    }
}
