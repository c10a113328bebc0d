//! Cutover support: installs, activates and removes the write block.
//!
//! Each table gets three row-level triggers that read the job's control row in `sterna_gate` with a
//! shared lock. A writer holds that lock until its transaction ends, so updating the row waits for
//! all writers, and later writes fail regardless of snapshot age. With a non-locking `SELECT`,
//! nearly every measured cutover had late writes. A write outside the job's scope never reads that
//! row, and so never waits for it.
//!
//! Foreign key cascades fire no triggers, so parent tables get triggers too. On MariaDB, a prepared
//! XA transaction releases the lock but can still commit, so Sterna waits for those separately.

mod active_writers;
mod block_listing;
mod blocked_tables;
mod counters_api;
pub(crate) mod events;
mod foreign_keys;
mod read_only_mode;
mod readiness_checks;
pub(crate) mod sequences;
mod shard_sequences;
mod target_write_detection;
mod trigger_ddl;

use std::collections::BTreeMap;
use std::time::Duration;

use async_trait::async_trait;
use common::base::error_code::{Code, ErrorClass};
use common::base::fault_injection::Fault;
use common::base::limits;
use common::cutover::WriteBlockMethod;
use common::cutover::block_scope::BlockScope;
use common::plan::preflight_result::{Check, CheckScope};
use common::schema::{TableRef, TableSchema};
use connector_base::api::write_block::{BLOCK_TRIGGER_PREFIX, ChildTable, WriteBlockListing};
use connector_base::shared::fault_injection;
use connector_base::shared::preflight::check_result_builders::format_name_list;
use connector_base::{
    CutoverRole, Error, ExternalWrites, Result, Role, WriteBaselineRequest, WriteBlockRequest,
    WriteBlocker,
};
use tokio::time::{Instant, sleep};

use self::blocked_tables::{BlockedTables, tables_to_block};
use self::trigger_ddl::{TriggerStatement, run_with_lock_retries};
use crate::MysqlConnector;
use crate::connection::quote::{database_of, quote_ident, table_name, text_literal};
use crate::connection::session::database_selection::UNKNOWN_DATABASE;
use crate::connection::session::host_state::{CONTROL_TABLE, SERVER_COMMENT, find_control_tables};
use crate::connection::session::{MysqlHost, MysqlSession, SessionUse};
use crate::error::{DUPLICATE_KEY, LOCK_WAIT_TIMEOUT, MysqlError, NO_SUCH_TABLE};
use crate::load::metadata_tables;

/// Delay between attempts to lock the write block's control row.
const BLOCK_RETRY_DELAY: Duration = Duration::from_millis(50);
/// Maximum time to wait for prepared XA transactions to commit or roll back.
const PREPARED_WAIT: Duration = Duration::from_secs(3);

const DEADLOCK: u16 = 1213;
const UNKNOWN_COLUMN: u16 = 1054;
/// The control row state in which the write-blocking triggers allow writes.
const OPEN: u8 = 0;
const CLOSED: u8 = 1;

/// The DML events that each need a write-blocking trigger.
const TRIGGER_EVENTS: [&str; 3] = ["INSERT", "UPDATE", "DELETE"];

/// Keeps a parent outside the job writable after its child table has moved and was dropped.
const IGNORE_MISSING_TABLE: &str = "DECLARE CONTINUE HANDLER FOR 1146 BEGIN END; ";

/// A (database, table) pair.
type BlockedTableName = (String, String);

async fn open_session(host: &MysqlHost, work: &WriteBlockRequest) -> Result<MysqlSession> {
    let role = match work.end {
        CheckScope::Target => Role::Target,
        CheckScope::Source | CheckScope::Both => Role::Source,
    };
    let mut session = match host.open_new(role, SessionUse::Ddl).await {
        // The other databases must be unblocked even if the first one was dropped.
        Err(failed)
            if host.selection.is_some() && failed.error.failure.code == Code::NoSuchDatabase =>
        {
            let mut server = Box::new(host.clone());
            "information_schema".clone_into(&mut server.database);
            server.open_new(role, SessionUse::Ddl).await?
        }
        opened => opened?,
    };
    // One second is the shortest timeout available.
    session
        .run("SET SESSION lock_wait_timeout = 1, innodb_lock_wait_timeout = 1")
        .await?;
    Ok(session)
}

