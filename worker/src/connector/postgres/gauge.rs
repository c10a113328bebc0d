//! How busy a server is, by its statistics.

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

/// Whoever works on a statement, but for the one who asks.
const ACTIVE: &str = "SELECT count(*)::text FROM pg_catalog.pg_stat_activity WHERE state = 'active' \
     AND backend_type = 'client backend' AND pid <> pg_backend_pid()";

/// See [`Standby`].
const STANDBY: &str = "SELECT (SELECT (pg_last_wal_receive_lsn() - '0/0'::pg_lsn)::text FROM \
     pg_catalog.pg_stat_wal_receiver), (pg_last_wal_replay_lsn() - '0/0'::pg_lsn)::text, \
     (extract(epoch FROM coalesce(pg_last_xact_replay_timestamp(), pg_postmaster_start_time())) * 1000)::int8::text, \
     (extract(epoch FROM clock_timestamp()) * 1000)::int8::text, \
     pg_is_wal_replay_paused()::int::text";

/// Of the log, as servers are built.
const PAGE_BYTES: u64 = 8 << 10;
/// Hardly a record is longer.
const RECORD_BYTES: u64 = 4 * PAGE_BYTES;
/// Ten minutes of looks; what is received later counts as received with the last of them.
const UNREPLAYED_MAX: usize = 600;

/// What its sessions have told of their transactions, about once a second each, and how many have written,
/// which is known at once.
const TRANSACTIONS: &str = "SELECT sum(xact_commit + xact_rollback)::text, \
     txid_snapshot_xmax(txid_current_snapshot())::text FROM pg_catalog.pg_stat_database";

/// What a replica has told of itself. A subscriber whose apply waits for a lock tells nothing: who has said
/// nothing for longer than replicas do by themselves (10 s), and lacks something, is behind since then.
const LISTED: &str = "SELECT count(*)::text, coalesce(max(extract(epoch FROM greatest(replay_lag, CASE \
     WHEN clock_timestamp() - reply_time > interval '12 s' AND replay_lsn < CASE WHEN pg_is_in_recovery() \
     THEN pg_last_wal_receive_lsn() ELSE pg_current_wal_lsn() END THEN clock_timestamp() - reply_time \
     END))), 0)::text, bool_or(state IS NULL)::text FROM pg_catalog.pg_stat_replication \
     WHERE application_name = ";

/// To the microsecond: no other server was started then.
const STARTED: &str = "SELECT extract(epoch FROM pg_postmaster_start_time())::text";

pub struct Watcher {
    session: Session,
    host: Host,
    counted: Counted,
    replay: Replay,
}

/// What a standby says of itself.
struct Standby {
    /// Places in the log. None = it isn't connected to its primary, and doesn't know what it lacks.
    received: Option<u64>,
    replayed: u64,
    /// Of the last transaction that it has replayed; of its start, if there was none since.
    committed_ms: u64,
    now_ms: u64,
    is_paused: bool,
}

impl Standby {
    /// Up to where it has done all that it can. Between commits a primary sends whole pages, and the record that the
    /// last one ends in waits for the next: the longer, the slower a job writes.
    fn done(&self) -> u64 {
        let is_cut = |place: &u64| {
            place.is_multiple_of(PAGE_BYTES) && place.saturating_sub(self.replayed) <= RECORD_BYTES
        };
        let cut = self.received.filter(is_cut).filter(|_| !self.is_paused);
        cut.unwrap_or(0).max(self.replayed)
    }
}

/// How far a standby is behind. The age of its last transaction says that only while new ones come: it also
/// grows during a long transaction, as a partition's is, and while nobody writes.
#[derive(Default)]
struct Replay {
    /// At the last look.
    committed_ms: Option<u64>,
    /// Up to where it had received the log at each look, and since when it lacks that.
    unreplayed: VecDeque<(u64, u64)>,
}

impl Replay {
    fn behind_ms(&mut self, seen: &Standby) -> u64 {
        // So it is at the first look: who was behind before is told at once.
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

/// Transactions up to now.
#[derive(Default)]
struct Counted {
    /// What is told.
    all: i64,
    /// Others' by that. Ours are known before they are: only what is beyond the highest counts. Below 0
    /// where the server began to count after us.
    told: i64,
    written: u64,
    /// The most of `written` that may be ours.
    numbered: u64,
    others: u64,
}

impl Counted {
    /// `ours`: transactions; `savepoints`: in them, each of which takes a number of its own if it writes.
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
            // What is told comes in heaps: where most others write, theirs is the better count.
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
        // Ours are known before the server tells of them.
        assert_eq!(counted.add(1_000, 500, 130, 0), 0);
        assert_eq!(counted.add(1_030, 501, 130, 0), 1);
        // Others write, and nobody has told of it yet.
        assert_eq!(counted.add(1_030, 901, 130, 0), 401);
        // Others read.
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
            // 100 of ours with a savepoint each, and 50 of theirs.
            let (told, written) = (1_000 + second * 150, 500 + second * 200);
            others = counted.add(told, written, second * 100, second * 100);
        }
        assert_eq!(others, 500);
    }

    /// Seconds behind at each look, one a second from second 100 on: received, replayed, last commit's second.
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
