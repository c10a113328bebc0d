//! Removes what the reloads and reverse replication of a lost cluster left in the databases of a
//! restored job.
//!
//! The snapshot does not know the jobs that began after it, but their uids derive from their parent's
//! and from their numbers. Nothing is removed until the parent is resumed or cancelled, so a restore
//! alone changes no database.

use std::collections::BTreeSet;

use common::base::id::{JobUid, TaskNo};
use common::plan::child_job_names::child_job_uid;
use common::plan::child_job_names::staging_prefix;
use common::protocol::lease::{Epoch, TxnId};
use common::protocol::task::ResolveUnit;
use connector_base::{Connector, ResolveRequest, Result};

use crate::runtime::work_unit_context::TaskContext;

/// An epoch and a task number above any that a job reaches.
pub const BEYOND_JOB: u32 = 1 << 30;

/// Removes the replication slots, prepared transactions, staging tables and metadata of the job's
/// abandoned children. Idempotent.
pub(crate) async fn remove(ctx: &TaskContext) -> Result<()> {
    let numbers = &ctx.job.abandoned_children;
    if numbers.is_empty() {
        return Ok(());
    }
    let numbers = numbers.iter().cloned().flatten();
    let children = BTreeSet::from_iter(numbers.map(|number| child_job_uid(&ctx.job.uid, number)));
    let (source, target) = (ctx.source()?, ctx.target()?);
    // Reverse replication captures changes on the target.
    for side in [&source, &target] {
        for job in side.change_log()?.capturing_jobs().await? {
            if children.contains(&job) {
                tracing::info!(%job, "ending the change capture of an abandoned job");
                side.change_log()?.release(&job).await?;
            }
        }
    }
    let prepared = target.writable()?.prepared().await?;
    for job in target.writable()?.fenced_jobs().await? {
        if children.contains(&job) {
            tracing::info!(%job, "removing the staging tables of an abandoned job");
            // The fence rows go last, because they lead a retry to the staging tables.
            let mut request = roll_back_request(&job, TaskNo(BEYOND_JOB), &prepared);
            request.drop_bookkeeping = false;
            target.writable()?.resolve(request).await?;
            target
                .writable()?
                .drop_staging_tables(&staging_prefix(&job))
                .await?;
            remove_job(&*target, &job, TaskNo(BEYOND_JOB + 1), &[]).await?;
        }
    }
    Ok(())
}

/// Rolls back the prepared transactions of a job that no cluster runs, and removes its fence and
/// ledger rows.
pub async fn remove_job(
    target: &dyn Connector,
    job: &JobUid,
    task: TaskNo,
    prepared: &[TxnId],
) -> Result<()> {
    let request = roll_back_request(job, task, prepared);
    target.writable()?.resolve(request).await.map(drop)
}

fn roll_back_request(job: &JobUid, task: TaskNo, prepared: &[TxnId]) -> ResolveRequest {
    let own = prepared.iter().filter(|txn| txn.job == *job);
    let units = own.map(|txn| ResolveUnit {
        partition: txn.partition,
        fence: Epoch(BEYOND_JOB),
        decided: None,
    });
    ResolveRequest {
        job: job.clone(),
        task,
        epoch: Epoch(1),
        units: units.collect(),
        drop_bookkeeping: true,
        completes: false,
        partitions: 0,
    }
}
