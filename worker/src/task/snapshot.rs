//! The tasks of a copy from a consistent snapshot: opening and holding the snapshot, counting rows,
//! rechecking and discarding partitions, and detecting later writes. See [`SnapshotTask`].

mod open;

use std::collections::BTreeMap;
use std::time::Duration;

use common::code::Code;
use common::limits;
use common::plan::{PartitionSpec, TablePlan};
use common::schema::{KeyRange, SourceMark};
use common::snapshot::{Counted, Outdated, SnapshotResult, SnapshotTask, SourceActivity};
use common::task::{TaskKind, TaskResult};
use common::throttle::End;
use common::verify::since;
use tokio::time::{Instant, sleep};

use crate::connector::{Error, ReadRequest, Result, Role};
use crate::meter::Wait;
use crate::pace::UnitPace;
use crate::task::examine::range::at_target;
use crate::task::{altered, catalogue, verify};
use crate::unit::TaskContext;

/// Maximum number of small tables counted in one transaction, which holds their locks until it
/// ends.
const COUNTED_TOGETHER: usize = 32;
const SMALL_TABLE_BYTES: u64 = 16 << 20;
/// The first interval at which a source is polled for writes; later ones double.
const WATCH_INTERVAL: Duration = Duration::from_millis(100);

pub async fn run(ctx: &TaskContext, task: SnapshotTask) -> Result<TaskResult> {
    let result = match &task {
        SnapshotTask::Take(request) => open::take(ctx, request).await,
        SnapshotTask::Import(request) => open::import(ctx, request).await,
        SnapshotTask::Hold(_) => return hold(ctx).await,
        SnapshotTask::Count { check_schema } => count(ctx, *check_schema).await,
        SnapshotTask::Recheck { spec, .. } => return recheck(ctx, spec.clone()).await,
        SnapshotTask::Discard { outdated, ranges } => {
            return discard(ctx, &task, outdated, ranges).await;
        }
        SnapshotTask::Probe {
            mark,
            watch_ms,
            schema_as_planned,
        } => {
            let activity = probe(ctx, mark.as_ref(), *watch_ms, *schema_as_planned).await;
            activity.map(SnapshotResult::Probed)
        }
    };
    result.map(TaskResult::Snapshot)
}

/// Keeps the snapshot's sessions alive. Returns only on error.
async fn hold(ctx: &TaskContext) -> Result<TaskResult> {
    let snapshot = ctx.shared.snapshots.of_job(ctx.lease.job)?;
    loop {
        sleep(Duration::from_millis(limits::SNAPSHOT_KEEPALIVE_MS)).await;
        snapshot.keep_alive().await?;
    }
}

async fn count(ctx: &TaskContext, check_schema: bool) -> Result<SnapshotResult> {
    let schema_as_planned = !check_schema || has_planned_schema(ctx).await?;
    let snapshot = ctx.shared.snapshots.of_job(ctx.lease.job)?;
    let mut tables = Vec::new();
    // A task that is released at each throttle pause would start over and might never finish.
    let pace = UnitPace::patient(ctx.shared.paces.of(ctx.lease.job));
    let chunks = ctx.plan()?.tables.chunks(COUNTED_TOGETHER);
    let chunks: Vec<&[TablePlan]> = chunks.flat_map(|chunk| chunk.chunk_by(are_small)).collect();
    for chunk in chunks {
        let whole = |table: &TablePlan| ReadRequest::source(table, Vec::new(), Vec::new());
        let requests: Vec<ReadRequest> = chunk.iter().map(whole).collect();
        let began = Instant::now();
        match ctx
            .meter
            .timed(Wait::Source, snapshot.count(&requests))
            .await
        {
            Ok(counts) => tables.extend(counts),
            Err(error) => return Err(altered::if_any_changed(ctx, error).await),
        }
        pace.pass(&ctx.shared.fresh, began.elapsed(), &[End::Source], (0, 0))
            .await;
    }
    Ok(SnapshotResult::Counted(Counted {
        tables,
        schema_as_planned,
    }))
}

fn are_small(one: &TablePlan, next: &TablePlan) -> bool {
    one.source.bytes_estimate.max(next.source.bytes_estimate) < SMALL_TABLE_BYTES
}

/// Whether the source, now that the snapshot is taken, still has the planned tables and columns and no others.
async fn has_planned_schema(ctx: &TaskContext) -> Result<bool> {
    let (plan, spec) = (ctx.plan()?, &ctx.job.spec);
    let seen = ctx.source()?.inspect(Role::Source, spec).await?;
    Ok(catalogue::replan(ctx, seen).is_ok_and(|(now, _)| {
        since::lost(&since::changed(plan, &BTreeMap::new(), &now), plan, spec).is_empty()
    }))
}

async fn recheck(ctx: &TaskContext, spec: Option<PartitionSpec>) -> Result<TaskResult> {
    let spec = spec.ok_or_else(missing_ranges)?;
    match Box::pin(verify::run(
        ctx,
        spec.table,
        true,
        verify::Part::Ranges(Some(spec)),
    ))
    .await
    {
        Err(error) => Err(altered::if_any_changed(ctx, error).await),
        digested => digested,
    }
}

async fn discard(
    ctx: &TaskContext,
    task: &SnapshotTask,
    outdated: &Outdated,
    ranges: &[KeyRange],
) -> Result<TaskResult> {
    let table = ctx.table(outdated.table)?;
    let rows = match &outdated.key {
        Some(_) if ranges.is_empty() => return Err(missing_ranges()),
        Some(key) => at_target(ctx, &table, key, ranges),
        None => ReadRequest::target(&table),
    };
    let work = ctx.work(
        TaskKind::Snapshot(Box::new(task.clone())),
        Vec::new(),
        Vec::new(),
    )?;
    let target = ctx.target()?;
    let discarding = target
        .writable()?
        .discard_partitions(&work, outdated, &rows);
    ctx.meter.timed(Wait::Target, discarding).await?;
    Ok(TaskResult::Done)
}

fn missing_ranges() -> Error {
    Error::permanent(Code::Internal, "the directive has no key ranges")
}

async fn probe(
    ctx: &TaskContext,
    snapshot: Option<&SourceMark>,
    watch_ms: Option<u64>,
    schema_as_planned: bool,
) -> Result<SourceActivity> {
    let source = ctx.source()?;
    let (mark, since) = (source.mark().await?, Instant::now());
    let is_unchanged = snapshot.is_some() && mark.as_ref() == snapshot;
    if !is_unchanged || !schema_as_planned {
        // Reads use the current definition of a table, not that of the snapshot.
        let tables = source.inspect(Role::Source, &ctx.job.spec).await?.tables;
        altered::refuse_other_columns(ctx, &tables, schema_as_planned)?;
        altered::refuse_retyped(ctx, &tables)?;
    }
    if is_unchanged {
        return Ok(SourceActivity::Unchanged);
    }
    let Some(watch) = watch_ms
        .filter(|_| mark.is_some())
        .map(Duration::from_millis)
    else {
        return Ok(SourceActivity::Unknown);
    };
    while source.mark().await? == mark {
        let Some(left) = watch.checked_sub(since.elapsed()) else {
            return Ok(SourceActivity::Idle);
        };
        sleep(left.min(WATCH_INTERVAL.max(since.elapsed()))).await;
    }
    Ok(SourceActivity::Unknown)
}