/// Returns the quoted, qualified name of the write block's control table.
fn control_table(host: &MysqlHost) -> String {
    format!(
        "{}.{}",
        quote_ident(&host.database),
        quote_ident(CONTROL_TABLE)
    )
}

fn is_missing(failed: &MysqlError) -> bool {
    [NO_SUCH_TABLE, UNKNOWN_DATABASE].contains(&failed.number)
}

fn is_lock_conflict(failed: &MysqlError) -> bool {
    [LOCK_WAIT_TIMEOUT, DEADLOCK].contains(&failed.number)
}

/// An installed write-blocking trigger.
struct InstalledTrigger {
    /// The quoted, qualified trigger name.
    name: String,
    table: BlockedTableName,
    event: String,
}

/// Lists the job's write-blocking triggers for this endpoint. Source and target may share a server,
/// so triggers are matched by the control table that they read.
///
/// If `tables` is given, only their databases are searched. Without a filter on
/// `event_object_schema`, MariaDB reads the triggers of every table.
async fn list_triggers(
    session: &mut MysqlSession,
    host: &MysqlHost,
    work: &WriteBlockRequest,
    tables: Option<&BlockedTables>,
) -> Result<Vec<InstalledTrigger>> {
    let prefix = format!("{BLOCK_TRIGGER_PREFIX}{}", work.job);
    let within: Vec<String> = match tables {
        Some(tables) => { tables.databases().into_iter() }
            .map(|database| format!("event_object_schema = {} AND ", text_literal(&database)))
            .collect(),
        None => vec![String::new()],
    };
    let mut rows = Vec::new();
    for within in within {
        let sql = format!(
            "SELECT trigger_schema, trigger_name, event_object_schema, event_object_table, \
             event_manipulation, action_statement FROM information_schema.triggers WHERE {within}\
             LEFT(trigger_name, {}) = {}",
            prefix.len(),
            text_literal(&prefix)
        );
        let found = session.query_with_timeout(&sql, limits::CATALOG_DEADLINE_MS);
        rows.extend(found.await?);
    }
    let gates = control_table(host);
    let guard = |row: Vec<Option<String>>| {
        let row: Vec<String> = row.into_iter().map(Option::unwrap_or_default).collect();
        let cell = |at: usize| row.get(at).cloned().unwrap_or_default();
        cell(5).contains(&gates).then(|| InstalledTrigger {
            name: format!("{}.{}", quote_ident(&cell(0)), quote_ident(&cell(1))),
            table: (cell(2), cell(3)),
            event: cell(4),
        })
    };
    Ok(rows.into_iter().filter_map(guard).collect())
}

/// Returns the `CREATE TRIGGER` statements for the missing write-blocking triggers.
fn missing_trigger_sql(
    host: &MysqlHost,
    work: &WriteBlockRequest,
    tables: &BlockedTables,
    installed: &[InstalledTrigger],
) -> Vec<TriggerStatement> {
    let number = |trigger: &InstalledTrigger| -> Option<usize> {
        let digits = trigger.name.trim_end_matches('`').rsplit('_').next()?;
        digits.parse().ok()
    };
    let mut next = installed.iter().filter_map(number).max().unwrap_or(0);
    let (control, job) = (control_table(host), &work.job);
    let refusal = text_literal(&work.refusal());
    let mut statements = Vec::new();
    for (event, table) in tables.missing_triggers(installed) {
        next += 1;
        let (database, name) = (quote_ident(&table.0), quote_ident(&table.1));
        let trigger = quote_ident(&format!("{BLOCK_TRIGGER_PREFIX}{job}_{next}"));
        let conditions = tables.conditions(table, event);
        // An error after the row is stored undoes nothing in a non-transactional table.
        let is_final = |own: &TableSchema| own.non_transactional && own.name == table.1;
        let is_after = conditions.needs_stored_row && !work.tables.iter().any(is_final);
        let timing = if is_after { "AFTER" } else { "BEFORE" };
        // If its database is dropped and created again, the control table lacks the job's row.
        let default = u8::from(host.selection.is_some() && tables.is_whole(table));
        let tests = conditions.any_of.iter().map(|condition| {
            format!(
                "IF {condition} THEN SELECT closed INTO shut FROM {control} WHERE job = '{job}' LOCK IN \
                 SHARE MODE; END IF;"
            )
        });
        let sql = format!(
            "CREATE TRIGGER {database}.{trigger} {timing} {event} ON {database}.{name} FOR EACH ROW BEGIN \
             DECLARE shut INT DEFAULT {default}; {}IF @sterna_pass IS NULL THEN {} IF shut = 1 THEN SIGNAL \
             SQLSTATE 'HY000' SET MYSQL_ERRNO = 1290, MESSAGE_TEXT = {refusal}; END IF; END IF; END",
            if tables.is_own(table) {
                ""
            } else {
                IGNORE_MISSING_TABLE
            },
            Vec::from_iter(tests).join(" ")
        );
        let table = table.clone();
        statements.push(TriggerStatement { table, sql });
    }
    statements
}

