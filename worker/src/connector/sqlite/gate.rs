//! Cutover support for SQLite: the write block, readiness checks and `AUTOINCREMENT` values.
//!
//! Three triggers per table reject writes while the job's row in `sterna_gate` is marked closed.
//! SQLite has a single writer, so updating that row waits for the current writer, and no later
//! writer can use an older snapshot.

use std::path::Path;

use async_trait::async_trait;
use common::check::{Check, End};
use common::code::{Code, ErrorClass};
use common::cutover::{Number, Stop};
use common::id::TableNo;
use common::limits;
use common::schema::{TableRef, TableSchema};

use super::fence::is_bookkeeping;
use super::session::{Access, Row, Session, args, cell, literal, quote};
use super::virtuals::is_virtual;
use super::{Sqlite, ddl, inspect};
use crate::connector::answers::{listed, unasked};
use crate::connector::guard::{GUARDS, Gate, Gates};
use crate::connector::{GuardWork, Guardable, Others, Place, Result, Role};

/// The table that holds each job's write block state. Its `closed` column is 2 only within a Sterna
/// transaction that bypasses the block, so other connections never see that value.
const GATES: &str = "sterna_gate";
/// The operations that each get a write-blocking trigger.
const EVENTS: [&str; 3] = ["INSERT", "UPDATE", "DELETE"];
/// Number of tables whose triggers are created per transaction. Each transaction blocks writers for
/// about 0.1 s.
const TABLES_AT_ONCE: usize = 100;
/// Maximum wait for the write lock in the readiness check. A longer transaction would extend the
/// write downtime.
const LONG_MS: u64 = 2_000;

/// Lets the open transaction bypass the write-blocking triggers, which stay enabled whenever CDC
/// triggers must fire. Returns `false` if no write block is installed.
pub async fn pass(session: &mut Session) -> Result<bool> {
    let has_gates = has_gates(session).await?;
    if has_gates {
        let sql = format!("UPDATE {GATES} SET closed = 2 WHERE closed = 1");
        session.quick(&sql, args([])).await?;
    }
    Ok(has_gates)
}

/// Reverts [`pass`]. Must be called before the transaction commits.
pub async fn stop_again(session: &mut Session) -> Result<()> {
    let sql = format!("UPDATE {GATES} SET closed = 1 WHERE closed = 2");
    session.quick(&sql, args([])).await?;
    Ok(())
}

async fn has_gates(session: &mut Session) -> Result<bool> {
    let sql = "SELECT count(*) FROM sqlite_master WHERE type = 'table' AND name = ?";
    Ok(session.number(sql, args([GATES])).await? == Some(1))
}

fn role(work: &GuardWork) -> Role {
    match work.end {
        End::Target => Role::Target,
        End::Source | End::Both => Role::Source,
    }
}

async fn open(path: &Path, work: &GuardWork) -> Result<Session> {
    Session::open(path, role(work), Access::Write, 2).await
}

async fn is_shut(session: &mut Session, work: &GuardWork) -> Result<bool> {
    if !has_gates(session).await? {
        return Ok(false);
    }
    let sql = format!("SELECT closed FROM {GATES} WHERE job = ?");
    let closed = session.number(&sql, args([&work.job.0])).await?;
    Ok(closed.is_some_and(|closed| closed != 0))
}

/// Begins a write transaction, waiting for the current writer to finish, and then checks the lease.
async fn begin(session: &mut Session, work: &GuardWork) -> Result<()> {
    let begun = session.begin_write(limits::GATE_WAIT_MS).await;
    begun.map_err(|error| match error.class {
        ErrorClass::Transient => {
            let who = ["another process that holds the database's write lock".to_owned()];
            work.in_the_way("changing the write block state", &who)
        }
        _ => error,
    })?;
    work.current.still_ours().await
}

/// Enables or disables the write block in the open transaction, after checking the fencing token.
/// Returns `false` if the job has no write block.
async fn move_to(session: &mut Session, work: &GuardWork, closed: bool) -> Result<bool> {
    if !has_gates(session).await? {
        return Ok(false);
    }
    let (job, turn) = (literal(&work.job.0), work.turn);
    let row = format!("SELECT turn FROM {GATES} WHERE job = {job}");
    let Some(held) = session.number(&row, args([])).await? else {
        return Ok(false);
    };
    if held.unsigned_abs() > turn {
        return Err(work.passed(&held.to_string()));
    }
    let closed = u8::from(closed);
    let sql = format!("UPDATE {GATES} SET closed = {closed}, turn = {turn} WHERE job = {job}");
    session.quick(&sql, args([])).await?;
    Ok(true)
}

