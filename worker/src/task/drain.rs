//! Waits until the target has applied the last changes of a source whose writes are blocked.
//!
//! The running CDC task applies them, so that no stream must be opened during the write downtime;
//! this task only polls the checkpoint. To seal the target, it then takes over the CDC fence, so
//! that a stale CDC task cannot apply anything later.

mod late;

use std::time::Duration;

use common::change::Mark;
use common::code::Code;
use common::fault::Fault;
use common::task::{Drain, TaskResult};
use tokio::time::sleep;

use crate::connector::{Error, Result};
use crate::faults;
use crate::task::follow;
use crate::unit::TaskContext;

const POLL: Duration = Duration::from_millis(20);

pub async fn run(ctx: &TaskContext, drain: Drain) -> Result<TaskResult> {
    let (source, target) = (ctx.source()?, ctx.target()?);
    if drain.look {
        let mark = target.writable()?.follow_mark(&ctx.job.uid).await?;
        let mark = mark.unwrap_or_else(|| Mark {
            position: drain.from.position.clone(),
            ..Mark::default()
        });
        late::look(ctx, &drain.from, &mark).await?;
        return Ok(TaskResult::Followed(Box::new(mark)));
    }
    let end = source.followable()?.log_end().await?.order;
    let from = drain.from.position.clone();
    let order = |mark: &Option<Mark>| mark.as_ref().map_or(from.order, |mark| mark.position.order);
    let mark = loop {
        let mark = target.writable()?.follow_mark(&ctx.job.uid).await?;
        if order(&mark) >= end {
            break mark;
        }
        sleep(POLL).await;
    };
    let mark = if drain.seal {
        follow::take_fence(ctx).await?
    } else {
        mark
    };
    if order(&mark) < end {
        let what = "the target's CDC checkpoint moved backward during the cutover";
        return Err(Error::transient(Code::Internal, what));
    }
    faults::point(if drain.seal {
        Fault::CutoverSealed
    } else {
        Fault::CutoverDrained
    })
    .await?;
    let mark = mark.unwrap_or_else(|| Mark {
        position: from,
        ..Mark::default()
    });
    Ok(TaskResult::Followed(Box::new(mark)))
}
