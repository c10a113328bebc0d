//! Cutover support for SQLite: the write block, readiness checks and `AUTOINCREMENT` values.
//!
//! Three triggers per table reject writes while the job's row in `sterna_gate` is marked closed.
//! SQLite has a single writer, so updating that row waits for the current writer, and no later
//! writer can use an older snapshot.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::time::{Duration, Instant};

use async_trait::async_trait;
use common::base::error_code::{Code, ErrorClass};
use common::base::id::TableNo;
use common::base::limits;
use common::cutover::block_scope::{BlockScope, trigger_condition};
use common::cutover::key_generators::KeyGenerator;
use common::cutover::shard_sequences::{SeriesChange, ShardSequence};
use common::cutover::{SequenceValue, WriteBlockMethod};
use common::plan::preflight_result::{Check, CheckScope};
use common::schema::{TableRef, TableSchema};
use connector_base::api::write_block::{
    BLOCK_TRIGGER_PREFIX, ChildTable, InstalledWriteBlock, WriteBlockListing,
};
use connector_base::shared::preflight::check_result_builders::{check_not_run, format_name_list};
use connector_base::{
    CutoverCounters, CutoverRole, ExternalWrites, Result, Role, WriteBaselineRequest,
    WriteBlockRequest, WriteBlocker,
};

use crate::SqliteConnector;
use crate::catalog::inspection;
use crate::catalog::virtual_tables::is_virtual;
use crate::connection::session::{OpenMode, SqliteRow, SqliteSession, args, cell, literal, quote};
use crate::ddl::schema_tasks;
use crate::load::metadata_tables::is_internal_name;
use crate::preflight::reverse_capture_notice;

/// The table that holds each job's write block state. Its `closed` column is 2 only within a Sterna
/// transaction that bypasses the block, so other connections never see that value.
const BLOCK_TABLE: &str = "sterna_gate";
/// The operations that each get a write-blocking trigger.
const EVENTS: [&str; 3] = ["INSERT", "UPDATE", "DELETE"];
/// Number of tables whose triggers are created per transaction. Each transaction blocks writers for
/// about 0.1 s.
const TABLES_PER_TRANSACTION: usize = 100;
/// Maximum wait for the write lock in the readiness check. A longer transaction would extend the
/// write downtime.
const LONG_TRANSACTION_MS: u64 = 2_000;

/// Lets the open transaction bypass the write-blocking triggers, which stay enabled whenever CDC
/// triggers must fire. Returns `false` if no write block is installed.
pub(crate) async fn begin_bypass(session: &mut SqliteSession) -> Result<bool> {
    let has_gates = has_block_table(session).await?;
    if has_gates {
        let sql = format!("UPDATE {BLOCK_TABLE} SET closed = 2 WHERE closed = 1");
        session.run_timed(&sql, args([])).await?;
    }
    Ok(has_gates)
}

/// Reverts [`begin_bypass`]. Must be called before the transaction commits.
pub(crate) async fn end_bypass(session: &mut SqliteSession) -> Result<()> {
    let sql = format!("UPDATE {BLOCK_TABLE} SET closed = 1 WHERE closed = 2");
    session.run_timed(&sql, args([])).await?;
    Ok(())
}

async fn has_block_table(session: &mut SqliteSession) -> Result<bool> {
    let sql = "SELECT count(*) FROM sqlite_master WHERE type = 'table' AND name = ?";
    Ok(session.query_i64(sql, args([BLOCK_TABLE])).await? == Some(1))
}

fn endpoint_role(work: &WriteBlockRequest) -> Role {
    match work.end {
        CheckScope::Target => Role::Target,
        CheckScope::Source | CheckScope::Both => Role::Source,
    }
}

async fn open_session(path: &Path, work: &WriteBlockRequest) -> Result<SqliteSession> {
    SqliteSession::open(path, endpoint_role(work), OpenMode::Write, 2).await
}

async fn is_blocked(session: &mut SqliteSession, work: &WriteBlockRequest) -> Result<bool> {
    if !has_block_table(session).await? {
        return Ok(false);
    }
    let sql = format!("SELECT closed FROM {BLOCK_TABLE} WHERE job = ?");
    let closed = session.query_i64(&sql, args([&work.job.0])).await?;
    Ok(closed.is_some_and(|closed| closed != 0))
}

