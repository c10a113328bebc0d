//! Rewrites copied partitions so that they match the job's new snapshot. Their rows are the job's own
//! copy, so they are neither saved nor subject to the deletion limit.

use std::sync::{Arc, PoisonError};

use common::base::id::TableNo;
use common::plan::PartitionSpec;
use common::protocol::task::TaskResult;
use common::schema::RangeKey;
use common::verify::TableRange;
use connector_base::Result;

use super::resync_part::{compare_in_snapshot, stale_rows};
use super::rewrite::{self, Selection};
use super::row_writer::RepairWriter;
use super::{ensure_deletable, find_table_number};
use crate::runtime::work_unit_context::TaskContext;
use crate::task::cdc::lane_session;
use crate::task::inspect::schema_drift;
use crate::task::verify::range_hashing::{RangeReader, TargetHashing};

/// CDC and its spool have the lanes before this one.
const FIRST_LANE: u32 = 2;

/// `spec` is `None` if the table was suspended.
pub(super) async fn run(
    ctx: &TaskContext,
    head: u32,
    spec: Option<Box<TableRange>>,
) -> Result<TaskResult> {
    let lane = FIRST_LANE + head;
    let Some(spec) = spec else {
        lane_session(ctx, lane).await?.begin().await?;
        return Ok(TaskResult::Done);
    };
    let no = find_table_number(ctx, &spec.table)?;
    match Box::pin(rewrite_ranges(ctx, no, lane, *spec)).await {
        Err(error) => Err(Box::pin(schema_drift::explain_reread_error(ctx, no, error)).await),
        done => done,
    }
}

async fn rewrite_ranges(
    ctx: &TaskContext,
    no: TableNo,
    lane: u32,
    spec: TableRange,
) -> Result<TaskResult> {
    let at_target = if spec.target_key.is_empty() {
        Vec::new()
    } else {
        spec.ranges.clone()
    };
    let key = RangeKey::values(spec.target_key);
    let mut range = RangeReader::new(ctx, ctx.table(no)?, key, at_target, None)?;
    // The snapshot has stored a protected table, and serves it only by whole partitions.
    let current = ctx
        .shared
        .contexts
        .fetch_current(ctx.lease.job, &ctx.job)
        .await?;
    let is_own = |partition: &&PartitionSpec| {
        partition.table == no && partition.ranges.iter().all(|one| spec.ranges.contains(one))
    };
    let stored = current.protected_partitions.iter().filter(is_own);
    range.snapshot_parts = stored
        .map(|partition| (partition.key.clone(), partition.ranges.clone()))
        .collect();
    if range.table.has_incomparable_column() {
        range.target_hashing = TargetHashing::Distrusted;
    }
    if !ctx
        .plan()?
        .source
        .engine
        .dialect()
        .marks(&range.table.source)
    {
        // No snapshot covers the table, so the digests of its recheck may be outdated.
        range.source_digests = Some(Arc::default());
        range.snapshot_parts = spec
            .ranges
            .iter()
            .map(|one| (spec.key.clone(), vec![one.clone()]))
            .collect();
    }
    if range.snapshot_parts.is_empty() {
        range.snapshot_parts.push((spec.key, spec.ranges));
    }
    let mut writer = RepairWriter::new(&range, lane);
    writer.fence().await?;
    let (_, found, source_rows) = Box::pin(compare_in_snapshot(&range)).await?;
    let mismatches = stale_rows(&range, &found, &Selection::default()).await?;
    ensure_deletable(&range, &mismatches.counts)?;
    Box::pin(rewrite::run(
        &mut range,
        writer,
        &mismatches,
        source_rows,
        false,
    ))
    .await?;
    Ok(range
        .source_digests
        .as_ref()
        .map_or(TaskResult::Done, |digests| {
            let digests = digests.lock().unwrap_or_else(PoisonError::into_inner);
            TaskResult::Rewritten(digests.clone())
        }))
}
