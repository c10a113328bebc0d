//! The load probe for throttling: measures active sessions, replica lag and the transaction rate of
//! other sessions from the server's statistics.

use std::collections::VecDeque;

use async_trait::async_trait;
use common::base::error_code::Code;
use common::schema::TableRef;
use common::throttle::MetricValue;
use connector_base::api::load_probe::{
    LoadProbe, PROBE_LOCK_TIMEOUT, is_query, parse_load_level, single_read, without_server_message,
};
use connector_base::shared::connection::own_statement_counts;
use connector_base::{Error, Probed, Result, Role};

use super::pg_stat_visibility;
use super::quote::{qualified, quote_literal};
use super::session::{PgEndpoint, PgPurpose, PgSession};
use crate::error::LOCK_NOT_AVAILABLE;

/// Query for the number of other client sessions that are running a statement.
const ACTIVE_SESSIONS_QUERY: &str = "SELECT count(*)::text FROM pg_catalog.pg_stat_activity WHERE state = 'active' \
     AND backend_type = 'client backend' AND pid <> pg_backend_pid()";

/// Query for the fields of [`StandbyStatus`].
const STANDBY_STATUS_QUERY: &str = "SELECT (SELECT (pg_last_wal_receive_lsn() - '0/0'::pg_lsn)::text FROM \
     pg_catalog.pg_stat_wal_receiver), (pg_last_wal_replay_lsn() - '0/0'::pg_lsn)::text, \
     (extract(epoch FROM coalesce(pg_last_xact_replay_timestamp(), pg_postmaster_start_time())) * 1000)::int8::text, \
     (extract(epoch FROM clock_timestamp()) * 1000)::int8::text, \
     pg_is_wal_replay_paused()::int::text";

/// WAL page size of a standard PostgreSQL build.
const WAL_PAGE_BYTES: u64 = 8 << 10;
/// Size that a WAL record rarely exceeds.
const WAL_RECORD_BYTES: u64 = 4 * WAL_PAGE_BYTES;
/// Maximum number of unreplayed samples kept, about ten minutes of polling. WAL received later is
/// merged into the last sample.
const UNREPLAYED_MAX: usize = 600;

/// Query for two transaction counters: all finished transactions, which each session reports about
/// once a second, and the next transaction ID, which reflects writing transactions immediately.
const TRANSACTION_COUNTS_QUERY: &str = "SELECT sum(xact_commit + xact_rollback)::text, \
     txid_snapshot_xmax(txid_current_snapshot())::text FROM pg_catalog.pg_stat_database";

/// Query for the lag of a named replica in `pg_stat_replication`. A subscriber that waits for a
/// lock sends no feedback. A replica that is behind and has been silent for longer than the 10 s
/// feedback interval is therefore treated as lagging since its last reply.
const REPLICA_LAG_QUERY: &str = "SELECT count(*)::text, coalesce(max(extract(epoch FROM greatest(replay_lag, CASE \
     WHEN clock_timestamp() - reply_time > interval '12 s' AND replay_lsn < CASE WHEN pg_is_in_recovery() \
     THEN pg_last_wal_receive_lsn() ELSE pg_current_wal_lsn() END THEN clock_timestamp() - reply_time \
     END))), 0)::text, bool_or(state IS NULL)::text FROM pg_catalog.pg_stat_replication \
     WHERE application_name = ";

/// Query for the server's start time, whose microsecond precision makes it a server identifier.
const START_TIME_QUERY: &str = "SELECT extract(epoch FROM pg_postmaster_start_time())::text";

pub(crate) struct PostgresLoadProbe {
    session: PgSession,
    host: PgEndpoint,
    transactions: TransactionCounter,
    replay: StandbyLagTracker,
}

/// One sample of a standby's WAL receive and replay progress.
struct StandbyStatus {
    /// The last received LSN, or `None` if the standby is disconnected from its primary.
    received: Option<u64>,
    replayed: u64,
    /// Commit time of the last replayed transaction, or the server's start time if there is none.
    committed_ms: u64,
    now_ms: u64,
    is_paused: bool,
}