/// Begins a write transaction, waiting for the current writer to finish, and then checks the lease.
async fn acquire_write_lock(session: &mut SqliteSession, work: &WriteBlockRequest) -> Result<()> {
    let locked = session.begin_write(limits::WRITE_BLOCK_WAIT_MS).await;
    locked.map_err(|error| match error.class {
        ErrorClass::Transient => {
            let blockers = ["another process that holds the database's write lock".to_owned()];
            work.in_the_way("changing the write block state", &blockers)
        }
        _ => error,
    })?;
    work.current.still_ours().await
}

async fn read_token(session: &mut SqliteSession, work: &WriteBlockRequest) -> Result<Option<u64>> {
    if !has_block_table(session).await? {
        return Ok(None);
    }
    let sql = format!("SELECT turn FROM {BLOCK_TABLE} WHERE job = ?");
    Ok(session
        .query_i64(&sql, args([&work.job.0]))
        .await?
        .map(i64::unsigned_abs))
}

/// Enables or disables the write block in the open transaction, after checking the fencing token.
/// Returns `false` if the job has no write block.
async fn update_block_state(
    session: &mut SqliteSession,
    work: &WriteBlockRequest,
    blocked: bool,
) -> Result<bool> {
    let (job, token) = (literal(&work.job.0), work.turn);
    let Some(held) = read_token(session, work).await? else {
        return Ok(false);
    };
    if held > token {
        return Err(work.passed(&held.to_string()));
    }
    let blocked = u8::from(blocked);
    let sql =
        format!("UPDATE {BLOCK_TABLE} SET closed = {blocked}, turn = {token} WHERE job = {job}");
    session.run_timed(&sql, args([])).await?;
    Ok(true)
}

/// Enables or disables the write block in a new transaction. Returns `false` if the job has no
/// write block.
async fn set_blocked(
    path: &Path,
    work: &WriteBlockRequest,
    scope: &BlockScope,
    blocked: bool,
) -> Result<bool> {
    let mut session = open_session(path, work).await?;
    let result = async {
        acquire_write_lock(&mut session, work).await?;
        let installed = update_block_state(&mut session, work, blocked).await?;
        if installed && blocked {
            // A missing trigger would let writes through undetected, so fail before blocking any
            // writer.
            let existing = list_block_triggers(&mut session, work).await?;
            let mut guarded = work
                .tables
                .iter()
                .filter(|table| !is_virtual(table) && scope.blocks(table));
            if let Some(bare) = guarded.find(|table| !has_block_triggers(&existing, table)) {
                let mut error = work.unguarded();
                error.failure.what = format!(
                    "write-blocking triggers of table {} are missing: they were dropped \
                     outside this job",
                    bare.name
                );
                return Err(error);
            }
        }
        session.commit().await?;
        Ok(installed)
    };
    let result = result.await;
    session.close().await;
    result
}

/// Returns the name and table of each of the job's write-blocking triggers.
async fn list_block_triggers(
    session: &mut SqliteSession,
    work: &WriteBlockRequest,
) -> Result<Vec<(String, String)>> {
    let prefix = format!("{BLOCK_TRIGGER_PREFIX}{}_", work.job);
    let sql = format!(
        "SELECT name, tbl_name FROM sqlite_master WHERE type = 'trigger' AND substr(name, 1, {}) = ?",
        prefix.len()
    );
    let rows = session.query(&sql, args([&prefix])).await?;
    let guard = |row: &SqliteRow| Ok((cell(row, 0)?, cell(row, 1)?));
    rows.iter().map(guard).collect()
}

/// Returns whether `table` has write-blocking triggers for insert, update and delete.
fn has_block_triggers(triggers: &[(String, String)], table: &TableSchema) -> bool {
    let on = |(_, name): &&(String, String)| name.eq_ignore_ascii_case(&table.name);
    triggers.iter().filter(on).count() == EVENTS.len()
}

