//! Trigger-based change data capture (CDC) for SQLite. Triggers on the job's tables write to a
//! change table within the application's transactions. The database must be in WAL mode so that
//! Sterna's reads do not block writers.
//!
//! - `sterna_changes` is the change table. Its last row is never deleted, so that IDs always
//!   increase.
//! - `sterna_log` has one row per CDC job.
//! - `sterna_numbered` has one row per job, used to detect `VACUUM`.
//!
//! Writes by connections that disable triggers (`SQLITE_DBCONFIG_ENABLE_TRIGGER`) are not captured.

mod capture_triggers;
mod change_stream;
mod keyless_changes;
mod net_change_reader;
mod position;
mod replace_conflict_capture;
mod schema_drift;

use std::path::Path;

use common::base::error_code::{Code, Failure};
use common::base::id::{JobUid, TableNo};
use common::base::limits;
use common::base::shell_quoting::shell_word;
use common::cdc::lineage::{Lineage, SourceOrigin};
use common::cdc::{CdcAvailability, LogOrder, LogState, Position, StartPosition};
use common::plan::TablePlan;
use common::schema::{SchemaObject, TableSchema};
use connector_base::shared::preflight::cdc_problem_collector::CdcBlockers;
use connector_base::{
    CaptureSetupRequest, ChangeStream, Error, Result, Role, SourceTransaction, StreamRequest,
};

use self::capture_triggers::{
    CHANGES_TABLE, JOBS_TABLE, SENTINEL_ROWID_BASE, TableCapture, VACUUM_SENTINEL, trigger_prefix,
};
use self::position::SqlitePosition;
use crate::catalog::rowid::rowid_name;
use crate::catalog::virtual_tables::is_virtual;
use crate::catalog::{inspection, schema_objects};
use crate::connection::session::{
    OpenMode, SqliteParams, SqliteSession, args, bind, cell, literal, quote,
};
use crate::error::needs_app_extension;

/// Limit on the value columns of the change table, which leaves room for its metadata within
/// SQLite's limit of 2,000 columns.
const COLUMNS_MAX: usize = 1_990;
/// Assumed size of a change table entry, used to report lag in bytes.
const ENTRY_BYTES: u64 = 100;

async fn open_session(path: &Path, access: OpenMode) -> Result<SqliteSession> {
    SqliteSession::open(path, Role::Source, access, 256).await
}

fn log_lost_error(path: &Path, why: &str) -> Error {
    Error::permanent(Code::LogLost, format!("{}: {why}", path.display()))
}

/// Checks whether the database and `tables` support CDC. Because the triggers modify the source
/// schema, CDC is used only on explicit request.
pub(crate) async fn check_cdc_support(
    path: &Path,
    tables: &[TableSchema],
) -> Result<CdcAvailability> {
    let unusable = |failure: Failure| Ok(CdcAvailability::Unusable(failure));
    let shown = path.display();
    match tokio::fs::metadata(path).await {
        Ok(found) if found.permissions().readonly() => {
            let what =
                format!("{shown} is read-only, but CDC needs write access to create triggers");
            return unusable(Failure::new(Code::LogUnusable, what));
        }
        Ok(_) => {}
        Err(error) => {
            let what = format!("cannot access {shown}: {error}");
            return Err(Error::permanent(Code::NoSuchDatabase, what));
        }
    }
    let mut session = open_session(path, OpenMode::Read).await?;
    let has_log = session.is_wal_mode().await;
    session.close().await;
    if !has_log? {
        let what = format!(
            "{shown} is not in WAL mode, which CDC requires so that a long-running copy \
                 does not block application writes"
        );
        let argument = shell_word(&path.to_string_lossy());
        let fix = format!("sqlite3 {argument} 'PRAGMA journal_mode=WAL'");
        return unusable(Failure::new(Code::LogUnusable, what).fix(fix));
    }
    let mut found = CdcBlockers::default();
    for table in tables.iter().filter(|table| !is_virtual(table)) {
        let name = &table.name;
        let what = if table.primary_key.is_empty() && rowid_name(table).is_none() {
            "has no primary key and its column names shadow the rowid, so CDC cannot identify \
             its rows"
        } else if table.columns.len() >= COLUMNS_MAX {
            &format!(
                "has {} columns, but CDC requires fewer than {COLUMNS_MAX}",
                table.columns.len()
            )
        } else {
            continue;
        };
        found.add_for_table(name, format!("table {name} {what}"), None);
    }
    Ok(found
        .into_failure()
        .map_or(CdcAvailability::OnRequest, CdcAvailability::Unusable))
}

