//! Cutover support: installs, activates and removes the write block.
//!
//! Each table gets three row-level triggers that read the job's control row in `sterna_gate` with a
//! shared lock. A writer holds that lock until its transaction ends, so updating the row waits for
//! all writers, and later writes fail regardless of snapshot age. With a non-locking `SELECT`,
//! nearly every measured cutover had late writes.
//!
//! Foreign key cascades fire no triggers, so parent tables are blocked too. On MariaDB, a prepared
//! XA transaction releases the lock but can still commit, so Sterna waits for those separately.

mod findings;
mod numbers;
mod others;
mod read_only;
mod tables;
mod writing;

use std::time::Duration;

use async_trait::async_trait;
use common::check::{Check, End};
use common::code::{Code, ErrorClass};
use common::cutover::{Number, Stop};
use common::fault::Fault;
use common::limits;
use common::schema::TableRef;
use futures::future::try_join_all;
use tokio::time::{Instant, sleep};

use self::tables::{Guarded, guarded};
use super::Mysql;
use super::error::{DUPLICATE_KEY, Failed, LOCK_WAIT_TIMEOUT, NO_SUCH_TABLE};
use super::fence;
use super::quote::{ident, text};
use super::session::{Duty, Host, Session};
use crate::connector::guard::{GUARDS, Gate, Gates};
use crate::connector::{Error, GuardWork, Guardable, Others, Place, Result, Role, WatchWork};
use crate::faults;

/// Name of the write block's control table, which has one row per job.
const GATES: &str = "sterna_gate";
/// Number of sessions that create or drop write-blocking triggers in parallel.
const SESSIONS: usize = 4;
/// Delay between attempts to get a table's metadata lock. New queries on the table queue behind
/// each attempt.
const LOCK_PAUSE: Duration = Duration::from_millis(400);
/// Delay between attempts to lock the write block's control row.
const GATE_PAUSE: Duration = Duration::from_millis(50);
/// Maximum time to wait for prepared XA transactions to commit or roll back.
const PREPARED_WAIT: Duration = Duration::from_secs(3);

const DEADLOCK: u16 = 1213;
/// The control row state in which the write-blocking triggers allow writes.
const OPEN: u8 = 0;
const CLOSED: u8 = 1;

const TRIGGER_EXISTS: u16 = 1359;
const NO_SUCH_TRIGGER: u16 = 1360;
/// The DML events that each need a write-blocking trigger.
const EVENTS: [&str; 3] = ["INSERT", "UPDATE", "DELETE"];

/// A (database, table) pair.
type Name = (String, String);

async fn open(host: &Host, work: &GuardWork) -> Result<Session> {
    let role = match work.end {
        End::Target => Role::Target,
        End::Source | End::Both => Role::Source,
    };
    let mut session = host.open(role, Duty::Define).await?;
    // One second is the shortest timeout available.
    session
        .run("SET SESSION lock_wait_timeout = 1, innodb_lock_wait_timeout = 1")
        .await?;
    Ok(session)
}

/// Returns the quoted, qualified name of the write block's control table.
fn gates(host: &Host) -> String {
    format!("{}.{}", ident(&host.database), ident(GATES))
}

fn waited(failed: &Failed) -> bool {
    [LOCK_WAIT_TIMEOUT, DEADLOCK].contains(&failed.number)
}

/// An installed write-blocking trigger.
struct Guard {
    /// The quoted, qualified trigger name.
    name: String,
    table: Name,
    event: String,
}

