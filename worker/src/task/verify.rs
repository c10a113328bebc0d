//! Reads a table, or a part of it, from the target or again from the source, and returns its
//! digest. The leader compares the result with the digest computed during the copy.

use std::sync::Arc;

use common::digest::Digest;
use common::engine::archive::PARTITIONS;
use common::id::{PartitionNo, TableNo};
use common::limits;
use common::plan::{PartitionSpec, TablePlan};
use common::schema::{KeyBound, KeyRange, KeySample, TableSchema};
use common::task::{self, TargetCut, TaskResult};
use common::throttle::End;

use crate::connector::{Error, ReadRequest, Result, Room};
use crate::meter::Wait;
use crate::task::examine::range::at_target;
use crate::task::fingerprint::Fingerprint;
use crate::task::scan::RangeScan;
use crate::task::shaped;
use crate::unit::TaskContext;

/// The part of a table whose digest is computed.
pub enum Part {
    /// The given key ranges, or the whole table for `None`.
    Ranges(Option<PartitionSpec>),
    /// The rows written by a range of partitions. Used for archives, whose rows are unordered.
    Written(task::Part),
    /// Key ranges sampled from the target, with the table's expected row count.
    Cut(TargetCut, u64),
}

pub async fn run(
    ctx: &TaskContext,
    table: TableNo,
    at_source: bool,
    part: Part,
) -> Result<TaskResult> {
    let table = ctx.table(table)?;
    let in_ranges = |columns: Vec<String>, ranges: Vec<KeyRange>| {
        if at_source {
            ReadRequest::source(&table, columns, ranges)
        } else {
            at_target(ctx, &table, &columns, &ranges)
        }
    };
    let request = match part {
        Part::Ranges(Some(spec)) => in_ranges(spec.columns, spec.ranges),
        Part::Ranges(None) => in_ranges(Vec::new(), Vec::new()),
        Part::Written(part) => {
            let number = |no: PartitionNo| Some(KeyBound(vec![no.0.to_string()]));
            let (from, until) = (number(part.first), number(part.end));
            in_ranges(vec![PARTITIONS.to_owned()], vec![KeyRange { from, until }])
        }
        Part::Cut(TargetCut::Wanted(parts), rows) => {
            let found = cut(ctx, &table, rows, parts)
                .await
                .map_err(Error::of_target)?;
            if !found.bounds.is_empty() {
                return Ok(TaskResult::Cut(found));
            }
            ReadRequest::target(&table)
        }
        Part::Cut(TargetCut::Range { columns, range }, _) => ReadRequest {
            key: columns,
            ranges: vec![range],
            ..ReadRequest::target(&table)
        },
    };
    let digest = digest_of(ctx, &table, at_source, request).await;
    let digest = digest.map_err(|error| if at_source { error } else { error.of_target() })?;
    Ok(TaskResult::Digested(digest))
}

/// Samples bounds that split the target table into about `parts` ranges. Their number and size are
/// limited, because they are stored in the Raft log.
async fn cut(ctx: &TaskContext, table: &TablePlan, rows: u64, parts: u32) -> Result<KeySample> {
    let made = TableSchema {
        rows_estimate: rows,
        ..table.target.clone()
    };
    let target = ctx.target()?;
    let mut found = ctx
        .meter
        .timed(Wait::Target, target.sample_target(made, parts))
        .await?;
    while found.bounds.len() >= limits::VERIFY_PARTS_MAX as usize
        || found.bounds.bytes() > limits::VERIFY_BOUNDS_BYTES_MAX
    {
        found.bounds.halve();
    }
    Ok(found)
}

/// Reads the rows of `request` and returns their digest.
async fn digest_of(
    ctx: &TaskContext,
    table: &TablePlan,
    at_source: bool,
    mut request: ReadRequest,
) -> Result<Digest> {
    let mut fingerprint = Fingerprint::new(table);
    request.binary = table.binary;
    request.portion = ctx.pace.portion.clone();
    request.room = Room::for_rows_of(&table.source);
    let mut scan = if at_source {
        let transform = shaped::transform(ctx, table)?;
        // Filtered rows were already counted in the metrics during the copy.
        let pace = Arc::clone(&ctx.pace);
        let left_out = move |(rows, bytes)| pace.left_out(rows, bytes);
        let opening = shaped::read_for_copy(ctx, request, transform, left_out)?;
        RangeScan::open(ctx, End::Source, None, Box::pin(opening)).await?
    } else {
        let target = ctx.target()?;
        let opening = target.read(request);
        RangeScan::open(ctx, End::Target, None, opening).await?
    };
    while let Some(batch) = scan.next_batch().await? {
        let (rows, bytes) = (batch.rows() as u64, batch.bytes() as u64);
        (fingerprint, _) = fingerprint.add(batch).await?;
        scan.throttle(rows, bytes).await;
        ctx.meter.add_rows(rows, bytes);
        scan.record(rows, bytes).await?;
    }
    Ok(fingerprint.finish().digest)
}
