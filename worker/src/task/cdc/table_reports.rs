//! Reports the altered, suspended and new tables of a continuous CDC task, which then continues under the
//! same lease with the leader's revised plan.

use common::cdc::{Checkpoint, UnreplicatedTables};
use common::protocol::task::TaskKind;
use connector_base::Result;

use crate::runtime::loaded_job::PlanScope;
use crate::runtime::work_unit_context::TaskContext;

/// Returns the task's new inputs. Returns `None` if the task must end, and report `checkpoint` as its
/// result: the leader is unreachable, or has other work for the job.
pub(super) async fn report(
    ctx: &TaskContext,
    checkpoint: &Checkpoint,
) -> Result<Option<(TaskContext, UnreplicatedTables)>> {
    // The leader adds the reported changes to those of the checkpoint.
    ctx.meter.update_cdc(|progress| {
        (progress.read, progress.applied) = Default::default();
    });
    let (contexts, uid) = (&ctx.shared.contexts, &ctx.job.uid);
    let reply = contexts
        .transfer
        .report_checkpoint(ctx.lease, uid, checkpoint);
    let Ok((revision, kind)) = reply.await else {
        return Ok(None);
    };
    let TaskKind::Follow { apart, .. } = kind.clone() else {
        return Ok(None);
    };
    let job = contexts.get(ctx.lease.job, uid, revision, &PlanScope::Whole);
    let ctx = TaskContext {
        job: job.await?,
        ..ctx.clone()
    };
    crate::task::require_inactive_target(&ctx, &kind).await?;
    Ok(Some((ctx, apart)))
}