/// Returns the statements that create a table's write-blocking triggers.
fn block_trigger_sql(
    work: &WriteBlockRequest,
    scope: &BlockScope,
    no: usize,
    table: &TableSchema,
) -> [String; 3] {
    let (job, message) = (literal(&work.job.0), literal(&work.refusal()));
    EVENTS.map(|event| {
        let letter = event[..1].to_ascii_lowercase();
        let name = quote(&format!("{BLOCK_TRIGGER_PREFIX}{}_{no}_{letter}", work.job));
        // Before an insert, the rowid is not assigned yet.
        let (timing, in_scope) = match scope.predicate(table) {
            Some(predicate) => ("AFTER", trigger_condition(predicate, event) + " AND "),
            None => ("BEFORE", String::new()),
        };
        format!(
            "CREATE TRIGGER {name} {timing} {event} ON {} WHEN {in_scope}(SELECT closed FROM {BLOCK_TABLE} \
             WHERE job = {job}) = 1 BEGIN SELECT RAISE(ABORT, {message}); END",
            quote(&table.name)
        )
    })
}

async fn install_write_block(
    path: &Path,
    work: &WriteBlockRequest,
    scope: &BlockScope,
    closed: bool,
) -> Result<()> {
    let mut session = open_session(path, work).await?;
    let armed = async {
        acquire_write_lock(&mut session, work).await?;
        let create = format!(
            "CREATE TABLE IF NOT EXISTS {BLOCK_TABLE} (job TEXT PRIMARY KEY, closed INT NOT NULL, turn INT NOT \
             NULL, table_list TEXT)"
        );
        session.run_timed(&create, args([])).await?;
        if !update_block_state(&mut session, work, closed).await? {
            let row = format!(
                "INSERT INTO {BLOCK_TABLE} (job, closed, turn) VALUES ({}, {}, {})",
                literal(&work.job.0),
                u8::from(closed),
                work.turn
            );
            session.run_timed(&row, args([])).await?;
        }
        session.commit().await?;
        for some in work.tables.chunks(TABLES_PER_TRANSACTION) {
            acquire_write_lock(&mut session, work).await?;
            create_missing_triggers(&mut session, work, scope, some).await?;
            session.commit().await?;
        }
        Ok(())
    };
    let armed = armed.await;
    session.close().await;
    armed
}

/// Creates the write-blocking triggers for the tables that lack them.
async fn create_missing_triggers(
    session: &mut SqliteSession,
    work: &WriteBlockRequest,
    scope: &BlockScope,
    tables: &[TableSchema],
) -> Result<()> {
    let existing = list_block_triggers(session, work).await?;
    // A request may cover only some of the blocked tables, so new triggers get unused numbers.
    let number = |(name, _): &(String, String)| name.rsplit('_').nth(1)?.parse::<usize>().ok();
    let highest = existing.iter().filter_map(number).max();
    let unused = highest.map_or(0, |no| no + 1)..;
    for (no, table) in unused.zip(
        tables
            .iter()
            .filter(|table| !is_virtual(table) && scope.blocks(table)),
    ) {
        if has_block_triggers(&existing, table) {
            continue;
        }
        // Replace an incomplete set of triggers.

        for (name, _) in existing
            .iter()
            .filter(|(_, on)| on.eq_ignore_ascii_case(&table.name))
        {
            let drop = format!("DROP TRIGGER {}", quote(name));
            session.run_timed(&drop, args([])).await?;
        }
        for create in block_trigger_sql(work, scope, no, table) {
            session.run_timed(&create, args([])).await?;
        }
    }
    Ok(())
}

async fn drop_block_triggers(session: &mut SqliteSession, work: &WriteBlockRequest) -> Result<()> {
    for (name, _) in list_block_triggers(session, work).await? {
        let drop = format!("DROP TRIGGER {}", quote(&name));
        session.run_timed(&drop, args([])).await?;
    }
    Ok(())
}

/// Returns false for a block table that an older version created.
async fn has_table_list(session: &mut SqliteSession) -> Result<bool> {
    let sql = "SELECT count(*) FROM pragma_table_info(?) WHERE name = 'table_list'";
    Ok(session.query_i64(sql, args([BLOCK_TABLE])).await? == Some(1))
}

async fn drop_idle_triggers(session: &mut SqliteSession, work: &WriteBlockRequest) -> Result<()> {
    acquire_write_lock(session, work).await?;
    if !is_blocked(session, work).await? && update_block_state(session, work, false).await? {
        drop_block_triggers(session, work).await?;
        if !has_table_list(session).await? {
            let add = format!("ALTER TABLE {BLOCK_TABLE} ADD table_list TEXT");
            session.run_timed(&add, args([])).await?;
        }
        let sql = format!("UPDATE {BLOCK_TABLE} SET table_list = ? WHERE job = ?");
        session
            .run_timed(&sql, args([&work.table_list(None), &work.job.0]))
            .await?;
    }
    session.commit().await
}