/// Lists the job's write-blocking triggers for this endpoint. Source and target may share a server,
/// so triggers are matched by the control table that they read.
///
/// If `tables` is given, only their databases are searched. Without a filter on
/// `event_object_schema`, MariaDB reads the triggers of every table.
async fn guards(
    session: &mut Session,
    host: &Host,
    work: &GuardWork,
    tables: Option<&Guarded>,
) -> Result<Vec<Guard>> {
    let prefix = format!("{GUARDS}{}", work.job);
    let within: Vec<String> = match tables {
        Some(tables) => { tables.databases().into_iter() }
            .map(|database| format!("event_object_schema = {} AND ", text(&database)))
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
            text(&prefix)
        );
        let found = session.rows_within(&sql, limits::CATALOG_DEADLINE_MS);
        rows.extend(found.await?);
    }
    let gates = gates(host);
    let guard = |row: Vec<Option<String>>| {
        let row: Vec<String> = row.into_iter().map(Option::unwrap_or_default).collect();
        let cell = |at: usize| row.get(at).cloned().unwrap_or_default();
        cell(5).contains(&gates).then(|| Guard {
            name: format!("{}.{}", ident(&cell(0)), ident(&cell(1))),
            table: (cell(2), cell(3)),
            event: cell(4),
        })
    };
    Ok(rows.into_iter().filter_map(guard).collect())
}

/// Returns the `CREATE TRIGGER` statements for the missing write-blocking triggers.
fn missing(host: &Host, work: &GuardWork, tables: &Guarded, there: &[Guard]) -> Vec<String> {
    let number = |guard: &Guard| -> Option<usize> {
        let digits = guard.name.trim_end_matches('`').rsplit('_').next()?;
        digits.parse().ok()
    };
    let mut next = there.iter().filter_map(number).max().unwrap_or(0);
    let (gates, job) = (gates(host), &work.job);
    let refusal = text(&work.refusal());
    let mut make = Vec::new();
    for (event, table) in tables.bare(there) {
        next += 1;
        let (database, name) = (ident(&table.0), ident(&table.1));
        let guard = ident(&format!("{GUARDS}{job}_{next}"));
        make.push(format!(
            "CREATE TRIGGER {database}.{guard} BEFORE {event} ON {database}.{name} FOR EACH ROW BEGIN \
             DECLARE shut INT DEFAULT 0; IF @sterna_pass IS NULL THEN SELECT closed INTO shut FROM \
             {gates} WHERE job = '{job}' LOCK IN SHARE MODE; IF shut = 1 THEN SIGNAL SQLSTATE 'HY000' \
             SET MYSQL_ERRNO = 1290, MESSAGE_TEXT = {refusal}; END IF; END IF; END"
        ));
    }
    make
}

/// Runs statements that each lock one table, retrying those that hit a lock timeout. Fails if none
/// succeeds within the time limit.
async fn patiently(host: &Host, work: &GuardWork, doing: &str, all: Vec<String>) -> Result<()> {
    let patience = Duration::from_millis(limits::GUARDS_PATIENCE_MS);
    let mut deadline = Instant::now() + patience;
    let mut left = all;
    while !left.is_empty() {
        let count = left.len();
        let share = count.div_ceil(SESSIONS);
        let each = left.chunks(share).map(|some| attempt(host, work, some));
        let again = try_join_all(each).await?;
        left = again.into_iter().flatten().collect();
        if left.is_empty() {
            return Ok(());
        }
        if left.len() < count {
            deadline = Instant::now() + patience;
        }
        if Instant::now() >= deadline {
            let mut session = open(host, work).await?;
            let who = writing::writers(&mut session, 0).await?;
            return Err(work.in_the_way(doing, &who));
        }
        sleep(LOCK_PAUSE).await;
    }
    Ok(())
}

/// Runs each statement once and returns those that failed on a lock conflict.
async fn attempt(host: &Host, work: &GuardWork, some: &[String]) -> Result<Vec<String>> {
    let mut session = open(host, work).await?;
    let mut again = Vec::new();
    for sql in some {
        work.current.still_ours().await?;
        match session.run_within(sql, limits::TRANSFER_DEADLINE_MS).await {
            Err(failed) if waited(&failed) => again.push(sql.clone()),
            // The table was dropped, or another worker has already run the statement.
            Err(failed)
                if [NO_SUCH_TABLE, TRIGGER_EXISTS, NO_SUCH_TRIGGER].contains(&failed.number) => {}
            Err(failed) => return Err(findings::with_right(failed)),
            Ok(_) => {}
        }
    }
    Ok(again)
}

