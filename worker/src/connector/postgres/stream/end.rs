//! Where the log ends now.

use common::change::Position;
use common::code::Code;

use super::super::evidence;
use super::super::session::{Duty, Host};
use super::place;
use crate::connector::{Result, Role};

/// A place that every commit is before that was answered until now. It is that of a message in a
/// transaction of its own: with it the log goes on beyond the place at once, and so does a stream,
/// on a server on which nothing else happens.
pub async fn log_end(host: &Host) -> Result<Position> {
    let mut session = host.open(Role::Source, Duty::Load).await?;
    // A standby that is away needn't be waited for.
    session.run("SET synchronous_commit = local").await?;
    let end = match evidence::message(&mut session).await {
        Err(failed) if failed.error.failure.code == Code::Privileges => {
            // What was answered with synchronous_commit = off isn't flushed yet.
            let sql = "SELECT pg_catalog.pg_current_wal_insert_lsn()::text";
            session.cell(sql).await?
        }
        end => end?,
    };
    Ok(place::position(place::answered(end)?))
}