impl StandbyStatus {
    /// Returns the LSN up to which the standby has replayed everything that it can. Between
    /// commits, a primary sends whole WAL pages, so a record that crosses the last page boundary
    /// must wait for the next page. That wait grows as the job slows down, and must not count as
    /// lag.
    fn effective_replay_lsn(&self) -> u64 {
        let is_mid_record = |lsn: &u64| {
            lsn.is_multiple_of(WAL_PAGE_BYTES)
                && lsn.saturating_sub(self.replayed) <= WAL_RECORD_BYTES
        };
        let boundary = self
            .received
            .filter(is_mid_record)
            .filter(|_| !self.is_paused);
        boundary.unwrap_or(0).max(self.replayed)
    }
}

/// An estimator of standby lag from successive samples. The age of the last replayed commit is not
/// enough, because it also grows during a long transaction, such as a partition load, and while the
/// primary is idle.
#[derive(Default)]
struct StandbyLagTracker {
    /// Commit time of the last replayed transaction in the previous sample.
    committed_ms: Option<u64>,
    /// For each sample that is not replayed yet, the received LSN and the time since which it has
    /// been pending.
    unreplayed: VecDeque<(u64, u64)>,
}

impl StandbyLagTracker {
    fn lag_ms(&mut self, seen: &StandbyStatus) -> u64 {
        // The first sample counts as a new commit, so existing lag is reported immediately.
        let has_new_commit =
            self.committed_ms.replace(seen.committed_ms) != Some(seen.committed_ms);
        let Some(received) = seen.received else {
            return seen.now_ms.saturating_sub(seen.committed_ms);
        };
        let mut since = if has_new_commit {
            seen.committed_ms
        } else {
            seen.now_ms
        };
        if self.unreplayed.len() >= UNREPLAYED_MAX {
            since = self.unreplayed.pop_back().map_or(since, |(_, since)| since);
        }
        self.unreplayed.push_back((received, since));
        self.unreplayed
            .retain(|(lsn, _)| *lsn > seen.effective_replay_lsn());
        let oldest = self.unreplayed.front();
        oldest.map_or(0, |(_, since)| {
            seen.now_ms.saturating_sub(seen.committed_ms.max(*since))
        })
    }
}

/// A running estimate of the number of transactions run by sessions other than Sterna's.
#[derive(Default)]
struct TransactionCounter {
    /// The last transaction total reported by `pg_stat_database`.
    reported_total: i64,
    /// The highest value so far of the reported total minus Sterna's transactions. Sterna counts
    /// its own before the server reports them, so only increases above this value count. Negative
    /// if the server started counting after Sterna.
    reported_others: i64,
    next_xid: u64,
    /// Upper bound on the number of transaction IDs that Sterna has consumed.
    own_xids: u64,
    others: u64,
}

impl TransactionCounter {
    /// Adds a sample and returns the cumulative number of transactions by other sessions. The last
    /// two arguments count Sterna's transactions and their savepoints; each savepoint that writes
    /// consumes a transaction ID.
    fn add_sample(&mut self, reported: u64, written: u64, own: u64, savepoints: u64) -> u64 {
        let own_xids = own + savepoints;
        let all = reported as i64;
        let others = all - own as i64;
        self.reported_others = match self.next_xid {
            0 => others,
            // A database was dropped, or its statistics were reset.
            _ => self.reported_others - (self.reported_total - all).max(0),
        };
        let by_reported = (others - self.reported_others).max(0) as u64;
        let by_written = written.saturating_sub(self.next_xid);
        let by_written = by_written.saturating_sub(own_xids.saturating_sub(self.own_xids));
        if self.next_xid > 0 {
            // Statistics arrive in bursts, so transaction IDs are the better measure if most other
            // transactions write.
            self.others += if by_written >= by_reported / 2 {
                by_written
            } else {
                by_reported
            };
        }
        (self.reported_total, self.reported_others) = (all, self.reported_others.max(others));
        (self.next_xid, self.own_xids) = (written, own_xids);
        self.others
    }
}

