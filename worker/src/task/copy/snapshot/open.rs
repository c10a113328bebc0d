//! Opens a job's snapshot on this worker.
//!
//! Sessions that the server cannot synchronize share one point if the source's change marker is the same before and
//! after they begin. A commit becomes visible slightly after it moves the marker, so the marker must also have had that
//! value some time earlier.

use std::collections::BTreeSet;
use std::time::Duration;

use common::protocol::snapshot_task::{OpenSnapshotRequest, OpenedSnapshot, SnapshotResult};
use common::protocol::task::TaskResult;
use common::schema::{TableSchema, WriteCounters};
use connector_base::api::snapshot::{Snapshot, SnapshotRequest};
use connector_base::{Connector, Result};
use tokio::time::sleep;

use super::{protected_tables, uncovered_tables};
use crate::runtime::progress_meter::WaitOn;
use crate::runtime::work_unit_context::TaskContext;
use crate::task::inspect::schema_drift;

/// Attempts to open several sessions while nothing is committed, and the pause after each.
const ATTEMPTS: u32 = 4;
const PAUSE: Duration = Duration::from_millis(100);

type SnapshotWithMarker = (Box<dyn Snapshot>, Option<WriteCounters>);

pub(super) async fn take(ctx: &TaskContext, options: &OpenSnapshotRequest) -> Result<TaskResult> {
    ctx.shared.lock_yields.take_snapshot_yield(ctx.lease.job);
    let taking = Box::pin(async {
        let baseline = uncovered_tables::read_baseline(ctx).await?;
        let (snapshot, marker) = take_any(ctx, options).await?;
        let snapshot = protected_tables::read_and_unlock(ctx, options, snapshot).await?;
        Result::Ok(((snapshot, marker), baseline))
    });
    match ctx.meter.timed(WaitOn::Source, taking).await {
        Ok((taken, baseline)) => Ok(register_snapshot(ctx, taken, baseline)),
        Err(error) => Err(schema_drift::explain_snapshot_error(ctx, error).await),
    }
}

/// Opens a snapshot by the first method that works: several sessions without locks, several
/// sessions under table locks, or a single session.
async fn take_any(ctx: &TaskContext, options: &OpenSnapshotRequest) -> Result<SnapshotWithMarker> {
    let (source, request) = (ctx.source()?, request(ctx, options).await?);
    let mut earlier = options.mark.clone();
    for attempt in 0..ATTEMPTS {
        let before = source.write_counters().await?;
        let was_idle = before.is_some() && before == earlier;
        if was_idle || attempt == 0 {
            let snapshot = source.queries().snapshot(&request).await?;
            let marker = marker_if_unchanged(&*source, &before).await;
            // An exported snapshot's marker is exact.
            let marker = marker.filter(|_| was_idle || snapshot.export().is_some());
            if marker.is_some() || snapshot.is_synchronized() {
                return Ok((snapshot, marker));
            }
        }
        earlier = before;
        sleep(PAUSE).await;
    }
    if ctx.job.spec.snapshot.lock {
        let lockable = ctx
            .plan()?
            .tables
            .iter()
            .map(|table| table.source.clone())
            .collect();
        match source
            .queries()
            .snapshot(&SnapshotRequest {
                lockable,
                ..request.clone()
            })
            .await
        {
            Ok(snapshot) if snapshot.is_synchronized() => return Ok((snapshot, None)),
            Ok(_) => {}
            Err(error) => {
                tracing::warn!(%error, "cannot lock the source tables; one session reads the snapshot")
            }
        }
    }
    let single = SnapshotRequest {
        sessions: 1,
        ..request
    };
    Ok((source.queries().snapshot(&single).await?, None))
}

/// Imports another worker's snapshot. On any failure, this worker leaves the reading to the other
/// workers.
pub(super) async fn import(ctx: &TaskContext, options: &OpenSnapshotRequest) -> Result<TaskResult> {
    // The session to which this worker has yielded may rely on the end of that snapshot, as CREATE
    // INDEX CONCURRENTLY does.
    if ctx.shared.lock_yields.take_snapshot_yield(ctx.lease.job)
        || ctx.shared.policy.lacks_data(ctx.lease.job)
    {
        return Ok(TaskResult::Snapshot(SnapshotResult::NotImported));
    }
    let mut exports = Vec::from_iter(options.exports.iter().cloned().map(Some));
    if exports.is_empty() {
        exports.push(None);
    }
    for export in exports {
        match import_from(ctx, options, export).await {
            Ok(Some(taken)) => return Ok(register_snapshot(ctx, taken, None)),
            Ok(None) => {}
            Err(error) => tracing::info!(%error, "cannot import the source snapshot"),
        }
    }
    Ok(TaskResult::Snapshot(SnapshotResult::NotImported))
}

/// Imports the given exported snapshot. Without an export, takes a new snapshot, which is
/// equivalent only if the source has not changed.
async fn import_from(
    ctx: &TaskContext,
    options: &OpenSnapshotRequest,
    import: Option<String>,
) -> Result<Option<SnapshotWithMarker>> {
    let source = ctx.source()?;
    let request = SnapshotRequest {
        import,
        ..request(ctx, options).await?
    };
    let snapshot = source.queries().snapshot(&request).await?;
    let is_same =
        request.import.is_some() || marker_if_unchanged(&*source, &options.mark).await.is_some();
    if !is_same {
        return Ok(None);
    }
    let snapshot = Box::pin(protected_tables::read_and_unlock(ctx, options, snapshot)).await?;
    Ok(Some((snapshot, options.mark.clone())))
}

/// Returns the source's change marker if it is known to equal `before`.
async fn marker_if_unchanged(
    source: &dyn Connector,
    before: &Option<WriteCounters>,
) -> Option<WriteCounters> {
    // This fails if the snapshot's sessions have used up the account's connections.
    source
        .write_counters()
        .await
        .ok()
        .filter(|now| now == before)?
}

async fn request(ctx: &TaskContext, options: &OpenSnapshotRequest) -> Result<SnapshotRequest> {
    let protected = options
        .protected
        .iter()
        .map(|no| Ok(ctx.table(*no)?.source));
    let protected = protected.collect::<Result<Vec<TableSchema>>>()?;
    let mut guarded = Vec::new();
    // Locks delay the application's DDL, so a job needs them only once it has lost a snapshot to a table.
    if !protected.is_empty() {
        let current = Box::pin(ctx.shared.contexts.fetch_current(ctx.lease.job, &ctx.job)).await?;
        let stored =
            BTreeSet::from_iter(current.protected_partitions.iter().map(|spec| spec.table.0));
        let plan = ctx.whole_plan().await?;
        let tables = (0u32..).zip(&plan.tables);
        let read_later = tables.filter(|(no, _)| !stored.contains(no));
        guarded.extend(read_later.map(|(_, table)| table.source.clone()));
    }
    Ok(SnapshotRequest {
        sessions: options.sessions.max(1),
        protected,
        guarded,
        ..SnapshotRequest::default()
    })
}

fn register_snapshot(
    ctx: &TaskContext,
    (snapshot, marker): SnapshotWithMarker,
    baseline: Option<String>,
) -> TaskResult {
    let opened = OpenedSnapshot {
        sessions: snapshot.sessions(),
        export: snapshot.export(),
        mark: marker,
    };
    tracing::info!(job = %ctx.lease.job, sessions = opened.sessions, "source snapshot opened");
    ctx.shared.snapshots.insert(ctx.lease, snapshot);
    TaskResult::Snapshot(SnapshotResult::Opened(opened, baseline))
}
