//! Applies and commits a batch in a background task, so that the next batch can be buffered
//! meanwhile.
//!
//! Invariant: the task holds the applier until the commit has ended, so batches commit in order.

use std::time::Duration;

use common::base::error_code::Code;
use common::base::fault_injection::Fault;
use common::cdc::Checkpoint;
use common::cdc::net_changes::TableChanges;
use connector_base::api::change_stream_and_applier::BatchResult;
use connector_base::shared::fault_injection;
use connector_base::{Error, Result, TargetApplier};
use tokio::sync::OwnedMutexGuard;
use tokio::task::JoinSet;
use tokio::time::Instant;

/// A commit in progress. Dropping it leaves the commit in doubt.
pub(super) struct BackgroundCommit {
    task: JoinSet<BatchResult<Duration>>,
    /// The checkpoint that is being committed.
    pub checkpoint: Checkpoint,
}

impl BackgroundCommit {
    /// Starts committing `batch` with `checkpoint`, whose stored form is in `lanes`.
    pub(super) fn start(
        mut applier: OwnedMutexGuard<Box<dyn TargetApplier>>,
        batch: Vec<TableChanges>,
        checkpoint: Checkpoint,
        lanes: Vec<(u32, String)>,
    ) -> BackgroundCommit {
        let mut task = JoinSet::new();
        task.spawn(async move {
            let started = Instant::now();
            fault_injection::point(Fault::FollowBeforeApply).await?;
            applier.apply_changes(batch, Some(&lanes)).await?;
            fault_injection::point(Fault::FollowAfterApply).await?;
            commit(&mut **applier, &lanes).await?;
            Ok(started.elapsed())
        });
        BackgroundCommit { task, checkpoint }
    }

    /// Waits for the commit and returns its duration. Cancel safe.
    pub(super) async fn wait(&mut self) -> BatchResult<Duration> {
        let what = match self.task.join_next().await {
            Some(Ok(result)) => return result,
            Some(Err(ended)) => ended.to_string(),
            None => "the CDC commit has already ended".to_owned(),
        };
        Err(Error::permanent(Code::Internal, what).into())
    }
}

/// Commits the target transaction together with the checkpoints in `lanes`.
pub(super) async fn commit(applier: &mut dyn TargetApplier, lanes: &[(u32, String)]) -> Result<()> {
    fault_injection::point(Fault::FollowBeforeCommit).await?;
    applier.commit(lanes).await?;
    fault_injection::point(Fault::FollowAfterCommit).await
}
