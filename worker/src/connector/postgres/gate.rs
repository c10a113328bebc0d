//! Blocks application writes to a database during cutover.
//!
//! Each table gets a statement-level trigger with negligible overhead, and all triggers call one
//! function. Writes are blocked by replacing that function, which locks no table and takes effect
//! regardless of a transaction's snapshot. The function body records the fencing token of the last
//! change.
//!
//! A transaction that locks a table after the replacement sees the new function, but one that
//! already held its lock may not. Those transactions are awaited, as CREATE INDEX CONCURRENTLY
//! does. LOCK TABLE would also work, but it could wait hours for VACUUM.

mod children;
mod columns;
mod findings;
mod numbers;
pub mod others;
mod read_only;

use std::collections::BTreeSet;
use std::time::Duration;

use async_trait::async_trait;
use common::check::{Check, End};
use common::cutover::{Number, Stop};
use common::fault::Fault;
use common::limits;
use common::schema::{TableRef, TableSchema};
use serde::Deserialize;
use tokio::time::{Instant, sleep};

use super::Postgres;
use super::error::{LOCK_NOT_AVAILABLE, UNDEFINED_TABLE};
use super::fence;
use super::inspect_sql::ask;
use super::quote::{ident, qualified, text};
use super::session::{Duty, Host, Session};
use super::waits;
use crate::connector::guard::{ChildTable, GUARDS, Gate, Gates};
use crate::connector::{GuardWork, Guardable, Others, Place, Result, Role, WatchWork};
use crate::faults;

/// Custom SQLSTATE raised when the write block is changed with an outdated fencing token.
const PASSED: &str = "SG001";
/// Lock timeout for creating or dropping a write-blocking trigger. It is short because other
/// sessions queue behind the lock request.
const LOCK_WAIT_MS: u64 = 100;
const LOCK_PAUSE: Duration = Duration::from_millis(400);
/// Interval between polls for writing transactions that are still open.
const LOOK_AGAIN: Duration = Duration::from_millis(3);

/// Condition on `pg_locks l` that matches the table locks of writing transactions.
const WRITERS_LOCK: &str = "l.locktype = 'relation' AND l.granted AND l.mode IN ('RowExclusiveLock', \
     'ShareRowExclusiveLock', 'ExclusiveLock', 'AccessExclusiveLock') AND l.database = (SELECT oid FROM \
     pg_catalog.pg_database WHERE datname = current_database())";

/// A table that needs a write-blocking trigger.
#[derive(Debug, Deserialize)]
struct Guarded {
    name: String,
    oid: u32,
    has_guard: bool,
}

/// Sets REPLICA IDENTITY FULL on the tables that have no primary key. Implements
/// `Followable::identify`.
pub async fn identify(host: &Host, tables: &[TableSchema]) -> Result<()> {
    let mut session = host.open_new(Role::Source, Duty::Define).await?;
    for table in tables.iter().filter(|table| table.primary_key.is_empty()) {
        let name = qualified(host.schema_of(table.schema.as_deref()), &table.name);
        let sql = format!("ALTER TABLE {name} REPLICA IDENTITY FULL");
        session.run(&sql).await?;
    }
    Ok(())
}

async fn open(host: &Host, work: &GuardWork) -> Result<Session> {
    let role = match work.end {
        End::Target => Role::Target,
        End::Source | End::Both => Role::Source,
    };
    Ok(host.open_new(role, Duty::Define).await?)
}

/// Returns the unqualified name of the job's write block function.
fn gate(work: &GuardWork) -> String {
    format!("sterna_gate_{}", work.job)
}

fn guard(work: &GuardWork) -> String {
    format!("{GUARDS}{}", work.job)
}

