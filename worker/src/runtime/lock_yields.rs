//! Decides what becomes of a work unit that had to give up its locks. The unit is released, which
//! uses no attempt, and this worker remembers the yield so that the next run gets further. A unit
//! that keeps yielding without progress fails.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use common::base::error_code::{Code, ErrorClass, Failure};
use common::base::id::JobId;
use common::protocol::lease::{Lease, WorkUnit};
use common::protocol::messages::WorkUnitOutcome;
use common::protocol::snapshot_task::SnapshotTask;
use common::protocol::table_sync::SyncMode;
use common::protocol::task::TaskKind;
use common::spec::job::TargetMode;
use connector_base::Error;
use connector_base::api::snapshot::snapshot_lost_error;
use connector_base::shared::commit_and_stop_signals::wait_for_stop;
use connector_base::shared::lock_yield::{LockOwner, LockStatus};
use futures::future::BoxFuture;
use tokio::time::{Instant, timeout};

use super::progress_meter::lock_unpoisoned;
use super::work_unit_context::{TaskContext, UnitExit, exit_with_error};

/// Time for which a unit leaves its tables to the application before it is released.
const PAUSE: Duration = Duration::from_millis(250);
/// The same after a wait for a lock, whose holder is probably still there.
const PAUSE_AFTER_WAIT: Duration = Duration::from_secs(3);
/// Number of yields without progress after which each further one is a failed attempt.
const STALLED_YIELDS_MAX: u32 = 30;
const REMEMBERED_FOR: Duration = Duration::from_secs(24 * 3_600);

/// A work unit, or `None` for the job's successive snapshots.
type YieldKey = (JobId, Option<WorkUnit>);

/// The recent yields on this worker.
#[derive(Default)]
pub(crate) struct LockYields(Mutex<BTreeMap<YieldKey, YieldHistory>>);

#[derive(Default)]
struct YieldHistory {
    last: Option<Instant>,
    /// The consecutive yields without progress.
    stalled_yields: u32,
    /// The most rows that one run has processed.
    rows_reached: u64,
    /// The position that CDC had applied at the last yield.
    applied: Option<String>,
    tables: BTreeSet<String>,
    /// Whether no snapshot has been opened since the last yield.
    is_latest: bool,
}

impl YieldHistory {
    /// Records a yield, and returns whether the work has stalled. The first yield for a table counts
    /// as progress, because the next run reads that table ahead.
    fn record(&mut self, table: Option<String>, rows: u64, applied: Option<String>) -> bool {
        let is_new_table = table.is_some_and(|table| self.tables.insert(table));
        let has_applied = applied.is_some() && applied != self.applied;
        self.stalled_yields += 1;
        if is_new_table || has_applied || rows > self.rows_reached {
            self.stalled_yields = 0;
        }
        self.rows_reached = self.rows_reached.max(rows);
        self.applied = applied.or(self.applied.take());
        (self.last, self.is_latest) = (Some(Instant::now()), true);
        self.stalled_yields > STALLED_YIELDS_MAX
    }
}

impl LockYields {
    /// Returns whether an earlier run of the lease's work unit has yielded.
    pub(crate) fn has_yielded(&self, lease: Lease) -> bool {
        lock_unpoisoned(&self.0).contains_key(&(lease.job, Some(lease.unit)))
    }

    /// Returns true once after this worker has given up the job's snapshot.
    pub(crate) fn take_snapshot_yield(&self, job: JobId) -> bool {
        let mut yields = lock_unpoisoned(&self.0);
        let history = yields.get_mut(&(job, None));
        history.is_some_and(|history| std::mem::take(&mut history.is_latest))
    }

    fn has_job_yielded(&self, job: JobId) -> bool {
        lock_unpoisoned(&self.0).keys().any(|(id, _)| *id == job)
    }

    /// Returns the most rows that a run of the lease's work unit has processed before it yielded.
    pub(crate) fn rows_reached(&self, lease: Lease) -> u64 {
        let yields = lock_unpoisoned(&self.0);
        let history = yields.get(&(lease.job, Some(lease.unit)));
        history.map_or(0, |history| history.rows_reached)
    }

