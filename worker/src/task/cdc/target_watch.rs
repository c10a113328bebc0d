//! Notices a failover of the target while a CDC task has nothing to write.
//!
//! A job accepts a new target server only after a work unit outside a cutover has reported it. An
//! idle task never uses its target session, so without this watch every cutover would abort.

use std::time::Duration;

use common::base::error_code::Code;
use common::base::limits;
use common::cdc::Position;
use connector_base::{Connector, Error, Result};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::timeout;

use super::progress::poll_offset;
use crate::runtime::work_unit_context::TaskContext;

/// The background check of one CDC task. The default checks nothing.
#[derive(Default)]
pub struct TargetWatch(JoinSet<Option<Error>>);

impl TargetWatch {
    /// Connects to the target whenever `position` has not changed for some seconds. A changing
    /// position leads to a checkpoint, whose commit reveals a failover.
    pub fn start(ctx: &TaskContext, position: watch::Receiver<Position>) -> Result<TargetWatch> {
        let mut poller = JoinSet::new();
        if !ctx.job.spec.target.is_archive() {
            let every = Duration::from_millis(limits::FOLLOW_LOG_STATE_MS) + poll_offset(ctx);
            poller.spawn(wait_for_other_server(ctx.target()?, position, every));
        }
        Ok(TargetWatch(poller))
    }

    /// Fails with `TargetOther` if the target's address has led to another server.
    pub fn check(&mut self) -> Result<()> {
        match self.0.try_join_next() {
            Some(Ok(Some(error))) => Err(error),
            _ => Ok(()),
        }
    }
}

/// Returns `None` if the task ends first. Other errors are left to the task's next commit.
async fn wait_for_other_server(
    target: Box<dyn Connector>,
    mut position: watch::Receiver<Position>,
    every: Duration,
) -> Option<Error> {
    loop {
        if let Ok(changed) = timeout(every, position.changed()).await {
            changed.ok()?;
        } else if let Err(error) = target.machine().await
            && error.failure.code == Code::TargetOther
        {
            return Some(error);
        }
    }
}
