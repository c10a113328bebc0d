//! The leader's in-memory observations of the cluster: worker health, progress, lag and throughput.
//! They are never written to the Raft log and are lost on a leader change.

use std::collections::{BTreeMap, VecDeque};

use serde::{Deserialize, Serialize};

use super::failure_detector::WorkerHealth;
use super::scaling::ScalingEstimator;
use super::shortage::Shortage;
use crate::state::Phase;
use crate::throttle::ClusterThrottle;
use common::base::id::{JobId, Millis, WorkerId};
use common::cdc::{ChangeCounts, FollowProgress};
use common::protocol::lease::{Lease, WorkUnit};
use common::protocol::messages::{UnitProgress, WorkerReport};
use common::protocol::observations::WorkerObservations;

/// The leader's current observations, which the scheduler uses in addition to the replicated state.
#[derive(Clone, Debug, Default)]
pub struct ClusterView {
    pub now: Millis,
    /// The health and latest report of each worker known to this leader.
    pub workers: BTreeMap<WorkerId, WorkerView>,
    /// The recent progress of each CDC task.
    pub following: BTreeMap<Lease, CdcProgressHistory>,
    /// The last known replication lag of each job: the time of the measurement and the lag in
    /// milliseconds.
    pub lags: BTreeMap<JobId, (Millis, u64)>,
    /// The throughput of one copy stream of each job in bytes per second, measured on running
    /// partitions.
    pub paces: BTreeMap<JobId, u64>,
    /// The throttling state of all jobs.
    pub throttles: ClusterThrottle,
    /// The progress of each active job, which [`ClusterView::track_progress`] updates.
    pub progress: BTreeMap<JobId, JobProgress>,
    pub progress_observed_at: Millis,
}

/// The progress of one job during this leader's term.
#[derive(Clone, Debug)]
pub struct JobProgress {
    /// The time at which this leader first observed the job.
    pub watched_since: Millis,
    /// The last time at which the job made progress or had nothing to do.
    pub progressed_at: Millis,
    /// The phase and the numbers of committed partitions and finished tasks.
    pub(super) finished: (Phase, u32, usize),
    /// The time at which each running work unit was first seen, and its latest report.
    pub(super) units: BTreeMap<Lease, (Millis, UnitProgress)>,
    /// The first observation of each running step, by the step's label.
    pub(super) steps: BTreeMap<&'static str, StepBaseline>,
    /// The job's position in the queue, and the reason.
    pub(crate) queued: Option<(u32, Shortage)>,
    pub(super) scaling: ScalingEstimator,
}

/// The work, in rows, that a step had finished at one time.
#[derive(Clone, Copy, Debug)]
pub(super) struct StepBaseline {
    pub at: Millis,
    pub done: f64,
}

impl ClusterView {
    /// Updates the view from a live worker's report.
    pub fn see(&mut self, worker: WorkerId, report: &WorkerReport) {
        let now = self.now;
        let mut loading = BTreeMap::new();
        for progress in &report.progress {
            let lease = progress.lease;
            if let Some(follow) = &progress.follow {
                self.record_cdc_progress(lease, follow);
            }
            if !matches!(lease.unit, WorkUnit::Partition(_)) {
                continue;
            }
            let before = self.workers.get(&worker).map(|seen| &seen.loading);
            let since = before.and_then(|loading| loading.get(&lease)).copied();
            let since = since.unwrap_or(now);
            loading.insert(lease, since);
            if now.since(since) >= THROUGHPUT_WARMUP_MS {
                let pace = progress.bytes.saturating_mul(1_000) / now.since(since);
                let average = self.paces.entry(lease.job).or_insert(pace);
                *average = (*average / 4)
                    .saturating_mul(3)
                    .saturating_add(pace / 4)
                    .max(1);
            }
        }
        let seen = WorkerView {
            health: WorkerHealth::Live,
            draining: report.draining,
            memory_bytes: report.memory_bytes,
            progress: { report.progress.iter() }
                .map(|progress| (progress.lease, progress.clone()))
                .collect(),
            loading,
        };
        self.workers.insert(worker, seen);
    }

    /// Records the observations in a worker's latest report.
    pub fn record_observations(&mut self, worker: WorkerId, mut observations: WorkerObservations) {
        for (job, page) in std::mem::take(&mut observations.table_counts) {
            self.throttles
                .table_counts
                .entry(job)
                .or_default()
                .merge(page);
        }
        self.throttles.observations.insert(worker, observations);
    }

    /// Returns the latest observations of each registered worker that has reported to this leader.
    pub fn observations(&self) -> &BTreeMap<WorkerId, WorkerObservations> {
        &self.throttles.observations
    }

    /// Records a CDC task's progress and removes tasks that have stopped reporting.
    fn record_cdc_progress(&mut self, lease: Lease, progress: &FollowProgress) {
        let now = self.now;
        self.following
            .retain(|_, seen| now.since(seen.seen_at()) < CDC_HISTORY_TTL_MS);
        self.following
            .entry(lease)
            .or_default()
            .record(now, progress);
        if let Some(lag) = progress.lag() {
            self.lags.retain(|_, (at, _)| now.since(*at) < LAG_TTL_MS);
            self.lags.insert(lease.job, (now, lag));
        }
    }

