//! Creates and drops write-blocking triggers without stalling applications.
//!
//! Each statement needs its table's metadata lock, and every later query on the table queues behind
//! the request. The shortest `lock_wait_timeout` is a second, so a second session cancels a statement
//! that is still waiting much earlier. The pause between attempts grows while none succeeds.
//!
//! A waiting statement also deadlocks with a transaction that reads the table and then writes to it.
//! MariaDB can fail instead of waiting, so Sterna first looks for a moment at which the table is idle.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use common::base::limits;
use connector_base::{Result, WriteBlockRequest};
use futures::future::try_join_all;
use tokio::time::{Instant, sleep, timeout};

use super::{BlockedTableName, active_writers, is_lock_conflict, open_session, readiness_checks};
use crate::connection::session::{MysqlHost, MysqlSession};
use crate::error::{MysqlError, NO_SUCH_TABLE};

/// Number of sessions that create or drop triggers in parallel.
const DDL_SESSIONS: usize = 4;
/// Longest wait for a metadata lock.
const LOCK_WAIT: Duration = Duration::from_millis(100);
/// Number of tries to find a table idle before a statement waits for its lock.
const IDLE_TRIES: u32 = 200;
const IDLE_POLL_INTERVAL: Duration = Duration::from_millis(5);
const RETRY_DELAY_MIN: Duration = Duration::from_millis(400);
const RETRY_DELAY_MAX: Duration = Duration::from_secs(3);

const QUERY_INTERRUPTED: u16 = 1317;
const TRIGGER_EXISTS: u16 = 1359;
const NO_SUCH_TRIGGER: u16 = 1360;

/// A statement that locks one table.
#[derive(Clone)]
pub(super) struct TriggerStatement {
    pub table: BlockedTableName,
    pub sql: String,
}

/// The outcome of one attempt at some statements.
#[derive(Default)]
struct Attempt {
    unfinished: Vec<TriggerStatement>,
    /// The time for which each table was locked or awaited.
    blocked: BTreeMap<BlockedTableName, Duration>,
}

/// Runs all statements, retrying those that cannot get their lock, and returns the longest total time
/// for which one table was unavailable. Fails if none succeeds within the time limit.
pub(super) async fn run_with_lock_retries(
    host: &MysqlHost,
    work: &WriteBlockRequest,
    action: &str,
    mut left: Vec<TriggerStatement>,
) -> Result<Duration> {
    let max_wait = Duration::from_millis(limits::TRIGGER_LOCK_TIMEOUT_MS);
    let (mut deadline, mut delay) = (Instant::now() + max_wait, RETRY_DELAY_MIN);
    let mut blocked: BTreeMap<BlockedTableName, Duration> = BTreeMap::new();
    left.sort_by(|left, right| left.table.cmp(&right.table));
    while !left.is_empty() {
        let count = left.len();
        // Statements on one table share a session, so that they do not wait for each other.
        let tables = Vec::from_iter(left.chunk_by(|left, right| left.table == right.table));
        let shares = tables.chunks(tables.len().div_ceil(DDL_SESSIONS));
        let attempts =
            try_join_all(shares.map(|share| try_once(host, work, share.concat()))).await?;
        left = Vec::new();
        for attempt in attempts {
            left.extend(attempt.unfinished);
            for (table, time) in attempt.blocked {
                *blocked.entry(table).or_default() += time;
            }
        }
        if left.is_empty() {
            break;
        }
        if left.len() < count {
            (deadline, delay) = (Instant::now() + max_wait, RETRY_DELAY_MIN);
        }
        if Instant::now() >= deadline {
            let mut session = open_session(host, work).await?;
            let open = active_writers::list_transactions(&mut session, "TRUE", 1).await?;
            let blockers = Vec::from_iter(open.into_iter().map(|open| open.description));
            return Err(work.in_the_way(action, &blockers));
        }
        sleep(delay).await;
        delay = RETRY_DELAY_MAX.min(delay * 2);
    }
    Ok(blocked.into_values().max().unwrap_or_default())
}

async fn try_once(
    host: &MysqlHost,
    work: &WriteBlockRequest,
    statements: Vec<TriggerStatement>,
) -> Result<Attempt> {
    let (mut session, mut monitor) = (open_session(host, work).await?, None);
    let (mut attempt, mut busy) = (Attempt::default(), BTreeSet::new());
    for statement in statements {
        if busy.contains(&statement.table) {
            attempt.unfinished.push(statement);
            continue;
        }
        if let Some(time) = run_while_idle(&mut session, work, &statement.sql).await? {
            *attempt.blocked.entry(statement.table).or_default() += time;
            continue;
        }
        work.current.still_ours().await?;
        let (started, id) = (Instant::now(), session.info.connection_id);
        let mut running =
            Box::pin(session.run_with_timeout(&statement.sql, limits::TRANSFER_DEADLINE_MS));
        let outcome = loop {
            if let Ok(outcome) = timeout(LOCK_WAIT, &mut running).await {
                break outcome;
            }
            if monitor.is_none() {
                monitor = Some(open_session(host, work).await?);
            }
            if let Some(monitor) = &mut monitor {
                cancel_if_waiting(monitor, id).await?;
            }
        };
        drop(running);
        *attempt.blocked.entry(statement.table.clone()).or_default() += started.elapsed();
        match outcome {
            Err(failed) if is_lock_conflict(&failed) || failed.number == QUERY_INTERRUPTED => {
                busy.insert(statement.table.clone());
                attempt.unfinished.push(statement);
                if !session.is_alive() {
                    session = open_session(host, work).await?;
                }
            }
            Err(failed) if !is_already_done(&failed) => {
                return Err(readiness_checks::with_trust_remedy(failed));
            }
            _ => {}
        }
    }
    Ok(attempt)
}

/// Runs a statement without waiting for its lock, and returns its duration. Returns `None` if the
/// table was never idle, or the server cannot do this.
async fn run_while_idle(
    session: &mut MysqlSession,
    work: &WriteBlockRequest,
    sql: &str,
) -> Result<Option<Duration>> {
    if !session.info.mariadb {
        return Ok(None);
    }
    let mut duration = None;
    session.run("SET SESSION lock_wait_timeout = 0").await?;
    for _ in 0..IDLE_TRIES {
        work.current.still_ours().await?;
        let started = Instant::now();
        match session
            .run_with_timeout(sql, limits::TRANSFER_DEADLINE_MS)
            .await
        {
            Err(failed) if is_lock_conflict(&failed) => sleep(IDLE_POLL_INTERVAL).await,
            Err(failed) if !is_already_done(&failed) => {
                return Err(readiness_checks::with_trust_remedy(failed));
            }
            _ => {
                duration = Some(started.elapsed());
                break;
            }
        }
    }
    session.run("SET SESSION lock_wait_timeout = 1").await?;
    Ok(duration)
}

/// Returns whether the table was dropped, or another worker has already run the statement.
fn is_already_done(failed: &MysqlError) -> bool {
    [NO_SUCH_TABLE, TRIGGER_EXISTS, NO_SUCH_TRIGGER].contains(&failed.number)
}

async fn cancel_if_waiting(monitor: &mut MysqlSession, id: u64) -> Result<()> {
    let sql = format!(
        "SELECT 1 FROM information_schema.processlist WHERE id = {id} AND state LIKE 'Waiting for%lock'"
    );
    if monitor.query_row(&sql).await?.is_some() {
        monitor.run(&format!("KILL QUERY {id}")).await?;
    }
    Ok(())
}