/// Creates the change table and triggers in one transaction and returns the start position. The
/// transaction holds the write lock, so every other write is either visible to the copy or
/// captured.
pub(crate) async fn establish_start_position(
    path: &Path,
    work: CaptureSetupRequest,
) -> Result<StartPosition> {
    let mut session = open_session(path, OpenMode::Write).await?;
    let start = async {
        session.begin_write(limits::BEGIN_DEADLINE_MS).await?;
        let start = install_capture(&mut session, &work).await?;
        session.commit().await?;
        Ok(start)
    };
    let start = start.await;
    session.close().await;
    start
}

async fn install_capture(
    session: &mut SqliteSession,
    work: &CaptureSetupRequest,
) -> Result<StartPosition> {
    let numbered = (0u32..).zip(&work.tables);
    let captures = numbered
        .filter(|(table, plan)| !work.skipped.contains(&TableNo(*table)) && is_capturable(plan))
        .map(|(table, plan)| Ok((table, table_capture(plan)?)))
        .collect::<Result<Vec<_>>>()?;
    let current = &work.current;
    current.still_ours().await?;
    for sql in [
        "CREATE TABLE IF NOT EXISTS sterna_changes (id INTEGER PRIMARY KEY, job INT NOT NULL, \
         tbl INT NOT NULL, op INT NOT NULL, at INT NOT NULL)",
        "CREATE TABLE IF NOT EXISTS sterna_log (job TEXT PRIMARY KEY, no INT NOT NULL, \
         identity TEXT NOT NULL, purged INT NOT NULL)",
    ] {
        session.run_timed(sql, args([])).await?;
    }
    let sql = format!("CREATE TABLE IF NOT EXISTS {VACUUM_SENTINEL} (job TEXT)");
    session.run_timed(&sql, args([])).await?;
    let needed = captures
        .iter()
        .map(|(_, capture)| capture.logged_columns().len())
        .max();
    let sql = "SELECT count(*) FROM pragma_table_info('sterna_changes')";
    let existing = session.query_i64(sql, args([])).await?.unwrap_or(0) - 5;
    for n in existing..needed.unwrap_or(0) as i64 {
        let sql = format!("ALTER TABLE {CHANGES_TABLE} ADD COLUMN c{n}");
        session.run_timed(&sql, args([])).await?;
    }
    let (no, identity) = register_job(session, &work.job).await?;
    // Remove the triggers of an earlier attempt, or those that a resync replaces.
    drop_triggers(session, &work.job, &[]).await?;
    for (table, capture) in captures {
        for sql in capture.trigger_sql(session, &work.job.0, no, table).await? {
            current.still_ours().await?;
            session.run(&sql, args([])).await?;
        }
        validate_triggers(session, &capture.table).await?;
    }
    let sql = format!("INSERT INTO {CHANGES_TABLE} (job, tbl, op, at) VALUES ({no}, -1, 0, 0)");
    session.run_timed(&sql, args([])).await?;
    let id = last_change_id(session).await?;
    // Delete entries of an earlier attempt, or of an earlier job with this number. The new entry
    // must be inserted first, because IDs continue from the highest existing one and other jobs'
    // positions refer to them.
    let sql = format!("DELETE FROM {CHANGES_TABLE} WHERE job = {no} AND id < {id}");
    session.run(&sql, args([])).await?;
    let sql = format!("UPDATE {JOBS_TABLE} SET purged = {id} WHERE no = {no}");
    session.run_timed(&sql, args([])).await?;
    let position = SqlitePosition {
        id,
        schema_version: Some(read_schema_version(session).await?),
        replay: Some(Default::default()),
    };
    Ok(StartPosition {
        position: position.to_position(),
        identity,
    })
}

/// SQLite allows no triggers on a virtual table, so the job syncs it when writes stop.
fn is_capturable(plan: &TablePlan) -> bool {
    !is_virtual(&plan.source)
}