    /// Estimates a job's lag while no task reports it, as the last known lag plus the time since.
    pub(crate) fn lag_since(&self, job: JobId) -> Option<u64> {
        let (at, lag) = self.lags.get(&job)?;
        Some(lag + self.now.since(*at))
    }
}

/// Time that a partition must have run before it contributes to the throughput estimate.
const THROUGHPUT_WARMUP_MS: u64 = 2_000;
/// Length of the window over which change rates are computed.
const RATE_WINDOW_MS: u64 = 10_000;
/// Minimum interval between rate samples, which bounds their number.
const RATE_SAMPLE_MS: u64 = 500;
/// Time after which a silent CDC task is forgotten. It exceeds a lease, so the task has been
/// replaced by then.
const CDC_HISTORY_TTL_MS: u64 = 60_000;
/// Time after which a lag measurement is forgotten. It exceeds any wait for an unreachable target.
const LAG_TTL_MS: u64 = 86_400_000;

/// The recent progress samples of one CDC task.
#[derive(Clone, Debug, Default)]
pub struct CdcProgressHistory {
    /// The time since which this leader has seen the target continuously in sync.
    pub caught_up_since: Option<Millis>,
    samples: VecDeque<(Millis, ChangeCounts, ChangeCounts)>,
}

/// Changes per second, by kind.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct ChangeRates {
    pub transactions: f64,
    pub inserts: f64,
    pub updates: f64,
    pub deletes: f64,
}

impl ChangeRates {
    pub fn rows(&self) -> f64 {
        self.inserts + self.updates + self.deletes
    }

    fn between(from: &ChangeCounts, to: &ChangeCounts, ms: u64) -> ChangeRates {
        // Rates are rounded to tenths. A count that decreased means that the task restarted.
        let rate = |from: u64, to: u64| {
            let grown = u32::try_from(to.saturating_sub(from)).unwrap_or(u32::MAX);
            let seconds = f64::from(u32::try_from(ms.max(1)).unwrap_or(u32::MAX)) / 1_000.0;
            (f64::from(grown) / seconds * 10.0).round() / 10.0
        };
        ChangeRates {
            transactions: rate(from.transactions, to.transactions),
            inserts: rate(from.inserts, to.inserts),
            updates: rate(from.updates, to.updates),
            deletes: rate(from.deletes, to.deletes),
        }
    }
}

impl CdcProgressHistory {
    fn seen_at(&self) -> Millis {
        self.samples.back().map_or(Millis(0), |(at, _, _)| *at)
    }

    fn record(&mut self, now: Millis, progress: &FollowProgress) {
        self.caught_up_since = match (progress.is_in_sync(), self.caught_up_since) {
            (false, _) => None,
            (true, since) => Some(since.unwrap_or(now)),
        };
        if self.samples.is_empty() || now.since(self.seen_at()) >= RATE_SAMPLE_MS {
            self.samples
                .push_back((now, progress.read, progress.applied));
        }
        while self.samples.len() > 2 && now.since(self.samples[0].0) > RATE_WINDOW_MS {
            self.samples.pop_front();
        }
    }

    /// Returns the recent rates of changes read and changes applied.
    pub fn rates(&self) -> (ChangeRates, ChangeRates) {
        let (Some(first), Some(last)) = (self.samples.front(), self.samples.back()) else {
            return Default::default();
        };
        let ms = last.0.since(first.0);
        if ms == 0 {
            return Default::default();
        }
        (
            ChangeRates::between(&first.1, &last.1, ms),
            ChangeRates::between(&first.2, &last.2, ms),
        )
    }
}

impl WorkerView {
    /// Creates the view of a worker that has not reported yet.
    pub fn new(health: WorkerHealth) -> WorkerView {
        WorkerView {
            health,
            draining: false,
            memory_bytes: 0,
            progress: BTreeMap::new(),
            loading: BTreeMap::new(),
        }
    }
}

/// A worker's health and the contents of its latest report.
#[derive(Clone, Debug)]
pub struct WorkerView {
    pub health: WorkerHealth,
    /// Whether the worker has asked for no new work.
    pub draining: bool,
    pub memory_bytes: u64,
    pub progress: BTreeMap<Lease, UnitProgress>,
    /// The time at which this leader first saw the worker loading each partition.
    pub loading: BTreeMap<Lease, Millis>,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rates_use_recent_samples_and_sync_time_is_tracked() {
        let mut seen = CdcProgressHistory::default();
        assert_eq!(seen.rates().0, ChangeRates::default());
        for second in 0..30u64 {
            let counts = ChangeCounts {
                transactions: second,
                inserts: 100 * second,
                updates: if second < 15 { 0 } else { 7 * (second - 15) },
                deletes: 0,
            };
            let progress = FollowProgress {
                read: counts,
                applied: counts,
                caught_up: second >= 20,
                ..FollowProgress::default()
            };
            seen.record(Millis(second * 1_000), &progress);
        }
        let (read, applied) = seen.rates();
        assert_eq!(
            (read.inserts, read.updates, read.rows()),
            (100.0, 7.0, 107.0)
        );
        assert_eq!(read, applied);
        assert_eq!(seen.caught_up_since, Some(Millis(20_000)));
        assert!(seen.samples.len() <= 12);
    }
}
