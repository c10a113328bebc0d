//! SQL sessions with fixed settings and timeouts.
//!
//! Every variable that could change the meaning of a statement is set explicitly; optional ones are
//! skipped if the server or account does not support them. On Galera, a session waits for other
//! nodes' commits before reading. A session returns to the pool unless it had an error, took a lock
//! or is in a transaction. An interrupted session is closed immediately.

pub(crate) mod database_selection;
pub(crate) mod host_state;
pub(crate) mod instance_identity;
mod setup;
mod sql_session;
mod url_parser;

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use async_trait::async_trait;
use common::base::error_code::{Code, ErrorClass, Failure};
use common::base::limits;
use common::spec::group::DatabaseSelection;
use connector_base::shared::connection::host_list::HostList;
use connector_base::shared::connection::own_statement_counts;
use connector_base::shared::connection::pool::{self, ConnectionPool, PoolTicket, RecentSetup};
use connector_base::shared::connection::query_batch::BatchSession;
use connector_base::shared::lock_yield::SessionWatch;
use connector_base::shared::recovery::StatementOutput;
use connector_base::shared::recovery::metadata_tables::MetadataTables;
use connector_base::{Error, Role};
use futures::FutureExt;
use mysql_async::consts::StatusFlags;
use mysql_async::prelude::Queryable;
use mysql_async::{Conn, Params, Statement, Value};
use tokio::time::{sleep, timeout};

pub(crate) use self::setup::{Connect, apply_settings};
pub(crate) use self::sql_session::SqlSession;
use super::handshake::MysqlConnectOptions;
use super::quote::sql_to_utf8;
use super::table_tracking::watch_statement;
use crate::error::{CANNOT_CONVERT_STRING, MysqlError, classify};

/// The strict `sql_mode` of Sterna's sessions. It allows zero and invalid dates, and preserves 0 in
/// `AUTO_INCREMENT` columns, so that source values can be copied unchanged.
pub(crate) const SQL_MODE: &str = "STRICT_ALL_TABLES,NO_AUTO_VALUE_ON_ZERO,ALLOW_INVALID_DATES,\
                            NO_ENGINE_SUBSTITUTION,ERROR_FOR_DIVISION_BY_ZERO";
/// The non-strict variant of [`SQL_MODE`], which stores invalid values with a warning. Loads that
/// use it must check the warnings.
pub(crate) const SQL_MODE_LAX: &str =
    "NO_AUTO_VALUE_ON_ZERO,ALLOW_INVALID_DATES,NO_ENGINE_SUBSTITUTION";

/// Initial delay before listing transactions again. InnoDB refreshes the list only after it has
/// been unread for 0.1 s.
const LIST_RETRY_DELAY: Duration = Duration::from_millis(130);

/// A result row as text, with `None` for NULL.
pub(crate) type TextRow = Vec<Option<String>>;

fn value_to_text(value: Option<Value>) -> Option<String> {
    match value {
        Some(Value::Bytes(bytes)) => Some(sql_to_utf8(bytes)),
        _ => None,
    }
}

/// The connection settings of an endpoint. It holds the password and therefore does not implement
/// `Debug`.
#[derive(Clone)]
pub struct MysqlHost {
    pub options: HostList<MysqlConnectOptions>,
    /// The database named in the URL.
    pub database: String,
    /// The databases that serve as the job's schemas. `database` then only holds Sterna's tables.
    pub(crate) selection: Option<DatabaseSelection>,
    /// `user@host:port/database` with every listed host, for messages.
    pub name: String,
    /// Whether the URL has `local-infile=off`, which forces loading with literal `INSERT`
    /// statements.
    pub no_infile: bool,
    pub pool: ConnectionPool,
    /// The server that every connection must reach. None outside a job.
    pub instance: Option<connector_base::InstancePin>,
}

/// The purpose of a session, which determines its settings.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SessionUse {
    /// Reading rows, the catalog or the binlog position.
    Read,
    /// Writing rows and metadata tables, and resolving prepared transactions.
    Load,
    /// Running DDL statements.
    Ddl,
}

/// The affected row count and warning count of a statement.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct StatementOutcome {
    /// Rows matched or inserted.
    pub affected: u64,
    pub warnings: u16,
}

