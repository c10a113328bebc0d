//! Ends a job on a SQLite target. Holding the write lock ensures that no transaction of an older
//! epoch is open, and raising the fences prevents new ones. The job's metadata is then deleted if
//! requested.

use std::path::Path;

use common::base::fault_injection::Fault;
use common::base::limits;
use common::protocol::lease::WorkUnit;
use connector_base::shared::fault_injection;
use connector_base::{ResolveRequest, Result, Role};

use super::metadata_tables;
use crate::connection::session::{OpenMode, SqliteSession};

/// Runs the resolve task. Idempotent. Returns `(0, 0)` because SQLite has no prepared transactions
/// to commit or roll back.
pub(crate) async fn resolve_job(path: &Path, work: &ResolveRequest) -> Result<(u32, u32)> {
    let mut session = SqliteSession::open(path, Role::Target, OpenMode::Write, 2).await?;
    let resolved = fence_and_clean_up(&mut session, work).await;
    if resolved.is_err() {
        // Ignore a failure here, because closing the connection also rolls back.
        let _ = session.rollback().await;
    }
    session.close().await;
    resolved?;
    if work.drop_bookkeeping {
        fault_injection::point(Fault::ResolveAfterForget).await?;
    }
    Ok((0, 0))
}

/// Raises the fences and optionally deletes the job's metadata, in one transaction.
async fn fence_and_clean_up(session: &mut SqliteSession, work: &ResolveRequest) -> Result<()> {
    session.begin_write(limits::BEGIN_DEADLINE_MS).await?;
    if metadata_tables::tables_exist(session).await?
        && metadata_tables::has_job(session, &work.job).await?
    {
        for unit in &work.units {
            let name = WorkUnit::Partition(unit.partition).to_string();
            metadata_tables::raise_fence(session, &work.job, &name, unit.fence).await?;
        }
        fault_injection::point(Fault::ResolveMidway).await?;
        if work.drop_bookkeeping {
            fault_injection::point(Fault::ResolveBeforeForget).await?;
            metadata_tables::delete_job(session, &work.job).await?;
        }
    }
    session.commit().await
}