/// Creates the control table and the job's row if missing. Returns whether the row has the state
/// `closed` and a fencing token no newer than the caller's.
async fn ensure_control_row(
    session: &mut MysqlSession,
    host: &MysqlHost,
    work: &WriteBlockRequest,
    closed: u8,
) -> Result<bool> {
    let control = control_table(host);
    work.current.still_ours().await?;
    let create = format!(
        "CREATE TABLE IF NOT EXISTS {control} (job CHAR(32) NOT NULL PRIMARY KEY, closed TINYINT NOT NULL, \
         turn BIGINT UNSIGNED NOT NULL, table_list LONGTEXT CHARACTER SET utf8mb4) \
         ENGINE=InnoDB DEFAULT CHARACTER SET ascii COLLATE ascii_bin{}",
        host.selection
            .as_ref()
            .map_or(String::new(), |_| format!(" COMMENT '{SERVER_COMMENT}'"))
    );
    session.run(&create).await?;
    work.current.still_ours().await?;
    // Jobs in other databases recognize the block by its tables, even if it has no triggers.
    let (column, tables) = match host.selection {
        Some(_) => (
            ", table_list",
            format!(", {}", text_literal(&work.table_list(None))),
        ),
        None => ("", String::new()),
    };
    let row = format!(
        "INSERT INTO {control} (job, closed, turn{column}) VALUES ('{}', {closed}, {}{tables})",
        work.job, work.turn
    );
    match session.run(&row).await {
        Err(failed) if failed.number == DUPLICATE_KEY => {
            let state = format!("closed = {closed} AND turn <= {}", work.turn);
            control_row_matches(session, host, work, &state).await
        }
        inserted => {
            inserted?;
            Ok(true)
        }
    }
}

async fn install_write_block(
    host: &MysqlHost,
    work: &WriteBlockRequest,
    scope: &BlockScope,
    closed: bool,
) -> Result<Duration> {
    let mut session = open_session(host, work).await?;
    let state = if closed { CLOSED } else { OPEN };
    // Skip the update if the state is already correct. It would wait for current writers and stall
    // new ones.
    if !ensure_control_row(&mut session, host, work, state).await? {
        set_block_state(&mut session, host, work, state).await?;
    }
    let tables = tables_to_block(&mut session, host, work, scope).await?;
    let installed = list_triggers(&mut session, host, work, Some(&tables)).await?;
    let statements = missing_trigger_sql(host, work, &tables, &installed);
    let mut unavailable = Duration::ZERO;
    if !statements.is_empty() {
        if !closed {
            active_writers::wait_for_old_snapshots(&mut session).await?;
        }
        unavailable =
            run_with_lock_retries(host, work, "creating write-blocking triggers", statements)
                .await?;
        let installed = list_triggers(&mut session, host, work, Some(&tables)).await?;
        if let Some(names) = tables_without_triggers(&tables, &installed) {
            let what = format!(
                "write-blocking triggers are still missing on {names}: tables were created \
             or dropped concurrently, or the user lacks the TRIGGER privilege"
            );
            return Err(Error::transient(Code::CheckFound, what));
        }
    }
    if closed {
        // Ordinary writers have ended: updating the control row or creating the triggers waited for
        // them.
        wait_for_prepared(&mut session, work).await?;
    }
    Ok(unavailable)
}