fn table_capture(plan: &TablePlan) -> Result<TableCapture> {
    TableCapture::new(plan).ok_or_else(|| {
        let what = format!(
            "table {} has neither a key nor an accessible rowid, so CDC cannot identify its \
             rows",
            plan.source.name
        );
        Error::permanent(Code::LogUnusable, what)
    })
}

/// Recreates the capture triggers of the tables in `copied`, in one transaction that holds the
/// write lock.
pub(crate) async fn update_captured_tables(
    path: &Path,
    job: &JobUid,
    tables: &[Option<TablePlan>],
    copied: &[TableNo],
) -> Result<()> {
    let captures = tables
        .iter()
        .map(|table| table.as_ref().filter(|plan| is_capturable(plan)))
        .map(|table| table.map(table_capture).transpose());
    let captures: Vec<Option<TableCapture>> = captures.collect::<Result<_>>()?;
    let mut session = open_session(path, OpenMode::Write).await?;
    let result = async {
        session.begin_write(limits::BEGIN_DEADLINE_MS).await?;
        if !has_change_table(&mut session).await? {
            return Err(log_lost_error(
                path,
                "the change table sterna_changes or the table sterna_log no longer exists",
            ));
        }
        let (no, _) = register_job(&mut session, job).await?;
        schema_drift::create_triggers(&mut session, &captures, (job, no), copied).await?;
        session.commit().await
    };
    let result = result.await;
    session.close().await;
    result
}

/// Compiles the table's triggers with `EXPLAIN`, because an invalid trigger would make application
/// writes fail.
async fn validate_triggers(session: &mut SqliteSession, table: &TableSchema) -> Result<()> {
    let name = quote(&table.name);
    // Query the catalog: a cross-engine plan lists generated columns as ordinary columns.
    let first = "SELECT name FROM pragma_table_info(?) LIMIT 1";
    let written = session.query_row(first, args([&table.name])).await?;
    let mut statements = vec![
        format!("EXPLAIN INSERT INTO {name} DEFAULT VALUES"),
        format!("EXPLAIN DELETE FROM {name}"),
    ];
    if let Some(row) = written {
        let column = quote(&cell::<String>(&row, 0)?);
        statements.push(format!("EXPLAIN UPDATE {name} SET {column} = NULL"));
    }
    for sql in statements {
        match session.query(&sql, args([])).await {
            // The application defines the missing function or collation on its own connections.
            Err(error) if needs_app_extension(&error) => {}
            compiled => drop(compiled?),
        }
    }
    Ok(())
}

/// Returns the job's number in the change table and the database's identity, assigning them if
/// necessary.
async fn register_job(session: &mut SqliteSession, job: &JobUid) -> Result<(i64, String)> {
    let sql = "INSERT INTO sterna_log (job, no, identity, purged) SELECT ?, \
               (SELECT ifnull(max(no), 0) + 1 FROM sterna_log), \
               ifnull((SELECT min(identity) FROM sterna_log), lower(hex(randomblob(16)))), 0 \
               WHERE NOT EXISTS (SELECT 1 FROM sterna_log WHERE job = ?)";
    session.run_timed(sql, args([&job.0, &job.0])).await?;
    let sql = format!("DELETE FROM {VACUUM_SENTINEL} WHERE job = ?");
    session.run_timed(&sql, args([&job.0])).await?;
    let sql = format!(
        "INSERT INTO {VACUUM_SENTINEL} (rowid, job) SELECT {SENTINEL_ROWID_BASE} + no, job FROM {JOBS_TABLE} WHERE job = ?"
    );
    session.run_timed(&sql, args([&job.0])).await?;
    let sql = "SELECT no, identity FROM sterna_log WHERE job = ?";
    match session.query_row(sql, args([&job.0])).await? {
        Some(row) => Ok((cell(&row, 0)?, cell(&row, 1)?)),
        None => Err(Error::permanent(
            Code::Internal,
            "the job's row is missing from sterna_log after it was inserted",
        )),
    }
}