/// Creates the control table and the job's row if missing. Returns whether the row has the state
/// `closed` and a fencing token no newer than the caller's.
async fn stand(session: &mut Session, host: &Host, work: &GuardWork, closed: u8) -> Result<bool> {
    let gates = gates(host);
    work.current.still_ours().await?;
    let create = format!(
        "CREATE TABLE IF NOT EXISTS {gates} (job CHAR(32) NOT NULL PRIMARY KEY, closed TINYINT NOT NULL, \
         turn BIGINT UNSIGNED NOT NULL) ENGINE=InnoDB DEFAULT CHARACTER SET ascii COLLATE ascii_bin"
    );
    session.run(&create).await?;
    work.current.still_ours().await?;
    let row = format!(
        "INSERT INTO {gates} (job, closed, turn) VALUES ('{}', {closed}, {})",
        work.job, work.turn
    );
    match session.run(&row).await {
        Err(failed) if failed.number == DUPLICATE_KEY => {
            let is_so = format!(
                "SELECT 1 FROM {gates} WHERE job = '{}' AND closed = {closed} AND turn <= {}",
                work.job, work.turn
            );
            Ok(session.row(&is_so).await?.is_some())
        }
        made => {
            made?;
            Ok(true)
        }
    }
}

async fn arm(host: &Host, work: &GuardWork, closed: bool) -> Result<()> {
    let mut session = open(host, work).await?;
    let state = if closed { CLOSED } else { OPEN };
    // Skip the update if the state is already correct. It would wait for current writers and stall
    // new ones.
    if !stand(&mut session, host, work, state).await? {
        move_to(&mut session, host, work, state).await?;
    }
    let tables = guarded(&mut session, host, work).await?;
    let there = guards(&mut session, host, work, Some(&tables)).await?;
    let make = missing(host, work, &tables, &there);
    if !make.is_empty() {
        if !closed {
            writing::outlast_snapshots(&mut session).await?;
        }
        patiently(host, work, "creating write-blocking triggers", make).await?;
        let there = guards(&mut session, host, work, Some(&tables)).await?;
        if !missing(host, work, &tables, &there).is_empty() {
            let what = "some write-blocking triggers are still missing: tables were created or \
                 dropped concurrently, or the user lacks the TRIGGER privilege";
            return Err(Error::transient(Code::CheckFound, what));
        }
    }
    if closed {
        // Ordinary writers have ended: updating the control row or creating the triggers waited for
        // them.
        prepared_have_ended(&mut session, work).await
    } else {
        Ok(())
    }
}

/// Sets the state of the control row, waiting for open write transactions to end. Fails if the row
/// has a newer fencing token.
async fn move_to(session: &mut Session, host: &Host, work: &GuardWork, closed: u8) -> Result<()> {
    let deadline = Instant::now() + Duration::from_millis(limits::GATE_WAIT_MS);
    let (gates, job, turn) = (gates(host), &work.job, work.turn);
    let update = format!(
        "UPDATE {gates} SET closed = {closed}, turn = {turn} WHERE job = '{job}' AND turn <= {turn}"
    );
    loop {
        work.current.still_ours().await?;
        match session.run(&update).await {
            Ok(done) if done.affected > 0 => return Ok(()),
            Ok(_) => break,
            Err(failed) if waited(&failed) && Instant::now() < deadline => sleep(GATE_PAUSE).await,
            Err(failed) if waited(&failed) => {
                let who = writing::writers(session, 0).await?;
                return Err(work.in_the_way("changing the write block state", &who));
            }
            Err(failed) => return Err(failed.into()),
        }
    }
    let held = format!("SELECT turn FROM {gates} WHERE job = '{job}'");
    match session.cell(&held).await? {
        Some(held) => Err(work.passed(&held)),
        None => Err(work.unguarded()),
    }
}

async fn still_guarded(host: &Host, work: &GuardWork) -> Result<()> {
    let mut session = open(host, work).await?;
    let tables = guarded(&mut session, host, work).await?;
    let there = guards(&mut session, host, work, Some(&tables)).await?;
    if tables.bare(&there).is_empty() {
        return Ok(());
    }
    let mut error = work.unguarded();
    let end = work.end.word();
    error.failure.what = format!("write-blocking triggers of job {} are missing on the {end}", work.name);
    Err(error)
}

