//! Determines the current end of the WAL.

use common::base::error_code::Code;
use common::cdc::Position;
use connector_base::{Result, Role};

use super::{failover_slots, position, standby};
use crate::connection::session::{PgEndpoint, PgPurpose, PgSession};
use crate::read::source_write_detection;

/// Returns a position after every commit acknowledged so far. It is the LSN of a newly committed
/// logical message, so a stream reaches it promptly even on an otherwise idle server. On a
/// standby it is the end of the replayed WAL.
pub(crate) async fn current_wal_end(host: &PgEndpoint) -> Result<Position> {
    read_wal_end(host.open(Role::Source, PgPurpose::Load).await?).await
}

/// Returns [`current_wal_end`] to a job that has a replication slot. Implements
/// `LogPositions::log_end`.
pub(crate) async fn followed_wal_end(host: &PgEndpoint) -> Result<Position> {
    let mut session = host.open(Role::Source, PgPurpose::Load).await?;
    failover_slots::ensure_not_demoted(host, &mut session).await?;
    read_wal_end(session).await
}

/// Returns a position after every visible commit, without writing to the WAL. Implements
/// `LogPositions::written_end`.
pub(crate) async fn written_wal_end(host: &PgEndpoint) -> Result<Position> {
    let mut session = host.open(Role::Source, PgPurpose::Read).await?;
    failover_slots::ensure_not_demoted(host, &mut session).await?;
    let lsn = if session.server.in_recovery {
        standby::replayed_lsn(&mut session).await?
    } else {
        standby::wal_end_lsn(&mut session).await?
    };
    Ok(position::lsn_position(lsn))
}

async fn read_wal_end(mut session: PgSession) -> Result<Position> {
    if session.server.in_recovery {
        let replayed = standby::replayed_lsn(&mut session).await?;
        return Ok(position::lsn_position(replayed));
    }
    // Do not wait for a synchronous standby, which may be down.
    session.run("SET synchronous_commit = local").await?;
    let end = match source_write_detection::emit_wal_message(&mut session).await {
        Err(failed) if failed.error.failure.code == Code::Privileges => {
            // Use the insert LSN, because commits with `synchronous_commit = off` may not be
            // flushed yet.
            let sql = "SELECT pg_catalog.pg_current_wal_insert_lsn()::text";
            session.scalar(sql).await?
        }
        end => end?,
    };
    Ok(position::lsn_position(position::require_lsn(end)?))
}