impl StatementOutcome {
    /// Returns the outcome of the connection's last statement.
    fn from_conn(conn: &Conn) -> StatementOutcome {
        StatementOutcome {
            affected: conn.affected_rows(),
            warnings: conn.get_warnings(),
        }
    }
}

/// Server and connection properties that are read when a session opens.
#[derive(Clone, Debug, Default)]
pub struct MysqlServerInfo {
    pub version: String,
    pub mariadb: bool,
    pub local_infile: bool,
    pub max_allowed_packet: usize,
    pub connection_id: u64,
    /// Whether the server is a Galera cluster node.
    pub galera: bool,
}

impl MysqlServerInfo {
    /// Returns whether INSERT can name its new row. MySQL 8.0.19 added that to replace `VALUES()`.
    pub(crate) fn has_row_aliases(&self) -> bool {
        let numbers = self
            .version
            .split(['.', '-'])
            .map_while(|part| part.parse::<u32>().ok());
        !self.mariadb && numbers.ge([8, 0, 19])
    }

    /// Returns whether the server predates the data dictionary and dynamic privileges of MySQL 8.0.
    pub(crate) fn is_mysql_57(&self) -> bool {
        !self.mariadb && self.version.starts_with("5.")
    }
}

/// A driver connection with fixed session settings and a timeout on every statement.
pub struct MysqlSession {
    /// The driver connection, or `None` after a timeout or fatal error.
    conn: Option<Conn>,
    /// The endpoint that opened the session. `None` in the pool, which the endpoint owns.
    host: Option<Box<MysqlHost>>,
    name: String,
    role: Role,
    /// Whether a driver call is running or was interrupted.
    is_busy: bool,
    pub(crate) watch: SessionWatch,
    pub info: MysqlServerInfo,
    /// The permission to return to the pool, or `None` if the session is closed after use.
    ticket: Option<PoolTicket>,
    /// Whether the session's state may differ from that of a new session for reading.
    is_modified: bool,
    /// The last setup, if it was for reading and no statement has changed the session since.
    read_setup: Option<RecentSetup>,
    /// True once the server has shown that it supports bulk execution.
    pub supports_bulk: bool,
    /// True if recovery may terminate this session because of unfinished work. Such a session is
    /// not returned to the pool.
    pub may_be_killed: bool,
    /// The result of the last successful search for the metadata tables.
    pub metadata: Option<MetadataTables>,
    /// The server's start time as recorded in fence rows, once it has been read.
    pub server_start: Option<u64>,
    /// All global variables, if `cache_global_variables` has read them. They are not pooled.
    pub global_variables: Option<BTreeMap<String, String>>,
}

#[async_trait]
impl BatchSession for MysqlSession {
    type Error = MysqlError;

    async fn run_queries(
        &mut self,
        queries: &[String],
    ) -> Result<Vec<StatementOutput>, MysqlError> {
        self.run_statements(queries, limits::STATEMENT_DEADLINE_MS)
            .await
    }

    fn is_usable(&self) -> bool {
        self.is_alive()
    }
}

#[async_trait]
impl SqlSession for MysqlSession {
    fn host(&self) -> &MysqlHost {
        MysqlSession::host(self)
    }

    fn info(&self) -> &MysqlServerInfo {
        &self.info
    }

    async fn query_with_timeout(
        &mut self,
        sql: &str,
        deadline_ms: u64,
    ) -> Result<Vec<TextRow>, MysqlError> {
        MysqlSession::query_with_timeout(self, sql, deadline_ms).await
    }

    async fn collect_outputs(
        &mut self,
        statements: &[String],
        deadline_ms: u64,
        outputs: &mut Vec<StatementOutput>,
    ) -> Result<(), MysqlError> {
        if statements.is_empty() {
            return Ok(());
        }
        let (sql, name) = (statements.join("; "), self.name.clone());
        self.track_state(&sql);
        let conn = self.conn()?;
        let ran = timeout(Duration::from_millis(deadline_ms), async {
            own_statement_counts::record_statement(&name);
            let mut result = conn.query_iter(sql.as_str()).await?;
            for at in 0..statements.len() {
                if at > 0 {
                    own_statement_counts::record_statement(&name);
                }
                let (affected, mut rows) = (result.affected_rows(), Vec::new());
                while let Some(row) = result.next().await? {
                    rows.push(row.unwrap_raw().into_iter().map(value_to_text).collect());
                }
                outputs.push(StatementOutput { affected, rows });
            }
            result.drop_result().await
        })
        .await;
        self.handle_result(ran, &sql)
    }
}

