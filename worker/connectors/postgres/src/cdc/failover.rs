//! Continues CDC on a promoted standby. From PostgreSQL 17 on, standbys can keep a synchronized copy
//! of the job's failover slot. A standby that the job follows has the slot itself.
//!
//! A server continues the job's history only if it has every WAL record that the job has seen, and a
//! slot that can still deliver every change that the job needs. LSNs, OIDs and transaction IDs then
//! keep their meaning: the position taken after a snapshot follows the commit or abort record of the
//! snapshot's newest transaction, so the new primary cannot assign any of its IDs again.

use common::base::error_code::{Code, ErrorClass};
use common::base::remedy::{Action, Remedy};
use common::cdc::lineage::{Lineage, SourceOrigin};
use connector_base::{Error, InstancePin, Result, Role, SourceHistory};

use super::continuity::promoted_standby::ensure_not_superseded;
use super::continuity::reverted_wal::prove_history;
use super::failover_slots::is_failover_slot;
use super::position::{self, SlotIdentity, format_lsn};
use super::timeline::{self, TimelineHistory};
use super::{slot_and_publication, standby};
use crate::connection::session::{PgEndpoint, PgPurpose, PgSession};

/// How a server relates to the one that the job has read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Succession {
    /// The same server, which has run without a restart and so cannot have discarded any WAL.
    Uninterrupted,
    Restarted,
    OtherServer,
}

/// Proves that the server continues `history`, and returns its identity. Implements
/// `LogContinuity::continue_history`.
pub(crate) async fn continue_history(host: &PgEndpoint, history: &SourceHistory) -> Result<String> {
    let expected = SlotIdentity::parse(&history.identity)?;
    let mut session = host.open_new(Role::Source, PgPurpose::Read).await?;
    let system = timeline::system_identifier(&mut session, host).await?;
    if system != expected.system || host.database != expected.database {
        return Err(refusal(format!(
            "it is database {} of system {system}, but the job has read database {} of system {}",
            host.database, expected.database, expected.system
        )));
    }
    let succession = succession(host, history);
    let is_followed_standby = succession != Succession::OtherServer
        && expected.publication.is_some()
        && standby::can_decode(&session);
    if session.server.in_recovery
        && (!is_followed_standby || is_failover_slot(&mut session, &expected.slot).await?)
    {
        let what = format!("{} is a standby that has not been promoted", host.name);
        return Err(Error::transient(Code::SourceOther, what));
    }
    ensure_not_superseded(host).await?;
    let timelines = TimelineHistory::read(host).await?;
    let seen = latest_lsn_seen(history);
    check_timelines(&expected, &timelines, succession, seen).map_err(refusal)?;
    if timelines.current == expected.timeline {
        check_wal_end(&mut session, seen).await?;
    }
    let resume = history.resume.order.1;
    let publication = expected.publication_name();
    let checking = async {
        slot_and_publication::check_slot(&mut session, &expected.slot, resume).await?;
        slot_and_publication::check_publication(&mut session, publication, &[]).await
    };
    match checking.await {
        Err(error) if error.failure.code == Code::LogLost => {
            Err(refusal(format!("{} ({SLOT_HINT})", error.failure.what)))
        }
        checked => checked,
    }?;
    if timelines.current == expected.timeline {
        prove_history(host, &mut session, &expected, &history.resume).await?;
    }
    let identity = SlotIdentity {
        timeline: timelines.current,
        timeline_start: timelines.start_of(timelines.current),
        ..expected
    };
    Ok(identity.encode())
}

/// Implements `LogPositions::lineage`.
pub(crate) async fn lineage(host: &PgEndpoint, origin: &SourceOrigin) -> Result<Lineage> {
    let expected = SlotIdentity::parse(&origin.start.identity)?;
    let mut session = host.open_new(Role::Source, PgPurpose::Read).await?;
    if timeline::system_identifier(&mut session, host).await? != expected.system {
        return Ok(Lineage::Unrelated);
    }
    ensure_not_superseded(host).await?;
    let (timelines, start) = (
        TimelineHistory::read(host).await?,
        origin.start.position.order.1,
    );
    let has_start = check_timelines(&expected, &timelines, Succession::Restarted, start).is_ok()
        && standby::wal_end_lsn(&mut session).await? >= start;
    Ok(if has_start {
        Lineage::Descendant
    } else {
        Lineage::Outdated
    })
}

const SLOT_HINT: &str = "a promoted standby has the slot only if it runs PostgreSQL 17 or newer and \
    had synchronized the slot";

fn refusal(why: String) -> Error {
    let mut error = Error::permanent(Code::SourceOther, why);
    let original = "if the previous server is still the primary, make the address lead to it";
    error.failure = (error.failure)
        .remedy(Action::Resync)
        .remedy(Remedy::step(original).then(Action::Resume));
    error
}