/// Describes the foreign keys between the job's tables and other tables.
async fn list_boundary_keys(path: &Path, work: &WriteBlockRequest) -> Result<Vec<String>> {
    let mut session = open_session(path, work).await?;
    let sql = "SELECT DISTINCT t.name, k.\"table\" FROM sqlite_master t, \
               pragma_foreign_key_list(t.name) k WHERE t.type = 'table'";
    let rows = session.query(sql, args([])).await;
    session.close().await;
    let own = BTreeSet::from_iter(
        work.tables
            .iter()
            .map(|table| table.name.to_ascii_lowercase()),
    );
    let mut keys = Vec::new();
    for row in rows? {
        let (child, parent): (String, String) = (cell(&row, 0)?, cell(&row, 1)?);
        if own.contains(&child.to_ascii_lowercase()) != own.contains(&parent.to_ascii_lowercase()) {
            keys.push(format!("{child} to {parent}"));
        }
    }
    Ok(keys)
}

async fn remove_write_block(path: &Path, work: &WriteBlockRequest) -> Result<()> {
    let mut session = open_session(path, work).await?;
    let removed = async {
        acquire_write_lock(&mut session, work).await?;
        // This also fails if a worker with a newer fencing token has changed the block.
        let installed = update_block_state(&mut session, work, false).await?;
        drop_block_triggers(&mut session, work).await?;
        if installed {
            let delete = format!(
                "DELETE FROM {BLOCK_TABLE} WHERE job = {}",
                literal(&work.job.0)
            );
            session.run_timed(&delete, args([])).await?;
            let left = format!("SELECT count(*) FROM {BLOCK_TABLE}");
            if session.query_i64(&left, args([])).await? == Some(0) {
                let drop = format!("DROP TABLE {BLOCK_TABLE}");
                session.run_timed(&drop, args([])).await?;
            }
        }
        session.commit().await
    };
    let removed = removed.await;
    session.close().await;
    removed
}

/// Waits until the current write transaction, if any, has ended.
async fn wait_for_writer(path: &Path, work: &WriteBlockRequest) -> Result<()> {
    let mut session = open_session(path, work).await?;
    let locked = acquire_write_lock(&mut session, work).await;
    // Nothing was written, so a failed rollback is harmless.
    let _ = session.rollback().await;
    session.close().await;
    locked
}

/// Returns whether one transaction holds the write lock for all of `wait_ms`. SQLite does not queue
/// waiters, so a series of short transactions, such as the job's own, can also make the wait fail.
async fn has_long_transaction(session: &mut SqliteSession, wait_ms: u64) -> Result<bool> {
    // Other connections' commits change the version. Without WAL, a writer can block reading it.
    let sql = "PRAGMA data_version";
    let before = session.query_i64(sql, args([])).await.ok();
    let locked = session.begin_write(wait_ms).await;
    // Nothing was written, so a failed rollback is harmless.
    let _ = session.rollback().await;
    match locked {
        Ok(()) => Ok(false),
        Err(error) if error.class == ErrorClass::Transient => {
            let after = session.query_i64(sql, args([])).await.ok();
            Ok(after.is_none() || after == before)
        }
        Err(error) => Err(error),
    }
}

/// Checks that no transaction holds the write lock for `LONG_TRANSACTION_MS`.
async fn check_long_transactions(path: &Path, work: &WriteBlockRequest) -> Result<Check> {
    let name = "write-stop-transactions";
    let mut session = open_session(path, work).await?;
    let is_held = has_long_transaction(&mut session, LONG_TRANSACTION_MS).await;
    session.close().await;
    if !is_held? {
        let found = "no long-running transaction holds the write lock";
        return Ok(Check::passed(name, work.end, found));
    }
    let found = format!(
        "a transaction has held the write lock for more than {} s",
        LONG_TRANSACTION_MS / 1_000
    );
    Ok(Check::failed(name, work.end, Code::OpenTransaction, found)
        .means("during a cutover, writes would stay blocked until that transaction ends")
        .fix("-- wait until the transaction has ended, then run the same command again"))
}

