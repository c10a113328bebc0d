//! The load probe for throttling: measures active sessions, replica lag and the transaction rate of
//! other sessions from the server's statistics.

use std::collections::VecDeque;

use async_trait::async_trait;
use common::code::Code;
use common::schema::TableRef;
use common::throttle::Level;

use super::activity;
use super::error::LOCK_NOT_AVAILABLE;
use super::quote::{qualified, text};
use super::session::{Duty, Host, Session};
use crate::connector::gauge::{Gauge, LOCK_WAIT, is_query, level};
use crate::connector::{Error, Probed, Result, Role, own};

/// Query for the number of other client sessions that are running a statement.
const ACTIVE: &str = "SELECT count(*)::text FROM pg_catalog.pg_stat_activity WHERE state = 'active' \
     AND backend_type = 'client backend' AND pid <> pg_backend_pid()";

/// Query for the fields of [`Standby`].
const STANDBY: &str = "SELECT (SELECT (pg_last_wal_receive_lsn() - '0/0'::pg_lsn)::text FROM \
     pg_catalog.pg_stat_wal_receiver), (pg_last_wal_replay_lsn() - '0/0'::pg_lsn)::text, \
     (extract(epoch FROM coalesce(pg_last_xact_replay_timestamp(), pg_postmaster_start_time())) * 1000)::int8::text, \
     (extract(epoch FROM clock_timestamp()) * 1000)::int8::text, \
     pg_is_wal_replay_paused()::int::text";

/// WAL page size of a standard PostgreSQL build.
const PAGE_BYTES: u64 = 8 << 10;
/// Size that a WAL record rarely exceeds.
const RECORD_BYTES: u64 = 4 * PAGE_BYTES;
/// Maximum number of unreplayed samples kept, about ten minutes of polling. WAL received later is
/// merged into the last sample.
const UNREPLAYED_MAX: usize = 600;

/// Query for two transaction counters: all finished transactions, which each session reports about
/// once a second, and the next transaction ID, which reflects writing transactions immediately.
const TRANSACTIONS: &str = "SELECT sum(xact_commit + xact_rollback)::text, \
     txid_snapshot_xmax(txid_current_snapshot())::text FROM pg_catalog.pg_stat_database";

/// Query for the lag of a named replica in `pg_stat_replication`. A subscriber that waits for a
/// lock sends no feedback. A replica that is behind and has been silent for longer than the 10 s
/// feedback interval is therefore treated as lagging since its last reply.
const LISTED: &str = "SELECT count(*)::text, coalesce(max(extract(epoch FROM greatest(replay_lag, CASE \
     WHEN clock_timestamp() - reply_time > interval '12 s' AND replay_lsn < CASE WHEN pg_is_in_recovery() \
     THEN pg_last_wal_receive_lsn() ELSE pg_current_wal_lsn() END THEN clock_timestamp() - reply_time \
     END))), 0)::text, bool_or(state IS NULL)::text FROM pg_catalog.pg_stat_replication \
     WHERE application_name = ";

/// Query for the server's start time, whose microsecond precision makes it a server identifier.
const STARTED: &str = "SELECT extract(epoch FROM pg_postmaster_start_time())::text";

pub struct Watcher {
    session: Session,
    host: Host,
    counted: Counted,
    replay: Replay,
}

/// One sample of a standby's WAL receive and replay progress.
struct Standby {
    /// The last received LSN, or `None` if the standby is disconnected from its primary.
    received: Option<u64>,
    replayed: u64,
    /// Commit time of the last replayed transaction, or the server's start time if there is none.
    committed_ms: u64,
    now_ms: u64,
    is_paused: bool,
}

impl Standby {
    /// Returns the LSN up to which the standby has replayed everything that it can. Between
    /// commits, a primary sends whole WAL pages, so a record that crosses the last page boundary
    /// must wait for the next page. That wait grows as the job slows down, and must not count as
    /// lag.
    fn done(&self) -> u64 {
        let is_cut = |place: &u64| {
            place.is_multiple_of(PAGE_BYTES) && place.saturating_sub(self.replayed) <= RECORD_BYTES
        };
        let cut = self.received.filter(is_cut).filter(|_| !self.is_paused);
        cut.unwrap_or(0).max(self.replayed)
    }
}

/// An estimator of standby lag from successive samples. The age of the last replayed commit is not
/// enough, because it also grows during a long transaction, such as a partition load, and while the
/// primary is idle.
#[derive(Default)]
struct Replay {
    /// Commit time of the last replayed transaction in the previous sample.
    committed_ms: Option<u64>,
    /// For each sample that is not replayed yet, the received LSN and the time since which it has
    /// been pending.
    unreplayed: VecDeque<(u64, u64)>,
}

