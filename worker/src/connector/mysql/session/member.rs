//! A session at a member of a Galera cluster, as it begins: it waits for what the others have committed. What else
//! follows from a cluster stands in `galera.rs`.

use super::super::error::Failed;
use super::Session;

/// Reads, updates and deletes wait until what the others had committed by then is here.
pub const IN_TIME: &str = "SET SESSION wsrep_sync_wait = 3, wsrep_dirty_reads = 0";

/// Whether a server of this version may be a member: MySQL's own versions are three numbers.
pub fn may_be(version: &str) -> bool {
    version.contains('-')
}

/// Whether the session's server is a member of a cluster; if it is, the session sees what the others did.
pub async fn join(session: &mut Session) -> Result<bool, Failed> {
    let asked = "SELECT @@wsrep_on, @@wsrep_provider";
    let row = match session.row(asked).await {
        // Other servers have no such variables.
        Err(failed) if failed.number != 0 => return Ok(false),
        row => row?.unwrap_or_default(),
    };
    let cell = |at: usize| row.get(at).and_then(Option::as_deref).unwrap_or_default();
    let is_member = cell(0) == "1" && !["", "none"].contains(&cell(1));
    if is_member {
        session.run(IN_TIME).await?;
    }
    Ok(is_member)
}
