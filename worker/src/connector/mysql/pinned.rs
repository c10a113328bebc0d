//! One snapshot for one table's read, and its place in the binary log: what is before the place is
//! in the snapshot, what is behind it isn't. Needed for tables without a key, where a change can't be
//! replayed over rows that may have it already. No lock but the shortest on that one table.
//!
//! **MariaDB** tells: `START TRANSACTION WITH CONSISTENT SNAPSHOT` takes the engine's and the log's
//! snapshot under the lock in which commits are ordered, `Binlog_snapshot_*` is its place.
//!
//! **MySQL** doesn't. A transaction is in the log before the engine commits it, so that "position,
//! then snapshot" may miss one. Two ways:
//!
//! 1. *Look, snapshot, look.* Position P and `gtid_executed` G before and after the snapshot, both
//!    times the same, and in between (after the snapshot) `gtid_owned` empty. A transaction owns its
//!    GTID from before it is written to the log until after the engine has committed it, when the
//!    GTID moves to `gtid_executed` in one step. Let T be in the log up to P, but not in the snapshot;
//!    or in the snapshot, but behind P or not in G. Either way T was between the log and the end of
//!    its commit when the snapshot was taken: after it, its GTID is owned, or was added to G by then,
//!    or T moved P. All three are seen, and the next attempt is made.
//! 2. *A lock on the table*, in a second session, for the milliseconds of snapshot and position, where
//!    the log never stands still (or has no GTIDs): `LOCK TABLES t READ` waits until every transaction
//!    that wrote to the table has ended (it keeps its metadata lock until the engine has committed)
//!    and lets none begin to write. While it waits, others that want to write wait behind it: its
//!    `lock_wait_timeout` is a second. Needs the right `LOCK TABLES`.
//!
//! Tables of **engines without transactions** have no snapshot: they are read under such a lock.

use std::time::Duration;

use common::code::{Code, Failure};
use common::schema::TableSchema;
use tokio::time::sleep;

use super::error::{NO_SUCH_TABLE, TABLE_DENIED};
use super::galera;
use super::quote::{ident, text};
use super::session::{Duty, Host, Session};
use super::variables::grantee;
use crate::connector::{Error, Result, Role};

/// Snapshots tried without a lock.
const LOOKS: u32 = 10;
/// Locks tried for a second each, with twice that between them for those who waited behind.
const LOCKS: u32 = 15;
const SNAPSHOT: &str = "START TRANSACTION WITH CONSISTENT SNAPSHOT";

/// What keeps a lock from tables without a key: asked before the copy, with a table that isn't there.
/// With GTIDs hardly ever one is taken: who may lock nothing isn't sent away then.
pub async fn refused(
    session: &mut Session,
    host: &Host,
    tables: &[TableSchema],
) -> Result<Option<Failure>> {
    let keyless = tables.iter().find(|table| table.change_key().is_empty());
    let Some(table) = keyless.filter(|_| !session.facts.mariadb) else {
        return Ok(None);
    };
    if has_gtids(session).await? {
        return Ok(None);
    }
    let database = ident(&host.database);
    let probe = format!("LOCK TABLES {database}.`sterna_no_table` READ");
    let failed = match session.run(&probe).await {
        Ok(_) => return Ok(None),
        // ER_NO_SUCH_TABLE, or ER_TABLEACCESS_DENIED_ERROR where tables may be read one by one: the
        // database's right is asked for first.
        Err(failed) if matches!(failed.number, TABLE_DENIED | NO_SUCH_TABLE) => return Ok(None),
        Err(failed) if failed.number == 0 => return Err(failed.into()),
        Err(failed) => failed,
    };
    let what = format!(
        "table {} has no key, so it must be locked briefly when its copy starts, but LOCK \
         TABLES failed: {}",
        table.name, failed.error.failure.what
    );
    let mut failure = Failure::new(Code::LogUnusable, what);
    let allows = allows(session, &host.database, failed.number).await?;
    failure.fixes.extend(allows);
    Ok(Some(
        failure.fix(format!("-- or add a primary key to {}", table.name)),
    ))
}

/// What makes the server take a lock that it refused with this error, if that is known.
async fn allows(session: &mut Session, database: &str, refused: u16) -> Result<Option<String>> {
    // ER_DBACCESS_DENIED_ERROR, ER_TABLEACCESS_DENIED_ERROR
    if matches!(refused, 1044 | TABLE_DENIED) {
        let (database, grantee) = (ident(database), grantee(session).await?);
        let grant = format!("GRANT LOCK TABLES ON {database}.* TO {grantee}");
        return Ok(Some(grant));
    }
    // Percona's clusters allow none in their usual mode.
    let strict = galera::strict(session).await?;
    let strict = strict.filter(|strict| !strict.keys);
    Ok(strict.map(|strict| format!("{} -- on every cluster node", strict.fix)))
}

