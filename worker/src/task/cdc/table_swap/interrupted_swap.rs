//! Lets replication continue between the attempts of a table swap, which a reader of the target can block
//! until they are used up.

use std::sync::Arc;
use std::time::Duration;

use common::protocol::task::{CdcStopPoint, TableSwapTask};
use connector_base::{Result, TargetTableState};
use tokio::time::timeout;

use crate::runtime::loaded_job::LoadedJob;
use crate::runtime::work_unit_context::TaskContext;
use crate::task::cdc::{self, ApplyBuffer};
use crate::task::inspect::superseded;
use crate::task::with_staging_tables;

/// The time for which the tables flow grows by this much with each attempt, up to [`FLOW_MAX`].
const FLOW_STEP: Duration = Duration::from_secs(2);
const FLOW_MAX: Duration = Duration::from_secs(20);

/// Returns whether the swap of the `reload` may start over, because it has moved no staging table. The
/// caller must hold the CDC fence, which ends the session of the previous attempt.
pub(super) async fn can_start_over(ctx: &TaskContext, reload: &Arc<LoadedJob>) -> Result<bool> {
    // Only a finished swap restores the write block of an inactive side. A source without a retained
    // log captures changes by triggers, whose renewal would hide that a table was created again.
    let is_cancellable = !ctx.job.spec.is_reverse() && ctx.plan()?.strategy.retains_log;
    if !is_cancellable || reload.spec.staging().is_none() {
        return Ok(false);
    }
    let staged = with_staging_tables(Arc::clone(reload));
    let tables = super::reload_plan(&staged)?.tables.iter();
    let names = Vec::from_iter(tables.map(|table| table.target.place()));
    let states = ctx.target()?.writable()?.occupied(&names).await?;
    Ok(!states.contains(&TargetTableState::Absent))
}

/// Cancels the swap of an earlier attempt, and replicates for a while. An error of that replication does
/// not prevent the swap; the main job encounters it again when it resumes.
pub(super) async fn cancel_and_flow(
    ctx: &TaskContext,
    join: &TableSwapTask,
    mut buffer: ApplyBuffer<'_>,
) -> Result<()> {
    super::cancel_swap(ctx, &mut buffer).await?;
    // A table that CDC has skipped since a failed swap must stay suspended.
    let mut unreplicated = buffer.checkpoint().apart.clone();
    unreplicated.merge(&join.apart);
    drop(buffer);
    let duration = FLOW_MAX.min(FLOW_STEP.saturating_mul(ctx.lease.epoch.0.saturating_sub(1)));
    let flowing = cdc::run(
        ctx,
        join.from.clone(),
        CdcStopPoint::Open,
        unreplicated,
        false,
    );
    if let Ok(Err(error)) = timeout(duration, Box::pin(flowing)).await {
        tracing::warn!(lease = %ctx.lease, %error, "cannot replicate between the attempts of a table swap");
    }
    // Another job may have made the target the active side meanwhile.
    Box::pin(superseded::check_before_task(ctx)).await
}