async fn read_token(
    session: &mut MysqlSession,
    host: &MysqlHost,
    work: &WriteBlockRequest,
) -> Result<Option<u64>> {
    let sql = format!(
        "SELECT turn FROM {} WHERE job = '{}'",
        control_table(host),
        work.job
    );
    match session.query_value(&sql).await {
        Err(failed) if is_missing(&failed) => Ok(None),
        token => Ok(token?.and_then(|token| token.parse().ok())),
    }
}

async fn raise_token(host: &MysqlHost, work: &WriteBlockRequest) -> Result<()> {
    let mut session = open_session(host, work).await?;
    let (control, job, token) = (control_table(host), &work.job, work.turn);
    if read_token(&mut session, host, work)
        .await?
        .is_some_and(|held| held < token)
    {
        let update =
            format!("UPDATE {control} SET turn = {token} WHERE job = '{job}' AND turn < {token}");
        session.run(&update).await?;
    }
    match read_token(&mut session, host, work).await? {
        Some(held) if held > token => Err(work.passed(&held.to_string())),
        _ => Ok(()),
    }
}

/// Sets the state of the control row, waiting for open write transactions to end. Fails if the row
/// has a newer fencing token.
async fn set_block_state(
    session: &mut MysqlSession,
    host: &MysqlHost,
    work: &WriteBlockRequest,
    closed: u8,
) -> Result<()> {
    let deadline = Instant::now() + Duration::from_millis(limits::WRITE_BLOCK_WAIT_MS);
    let (control, job, token) = (control_table(host), &work.job, work.turn);
    let update = format!(
        "UPDATE {control} SET closed = {closed}, turn = {token} WHERE job = '{job}' AND turn <= {token}"
    );
    loop {
        work.current.still_ours().await?;
        match session.run(&update).await {
            Ok(done) if done.affected > 0 => return Ok(()),
            Ok(_) => break,
            Err(failed) if is_lock_conflict(&failed) && Instant::now() < deadline => {
                sleep(BLOCK_RETRY_DELAY).await
            }
            Err(failed) if is_lock_conflict(&failed) => {
                let writers = active_writers::describe_writers(session, 0).await?;
                return Err(work.in_the_way("changing the write block state", &writers));
            }
            Err(failed) => return Err(failed.into()),
        }
    }
    match read_token(session, host, work).await? {
        Some(held) => Err(work.passed(&held.to_string())),
        None => Err(work.unguarded()),
    }
}

async fn verify_triggers(
    host: &MysqlHost,
    work: &WriteBlockRequest,
    scope: &BlockScope,
) -> Result<()> {
    let mut session = open_session(host, work).await?;
    let tables = tables_to_block(&mut session, host, work, scope).await?;
    let installed = list_triggers(&mut session, host, work, Some(&tables)).await?;
    let Some(names) = tables_without_triggers(&tables, &installed) else {
        return Ok(());
    };
    let mut error = work.unguarded();
    let side = work.end.word();
    error.failure.what = format!(
        "write-blocking triggers of job {} are missing on the {side} for {names}",
        work.name
    );
    Err(error)
}

/// Formats the names of the tables that lack a write-blocking trigger, if there are any.
fn tables_without_triggers(
    tables: &BlockedTables,
    installed: &[InstalledTrigger],
) -> Option<String> {
    let missing = tables.missing_triggers(installed).into_iter();
    let mut names: Vec<String> = missing
        .map(|(_, table)| format!("{}.{}", table.0, table.1))
        .collect();
    names.sort();
    names.dedup();
    (!names.is_empty()).then(|| format_name_list(&names))
}

async fn block_writes(
    host: &MysqlHost,
    work: &WriteBlockRequest,
    scope: &BlockScope,
) -> Result<()> {
    let mut session = open_session(host, work).await?;
    match work.stop {
        WriteBlockMethod::Triggers => activate_triggers(&mut session, host, work).await?,
        WriteBlockMethod::ReadOnly => {
            read_only_mode::enable_read_only(&mut session, host, work).await?
        }
        WriteBlockMethod::ByHand | WriteBlockMethod::Hook(_) => {
            active_writers::wait_for_writers(&mut session, work).await?
        }
    }
    // The tenants that stay still need the scheduled events.
    if !scope.is_shared() {
        events::set_running(&mut session, host, work, scope, false).await?;
    }
    wait_for_prepared(&mut session, work).await
}

