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
use crate::runtime::unit_context::TaskContext;
use crate::task::cdc;

const POLL_INTERVAL: Duration = Duration::from_millis(20);

pub async fn run(ctx: &TaskContext, drain: DrainTask) -> Result<TaskResult> {
    let (source, target) = (ctx.source()?, ctx.target()?);
    if drain.look {
        let mark = target.writable()?.follow_mark(&ctx.job.uid).await?;
        let mark = mark.unwrap_or_else(|| Checkpoint {
            position: drain.from.position.clone(),
            ..Checkpoint::default()
        });
        late_writes::ensure_no_late_writes(ctx, &drain.from, &mark).await?;
        return Ok(TaskResult::Followed(Box::new(mark)));
    }
    let end = source.followable()?.log_end().await?.order;
    let from = drain.from.position.clone();
    let order =
        |mark: &Option<Checkpoint>| mark.as_ref().map_or(from.order, |mark| mark.position.order);
    let mark = loop {
        let mark = target.writable()?.follow_mark(&ctx.job.uid).await?;
        if order(&mark) >= end {
            break mark;
        }
        sleep(POLL_INTERVAL).await;
    };
    let mark = if drain.seal {
        cdc::take_fence(ctx).await?
    } else {
        mark
    };
    if order(&mark) < end {
        let position = mark.as_ref().map_or(&from, |mark| &mark.position);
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
    let mark = mark.unwrap_or_else(|| Checkpoint {
        position: from,
        ..Checkpoint::default()
    });
    Ok(TaskResult::Followed(Box::new(mark)))
}