    /// See [`YieldHistory::record`].
    fn record(&self, key: YieldKey, table: Option<String>, ctx: &TaskContext) -> bool {
        let progress = ctx.meter.progress(ctx.lease);
        let applied = progress.follow.map(|follow| follow.position);
        let mut yields = lock_unpoisoned(&self.0);
        yields.retain(|_, history| history.last.is_some_and(|at| at.elapsed() < REMEMBERED_FOR));
        yields
            .entry(key)
            .or_default()
            .record(table, progress.rows, applied)
    }
}

/// Returns whether reverse replication is in its final sync, which `max_write_stop` limits.
fn is_failback_sync(ctx: &TaskContext) -> bool {
    let sync = ctx.job.sync.as_ref();
    ctx.job.spec.is_reverse() && sync.is_some_and(|sync| sync.mode == SyncMode::NoReplay)
}

/// Runs a work unit, and releases it if it has to yield. `task` is `None` for a partition.
pub(crate) async fn run_yielding(
    ctx: &TaskContext,
    task: Option<&TaskKind>,
    work: BoxFuture<'_, UnitExit>,
) -> UnitExit {
    let (job, yields) = (ctx.lease.job, &ctx.shared.lock_yields);
    let snapshot_task = task.and_then(TaskKind::snapshot);
    let is_hold = matches!(snapshot_task, Some(SnapshotTask::Hold(_)));
    let key = match snapshot_task {
        Some(SnapshotTask::Take(_) | SnapshotTask::Import(_) | SnapshotTask::Hold(_)) => {
            (job, None)
        }
        _ => (job, Some(ctx.lease.unit)),
    };
    let snapshot_owner = ctx.shared.snapshots.lock_owner(job);
    let owner = match (task.map(TaskKind::first_member), &snapshot_owner) {
        // A cutover has its own lock timeouts, and recovery locks only Sterna's tables.
        (Some(TaskKind::Cutover(_) | TaskKind::Drain(_) | TaskKind::Resolve { .. }), _) => {
            return work.await;
        }
        // A probe would take this task's own lock on a non-transactional table for a conflict.
        (Some(TaskKind::Resync(_)), _) if is_failback_sync(ctx) => return work.await,
        (_, Some(owner)) if is_hold => Arc::clone(owner),
        (Some(task), _) if builds_new_table(ctx, task) => LockOwner::for_new_table(),
        _ => Arc::new(LockOwner::default()),
    };
    let exit = match task {
        Some(_) => Arc::clone(&owner).run(work).await,
        // A partition must roll back, which it does when its reader or its session has ended.
        None => Some(Arc::clone(&owner).scope(work).await),
    };
    let released = UnitExit::Report(WorkUnitOutcome::Released);
    let is_transient = match exit {
        Some(UnitExit::Report(WorkUnitOutcome::Failed { class, ref failure })) => {
            if let Some((snapshot, table)) = snapshot_owner
                .as_ref()
                .zip(newly_invalidated_table(ctx, failure))
            {
                snapshot.yield_for_table(table);
            }
            class == ErrorClass::Transient
        }
        Some(finished) => return finished,
        None => true,
    };
    let Some(status) = owner.yielded() else {
        // A yield also ends the reads of a snapshot, and lets DDL outlast their lock timeouts.
        let follows_yield = snapshot_owner.is_some_and(|owner| owner.yielded().is_some())
            || (owner.was_waiting() && yields.has_job_yielded(job));
        let failed = exit.filter(|_| !(is_transient && follows_yield));
        return failed.unwrap_or(released);
    };
    tracing::warn!(lease = %ctx.lease, table = status.table, "yielding a lock for which another session waits");
    if yields.record(key, status.table.clone(), ctx) {
        return exit_stalled(task, &status);
    }
    if is_hold {
        return status.table.map_or(released, report_contended_table);
    }
    pause(ctx, status.is_waiting).await;
    released
}