impl MysqlSession {
    /// Returns the endpoint, for work that needs a second connection.
    pub(crate) fn host(&self) -> &MysqlHost {
        self.host
            .as_ref()
            .expect("every session is set up before it is used")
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

    /// Notes the effects of `sql` on the locks and the reuse of this session.
    fn track_state(&mut self, sql: &str) {
        watch_statement(&self.watch, sql);
        self.is_modified = self.is_modified || pool::changes_session(sql);
        self.ticket
            .take_if(|_| sql.contains("GET_LOCK(") || sql.contains("LOCK TABLES"));
    }

    /// Runs a statement that returns no rows, with the default timeout.
    pub async fn run(&mut self, sql: &str) -> Result<StatementOutcome, MysqlError> {
        self.run_with_timeout(sql, limits::STATEMENT_DEADLINE_MS)
            .await
    }

    /// Runs a statement that returns no rows. A timeout closes the session.
    pub(crate) async fn run_with_timeout(
        &mut self,
        sql: &str,
        deadline_ms: u64,
    ) -> Result<StatementOutcome, MysqlError> {
        self.run_bytes(sql.as_bytes(), sql, deadline_ms).await
    }

    /// Runs a statement that may contain raw binary values. `named` is the text that identifies it
    /// in a timeout error.
    pub(crate) async fn run_bytes(
        &mut self,
        sql: &[u8],
        named: &str,
        deadline_ms: u64,
    ) -> Result<StatementOutcome, MysqlError> {
        own_statement_counts::record_statement(&self.name);
        self.track_state(named);
        let conn = self.conn()?;
        let ran = timeout(Duration::from_millis(deadline_ms), conn.query_drop(sql)).await;
        let done = StatementOutcome::from_conn(conn);
        self.handle_result(ran, named)?;
        Ok(done)
    }

    /// Runs several statements that return no rows in one round trip, stopping at the first error.
    pub async fn run_all(
        &mut self,
        sql: &str,
        deadline_ms: u64,
    ) -> Result<Vec<StatementOutcome>, MysqlError> {
        self.track_state(sql);
        let name = self.name.clone();
        let conn = self.conn()?;
        let ran = timeout(Duration::from_millis(deadline_ms), async {
            // The server counts each statement separately in `Questions`.
            own_statement_counts::record_statement(&name);
            let mut result = conn.query_iter(sql).await?;
            let mut all = Vec::new();
            loop {
                all.push(StatementOutcome {
                    affected: result.affected_rows(),
                    warnings: result.warnings(),
                });
                if result.is_empty() {
                    result.drop_result().await?;
                    return Ok(all);
                }
                own_statement_counts::record_statement(&name);
                result.next().await?;
            }
        })
        .await;
        self.handle_result(ran, sql)
    }

    /// Runs a query and passes the values of each row to `visit`.
    pub async fn for_each_row(
        &mut self,
        sql: &str,
        deadline_ms: u64,
        mut visit: impl FnMut(Vec<Value>) + Send,
    ) -> Result<(), MysqlError> {
        own_statement_counts::record_statement(&self.name);
        self.track_state(sql);
        let conn = self.conn()?;
        let rows = conn.query_fold(sql, (), |(), row: mysql_async::Row| {
            visit(mysql_async::Row::unwrap(row))
        });
        let ran = timeout(Duration::from_millis(deadline_ms), rows).await;
        self.handle_result(ran, sql)
    }

    /// Runs a query with a small result and returns all rows as text.
    pub(crate) async fn query_rows(&mut self, sql: &str) -> Result<Vec<TextRow>, MysqlError> {
        self.query_with_timeout(sql, limits::STATEMENT_DEADLINE_MS)
            .await
    }

    /// Runs a query with the given timeout and returns all rows as text.
    ///
    /// MySQL 9.7 fails to list sessions or transactions while any running statement contains a
    /// character outside utf8mb3, such as an emoji. Such queries are retried until the timeout.
    pub(crate) async fn query_with_timeout(
        &mut self,
        sql: &str,
        deadline_ms: u64,
    ) -> Result<Vec<TextRow>, MysqlError> {
        let deadline = Instant::now() + Duration::from_millis(deadline_ms);
        let mut wait = LIST_RETRY_DELAY;
        loop {
            let result = self.rows_once(sql, deadline_ms).await;
            match result {
                Err(failed)
                    if failed.number == CANNOT_CONVERT_STRING && reads_session_list(sql) =>
                {
                    if Instant::now() + wait > deadline {
                        return Err(session_list_error(failed));
                    }
                    sleep(wait).await;
                    wait = (wait * 2).min(Duration::from_secs(1));
                }
                result => return result,
            }
        }
    }

    async fn rows_once(&mut self, sql: &str, deadline_ms: u64) -> Result<Vec<TextRow>, MysqlError> {
        let rows = self.raw_rows(sql, deadline_ms).await?;
        Ok(rows
            .into_iter()
            .map(|row| row.unwrap_raw().into_iter().map(value_to_text).collect())
            .collect())
    }

    async fn raw_rows(
        &mut self,
        sql: &str,
        deadline_ms: u64,
    ) -> Result<Vec<mysql_async::Row>, MysqlError> {
        own_statement_counts::record_statement(&self.name);
        self.track_state(sql);
        let conn = self.conn()?;
        let deadline = Duration::from_millis(deadline_ms);
        let rows = timeout(deadline, conn.query(sql)).await;
        self.handle_result(rows, sql)
    }

    /// Runs a query and returns the values of the first column that has one of `names`. Column
    /// positions in `SHOW` output vary between versions.
    pub async fn query_column(
        &mut self,
        sql: &str,
        names: &[&str],
    ) -> Result<Vec<Option<String>>, MysqlError> {
        let rows = self.raw_rows(sql, limits::STATEMENT_DEADLINE_MS).await?;
        let cell = |row: mysql_async::Row| {
            let columns = row.columns();
            let named = |column: &mysql_async::Column| names.contains(&&*column.name_str());
            let index = columns.iter().position(named)?;
            row.unwrap_raw()
                .into_iter()
                .nth(index)
                .and_then(value_to_text)
        };
        Ok(rows.into_iter().map(cell).collect())
    }

    /// Runs a query and returns its first row.
    pub(crate) async fn query_row(&mut self, sql: &str) -> Result<Option<TextRow>, MysqlError> {
        SqlSession::query_row(self, sql).await
    }

    /// Runs a query and returns the first value of its first row.
    pub(crate) async fn query_value(&mut self, sql: &str) -> Result<Option<String>, MysqlError> {
        SqlSession::query_value(self, sql).await
    }

    /// Sets the input for the next `LOAD DATA LOCAL` on this session.
    pub(crate) fn set_infile(&mut self, data: mysql_async::InfileData) -> Result<(), MysqlError> {
        // The driver requires a Sync future, and the stream is not Sync.
        let data = std::sync::Mutex::new(Some(data));
        self.conn()?.set_infile_handler(async move {
            let taken = data.lock().ok().and_then(|mut data| data.take());
            taken.ok_or_else(|| {
                mysql_async::Error::from(std::io::Error::other(
                    "the LOAD DATA input was requested twice",
                ))
            })
        });
        Ok(())
    }

    /// Returns whether the last complete result came with warnings.
    pub(crate) fn has_warnings(&self) -> bool {
        self.conn
            .as_ref()
            .is_some_and(|conn| conn.get_warnings() > 0)
    }

    /// Returns false if a timeout or fatal error has closed the session.
    pub(crate) fn is_alive(&self) -> bool {
        self.conn.is_some()
    }

    fn conn(&mut self) -> Result<&mut Conn, MysqlError> {
        self.is_busy = true;
        let name = &self.name;
        self.conn.as_mut().ok_or_else(|| MysqlError {
            number: 0,
            error: Error::transient(
                Code::Unreachable,
                format!("{name}: the connection is closed"),
            ),
        })
    }

    /// Classifies the result of a driver call. Closes the session after a timeout or fatal error.
    fn handle_result<T>(
        &mut self,
        answer: Result<mysql_async::Result<T>, tokio::time::error::Elapsed>,
        what: &str,
    ) -> Result<T, MysqlError> {
        self.is_busy = false;
        match answer {
            Ok(Ok(value)) => {
                if self.is_outside_transaction() {
                    self.watch.set_idle();
                }
                Ok(value)
            }
            Ok(Err(error)) => {
                // A partition's session is pooled only after its commit, which shows that the error was harmless.
                self.ticket.take_if(|_| !self.may_be_killed);
                if error.is_fatal() {
                    self.close();
                }
                Err(classify(&error, &self.name, self.role))
            }
            Err(_) => {
                self.close();
                let what: String = what.chars().take(60).collect();
                Err(MysqlError::timed_out(&self.name, &what))
            }
        }
    }

    fn is_outside_transaction(&self) -> bool {
        let last = self.conn.as_ref().and_then(Conn::last_ok_packet);
        last.is_some_and(|ok| {
            !ok.status_flags()
                .contains(StatusFlags::SERVER_STATUS_IN_TRANS)
        })
    }

    /// Closes the socket immediately, abandoning any statement in progress.
    pub fn close(&mut self) {
        if let Some(mut conn) = self.conn.take() {
            // On drop, the driver would drain a pending result of any size in a background task.
            // Cancelling a driver call marks the connection as broken, which skips that.
            let _ = conn.ping().now_or_never();
        }
    }
}

/// Returns the statements that set every variable that could change the meaning of other
/// statements. Values are explicit, because `SET SESSION x = DEFAULT` restores the global value.
fn session_setup_sql(
    mariadb: bool,
    version: &str,
    purpose: SessionUse,
    isolation: &str,
) -> [String; 3] {
    let settings = match (mariadb, version) {
        // For system_versioning_asof alone, DEFAULT means "now" and not the global value.
        (true, _) => {
            "max_statement_time = 0, max_error_count = 64 \
             /*M!100202 , check_constraint_checks = 1, max_recursive_iterations = 1000 */ \
             /*M!100304 , system_versioning_asof = DEFAULT, idle_transaction_timeout = 0, \
             idle_readonly_transaction_timeout = 0, idle_write_transaction_timeout = 0 */ \
             /*M!100502 , sql_if_exists = 0 */"
        }
        (false, version) if version.starts_with("5.") => "max_execution_time = 0",
        // The dictionary's row estimates may be a day old otherwise.
        (false, _) => "max_execution_time = 0, information_schema_stats_expiry = 0",
    };
    let lock_wait = limits::LOCK_WAIT_MS.div_ceil(1_000);
    let foreign_keys = u8::from(purpose == SessionUse::Read);
    // `@sterna_pass` lets Sterna's writes bypass the write-blocking triggers.
    let pass = match purpose {
        SessionUse::Read => "",
        // Without KEEP, MariaDB refuses to add a unique key to a system-versioned table after
        // loading.
        SessionUse::Load | SessionUse::Ddl => {
            ", @sterna_pass = 1 /*M!100304 , system_versioning_alter_history = KEEP */"
        }
    };
    // unique_checks stays on: turning it off together with foreign_key_checks lost rows of
    // earlier, successful statements (MariaDB, measured).
    let settings = format!(
        "SET SESSION time_zone = '+00:00', character_set_results = NULL, autocommit = 1, \
         sql_mode = '{SQL_MODE}', \
         lock_wait_timeout = {lock_wait}, innodb_lock_wait_timeout = {lock_wait}, \
         net_read_timeout = 600, net_write_timeout = 600, wait_timeout = 3600, \
         sql_auto_is_null = 0, sql_select_limit = 18446744073709551615, sql_safe_updates = 0, \
         sql_big_selects = 1, sql_notes = 1, completion_type = 'NO_CHAIN', lc_messages = 'en_US', \
         max_sort_length = CAST(GREATEST(@@max_sort_length, 1024) AS UNSIGNED), \
         sql_quote_show_create = 1, unique_checks = 1, \
         foreign_key_checks = {foreign_keys}, {settings}{pass}"
    );
    [
        "SET NAMES utf8mb4".to_owned(),
        settings,
        format!("SET SESSION TRANSACTION ISOLATION LEVEL {isolation}"),
    ]
}

/// Returns whether a query reads `innodb_trx` or `processlist`, which expose other sessions'
/// statements.
fn reads_session_list(sql: &str) -> bool {
    ["innodb_trx", "processlist"]
        .iter()
        .any(|list| sql.contains(list))
}

fn session_list_error(mut failed: MysqlError) -> MysqlError {
    failed.error.class = ErrorClass::Transient;
    failed.error.failure.what.push_str(
        ": MySQL cannot list sessions or transactions while a running statement contains \
         characters outside utf8mb3; wait for that statement, or find it with SHOW \
         PROCESSLIST and kill it",
    );
    failed
}

/// Adds a remedy to an error.
pub(crate) fn with_fix(mut failed: MysqlError, fix: String) -> MysqlError {
    let failure: &mut Failure = &mut failed.error.failure;
    failure.fixes.push(fix);
    failed
}

/// The statement that makes reads, updates and deletes on a Galera node wait for earlier commits
/// from other nodes.
const GALERA_SYNC_WAIT: &str = "SET SESSION wsrep_sync_wait = 3, wsrep_dirty_reads = 0";

/// Returns whether a version string could belong to a Galera node. Stock MySQL versions have no
/// suffix.
fn may_be_galera(version: &str) -> bool {
    version.contains('-')
}

impl MysqlSession {
    /// Prepares a statement with `?` placeholders. It is valid until the session ends.
    pub async fn prepare(&mut self, sql: &str) -> Result<Statement, MysqlError> {
        let deadline = Duration::from_millis(limits::STATEMENT_DEADLINE_MS);
        let prepared = timeout(deadline, self.conn()?.prep(sql)).await;
        self.handle_result(prepared, sql)
    }

