//! Ends CDC on the source by removing the job's replication slot, publication or triggers.

use common::protocol::task::TaskResult;
use connector_base::Result;

use crate::runtime::progress_meter::WaitOn;
use crate::runtime::work_unit_context::TaskContext;

pub async fn run(ctx: &TaskContext) -> Result<TaskResult> {
    let source = ctx.source()?;
    let released = source.followable()?.release(&ctx.job.uid);
    ctx.meter.timed(WaitOn::Source, released).await?;
    Ok(TaskResult::Done)
}