/// Returns the qualified name of the write block function, or `None` if it is not installed.
async fn find(session: &mut Session, work: &GuardWork) -> Result<Option<String>> {
    let sql = format!(
        "SELECT format('%I.%I', n.nspname, p.proname) FROM pg_catalog.pg_proc p JOIN \
         pg_catalog.pg_namespace n ON n.oid = p.pronamespace WHERE p.proname = {} LIMIT 1",
        text(&gate(work))
    );
    Ok(session.cell(&sql).await?)
}

/// Returns the qualified table names as an SQL `text[]` expression.
fn names(host: &Host, tables: &[TableSchema]) -> String {
    let name = |table: &TableSchema| {
        text(&qualified(
            host.schema_of(table.schema.as_deref()),
            &table.name,
        ))
    };
    let names: Vec<String> = tables.iter().map(name).collect();
    format!("ARRAY[{}]::text[]", names.join(", "))
}

/// Returns the job's tables with their partitions and ancestors. All need a trigger: a statement
/// can write to other tables in the hierarchy, but fires only the statement triggers of the table
/// that it names.
async fn guarded(session: &mut Session, host: &Host, work: &GuardWork) -> Result<Vec<Guarded>> {
    let sql = format!(
        "WITH RECURSIVE named AS MATERIALIZED (SELECT to_regclass(n)::oid AS oid FROM unnest({}) n), \
         above(oid) AS (SELECT oid FROM named WHERE oid IS NOT NULL UNION SELECT i.inhparent FROM above \
         JOIN pg_inherits i ON i.inhrelid = above.oid) SELECT c.oid::regclass::text AS name, c.oid::int8 \
         AS oid, EXISTS (SELECT FROM pg_trigger g WHERE g.tgrelid = c.oid AND g.tgname = {} AND \
         g.tgenabled = 'O') AS has_guard FROM (SELECT oid FROM above UNION SELECT p.relid::oid FROM named, \
         pg_partition_tree(named.oid::regclass) p) t JOIN pg_class c ON c.oid = t.oid AND c.relkind IN \
         ('r', 'p', 'f') ORDER BY c.oid",
        names(host, &work.tables),
        text(&guard(work))
    );
    ask(session, &sql).await
}

/// Returns the state label of the write block function, and the PL/pgSQL that rejects writes from
/// non-Sterna sessions (empty while writes are allowed).
fn refusing(work: &GuardWork, closed: bool) -> (&'static str, String) {
    let refuse = format!(
        "IF pg_catalog.current_setting('sterna.pass', true) IS DISTINCT FROM 'on' THEN RAISE EXCEPTION \
         USING ERRCODE = 'read_only_sql_transaction', MESSAGE = {}, HINT = 'Try again in a few seconds; \
         if it lasts, connect to the new server.'; END IF; ",
        text(&work.refusal())
    );
    if closed {
        ("closed", refuse)
    } else {
        ("open", String::new())
    }
}

/// Returns a DO block that checks the fencing token and replaces the write block function. Both
/// happen in one statement, so that a worker cannot stall between them.
///
/// `also` runs in the same transaction, and only if the function still exists: after a newer
/// attempt has removed it, nothing would undo that statement.
fn moving(function: &str, work: &GuardWork, (state, refuse): (&str, &str), also: &str) -> String {
    let turn = work.turn;
    let body = format!("-- {state} by turn {turn}\nBEGIN {refuse}RETURN NULL; END");
    let create = format!(
        "CREATE OR REPLACE FUNCTION {function}() RETURNS trigger LANGUAGE plpgsql AS {}",
        text(&body)
    );
    let name = text(&gate(work));
    let gone = if also.is_empty() {
        ""
    } else {
        " OR held IS NULL"
    };
    let block = format!(
        "DECLARE held numeric; BEGIN PERFORM pg_catalog.pg_advisory_xact_lock(\
         pg_catalog.hashtextextended({name}, 0)); SELECT max(substring(prosrc, 'by turn \
         ([0-9]+)')::numeric) INTO held FROM pg_catalog.pg_proc WHERE proname = {name}; IF held > {turn}{gone} \
         THEN RAISE EXCEPTION USING ERRCODE = '{PASSED}', MESSAGE = coalesce(held::text, '?'); END IF; EXECUTE \
         {}; {also} END",
        text(&create)
    );
    format!("DO {}", text(&block))
}