fn succession(host: &PgEndpoint, history: &SourceHistory) -> Succession {
    let found = host.instance.as_ref().and_then(InstancePin::instance);
    match history.server.as_ref().zip(found) {
        Some((previous, found)) if previous.runtime_id == found.runtime_id => {
            Succession::Uninterrupted
        }
        // The persistent identifier consists of the system identifier, which has been compared, and
        // the port, which a restart may change.
        Some((previous, mut found)) => {
            found.persistent_id.clone_from(&previous.persistent_id);
            match previous.is_same_server(&found) {
                true => Succession::Restarted,
                false => Succession::OtherServer,
            }
        }
        None => Succession::OtherServer,
    }
}

/// Returns the end of the WAL on which the job depends. A position's catalog snapshot can be newer
/// than the position, and would hide schema changes if its transaction IDs were assigned again.
fn latest_lsn_seen(history: &SourceHistory) -> u64 {
    let polled = |text: &str| position::parse_catalog_state(text).lsn;
    (history.seen.order.1)
        .max(polled(&history.seen.text))
        .max(polled(&history.resume.text))
}

/// Returns the reason why the WAL of `expected` up to `seen` may not be part of `timelines`.
fn check_timelines(
    expected: &SlotIdentity,
    timelines: &TimelineHistory,
    succession: Succession,
    seen: u64,
) -> std::result::Result<(), String> {
    let (old, new) = (expected.timeline, timelines.current);
    // Standbys that are promoted independently choose the same timeline number.
    let is_namesake =
        (expected.timeline_start).is_some_and(|lsn| timelines.start_of(old) != Some(lsn));
    match timelines.end_of(old) {
        None if old == new && succession == Succession::OtherServer => Err(format!(
            "it is another server on timeline {old}, such as a restored copy, and not a promoted \
             standby"
        )),
        fork if is_namesake || (fork.is_none() && old != new) => Err(format!(
            "its timeline {new} does not descend from timeline {old} of the previous server"
        )),
        // Reads from a followed standby continue across its promotion, onto the new timeline.
        Some(fork) if fork < seen && succession != Succession::Uninterrupted => Err(format!(
            "its history left timeline {old} at {}, but the job has read up to {}, so the target \
             may have transactions that the failover lost",
            format_lsn(fork),
            format_lsn(seen)
        )),
        _ => Ok(()),
    }
}

/// Fails if the server's WAL ends before `seen`. A standby may still replay the rest.
async fn check_wal_end(session: &mut PgSession, seen: u64) -> Result<()> {
    let end = standby::wal_end_lsn(session).await?;
    if end >= seen {
        return Ok(());
    }
    let (end, seen) = (format_lsn(end), format_lsn(seen));
    let why = format!("its WAL ends at {end}, but the job has read up to {seen}");
    let mut error = refusal(why);
    if session.server.in_recovery {
        error.class = ErrorClass::Transient;
    }
    Err(error)
}

#[cfg(test)]
mod tests {
    use common::cdc::Position;

    use super::Succession::{OtherServer, Restarted, Uninterrupted};
    use super::*;
    use crate::cdc::position::PolledCatalogState;

    #[test]
    fn only_a_history_with_everything_seen_is_continued() {
        let two_forks = "1\t0/100\n2\t0/200";
        for (timeline, current, file, succession, seen, is_continued) in [
            ("1", 2, "1\t0/100", OtherServer, 0x100, true),
            ("1", 2, "1\t0/100", OtherServer, 0x101, false),
            ("1", 2, "1\t0/100", Restarted, 0x101, false),
            ("1", 2, "1\t0/100", Uninterrupted, 0x101, true),
            ("1", 3, two_forks, OtherServer, 0x180, false),
            ("2@100", 3, two_forks, OtherServer, 0x180, true),
            ("2@F0", 3, two_forks, OtherServer, 0x180, false),
            ("2", 3, "1\t0/100", OtherServer, 0x80, false),
            ("2", 1, "", Restarted, 0x80, false),
            ("1", 1, "", OtherServer, 0x80, false),
            ("1", 1, "", Restarted, 0x80, true),
        ] {
            let expected = SlotIdentity::parse(&format!("7/{timeline}/s/db")).expect("valid");
            let timelines = TimelineHistory::parse(current, file);
            let checked = check_timelines(&expected, &timelines, succession, seen);
            let case = (timeline, current, succession, seen);
            assert_eq!(checked.is_ok(), is_continued, "{case:?}: {checked:?}");
        }
    }

    #[test]
    fn a_catalog_snapshot_counts_as_seen() {
        let polled = PolledCatalogState {
            snapshot: "7:7:".to_owned(),
            lsn: 0x300,
            ..PolledCatalogState::default()
        };
        let history = |resume: Position| SourceHistory {
            identity: String::new(),
            server: None,
            resume,
            seen: position::lsn_position(0x200),
            snapshots: Vec::new(),
        };
        let resume = position::with_catalog_state(0x100, &polled);
        assert_eq!(latest_lsn_seen(&history(resume)), 0x300);
        let resume = position::lsn_position(0x100);
        assert_eq!(latest_lsn_seen(&history(resume)), 0x200);
    }
}