pub(crate) async fn open_load_probe(host: &PgEndpoint) -> Result<PostgresLoadProbe> {
    let mut session = host.open(Role::Source, PgPurpose::Read).await?;
    let patience = format!("SET lock_timeout = {}", PROBE_LOCK_TIMEOUT.as_millis());
    session.run(&patience).await?;
    Ok(PostgresLoadProbe {
        session,
        host: host.clone(),
        transactions: TransactionCounter::default(),
        replay: StandbyLagTracker::default(),
    })
}

#[async_trait]
impl LoadProbe for PostgresLoadProbe {
    async fn level(&mut self, name: &str) -> Result<MetricValue> {
        if is_query(name) {
            let query = single_read(name)?;
            self.session.run("BEGIN READ ONLY").await?;
            let value = self.session.scalar(query).await;
            // This also reverts any setting that the query changed.
            self.session.run("ROLLBACK").await?;
            return parse_load_level(
                "the load query",
                value.map_err(|failed| without_server_message(failed.error))?,
            );
        }
        if name != "active_sessions" {
            let what = format!(
                "unknown load metric {name} for PostgreSQL: use active_sessions or an SQL query"
            );
            return Err(Error::permanent(Code::Usage, what));
        }
        let subject = "whether other sessions are active";
        match pg_stat_visibility::probe_session_visibility(
            &mut self.session,
            &self.host,
            "true",
            subject,
        )
        .await?
        {
            Probed::Known(()) => {
                parse_load_level(name, self.session.scalar(ACTIVE_SESSIONS_QUERY).await?)
            }
            Probed::Unknown(unknown) => Err(unknown.into()),
        }
    }

    async fn lag(&mut self, listed: Option<&str>) -> Result<MetricValue> {
        let wrong = |what: String| Error::permanent(Code::Usage, what);
        let Some(name) = listed else {
            if !self.session.server.in_recovery {
                let what = "the server is not a standby; to monitor a logical subscriber, use \
                     source:NAME with its application_name from the publisher's \
                     pg_stat_replication";
                return Err(wrong(what.to_owned()));
            }
            let row = self
                .session
                .row(STANDBY_STATUS_QUERY)
                .await?
                .unwrap_or_default();
            let cell = |at: usize| -> Option<u64> { row.get(at)?.as_ref()?.parse().ok() };
            let seen = StandbyStatus {
                received: cell(0),
                replayed: cell(1).unwrap_or(0),
                committed_ms: cell(2).unwrap_or(0),
                now_ms: cell(3).unwrap_or(0),
                is_paused: cell(4) == Some(1),
            };
            return Ok(MetricValue(self.replay.lag_ms(&seen)));
        };
        let sql = format!("{REPLICA_LAG_QUERY}{}", quote_literal(name));
        let row = self.session.row(&sql).await?.unwrap_or_default();
        let mut cells = row.into_iter();
        if cells.next().flatten().is_none_or(|count| count == "0") {
            return Err(wrong(format!(
                "replica {name} is not connected: pg_stat_replication has no such \
                 application_name"
            )));
        }
        let (lag, is_hidden) = (cells.next().flatten(), cells.next().flatten());
        if is_hidden.as_deref() != Some("false") {
            return Err(
                pg_stat_visibility::missing_stats_privilege(&self.host, "replica lag").into(),
            );
        }
        parse_load_level("the replica lag query", lag)
    }

    async fn read(&mut self, table: Option<&TableRef>) -> Result<bool> {
        let sql = match table {
            None => "SELECT '1'".to_owned(),
            Some(table) => {
                let schema = self.host.schema_of(table.schema.as_deref());
                format!("SELECT '1' FROM {} LIMIT 1", qualified(schema, &table.name))
            }
        };
        match self.session.scalar(&sql).await {
            Ok(_) => Ok(true),
            Err(failed) if failed.sqlstate == LOCK_NOT_AVAILABLE => Ok(false),
            Err(failed) => Err(failed.into()),
        }
    }

    async fn others(&mut self) -> Result<u64> {
        let row = self
            .session
            .row(TRANSACTION_COUNTS_QUERY)
            .await?
            .unwrap_or_default();
        let mut cells = row.into_iter().map(|cell| cell?.parse().ok());
        let mut next = || cells.next().flatten().unwrap_or(0);
        let (reported, written) = (next(), next());
        let own = own_statement_counts::statement_count(&self.host.name);
        let savepoints = own_statement_counts::savepoint_count(&self.host.name);
        Ok(self
            .transactions
            .add_sample(reported, written, own, savepoints))
    }

