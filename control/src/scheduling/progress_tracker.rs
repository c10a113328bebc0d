//! Tracks when each job last made progress, from which `status::stall` decides whether it is
//! stalled.
//!
//! The times are part of the leader's view. A new leader starts every job's clock again, so a
//! leader change can delay the report of a stall but never causes one.

use std::collections::BTreeMap;

use super::admission::reported_queue;
use super::cluster_observations::{ClusterView, JobProgress};
use super::failure_detector::WorkerHealth;
use super::parallelism::Parallelism;
use super::scaling::BulkActivity;
use super::step_progress::observe_steps;
use crate::state::{Intent, Job, Phase, State, Task, TaskStage};
use common::base::id::JobId;
use common::base::limits::FOLLOW_IN_SYNC_MS;
use common::cdc::CdcWarning;
use common::protocol::lease::WorkUnit;
use common::protocol::messages::UnitProgress;
use common::protocol::task::TaskKind;
use common::throttle::{Kind, SchedulingLimits, ThrottleClass, throttle_class};

/// Minimum interval between observations, because a busy leader ticks for every report.
const OBSERVATION_INTERVAL_MS: u64 = 200;

impl ClusterView {
    /// Compares each active job with its previous observation.
    pub fn track_progress(&mut self, state: &State) {
        if self.now.since(self.progress_observed_at) < OBSERVATION_INTERVAL_MS {
            return;
        }
        let observe = |(id, job)| (id, observe_job(state, self, id, job));
        self.progress = state.active_jobs().map(observe).collect();
        for (id, (position, shortage)) in reported_queue(state, self) {
            if let Some((job, progress)) = state.job(id).zip(self.progress.get_mut(&id)) {
                // A planned job can stall in the queue, because its source may retain the change log.
                if job.plan.is_none() && !shortage.is_undecided() {
                    progress.progressed_at = self.now;
                }
                progress.queued = Some((position, shortage));
            }
        }
        self.progress_observed_at = self.now;
    }
}

fn observe_job(state: &State, view: &ClusterView, id: JobId, job: &Job) -> JobProgress {
    let (now, before) = (view.now, view.progress.get(&id));
    let open_tasks = job.units.index().tasks.waiting.size() + job.units.leased_tasks().count();
    let finished = (
        job.phase(),
        job.units.committed(),
        job.units.task_list().len() - open_tasks,
    );
    let mut has_progressed = is_idle(state, view, id, job);
    let limits = view.throttles.gate(state, id);
    let mut units = BTreeMap::new();
    let is_throttled = !limits.is_free() || !view.throttles.reasons(state, id).is_empty();
    let mut activity = BulkActivity {
        phase: job.phase(),
        slots: state.slots(),
        running: 0,
        measured: 0,
        bytes: 0,
    };
    let live = { view.workers.values() }.filter(|worker| worker.health == WorkerHealth::Live);
    let reports = live.flat_map(|worker| worker.progress.values());
    for report in reports.filter(|report| report.lease.job == id) {
        let previous = before.and_then(|before| before.units.get(&report.lease));
        let started_at = previous.map_or(now, |(started_at, _)| *started_at);
        if let Some((_, previous)) = previous {
            let age_ms = now.since(started_at);
            has_progressed |= is_advancing(job, limits, (previous, report), age_ms);
        }
        if !is_throttled {
            add_bulk_unit(
                &mut activity,
                job,
                previous.map(|(_, report)| report),
                report,
            );
        }
        units.insert(report.lease, (started_at, report.clone()));
    }
    // A finished unit is reported beside its successor for a moment.
    activity.running = activity.running.min(activity.slots);
    let mut scaling = before.map(|before| before.scaling).unwrap_or_default();
    scaling.observe(now, activity, || {
        let parallelism = Parallelism::of_job(state, view, id, job);
        parallelism.possible > parallelism.running
    });
    let unchanged = before.filter(|before| before.finished == finished && !has_progressed);
    JobProgress {
        watched_since: before.map_or(now, |before| before.watched_since),
        progressed_at: unchanged.map_or(now, |before| before.progressed_at),
        finished,
        units,
        queued: None,
        steps: observe_steps(id, job, view),
        scaling,
    }
}

