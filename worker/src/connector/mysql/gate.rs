//! Stopping this database's writers. The guards of a table are three triggers for each row; the gate is
//! a row of a table beside the data, which they lock in share mode: whoever has written keeps it until
//! its transaction ends, so an update of that row waits for every writer and nobody can write after it,
//! however old its snapshot is. With a plain SELECT nearly every stop had late writes (measured).
//!
//! No trigger runs for rows that a foreign key changes: the tables above are guarded too. On MariaDB a
//! prepared XA transaction has let go of the lock and can still be committed: those are waited for.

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

/// The table of gates, one row a job.
const GATES: &str = "sterna_gate";
/// Sessions that make or remove guards at the same time.
const SESSIONS: usize = 4;
/// Between two attempts at a table's lock, for which new readers wait while we do.
const LOCK_PAUSE: Duration = Duration::from_millis(400);
/// Between two attempts at the gate's.
const GATE_PAUSE: Duration = Duration::from_millis(50);
/// How long prepared transactions may take to be ended.
const PREPARED_WAIT: Duration = Duration::from_secs(3);

const DEADLOCK: u16 = 1213;
/// How a gate stands, as guards read it.
const OPEN: u8 = 0;
const CLOSED: u8 = 1;

const TRIGGER_EXISTS: u16 = 1359;
const NO_SUCH_TRIGGER: u16 = 1360;
/// What a trigger is made for: its event.
const EVENTS: [&str; 3] = ["INSERT", "UPDATE", "DELETE"];

/// Database and table.
type Name = (String, String);

async fn open(host: &Host, work: &GuardWork) -> Result<Session> {
    let role = match work.end {
        End::Target => Role::Target,
        End::Source | End::Both => Role::Source,
    };
    let mut session = host.open(role, Duty::Define).await?;
    // Whole seconds are the shortest that there are.
    session
        .run("SET SESSION lock_wait_timeout = 1, innodb_lock_wait_timeout = 1")
        .await?;
    Ok(session)
}

/// The table of gates, as SQL.
fn gates(host: &Host) -> String {
    format!("{}.{}", ident(&host.database), ident(GATES))
}

fn waited(failed: &Failed) -> bool {
    [LOCK_WAIT_TIMEOUT, DEADLOCK].contains(&failed.number)
}

/// A guard that stands.
struct Guard {
    /// As SQL.
    name: String,
    table: Name,
    event: String,
}

/// Every guard of this job's gate here. On one server both ends may have some: a guard names its gate.
/// MariaDB reads the triggers of every table there is unless this very column says where: `tables` = only in
/// their databases.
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

/// The statements that make the guards which are missing.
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

/// Runs statements that lock a table each, in as many rounds as it takes.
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

/// Returns the statements whose tables others had.
async fn attempt(host: &Host, work: &GuardWork, some: &[String]) -> Result<Vec<String>> {
    let mut session = open(host, work).await?;
    let mut again = Vec::new();
    for sql in some {
        work.current.still_ours().await?;
        match session.run_within(sql, limits::TRANSFER_DEADLINE_MS).await {
            Err(failed) if waited(&failed) => again.push(sql.clone()),
            // The table was dropped, or another worker was faster.
            Err(failed)
                if [NO_SUCH_TABLE, TRIGGER_EXISTS, NO_SUCH_TRIGGER].contains(&failed.number) => {}
            Err(failed) => return Err(findings::with_right(failed)),
            Ok(_) => {}
        }
    }
    Ok(again)
}

/// Makes the gate where there is none; whether it stands as it is to, by an earlier turn perhaps.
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
    // Moving it waits for writers, and new ones for that: not where it is as it shall be.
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
        // Where guards stood, whoever had written before they were closed has ended by now; where they
        // are new, making them waited for everybody.
        prepared_have_ended(&mut session, work).await
    } else {
        Ok(())
    }
}

/// Moves the gate; waits for everybody who has written since the last time.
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

/// Has the guards refuse.
async fn shut(session: &mut Session, host: &Host, work: &GuardWork) -> Result<()> {
    if !stands(session, host, work).await? {
        return Err(work.unguarded());
    }
    move_to(session, host, work, CLOSED).await?;
    faults::point(Fault::CutoverCloseMidway).await?;
    flush(session).await
}

/// A gate that was moved stands so after a crash of the machine too.
async fn flush(session: &mut Session) -> Result<()> {
    let flushed = "SELECT @@GLOBAL.innodb_flush_log_at_trx_commit";
    if session.cell(flushed).await?.as_deref() == Some("1") {
        return Ok(());
    }
    flush_all(session).await
}

/// Has everything that InnoDB did last through a crash, as far as the user may ask for that: `findings` says what a
/// crash may undo.
async fn flush_all(session: &mut Session) -> Result<()> {
    match session.run("FLUSH NO_WRITE_TO_BINLOG ENGINE LOGS").await {
        // The crash may have been just now.
        Err(failed) if failed.error.class == ErrorClass::Transient => Err(failed.into()),
        _ => Ok(()),
    }
}

/// Whether the job has a gate here.
async fn stands(session: &mut Session, host: &Host, work: &GuardWork) -> Result<bool> {
    let sql = format!("SELECT 1 FROM {} WHERE job = '{}'", gates(host), work.job);
    match session.row(&sql).await {
        Err(failed) if failed.number == NO_SUCH_TABLE => Ok(false),
        row => Ok(row?.is_some()),
    }
}

/// Those that were prepared when the gate had closed: on MariaDB they don't hold it, and nowhere what others do
/// to stop writers.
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
    // A guard without its gate would refuse every row: the guards go first.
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
    // One that is empty is dropped whoever emptied it: a worker may have died before it could.
    let left = format!("SELECT COUNT(*) FROM {gates}");
    let left = match session.cell(&left).await {
        Err(failed) if failed.number == NO_SUCH_TABLE => None,
        left => left?,
    };
    if left.as_deref() != Some("0") {
        return Ok(());
    }
    // Another job's guards may be about to come.
    session.run(&format!("LOCK TABLES {gates} WRITE")).await?;
    let dropped = fence::drop_if_empty(&mut session, &[&gates]).await;
    session.run("UNLOCK TABLES").await?;
    dropped?;
    Ok(())
}

/// The statements that remove the guards of a table which is about to go to another database, where
/// triggers can't follow.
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

/// Selects from the gate table directly: `information_schema` hides tables without saying so.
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
        // Both ends of a job may be on this server.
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