    fn server(&self) -> &str {
        own_statement_counts::server_address(&self.host.name)
    }

    async fn mark(&mut self) -> Result<String> {
        Ok(self
            .session
            .scalar(START_TIME_QUERY)
            .await?
            .unwrap_or_default())
    }

    async fn has(&mut self, marker: &str) -> Result<bool> {
        Ok(self.mark().await? == marker)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn separates_other_transactions_from_own() {
        let mut counted = TransactionCounter::default();
        assert_eq!(counted.add_sample(1_000, 500, 100, 0), 0);
        // Sterna counts its transactions before the server reports them.
        assert_eq!(counted.add_sample(1_000, 500, 130, 0), 0);
        assert_eq!(counted.add_sample(1_030, 501, 130, 0), 1);
        // Other sessions write, but their statistics are not reported yet.
        assert_eq!(counted.add_sample(1_030, 901, 130, 0), 401);
        // Other sessions only read.
        assert_eq!(counted.add_sample(2_030, 901, 130, 0), 1_401);
    }

    #[test]
    fn counts_other_transactions_after_statistics_reset() {
        let mut counted = TransactionCounter::default();
        assert_eq!(counted.add_sample(1_000, 500, 5_000, 0), 0);
        assert_eq!(counted.add_sample(1_300, 500, 5_100, 0), 200);
        assert_eq!(counted.add_sample(0, 500, 5_100, 0), 200);
        assert_eq!(counted.add_sample(300, 500, 5_200, 0), 400);
    }

    #[test]
    fn counts_other_readers_while_sterna_writes() {
        let mut counted = TransactionCounter::default();
        let mut others = 0;
        for second in 0..=10 {
            // Per second: 100 Sterna transactions with one savepoint each, and 50 other
            // transactions.
            let (reported, written) = (1_000 + second * 150, 500 + second * 200);
            others = counted.add_sample(reported, written, second * 100, second * 100);
        }
        assert_eq!(others, 500);
    }

    /// Returns the lag in seconds for samples taken once a second from second 100. Each sample is
    /// (received LSN, replayed LSN, second of the last commit).
    fn lag_seconds<const N: usize>(samples: [(Option<u64>, u64, u64); N]) -> [u64; N] {
        let (mut replay, mut now_ms) = (StandbyLagTracker::default(), 99_000);
        samples.map(|(received, replayed, committed)| {
            now_ms += 1_000;
            let seen = StandbyStatus {
                received,
                replayed,
                committed_ms: committed * 1_000,
                now_ms,
                is_paused: false,
            };
            replay.lag_ms(&seen) / 1_000
        })
    }

    #[test]
    fn existing_standby_lag_is_reported_on_first_sample() {
        let stopped = [(Some(9), 1, 40), (Some(9), 1, 40), (Some(9), 9, 90)];
        assert_eq!(lag_seconds(stopped), [60, 61, 0]);
        let catches_up = [(Some(5), 1, 40), (Some(7), 6, 50), (Some(9), 8, 60)];
        assert_eq!(lag_seconds(catches_up), [60, 51, 42]);
        let cut_off = [(None, 1, 40), (None, 1, 40)];
        assert_eq!(lag_seconds(cut_off), [60, 61]);
    }

    #[test]
    fn standby_keeping_up_with_long_transaction_has_no_lag() {
        let keeps_up = [(1, 1), (3, 2), (5, 4), (7, 6)];
        let samples = keeps_up.map(|(received, replayed)| (Some(received), replayed, 40));
        assert_eq!(lag_seconds(samples), [0; 4]);
        let waits_for_a_page = [(Some(WAL_PAGE_BYTES), WAL_PAGE_BYTES - 40, 40); 3];
        assert_eq!(lag_seconds(waits_for_a_page), [0; 3]);
        let stops = [(1, 1), (3, 2), (5, 2), (7, 2), (9, 4)];
        let samples = stops.map(|(received, replayed)| (Some(received), replayed, 40));
        assert_eq!(lag_seconds(samples), [0, 0, 1, 2, 2]);
    }
}
