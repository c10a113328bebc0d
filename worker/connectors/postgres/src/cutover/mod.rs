//! Blocks application writes to a database during cutover.
//!
//! Each table gets triggers that fire for writes to the job's rows, and all triggers call one
//! function. Writes are blocked by replacing that function, which locks no table and takes effect
//! regardless of a transaction's snapshot. The function body records the fencing token of the last
//! change.
//!
//! A transaction that locks a table after the replacement sees the new function, but one that
//! already held its lock may not. Those transactions are awaited, as CREATE INDEX CONCURRENTLY
//! does. LOCK TABLE would also work, but it could wait hours for VACUUM.

mod blocked_tables;
mod read_only_mode;
mod readiness_checks;
mod sequences;
mod shard_sequences;
pub(crate) mod target_write_detection;
mod unreported_schema_changes;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use async_trait::async_trait;
use common::base::error_code::ErrorClass;
use common::base::fault_injection::Fault;
use common::base::limits;
use common::cutover::block_scope::BlockScope;
use common::cutover::key_generators::KeyGenerator;
use common::cutover::shard_sequences::{SeriesChange, ShardSequence};
use common::cutover::{SequenceValue, WriteBlockMethod};
use common::plan::preflight_result::{Check, CheckScope};
use common::schema::{TableRef, TableSchema};
use connector_base::api::write_block::{
    BLOCK_TRIGGER_PREFIX, ChildTable, InstalledWriteBlock, WriteBlockListing,
};
use connector_base::shared::fault_injection;
use connector_base::{
    CutoverCounters, CutoverRole, ExternalWrites, Result, Role, WriteBaselineRequest,
    WriteBlockRequest, WriteBlocker,
};
use serde::Deserialize;
use tokio::time::{Instant, sleep};

use self::BlockFunction::{MayCreate, MustExist};
use self::blocked_tables::{BlockedTable, tables_to_block};
use self::sequences::ValueOrigin;
use crate::Postgres;
use crate::catalog::table_queries::query_as;
use crate::connection::lock_holders;
use crate::connection::quote::{ident, qualified, quote_literal};
use crate::connection::session::{PgEndpoint, PgPurpose, PgSession};
use crate::connection::version::query_rewrite::adapt_fragment;
use crate::connection::version::{Feature, ServerVersion};
use crate::ddl::extension_data::schedulers;
use crate::error::{LOCK_NOT_AVAILABLE, UNDEFINED_TABLE};
use crate::load::metadata_tables;

/// Custom SQLSTATE raised when the write block is changed with an outdated fencing token.
const STALE_TOKEN: &str = "SG001";
/// Lock timeout for creating or dropping a write-blocking trigger. It is short because other
/// sessions queue behind the lock request.
const LOCK_WAIT_MS: u64 = 100;
const RETRY_DELAY_MIN: Duration = Duration::from_millis(400);
const RETRY_DELAY_MAX: Duration = Duration::from_secs(3);
/// Interval between polls for writing transactions that are still open.
const POLL_INTERVAL: Duration = Duration::from_millis(3);

/// Condition on `pg_locks l` that matches the table locks of writing transactions.
const IS_WRITE_LOCK: &str = "l.locktype = 'relation' AND l.granted AND l.mode IN ('RowExclusiveLock', \
     'ShareRowExclusiveLock', 'ExclusiveLock', 'AccessExclusiveLock') AND l.database = (SELECT oid FROM \
     pg_catalog.pg_database WHERE datname = current_database())";

/// Sets REPLICA IDENTITY FULL on the tables that have no primary key. Implements
/// `Publications::enable_full_row_logging`.
pub(crate) async fn set_full_identity(host: &PgEndpoint, tables: &[TableSchema]) -> Result<()> {
    let mut session = host.open_new(Role::Source, PgPurpose::Ddl).await?;
    for table in tables
        .iter()
        .filter(|table| table.primary_key.is_empty() && crate::cdc::prerequisites::is_logged(table))
    {
        let name = qualified(host.schema_of(table.schema.as_deref()), &table.name);
        let sql = format!("ALTER TABLE {name} REPLICA IDENTITY FULL");
        session.run(&sql).await?;
    }
    Ok(())
}

fn endpoint_role(work: &WriteBlockRequest) -> Role {
    match work.end {
        CheckScope::Target => Role::Target,
        CheckScope::Source | CheckScope::Both => Role::Source,
    }
}