impl Replay {
    fn behind_ms(&mut self, seen: &Standby) -> u64 {
        // The first sample counts as a new commit, so existing lag is reported immediately.
        let is_news = self.committed_ms.replace(seen.committed_ms) != Some(seen.committed_ms);
        let Some(received) = seen.received else {
            return seen.now_ms.saturating_sub(seen.committed_ms);
        };
        let mut since = if is_news {
            seen.committed_ms
        } else {
            seen.now_ms
        };
        if self.unreplayed.len() >= UNREPLAYED_MAX {
            since = self.unreplayed.pop_back().map_or(since, |(_, since)| since);
        }
        self.unreplayed.push_back((received, since));
        self.unreplayed.retain(|(place, _)| *place > seen.done());
        let oldest = self.unreplayed.front();
        oldest.map_or(0, |(_, since)| {
            seen.now_ms.saturating_sub(seen.committed_ms.max(*since))
        })
    }
}

/// A running estimate of the number of transactions run by sessions other than Sterna's.
#[derive(Default)]
struct Counted {
    /// The last transaction total reported by `pg_stat_database`.
    all: i64,
    /// The highest value so far of the reported total minus Sterna's transactions. Sterna counts
    /// its own before the server reports them, so only increases above this value count. Negative
    /// if the server started counting after Sterna.
    told: i64,
    written: u64,
    /// Upper bound on the number of transaction IDs that Sterna has consumed.
    numbered: u64,
    others: u64,
}

impl Counted {
    /// Adds a sample and returns the cumulative number of transactions by other sessions. The last
    /// two arguments count Sterna's transactions and their savepoints; each savepoint that writes
    /// consumes a transaction ID.
    fn add(&mut self, told: u64, written: u64, ours: u64, savepoints: u64) -> u64 {
        let numbered = ours + savepoints;
        let all = told as i64;
        let others = all - ours as i64;
        self.told = match self.written {
            0 => others,
            // A database was dropped, or its statistics were reset.
            _ => self.told - (self.all - all).max(0),
        };
        let by_told = (others - self.told).max(0) as u64;
        let by_written = written.saturating_sub(self.written);
        let by_written = by_written.saturating_sub(numbered.saturating_sub(self.numbered));
        if self.written > 0 {
            // Statistics arrive in bursts, so transaction IDs are the better measure if most other
            // transactions write.
            self.others += if by_written >= by_told / 2 {
                by_written
            } else {
                by_told
            };
        }
        (self.all, self.told) = (all, self.told.max(others));
        (self.written, self.numbered) = (written, numbered);
        self.others
    }
}

pub async fn open(host: &Host) -> Result<Watcher> {
    let mut session = host.open(Role::Source, Duty::Read).await?;
    let patience = format!("SET lock_timeout = {}", LOCK_WAIT.as_millis());
    session.run(&patience).await?;
    Ok(Watcher {
        session,
        host: host.clone(),
        counted: Counted::default(),
        replay: Replay::default(),
    })
}

#[async_trait]
impl Gauge for Watcher {
    async fn level(&mut self, name: &str) -> Result<Level> {
        if is_query(name) {
            return level("the load query", self.session.cell(name).await?);
        }
        if name != "active_sessions" {
            let what = format!("unknown load metric {name} for PostgreSQL: use active_sessions or an SQL query");
            return Err(Error::permanent(Code::Usage, what));
        }
        let subject = "whether other sessions are active";
        match activity::visible(&mut self.session, &self.host, "true", subject).await? {
            Probed::Known(()) => level(name, self.session.cell(ACTIVE).await?),
            Probed::Unknown(unknown) => Err(unknown.into()),
        }
    }

    async fn lag(&mut self, listed: Option<&str>) -> Result<Level> {
        let wrong = |what: String| Error::permanent(Code::Usage, what);
        let Some(name) = listed else {
            if !self.session.facts.in_recovery {
                let what = "the server is not a standby; to monitor a logical subscriber, use \
                     source:NAME with its application_name from the publisher's \
                     pg_stat_replication";
                return Err(wrong(what.to_owned()));
            }
            let row = self.session.row(STANDBY).await?.unwrap_or_default();
            let cell = |at: usize| -> Option<u64> { row.get(at)?.as_ref()?.parse().ok() };
            let seen = Standby {
                received: cell(0),
                replayed: cell(1).unwrap_or(0),
                committed_ms: cell(2).unwrap_or(0),
                now_ms: cell(3).unwrap_or(0),
                is_paused: cell(4) == Some(1),
            };
            return Ok(Level(self.replay.behind_ms(&seen)));
        };
        let sql = format!("{LISTED}{}", text(name));
        let row = self.session.row(&sql).await?.unwrap_or_default();
        let mut cells = row.into_iter();
        if cells.next().flatten().is_none_or(|count| count == "0") {
            return Err(wrong(format!("replica {name} is not connected: pg_stat_replication has no such \
                 application_name")));
        }
        let (lag, is_hidden) = (cells.next().flatten(), cells.next().flatten());
        if is_hidden.as_deref() != Some("false") {
            return Err(activity::needs_statistics(&self.host, "replica lag").into());
        }
        level("the replica lag query", lag)
    }

