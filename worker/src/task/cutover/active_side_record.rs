//! Records in a database that a job has made it the active side.
//!
//! The record is the job's disabled write block, without triggers and with the list of its tables and rows. It
//! outlives the job, and `preflight::overwrite_after_cutover` reads it. A switch to the other side
//! enables the block again, which ends the record.

use common::base::error_code::ErrorClass;
use common::cutover::{CutoverTask, Side, WriteBlockMethod};
use common::plan::Plan;
use common::plan::preflight_result::CheckScope;
use common::schema::inventory::{Consequence, Inventory, Item, Reason};
use common::spec::job::{FollowMode, JobSpec};
use connector_base::api::write_block::WriteBlockListing;
use connector_base::{Error, Result, Role, WriteBlockRequest, WriteBlocker};

use super::endpoint::{CutoverEndpoint, leaves_to_primary, write_block_request};
use crate::runtime::work_unit_context::TaskContext;

/// The name by which a user accepts that a database gets no record.
const ITEM_NAME: &str = "active-side-record";

/// Turns the active side's write block into the record, and creates one if there is none. Idempotent.
pub(super) async fn write(
    ctx: &TaskContext,
    blocker: &dyn WriteBlocker,
    work: &WriteBlockRequest,
) -> Result<()> {
    let plan = ctx.whole_plan().await?;
    let work = with_active_rows(work.clone(), &plan, &ctx.job.spec);
    match create_if_missing(blocker, &work).await {
        Ok(()) => blocker.drop_triggers(&work).await,
        Err(error) => require_acceptance(ctx, &plan, &work, error),
    }
}

fn with_active_rows(mut work: WriteBlockRequest, plan: &Plan, spec: &JobSpec) -> WriteBlockRequest {
    for table in &plan.tables {
        let (place, rows) = match work.end {
            CheckScope::Source => (table.source.place(), plan.active_source_rows(spec, table)),
            _ => (table.target.place(), plan.active_target_rows(spec, table)),
        };
        work.active_rows.insert(place, rows);
    }
    work
}

/// Creates a disabled write block without triggers, unless the job has a write block.
async fn create_if_missing(blocker: &dyn WriteBlocker, work: &WriteBlockRequest) -> Result<()> {
    if blocker.fencing_token(work).await?.is_some() {
        return Ok(());
    }
    let without_triggers = WriteBlockRequest {
        tables: Vec::new(),
        ..work.clone()
    };
    let created = blocker.arm(&without_triggers, false).await;
    if created
        .as_ref()
        .is_err_and(|error| error.class == ErrorClass::Permanent)
        && let Err(error) = blocker.disarm(work).await
    {
        tracing::warn!(%error, "cannot remove the incomplete record of the active side");
    }
    created
}

/// Fails after `error` has prevented the record, unless the user has accepted that. Jobs of Sterna 0.2
/// ask nothing new.
fn require_acceptance(
    ctx: &TaskContext,
    plan: &Plan,
    work: &WriteBlockRequest,
    error: Error,
) -> Result<()> {
    if error.class != ErrorClass::Permanent {
        return Err(error);
    }
    let note = format!(
        "cannot record that the {} is active, so a later job could overwrite it: {}",
        work.end.word(),
        error.failure.what
    );
    tracing::warn!("{note}");
    let item = Item::omitted(
        "record",
        ITEM_NAME,
        Reason::Rejected,
        Consequence::Protection,
    );
    let mut inventory = Inventory::default();
    inventory.extend([item
        .with_note(note)
        .implied_if(!plan.strategy.gates_every_harm)]);
    inventory
        .require_acceptance(&ctx.job.spec)
        .map_err(|failure| {
            Error::refused(failure.fix_and_resume("or grant the account the missing privilege"))
        })
}

fn is_manual(stop: &WriteBlockMethod) -> bool {
    matches!(stop, WriteBlockMethod::ByHand | WriteBlockMethod::Hook(_))
}

/// Before a failback blocks any write, tests that [`follow_manual_block`] can create the source's record.
pub(super) async fn test_creation(ctx: &TaskContext, end: &CutoverEndpoint) -> Result<()> {
    let is_tested = end.side == Side::Source && is_manual(&ctx.job.spec.cutover.stop);
    if !is_tested || leaves_to_primary(ctx, end.side) {
        return Ok(());
    }
    let blocker = end.connector.write_blocker()?;
    match create_if_missing(blocker, &end.work).await {
        Ok(()) => blocker.disarm(&end.work).await,
        Err(error) => require_acceptance(ctx, ctx.plan()?, &end.work, error),
    }
}

/// Creates or removes the record of a source whose writers a user or hook stops, and which therefore
/// has no write block to switch. Clients are waiting, so a failure is left to [`write`], which follows.
pub(super) async fn follow_manual_block(
    step: &CutoverTask,
    end: &CutoverEndpoint,
    is_active: bool,
) {
    if step.is_first || !is_manual(&end.work.stop) {
        return;
    }
    let updating = async {
        let blocker = end.connector.write_blocker()?;
        if is_active {
            create_if_missing(blocker, &end.work).await?;
            blocker.drop_triggers(&end.work).await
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
    let (plan, target) = (ctx.whole_plan().await?, ctx.target()?);
    let work = write_block_request(ctx, plan.tables.clone(), Side::Target);
    let (work, blocker) = (with_active_rows(work, &plan, spec), target.write_blocker()?);
    // The job has no triggers that could remain, so every error only concerns the record.
    let written = match create_if_missing(blocker, &work).await {
        Ok(()) => blocker.drop_triggers(&work).await,
        failed => failed,
    };
    written.or_else(|error| require_acceptance(ctx, &plan, &work, error))
}
