//! Reads one table, or a part of it, at the target or again at the source, and says its digest. The state
//! compares it with what was read while copying.

use std::sync::Arc;

use common::digest::Digest;
use common::engine::archive::PARTITIONS;
use common::fault::Fault;
use common::id::{PartitionNo, TableNo};
use common::plan::{PartitionSpec, TablePlan};
use common::schema::{KeyBound, KeyRange};
use common::task::{self, TaskResult};
use common::throttle::End;
use tokio::time::Instant;

use crate::connector::{ReadRequest, Result, Room};
use crate::faults;
use crate::meter::Wait;
use crate::metrics::Side;
use crate::task::examine::range::at_target;
use crate::task::fingerprint::Fingerprint;
use crate::task::shaped;
use crate::unit::TaskContext;

/// What is read of the table.
pub enum Part {
    /// These ranges of it, or all.
    Ranges(Option<PartitionSpec>),
    /// What some partitions have written: at an archive, whose rows have no order.
    Written(task::Part),
}

pub async fn run(
    ctx: &TaskContext,
    table: TableNo,
    at_source: bool,
    part: Part,
) -> Result<TaskResult> {
    let table = ctx.table(table)?;
    let number = |no: PartitionNo| Some(KeyBound(vec![no.0.to_string()]));
    let (columns, ranges) = match part {
        Part::Ranges(Some(spec)) => (spec.columns, spec.ranges),
        Part::Ranges(None) => (Vec::new(), Vec::new()),
        Part::Written(part) => {
            let (from, until) = (number(part.first), number(part.end));
            (vec![PARTITIONS.to_owned()], vec![KeyRange { from, until }])
        }
    };
    let digest = digest_of(ctx, &table, at_source, columns, ranges).await;
    let digest = digest.map_err(|error| if at_source { error } else { error.of_target() })?;
    Ok(TaskResult::Digested(digest))
}

/// The digest of the rows in ranges of the source's key columns; no range = all rows.
async fn digest_of(
    ctx: &TaskContext,
    table: &TablePlan,
    at_source: bool,
    columns: Vec<String>,
    ranges: Vec<KeyRange>,
) -> Result<Digest> {
    let mut fingerprint = Fingerprint::new(table);
    let wait = if at_source {
        Wait::Source
    } else {
        Wait::Target
    };
    let room = Room::for_rows_of(&table.source);
    let mut reader = if at_source {
        let transform = shaped::transform(ctx, table)?;
        let source = ctx.source()?;
        let mut request = ReadRequest::source(table, columns, ranges);
        request.binary = table.binary;
        request.portion = ctx.pace.portion.clone();
        request.room = room.clone();
        // How many are left out was told when they were copied.
        let pace = Arc::clone(&ctx.pace);
        let left_out = move |(rows, bytes)| pace.left_out(rows, bytes);
        let opening = shaped::read(&*source, request, transform, left_out);
        ctx.meter.timed(wait, opening).await?
    } else {
        let target = ctx.target()?;
        let mut request = at_target(ctx, table, &columns, &ranges);
        request.binary = table.binary;
        request.portion = ctx.pace.portion.clone();
        request.room = room.clone();
        let opening = target.read(request);
        ctx.meter.timed(wait, opening).await?
    };
    let end = if at_source { End::Source } else { End::Target };
    let mut since = Instant::now();
    while let Some(batch) = ctx.meter.timed(wait, reader.next()).await? {
        let (rows, bytes) = (batch.rows() as u64, batch.bytes() as u64);
        (fingerprint, _) = fingerprint.add(batch).await?;
        let worked = ctx.pace.portion.worked(since.elapsed());
        ctx.pass(worked, &[end], (rows, bytes)).await;
        since = Instant::now();
        ctx.meter.add_rows(rows, bytes);
        ctx.shared.metrics.add_rows(Side::Read, rows, bytes);
        faults::point(Fault::VerifyMidway).await?;
    }
    Ok(fingerprint.finish().digest)
}
