//! Determines the current end of the WAL.

use common::base::error_code::Code;
use common::cdc::Position;
use connector_base::{Result, Role};

use super::{position, standby};
use crate::connection::session::{PgEndpoint, PgPurpose};
use crate::read::source_write_detection;

/// Returns a position after every commit acknowledged so far. It is the LSN of a newly committed
/// logical message, so a stream reaches it promptly even on an otherwise idle server. On a
/// standby it is the end of the replayed WAL.
pub async fn current_wal_end(host: &PgEndpoint) -> Result<Position> {
    let mut session = host.open(Role::Source, PgPurpose::Load).await?;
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