/// Makes the installed triggers reject writes, and flushes that state to disk.
async fn activate_triggers(
    session: &mut MysqlSession,
    host: &MysqlHost,
    work: &WriteBlockRequest,
) -> Result<()> {
    if !has_control_row(session, host, work).await? {
        return Err(work.unguarded());
    }
    set_block_state(session, host, work, CLOSED).await?;
    fault_injection::point(Fault::CutoverCloseMidway).await?;
    ensure_durable(session).await
}

/// Flushes the redo log unless commits already do, so that the write block state survives a host
/// crash.
async fn ensure_durable(session: &mut MysqlSession) -> Result<()> {
    let flushed = "SELECT @@GLOBAL.innodb_flush_log_at_trx_commit";
    if session.query_value(flushed).await?.as_deref() == Some("1") {
        return Ok(());
    }
    flush_engine_logs(session).await
}

/// Flushes InnoDB's redo log if the user has the privilege. The cutover checks warn about state
/// that a crash could otherwise lose.
async fn flush_engine_logs(session: &mut MysqlSession) -> Result<()> {
    match session.run("FLUSH NO_WRITE_TO_BINLOG ENGINE LOGS").await {
        // A connection error may mean that the server has just crashed.
        Err(failed) if failed.error.class == ErrorClass::Transient => Err(failed.into()),
        _ => Ok(()),
    }
}

/// Returns whether the job has a write block control row in this database.
async fn has_control_row(
    session: &mut MysqlSession,
    host: &MysqlHost,
    work: &WriteBlockRequest,
) -> Result<bool> {
    Ok(read_token(session, host, work).await?.is_some())
}

/// Waits for the XA transactions that were already prepared when writes were blocked. They can
/// still commit, except with trigger-based blocking on MySQL, where they hold the control row lock.
async fn wait_for_prepared(session: &mut MysqlSession, work: &WriteBlockRequest) -> Result<()> {
    if !session.info.mariadb && work.stop.is_triggers() {
        return Ok(());
    }
    let deadline = Instant::now() + PREPARED_WAIT;
    let mut left = readiness_checks::list_external_prepared(session).await?;
    while !left.is_empty() && Instant::now() < deadline {
        sleep(BLOCK_RETRY_DELAY).await;
        let now = readiness_checks::list_external_prepared(session).await?;
        left.retain(|xid| now.contains(xid));
    }
    if left.is_empty() {
        return Ok(());
    }
    let mut error = work.in_the_way("blocking writes", &left);
    error.class = ErrorClass::Permanent;
    let fix = "find the transaction with XA RECOVER, then end it with XA COMMIT or XA ROLLBACK as \
         its application requires";
    error.failure.fixes.push(fix.to_owned());
    Err(error)
}

async fn unblock_writes(
    session: &mut MysqlSession,
    host: &MysqlHost,
    work: &WriteBlockRequest,
) -> Result<()> {
    if !has_control_row(session, host, work).await? {
        // Triggers that have outlived the control table's database reject every write.
        if host.selection.is_some() {
            Box::pin(drop_block_triggers(session, host, work)).await?;
        }
        return Ok(());
    }
    if read_only_mode::disable_read_only(session, host, work).await? {
        return Ok(());
    }
    set_block_state(session, host, work, OPEN).await
}

async fn drop_block_triggers(
    session: &mut MysqlSession,
    host: &MysqlHost,
    work: &WriteBlockRequest,
) -> Result<()> {
    let installed = list_triggers(session, host, work, None).await?;
    let drops = installed.iter();
    let drops = drops.map(|trigger| TriggerStatement {
        table: trigger.table.clone(),
        sql: format!("DROP TRIGGER IF EXISTS {}", trigger.name),
    });
    run_with_lock_retries(
        host,
        work,
        "dropping write-blocking triggers",
        drops.collect(),
    )
    .await?;
    Ok(())
}

