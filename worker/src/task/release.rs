//! Ends CDC on the source by removing the job's replication slot, publication or triggers.

use common::task::TaskResult;

use crate::connector::Result;
use crate::meter::Wait;
use crate::unit::TaskContext;

pub async fn run(ctx: &TaskContext) -> Result<TaskResult> {
    let source = ctx.source()?;
    let released = source.followable()?.release(&ctx.job.uid);
    ctx.meter.timed(Wait::Source, released).await?;
    Ok(TaskResult::Done)
}
