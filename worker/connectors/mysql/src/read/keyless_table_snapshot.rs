//! Takes a snapshot for reading one table, together with its exact binlog position. Tables without
//! a key need this, because their changes cannot be replayed idempotently.
//!
//! **MariaDB** takes the snapshot and position under its commit ordering lock, and reports the
//! position as `Binlog_snapshot_*`.
//!
//! **MySQL** reports no position, and logs a transaction before committing it in InnoDB. Sterna
//! uses two methods:
//!
//! 1. *Without locks.* The position and `gtid_executed` must be equal before and after the
//!    snapshot, and `gtid_owned` must be empty in between. A commit that overlaps the snapshot
//!    changes one of the three values and causes a retry.
//! 2. *With a table lock*, if the binlog is never idle or has no GTIDs. A second session holds
//!    `LOCK TABLES t READ` for a few milliseconds. The lock waits for the table's writers to
//!    commit. New writers queue behind it, so the wait is limited to one second. This requires the
//!    `LOCK TABLES` privilege.
//!
//! Non-transactional tables have no snapshot and are read under such a lock.
//!
//! The position includes GTIDs, so that it can be compared with transactions after a failover.

use std::time::Duration;

use common::base::error_code::{Code, Failure};
use common::base::limits;
use common::plan::scope::identifying_filter;
use common::schema::TableSchema;
use common::spec::job::JobSpec;
use connector_base::{Error, Result, Role};
use tokio::time::sleep;

use crate::cdc::binlog::gtid_lookup::{self, has_gtids};
use crate::cdc::binlog::position::{BinlogCoordinates, BinlogPosition};
use crate::cdc::binlog::position_validation;
use crate::cdc::binlog::server_status::{binlog_disabled_error, require_binlog_status};
use crate::connection::galera;
use crate::connection::quote::{quote_ident, text_literal};
use crate::connection::server_variables::current_account;
use crate::connection::session::{MysqlHost, MysqlSession, SessionUse, SqlSession, TextRow};
use crate::error::{NO_SUCH_TABLE, TABLE_DENIED};

/// Number of attempts to take a snapshot without a table lock.
const LOCK_FREE_ATTEMPTS: u32 = 10;
/// Number of attempts to lock the table. Each waits one second, followed by a two-second pause for
/// queued writers.
const LOCK_ATTEMPTS: u32 = 15;
/// Number of times that MariaDB must report the same snapshot position.
const POSITION_READINGS: usize = 8;
const BEGIN_SNAPSHOT: &str = "START TRANSACTION WITH CONSISTENT SNAPSHOT";

/// Checks before the copy that tables without a key can be locked, by probing a nonexistent table.
/// The check is skipped if GTIDs are enabled, because a lock is then rarely needed.
pub(crate) async fn check_lock_privilege(
    session: &mut MysqlSession,
    host: &MysqlHost,
    tables: &[TableSchema],
) -> Result<Option<Failure>> {
    let keyless = tables
        .iter()
        .find(|table| table.change_key().is_empty() && !table.non_transactional);
    let Some(table) = keyless.filter(|_| !session.info.mariadb) else {
        return Ok(None);
    };
    if has_gtids(session).await? {
        return Ok(None);
    }
    let failure = probe_lock(session, host, table, "has no key").await?;
    Ok(failure.map(|error| error.fix(format!("-- or add a primary key to {}", table.name))))
}

/// Like [`check_lock_privilege`] for an append's tables of unknown ownership. GTIDs do not waive the
/// check, because the rows of a failed append are hard to remove.
pub(crate) async fn check_shared_tables(
    session: &mut MysqlSession,
    host: &MysqlHost,
    tables: &[TableSchema],
    spec: &JobSpec,
) -> Result<Option<Failure>> {
    if session.info.mariadb || !spec.shares_tables() || !spec.moves_rows() {
        return Ok(None);
    }
    let shared = tables
        .iter()
        .find(|table| identifying_filter(spec, table).is_none());
    match shared {
        Some(table) => probe_lock(session, host, table, "is appended to a shared table").await,
        None => Ok(None),
    }
}

