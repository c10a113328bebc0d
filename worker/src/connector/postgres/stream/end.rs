//! Determines the current end of the WAL.

use common::change::Position;
use common::code::Code;

use super::super::evidence;
use super::super::session::{Duty, Host};
use super::place;
use crate::connector::{Result, Role};

/// Returns a position after every commit acknowledged so far. It is the LSN of a newly committed
/// logical message, so a stream reaches it promptly even on an otherwise idle server.
pub async fn log_end(host: &Host) -> Result<Position> {
    let mut session = host.open(Role::Source, Duty::Load).await?;
    // Do not wait for a synchronous standby, which may be down.
    session.run("SET synchronous_commit = local").await?;
    let end = match evidence::message(&mut session).await {
        Err(failed) if failed.error.failure.code == Code::Privileges => {
            // Use the insert LSN, because commits with `synchronous_commit = off` may not be
            // flushed yet.
            let sql = "SELECT pg_catalog.pg_current_wal_insert_lsn()::text";
            session.cell(sql).await?
        }
        end => end?,
    };
    Ok(place::position(place::answered(end)?))
}
