//! Ends CDC on the source by removing the job's replication slot, publication or triggers.

use common::base::error_code::Code;
use common::protocol::task::TaskResult;
use connector_base::Result;

use crate::connector;
use crate::runtime::progress_meter::WaitOn;
use crate::runtime::work_unit_context::TaskContext;

pub(crate) async fn run(ctx: &TaskContext) -> Result<TaskResult> {
    let source = ctx.source()?;
    let released = source.change_log()?.release(&ctx.job.uid);
    match ctx.meter.timed(WaitOn::Source, released).await {
        // A dropped database must not hold back the rest of its server. A renamed one keeps its slot.
        Err(error)
            if error.failure.code == Code::NoSuchDatabase
                && ctx.job.spec.moves_database_of_server() =>
        {
            let endpoint = &ctx.job.spec.source;
            let server = connector::open(
                &endpoint.with_database(endpoint.default_database()),
                &ctx.shared.secrets,
            )?;
            let released = server.change_log()?.release(&ctx.job.uid).await;
            if let Err(error) = released {
                tracing::warn!(%error, "if the database was renamed, drop the replication slot sterna_{}", ctx.job.uid);
            }
        }
        released => released?,
    }
    Ok(TaskResult::Done)
}