/// Enables or disables the write block in a new transaction. Returns `false` if the job has no
/// write block.
async fn moved(path: &Path, work: &GuardWork, closed: bool) -> Result<bool> {
    let mut session = open(path, work).await?;
    let moved = async {
        begin(&mut session, work).await?;
        let stood = move_to(&mut session, work, closed).await?;
        if stood && closed {
            // A missing trigger would let writes through undetected, so fail before blocking any
            // writer.
            let there = guards(&mut session, work).await?;
            let mut guarded = work.tables.iter().filter(|table| !is_virtual(table));
            if let Some(bare) = guarded.find(|table| !has_guards(&there, table)) {
                let mut error = work.unguarded();
                error.failure.what = format!("write-blocking triggers of table {} are missing: they were dropped \
                     outside this job", bare.name);
                return Err(error);
            }
        }
        session.commit().await?;
        Ok(stood)
    };
    let moved = moved.await;
    session.close().await;
    moved
}

/// Returns the name and table of each of the job's write-blocking triggers.
async fn guards(session: &mut Session, work: &GuardWork) -> Result<Vec<(String, String)>> {
    let prefix = format!("{GUARDS}{}_", work.job);
    let sql = format!(
        "SELECT name, tbl_name FROM sqlite_master WHERE type = 'trigger' AND substr(name, 1, {}) = ?",
        prefix.len()
    );
    let rows = session.rows(&sql, args([&prefix])).await?;
    let guard = |row: &Row| Ok((cell(row, 0)?, cell(row, 1)?));
    rows.iter().map(guard).collect()
}

/// Returns whether `table` has write-blocking triggers for insert, update and delete.
fn has_guards(there: &[(String, String)], table: &TableSchema) -> bool {
    let on = |(_, name): &&(String, String)| name.eq_ignore_ascii_case(&table.name);
    there.iter().filter(on).count() == EVENTS.len()
}

/// Returns the statements that create a table's write-blocking triggers.
fn guards_of(work: &GuardWork, no: usize, table: &TableSchema) -> [String; 3] {
    let (job, said) = (literal(&work.job.0), literal(&work.refusal()));
    EVENTS.map(|event| {
        let letter = event[..1].to_ascii_lowercase();
        let name = quote(&format!("{GUARDS}{}_{no}_{letter}", work.job));
        format!(
            "CREATE TRIGGER {name} BEFORE {event} ON {} WHEN (SELECT closed FROM {GATES} WHERE job = {job}) \
             = 1 BEGIN SELECT RAISE(ABORT, {said}); END",
            quote(&table.name)
        )
    })
}

async fn arm(path: &Path, work: &GuardWork, closed: bool) -> Result<()> {
    let mut session = open(path, work).await?;
    let armed = async {
        begin(&mut session, work).await?;
        let create = format!(
            "CREATE TABLE IF NOT EXISTS {GATES} (job TEXT PRIMARY KEY, closed INT NOT NULL, turn INT NOT \
             NULL)"
        );
        session.quick(&create, args([])).await?;
        if !move_to(&mut session, work, closed).await? {
            let row = format!(
                "INSERT INTO {GATES} (job, closed, turn) VALUES ({}, {}, {})",
                literal(&work.job.0),
                u8::from(closed),
                work.turn
            );
            session.quick(&row, args([])).await?;
        }
        session.commit().await?;
        let tables: Vec<(usize, &TableSchema)> = work.tables.iter().enumerate().collect();
        for some in tables.chunks(TABLES_AT_ONCE) {
            begin(&mut session, work).await?;
            make(&mut session, work, some).await?;
            session.commit().await?;
        }
        Ok(())
    };
    let armed = armed.await;
    session.close().await;
    armed
}