async fn move_to(
    session: &mut Session,
    function: &str,
    work: &GuardWork,
    closed: bool,
) -> Result<()> {
    let (state, refuse) = refusing(work, closed);
    turned(session, function, work, (state, &refuse), "").await
}

/// Replaces the write block function, and runs the optional statement `also` in the same
/// transaction. Fails if the function already has a newer fencing token.
async fn turned(
    session: &mut Session,
    function: &str,
    work: &GuardWork,
    stands: (&str, &str),
    also: &str,
) -> Result<()> {
    let also = match also {
        "" => String::new(),
        sql => format!("EXECUTE {};", text(sql)),
    };
    work.current.still_ours().await?;
    match session.run(&moving(function, work, stands, &also)).await {
        Ok(_) => Ok(()),
        Err(failed) if failed.sqlstate == PASSED => {
            // The function raises the current fencing token as its message.
            let held = failed.error.server_message();
            Err(work.passed(held.split(' ').next().unwrap_or_default()))
        }
        Err(failed) => Err(failed.into()),
    }
}

/// Returns the qualified name under which the write block function exists or will be created.
/// Prefers the `sterna` schema if privileges allow.
async fn place(session: &mut Session, host: &Host, work: &GuardWork) -> Result<String> {
    if let Some(function) = find(session, work).await? {
        return Ok(function);
    }
    work.current.still_ours().await?;
    let schema = format!("CREATE SCHEMA IF NOT EXISTS {}", ident(fence::SCHEMA));
    let _ = session.run(&schema).await;
    let may = format!(
        "SELECT has_schema_privilege(n.oid, 'CREATE')::text FROM pg_catalog.pg_namespace n WHERE \
         n.nspname = {}",
        text(fence::SCHEMA)
    );
    let schema = match session.cell(&may).await?.as_deref() {
        Some("true") => fence::SCHEMA,
        _ => host.schema.as_str(),
    };
    Ok(qualified(schema, &gate(work)))
}

/// Runs statements that each lock one table, with a short lock timeout. Retries those that time
/// out, and fails if none succeeds within the time limit.
async fn patiently(
    session: &mut Session,
    work: &GuardWork,
    doing: &str,
    mut left: Vec<String>,
) -> Result<()> {
    let patience = Duration::from_millis(limits::GUARDS_PATIENCE_MS);
    let mut deadline = Instant::now() + patience;
    let timeout = format!("SET lock_timeout = {LOCK_WAIT_MS}");
    session.run(&timeout).await?;
    while !left.is_empty() {
        let mut again = Vec::new();
        for sql in std::mem::take(&mut left) {
            work.current.still_ours().await?;
            match session.run(&sql).await {
                Err(failed) if failed.sqlstate == LOCK_NOT_AVAILABLE => again.push(sql),
                // The table was dropped concurrently.
                Err(failed) if failed.sqlstate == UNDEFINED_TABLE => {}
                done => {
                    done?;
                    deadline = Instant::now() + patience;
                }
            }
        }
        left = again;
        if left.is_empty() {
            break;
        }
        if Instant::now() >= deadline {
            let open = waits::open(session).await?;
            let who: Vec<String> = open.into_iter().map(|open| open.who).collect();
            return Err(work.in_the_way(doing, &who));
        }
        sleep(LOCK_PAUSE).await;
    }
    session
        .run(&format!("SET lock_timeout = {}", limits::LOCK_WAIT_MS))
        .await?;
    Ok(())
}