async fn probe_lock(
    session: &mut MysqlSession,
    host: &MysqlHost,
    table: &TableSchema,
    why: &str,
) -> Result<Option<Failure>> {
    let database = table.schema.as_deref().unwrap_or(&host.database);
    let probe = format!(
        "LOCK TABLES {}.`sterna_no_table` READ",
        quote_ident(database)
    );
    let failed = match session.run(&probe).await {
        Ok(_) => return Ok(None),
        // The server checks the database-level LOCK TABLES privilege first, so a table-level error
        // means that it is granted.
        Err(failed) if matches!(failed.number, TABLE_DENIED | NO_SUCH_TABLE) => return Ok(None),
        Err(failed) if failed.number == 0 => return Err(failed.into()),
        Err(failed) => failed,
    };
    let what = format!(
        "table {} {why}, so it must be locked briefly when its copy starts, but LOCK \
         TABLES failed: {}",
        table.name, failed.error.failure.what
    );
    let mut failure = Failure::new(Code::LogUnusable, what);
    let allows = lock_remedy(session, database, failed.number).await?;
    failure.fixes.extend(allows);
    Ok(Some(failure))
}

/// Returns the remedy for the error number of a failed `LOCK TABLES`, if one is known.
async fn lock_remedy(
    session: &mut MysqlSession,
    database: &str,
    refused: u16,
) -> Result<Option<String>> {
    // ER_DBACCESS_DENIED_ERROR, ER_TABLEACCESS_DENIED_ERROR
    if matches!(refused, 1044 | TABLE_DENIED) {
        let (database, grantee) = (quote_ident(database), current_account(session).await?);
        let grant = format!("GRANT LOCK TABLES ON {database}.* TO {grantee}");
        return Ok(Some(grant));
    }
    // Percona XtraDB Cluster rejects table locks in its default mode.
    let strict = galera::find_restriction(session).await?;
    let strict = strict.filter(|strict| !strict.keyless_only);
    Ok(strict.map(|strict| format!("{} -- on every cluster node", strict.fix)))
}

/// Starts a snapshot in `session` for reading `table`, and returns its binlog position.
pub(crate) async fn begin_table_snapshot(
    host: &MysqlHost,
    session: &mut dyn SqlSession,
    table: &TableSchema,
) -> Result<String> {
    let mut position = begin_snapshot(host, session, table).await?;
    position.generation = gtid_lookup::generation(host);
    Ok(position.to_string())
}

async fn begin_snapshot(
    host: &MysqlHost,
    session: &mut dyn SqlSession,
    table: &TableSchema,
) -> Result<BinlogPosition> {
    let database = table.schema.as_deref().unwrap_or(&host.database);
    let isolation = "SET SESSION TRANSACTION ISOLATION LEVEL REPEATABLE READ";
    session.query_rows(isolation).await?;
    if !is_transactional(session, database, &table.name).await? {
        lock_table(session, database, &table.name).await?;
        return locked_table_position(session).await;
    }
    if session.info().mariadb {
        return begin_mariadb_snapshot(session).await;
    }
    for attempt in 0..LOCK_FREE_ATTEMPTS {
        if let Some(position) = try_lock_free_snapshot(session).await? {
            return Ok(position);
        }
        session.query_rows("ROLLBACK").await?;
        sleep(Duration::from_millis(1 << attempt.min(5))).await;
    }
    let mut locker = host.open(Role::Source, SessionUse::Read).await?;
    lock_table(&mut locker, database, &table.name).await?;
    session.query_rows(BEGIN_SNAPSHOT).await?;
    let position = locked_table_position(session).await?;
    locker.query_rows("UNLOCK TABLES").await?;
    Ok(position)
}

async fn is_transactional(
    session: &mut dyn SqlSession,
    database: &str,
    table: &str,
) -> Result<bool> {
    let sql = format!(
        "SELECT e.transactions FROM information_schema.tables t JOIN information_schema.engines e \
         ON e.engine = t.engine WHERE t.table_schema = {} AND t.table_name = {}",
        text_literal(database),
        text_literal(table)
    );
    Ok(session.query_value(&sql).await?.as_deref() == Some("YES"))
}