/// Creates the write-blocking triggers for the tables that lack them.
async fn make(
    session: &mut Session,
    work: &GuardWork,
    tables: &[(usize, &TableSchema)],
) -> Result<()> {
    let there = guards(session, work).await?;
    for (no, table) in tables.iter().filter(|(_, table)| !is_virtual(table)) {
        if has_guards(&there, table) {
            continue;
        }
        // Drop the triggers of a table that previously had this number.
        let prefix = format!("{GUARDS}{}_{no}_", work.job);
        for (name, _) in there.iter().filter(|(name, _)| name.starts_with(&prefix)) {
            let drop = format!("DROP TRIGGER {}", quote(name));
            session.quick(&drop, args([])).await?;
        }
        for create in guards_of(work, *no, table) {
            session.quick(&create, args([])).await?;
        }
    }
    Ok(())
}

async fn disarm(path: &Path, work: &GuardWork) -> Result<()> {
    let mut session = open(path, work).await?;
    let disarmed = async {
        begin(&mut session, work).await?;
        // This also fails if a worker with a newer fencing token has changed the block.
        let stood = move_to(&mut session, work, false).await?;
        for (name, _) in guards(&mut session, work).await? {
            let drop = format!("DROP TRIGGER {}", quote(&name));
            session.quick(&drop, args([])).await?;
        }
        if stood {
            let forget = format!("DELETE FROM {GATES} WHERE job = {}", literal(&work.job.0));
            session.quick(&forget, args([])).await?;
            let left = format!("SELECT count(*) FROM {GATES}");
            if session.number(&left, args([])).await? == Some(0) {
                let drop = format!("DROP TABLE {GATES}");
                session.quick(&drop, args([])).await?;
            }
        }
        session.commit().await
    };
    let disarmed = disarmed.await;
    session.close().await;
    disarmed
}

/// Waits until the current write transaction, if any, has ended.
async fn writer_has_ended(path: &Path, work: &GuardWork) -> Result<()> {
    let mut session = open(path, work).await?;
    let begun = begin(&mut session, work).await;
    // Nothing was written, so a failed rollback is harmless.
    let _ = session.rollback().await;
    session.close().await;
    begun
}

/// Checks that the write lock can be acquired within `LONG_MS`.
async fn is_free(path: &Path, work: &GuardWork) -> Result<Check> {
    let name = "write-stop-transactions";
    let mut session = open(path, work).await?;
    let begun = session.begin_write(LONG_MS).await;
    // Nothing was written, so a failed rollback is harmless.
    let _ = session.rollback().await;
    session.close().await;
    match begun {
        Ok(()) => Ok(Check::passed(
            name,
            work.end,
            "no long-running transaction holds the write lock",
        )),
        Err(error) if error.class == ErrorClass::Transient => {
            let found = format!(
                "another process has held the write lock for more than {} s",
                LONG_MS / 1_000
            );
            let check = Check::failed(name, work.end, Code::OpenTransaction, found);
            Ok(check.means("during a cutover, writes would stay blocked until that transaction ends"))
        }
        Err(error) => Err(error),
    }
}

