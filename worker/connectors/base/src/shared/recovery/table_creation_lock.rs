//! The per-job advisory lock that a create task holds while it creates the metadata tables and
//! target tables.
//!
//! The lock identifies the task's session before a fence row exists, so that a later owner of the
//! task, or the job's cleanup, can terminate it. A worker checks its lease only after acquiring the
//! lock. Cleanup therefore either finds the session or has already happened before that check.

use std::time::Instant;

use common::base::error_code::Code;
use common::base::id::JobUid;

use super::{RecoverySession, recovery_deadline};
use crate::{Error, LeaseCheck, Result};

/// Acquires the job's advisory lock, terminating an older session that holds it.
pub async fn acquire<S: RecoverySession>(
    server: &mut S,
    job: &JobUid,
    current: &LeaseCheck,
) -> Result<()> {
    let deadline = recovery_deadline();
    while !server.try_job_lock(job).await? {
        if Instant::now() >= deadline {
            let what = "cannot terminate the target session of an earlier attempt to create the \
                 job's tables";
            return Err(Error::transient(Code::InDoubt, what));
        }
        // A stale worker must not terminate its successor's session.
        current.still_ours().await?;
        kill_holder(server, job).await?;
    }
    current.still_ours().await
}

/// Terminates the session that holds the job's advisory lock, if any.
pub async fn kill_holder<S: RecoverySession>(server: &mut S, job: &JobUid) -> Result<()> {
    match server.job_lock_holder(job).await? {
        Some(holder) => Ok(server.kill(holder, recovery_deadline()).await?),
        None => Ok(()),
    }
}
