//! Rewrites copied partitions so that they match the job's new snapshot. Their rows are the job's own
//! copy, so they are neither saved nor subject to the deletion limit.

use common::plan::PartitionSpec;
use common::protocol::task::TaskResult;
use common::verify::TableRange;
use connector_base::Result;

use super::resync_part::{compare_in_snapshot, stale_rows};
use super::rewrite::{self, Selection};
use super::row_writer::RepairWriter;
use super::{ensure_deletable, find_table_number, lost_partitions};
use crate::runtime::work_unit_context::TaskContext;
use crate::task::verify::range_hashing::RangeReader;

/// `spec` is described at `Job::rewritten_range`.
pub async fn run(ctx: &TaskContext, lane: u32, mut spec: TableRange) -> Result<TaskResult> {
    let no = find_table_number(ctx, &spec.table)?;
    for lost in Box::pin(lost_partitions::find(ctx, no, lane)).await? {
        spec.ranges.retain(|range| !lost.ranges.contains(range));
        if spec.ranges.is_empty() {
            return Ok(TaskResult::Done);
        }
    }
    let at_target = if spec.keys.is_empty() {
        Vec::new()
    } else {
        spec.ranges.clone()
    };
    let mut range = RangeReader::new(ctx, ctx.table(no)?, spec.keys, at_target, None)?;
    // The snapshot has stored a protected table, and serves it only by whole partitions.
    let (_, current) = ctx
        .shared
        .contexts
        .fetch_current(ctx.lease.job, &ctx.job)
        .await?;
    let is_own = |it: &&PartitionSpec| {
        it.table == no && it.ranges.iter().all(|one| spec.ranges.contains(one))
    };
    let stored = current.protected_partitions.iter().filter(is_own);
    range.snapshot_parts = stored
        .map(|it| (it.columns.clone(), it.ranges.clone()))
        .collect();
    if range.snapshot_parts.is_empty() {
        range.snapshot_parts.push((spec.columns, spec.ranges));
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
    Ok(TaskResult::Done)
}