/// Returns the virtual IDs of the transactions that hold a write lock on one of the tables.
async fn writers(session: &mut Session, oids: &str) -> Result<BTreeSet<String>> {
    let sql = format!(
        "SELECT DISTINCT l.virtualtransaction FROM pg_catalog.pg_locks l WHERE {WRITERS_LOCK} AND \
         l.relation = ANY ({oids})"
    );
    let rows = session.rows(&sql).await?;
    Ok(rows.into_iter().flatten().flatten().collect())
}

/// Waits for the end of every transaction that currently holds a write lock on the tables.
async fn wait_for_writers(
    session: &mut Session,
    work: &GuardWork,
    tables: &[Guarded],
) -> Result<()> {
    let oids = findings::oids(tables);
    let deadline = Instant::now() + Duration::from_millis(limits::GATE_WAIT_MS);
    let mut left = writers(session, &oids).await?;
    while !left.is_empty() {
        if Instant::now() >= deadline {
            let who = findings::named(session, &left).await?;
            return Err(work.in_the_way("blocking writes", &who));
        }
        sleep(LOOK_AGAIN).await;
        let now = writers(session, &oids).await?;
        left.retain(|writer| now.contains(writer));
    }
    Ok(())
}

async fn arm(host: &Host, work: &GuardWork, closed: bool) -> Result<()> {
    let mut session = open(host, work).await?;
    let function = place(&mut session, host, work).await?;
    move_to(&mut session, &function, work, closed).await?;
    let tables = guarded(&mut session, host, work).await?;
    let name = ident(&guard(work));
    let missing = tables.iter().filter(|table| !table.has_guard);
    let make = missing.map(|table| {
        format!(
            "CREATE OR REPLACE TRIGGER {name} BEFORE INSERT OR UPDATE OR DELETE OR TRUNCATE ON {} FOR EACH \
             STATEMENT EXECUTE FUNCTION {function}()",
            table.name
        )
    });
    let make = make.collect();
    patiently(&mut session, work, "creating write-blocking triggers", make).await?;
    if closed {
        wait_for_writers(&mut session, work, &tables).await
    } else {
        Ok(())
    }
}

async fn close(host: &Host, work: &GuardWork) -> Result<()> {
    let mut session = open(host, work).await?;
    let tables = guarded(&mut session, host, work).await?;
    match work.stop {
        Stop::Triggers => shut(&mut session, work, &tables).await?,
        Stop::ReadOnly => read_only::begin(&mut session, host, work).await?,
        Stop::ByHand | Stop::Hook(_) => {}
    }
    wait_for_writers(&mut session, work, &tables).await
}

/// Makes the installed triggers reject writes.
async fn shut(session: &mut Session, work: &GuardWork, tables: &[Guarded]) -> Result<()> {
    let Some(function) = find(session, work).await? else {
        return Err(work.unguarded());
    };
    // Check first, so that applications are not blocked for a cutover that cannot succeed.
    if let Some(bare) = tables.iter().find(|table| !table.has_guard) {
        let mut error = work.unguarded();
        error.failure.what = format!("the write-blocking trigger of table {} is missing or disabled", bare.name);
        return Err(error);
    }
    move_to(session, &function, work, true).await?;
    faults::point(Fault::CutoverCloseMidway).await?;
    Ok(())
}

async fn reopen(session: &mut Session, host: &Host, work: &GuardWork) -> Result<Option<String>> {
    let function = find(session, work).await?;
    if let Some(function) = &function
        && !read_only::end(session, host, work, function).await?
    {
        move_to(session, function, work, false).await?;
    }
    Ok(function)
}