async fn close(host: &Host, work: &GuardWork) -> Result<()> {
    let mut session = open(host, work).await?;
    match work.stop {
        Stop::Triggers => shut(&mut session, host, work).await?,
        Stop::ReadOnly => read_only::begin(&mut session, host, work).await?,
        Stop::ByHand | Stop::Hook(_) => writing::writers_have_ended(&mut session, work).await?,
    }
    prepared_have_ended(&mut session, work).await
}

/// Makes the installed triggers reject writes, and flushes that state to disk.
async fn shut(session: &mut Session, host: &Host, work: &GuardWork) -> Result<()> {
    if !stands(session, host, work).await? {
        return Err(work.unguarded());
    }
    move_to(session, host, work, CLOSED).await?;
    faults::point(Fault::CutoverCloseMidway).await?;
    flush(session).await
}

/// Flushes the redo log unless commits already do, so that the write block state survives a host
/// crash.
async fn flush(session: &mut Session) -> Result<()> {
    let flushed = "SELECT @@GLOBAL.innodb_flush_log_at_trx_commit";
    if session.cell(flushed).await?.as_deref() == Some("1") {
        return Ok(());
    }
    flush_all(session).await
}

/// Flushes InnoDB's redo log if the user has the privilege. The cutover checks warn about state
/// that a crash could otherwise lose.
async fn flush_all(session: &mut Session) -> Result<()> {
    match session.run("FLUSH NO_WRITE_TO_BINLOG ENGINE LOGS").await {
        // A connection error may mean that the server has just crashed.
        Err(failed) if failed.error.class == ErrorClass::Transient => Err(failed.into()),
        _ => Ok(()),
    }
}

/// Returns whether the job has a write block control row in this database.
async fn stands(session: &mut Session, host: &Host, work: &GuardWork) -> Result<bool> {
    let sql = format!("SELECT 1 FROM {} WHERE job = '{}'", gates(host), work.job);
    match session.row(&sql).await {
        Err(failed) if failed.number == NO_SUCH_TABLE => Ok(false),
        row => Ok(row?.is_some()),
    }
}

