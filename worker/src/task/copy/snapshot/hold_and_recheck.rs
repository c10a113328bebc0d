//! The tasks of a copy from a consistent snapshot: opening and holding the snapshot, counting rows,
//! rechecking and discarding partitions, and detecting later writes. See [`SnapshotTask`].

use std::collections::BTreeMap;
use std::time::Duration;

use common::base::error_code::Code;
use common::base::id::TableNo;
use common::base::limits;
use common::plan::{PartitionSpec, TablePlan};
use common::protocol::snapshot_task::{
    OutdatedPartitions, SnapshotResult, SnapshotRowCounts, SnapshotTask, SourceActivity,
};
use common::protocol::task::{TaskKind, TaskResult};
use common::schema::RangeKey;
use common::schema::{KeyRange, WriteCounters};
use common::throttle::MonitoredSide;
use common::verify::schema_drift_and_failures;
use connector_base::{Error, ReadRequest, Result, Role};
use tokio::time::{Instant, sleep};

use super::{open, uncovered_tables};
use crate::runtime::progress_meter::WaitOn;
use crate::runtime::work_unit_context::TaskContext;
use crate::task::inspect::backup_base::require_constraints;
use crate::task::inspect::schema_drift;
use crate::task::row_scope;
use crate::task::verify::range_hashing::target_read_request;
use crate::task::verify::{null_counts, schema_check, table_digest};
use crate::throttle::rate_limiter::UnitThrottle;

/// Maximum number of small tables counted in one transaction, which holds their locks until it
/// ends.
const TABLES_PER_COUNT_MAX: usize = 32;
const SMALL_TABLE_BYTES: u64 = 16 << 20;
/// The first interval at which a source is polled for writes; later ones double.
const WATCH_INTERVAL: Duration = Duration::from_millis(100);

pub(crate) async fn run(ctx: &TaskContext, task: SnapshotTask) -> Result<TaskResult> {
    let result = match &task {
        SnapshotTask::Take(request) => return open::take(ctx, request).await,
        SnapshotTask::Import(request) => return open::import(ctx, request).await,
        SnapshotTask::Hold(_) => return hold(ctx).await,
        SnapshotTask::Count { check_schema } => return Box::pin(count(ctx, *check_schema)).await,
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
            if matches!(activity, Ok(SourceActivity::Unknown)) {
                let names = Box::pin(uncovered_tables::confirm(ctx)).await?;
                if !names.is_empty() {
                    return Ok(TaskResult::Noted(names));
                }
            }
            activity.map(SnapshotResult::Probed)
        }
    };
    result.map(TaskResult::Snapshot)
}

/// Keeps the snapshot's sessions alive. Returns only on error.
async fn hold(ctx: &TaskContext) -> Result<TaskResult> {
    let snapshot = ctx.shared.snapshots.for_job(ctx.lease.job)?;
    loop {
        sleep(Duration::from_millis(limits::SNAPSHOT_KEEPALIVE_MS)).await;
        snapshot.keep_alive().await?;
    }
}

async fn count(ctx: &TaskContext, check_schema: bool) -> Result<TaskResult> {
    let schema_as_planned = !check_schema || has_planned_schema(ctx).await?;
    let snapshot = ctx.shared.snapshots.for_job(ctx.lease.job)?;
    let mut tables = Vec::new();
    // A task that is released at each throttle pause would start over and might never finish.
    let unit_throttle =
        UnitThrottle::without_pause_limit(ctx.shared.throttles.for_job(ctx.lease.job));
    let plan = ctx.plan()?;
    let chunks = plan.tables.chunks(TABLES_PER_COUNT_MAX);
    let chunks: Vec<&[TablePlan]> = chunks.flat_map(|chunk| chunk.chunk_by(are_small)).collect();
    for chunk in chunks {
        let full_scan = |table: &TablePlan| null_counts::count_request(plan, table);
        let requests: Vec<ReadRequest> = chunk.iter().map(full_scan).collect();
        let started = Instant::now();
        match ctx
            .meter
            .timed(
                WaitOn::Source,
                null_counts::count_in_snapshot(&*snapshot, requests),
            )
            .await
        {
            Ok(counts) => tables.extend(counts),
            Err(error) => return Err(schema_drift::explain_snapshot_error(ctx, error).await),
        }
        unit_throttle
            .wait(
                &ctx.shared.lease_validity,
                started.elapsed(),
                &[MonitoredSide::Source],
                (0, 0),
            )
            .await;
    }
    let (tables, nulls): (Vec<_>, Vec<_>) = tables.into_iter().unzip();
    let nulls = BTreeMap::from_iter((0u32..).map(TableNo).zip(nulls));
    let counted = SnapshotResult::Counted(SnapshotRowCounts {
        tables,
        schema_as_planned,
    });
    Ok(null_counts::attach(
        plan,
        TaskResult::Snapshot(counted),
        &nulls,
    ))
}

