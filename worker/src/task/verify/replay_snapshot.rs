//! Keeps the source's rows as of the end of a job's last replay, for the old rows that the change
//! log lacks.
//!
//! The snapshot is taken just before the replay chooses its stop position. Together with the last
//! changes that were replayed, it yields the rows at that position. All workers of the process share
//! it. It is optional: losing it leaves the tables that need it unverified.

use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError, Weak};
use std::time::Duration;

use common::base::id::{JobId, JobUid, TableNo};
use common::base::limits::SNAPSHOT_KEEPALIVE_MS;
use common::cdc::{ChangeBatch, ChangeOp, LogOrder, Position};
use connector_base::api::snapshot::{Snapshot, SnapshotRequest};
use connector_base::shared::lock_yield::LockOwner;
use connector_base::{Connector, Result};
use futures::FutureExt;
use tokio::task::JoinSet;
use tokio::time::sleep;

use crate::runtime::loaded_job::LoadedJob;
use crate::runtime::work_unit_context::{TaskContext, WorkerServices};

/// Memory for the changes before the stop position, of which the snapshot lacks a few milliseconds.
const CHANGE_BYTES_MAX: usize = 4 << 20;

/// Each job's snapshot, and the task that owns it and keeps it alive.
type Registry = BTreeMap<JobUid, (Weak<ReplaySnapshot>, JoinSet<Option<()>>)>;

static SNAPSHOTS: Mutex<Registry> = Mutex::new(BTreeMap::new());

pub(crate) struct ReplaySnapshot {
    pub snapshot: Arc<dyn Snapshot>,
    /// Where the replay ended. Another process may have moved the target further since.
    pub position: OnceLock<LogOrder>,
    last_changes: Mutex<LastChanges>,
}

#[derive(Default)]
struct LastChanges {
    /// Each batch, and whether it came from the spool.
    batches: VecDeque<(ChangeBatch, bool)>,
    bytes: usize,
    has_discarded: bool,
}

/// Returns the position at which a replay stops, after taking a snapshot if the job needs one.
pub(crate) async fn choose_stop_position(
    ctx: &TaskContext,
    source: &dyn Connector,
    has_unlogged_cascades: bool,
) -> Result<Position> {
    let (plan, spec) = (ctx.plan()?, &ctx.job.spec);
    let dialect = plan.source.engine.dialect();
    let is_needed = spec.moves_rows()
        && !spec.is_reload()
        && spec.parallel.max_source_connections != Some(1)
        && !dialect.logs_net_changes()
        && (has_unlogged_cascades
            || !dialect.logs_old_rows()
            || plan
                .tables
                .iter()
                .any(|table| table.change_key().is_empty()));
    release(&ctx.job.uid);
    if is_needed && awaits_verification(&ctx.shared, ctx.lease.job, &ctx.job).await {
        match take(ctx, source).await {
            Ok(end) => return Ok(end),
            // The source may have no connection to spare.
            Err(error) => tracing::info!(%error, "cannot keep a source snapshot for verification"),
        }
    }
    source.change_log()?.log_end().await
}

async fn take(ctx: &TaskContext, source: &dyn Connector) -> Result<Position> {
    let owner = Arc::new(LockOwner::default());
    let request = SnapshotRequest {
        sessions: 1,
        ..SnapshotRequest::default()
    };
    let snapshot = Arc::clone(&owner)
        .scope(source.queries().snapshot(&request))
        .await?;
    let end = source.change_log()?.log_end().await?;
    let held = Arc::new(ReplaySnapshot {
        snapshot: snapshot.into(),
        position: OnceLock::new(),
        last_changes: Mutex::default(),
    });
    let (handle, mut keeper) = (Arc::downgrade(&held), JoinSet::new());
    let (shared, id, job) = (Arc::clone(&ctx.shared), ctx.lease.job, Arc::clone(&ctx.job));
    let keeping = async move {
        loop {
            sleep(Duration::from_millis(SNAPSHOT_KEEPALIVE_MS)).await;
            if !awaits_verification(&shared, id, &job).await
                || held.snapshot.keep_alive().await.is_err()
            {
                return;
            }
        }
    };
    keeper.spawn(owner.run(keeping.boxed()));
    lock(&SNAPSHOTS).insert(ctx.job.uid.clone(), (handle, keeper));
    Ok(end)
}

async fn awaits_verification(shared: &WorkerServices, id: JobId, job: &LoadedJob) -> bool {
    let current = Box::pin(shared.contexts.fetch_current(id, job)).await;
    current.is_ok_and(|now| now.awaits_verification)
}

/// Returns a handle of the job's snapshot, which does not keep it open.
pub(crate) fn find(job: &JobUid) -> Weak<ReplaySnapshot> {
    lock(&SNAPSHOTS)
        .get(job)
        .map(|(handle, _)| Weak::clone(handle))
        .unwrap_or_default()
}

/// Closes the job's snapshot.
pub(crate) fn release(job: &JobUid) {
    lock(&SNAPSHOTS).retain(|uid, (handle, _)| uid != job && handle.strong_count() > 0);
}

impl ReplaySnapshot {
    /// Records a batch that the replay applies.
    pub(crate) fn record(&self, batch: &ChangeBatch, is_spooled: bool) {
        let size = |batch: &ChangeBatch| {
            size_of::<ChangeBatch>()
                + batch.rows.bytes()
                + 4 * batch.rows.rows() * batch.rows.columns()
        };
        let mut last = lock(&self.last_changes);
        if size(batch) > CHANGE_BYTES_MAX {
            *last = LastChanges {
                has_discarded: true,
                ..LastChanges::default()
            };
            return;
        }
        last.bytes += size(batch);
        last.batches.push_back((batch.clone(), is_spooled));
        while last.bytes > CHANGE_BYTES_MAX
            && let Some((oldest, _)) = last.batches.pop_front()
        {
            last.bytes -= size(&oldest);
            last.has_discarded = true;
        }
    }

    /// Returns the last replayed batches of a table in order, and whether each came from the spool.
    pub(crate) fn last_changes(&self, table: TableNo) -> Vec<(ChangeBatch, bool)> {
        let last = lock(&self.last_changes);
        last.batches
            .iter()
            .filter(|(batch, _)| batch.table == table)
            .cloned()
            .collect()
    }

    /// Returns whether the last changes are sure to reach back to the snapshot.
    pub(crate) fn has_all_changes(&self) -> bool {
        !lock(&self.last_changes).has_discarded
    }

    /// Returns whether rows of the table were updated at the end of the replay.
    pub(crate) fn has_updates(&self, table: TableNo) -> bool {
        let last = lock(&self.last_changes);
        last.batches
            .iter()
            .any(|(batch, _)| batch.table == table && batch.ops.contains(&ChangeOp::Update))
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