/// Drops the job's capture triggers, except those of the table numbers in `retained`.
async fn drop_triggers(session: &mut SqliteSession, job: &JobUid, retained: &[u32]) -> Result<()> {
    let prefix = trigger_prefix(&job.0);
    let retained: Vec<String> = retained.iter().map(|no| format!("{prefix}{no}_")).collect();
    let sql = format!(
        "SELECT name FROM sqlite_master WHERE type = 'trigger' AND substr(name, 1, {}) = ?",
        prefix.len()
    );
    for row in session.query(&sql, args([&prefix])).await? {
        let name: String = cell(&row, 0)?;
        if retained.iter().any(|start| name.starts_with(start)) {
            continue;
        }
        let sql = format!("DROP TRIGGER {}", quote(&name));
        session.run_timed(&sql, args([])).await?;
    }
    Ok(())
}

/// Returns the highest ID in the change table, or 0 if the table is unexpectedly empty.
async fn last_change_id(session: &mut SqliteSession) -> Result<u64> {
    let sql = format!("SELECT max(id) FROM {CHANGES_TABLE}");
    let id = session.query_i64(&sql, args([])).await?;
    Ok(id.and_then(|id| u64::try_from(id).ok()).unwrap_or(0))
}

async fn read_schema_version(session: &mut SqliteSession) -> Result<i64> {
    let cookie = session.query_i64("PRAGMA schema_version", args([])).await?;
    Ok(cookie.unwrap_or(0))
}

async fn has_change_table(session: &mut SqliteSession) -> Result<bool> {
    let sql = "SELECT count(*) FROM sqlite_master WHERE type = 'table' AND name IN (?, ?)";
    Ok(session
        .query_i64(sql, args([CHANGES_TABLE, JOBS_TABLE]))
        .await?
        == Some(2))
}

/// Removes the job's triggers and change entries. Drops the CDC tables if no other job uses them.
pub(crate) async fn remove_capture(path: &Path, job: &JobUid) -> Result<()> {
    match tokio::fs::metadata(path).await {
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(()),
        _ => {}
    }
    let mut session = open_session(path, OpenMode::Write).await?;
    let released = async {
        session.begin_write(limits::BEGIN_DEADLINE_MS).await?;
        if has_change_table(&mut session).await? {
            drop_triggers(&mut session, job, &[]).await?;
            let own = format!(
                "(SELECT no FROM {JOBS_TABLE} WHERE job = {})",
                literal(&job.0)
            );
            let sql = format!(
                "DELETE FROM {CHANGES_TABLE} WHERE job = {own} AND id < (SELECT max(id) FROM {CHANGES_TABLE})"
            );
            session.run(&sql, args([])).await?;
            // The table is missing if an older Sterna version started the job.
            let sql = format!("CREATE TABLE IF NOT EXISTS {VACUUM_SENTINEL} (job TEXT)");
            session.run_timed(&sql, args([])).await?;
            for table in [VACUUM_SENTINEL, JOBS_TABLE] {
                let sql = format!("DELETE FROM {table} WHERE job = ?");
                session.run_timed(&sql, args([&job.0])).await?;
            }
            let sql = format!("SELECT count(*) FROM {JOBS_TABLE}");
            if session.query_i64(&sql, args([])).await? == Some(0) {
                for table in [CHANGES_TABLE, JOBS_TABLE, VACUUM_SENTINEL] {
                    let sql = format!("DROP TABLE {table}");
                    session.run(&sql, args([])).await?;
                }
            }
        }
        session.commit().await
    };
    let released = released.await;
    session.close().await;
    released
}

pub(crate) async fn log_end(path: &Path) -> Result<Position> {
    let mut session = open_session(path, OpenMode::Read).await?;
    let id = snapshot_position(&mut session).await;
    session.close().await;
    let id = id?.parse().unwrap_or(0);
    let position = SqlitePosition {
        id,
        ..SqlitePosition::default()
    };
    Ok(position.to_position())
}

/// Returns the last change ID visible to the open transaction, which identifies its snapshot.
pub(crate) async fn snapshot_position(session: &mut SqliteSession) -> Result<String> {
    if !has_change_table(session).await? {
        let what = "the source database has no change table (sterna_changes): it was dropped, or the \
             job's CDC setup was lost";
        return Err(Error::permanent(Code::LogLost, what));
    }
    Ok(last_change_id(session).await?.to_string())
}