/// Adds a work unit's progress between two reports to `activity`, if the unit is bulk work.
fn add_bulk_unit(
    activity: &mut BulkActivity,
    job: &Job,
    before: Option<&UnitProgress>,
    after: &UnitProgress,
) {
    let has_rate = match after.lease.unit {
        WorkUnit::Partition(_) => true,
        WorkUnit::Task(no) => {
            if job.units.task(no).map(|task| throttle_class(&task.kind))
                != Some(ThrottleClass::AsWork)
            {
                return;
            }
            // The verification that overlaps a copy has a rate of its own.
            job.phase() != Phase::Copying && after.bytes > 0
        }
    };
    activity.running += 1;
    if let Some(before) = before.filter(|_| has_rate && after.waits_for.is_none()) {
        let bytes = after.bytes.saturating_sub(before.bytes);
        activity.measured += 1;
        activity.bytes = activity.bytes.saturating_add(bytes);
    }
}

/// Returns whether the job has no work, or was paused by the user or by a scheduled window.
pub(crate) fn is_idle(state: &State, view: &ClusterView, id: JobId, job: &Job) -> bool {
    let has_work = job.units.in_flight() > 0
        || job.has_waiting_partitions()
        || job.units.index().tasks.iter().next().is_some();
    let reasons = view.throttles.reasons(state, id);
    let is_paused = job.intent == Intent::Pause || { reasons.iter() }
        .any(|reason| reason.reason == Kind::Window && reason.pauses);
    job.phase().is_ended() || !has_work || (is_paused && job.ending().is_none())
}

/// Returns whether a work unit that has run for `age_ms` made progress between two reports.
fn is_advancing(
    job: &Job,
    limits: SchedulingLimits,
    (before, after): (&UnitProgress, &UnitProgress),
    age_ms: u64,
) -> bool {
    // A retry repeats earlier work and may fail at the same point, so that work does not count.
    let is_new_work = |attempts: u16| {
        (attempts == 0 && job.servers.outage.is_none()) || age_ms >= job.spec.stall_after_ms / 2
    };
    let has_moved_rows = (before.rows, before.bytes) != (after.rows, after.bytes);
    let task = match after.lease.unit {
        WorkUnit::Partition(no) => {
            let partition = job.units.partition(no);
            return has_moved_rows && partition.is_some_and(|found| is_new_work(found.attempts));
        }
        WorkUnit::Task(no) => job.units.task(no),
    };
    let Some(task) = task else { return false };
    let is_new_work = is_new_work(task.attempts);
    if !matches!(task.kind, TaskKind::Follow { .. }) {
        let is_running = after.waits_for.is_none() && is_working(task, limits);
        return is_new_work && (has_moved_rows || is_running);
    }
    let (Some(before), Some(after)) = (&before.follow, &after.follow) else {
        return false;
    };
    // A CDC task also retries by itself, and reports the error as its warning until it commits.
    let is_retrying = matches!(after.warning, Some(CdcWarning::Retrying(_)));
    let has_read = before.read != after.read || before.position != after.position;
    after.applied.transactions > before.applied.transactions
        || after.awaited_ddl().is_some()
        || (after.is_in_sync() && (is_new_work || age_ms > FOLLOW_IN_SYNC_MS))
        || (is_new_work && !is_retrying && (has_read || has_moved_rows))
}

/// Returns whether a task that reports no progress is assumed to be working. A single statement,
/// such as an index build, can run for hours, and throttling does not interrupt it.
fn is_working(task: &Task, limits: SchedulingLimits) -> bool {
    let is_one_statement = matches!(
        task.kind.first_member(),
        TaskKind::Key { .. }
            | TaskKind::Index { .. }
            | TaskKind::EarlyIndexes { .. }
            | TaskKind::ForeignKeys { .. }
    );
    matches!(task.stage, TaskStage::Leased { .. })
        && task.kind.takes_slot()
        && (is_one_statement || limits.lets(&task.kind))
}
