//! Detects Galera nodes and enables causal reads.

use super::super::error::Failed;
use super::Session;

/// The statement that makes reads, updates and deletes on a Galera node wait for earlier commits
/// from other nodes.
pub const IN_TIME: &str = "SET SESSION wsrep_sync_wait = 3, wsrep_dirty_reads = 0";

/// Returns whether a version string could belong to a Galera node. Stock MySQL versions have no
/// suffix.
pub fn may_be(version: &str) -> bool {
    version.contains('-')
}

/// Returns whether the server is a Galera node and, if so, enables causal reads for the session.
pub async fn join(session: &mut Session) -> Result<bool, Failed> {
    let asked = "SELECT @@wsrep_on, @@wsrep_provider";
    let row = match session.row(asked).await {
        // Servers without Galera do not have these variables.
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
