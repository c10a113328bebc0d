//! Commits or rolls back every transaction that the job left on the target, and fences out late
//! writes.

use common::code::Code;
use common::epoch::Unit;
use common::task::{ResolveUnit, TaskResult};

use crate::connector::{Error, ResolveWork, Result};
use crate::task::chain;
use crate::unit::TaskContext;

pub async fn run(
    ctx: &TaskContext,
    units: Vec<ResolveUnit>,
    partitions: u32,
    drop_bookkeeping: bool,
    completes: bool,
) -> Result<TaskResult> {
    let Unit::Task(task) = ctx.lease.unit else {
        let what = format!("resolving transactions requires a task lease, but work unit {} is a partition", ctx.lease.unit);
        return Err(Error::permanent(Code::Internal, what));
    };
    let work = ResolveWork {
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
        let first = ResolveWork {
            drop_bookkeeping: false,
            ..work.clone()
        };
        target.writable()?.resolve(first).await?;
        target.writable()?.discard(&reload.place).await?;
    }
    if completes {
        chain::note_keeper(ctx).await?;
    }
    let (committed, rolled_back) = target.writable()?.resolve(work).await?;
    if completes {
        chain::let_go(ctx).await;
    }
    Ok(TaskResult::Resolved {
        committed,
        rolled_back,
    })
}
