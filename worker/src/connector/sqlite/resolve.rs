//! Ends a job on a SQLite target. Holding the write lock ensures that no transaction of an older
//! epoch is open, and raising the fences prevents new ones. The job's metadata is then deleted if
//! requested.

use std::path::Path;

use common::epoch::Unit;
use common::fault::Fault;
use common::limits;

use super::fence;
use super::session::{Access, Session};
use crate::connector::{ResolveWork, Result, Role};
use crate::faults;

/// Runs the resolve task. Idempotent. Returns `(0, 0)` because SQLite has no prepared transactions
/// to commit or roll back.
pub async fn run(path: &Path, work: &ResolveWork) -> Result<(u32, u32)> {
    let mut session = Session::open(path, Role::Target, Access::Write, 2).await?;
    let resolved = resolve(&mut session, work).await;
    if resolved.is_err() {
        // Ignore a failure here, because closing the connection also rolls back.
        let _ = session.rollback().await;
    }
    session.close().await;
    resolved?;
    if work.drop_bookkeeping {
        faults::point(Fault::ResolveAfterForget).await?;
    }
    Ok((0, 0))
}

/// Raises the fences and optionally deletes the job's metadata, in one transaction.
async fn resolve(session: &mut Session, work: &ResolveWork) -> Result<()> {
    session.begin_write(limits::BEGIN_DEADLINE_MS).await?;
    if fence::exists(session).await? && fence::knows(session, &work.job).await? {
        for unit in &work.units {
            let name = Unit::Partition(unit.partition).to_string();
            fence::raise(session, &work.job, &name, unit.fence).await?;
        }
        faults::point(Fault::ResolveMidway).await?;
        if work.drop_bookkeeping {
            faults::point(Fault::ResolveBeforeForget).await?;
            fence::forget(session, &work.job).await?;
        }
    }
    session.commit().await
}