fn are_small(one: &TablePlan, next: &TablePlan) -> bool {
    one.source.bytes_estimate.max(next.source.bytes_estimate) < SMALL_TABLE_BYTES
}

/// Whether the source, now that the snapshot is taken, still has the planned tables and columns and no others.
async fn has_planned_schema(ctx: &TaskContext) -> Result<bool> {
    let (plan, spec) = (ctx.plan()?, &ctx.job.spec);
    let seen = ctx.source()?.inspect(Role::Source, spec).await?;
    if schema_drift::is_as_planned(ctx, &seen)? {
        return Ok(true);
    }
    if spec.target.is_archive() && spec.moves_rows() {
        require_constraints(plan.source.engine, &plan.tables, &seen.tables)?;
    }
    Ok(schema_check::replan(ctx, seen).is_ok_and(|(now, _)| {
        schema_drift_and_failures::changes_affecting_data(
            &schema_drift_and_failures::source_schema_changes(plan, &BTreeMap::new(), &now),
            plan,
            spec,
        )
        .is_empty()
    }))
}

async fn recheck(ctx: &TaskContext, spec: Option<PartitionSpec>) -> Result<TaskResult> {
    let spec = spec.ok_or_else(missing_ranges)?;
    let table = spec.table;
    match Box::pin(table_digest::run(
        ctx,
        table,
        true,
        table_digest::DigestScope::Ranges(Some(spec)),
    ))
    .await
    {
        Err(error) => Err(Box::pin(schema_drift::explain_reread_error(ctx, table, error)).await),
        digested => digested,
    }
}

async fn discard(
    ctx: &TaskContext,
    task: &SnapshotTask,
    outdated: &OutdatedPartitions,
    ranges: &[KeyRange],
) -> Result<TaskResult> {
    let table = ctx.table(outdated.table)?;
    let rows = match &outdated.key {
        Some(_) if ranges.is_empty() => return Err(missing_ranges()),
        Some(key) => target_read_request(ctx, &table, &RangeKey::values(key.clone()), ranges),
        None => ReadRequest::target(&table),
    };
    row_scope::ensure_discardable(ctx, &table).await?;
    let scope = row_scope::table_scope(ctx, &table)?;
    let rows = rows.matching(row_scope::target_condition(&scope));
    let work = ctx.ddl_request(
        TaskKind::Snapshot(Box::new(task.clone())),
        Vec::new(),
        Vec::new(),
    )?;
    let target = ctx.target()?;
    let discarding = target
        .writable()?
        .discard_partitions(&work, outdated, &rows);
    ctx.meter.timed(WaitOn::Target, discarding).await?;
    Ok(TaskResult::Done)
}

fn missing_ranges() -> Error {
    Error::permanent(Code::Internal, "the directive has no key ranges")
}

async fn probe(
    ctx: &TaskContext,
    snapshot: Option<&WriteCounters>,
    watch_ms: Option<u64>,
    schema_as_planned: bool,
) -> Result<SourceActivity> {
    let source = ctx.source()?;
    let (marker, since) = (source.write_counters().await?, Instant::now());
    let is_unchanged = snapshot.is_some() && marker.as_ref() == snapshot;
    if !is_unchanged || !schema_as_planned {
        // Each read has checked the identity of its columns, but not their types.
        let tables = source.inspect(Role::Source, &ctx.job.spec).await?.tables;
        if !schema_as_planned {
            schema_drift::ensure_same_columns(ctx, &tables)?;
        }
        schema_drift::ensure_same_types(ctx, &tables)?;
    }
    if is_unchanged {
        return Ok(SourceActivity::Unchanged);
    }
    let Some(watch) = watch_ms
        .filter(|_| marker.is_some())
        .map(Duration::from_millis)
    else {
        return Ok(SourceActivity::Unknown);
    };
    while source.write_counters().await? == marker {
        let Some(left) = watch.checked_sub(since.elapsed()) else {
            return Ok(SourceActivity::Idle);
        };
        sleep(left.min(WATCH_INTERVAL.max(since.elapsed()))).await;
    }
    Ok(SourceActivity::Unknown)
}
