//! Reads a table, or a part of it, from the target or again from the source, and returns its
//! digest. The leader compares the result with the digest computed during the copy.

use std::sync::Arc;

use common::base::id::{PartitionNo, TableNo};
use common::engine::archive::PARTITION_INDEX_KEY;
use common::plan::{PartitionSpec, TablePlan};
use common::protocol::task::{self, TargetRangeScan, TaskResult};
use common::row::digest::Digest;
use common::schema::RangeKey;
use common::schema::{KeyBound, KeyRange, KeySample, TableSchema};
use common::throttle::MonitoredSide;
use connector_base::{Error, MemoryReservation, ReadRequest, Result};

use super::range_hashing::target_read_request;
use super::table_split::limit_bounds;
use super::throttled_range_reader::RangeScan;
use crate::runtime::progress_meter::WaitOn;
use crate::runtime::work_unit_context::TaskContext;
use crate::task::copy::row_digest::DigestBuilder;
use crate::task::copy::{read_ahead, transforming_reader};
use crate::task::row_scope;

/// The part of a table whose digest is computed.
pub(crate) enum DigestScope {
    /// The given key ranges, or the whole table for `None`.
    Ranges(Option<PartitionSpec>),
    /// The rows written by a range of partitions. Used for archives, whose rows are unordered.
    Partitions(task::PartitionRun),
    /// Key ranges sampled from the target, with the table's expected row count.
    TargetRanges(TargetRangeScan, u64),
}

impl DigestScope {
    /// Selects the scope from the parameters of a verification task.
    pub(crate) fn new(
        written: Option<task::PartitionRun>,
        scan: Option<Box<TargetRangeScan>>,
        spec: Option<Box<PartitionSpec>>,
        rows: u64,
    ) -> DigestScope {
        match (written, scan) {
            (Some(part), _) => DigestScope::Partitions(part),
            (None, Some(scan)) => DigestScope::TargetRanges(*scan, rows),
            (None, None) => DigestScope::Ranges(spec.map(|spec| *spec)),
        }
    }
}

pub(crate) async fn run(
    ctx: &TaskContext,
    table: TableNo,
    at_source: bool,
    part: DigestScope,
) -> Result<TaskResult> {
    let table = ctx.table(table)?;
    let in_ranges = |key: RangeKey, ranges: Vec<KeyRange>| {
        if at_source {
            ReadRequest::source(&table, key, ranges)
        } else {
            target_read_request(ctx, &table, &key, &ranges)
        }
    };
    let request = match part {
        DigestScope::Ranges(Some(spec)) => in_ranges(spec.key, spec.ranges),
        DigestScope::Ranges(None) => in_ranges(RangeKey::default(), Vec::new()),
        DigestScope::Partitions(part) => {
            let number = |no: PartitionNo| Some(KeyBound(vec![no.0.to_string()]));
            let (from, until) = (number(part.first), number(part.end));
            in_ranges(
                RangeKey::values(vec![PARTITION_INDEX_KEY.to_owned()]),
                vec![KeyRange { from, until }],
            )
        }
        DigestScope::TargetRanges(TargetRangeScan::Wanted(parts), rows) => {
            let found = sample_target_bounds(ctx, &table, rows, parts)
                .await
                .map_err(Error::of_target)?;
            if !found.bounds.is_empty() {
                return Ok(TaskResult::Cut(found));
            }
            ReadRequest::target(&table)
        }
        DigestScope::TargetRanges(TargetRangeScan::Range { key, range }, _) => ReadRequest {
            key,
            ranges: vec![range],
            ..ReadRequest::target(&table)
        },
    };
    let scope = row_scope::table_scope(ctx, &table)?;
    let request = request.matching(if at_source {
        row_scope::source_condition(ctx, &scope)
    } else {
        row_scope::target_condition(&scope)
    });
    let digest = compute_digest(ctx, &table, at_source, request).await;
    let (digest, nulls) =
        digest.map_err(|error| if at_source { error } else { error.of_target() })?;
    if at_source || nulls.rows == 0 || !ctx.plan()?.strategy.checks_columns {
        return Ok(TaskResult::Digested(digest));
    }
    Ok(TaskResult::Digested(digest).with_findings(|findings| findings.target_nulls = Some(nulls)))
}

/// Samples bounds that split the target table into about `parts` ranges.
async fn sample_target_bounds(
    ctx: &TaskContext,
    table: &TablePlan,
    rows: u64,
    parts: u32,
) -> Result<KeySample> {
    let schema = TableSchema {
        rows_estimate: rows,
        ..table.target.clone()
    };
    let target = ctx.target()?;
    let mut found = ctx
        .meter
        .timed(
            WaitOn::Target,
            target.queries().sample_target(schema, parts),
        )
        .await?;
    limit_bounds(&mut found);
    Ok(found)
}

/// Reads the rows of `request` and returns their digest and that of their NULL counts.
async fn compute_digest(
    ctx: &TaskContext,
    table: &TablePlan,
    at_source: bool,
    mut request: ReadRequest,
) -> Result<(Digest, Digest)> {
    let mut nulls = Vec::new();
    let mut fingerprint = DigestBuilder::new(ctx.plan()?, table);
    request.binary = table.binary;
    request.portion = read_ahead::batch_size(ctx);
    request.room = MemoryReservation::for_rows_of(&table.source);
    let mut scan = if at_source {
        let transform = transforming_reader::compile_transform(ctx, table)?;
        // Filtered rows were already counted in the metrics during the copy.
        let unit_throttle = Arc::clone(&ctx.throttle);
        let left_out = move |(rows, bytes)| unit_throttle.record_filtered(rows, bytes);
        let opening = transforming_reader::read_for_copy(ctx, request, transform, left_out)?;
        RangeScan::open(ctx, MonitoredSide::Source, None, Box::pin(opening)).await?
    } else {
        let target = ctx.target()?;
        let opening = target.read_back(request);
        RangeScan::open(ctx, MonitoredSide::Target, None, opening).await?
    };
    let filter = row_scope::table_scope(ctx, table)?
        .target
        .filter(table)
        .filter(|_| !at_source);
    while let Some(mut batch) = scan.next_batch().await? {
        let (rows, bytes) = (batch.rows() as u64, batch.bytes() as u64);
        if let Some(filter) = &filter {
            batch = filter.own_rows(&batch);
        }
        batch.count_nulls(&mut nulls);
        (fingerprint, _) = fingerprint.add(batch).await?;
        scan.throttle(rows, bytes).await;
        ctx.meter.add_rows(rows, bytes);
        scan.record(rows, bytes).await?;
    }
    Ok((
        fingerprint.finish().digest,
        table.target_null_digest(&nulls),
    ))
}