pub(crate) async fn log_state(path: &Path, _job: &JobUid, position: &Position) -> Result<LogState> {
    let end = log_end(path).await?;
    let entries = end.order.1.saturating_sub(position.order.1);
    Ok(LogState {
        behind_bytes: entries.saturating_mul(ENTRY_BYTES),
        headroom_bytes: None,
        headroom_ms: None,
        end: end.order,
    })
}

pub(crate) async fn log_position(path: &Path, text: &str) -> Result<StartPosition> {
    let position = SqlitePosition::parse(text)?;
    let mut session = open_session(path, OpenMode::Read).await?;
    let identity = match has_change_table(&mut session).await {
        Ok(true) => {
            let sql = format!("SELECT min(identity) FROM {JOBS_TABLE}");
            let row = session.query_row(&sql, args([])).await?;
            row.map(|row| cell::<Option<String>>(&row, 0)).transpose()?
        }
        Ok(false) => None,
        Err(error) => return Err(error),
    };
    session.close().await;
    match identity.flatten() {
        Some(identity) => Ok(StartPosition {
            position: position.to_position(),
            identity,
        }),
        None => Err(log_lost_error(
            path,
            "no job is capturing changes in this database",
        )),
    }
}

/// Implements `CdcSource::capturing_jobs`.
pub(crate) async fn capturing_jobs(path: &Path) -> Result<Vec<JobUid>> {
    let mut session = open_session(path, OpenMode::Read).await?;
    let mut jobs = Vec::new();
    if has_change_table(&mut session).await? {
        for row in session
            .query("SELECT job FROM sterna_log", args([]))
            .await?
        {
            jobs.push(JobUid(cell(&row, 0)?));
        }
    }
    session.close().await;
    Ok(jobs)
}

/// Implements `LogPositions::lineage`. Only the change table identifies a file, and it can be dropped.
pub(crate) async fn lineage(path: &Path, origin: &SourceOrigin) -> Result<Lineage> {
    let mut session = open_session(path, OpenMode::Read).await?;
    let others = format!("SELECT count(*) FROM {JOBS_TABLE} WHERE identity <> ?");
    let is_same = has_change_table(&mut session).await?
        && session
            .query_i64(&others, args([&origin.start.identity]))
            .await?
            == Some(0);
    session.close().await;
    Ok(if is_same {
        Lineage::Descendant
    } else {
        Lineage::Unknown
    })
}

/// Parses a position and returns its sort order, or `None` if it is invalid.
pub(crate) fn parse_log_order(text: &str) -> Option<LogOrder> {
    let position = SqlitePosition::parse(text).ok()?;
    Some(position.to_position().order)
}

pub(crate) async fn open_change_stream(
    path: &Path,
    request: StreamRequest,
) -> Result<Box<dyn ChangeStream>> {
    Ok(Box::new(
        change_stream::SqliteChangeStream::start(path, request).await?,
    ))
}

pub(crate) fn is_in_snapshot(origin: &SourceTransaction, snapshot: &str) -> Result<bool> {
    match snapshot.parse::<u64>() {
        Ok(last) => Ok(origin.order <= LogOrder(0, last)),
        Err(_) => {
            let what = format!("{snapshot:?} is not a valid SQLite snapshot position");
            Err(Error::permanent(Code::Internal, what))
        }
    }
}

pub(crate) async fn refresh_pragmas(path: &Path, objects: &mut Vec<SchemaObject>) -> Result<()> {
    let mut session = open_session(path, OpenMode::Read).await?;
    let settings = schema_objects::read_header_pragmas(&mut session).await;
    session.close().await;
    objects.retain(|object| object.kind != "pragma");
    objects.extend(settings?);
    Ok(())
}

pub(crate) async fn read_next_value(path: &Path, table: &TableSchema) -> Result<Option<u64>> {
    if !table.columns.iter().any(|column| column.auto_increment) {
        return Ok(None);
    }
    let mut session = SqliteSession::open_pooled(path, Role::Source, OpenMode::Read, 2).await?;
    let next = inspection::next_autoincrement(&mut session, &table.name).await;
    session.close().await;
    next
}

/// Appends a change ID as a statement parameter.
fn bind_id(arguments: &mut SqliteParams, id: u64) {
    bind(arguments, i64::try_from(id).unwrap_or(i64::MAX));
}
