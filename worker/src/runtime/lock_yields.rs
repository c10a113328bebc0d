//! Decides what becomes of a work unit that had to give up its locks. The unit is released, which
//! uses no attempt, and this worker remembers the yield so that the next run gets further.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use common::base::error_code::{Code, ErrorClass, Failure};
use common::base::id::JobId;
use common::protocol::lease::{Lease, WorkUnit};
use common::protocol::messages::WorkUnitOutcome;
use common::protocol::snapshot_task::SnapshotTask;
use common::protocol::task::TaskKind;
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
/// Number of times that a unit withdraws a lock request before that counts as a failed attempt. With
/// the pauses, this is about two minutes.
const WITHDRAWALS_MAX: u32 = 30;
const REMEMBERED_FOR: Duration = Duration::from_secs(24 * 3_600);
/// CDC keeps its progress, so its restarts are reset if it ran this long before the interrupted
/// transaction.
const STEADY_RUN: Duration = Duration::from_secs(30);

/// A work unit, or `None` for the job's successive snapshots.
type YieldKey = (JobId, Option<WorkUnit>);

/// The recent yields on this worker.
#[derive(Default)]
pub struct LockYields(Mutex<BTreeMap<YieldKey, YieldHistory>>);

#[derive(Default)]
struct YieldHistory {
    last: Option<Instant>,
    /// The yields that interrupted progress, except the first one for each known table.
    restarts: u32,
    /// The consecutive yields of a lock that had only been requested.
    withdrawals: u32,
    tables: BTreeSet<String>,
    /// Whether no snapshot has been opened since the last yield.
    is_latest: bool,
}

impl LockYields {
    /// Returns whether an earlier run of the lease's work unit has yielded.
    pub fn has_yielded(&self, lease: Lease) -> bool {
        lock_unpoisoned(&self.0).contains_key(&(lease.job, Some(lease.unit)))
    }

    /// Returns true once after this worker has given up the job's snapshot.
    pub fn take_snapshot_yield(&self, job: JobId) -> bool {
        let mut yields = lock_unpoisoned(&self.0);
        let history = yields.get_mut(&(job, None));
        history.is_some_and(|history| std::mem::take(&mut history.is_latest))
    }

    fn has_job_yielded(&self, job: JobId) -> bool {
        lock_unpoisoned(&self.0).keys().any(|(id, _)| *id == job)
    }

    fn restarts(&self, key: YieldKey) -> u32 {
        let yields = lock_unpoisoned(&self.0);
        yields.get(&key).map_or(0, |history| history.restarts)
    }

    fn is_starved(&self, key: YieldKey) -> bool {
        let yields = lock_unpoisoned(&self.0);
        yields
            .get(&key)
            .is_some_and(|history| history.withdrawals > WITHDRAWALS_MAX)
    }

    fn record(&self, key: YieldKey, status: &LockStatus, ran_steadily: bool) {
        let mut yields = lock_unpoisoned(&self.0);
        let history = yields.entry(key).or_default();
        let table = status.table.clone();
        let is_new_table = table.is_some_and(|table| history.tables.insert(table));
        if ran_steadily {
            history.restarts = 0;
        }
        history.withdrawals = if status.is_waiting && !ran_steadily {
            history.withdrawals + 1
        } else {
            0
        };
        history.restarts += u32::from(!status.is_waiting && !is_new_table);
        (history.last, history.is_latest) = (Some(Instant::now()), true);
        yields.retain(|_, history| history.last.is_some_and(|at| at.elapsed() < REMEMBERED_FOR));
    }
}

/// Runs a work unit, and releases it if it has to yield. `task` is `None` for a partition.
pub async fn run_yielding(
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
        (_, Some(owner)) if is_hold => Arc::clone(owner),
        (Some(task), _) if builds_new_table(ctx, task) => LockOwner::new(u32::MAX),
        _ => LockOwner::new(yields.restarts(key)),
    };
    let started = Instant::now();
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
    let is_endless = task.is_some_and(TaskKind::is_endless);
    let has_advanced = status.active_since > Some(started + STEADY_RUN);
    yields.record(key, &status, is_endless && has_advanced);
    tracing::warn!(lease = %ctx.lease, table = status.table, "yielding a lock for which another session waits");
    if is_hold {
        return status.table.map_or(released, report_contended_table);
    }
    pause(ctx, status.is_waiting).await;
    if yields.is_starved(key) {
        return lock_unavailable(task);
    }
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

/// No application depends on a table that the job is still building, so a query that happens to read
/// the table does not restart hours of work.
fn builds_new_table(ctx: &TaskContext, task: &TaskKind) -> bool {
    let builds = matches!(
        task,
        TaskKind::Key { .. } | TaskKind::Index { .. } | TaskKind::EarlyIndexes { .. }
    );
    builds && ctx.job.spec.makes_tables()
}

fn lock_unavailable(task: Option<&TaskKind>) -> UnitExit {
    let code = match task.map(TaskKind::connections) {
        Some((_, 0)) => Code::SourceFailed,
        _ => Code::TargetRejected,
    };
    let what = "cannot get a lock that another session holds; end that session's transaction";
    exit_with_error(Error::transient(code, what))
}

/// Ends a Hold task so that the leader protects the table in the next snapshot.
fn report_contended_table(table: String) -> UnitExit {
    let mut error = snapshot_lost_error(&format!("another session had to lock table {table}"));
    error.failure.table = Some(table);
    exit_with_error(error)
}

async fn pause(ctx: &TaskContext, was_waiting: bool) {
    let blocker = "another session, to which the job has yielded a lock";
    if ctx.meter.progress(ctx.lease).waits_for.is_none() {
        ctx.meter.set_blocker(Some(blocker.to_owned()));
    }
    let pause = if was_waiting { PAUSE_AFTER_WAIT } else { PAUSE };
    let _ = timeout(pause, wait_for_stop(&mut ctx.signal.clone())).await;
}