async fn read_sequences(path: &Path, work: &WriteBlockRequest) -> Result<Vec<SequenceValue>> {
    let mut session = open_session(path, work).await?;
    let mut numbers = Vec::new();
    let read = async {
        for (no, table) in (0u32..).map(TableNo).zip(&work.tables) {
            let Some(column) = table.columns.iter().find(|column| column.auto_increment) else {
                continue;
            };
            let next = inspection::next_autoincrement(&mut session, &table.name).await?;
            numbers.extend(next.map(|next| SequenceValue {
                table: Some(no),
                name: column.name.clone(),
                next,
            }));
        }
        Ok(())
    };
    let read: Result<()> = read.await;
    session.close().await;
    read.map(|()| numbers)
}

async fn advance_sequences(
    path: &Path,
    work: &WriteBlockRequest,
    numbers: &[SequenceValue],
) -> Result<()> {
    let mut session = open_session(path, work).await?;
    let raised = async {
        acquire_write_lock(&mut session, work).await?;
        for number in numbers {
            let table = number.table.and_then(|no| work.tables.get(no.0 as usize));
            if let Some(table) = table {
                let counted = TableSchema {
                    auto_increment: Some(number.next),
                    ..table.clone()
                };
                schema_tasks::set_next_value(&mut session, &counted).await?;
            }
        }
        session.commit().await
    };
    let raised = raised.await;
    session.close().await;
    raised
}

async fn list_write_blocks(session: &mut SqliteSession) -> Result<Vec<InstalledWriteBlock>> {
    let mut gates = Vec::new();
    if !has_block_table(session).await? {
        return Ok(gates);
    }
    let list = if has_table_list(session).await? {
        "coalesce(table_list, '')"
    } else {
        "''"
    };
    let sql = format!("SELECT job, closed, {list} FROM {BLOCK_TABLE}");
    for row in session.query(&sql, args([])).await? {
        let (job, closed): (String, i64) = (cell(&row, 0)?, cell(&row, 1)?);
        let sql = "SELECT DISTINCT tbl_name FROM sqlite_master WHERE type = 'trigger' AND instr(name, ?) = 1";
        let prefix = format!("{BLOCK_TRIGGER_PREFIX}{job}_");
        let list: String = cell(&row, 2)?;
        let mut block = InstalledWriteBlock::new(job, closed == 0, &list);
        for table in session.query(sql, args([&prefix])).await? {
            block.tables.push(TableRef {
                schema: None,
                name: cell(&table, 0)?,
            });
        }
        gates.push(block);
    }
    Ok(gates)
}

#[async_trait]
impl WriteBlocker for SqliteConnector {
    async fn run_prechecks(&self, work: &WriteBlockRequest, role: CutoverRole) -> Vec<Check> {
        let privileges = match self.require_writable(&self.path).await {
            Ok(()) if work.stop == WriteBlockMethod::ReadOnly => {
                let why = "SQLite cannot make a database read-only for other processes";
                work.never_read_only(why, "applications could continue writing")
            }
            Ok(()) => Check::passed(
                "write-stop-rights",
                work.end,
                "the database file is writable",
            ),
            Err(error) => check_not_run("write-stop-rights", work.end, error),
        };
        let free = check_long_transactions(&self.path, work).await;
        let free =
            free.unwrap_or_else(|error| check_not_run("write-stop-transactions", work.end, error));
        let triggers = work.stop.is_triggers();
        let unblockable = { work.tables.iter() }.filter(|table| triggers && is_virtual(table));
        let unblockable: Vec<String> = unblockable.map(|table| table.name.clone()).collect();
        let name = "write-stop-gaps";
        let gaps = if unblockable.is_empty() {
            Check::passed(name, work.end, work.gaps("DDL", ""))
        } else {
            let found = format!(
                "virtual tables stay writable: {}",
                format_name_list(&unblockable)
            );
            // Only the source can be blocked by another method.
            let check = if role == CutoverRole::Old && work.end == CheckScope::Source {
                Check::failed(name, work.end, Code::CheckFound, found)
                    .fix("-- stop the writers by hand or with a hook: see `stop` in [cutover]")
            } else {
                Check::warning(name, work.end, Code::CheckFound, found)
                    .fix("-- make sure that applications write only to the active side")
            };
            check.means(
                "writes to these virtual tables cannot be blocked, because SQLite does \
                     not allow triggers on them",
            )
        };
        let mut checks = vec![privileges, free, gaps];
        if role == CutoverRole::Old {
            checks.push(work.check_boundary_keys(list_boundary_keys(&self.path, work).await));
        } else {
            checks.push(reverse_capture_notice(work.end));
        }
        if triggers && role == CutoverRole::Old {
            let cost = "the write-blocking triggers add one row lookup per changed row until they \
                 are removed";
            checks.push(Check::passed("write-stop-cost", work.end, cost));
        }
        checks
    }

