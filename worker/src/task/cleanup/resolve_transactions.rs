//! Commits or rolls back every transaction that the job left on the target, and fences out late
//! writes.

use common::base::error_code::Code;
use common::protocol::lease::WorkUnit;
use common::protocol::task::{ResolveUnit, TaskResult};
use connector_base::{Error, ResolveRequest, Result};

use crate::runtime::work_unit_context::TaskContext;
use crate::task::cdc::incremental_backup;

pub async fn run(
    ctx: &TaskContext,
    units: Vec<ResolveUnit>,
    partitions: u32,
    drop_bookkeeping: bool,
    completes: bool,
) -> Result<TaskResult> {
    let WorkUnit::Task(task) = ctx.lease.unit else {
        let what = format!(
            "resolving transactions requires a task lease, but work unit {} is a partition",
            ctx.lease.unit
        );
        return Err(Error::permanent(Code::Internal, what));
    };
    let work = ResolveRequest {
        job: ctx.job.uid.clone(),
        task,
        epoch: ctx.lease.epoch,
        units,
        drop_bookkeeping,
        completes,
        partitions,
    };
    let target = ctx.target()?;
    let reload = ctx.job.spec.reload.as_ref();
    if let Some(reload) = reload.filter(|_| drop_bookkeeping) {
        // Drop the reload's staging tables and the old tables that it replaced.
        let first = ResolveRequest {
            drop_bookkeeping: false,
            ..work.clone()
        };
        target.writable()?.resolve(first).await?;
        target.writable()?.discard(&reload.place).await?;
    }
    if completes {
        incremental_backup::record_log_retention(ctx).await?;
    }
    let (committed, rolled_back) = target.writable()?.resolve(work).await?;
    if completes {
        incremental_backup::release_superseded_logs(ctx).await;
    }
    Ok(TaskResult::Resolved {
        committed,
        rolled_back,
    })
}