/// Opens a new session, which shows that the account can log in and that the address still leads to
/// the job's server. A write stop does so once per side: to block writes, and to advance sequences.
async fn open_session(host: &PgEndpoint, work: &WriteBlockRequest) -> Result<PgSession> {
    Ok(host.open_new(endpoint_role(work), PgPurpose::Ddl).await?)
}

/// Returns a session for the other operations of a write stop, which cost less than a new backend.
async fn pooled_session(host: &PgEndpoint, work: &WriteBlockRequest) -> Result<PgSession> {
    Ok(host.open(endpoint_role(work), PgPurpose::Ddl).await?)
}

/// Returns the unqualified name of the job's write block function.
fn block_function_name(work: &WriteBlockRequest) -> String {
    format!("sterna_gate_{}", work.job)
}

fn block_trigger_name(work: &WriteBlockRequest) -> String {
    format!("{BLOCK_TRIGGER_PREFIX}{}", work.job)
}

/// Returns the qualified name of the write block function, or `None` if it is not installed.
async fn find_function(
    session: &mut PgSession,
    work: &WriteBlockRequest,
) -> Result<Option<String>> {
    let sql = format!(
        "SELECT format('%I.%I', n.nspname, p.proname) FROM pg_catalog.pg_proc p JOIN \
         pg_catalog.pg_namespace n ON n.oid = p.pronamespace WHERE p.proname = {} LIMIT 1",
        quote_literal(&block_function_name(work))
    );
    Ok(session.scalar(&sql).await?)
}

/// Returns the qualified table names as an SQL `text[]` expression.
fn table_names_array(host: &PgEndpoint, tables: &[TableSchema]) -> String {
    let name = |table: &TableSchema| {
        quote_literal(&qualified(
            host.schema_of(table.schema.as_deref()),
            &table.name,
        ))
    };
    let names: Vec<String> = tables.iter().map(name).collect();
    format!("ARRAY[{}]::text[]", names.join(", "))
}

/// Returns the state label of the write block function, and the PL/pgSQL that rejects writes from
/// non-Sterna sessions (empty while writes are allowed).
fn function_body_parts(work: &WriteBlockRequest, closed: bool) -> (&'static str, String) {
    let refuse = format!(
        "IF pg_catalog.current_setting('sterna.pass', true) IS DISTINCT FROM 'on' THEN RAISE EXCEPTION \
         USING ERRCODE = 'read_only_sql_transaction', MESSAGE = {}, HINT = 'Try again in a few seconds; \
         if it lasts, connect to the new server.'; END IF; ",
        quote_literal(&work.refusal())
    );
    if closed {
        ("closed", refuse)
    } else {
        ("open", String::new())
    }
}