    async fn time_round_trip(&self, work: &WriteBlockRequest) -> Result<Duration> {
        self.fencing_token(work).await.map(|_| Duration::ZERO)
    }

    async fn covering_gates(&self, role: Role) -> Result<WriteBlockListing> {
        self.gates(role).await
    }

    async fn gates(&self, role: Role) -> Result<WriteBlockListing> {
        if !self.exists().await? {
            return Ok(WriteBlockListing::Known(Vec::new()));
        }
        let mut session = SqliteSession::open(&self.path, role, OpenMode::Read, 2).await?;
        let gates = list_write_blocks(&mut session).await;
        session.close().await;
        gates.map(WriteBlockListing::Known)
    }

    async fn install(&self, work: &WriteBlockRequest, closed: bool) -> Result<Duration> {
        // Every transaction of the installation holds the database's only write lock.
        let started = Instant::now();
        install_write_block(&self.path, work, &self.block_scope, closed).await?;
        Ok(started.elapsed())
    }

    async fn fencing_token(&self, work: &WriteBlockRequest) -> Result<Option<u64>> {
        let mut session = open_session(&self.path, work).await?;
        let token = read_token(&mut session, work).await;
        session.close().await;
        token
    }

    async fn raise_fencing_token(&self, work: &WriteBlockRequest) -> Result<()> {
        let mut session = open_session(&self.path, work).await?;
        let raised = async {
            acquire_write_lock(&mut session, work).await?;
            let blocked = is_blocked(&mut session, work).await?;
            update_block_state(&mut session, work, blocked).await?;
            session.commit().await
        };
        let raised = raised.await;
        session.close().await;
        raised
    }

    async fn still_guarded(&self, _: &WriteBlockRequest) -> Result<()> {
        Ok(())
    }

    async fn close(&self, work: &WriteBlockRequest) -> Result<()> {
        if !work.stop.is_triggers() {
            return wait_for_writer(&self.path, work).await;
        }
        if set_blocked(&self.path, work, &self.block_scope, true).await? {
            Ok(())
        } else {
            Err(work.unguarded())
        }
    }

    async fn columns(&self, work: &WriteBlockRequest) -> Result<Vec<(TableRef, String)>> {
        let mut session = open_session(&self.path, work).await?;
        let sql = "SELECT t.name, c.name FROM pragma_table_list t, pragma_table_xinfo(t.name) c WHERE \
                   t.schema = 'main' AND t.type = 'table'";
        let rows = session.query(sql, args([])).await;
        session.close().await;
        let mut columns = Vec::new();
        for row in rows? {
            let name: String = cell(&row, 0)?;
            if !is_internal_name(&name) {
                columns.push((TableRef { schema: None, name }, cell(&row, 1)?));
            }
        }
        Ok(columns)
    }

    async fn unlisted_children(&self, _: &WriteBlockRequest) -> Result<Vec<ChildTable>> {
        Ok(Vec::new())
    }

    async fn open(&self, work: &WriteBlockRequest) -> Result<()> {
        set_blocked(&self.path, work, &self.block_scope, false)
            .await
            .map(drop)
    }

    async fn disarm(&self, work: &WriteBlockRequest) -> Result<()> {
        remove_write_block(&self.path, work).await
    }

    async fn drop_triggers(&self, work: &WriteBlockRequest) -> Result<()> {
        let mut session = open_session(&self.path, work).await?;
        let dropped = drop_idle_triggers(&mut session, work).await;
        session.close().await;
        dropped
    }