/// Returns whether the job has a control row that satisfies `condition`.
async fn control_row_matches(
    session: &mut MysqlSession,
    host: &MysqlHost,
    work: &WriteBlockRequest,
    condition: &str,
) -> Result<bool> {
    let (control, job) = (control_table(host), &work.job);
    let sql = format!("SELECT 1 FROM {control} WHERE job = '{job}' AND {condition}");
    match session.query_row(&sql).await {
        Err(failed) if is_missing(&failed) => Ok(false),
        row => Ok(row?.is_some()),
    }
}

async fn is_blocked(
    session: &mut MysqlSession,
    host: &MysqlHost,
    work: &WriteBlockRequest,
) -> Result<bool> {
    control_row_matches(session, host, work, &format!("closed = {CLOSED}")).await
}

/// Drops the triggers of a disabled write block, and lists their tables in the control row.
async fn drop_idle_triggers(host: &MysqlHost, work: &WriteBlockRequest) -> Result<()> {
    let mut session = open_session(host, work).await?;
    let is_idle = format!("closed = {OPEN} AND turn <= {}", work.turn);
    if !control_row_matches(&mut session, host, work, &is_idle).await? {
        return Ok(());
    }
    // While the triggers exist, writers would queue behind an update of the control row.
    drop_block_triggers(&mut session, host, work).await?;
    let (control, job) = (control_table(host), &work.job);
    // An earlier job for this database alone may have left the table.
    let unmarked = (host.database.clone(), false);
    if host.selection.is_some() && find_control_tables(&mut session).await?.contains(&unmarked) {
        let mark = format!("ALTER TABLE {control} COMMENT '{SERVER_COMMENT}'");
        session.run(&mark).await?;
    }
    let tables = text_literal(&work.table_list(Some(&host.database)));
    let update = format!("UPDATE {control} SET table_list = {tables} WHERE job = '{job}'");
    match session.run(&update).await {
        // An older version created the control table.
        Err(failed) if failed.number == UNKNOWN_COLUMN => {
            let add =
                format!("ALTER TABLE {control} ADD table_list LONGTEXT CHARACTER SET utf8mb4");
            session.run(&add).await?;
            session.run(&update).await?
        }
        updated => updated?,
    };
    Ok(())
}

async fn remove_write_block(host: &MysqlHost, work: &WriteBlockRequest) -> Result<()> {
    let mut session = open_session(host, work).await?;
    unblock_writes(&mut session, host, work).await?;
    // Drop the triggers first. Without the control table, they would fail every write.
    drop_block_triggers(&mut session, host, work).await?;
    let control = control_table(host);
    if has_control_row(&mut session, host, work).await? {
        work.current.still_ours().await?;
        let delete = format!("DELETE FROM {control} WHERE job = '{}'", work.job);
        session.run(&delete).await?;
    }
    // Drop an empty control table even if another worker emptied it, since that worker may have
    // crashed.
    let left = format!("SELECT COUNT(*) FROM {control}");
    let left = match session.query_value(&left).await {
        Err(failed) if is_missing(&failed) => None,
        left => left?,
    };
    if left.as_deref() != Some("0") {
        return Ok(());
    }
    // Lock the table, because another job may be installing its write block.
    match session.run(&format!("LOCK TABLES {control} WRITE")).await {
        Err(failed) if is_missing(&failed) => return Ok(()),
        locked => locked?,
    };
    let dropped = metadata_tables::drop_if_empty(&mut session, &[&control]).await;
    session.run("UNLOCK TABLES").await?;
    dropped?;
    Ok(())
}

/// Returns the statements that drop a table's write-blocking triggers. A table with triggers cannot
/// be renamed into another database.
pub(crate) async fn drop_trigger_statements(
    session: &mut MysqlSession,
    database: &str,
    table: &str,
) -> Result<Vec<String>> {
    let sql = format!(
        "SELECT trigger_name FROM information_schema.triggers WHERE event_object_schema = {} AND \
         event_object_table = {} AND LEFT(trigger_name, {}) = {}",
        text_literal(database),
        text_literal(table),
        BLOCK_TRIGGER_PREFIX.len(),
        text_literal(BLOCK_TRIGGER_PREFIX)
    );
    let names = session
        .query_rows(&sql)
        .await?
        .into_iter()
        .flatten()
        .flatten();
    let drop = |name: String| {
        let (database, name) = (quote_ident(database), quote_ident(&name));
        format!("DROP TRIGGER IF EXISTS {database}.{name}")
    };
    Ok(names.map(drop).collect())
}

