//! Records in a database that a job has made it the active side.
//!
//! The record is the job's disabled write block, without triggers and with the list of its tables. It
//! outlives the job, and `preflight::overwrite_after_cutover` reads it. A switch to the other side
//! enables the block again, which ends the record.

use common::base::error_code::ErrorClass;
use common::cutover::{CutoverTask, Side, WriteBlockMethod};
use common::spec::job::FollowMode;
use connector_base::api::write_block::WriteBlockListing;
use connector_base::{Error, Result, Role, WriteBlockRequest, WriteBlocker};

use super::endpoint::{CutoverEndpoint, write_block_request};
use crate::runtime::work_unit_context::TaskContext;

/// Turns the active side's write block into the record, and creates one if there is none. An account
/// that may not create it only causes a warning. Idempotent.
pub(super) async fn write(blocker: &dyn WriteBlocker, work: &WriteBlockRequest) -> Result<()> {
    if blocker.fencing_token(work).await?.is_none() {
        let without_triggers = WriteBlockRequest {
            tables: Vec::new(),
            ..work.clone()
        };
        match blocker.arm(&without_triggers, false).await {
            Err(error) if error.class == ErrorClass::Permanent => {
                warn_unrecorded(work, &error);
                return blocker.disarm(work).await;
            }
            created => created?,
        }
    }
    blocker.drop_triggers(work).await
}

fn warn_unrecorded(work: &WriteBlockRequest, error: &Error) {
    let side = work.end.word();
    tracing::warn!(%error, "cannot record that the {side} is active, so a later job could overwrite it");
}

/// Creates or removes the record of a source whose writers a user or hook stops, and which therefore
/// has no write block to switch. Clients are waiting, so a failure is only logged.
pub(super) async fn follow_manual_block(
    step: &CutoverTask,
    end: &CutoverEndpoint,
    is_active: bool,
) {
    let is_manual = matches!(
        end.work.stop,
        WriteBlockMethod::ByHand | WriteBlockMethod::Hook(_)
    );
    if step.is_first || !is_manual {
        return;
    }
    let updating = async {
        let blocker = end.connector.guardable()?;
        if is_active {
            write(blocker, &end.work).await
        } else {
            blocker.disarm(&end.work).await
        }
    };
    if let Err(error) = updating.await {
        tracing::warn!(%error, is_active, "cannot record whether the source is the active side");
    }
}

/// Disables the job's write block if it is still enabled. Completion cancels a task that retries this.
pub(super) async fn ensure_open(
    blocker: &dyn WriteBlocker,
    work: &WriteBlockRequest,
    side: Side,
) -> Result<()> {
    let role = match side {
        Side::Source => Role::Source,
        Side::Target => Role::Target,
    };
    match blocker.gates(role).await? {
        WriteBlockListing::Known(blocks)
            if blocks
                .iter()
                .all(|block| block.is_open || block.job != work.job.0) =>
        {
            Ok(())
        }
        _ => blocker.open(work).await,
    }
}

/// Records the target of a CDC job that completes without a cutover, because its users then switch
/// the application by hand.
pub(crate) async fn write_at_completion(ctx: &TaskContext) -> Result<()> {
    let spec = &ctx.job.spec;
    if !spec.loads_live_database() || spec.follow != FollowMode::Live {
        return Ok(());
    }
    let current = ctx.shared.contexts.fetch_current(ctx.lease.job, &ctx.job);
    if Box::pin(current).await?.has_switched {
        return Ok(());
    }
    let work = write_block_request(ctx, ctx.whole_plan().await?.tables.clone(), Side::Target);
    match write(ctx.target()?.guardable()?, &work).await {
        Err(error) if error.class == ErrorClass::Permanent => warn_unrecorded(&work, &error),
        written => written?,
    }
    Ok(())
}