/// Returns the table whose DDL has invalidated a snapshot for the first time. That is treated as a
/// yield, because the next snapshot protects the table.
fn newly_invalidated_table(ctx: &TaskContext, failure: &Failure) -> Option<String> {
    let table = failure.table.clone()?;
    let yields = lock_unpoisoned(&ctx.shared.lock_yields.0);
    let history = yields.get(&(ctx.lease.job, None));
    let is_known = history.is_some_and(|history| history.tables.contains(&table));
    (failure.code == Code::SnapshotLost && ctx.plan().ok()?.snapshot && !is_known).then_some(table)
}

fn builds_new_table(ctx: &TaskContext, task: &TaskKind) -> bool {
    let builds = matches!(
        task,
        TaskKind::Key { .. } | TaskKind::Index { .. } | TaskKind::EarlyIndexes { .. }
    );
    let spec = &ctx.job.spec;
    let is_new = spec.target_mode == TargetMode::RequireEmpty || spec.is_reload();
    builds && is_new && spec.makes_tables()
}

fn exit_stalled(task: Option<&TaskKind>, status: &LockStatus) -> UnitExit {
    let code = match task.map(TaskKind::connections) {
        None | Some((_, 0)) => Code::SourceFailed,
        _ => Code::TargetRejected,
    };
    let conflicts = format!("no progress after {STALLED_YIELDS_MAX} lock conflicts");
    UnitExit::Report(WorkUnitOutcome::Failed {
        class: ErrorClass::Transient,
        failure: conflict_failure(code, &conflicts, status),
    })
}

fn conflict_failure(code: Code, conflicts: &str, status: &LockStatus) -> Failure {
    let (cause, fix) = if status.is_waiting {
        (
            "another session holds a lock that the job needs",
            "end that session's transaction",
        )
    } else {
        (
            "other sessions on the source or the target keep requesting a lock that the job holds",
            "suspend the statements that need the lock (on SQLite, use WAL mode)",
        )
    };
    let table = status
        .table
        .as_ref()
        .map(|name| format!(" on table {name}"));
    let table = table.unwrap_or_default();
    Failure::new(code, format!("{conflicts}{table}: {cause}")).fix_and_resume(fix)
}

/// Ends a Hold task so that the leader protects the table in the next snapshot.
fn report_contended_table(table: String) -> UnitExit {
    let mut error = snapshot_lost_error(&format!("another session had to lock table {table}"));
    error.failure.table = Some(table);
    exit_with_error(error)
}

/// Records that a part of the work unit has yielded, which the unit repeats by itself. Returns the error
/// that the user must see if the part never succeeds.
pub(crate) fn record_partial_yield(ctx: &TaskContext, status: &LockStatus) -> Error {
    let key = (ctx.lease.job, Some(ctx.lease.unit));
    ctx.shared
        .lock_yields
        .record(key, status.table.clone(), ctx);
    show_blocker(ctx);
    Error {
        class: ErrorClass::Transient,
        failure: conflict_failure(Code::TargetRejected, "a lock conflict", status),
    }
}

/// Keeps the description of the blocking session, if the server has given one.
fn show_blocker(ctx: &TaskContext) {
    let blocker = "another session, to which the job has yielded a lock";
    if ctx.meter.progress(ctx.lease).waits_for.is_none() {
        ctx.meter.set_blocker(Some(blocker.to_owned()));
    }
}

async fn pause(ctx: &TaskContext, was_waiting: bool) {
    show_blocker(ctx);
    let pause = if was_waiting { PAUSE_AFTER_WAIT } else { PAUSE };
    let _ = timeout(pause, wait_for_stop(&mut ctx.signal.clone())).await;
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_yields_without_progress_are_limited() {
        let mut history = YieldHistory::default();
        assert!((1..=100).all(|rows| !history.record(None, rows, None)));
        assert!((0..STALLED_YIELDS_MAX).all(|_| !history.record(None, 100, None)));
        assert!(history.record(None, 100, None));
        assert!(!history.record(Some("t".to_owned()), 0, None));
    }
}
