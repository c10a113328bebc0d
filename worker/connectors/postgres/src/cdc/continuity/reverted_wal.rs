//! Detects a server that was reverted to a disk snapshot, and has written other WAL at the LSNs that
//! the job has read.
//!
//! Such a server has restarted, and its slot is as old as the snapshot. The slot can therefore decode
//! the WAL in question, which must have the last commit that the job has seen, and no later one before
//! the job's position. A slot that has confirmed the position shows by itself that nothing was lost.

use std::time::Duration;

use common::base::error_code::{Code, ErrorClass};
use common::base::remedy::Action;
use common::cdc::Position;
use connector_base::{Error, Result, Role};
use pgwire_replication::client::ReplicationEvent;

use crate::cdc::position::{self, HistoryMark, SlotIdentity, format_lsn};
use crate::cdc::slot_receiver::{ReplicationStart, SlotReceiver};
use crate::cdc::{failover_slots, slot_and_publication, standby, timeline};
use crate::connection::quote::quote_literal;
use crate::connection::session::{PgEndpoint, PgPurpose, PgSession};
use crate::error::PgError;

const LIVENESS_CHECK_AFTER: Duration = Duration::from_secs(30);

/// Implements `LogContinuity::continuous_for_ms`.
pub(crate) async fn uptime_ms(host: &PgEndpoint) -> Result<Option<u64>> {
    let mut session = host.open(Role::Source, PgPurpose::Read).await?;
    let sql = "SELECT (extract(epoch FROM pg_catalog.now() - pg_catalog.pg_postmaster_start_time()) \
               * 1000)::int8::text";
    let uptime = session.scalar_if_available(sql).await?;
    Ok(uptime.and_then(|text| text.parse().ok()))
}

/// Fails with [`Code::SourceOther`] unless the server has the history that led to `after`. Returns the
/// mark for later positions. Must precede any connection that confirms `after` to the slot.
pub(crate) async fn prove_history(
    host: &PgEndpoint,
    session: &mut PgSession,
    identity: &SlotIdentity,
    after: &Position,
) -> Result<HistoryMark> {
    let (server_run, lsn) = (timeline::server_run(session).await?, after.order.1);
    let Some(mark) = HistoryMark::parse(&after.text) else {
        return Ok(HistoryMark::without_commit(server_run, lsn));
    };
    if server_run == 0 || server_run != mark.server_run {
        Box::pin(compare_commits(host, session, identity, mark, lsn)).await?;
    }
    Ok(HistoryMark { server_run, ..mark })
}

async fn compare_commits(
    host: &PgEndpoint,
    session: &mut PgSession,
    identity: &SlotIdentity,
    mark: HistoryMark,
    lsn: u64,
) -> Result<()> {
    let sql = format!(
        "SELECT confirmed_flush_lsn::text FROM pg_catalog.pg_replication_slots WHERE slot_name = {}",
        quote_literal(&identity.slot)
    );
    let confirmed = position::require_lsn(session.scalar(&sql).await?)?;
    let mut awaited = mark.commit().filter(|_| mark.lsn >= confirmed);
    // A position that was moved back precedes its mark.
    let end = awaited.map_or(lsn, |_| lsn.max(mark.lsn + 1));
    let from = confirmed.max(mark.lsn);
    if from >= end {
        return Ok(());
    }
    let wal_end = standby::wal_end_lsn(session).await?;
    if wal_end < end {
        let mut error = reverted(host, end, "its WAL ends at", wal_end);
        if session.server.in_recovery {
            // A standby may still replay the rest.
            error.class = ErrorClass::Transient;
        }
        return Err(error);
    }
    let start = ReplicationStart {
        host,
        identity,
        publication: identity.publication_name(),
        from,
        retain_from: Some(confirmed),
    };
    let mut receiver = SlotReceiver::open(start, session).await?;
    let mut reached = from;
    while reached < end {
        match receiver.next(LIVENESS_CHECK_AFTER).await? {
            Some(ReplicationEvent::Begin {
                final_lsn,
                commit_time_micros,
                ..
            }) => {
                let commit = final_lsn.as_u64();
                if commit < end && awaited.take() != Some((commit, commit_time_micros)) {
                    return Err(reverted(host, end, "it has an unknown commit at", commit));
                }
                reached = commit + 1;
            }
            Some(ReplicationEvent::Commit { end_lsn, .. }) => reached = end_lsn.as_u64(),
            Some(ReplicationEvent::KeepAlive { wal_end, .. }) => reached = wal_end.as_u64(),
            Some(_) => {}
            None if slot_and_publication::is_slot_active(session, &identity.slot).await? => {
                failover_slots::ensure_slot_can_stream(host, session, &identity.slot).await?;
            }
            None => return Err(PgError::timed_out(&host.name, "logical decoding").error),
        }
    }
    match awaited {
        Some((commit, _)) => Err(reverted(host, end, "it lacks the commit at", commit)),
        None => Ok(()),
    }
}

fn reverted(host: &PgEndpoint, read_to: u64, finding: &str, lsn: u64) -> Error {
    let what = format!(
        "{} has returned to an earlier state, such as a disk snapshot: the job has read up to {}, \
         but {finding} {}",
        host.name,
        format_lsn(read_to),
        format_lsn(lsn)
    );
    let mut error = Error::permanent(Code::SourceOther, what);
    error.failure = error.failure.remedy(Action::Resync);
    error
}
