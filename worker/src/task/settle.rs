//! Checks whether the source was modified during a copy without CDC, by comparing its write
//! counters. If the target is on the same server, the job's own writes change the counters, and the
//! result is unknown.
//!
//! A modified source may also have been altered, so its catalog is checked too. Re-reading rows
//! verifies only the copied columns and would miss an added column or a changed type.

use common::schema::SourceMark;
use common::task::{Settled, TaskResult};

use crate::connector::{Result, Role};
use crate::task::altered;
use crate::task::catalogue::covered;
use crate::unit::TaskContext;

pub async fn run(ctx: &TaskContext, before: Option<SourceMark>) -> Result<TaskResult> {
    let source = ctx.source()?;
    let now = match &before {
        Some(_) => source.mark().await?,
        None => None,
    };
    // If the write counters do not cover every table, all tables are read again.
    let plan = ctx.plan()?;
    let covers_all = covered(plan).len() == plan.tables.len();
    if before.is_some() && now == before && covers_all {
        return Ok(TaskResult::Settled(Settled::Unmoved));
    }
    let found = source.inspect(Role::Source, &ctx.job.spec).await?.tables;
    if !ctx.job.spec.allow_changing_source {
        altered::refuse_other_columns(ctx, &found, false)?;
    }
    altered::refuse_retyped(ctx, &found)?;
    Ok(TaskResult::Settled(Settled::Unknown))
}