async fn disarm(host: &Host, work: &GuardWork) -> Result<()> {
    let mut session = open(host, work).await?;
    let function = reopen(&mut session, host, work).await?;
    let drops = format!(
        "SELECT format('DROP TRIGGER IF EXISTS %I ON %s', tgname, tgrelid::regclass) FROM \
         pg_catalog.pg_trigger WHERE tgname = {}",
        text(&guard(work))
    );
    let drops = session.rows(&drops).await?.into_iter().flatten().flatten();
    let drops = drops.collect();
    patiently(&mut session, work, "dropping write-blocking triggers", drops).await?;
    let Some(function) = function else {
        return Ok(());
    };
    work.current.still_ours().await?;
    let drop = format!("DROP FUNCTION IF EXISTS {function}()");
    session.run(&drop).await?;
    // A failure is harmless: the schema stays if it contains other objects or has another owner.
    let drop = format!("DROP SCHEMA IF EXISTS {}", ident(fence::SCHEMA));
    let _ = session.run(&drop).await;
    Ok(())
}

/// Lists the write blocks of all jobs in this database. Requires no special privileges.
async fn list_gates(host: &Host, role: Role) -> Result<Gates> {
    #[derive(Deserialize)]
    struct GateRow {
        job: String,
        is_open: bool,
        tables: Option<Vec<TableRef>>,
    }
    let mut session = host.open(role, Duty::Read).await?;
    let sql = "SELECT substring(p.proname::text, '^sterna_gate_(.*)') AS job, p.prosrc ~ '^-- (open|writable)' \
               AS is_open, (SELECT json_agg(json_build_object('schema', n.nspname, 'name', c.relname)) FROM \
               pg_catalog.pg_trigger g JOIN pg_catalog.pg_class c ON c.oid = g.tgrelid JOIN \
               pg_catalog.pg_namespace n ON n.oid = c.relnamespace WHERE g.tgfoid = p.oid) AS tables FROM \
               pg_catalog.pg_proc p WHERE p.proname ~ '^sterna_gate_'";
    let rows: Vec<GateRow> = ask(&mut session, sql).await?;
    let gates = rows.into_iter().map(|row| Gate {
        job: row.job,
        is_open: row.is_open,
        tables: row.tables.unwrap_or_default(),
    });
    Ok(Gates::Known(gates.collect()))
}

#[async_trait]
impl Guardable for Postgres {
    async fn findings(&self, work: &GuardWork, place: Place) -> Vec<Check> {
        findings::run(&self.host, work, place).await
    }

    async fn gates(&self, role: Role) -> Result<Gates> {
        list_gates(&self.host, role).await
    }

    async fn arm(&self, work: &GuardWork, closed: bool) -> Result<()> {
        arm(&self.host, work, closed).await
    }

    async fn close(&self, work: &GuardWork) -> Result<()> {
        close(&self.host, work).await
    }

    async fn columns(&self, work: &GuardWork) -> Result<Vec<(TableRef, String)>> {
        let mut session = open(&self.host, work).await?;
        columns::read(&mut session, &self.host).await
    }

    async fn unlisted_children(&self, work: &GuardWork) -> Result<Vec<ChildTable>> {
        children::unlisted(&self.host, work).await
    }

    async fn open(&self, work: &GuardWork) -> Result<()> {
        let mut session = open(&self.host, work).await?;
        reopen(&mut session, &self.host, work).await.map(drop)
    }

    async fn disarm(&self, work: &GuardWork) -> Result<()> {
        disarm(&self.host, work).await
    }

    async fn numbers(&self, work: &GuardWork) -> Result<Vec<Number>> {
        numbers::read(&self.host, work).await
    }

    async fn raise(&self, work: &GuardWork, numbers: &[Number]) -> Result<()> {
        numbers::raise(&self.host, work, numbers, numbers::Origin::Counters).await
    }

    async fn continue_counters(&self, work: &GuardWork, numbers: &[Number]) -> Result<()> {
        numbers::raise(&self.host, work, numbers, numbers::Origin::Sequences).await
    }

    async fn watch(&self, work: &WatchWork, noted: Option<&str>) -> Result<Option<String>> {
        others::watch(&self.host, work, noted).await
    }

    async fn others(&self, work: &GuardWork) -> Result<Others> {
        others::look(&self.host, work).await
    }
}
