//! Logical decoding on a hot standby (PostgreSQL 16 and newer): its prerequisites, and replacements
//! for the functions that fail or mislead during recovery.
//!
//! A standby decodes only WAL that it has replayed, so every decoded transaction is already visible.
//! Its `pg_current_snapshot()` lists no transactions in progress, and so claims to see every
//! transaction below `xmax`. The snapshots built here list them.

use std::time::Duration;

use common::base::error_code::Code;
use common::base::limits;
use connector_base::shared::preflight::cdc_problem_collector::CdcBlockers;
use connector_base::{Error, Result};
use tokio::time::{Instant, sleep};

use super::position;
use crate::connection::managed_services::{Activation, Hosting};
use crate::connection::quote::quote_literal;
use crate::connection::session::PgSession;
use crate::connection::version::Feature;

/// Longest wait for the replay of one WAL record. The record may be incomplete, or replay paused.
const RECORD_REPLAY_WAIT: Duration = Duration::from_millis(500);
const POLL_INTERVAL: Duration = Duration::from_millis(2);

/// The statement that lets a standby of an idle primary finish creating a replication slot.
pub(crate) const IDLE_PRIMARY_REMEDY: &str =
    "SELECT pg_log_standby_snapshot(); -- on the primary, while the job waits to start CDC";

/// Returns an SQL expression for the result of the WAL function `on_primary`, or on a standby for
/// the end of the replayed WAL.
pub(crate) fn wal_lsn_sql(on_primary: &str) -> String {
    format!(
        "(CASE WHEN pg_catalog.pg_is_in_recovery() THEN pg_catalog.pg_last_wal_replay_lsn() ELSE \
         pg_catalog.{on_primary}() END)"
    )
}

/// Returns the end of the WAL that the server has written or, as a standby, replayed.
pub(crate) async fn wal_end_lsn(session: &mut PgSession) -> Result<u64> {
    let sql = format!("SELECT {}::text", wal_lsn_sql("pg_current_wal_insert_lsn"));
    position::require_lsn(session.scalar(&sql).await?)
}

/// Returns whether the server's version allows CDC while it is a standby.
pub(crate) fn can_decode(session: &PgSession) -> bool {
    session.server.has(Feature::StandbyDecoding)
}

/// Adds the standby's unsuitable settings to `found`.
pub(crate) async fn check_settings(session: &mut PgSession, found: &mut CdcBlockers) -> Result<()> {
    let feedback = session.scalar("SHOW hot_standby_feedback").await?;
    if feedback.as_deref() != Some("on") {
        let what = "hot_standby_feedback is off, so vacuum on the primary would invalidate the \
             replication slot";
        let hosting = Hosting::detect(session).await;
        let fix = hosting.set_parameter("hot_standby_feedback", "on", Activation::ReloadStandby);
        found.add(what.to_owned(), Some(fix));
    }
    Ok(())
}

/// Returns the error for a pinned read in an earlier snapshot, whose open transactions a standby
/// cannot list afterwards.
pub(crate) fn shared_snapshot_error(table: &str) -> Error {
    let what = format!("the copy of table {table} was planned for a primary, not for a standby");
    let mut error = Error::permanent(Code::LogUnusable, what);
    let fix = "use the primary server in the source URL";
    error.failure.fixes.push(fix.to_owned());
    error
}

/// Returns the error for a replication slot that could not be created in time.
pub(crate) fn slot_timeout_error() -> Error {
    let what = format!(
        "cannot start CDC: the standby could not create a replication slot within {} minutes, \
         because the primary is idle or has an open transaction, or replay has stopped",
        limits::OPEN_TRANSACTIONS_WAIT_MS / 60_000
    );
    let mut error = Error::permanent(Code::OpenTransaction, what);
    error.failure.fixes.push(IDLE_PRIMARY_REMEDY.to_owned());
    error
}

/// Returns an LSN after every visible commit. A commit becomes visible just before the replay LSN
/// passes its record, so a record that is being replayed is waited for.
pub(crate) async fn replayed_lsn(session: &mut PgSession) -> Result<u64> {
    let sql = format!(
        "SELECT {}::text, pg_catalog.pg_last_wal_receive_lsn()::text",
        wal_lsn_sql("pg_current_wal_insert_lsn")
    );
    let deadline = Instant::now() + RECORD_REPLAY_WAIT;
    let mut first = None;
    loop {
        let mut cells = session.row(&sql).await?.unwrap_or_default().into_iter();
        let replayed = position::require_lsn(cells.next().flatten())?;
        let received = cells.next().flatten();
        let is_idle = received.as_deref().and_then(position::parse_lsn) == Some(replayed);
        if is_idle || replayed > *first.get_or_insert(replayed) || Instant::now() >= deadline {
            return Ok(replayed);
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// Returns a query for a snapshot that lists the transactions in progress. Their status is read
/// just after the statement's own snapshot is taken. Transactions that had ended in `earlier`, a
/// previous result or empty, are not examined again.
fn snapshot_query(earlier: &str) -> String {
    let earlier = quote_literal(if earlier.is_empty() { "3:3:" } else { earlier });
    format!(
        "SELECT concat(s.low, ':', s.high, ':', (SELECT string_agg(x::text, ',' ORDER BY x) FROM \
         (SELECT pg_snapshot_xip(s.earlier)::text::int8 UNION ALL SELECT generate_series(greatest(\
         s.low, pg_snapshot_xmax(s.earlier)::text::int8), s.high - 1)) c(x) WHERE CASE WHEN x >= s.low \
         AND x < s.high THEN pg_xact_status(x::text::xid8) = 'in progress' END)) FROM (SELECT \
         pg_snapshot_xmin(n)::text::int8 AS low, pg_snapshot_xmax(n)::text::int8 AS high, \
         {earlier}::pg_snapshot AS earlier FROM pg_current_snapshot() n) s"
    )
}

/// Returns a snapshot whose visible transactions are visible to all later statements.
pub(crate) async fn lower_bound_snapshot(session: &mut PgSession, earlier: &str) -> Result<String> {
    let snapshot = session.scalar(&snapshot_query(earlier)).await?;
    Ok(snapshot.unwrap_or_default())
}

/// Runs `begin`, which starts a repeatable-read transaction, and returns that transaction's exact
/// snapshot. The result is exact if it equals one from just before the transaction, because no
/// transaction ended in between.
pub(crate) async fn begin_with_snapshot(session: &mut PgSession, begin: &str) -> Result<String> {
    let deadline = Instant::now() + Duration::from_millis(limits::BEGIN_DEADLINE_MS);
    let mut latest = lower_bound_snapshot(session, "").await?;
    while Instant::now() < deadline {
        let query = snapshot_query(&latest);
        let sql = format!("BEGIN; {query}; COMMIT; {begin}; {query}");
        let mut snapshots = session.rows(&sql).await?.into_iter().flatten().flatten();
        let before = snapshots.next();
        latest = snapshots.next().unwrap_or_default();
        if before.as_ref() == Some(&latest) {
            return Ok(latest);
        }
        session.run("ROLLBACK").await?;
    }
    let what = "cannot determine a snapshot on the standby, which replays commits without a pause";
    Err(Error::transient(Code::SourceFailed, what))
}