    async fn read(&mut self, table: Option<&TableRef>) -> Result<bool> {
        let sql = match table {
            None => "SELECT '1'".to_owned(),
            Some(table) => {
                let schema = self.host.schema_of(table.schema.as_deref());
                format!("SELECT '1' FROM {} LIMIT 1", qualified(schema, &table.name))
            }
        };
        match self.session.cell(&sql).await {
            Ok(_) => Ok(true),
            Err(failed) if failed.sqlstate == LOCK_NOT_AVAILABLE => Ok(false),
            Err(failed) => Err(failed.into()),
        }
    }

    async fn others(&mut self) -> Result<u64> {
        let row = self.session.row(TRANSACTIONS).await?.unwrap_or_default();
        let mut cells = row.into_iter().map(|cell| cell?.parse().ok());
        let mut next = || cells.next().flatten().unwrap_or(0);
        let (told, written) = (next(), next());
        let ours = own::sent(&self.host.name);
        let savepoints = own::savepoints(&self.host.name);
        Ok(self.counted.add(told, written, ours, savepoints))
    }

    fn server(&self) -> &str {
        own::server(&self.host.name)
    }

    async fn mark(&mut self) -> Result<String> {
        Ok(self.session.cell(STARTED).await?.unwrap_or_default())
    }

    async fn has(&mut self, mark: &str) -> Result<bool> {
        Ok(self.mark().await? == mark)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn others_are_told_from_us() {
        let mut counted = Counted::default();
        assert_eq!(counted.add(1_000, 500, 100, 0), 0);
        // Sterna counts its transactions before the server reports them.
        assert_eq!(counted.add(1_000, 500, 130, 0), 0);
        assert_eq!(counted.add(1_030, 501, 130, 0), 1);
        // Other sessions write, but their statistics are not reported yet.
        assert_eq!(counted.add(1_030, 901, 130, 0), 401);
        // Other sessions only read.
        assert_eq!(counted.add(2_030, 901, 130, 0), 1_401);
    }

    #[test]
    fn others_are_seen_also_after_the_server_began_to_count_anew() {
        let mut counted = Counted::default();
        assert_eq!(counted.add(1_000, 500, 5_000, 0), 0);
        assert_eq!(counted.add(1_300, 500, 5_100, 0), 200);
        assert_eq!(counted.add(0, 500, 5_100, 0), 200);
        assert_eq!(counted.add(300, 500, 5_200, 0), 400);
    }

    #[test]
    fn others_who_only_read_are_seen_where_we_write() {
        let mut counted = Counted::default();
        let mut others = 0;
        for second in 0..=10 {
            // Per second: 100 Sterna transactions with one savepoint each, and 50 other
            // transactions.
            let (told, written) = (1_000 + second * 150, 500 + second * 200);
            others = counted.add(told, written, second * 100, second * 100);
        }
        assert_eq!(others, 500);
    }

    /// Returns the lag in seconds for samples taken once a second from second 100. Each sample is
    /// (received LSN, replayed LSN, second of the last commit).
    fn behind<const N: usize>(looks: [(Option<u64>, u64, u64); N]) -> [u64; N] {
        let (mut replay, mut now_ms) = (Replay::default(), 99_000);
        looks.map(|(received, replayed, committed)| {
            now_ms += 1_000;
            let seen = Standby {
                received,
                replayed,
                committed_ms: committed * 1_000,
                now_ms,
                is_paused: false,
            };
            replay.behind_ms(&seen) / 1_000
        })
    }

    #[test]
    fn a_standby_that_was_behind_before_anybody_looked_is_told_at_once() {
        let stopped = [(Some(9), 1, 40), (Some(9), 1, 40), (Some(9), 9, 90)];
        assert_eq!(behind(stopped), [60, 61, 0]);
        let catches_up = [(Some(5), 1, 40), (Some(7), 6, 50), (Some(9), 8, 60)];
        assert_eq!(behind(catches_up), [60, 51, 42]);
        let cut_off = [(None, 1, 40), (None, 1, 40)];
        assert_eq!(behind(cut_off), [60, 61]);
    }

    #[test]
    fn a_standby_that_keeps_up_with_a_long_transaction_isn_t_behind() {
        let keeps_up = [(1, 1), (3, 2), (5, 4), (7, 6)];
        let looks = keeps_up.map(|(received, replayed)| (Some(received), replayed, 40));
        assert_eq!(behind(looks), [0; 4]);
        let waits_for_a_page = [(Some(PAGE_BYTES), PAGE_BYTES - 40, 40); 3];
        assert_eq!(behind(waits_for_a_page), [0; 3]);
        let stops = [(1, 1), (3, 2), (5, 2), (7, 2), (9, 4)];
        let looks = stops.map(|(received, replayed)| (Some(received), replayed, 40));
        assert_eq!(behind(looks), [0, 0, 1, 2, 2]);
    }
}