    async fn overlaps(&self, work: &WriteBlockRequest, other: &str) -> Result<bool> {
        let mut session = open_session(&self.path, work).await?;
        let pattern = format!("{BLOCK_TRIGGER_PREFIX}{other}_*_i");
        let sql = "SELECT lower(tbl_name), sql FROM sqlite_master WHERE name GLOB ?";
        let mut triggers = BTreeMap::<String, String>::new();
        for row in session.query(sql, args([&pattern])).await? {
            triggers.insert(cell(&row, 0)?, cell(&row, 1)?);
        }
        let marks = [" WHEN ", " AND (SELECT closed "];
        let queries = self
            .block_scope
            .overlap_queries(&work.tables, marks, |table| {
                let trigger = triggers.get(&table.name.to_ascii_lowercase())?;
                Some((quote(&table.name), trigger.clone()))
            });
        for sql in queries {
            if session.query_row(&sql, args([])).await?.is_some() {
                return Ok(true);
            }
        }
        Ok(false)
    }

    async fn new_write_baseline(
        &self,
        _: &WriteBaselineRequest,
        _: Option<&str>,
    ) -> Result<Option<String>> {
        Ok(None)
    }

    async fn external_writes(&self, work: &WriteBlockRequest) -> Result<ExternalWrites> {
        let mut session = open_session(&self.path, work).await?;
        let shut = is_blocked(&mut session, work).await;
        session.close().await;
        Ok(if shut? {
            ExternalWrites::Shut
        } else {
            ExternalWrites::Unknown(
                "SQLite does not record which process wrote to a database".to_owned(),
            )
        })
    }
}

#[async_trait]
impl CutoverCounters for SqliteConnector {
    async fn key_generators(&self, work: &WriteBlockRequest) -> Result<Vec<KeyGenerator>> {
        Ok(KeyGenerator::for_auto_increment(&work.tables, 1, 1))
    }

    async fn auto_increment_series(&self) -> Result<Option<(u64, u64)>> {
        Ok(Some((1, 1)))
    }

    async fn shard_sequences(&self, _: Role, _: &[TableSchema]) -> Result<Vec<ShardSequence>> {
        Ok(Vec::new())
    }

    async fn interleave_sequences(&self, _: &WriteBlockRequest, _: &[SeriesChange]) -> Result<()> {
        Ok(())
    }

    fn interleave_script(&self, _: &SeriesChange) -> String {
        String::new()
    }

    async fn counter_values(&self, work: &WriteBlockRequest) -> Result<Vec<SequenceValue>> {
        read_sequences(&self.path, work).await
    }

    async fn raise_counters(
        &self,
        work: &WriteBlockRequest,
        numbers: &[SequenceValue],
    ) -> Result<()> {
        advance_sequences(&self.path, work, numbers).await
    }

    async fn continue_counters(
        &self,
        work: &WriteBlockRequest,
        numbers: &[SequenceValue],
    ) -> Result<()> {
        self.raise_counters(work, numbers).await
    }

    async fn reset_counters(
        &self,
        work: &WriteBlockRequest,
        numbers: &[SequenceValue],
    ) -> Result<()> {
        self.continue_counters(work, numbers).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn consecutive_transactions_are_not_a_long_transaction() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("busy.db");
        let writer = rusqlite::Connection::open(&path).unwrap();
        let setup = "PRAGMA journal_mode = WAL; PRAGMA synchronous = OFF; CREATE TABLE t (n)";
        writer.execute_batch(setup).unwrap();
        writer.busy_timeout(Duration::ZERO).unwrap();
        let opened = SqliteSession::open(&path, Role::Target, OpenMode::Write, 2).await;
        let mut session = opened.unwrap();

        writer.execute_batch("BEGIN IMMEDIATE").unwrap();
        assert!(has_long_transaction(&mut session, 0).await.unwrap());

        let mut probe = Box::pin(has_long_transaction(&mut session, 500));
        loop {
            if let Ok(is_long) = tokio::time::timeout(Duration::from_millis(20), &mut probe).await {
                assert!(!is_long.unwrap());
                break;
            }
            // This fails if the probe gets the lock between two transactions.
            let _ = writer.execute_batch("INSERT INTO t VALUES (1); COMMIT; BEGIN IMMEDIATE");
        }
    }
}