/// Puts `session` into the snapshot in which `table` is to be read; its place as `file:offset`.
pub async fn pin(host: &Host, session: &mut Session, table: &TableSchema) -> Result<String> {
    let database = table.schema.as_deref().unwrap_or(&host.database);
    let isolation = "SET SESSION TRANSACTION ISOLATION LEVEL REPEATABLE READ";
    session.run(isolation).await?;
    if !has_snapshots(session, database, &table.name).await? {
        lock(session, database, &table.name).await?;
        return position(session).await;
    }
    if session.facts.mariadb {
        session.run(SNAPSHOT).await?;
        return told(session).await;
    }
    for attempt in 0..LOOKS {
        if let Some(place) = look(session).await? {
            return Ok(place);
        }
        session.run("ROLLBACK").await?;
        sleep(Duration::from_millis(1 << attempt.min(5))).await;
    }
    let mut locker = host.open(Role::Source, Duty::Read).await?;
    lock(&mut locker, database, &table.name).await?;
    session.run(SNAPSHOT).await?;
    let place = position(session).await?;
    locker.run("UNLOCK TABLES").await?;
    Ok(place)
}

async fn has_snapshots(session: &mut Session, database: &str, table: &str) -> Result<bool> {
    let sql = format!(
        "SELECT e.transactions FROM information_schema.tables t JOIN information_schema.engines e \
         ON e.engine = t.engine WHERE t.table_schema = {} AND t.table_name = {}",
        text(database),
        text(table)
    );
    Ok(session.cell(&sql).await?.as_deref() == Some("YES"))
}

/// Where the snapshot of this session is, as MariaDB says it.
async fn told(session: &mut Session) -> Result<String> {
    let rows = session.rows("SHOW STATUS LIKE 'binlog_snapshot_%'").await?;
    let cell = |name: &str| {
        let mut rows = rows.iter();
        let row = rows.find(|row| {
            let found = row.first().and_then(Option::as_deref);
            found.is_some_and(|found| found.eq_ignore_ascii_case(name))
        });
        row.and_then(|row| row.get(1)?.clone()).unwrap_or_default()
    };
    let (file, offset) = (
        cell("binlog_snapshot_file"),
        cell("binlog_snapshot_position"),
    );
    if file.is_empty() {
        Err(no_log())
    } else {
        Ok(format!("{file}:{offset}"))
    }
}

async fn has_gtids(session: &mut Session) -> Result<bool> {
    let mode = session.cell("SELECT @@GLOBAL.gtid_mode").await?;
    Ok(mode.as_deref() == Some("ON"))
}

/// Takes a snapshot; its place, if it is certain.
async fn look(session: &mut Session) -> Result<Option<String>> {
    let executed = "SELECT @@GLOBAL.gtid_executed";
    // A transaction without a GTID shows up in neither set.
    if !has_gtids(session).await? {
        return Ok(None);
    }
    let before = (position(session).await?, session.cell(executed).await?);
    session.run(SNAPSHOT).await?;
    let owned = session.cell("SELECT @@GLOBAL.gtid_owned").await?;
    let after = (position(session).await?, session.cell(executed).await?);
    let certain = before == after && owned.is_none_or(|owned| owned.is_empty());
    Ok(certain.then_some(after.0))
}

/// Where the log ends now.
async fn position(session: &mut Session) -> Result<String> {
    let mut status = session.row("SHOW MASTER STATUS").await;
    if matches!(&status, Err(failed) if failed.number != 0) {
        status = session.row("SHOW BINARY LOG STATUS").await;
    }
    let row = status?.ok_or_else(no_log)?;
    let cell = |at: usize| row.get(at).cloned().flatten().unwrap_or_default();
    Ok(format!("{}:{}", cell(0), cell(1)))
}

/// Locks a table against writers, in this session.
async fn lock(session: &mut Session, database: &str, table: &str) -> Result<()> {
    let name = format!("{}.{}", ident(database), ident(table));
    session.run("SET SESSION lock_wait_timeout = 1").await?;
    for attempt in 1.. {
        match session.run(&format!("LOCK TABLES {name} READ")).await {
            Ok(_) => break,
            // ER_LOCK_WAIT_TIMEOUT
            Err(failed) if failed.number == 1205 && attempt < LOCKS => {
                sleep(Duration::from_secs(2)).await;
            }
            Err(failed) if failed.number == 1205 => {
                let what = format!(
                    "cannot lock table {name} because a write transaction on it is still \
                     open; a table without a key needs the lock to determine the binlog \
                     position of its snapshot"
                );
                return Err(Error::transient(Code::OpenTransaction, what));
            }
            Err(failed) if failed.number == 0 => return Err(failed.into()),
            Err(failed) => {
                let mut error = failed.error;
                let allows = allows(session, database, failed.number).await?;
                error.failure.fixes.extend(allows);
                return Err(error);
            }
        }
    }
    Ok(())
}

fn no_log() -> Error {
    Error::permanent(Code::LogUnusable, "binary logging is disabled on the source (log_bin is OFF)")
}
