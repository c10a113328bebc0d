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
use crate::connection::startup::replication_relay::FlushReport;

/// Query for the timeline of a primary, or NULL on a standby. It uses the current WAL file name,
/// because the last checkpoint may be on an older timeline.
const PRIMARY_TIMELINE_QUERY: &str = "SELECT CASE WHEN NOT pg_catalog.pg_is_in_recovery() THEN ('x' || \
    substr(pg_catalog.pg_walfile_name(pg_catalog.pg_current_wal_lsn()), 1, 8))::bit(32)::int8::text END";
const CHECKPOINT_TIMELINE_QUERY: &str =
    "SELECT timeline_id::text FROM pg_catalog.pg_control_checkpoint()";

/// A server's timeline and those that precede it.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct TimelineHistory {
    pub current: u32,
    /// Each earlier timeline and the LSN at which the next one forked from it, oldest first.
    forks: Vec<(u32, u64)>,
}

impl TimelineHistory {
    /// Asks the server through a replication connection, because no SQL function reports the history,
    /// or a standby's timeline, to an unprivileged role.
    pub(crate) async fn read(host: &PgEndpoint) -> Result<TimelineHistory> {
        Ok(identify_system(host).await?.1)
    }

    /// Parses a history file, whose entries have a timeline, an LSN and a reason.
    pub(crate) fn parse(current: u32, file: &str) -> TimelineHistory {
        let entry = |line: &str| {
            let mut words = line.split_whitespace();
            let timeline = words.next()?.parse().ok()?;
            Some((timeline, position::parse_lsn(words.next()?)?))
        };
        let forks = file.lines().filter_map(entry).collect();
        TimelineHistory { current, forks }
    }

    /// Returns the LSN at which `timeline` ends in this history, if it is an earlier timeline.
    pub(crate) fn end_of(&self, timeline: u32) -> Option<u64> {
        let fork = self.forks.iter().find(|(earlier, _)| *earlier == timeline);
        fork.map(|(_, lsn)| *lsn)
    }

    /// Returns the LSN at which `timeline`, which must be part of this history, begins. The first
    /// timeline has none.
    pub(crate) fn start_of(&self, timeline: u32) -> Option<u64> {
        let fork = self.forks.iter().rfind(|(earlier, _)| *earlier < timeline);
        fork.map(|(_, lsn)| *lsn)
    }
}

/// Reads the system identifier and the timeline history through a replication connection.
async fn identify_system(host: &PgEndpoint) -> Result<(String, TimelineHistory)> {
    let config = replication::replication_config(host, "none", "none");
    let (mut client, _relay) =
        replication::connect_replication(host, config, FlushReport::default()).await?;
    let reading = async {
        let system = client.identify_system().await?;
        let file = match system.timeline {
            1 => Default::default(),
            current => client.timeline_history(current).await?.content,
        };
        Ok::<_, pgwire_replication::error::PgWireError>((system, file))
    };
    let response = timeout(Duration::from_millis(limits::CONNECT_DEADLINE_MS), reading).await;
    client.abort();
    let why = match response {
        Ok(Ok((system, file))) => {
            let history = TimelineHistory::parse(system.timeline, &String::from_utf8_lossy(&file));
            return Ok((system.system_id, history));
        }
        Ok(Err(error)) => error.to_string(),
        Err(_) => "timed out".to_owned(),
    };
    let what = format!("{}: cannot read the timeline history: {why}", host.name);
    Err(Error::transient(Code::Unreachable, what))
}

/// Returns the system identifier, through a replication connection if SQL does not give it.
pub(crate) async fn system_identifier(
    session: &mut PgSession,
    host: &PgEndpoint,
) -> Result<String> {
    match session.system_identifier().await? {
        Some(system) => Ok(system),
        None => Ok(identify_system(host).await?.0),
    }
}

/// Returns the server's start time in Unix milliseconds, or 0 if the role cannot read it.
pub(crate) async fn server_run(session: &mut PgSession) -> Result<u64> {
    let sql =
        "SELECT (extract(epoch FROM pg_catalog.pg_postmaster_start_time()) * 1000)::int8::text";
    let started = session.scalar_if_available(sql).await?;
    Ok(started.and_then(|text| text.parse().ok()).unwrap_or(0))
}

/// Returns the current timeline, through a replication connection if SQL does not give it.
pub(crate) async fn current_timeline(session: &mut PgSession, host: &PgEndpoint) -> Result<u32> {
    match query_timeline(session, PRIMARY_TIMELINE_QUERY).await? {
        Some(timeline) => Ok(timeline),
        None => Ok(TimelineHistory::read(host).await?.current),
    }
}

/// Returns the latest timeline that the control file or the WAL receiver shows, if any.
pub(crate) async fn latest_known_timeline(session: &mut PgSession) -> Result<Option<u32>> {
    let mut latest = None;
    for sql in [
        CHECKPOINT_TIMELINE_QUERY,
        "SELECT nullif(min_recovery_end_timeline, 0)::text FROM pg_catalog.pg_control_recovery()",
        "SELECT nullif(received_tli, 0)::text FROM pg_catalog.pg_stat_wal_receiver",
    ] {
        latest = latest.max(query_timeline(session, sql).await?);
    }
    Ok(latest)
}

async fn query_timeline(session: &mut PgSession, sql: &str) -> Result<Option<u32>> {
    let timeline = session.scalar_if_available(sql).await?;
    Ok(timeline.and_then(|timeline| timeline.parse().ok()))
}

/// Fails with [`Code::SourceOther`] if the server has moved to a later timeline than the job's. A
/// standby that stays in recovery shows this only after its next restartpoint.
pub(crate) async fn ensure_unchanged(
    session: &mut PgSession,
    host: &PgEndpoint,
    expected: &SlotIdentity,
) -> Result<()> {
    let found = if let Some(found) = query_timeline(session, PRIMARY_TIMELINE_QUERY).await? {
        found
    } else if let Some(found) = query_timeline(session, CHECKPOINT_TIMELINE_QUERY).await? {
        found
    } else {
        TimelineHistory::read(host).await?.current
    };
    if found <= expected.timeline {
        return Ok(());
    }
    let what = format!(
        "the source has moved from timeline {} to timeline {found}",
        expected.timeline
    );
    Err(Error::permanent(Code::SourceOther, what))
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
