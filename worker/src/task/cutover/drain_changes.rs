//! Waits until the target has applied the last changes of a source whose writes are blocked.
//!
//! The running CDC task applies them, so that no stream must be opened during the write downtime;
//! this task only polls the checkpoint. To seal the target, it then takes over the CDC fence, so
//! that a stale CDC task cannot apply anything later.

use std::time::Duration;

use common::base::error_code::Code;
use common::base::fault_injection::Fault;
use common::cdc::Checkpoint;
use common::protocol::task::{DrainTask, TaskResult};
use connector_base::shared::fault_injection;
use connector_base::{Error, Result};
use tokio::time::sleep;

use super::late_writes;
use crate::runtime::work_unit_context::TaskContext;
use crate::task::cdc;
use crate::task::copy::large_objects;

const POLL_INTERVAL: Duration = Duration::from_millis(20);

pub(crate) async fn run(ctx: &TaskContext, drain: DrainTask) -> Result<TaskResult> {
    let (source, target) = (ctx.source()?, ctx.target()?);
    if drain.look {
        let checkpoint = target.writable()?.checkpoint(&ctx.job.uid).await?;
        let checkpoint = checkpoint.unwrap_or_else(|| Checkpoint {
            position: drain.from.position.clone(),
            ..Checkpoint::default()
        });
        late_writes::ensure_no_late_writes(ctx, &drain.from, &checkpoint).await?;
        return Ok(TaskResult::Followed(Box::new(checkpoint)));
    }
    let end = source.change_log()?.log_end().await?.order;
    let from = drain.from.position.clone();
    let order = |checkpoint: &Option<Checkpoint>| {
        checkpoint
            .as_ref()
            .map_or(from.order, |checkpoint| checkpoint.position.order)
    };
    let checkpoint = loop {
        let checkpoint = target.writable()?.checkpoint(&ctx.job.uid).await?;
        if order(&checkpoint) >= end {
            break checkpoint;
        }
        sleep(POLL_INTERVAL).await;
    };
    let checkpoint = if drain.seal {
        source
            .change_log()?
            .continuity()
            .ensure_not_superseded()
            .await?;
        cdc::take_fence(ctx).await?
    } else {
        Box::pin(large_objects::copy_unplanned(ctx)).await?;
        checkpoint
    };
    if order(&checkpoint) < end {
        let position = checkpoint
            .as_ref()
            .map_or(&from, |checkpoint| &checkpoint.position);
        let what = format!(
            "the new side's CDC checkpoint moved backward to {position} during the cutover"
        );
        return Err(Error::transient(Code::Internal, what));
    }
    fault_injection::point(if drain.seal {
        Fault::CutoverSealed
    } else {
        Fault::CutoverDrained
    })
    .await?;
    let checkpoint = checkpoint.unwrap_or_else(|| Checkpoint {
        position: from,
        ..Checkpoint::default()
    });
    Ok(TaskResult::Followed(Box::new(checkpoint)))
}
