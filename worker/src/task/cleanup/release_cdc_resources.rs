//! Ends CDC on the source by removing the job's replication slot, publication or triggers.

use common::base::error_code::Code;
use common::protocol::task::TaskResult;
use connector_base::Result;

use crate::runtime::progress_meter::WaitOn;
use crate::runtime::work_unit_context::TaskContext;

pub async fn run(ctx: &TaskContext) -> Result<TaskResult> {
    let source = ctx.source()?;
    let released = source.followable()?.release(&ctx.job.uid);
    match ctx.meter.timed(WaitOn::Source, released).await {
        // A dropped database takes its slot with it, and must not hold back the rest of its server.
        Err(error)
            if error.failure.code == Code::NoSuchDatabase
                && ctx.job.spec.moves_database_of_server() =>
        {
            let uid = &ctx.job.uid;
            tracing::warn!(%error, "if the database was renamed, drop its replication slot and publication sterna_{uid}");
        }
        released => released?,
    }
    Ok(TaskResult::Done)
}
