//! Timelines: noticing that a server has left the one that a job reads, and finding where it did.
//!
//! LSNs are comparable only within one history. A promotion starts a new timeline at the end of the
//! WAL that the standby has, and later LSNs of the old timeline then mean different records.

use std::time::Duration;

use common::base::error_code::Code;
use common::base::limits;
use connector_base::{Error, Result};
use tokio::time::timeout;

use super::position::{self, SlotIdentity};
use crate::connection::replication;
use crate::connection::session::{PgEndpoint, PgSession};

/// The timeline of a primary, or NULL on a standby. It is taken from the current WAL file name,
/// because the last checkpoint may be on an older timeline.
pub const PRIMARY_TIMELINE_SQL: &str = "CASE WHEN NOT pg_catalog.pg_is_in_recovery() THEN ('x' || \
    substr(pg_catalog.pg_walfile_name(pg_catalog.pg_current_wal_lsn()), 1, 8))::bit(32)::int8 END";

/// A server's timeline and those that precede it.
#[derive(Debug, PartialEq, Eq)]
pub struct TimelineHistory {
    pub current: u32,
    /// Each earlier timeline and the LSN at which the next one forked from it, oldest first.
    forks: Vec<(u32, u64)>,
}

impl TimelineHistory {
    /// Asks the server through a replication connection, because no SQL function reports the history,
    /// or a standby's timeline, to an unprivileged role.
    pub async fn read(host: &PgEndpoint) -> Result<TimelineHistory> {
        let config = replication::replication_config(host, "none", "none");
        let (mut client, _relay) = replication::connect_replication(host, config).await?;
        let reading = async {
            let current = client.identify_system().await?.timeline;
            let file = match current {
                1 => Default::default(),
                _ => client.timeline_history(current).await?.content,
            };
            Ok::<_, pgwire_replication::error::PgWireError>((current, file))
        };
        let response = timeout(Duration::from_millis(limits::CONNECT_DEADLINE_MS), reading).await;
        client.abort();
        let why = match response {
            Ok(Ok((current, file))) => {
                return Ok(Self::parse(current, &String::from_utf8_lossy(&file)));
            }
            Ok(Err(error)) => error.to_string(),
            Err(_) => "timed out".to_owned(),
        };
        let what = format!("{}: cannot read the timeline history: {why}", host.name);
        Err(Error::transient(Code::Unreachable, what))
    }

    /// Parses a history file, whose entries have a timeline, an LSN and a reason.
    pub fn parse(current: u32, file: &str) -> TimelineHistory {
        let entry = |line: &str| {
            let mut words = line.split_whitespace();
            let timeline = words.next()?.parse().ok()?;
            Some((timeline, position::parse_lsn(words.next()?)?))
        };
        let forks = file.lines().filter_map(entry).collect();
        TimelineHistory { current, forks }
    }

    /// Returns the LSN at which `timeline` ends in this history, if it is an earlier timeline.
    pub fn end_of(&self, timeline: u32) -> Option<u64> {
        let fork = self.forks.iter().find(|(earlier, _)| *earlier == timeline);
        fork.map(|(_, lsn)| *lsn)
    }

    /// Returns the LSN at which `timeline`, which must be part of this history, begins. The first
    /// timeline has none.
    pub fn start_of(&self, timeline: u32) -> Option<u64> {
        let fork = self.forks.iter().rfind(|(earlier, _)| *earlier < timeline);
        fork.map(|(_, lsn)| *lsn)
    }
}

/// Fails with [`Code::SourceOther`] if the server has moved to a later timeline than the job's. A
/// standby that stays in recovery shows this only after its next restartpoint.
pub async fn ensure_unchanged(session: &mut PgSession, expected: &SlotIdentity) -> Result<()> {
    let sql = format!(
        "SELECT coalesce({PRIMARY_TIMELINE_SQL}, (pg_catalog.pg_control_checkpoint()).timeline_id)::text"
    );
    let found = session.scalar(&sql).await?;
    match found.and_then(|timeline| timeline.parse::<u32>().ok()) {
        Some(found) if found > expected.timeline => {
            let what = format!(
                "the source has moved from timeline {} to timeline {found}",
                expected.timeline
            );
            Err(Error::permanent(Code::SourceOther, what))
        }
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_history_file_gives_the_bounds_of_each_timeline() {
        let file = "# edited\n1\t0/3000158\tno recovery target specified\n\n3\t1/A0\tat \"x\"\n";
        let history = TimelineHistory::parse(4, file);
        let bounds = |timeline| (history.start_of(timeline), history.end_of(timeline));
        assert_eq!(bounds(1), (None, Some(0x300_0158)));
        assert_eq!(bounds(3), (Some(0x300_0158), Some(0x1_0000_00A0)));
        assert_eq!(bounds(4), (Some(0x1_0000_00A0), None));
        assert_eq!(history.end_of(2), None);
    }
}