async fn numbers(path: &Path, work: &GuardWork) -> Result<Vec<Number>> {
    let mut session = open(path, work).await?;
    let mut numbers = Vec::new();
    let read = async {
        for (no, table) in (0u32..).map(TableNo).zip(&work.tables) {
            let Some(column) = table.columns.iter().find(|column| column.auto_increment) else {
                continue;
            };
            let next = inspect::next_value(&mut session, &table.name).await?;
            numbers.extend(next.map(|next| Number {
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

async fn raise(path: &Path, work: &GuardWork, numbers: &[Number]) -> Result<()> {
    let mut session = open(path, work).await?;
    let raised = async {
        begin(&mut session, work).await?;
        for number in numbers {
            let table = number.table.and_then(|no| work.tables.get(no.0 as usize));
            if let Some(table) = table {
                let counted = TableSchema {
                    auto_increment: Some(number.next),
                    ..table.clone()
                };
                ddl::set_next_value(&mut session, &counted).await?;
            }
        }
        session.commit().await
    };
    let raised = raised.await;
    session.close().await;
    raised
}

async fn list_gates(session: &mut Session) -> Result<Vec<Gate>> {
    let mut gates = Vec::new();
    if !has_gates(session).await? {
        return Ok(gates);
    }
    let sql = format!("SELECT job, closed FROM {GATES}");
    for row in session.rows(&sql, args([])).await? {
        let (job, closed): (String, i64) = (cell(&row, 0)?, cell(&row, 1)?);
        let sql = "SELECT DISTINCT tbl_name FROM sqlite_master WHERE type = 'trigger' AND instr(name, ?) = 1";
        let prefix = format!("{GUARDS}{job}_");
        let mut tables = Vec::new();
        for table in session.rows(sql, args([&prefix])).await? {
            tables.push(TableRef {
                schema: None,
                name: cell(&table, 0)?,
            });
        }
        gates.push(Gate {
            job,
            is_open: closed == 0,
            tables,
        });
    }
    Ok(gates)
}

#[async_trait]
impl Guardable for Sqlite {
    async fn findings(&self, work: &GuardWork, place: Place) -> Vec<Check> {
        let rights = match self.check_permission(&self.path).await {
            Ok(()) if work.stop == Stop::ReadOnly => {
                let why = "SQLite cannot make a database read-only for other processes";
                work.never_read_only(why, "applications could continue writing")
            }
            Ok(()) => Check::passed("write-stop-rights", work.end, "the database file is writable"),
            Err(error) => unasked("write-stop-rights", work.end, error),
        };
        let free = is_free(&self.path, work).await;
        let free = free.unwrap_or_else(|error| unasked("write-stop-transactions", work.end, error));
        let triggers = work.stop.is_triggers();
        let bare = { work.tables.iter() }.filter(|table| triggers && is_virtual(table));
        let bare: Vec<String> = bare.map(|table| table.name.clone()).collect();
        let name = "write-stop-gaps";
        let gaps = if bare.is_empty() {
            Check::passed(name, work.end, work.gaps("DDL", ""))
        } else {
            Check::failed(name, work.end, Code::CheckFound, listed(&bare))
                .means("writes to these virtual tables cannot be blocked, because SQLite does \
                     not allow triggers on them")
        };
        let mut checks = vec![rights, free, gaps];
        if triggers && place == Place::Old {
            let cost =
                "the write-blocking triggers add one row lookup per changed row until they \
                 are removed";
            checks.push(Check::passed("write-stop-cost", work.end, cost));
        }
        checks
    }

    async fn gates(&self, role: Role) -> Result<Gates> {
        if !self.exists().await? {
            return Ok(Gates::Known(Vec::new()));
        }
        let mut session = Session::open(&self.path, role, Access::Read, 2).await?;
        let gates = list_gates(&mut session).await;
        session.close().await;
        gates.map(Gates::Known)
    }

    async fn arm(&self, work: &GuardWork, closed: bool) -> Result<()> {
        arm(&self.path, work, closed).await
    }

    async fn close(&self, work: &GuardWork) -> Result<()> {
        if !work.stop.is_triggers() {
            return writer_has_ended(&self.path, work).await;
        }
        if moved(&self.path, work, true).await? {
            Ok(())
        } else {
            Err(work.unguarded())
        }
    }

    async fn columns(&self, work: &GuardWork) -> Result<Vec<(TableRef, String)>> {
        let mut session = open(&self.path, work).await?;
        let sql = "SELECT t.name, c.name FROM pragma_table_list t, pragma_table_xinfo(t.name) c WHERE \
                   t.schema = 'main' AND t.type = 'table'";
        let rows = session.rows(sql, args([])).await;
        session.close().await;
        let mut columns = Vec::new();
        for row in rows? {
            let name: String = cell(&row, 0)?;
            if !is_bookkeeping(&name) {
                columns.push((TableRef { schema: None, name }, cell(&row, 1)?));
            }
        }
        Ok(columns)
    }

    async fn open(&self, work: &GuardWork) -> Result<()> {
        moved(&self.path, work, false).await.map(drop)
    }

    async fn disarm(&self, work: &GuardWork) -> Result<()> {
        disarm(&self.path, work).await
    }

    async fn numbers(&self, work: &GuardWork) -> Result<Vec<Number>> {
        numbers(&self.path, work).await
    }

    async fn raise(&self, work: &GuardWork, numbers: &[Number]) -> Result<()> {
        raise(&self.path, work, numbers).await
    }

    async fn others(&self, work: &GuardWork) -> Result<Others> {
        let mut session = open(&self.path, work).await?;
        let shut = is_shut(&mut session, work).await;
        session.close().await;
        Ok(if shut? {
            Others::Shut
        } else {
            Others::Unknown("SQLite does not record which process wrote to a database".to_owned())
        })
    }
}