/// The qualified name of the write block function, and whether a step may create it. Other steps
/// fail if the function is gone, because nothing would undo their work after a newer step's cleanup.
#[derive(Clone, Copy)]
enum BlockFunction<'a> {
    MayCreate(&'a str),
    MustExist(&'a str),
}

/// Returns a select list that takes the locks for rewriting the write block function: against other
/// workers, and against DROP SCHEMA by any job's cleanup. CREATE OR REPLACE FUNCTION does not lock
/// the schema itself, and a concurrent drop would leave a function that no statement can name.
fn function_locks_sql(function: &str, work: &WriteBlockRequest) -> String {
    format!(
        "pg_catalog.pg_advisory_xact_lock(pg_catalog.hashtextextended({}, 0)), \
         pg_catalog.pg_get_object_address('schema', (pg_catalog.parse_ident({}))[1:1], '{{}}')",
        quote_literal(&block_function_name(work)),
        quote_literal(function)
    )
}

/// Returns a DO block that checks the fencing token and replaces the write block function. Both
/// happen in one statement, so that a worker cannot stall between them. `extra_sql` runs in the same
/// transaction.
fn replace_function_sql(
    function: BlockFunction<'_>,
    work: &WriteBlockRequest,
    (state, refuse): (&str, &str),
    extra_sql: &str,
    version: ServerVersion,
) -> String {
    let (function, or_missing) = match function {
        MayCreate(function) => (function, ""),
        MustExist(function) => (function, " OR held IS NULL"),
    };
    let (token, locks) = (
        work.turn,
        adapt_fragment(&function_locks_sql(function, work), version),
    );
    let body = format!("-- {state} by turn {token}\nBEGIN {refuse}RETURN NULL; END");
    let create = format!(
        "CREATE OR REPLACE FUNCTION {function}() RETURNS trigger LANGUAGE plpgsql AS {}",
        quote_literal(&body)
    );
    let name = quote_literal(&block_function_name(work));
    let block = format!(
        "DECLARE held numeric; BEGIN PERFORM {locks}; SELECT max(substring(prosrc, 'by turn \
         ([0-9]+)')::numeric) INTO held FROM pg_catalog.pg_proc WHERE proname = {name}; IF held > {token}{or_missing} \
         THEN RAISE EXCEPTION USING ERRCODE = '{STALE_TOKEN}', MESSAGE = coalesce(held::text, '?'); END IF; EXECUTE \
         {}; {extra_sql} END",
        quote_literal(&create)
    );
    format!("DO {}", quote_literal(&block))
}

async fn set_blocked(
    session: &mut PgSession,
    function: BlockFunction<'_>,
    work: &WriteBlockRequest,
    closed: bool,
) -> Result<()> {
    let (state, refuse) = function_body_parts(work, closed);
    replace_function(session, function, work, (state, &refuse), "").await
}

/// Replaces the write block function, and runs the optional statement `extra_sql` in the same
/// transaction. Fails if the function already has a newer fencing token.
async fn replace_function(
    session: &mut PgSession,
    function: BlockFunction<'_>,
    work: &WriteBlockRequest,
    state: (&str, &str),
    extra_sql: &str,
) -> Result<()> {
    let extra_sql = match extra_sql {
        "" => String::new(),
        sql => format!("EXECUTE {};", quote_literal(sql)),
    };
    work.current.still_ours().await?;
    let sql = replace_function_sql(
        function,
        work,
        state,
        &extra_sql,
        session.server.version_num,
    );
    match session.run(&sql).await {
        Ok(_) => Ok(()),
        Err(failed) if failed.sqlstate == STALE_TOKEN => {
            // The function raises the current fencing token as its message.
            let held = failed.error.server_message();
            Err(work.passed(held.split(' ').next().unwrap_or_default()))
        }
        Err(failed) => Err(failed.into()),
    }
}

/// Returns the qualified name under which the write block function exists or will be created.
/// Prefers the `sterna` schema if privileges allow.
async fn function_location(
    session: &mut PgSession,
    host: &PgEndpoint,
    work: &WriteBlockRequest,
) -> Result<String> {
    if let Some(function) = find_function(session, work).await? {
        return Ok(function);
    }
    work.current.still_ours().await?;
    let schema = format!(
        "CREATE SCHEMA IF NOT EXISTS {}",
        ident(metadata_tables::METADATA_SCHEMA)
    );
    let _ = session.run(&schema).await;
    let may = format!(
        "SELECT has_schema_privilege(n.oid, 'CREATE')::text FROM pg_catalog.pg_namespace n WHERE \
         n.nspname = {}",
        quote_literal(metadata_tables::METADATA_SCHEMA)
    );
    let schema = match session.scalar(&may).await?.as_deref() {
        Some("true") => metadata_tables::METADATA_SCHEMA,
        _ => host.schema.as_str(),
    };
    Ok(qualified(schema, &block_function_name(work)))
}

/// Runs statements that each lock one table, with a short lock timeout. Retries those that time
/// out, and fails if none succeeds within the time limit. Returns the longest total time of one
/// statement.
async fn run_with_lock_retries(
    session: &mut PgSession,
    work: &WriteBlockRequest,
    action: &str,
    mut left: Vec<String>,
) -> Result<Duration> {
    let mut blocked: BTreeMap<String, Duration> = BTreeMap::new();
    let max_wait = Duration::from_millis(limits::TRIGGER_LOCK_TIMEOUT_MS);
    let (mut deadline, mut delay) = (Instant::now() + max_wait, RETRY_DELAY_MIN);
    let timeout = format!("SET lock_timeout = {LOCK_WAIT_MS}");
    session.run(&timeout).await?;
    while !left.is_empty() {
        let mut retries = Vec::new();
        for sql in std::mem::take(&mut left) {
            work.current.still_ours().await?;
            let started = Instant::now();
            let outcome = session.run(&sql).await;
            *blocked.entry(sql.clone()).or_default() += started.elapsed();
            match outcome {
                Err(failed) if failed.sqlstate == LOCK_NOT_AVAILABLE => retries.push(sql),
                // The table was dropped concurrently.
                Err(failed) if failed.sqlstate == UNDEFINED_TABLE => {}
                done => {
                    done?;
                    (deadline, delay) = (Instant::now() + max_wait, RETRY_DELAY_MIN);
                }
            }
        }
        left = retries;
        if left.is_empty() {
            break;
        }
        if Instant::now() >= deadline {
            let open = lock_holders::open_transactions(session).await?;
            let blockers: Vec<String> = open.into_iter().map(|open| open.description).collect();
            return Err(work.in_the_way(action, &blockers));
        }
        sleep(delay).await;
        delay = RETRY_DELAY_MAX.min(delay * 2);
    }
    session
        .run(&format!("SET lock_timeout = {}", limits::LOCK_WAIT_MS))
        .await?;
    Ok(blocked.into_values().max().unwrap_or_default())
}

/// Returns the virtual IDs of the transactions that hold a write lock on one of the tables.
async fn writing_transactions(session: &mut PgSession, oids: &str) -> Result<BTreeSet<String>> {
    let sql = format!(
        "SELECT DISTINCT l.virtualtransaction FROM pg_catalog.pg_locks l WHERE {IS_WRITE_LOCK} AND \
         l.relation = ANY ({oids})"
    );
    let rows = session.rows(&sql).await?;
    Ok(rows.into_iter().flatten().flatten().collect())
}

/// Waits for the end of every transaction that currently holds a write lock on the tables.
async fn wait_for_writers(
    session: &mut PgSession,
    work: &WriteBlockRequest,
    tables: &[BlockedTable],
) -> Result<()> {
    let oids = readiness_checks::oid_array_literal(tables);
    let deadline = Instant::now() + Duration::from_millis(limits::WRITE_BLOCK_WAIT_MS);
    let mut left = writing_transactions(session, &oids).await?;
    while !left.is_empty() {
        if Instant::now() >= deadline {
            let blockers = readiness_checks::describe_writers(session, &left).await?;
            return Err(work.in_the_way("blocking writes", &blockers));
        }
        sleep(POLL_INTERVAL).await;
        let now = writing_transactions(session, &oids).await?;
        left.retain(|writer| now.contains(writer));
    }
    Ok(())
}

async fn install_write_block(
    host: &PgEndpoint,
    work: &WriteBlockRequest,
    scope: &BlockScope,
    blocked: bool,
) -> Result<Duration> {
    let mut session = open_session(host, work).await?;
    let function = function_location(&mut session, host, work).await?;
    set_blocked(&mut session, MayCreate(&function), work, blocked).await?;
    let tables = tables_to_block(&mut session, host, work, scope).await?;
    let can_replace = session.server.has(Feature::ReplaceTrigger);
    let missing = tables.iter().filter(|table| !table.has_guard);
    let creates = missing.map(|table| table.create_triggers_sql(&function, can_replace));
    let creates = creates.collect();
    let unavailable = run_with_lock_retries(
        &mut session,
        work,
        "creating write-blocking triggers",
        creates,
    )
    .await?;
    if blocked {
        wait_for_writers(&mut session, work, &tables).await?;
    }
    Ok(unavailable)
}

/// Returns the fencing token in the write block function, and the function's definition.
async fn read_token(
    session: &mut PgSession,
    work: &WriteBlockRequest,
) -> Result<Option<(u64, String)>> {
    let sql = format!(
        "SELECT substring(prosrc, 'by turn ([0-9]+)'), pg_get_functiondef(oid) FROM pg_catalog.pg_proc \
         WHERE proname = {}",
        quote_literal(&block_function_name(work))
    );
    let mut cells = session.row(&sql).await?.into_iter().flatten().flatten();
    Ok(cells
        .next()
        .and_then(|token| token.parse().ok())
        .zip(cells.next()))
}

async fn raise_token(host: &PgEndpoint, work: &WriteBlockRequest) -> Result<()> {
    let mut session = open_session(host, work).await?;
    let Some(function) = find_function(&mut session, work).await? else {
        return Ok(());
    };
    let lock = format!("BEGIN; SELECT {}", function_locks_sql(&function, work));
    session.run(&lock).await?;
    match read_token(&mut session, work).await? {
        Some((held, _)) if held > work.turn => Err(work.passed(&held.to_string())),
        Some((held, create)) => {
            let marker = |token| format!("by turn {token}");
            let create = create.replacen(&marker(held), &marker(work.turn), 1);
            session.run(&format!("{create}; COMMIT")).await?;
            Ok(())
        }
        None => Ok(()),
    }
}

async fn block_writes(
    host: &PgEndpoint,
    work: &WriteBlockRequest,
    scope: &BlockScope,
) -> Result<()> {
    let mut session = open_session(host, work).await?;
    let tables = tables_to_block(&mut session, host, work, scope).await?;
    match work.stop {
        WriteBlockMethod::Triggers => activate_triggers(&mut session, work, &tables).await?,
        WriteBlockMethod::ReadOnly => {
            read_only_mode::enable_read_only(&mut session, host, work).await?
        }
        WriteBlockMethod::ByHand | WriteBlockMethod::Hook(_) => {}
    }
    wait_for_writers(&mut session, work, &tables).await
}

/// Makes the installed triggers reject writes.
async fn activate_triggers(
    session: &mut PgSession,
    work: &WriteBlockRequest,
    tables: &[BlockedTable],
) -> Result<()> {
    let Some(function) = find_function(session, work).await? else {
        return Err(work.unguarded());
    };
    // Check first, so that applications are not blocked for a cutover that cannot succeed.
    if let Some(bare) = tables.iter().find(|table| !table.has_guard) {
        let mut error = work.unguarded();
        error.failure.what = format!(
            "the write-blocking trigger of table {} is missing or disabled",
            bare.name
        );
        return Err(error);
    }
    set_blocked(session, MustExist(&function), work, true).await?;
    fault_injection::point(Fault::CutoverCloseMidway).await?;
    Ok(())
}

async fn unblock_writes(
    session: &mut PgSession,
    host: &PgEndpoint,
    work: &WriteBlockRequest,
) -> Result<Option<String>> {
    let function = find_function(session, work).await?;
    if let Some(function) = &function
        && !read_only_mode::disable_read_only(session, host, work, function).await?
    {
        set_blocked(session, MustExist(function), work, false).await?;
    }
    Ok(function)
}

/// DROP TRIGGER holds a weak lock while it waits for the exclusive one, so PostgreSQL would at once abort
/// an application's transaction that also upgrades its lock. LOCK TABLE waits without holding a lock, but
/// PostgreSQL refuses it for a foreign table, and to an owner that has revoked its own write privileges.
async fn drop_block_triggers(session: &mut PgSession, work: &WriteBlockRequest) -> Result<()> {
    let drops = format!(
        "SELECT concat(CASE WHEN c.relkind <> 'f' AND has_table_privilege(c.oid, 'UPDATE, DELETE, TRUNCATE') \
         THEN format('LOCK TABLE ONLY %s; ', c.oid::regclass) END, \
         string_agg(format('DROP TRIGGER IF EXISTS %I ON %s', g.tgname, c.oid::regclass), '; ')) \
         FROM pg_catalog.pg_trigger g JOIN pg_catalog.pg_class c ON c.oid = g.tgrelid \
         WHERE strpos(g.tgname, {}) = 1 AND NOT g.tgisinternal AND g.tgparentid = 0 GROUP BY c.oid, c.relkind",
        quote_literal(&block_trigger_name(work))
    );
    let drops = session.rows(&drops).await?.into_iter().flatten().flatten();
    let drops = drops.collect();
    run_with_lock_retries(session, work, "dropping write-blocking triggers", drops)
        .await
        .map(drop)
}

/// Drops the triggers of a disabled write block, and lists their tables in the function's comment.
async fn drop_idle_triggers(host: &PgEndpoint, work: &WriteBlockRequest) -> Result<()> {
    let mut session = open_session(host, work).await?;
    let Some(function) = find_function(&mut session, work).await? else {
        return Ok(());
    };
    if !read_only_mode::is_in_state(&mut session, work, &["open"]).await? {
        return Ok(());
    }
    let tables = quote_literal(&work.table_list(Some(&host.schema)));
    let comment = format!("COMMENT ON FUNCTION {function}() IS {tables}");
    replace_function(
        &mut session,
        MustExist(&function),
        work,
        ("open", ""),
        &comment,
    )
    .await?;
    drop_block_triggers(&mut session, work).await
}

async fn remove_write_block(host: &PgEndpoint, work: &WriteBlockRequest) -> Result<()> {
    let mut session = open_session(host, work).await?;
    let function = unblock_writes(&mut session, host, work).await?;
    drop_block_triggers(&mut session, work).await?;
    let Some(function) = function else {
        return Ok(());
    };
    work.current.still_ours().await?;
    let drop = format!("DROP FUNCTION IF EXISTS {function}()");
    session.run(&drop).await?;
    // A failure is harmless: the schema stays if it contains other objects or has another owner.
    let drop = format!(
        "DROP SCHEMA IF EXISTS {}",
        ident(metadata_tables::METADATA_SCHEMA)
    );
    let _ = session.run(&drop).await;
    Ok(())
}

/// Lists the write blocks of all jobs in this database. Requires no special privileges.
async fn list_write_blocks(host: &PgEndpoint, role: Role) -> Result<WriteBlockListing> {
    #[derive(Deserialize)]
    struct WriteBlockRow {
        job: String,
        is_open: bool,
        tables: Option<Vec<TableRef>>,
        table_list: String,
    }
    let mut session = host.open(role, PgPurpose::Read).await?;
    let sql = "SELECT substring(p.proname::text, '^sterna_gate_(.*)') AS job, p.prosrc ~ '^-- (open|writable)' \
               AS is_open, (SELECT json_agg(json_build_object('schema', n.nspname, 'name', c.relname)) FROM \
               pg_catalog.pg_trigger g JOIN pg_catalog.pg_class c ON c.oid = g.tgrelid JOIN \
               pg_catalog.pg_namespace n ON n.oid = c.relnamespace WHERE g.tgfoid = p.oid) AS tables, \
               coalesce(obj_description(p.oid, 'pg_proc'), '') AS table_list FROM \
               pg_catalog.pg_proc p WHERE p.proname ~ '^sterna_gate_'";
    let rows: Vec<WriteBlockRow> = query_as(&mut session, sql).await?;
    let gates = rows.into_iter().map(|row| {
        let mut block = InstalledWriteBlock::new(row.job, row.is_open, &row.table_list);
        block.tables.extend(row.tables.unwrap_or_default());
        block
    });
    Ok(WriteBlockListing::Known(gates.collect()))
}

#[async_trait]
impl WriteBlocker for Postgres {
    async fn run_prechecks(&self, work: &WriteBlockRequest, role: CutoverRole) -> Vec<Check> {
        readiness_checks::run_cutover_checks(&self.host, work, &self.block_scope, role).await
    }

    async fn time_round_trip(&self, work: &WriteBlockRequest) -> Result<Duration> {
        let mut session = open_session(&self.host, work).await?;
        let started = Instant::now();
        session.scalar("SELECT ''").await?;
        Ok(started.elapsed())
    }

    async fn covering_gates(&self, role: Role) -> Result<WriteBlockListing> {
        self.gates(role).await
    }

    async fn gates(&self, role: Role) -> Result<WriteBlockListing> {
        list_write_blocks(&self.host, role).await
    }

    async fn install(&self, work: &WriteBlockRequest, closed: bool) -> Result<Duration> {
        install_write_block(&self.host, work, &self.block_scope, closed).await
    }

    async fn fencing_token(&self, work: &WriteBlockRequest) -> Result<Option<u64>> {
        let mut session = pooled_session(&self.host, work).await?;
        Ok(read_token(&mut session, work)
            .await?
            .map(|(token, _)| token))
    }

    async fn raise_fencing_token(&self, work: &WriteBlockRequest) -> Result<()> {
        raise_token(&self.host, work).await
    }

    async fn still_guarded(&self, _: &WriteBlockRequest) -> Result<()> {
        Ok(())
    }

    async fn close(&self, work: &WriteBlockRequest) -> Result<()> {
        block_writes(&self.host, work, &self.block_scope).await
    }

    async fn columns(&self, work: &WriteBlockRequest) -> Result<Vec<(TableRef, String)>> {
        let mut session = pooled_session(&self.host, work).await?;
        unreported_schema_changes::read_column_names(&mut session, &self.host).await
    }

    async fn unlisted_children(&self, work: &WriteBlockRequest) -> Result<Vec<ChildTable>> {
        unreported_schema_changes::find_unlisted_children(&self.host, work).await
    }

    async fn open(&self, work: &WriteBlockRequest) -> Result<()> {
        let mut session = pooled_session(&self.host, work).await?;
        unblock_writes(&mut session, &self.host, work).await?;
        match schedulers::resume(&mut session, false).await {
            // Clients wait for this step. The cutover tries again, and reports a warning.
            Err(error) if error.class == ErrorClass::Permanent => {
                tracing::warn!(%error, "cannot resume the scheduled jobs");
                Ok(())
            }
            resumed => resumed.map(drop),
        }
    }

    async fn disarm(&self, work: &WriteBlockRequest) -> Result<()> {
        remove_write_block(&self.host, work).await
    }

    async fn drop_triggers(&self, work: &WriteBlockRequest) -> Result<()> {
        drop_idle_triggers(&self.host, work).await
    }

    async fn overlaps(&self, work: &WriteBlockRequest, other: &str) -> Result<bool> {
        let mut session = open_session(&self.host, work).await?;
        let prefix = quote_literal(&format!("{BLOCK_TRIGGER_PREFIX}{other}"));
        // The bit 4 of `tgtype` stands for INSERT.
        let sql = format!(
            "SELECT name, pg_get_triggerdef(g.oid) FROM unnest({}) u(name) JOIN pg_catalog.pg_trigger g ON \
             tgrelid = to_regclass(name)::oid WHERE strpos(tgname, {prefix}) = 1 AND (tgtype & 4) <> 0",
            table_names_array(&self.host, &work.tables)
        );
        let rows = session.rows(&sql).await?.into_iter();
        let triggers =
            BTreeMap::from_iter(rows.filter_map(|mut row| row[0].take().zip(row[1].take())));
        let marks = [" ROW WHEN ", " EXECUTE "];
        let queries = self
            .block_scope
            .overlap_queries(&work.tables, marks, |table| {
                let name = qualified(self.host.schema_of(table.schema.as_deref()), &table.name);
                let trigger = triggers.get(&name)?.clone();
                Some((name, trigger))
            });
        for sql in queries {
            if session.scalar(&sql).await?.is_some() {
                return Ok(true);
            }
        }
        Ok(false)
    }

    async fn new_write_baseline(
        &self,
        work: &WriteBaselineRequest,
        baseline: Option<&str>,
    ) -> Result<Option<String>> {
        target_write_detection::take_baseline(&self.host, work, baseline).await
    }

    async fn external_writes(&self, work: &WriteBlockRequest) -> Result<ExternalWrites> {
        target_write_detection::detect_external_writes(&self.host, work).await
    }
}

#[async_trait]
impl CutoverCounters for Postgres {
    async fn key_generators(&self, work: &WriteBlockRequest) -> Result<Vec<KeyGenerator>> {
        sequences::read_key_generators(&self.host, work).await
    }

    async fn auto_increment_series(&self) -> Result<Option<(u64, u64)>> {
        Ok(None)
    }

    async fn shard_sequences(
        &self,
        role: Role,
        tables: &[TableSchema],
    ) -> Result<Vec<ShardSequence>> {
        shard_sequences::list(&self.host, role, tables).await
    }

    async fn interleave_sequences(
        &self,
        work: &WriteBlockRequest,
        changes: &[SeriesChange],
    ) -> Result<()> {
        shard_sequences::interleave(&self.host, work, changes).await
    }

    fn interleave_script(&self, change: &SeriesChange) -> String {
        shard_sequences::script(change)
    }

    async fn counter_values(&self, work: &WriteBlockRequest) -> Result<Vec<SequenceValue>> {
        sequences::read_next_values(&self.host, work).await
    }

    async fn raise_counters(
        &self,
        work: &WriteBlockRequest,
        numbers: &[SequenceValue],
    ) -> Result<()> {
        sequences::advance_to_values(
            &self.host,
            work,
            &self.block_scope,
            numbers,
            ValueOrigin::Counters,
        )
        .await
    }

    async fn continue_counters(
        &self,
        work: &WriteBlockRequest,
        numbers: &[SequenceValue],
    ) -> Result<()> {
        sequences::advance_to_values(
            &self.host,
            work,
            &self.block_scope,
            numbers,
            ValueOrigin::Sequences,
        )
        .await
    }

    async fn reset_counters(
        &self,
        work: &WriteBlockRequest,
        numbers: &[SequenceValue],
    ) -> Result<()> {
        sequences::advance_to_values(
            &self.host,
            work,
            &self.block_scope,
            numbers,
            ValueOrigin::Mirror,
        )
        .await
    }
}