#[async_trait]
impl WriteBlocker for MysqlConnector {
    async fn run_prechecks(&self, work: &WriteBlockRequest, role: CutoverRole) -> Vec<Check> {
        readiness_checks::run_cutover_checks(&self.host, work, &self.block_scope, role).await
    }

    async fn time_round_trip(&self, work: &WriteBlockRequest) -> Result<Duration> {
        let mut session = open_session(&self.host, work).await?;
        let started = Instant::now();
        session.query_value("SELECT ''").await?;
        Ok(started.elapsed())
    }

    async fn covering_gates(&self, role: Role) -> Result<WriteBlockListing> {
        block_listing::list_covering(&self.host, role).await
    }

    async fn gates(&self, role: Role) -> Result<WriteBlockListing> {
        block_listing::list(&self.host, role).await
    }

    async fn install(&self, work: &WriteBlockRequest, closed: bool) -> Result<Duration> {
        install_write_block(&self.host, work, &self.block_scope, closed).await
    }

    async fn fencing_token(&self, work: &WriteBlockRequest) -> Result<Option<u64>> {
        read_token(&mut open_session(&self.host, work).await?, &self.host, work).await
    }

    async fn raise_fencing_token(&self, work: &WriteBlockRequest) -> Result<()> {
        raise_token(&self.host, work).await
    }

    async fn still_guarded(&self, work: &WriteBlockRequest) -> Result<()> {
        verify_triggers(&self.host, work, &self.block_scope).await
    }

    async fn close(&self, work: &WriteBlockRequest) -> Result<()> {
        block_writes(&self.host, work, &self.block_scope).await
    }

    async fn columns(&self, _: &WriteBlockRequest) -> Result<Vec<(TableRef, String)>> {
        Ok(Vec::new())
    }

    async fn unlisted_children(&self, _: &WriteBlockRequest) -> Result<Vec<ChildTable>> {
        Ok(Vec::new())
    }

    async fn open(&self, work: &WriteBlockRequest) -> Result<()> {
        let mut session = open_session(&self.host, work).await?;
        unblock_writes(&mut session, &self.host, work).await?;
        events::set_running(&mut session, &self.host, work, &self.block_scope, true).await
    }

    async fn disarm(&self, work: &WriteBlockRequest) -> Result<()> {
        remove_write_block(&self.host, work).await
    }

    async fn drop_triggers(&self, work: &WriteBlockRequest) -> Result<()> {
        drop_idle_triggers(&self.host, work).await
    }

    async fn overlaps(&self, work: &WriteBlockRequest, other: &str) -> Result<bool> {
        let mut session = open_session(&self.host, work).await?;
        let prefix = text_literal(&format!("{BLOCK_TRIGGER_PREFIX}{other}"));
        let sql = format!(
            "SELECT event_object_schema, event_object_table, action_statement FROM information_schema.triggers \
             WHERE event_manipulation = 'INSERT' AND LOCATE({prefix}, trigger_name) = 1"
        );
        let mut triggers = BTreeMap::new();
        for row in session
            .query_with_timeout(&sql, limits::CATALOG_DEADLINE_MS)
            .await?
        {
            if let [Some(database), Some(table), Some(body)] = row.as_slice() {
                triggers.insert((database.clone(), table.clone()), body.clone());
            }
        }
        let marks = [" IS NULL THEN IF ", " THEN SELECT closed "];
        let queries = self
            .block_scope
            .overlap_queries(&work.tables, marks, |table| {
                let database = database_of(&self.host.database, table);
                let trigger = triggers.get(&(database.to_owned(), table.name.clone()))?;
                Some((table_name(database, table), trigger.clone()))
            });
        for sql in queries {
            if session.query_row(&sql).await?.is_some() {
                return Ok(true);
            }
        }
        Ok(false)
    }

    async fn new_write_baseline(
        &self,
        _work: &WriteBaselineRequest,
        baseline: Option<&str>,
    ) -> Result<Option<String>> {
        target_write_detection::update_baseline(&self.host, baseline).await
    }

    async fn external_writes(&self, work: &WriteBlockRequest) -> Result<ExternalWrites> {
        target_write_detection::detect_external_writes(&self.host, work).await
    }
}
