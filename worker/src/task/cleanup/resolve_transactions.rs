//! Commits or rolls back every transaction that the job left on the target, and fences out late
//! writes.

use std::collections::BTreeSet;

use common::base::error_code::Code;
use common::protocol::lease::WorkUnit;
use common::protocol::task::{ResolveUnit, TaskResult};
use common::schema::inventory::Notes;
use connector_base::{Error, ResolveRequest, Result};

use crate::runtime::work_unit_context::TaskContext;
use crate::task::cdc::incremental_backup;
use crate::task::schema::create_objects;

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
        units: units.clone(),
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
        Box::pin(create_objects::start_scheduled_jobs(ctx)).await?;
        incremental_backup::record_log_retention(ctx).await?;
    }
    let mut notes = Notes::default();
    if completes && ctx.job.spec.target.is_archive() {
        let current = ctx.shared.contexts.fetch_current(ctx.lease.job, &ctx.job);
        let extension = Box::pin(current).await?.1;
        notes.items = extension.omitted;
        if ctx.plan()?.snapshot {
            notes.texts = extension.inconsistency_notes;
        }
    }
    let (committed, rolled_back) = target.writable()?.resolve_with_notes(work, &notes).await?;
    if completes {
        incremental_backup::release_superseded_logs(ctx).await;
    }
    let may_rewrite = !drop_bookkeeping
        && !ctx.job.spec.target.is_archive()
        && units.iter().any(|unit| unit.decided.is_some());
    if may_rewrite && ctx.plan()?.strategy.syncs_tables {
        return Box::pin(outcome_of_each(ctx, &units)).await;
    }
    Ok(TaskResult::Resolved {
        committed,
        rolled_back,
    })
}

/// Reports which of the fenced partitions are committed. A transaction that was only held open may
/// have been lost after the decision to commit it.
async fn outcome_of_each(ctx: &TaskContext, units: &[ResolveUnit]) -> Result<TaskResult> {
    let target = ctx.target()?;
    let records = target.writable()?.job_records(&ctx.job.uid).await?;
    let ledger: BTreeSet<_> = records.ledger.iter().map(|row| row.partition).collect();
    let outcomes = units.iter().map(|unit| {
        let committed = u32::from(ledger.contains(&unit.partition));
        TaskResult::Resolved {
            committed,
            rolled_back: 1 - committed,
        }
    });
    Ok(TaskResult::Batch(outcomes.collect()))
}
