//! Asks whether the source has moved since the mark taken before the copy. A source on the
//! target's own server moves by our writes: that reads as unknown, never as unmoved.
//!
//! What has moved may have been altered too. Reading the rows again proves the columns that were
//! copied; of one that was added meanwhile, or has another type, nothing else would tell.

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
    // Where some tables are others than those the mark speaks of, all are read again.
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
