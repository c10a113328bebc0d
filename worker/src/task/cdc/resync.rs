//! The tasks that begin and end the repairs of a resync. Both first take the fences of earlier
//! writers, and then store the checkpoint from which the replay starts.

use std::collections::BTreeSet;

use common::base::error_code::Code;
use common::base::id::TableNo;
use common::cdc::{Checkpoint, Resynced, StartPosition, UnreplicatedTables};
use common::protocol::recovery_task::{RecoveryResult, ResyncTask};
use common::protocol::task::TaskResult;
use connector_base::api::change_stream_and_applier::{WRITE_BASELINE_LANE, format_checkpoint};
use connector_base::{Connector, Error, Result};

use super::apply::target_session::{NO_BASELINE, connect_at_checkpoint, hold_fence, lane_session};
use super::{spool, start_position};
use crate::runtime::progress_meter::WaitOn;
use crate::runtime::work_unit_context::TaskContext;
use crate::task::inspect::lineage;
use crate::task::verify::repair::resync_part;

pub async fn run(ctx: &TaskContext, task: ResyncTask) -> Result<TaskResult> {
    match task {
        ResyncTask::Start {
            apart,
            abandoned_lanes,
        } => {
            fence_lanes(ctx, &abandoned_lanes).await?;
            let (_, current) = ctx
                .shared
                .contexts
                .fetch_current(ctx.lease.job, &ctx.job)
                .await?;
            if let Some(origin) = &current.source_origin {
                Box::pin(lineage::check_source(ctx, origin)).await?;
            }
            let started = Box::pin(start(ctx, &apart)).await?;
            Ok(TaskResult::Recovered(Box::new(started)))
        }
        ResyncTask::Repair(part) => Box::pin(resync_part::run(ctx, part)).await,
        ResyncTask::Seal {
            from,
            snapshots,
            has_unique_indexes,
            abandoned_lanes,
        } => {
            fence_lanes(ctx, &abandoned_lanes).await?;
            let resynced = Resynced {
                snapshots,
                has_unique_indexes,
            };
            seal(ctx, &from, resynced).await.map(|()| TaskResult::Done)
        }
    }
}

async fn fence_lanes(ctx: &TaskContext, lanes: &[u32]) -> Result<()> {
    for lane in lanes {
        lane_session(ctx, *lane).await?.begin().await?;
    }
    Ok(())
}

async fn start(ctx: &TaskContext, apart: &UnreplicatedTables) -> Result<RecoveryResult> {
    let (mut session, stored, previous) = hold_fence(ctx).await?;
    let mut previous = previous.unwrap_or_default();
    if ctx.altered_plan(&previous.altered).await?.tables != ctx.plan()?.tables {
        let what = "CDC altered a table while the resync was starting";
        return Err(Error::transient(Code::SchemaDrift, what));
    }
    previous.apart.merge(apart);
    let suspended: BTreeSet<TableNo> = previous.apart.aside.keys().copied().collect();
    let source = ctx.source()?;
    let mut outdated = changed_tables(ctx, &*source, &suspended).await?;
    let start = start_position::secure(ctx, &*source, &suspended | &outdated).await?;
    // The log covers schema changes only from the new position on.
    outdated.extend(changed_tables(ctx, &*source, &suspended).await?);
    spool::restart_at(ctx, &stored, &start.position).await?;
    let checkpoint = Checkpoint {
        position: start.position,
        committed_at: previous.committed_at,
        counts: previous.counts,
        altered: previous.altered,
        apart: previous.apart,
        // The snapshots in the ledger may be another server's.
        resynced: Some(Box::default()),
        ..Checkpoint::default()
    };
    session
        .commit(&[(0, format_checkpoint(&checkpoint)?)])
        .await?;
    Ok(RecoveryResult::Started {
        identity: start.identity,
        servers: ctx.pins.servers(),
        checkpoint: Box::new(checkpoint),
        outdated,
    })
}

/// Returns the replicated tables that the source has altered or dropped. Fails if it has none of them.
async fn changed_tables(
    ctx: &TaskContext,
    source: &dyn Connector,
    suspended: &BTreeSet<TableNo>,
) -> Result<BTreeSet<TableNo>> {
    let inspecting = source.source_tables(&ctx.job.spec);
    let mut seen = ctx.meter.timed(WaitOn::Source, inspecting).await?;
    let present: BTreeSet<String> = seen.iter().map(|table| table.full_name()).collect();
    let planned = (0u32..).map(TableNo).zip(&ctx.plan()?.tables);
    let (mut replicated, mut dropped) = (BTreeSet::new(), BTreeSet::new());
    for (no, table) in planned.filter(|(no, _)| !suspended.contains(no)) {
        match table.source.full_name() {
            name if present.contains(&name) => replicated.insert(name),
            _ => dropped.insert(no),
        };
    }
    if let Some(no) = dropped.first().filter(|_| ctx.job.spec.has_fixed_tables()) {
        let name = ctx.plan()?.table(*no).source.full_name();
        let what = format!("table {name} no longer exists on the active side");
        return Err(Error::permanent(Code::SchemaDrift, what));
    }
    if replicated.is_empty() && !dropped.is_empty() {
        let what = "the source has none of the job's tables; the resync has changed nothing";
        let mut error = Error::permanent(Code::SourceOther, what);
        error.failure = error
            .failure
            .fix("check the source's address and the account's privileges");
        return Err(error);
    }
    seen.retain(|table| replicated.contains(&table.full_name()));
    Ok(&dropped | &start_position::outdated_among(ctx, seen)?)
}

async fn seal(ctx: &TaskContext, from: &StartPosition, resynced: Resynced) -> Result<()> {
    let (mut session, _, mut checkpoint, plan) = connect_at_checkpoint(ctx, from).await?;
    checkpoint.resynced = Some(Box::new(resynced));
    // No table can be verified against the digest of its copy any more.
    checkpoint.touched = (0..plan.tables.len() as u32).map(TableNo).collect();
    // The repairs must not count as writes by other clients, and have undone any such writes.
    let baseline = (WRITE_BASELINE_LANE, NO_BASELINE.to_owned());
    session
        .commit(&[(0, format_checkpoint(&checkpoint)?), baseline])
        .await
}