/// Waits for the XA transactions that were already prepared when writes were blocked. They can
/// still commit, except with trigger-based blocking on MySQL, where they hold the control row lock.
async fn prepared_have_ended(session: &mut Session, work: &GuardWork) -> Result<()> {
    if !session.facts.mariadb && work.stop.is_triggers() {
        return Ok(());
    }
    let deadline = Instant::now() + PREPARED_WAIT;
    let mut left = findings::prepared(session).await?;
    while !left.is_empty() && Instant::now() < deadline {
        sleep(GATE_PAUSE).await;
        let now = findings::prepared(session).await?;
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

async fn reopen(session: &mut Session, host: &Host, work: &GuardWork) -> Result<()> {
    if !stands(session, host, work).await? || read_only::end(session, host, work).await? {
        return Ok(());
    }
    move_to(session, host, work, OPEN).await
}

async fn disarm(host: &Host, work: &GuardWork) -> Result<()> {
    let mut session = open(host, work).await?;
    reopen(&mut session, host, work).await?;
    // Drop the triggers first. Without the control table, they would fail every write.
    let there = guards(&mut session, host, work, None).await?;
    let drops = there.iter();
    let drops = drops.map(|guard| format!("DROP TRIGGER IF EXISTS {}", guard.name));
    patiently(host, work, "dropping write-blocking triggers", drops.collect()).await?;
    let gates = gates(host);
    if stands(&mut session, host, work).await? {
        work.current.still_ours().await?;
        let forget = format!("DELETE FROM {gates} WHERE job = '{}'", work.job);
        session.run(&forget).await?;
    }
    // Drop an empty control table even if another worker emptied it, since that worker may have
    // crashed.
    let left = format!("SELECT COUNT(*) FROM {gates}");
    let left = match session.cell(&left).await {
        Err(failed) if failed.number == NO_SUCH_TABLE => None,
        left => left?,
    };
    if left.as_deref() != Some("0") {
        return Ok(());
    }
    // Lock the table, because another job may be installing its write block.
    session.run(&format!("LOCK TABLES {gates} WRITE")).await?;
    let dropped = fence::drop_if_empty(&mut session, &[&gates]).await;
    session.run("UNLOCK TABLES").await?;
    dropped?;
    Ok(())
}

/// Returns the statements that drop a table's write-blocking triggers. A table with triggers cannot
/// be renamed into another database.
pub async fn unguarding(session: &mut Session, database: &str, table: &str) -> Result<Vec<String>> {
    let sql = format!(
        "SELECT trigger_name FROM information_schema.triggers WHERE event_object_schema = {} AND \
         event_object_table = {} AND LEFT(trigger_name, {}) = {}",
        text(database),
        text(table),
        GUARDS.len(),
        text(GUARDS)
    );
    let names = session.rows(&sql).await?.into_iter().flatten().flatten();
    let drop = |name: String| {
        let (database, name) = (ident(database), ident(&name));
        format!("DROP TRIGGER IF EXISTS {database}.{name}")
    };
    Ok(names.map(drop).collect())
}

/// Lists the write blocks of all jobs in this database. Reads the control table directly, because
/// `information_schema` silently hides tables.
async fn list_gates(host: &Host, role: Role) -> Result<Gates> {
    let mut session = host.open(role, Duty::Read).await?;
    let sql = format!("SELECT job, closed = {OPEN} FROM {}", gates(host));
    let rows = match session.rows(&sql).await {
        Err(failed) if failed.number == NO_SUCH_TABLE => Vec::new(),
        Err(failed) if failed.error.failure.code == Code::Privileges => {
            return Ok(Gates::Unknown(failed.error.failure));
        }
        rows => rows?,
    };
    let cell =
        |row: &[Option<String>], at: usize| row.get(at).cloned().flatten().unwrap_or_default();
    let mut found = Vec::new();
    for row in rows {
        let job = cell(&row, 0);
        let sql = format!(
            "SELECT event_object_schema, event_object_table, action_statement FROM \
             information_schema.triggers WHERE LOCATE({}, trigger_name) = 1",
            text(&format!("{GUARDS}{job}"))
        );
        let mut triggers = session
            .rows_within(&sql, limits::CATALOG_DEADLINE_MS)
            .await?;
        // The job's source and target may both be on this server.
        triggers.retain(|trigger| cell(trigger, 2).contains(&gates(host)));
        let tables = triggers.iter().map(|trigger| TableRef {
            schema: Some(cell(trigger, 0)),
            name: cell(trigger, 1),
        });
        found.push(Gate {
            job,
            is_open: cell(&row, 1) == "1",
            tables: tables.collect(),
        });
    }
    Ok(Gates::Known(found))
}

#[async_trait]
impl Guardable for Mysql {
    async fn findings(&self, work: &GuardWork, place: Place) -> Vec<Check> {
        findings::run(&self.host, work, place).await
    }

    async fn gates(&self, role: Role) -> Result<Gates> {
        list_gates(&self.host, role).await
    }

    async fn arm(&self, work: &GuardWork, closed: bool) -> Result<()> {
        arm(&self.host, work, closed).await
    }

    async fn still_guarded(&self, work: &GuardWork) -> Result<()> {
        still_guarded(&self.host, work).await
    }

    async fn close(&self, work: &GuardWork) -> Result<()> {
        close(&self.host, work).await
    }

    async fn open(&self, work: &GuardWork) -> Result<()> {
        let mut session = open(&self.host, work).await?;
        reopen(&mut session, &self.host, work).await
    }

    async fn disarm(&self, work: &GuardWork) -> Result<()> {
        disarm(&self.host, work).await
    }

    async fn numbers(&self, work: &GuardWork) -> Result<Vec<Number>> {
        numbers::read(&self.host, work).await
    }

    async fn raise(&self, work: &GuardWork, numbers: &[Number]) -> Result<()> {
        numbers::raise(&self.host, work, numbers).await
    }

    async fn watch(&self, _work: &WatchWork, noted: Option<&str>) -> Result<Option<String>> {
        others::watch(&self.host, noted).await
    }

    async fn others(&self, work: &GuardWork) -> Result<Others> {
        others::look(&self.host, work).await
    }
}