    /// Executes a prepared statement for all parameter `rows`, in bulk if the server supports it.
    /// Otherwise rows are executed one by one and the outcome covers only the last. `named`
    /// identifies the statement in a timeout error.
    pub(crate) async fn run_batch(
        &mut self,
        statement: &Statement,
        rows: Vec<Vec<Value>>,
        named: &str,
    ) -> Result<StatementOutcome, MysqlError> {
        own_statement_counts::record_statement(&self.name);
        watch_statement(&self.watch, named);
        let conn = self.conn()?;
        let deadline = Duration::from_millis(limits::TRANSFER_DEADLINE_MS);
        // The driver would copy a plain vector.
        let rows = rows.into_iter().map(Params::Positional);
        let ran = timeout(deadline, conn.exec_batch(statement, rows)).await;
        let done = StatementOutcome::from_conn(conn);
        self.handle_result(ran, named)?;
        Ok(done)
    }
}

impl MysqlSession {
    /// Applies the optional session settings for `purpose`, ignoring those that the server rejects.
    /// Fails only on connection errors.
    pub(crate) async fn apply_optional_settings(
        &mut self,
        purpose: SessionUse,
    ) -> Result<(), MysqlError> {
        self.run_each(&optional_settings(self.info.mariadb, purpose))
            .await?;
        Ok(())
    }
}

fn optional_settings(mariadb: bool, purpose: SessionUse) -> Vec<String> {
    let settings = if mariadb {
        optional_mariadb_settings(purpose)
    } else {
        optional_mysql_settings(purpose)
    };
    let statement = |setting| format!("SET SESSION {setting}");
    settings.iter().map(statement).collect()
}

/// Returns the optional settings for MariaDB, whose variables were added in minor releases or are
/// deprecated.
fn optional_mariadb_settings(purpose: SessionUse) -> &'static [&'static str] {
    match purpose {
        SessionUse::Read => &[],
        // A rounded value is only reported as a note.
        SessionUse::Load => &["note_verbosity = 'basic'"],
        SessionUse::Ddl => &[
            "alter_algorithm = 'DEFAULT'",
            "old_mode = 'UTF8_IS_UTF8MB3'",
        ],
    }
}

/// Returns the optional settings that stop MySQL 8 and later from implicitly changing or hiding
/// parts of table definitions. Some require `SESSION_VARIABLES_ADMIN`; `sterna check` reports when
/// that matters.
fn optional_mysql_settings(purpose: SessionUse) -> &'static [&'static str] {
    match purpose {
        // An invisible primary key that is in the binlog but hidden in the catalog would look like
        // schema drift.
        SessionUse::Read => &[
            "show_gipk_in_create_table_and_information_schema = 1",
            "show_create_table_verbosity = 0",
        ],
        SessionUse::Load => &["max_error_count = 1024"],
        SessionUse::Ddl => &[
            "show_gipk_in_create_table_and_information_schema = 1",
            "sql_generate_invisible_primary_key = 0",
            "sql_require_primary_key = 0",
            "restrict_fk_on_non_standard_key = 0",
        ],
    }
}