/// Starts a snapshot on MariaDB. Finding the GTIDs at given coordinates reads the binlog file up to
/// there, so a snapshot at the end of the binlog, whose GTIDs are known, is preferred.
async fn begin_mariadb_snapshot(session: &mut dyn SqlSession) -> Result<BinlogPosition> {
    let statements = [
        BEGIN_SNAPSHOT,
        "SELECT @@GLOBAL.gtid_binlog_pos",
        "SHOW MASTER STATUS",
    ];
    let statements = statements.map(str::to_owned);
    let mut position = BinlogPosition::default();
    for _ in 0..LOCK_FREE_ATTEMPTS {
        let outputs = session
            .run_statements(&statements, limits::STATEMENT_DEADLINE_MS)
            .await?;
        let cell = |statement: usize, column: usize| {
            let row = outputs.get(statement)?.rows.first()?;
            row.get(column)?.as_deref()
        };
        position.point = mariadb_snapshot_position(session).await?;
        let offset = position.point.offset.to_string();
        if (cell(2, 0), cell(2, 1)) == (Some(&position.point.file), Some(&offset)) {
            let gtids = cell(1, 0).unwrap_or_default();
            position.executed = Some(gtid_lookup::parse_server_gtids(gtids)?);
            return Ok(position);
        }
    }
    position.executed = position_validation::gtids_at(session, &position.point).await?;
    Ok(position)
}

/// Returns the binlog position that MariaDB reports for the session's snapshot.
///
/// The server passes the position through a buffer that all sessions share, so a concurrent `SHOW
/// STATUS` can substitute another session's (MariaDB 10.11: 0.4 % of the readings of two sessions
/// in a tight loop). Several consecutive readings must therefore agree.
async fn mariadb_snapshot_position(session: &mut dyn SqlSession) -> Result<BinlogCoordinates> {
    let queries = vec!["SHOW STATUS LIKE 'binlog_snapshot_%'".to_owned(); POSITION_READINGS];
    for _ in 0..LOCK_FREE_ATTEMPTS {
        let readings = session
            .run_statements(&queries, limits::STATEMENT_DEADLINE_MS)
            .await?;
        if let [first, others @ ..] = readings.as_slice()
            && others.iter().all(|other| other.rows == first.rows)
        {
            return parse_snapshot_position(&first.rows);
        }
    }
    let what = "concurrent SHOW STATUS statements keep changing the snapshot's binlog position";
    Err(Error::transient(Code::SourceFailed, what))
}

fn parse_snapshot_position(rows: &[TextRow]) -> Result<BinlogCoordinates> {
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
    BinlogCoordinates::parse(&format!("{file}:{offset}")).ok_or_else(binlog_disabled_error)
}

/// Starts a snapshot without locks. Returns its binlog position, or `None` if a concurrent commit
/// or missing GTIDs make it uncertain.
async fn try_lock_free_snapshot(session: &mut dyn SqlSession) -> Result<Option<BinlogPosition>> {
    // A transaction without a GTID shows up in neither set.
    if !has_gtids(session).await? {
        return Ok(None);
    }
    let before = require_binlog_status(session).await?;
    session.query_rows(BEGIN_SNAPSHOT).await?;
    gtid_lookup::end_if_idle_since(session, before).await
}

/// Returns the current end of the binlog. Its GTIDs are exact only for the transactions that change
/// the locked table.
async fn locked_table_position(session: &mut dyn SqlSession) -> Result<BinlogPosition> {
    Ok(BinlogPosition {
        executed: gtid_lookup::committed_gtids(session).await?,
        ..BinlogPosition::at(require_binlog_status(session).await?.end)
    })
}

/// Takes a read lock on a table in this session, retrying after lock wait timeouts.
async fn lock_table(session: &mut dyn SqlSession, database: &str, table: &str) -> Result<()> {
    let name = format!("{}.{}", quote_ident(database), quote_ident(table));
    session
        .query_rows("SET SESSION lock_wait_timeout = 1")
        .await?;
    for attempt in 1.. {
        match session
            .query_rows(&format!("LOCK TABLES {name} READ"))
            .await
        {
            Ok(_) => break,
            // ER_LOCK_WAIT_TIMEOUT
            Err(failed) if failed.number == 1205 && attempt < LOCK_ATTEMPTS => {
                sleep(Duration::from_secs(2)).await;
            }
            Err(failed) if failed.number == 1205 => {
                let what = format!(
                    "cannot lock table {name} because a write transaction on it is still \
                     open; the copy needs the lock to determine the binlog \
                     position of its snapshot"
                );
                return Err(Error::transient(Code::OpenTransaction, what));
            }
            Err(failed) if failed.number == 0 => return Err(failed.into()),
            Err(failed) => {
                let mut error = failed.error;
                if let Ok(mut other) = session.host().open(Role::Source, SessionUse::Read).await {
                    let allows = lock_remedy(&mut other, database, failed.number).await?;
                    error.failure.fixes.extend(allows);
                }
                return Err(error);
            }
        }
    }
    Ok(())
}
