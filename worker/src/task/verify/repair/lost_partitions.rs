//! Keeps a rewrite away from partitions whose commit was decided but lost, which happens on a target
//! without durable prepared transactions. They are copied again, so their rows must stay absent.
//!
//! Only the ledger shows the loss, and only a partition's recheck knows its ranges. The recheck
//! therefore stores them in the checkpoint table for the rewrite.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use common::base::error_code::Code;
use common::base::id::{PartitionNo, TableNo};
use common::plan::PartitionSpec;
use connector_base::{Error, Result};

use crate::runtime::work_unit_context::TaskContext;
use crate::task::cdc::lane_session;

/// The lanes that hold lists of partitions. A job in snapshot mode stores nothing else in them.
const LANES: Range<u32> = 0x1000..0xf000;

/// Stores the partition's ranges unless the ledger has it.
pub async fn record_if_lost(ctx: &TaskContext, spec: &PartitionSpec) -> Result<()> {
    if !may_lose_commits(ctx)? || read_ledger(ctx).await?.contains(&spec.partition) {
        return Ok(());
    }
    let lane = LANES.start + spec.partition.0 % (LANES.end - LANES.start);
    let mut session = lane_session(ctx, lane).await?;
    let mut specs = parse(&session.begin().await?.lanes, lane, lane + 1)?;
    specs.retain(|it| it.partition != spec.partition);
    specs.push(spec.clone());
    let text = serde_json::to_string(&specs).map_err(|error| invalid_list(&error))?;
    session.commit(&[(lane, text)]).await
}

/// Returns the stored partitions of `table` that the ledger still lacks. May take the fence of `lane`.
pub async fn find(ctx: &TaskContext, table: TableNo, lane: u32) -> Result<Vec<PartitionSpec>> {
    if !may_lose_commits(ctx)? {
        return Ok(Vec::new());
    }
    let stored = lane_session(ctx, lane).await?.begin().await?;
    let mut specs = parse(&stored.lanes, LANES.start, LANES.end)?;
    let ledger = read_ledger(ctx).await?;
    specs.retain(|it| it.table == table && !ledger.contains(&it.partition));
    Ok(specs)
}

fn may_lose_commits(ctx: &TaskContext) -> Result<bool> {
    let plan = ctx.plan()?;
    Ok(plan.snapshot && !plan.target.durable_prepare && plan.target.archive.is_none())
}

async fn read_ledger(ctx: &TaskContext) -> Result<BTreeSet<PartitionNo>> {
    let target = ctx.target()?;
    let records = target.writable()?.job_records(&ctx.job.uid).await?;
    Ok(records.ledger.iter().map(|row| row.partition).collect())
}

fn parse(lanes: &BTreeMap<u32, String>, first: u32, end: u32) -> Result<Vec<PartitionSpec>> {
    let mut specs = Vec::new();
    for (_, text) in lanes.range(first..end) {
        let list = serde_json::from_str::<Vec<PartitionSpec>>(text);
        specs.extend(list.map_err(|error| invalid_list(&error))?);
    }
    Ok(specs)
}

fn invalid_list(error: &serde_json::Error) -> Error {
    let what = format!("invalid list of lost partitions: {error}");
    Error::permanent(Code::Internal, what)
}
