//! Enforces throttling on this worker. After each batch, a work unit waits as required by this
//! worker's share of the job's rate limit and by the duty cycle that the leader derives from
//! database load.
//!
//! A work unit that is paused for too long releases its lease, because its open transaction also
//! affects other sessions.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use common::base::id::JobId;
use common::base::limits;
use common::throttle::{
    HeldShare, MonitoredSide, RateLimit, SHARE_VALIDITY_MS, ThrottleClass, WorkerAllowance,
};
use connector_base::BatchSize;
use connector_base::shared::lease_validity::LeaseValidity;
use tokio::sync::watch;
use tokio::time::{Instant, timeout};

use crate::runtime::progress_meter::lock_unpoisoned;

/// Maximum sleep after one batch. The servers keep statements open during the sleep.
const SLEEP_MAX: Duration = Duration::from_secs(5);
/// Duration of a complete pause after which a work unit releases its lease.
const PAUSE_MAX: Duration = Duration::from_secs(20);
/// Seconds of unused rate allowance that may accumulate. This limits bursts.
const BURST_SECONDS: f64 = 0.5;
/// Minimum sleep. Shorter sleeps are accumulated.
const SLEEP_MIN: Duration = Duration::from_millis(2);
/// Batch size below a 50% duty cycle, which is less than a millisecond of server work.
const SMALL_BATCH_BYTES: usize = 16 << 10;
/// A batch that takes longer than this is mostly waiting for the network. The next one is larger in
/// proportion, or round trips rather than the duty cycle would determine the speed.
const SMALL_BATCH_MS: usize = 2;
/// Batch size of a throttled job whose duty cycle is at least 50%.
const MEDIUM_BATCH_BYTES: usize = 256 << 10;
/// Minimum number of batches into which one second's rate allowance is divided.
const BATCHES_PER_SECOND: u64 = 20;
/// Assumed row size until the first row has been read.
const DEFAULT_ROW_BYTES: u64 = 100;
/// Minimum assumed row size, because empty values also take space in a batch.
const ROW_BYTES_MIN: u64 = 8;

/// The latest throttle limits from the leader, with the leader's Raft term.
type LatestLimits = Option<(u64, WorkerAllowance)>;

/// The throttles of all jobs on this worker.
#[derive(Debug, Default)]
pub struct JobThrottles(Mutex<BTreeMap<JobId, Arc<JobRateLimiter>>>);

/// The throttle of one job, shared by its work units on this worker.
#[derive(Debug)]
pub(crate) struct JobRateLimiter {
    limits: watch::Sender<LatestLimits>,
    /// The token buckets of source and target, indexed by [`MonitoredSide`].
    buckets: Mutex<[TokenBucket; 2]>,
    /// The time at which a work unit last had to wait for the rate limit.
    last_limited: Mutex<Option<Instant>>,
}

/// A token bucket: the cumulative (rows, bytes) consumed and allowed.
#[derive(Clone, Copy, Debug)]
struct TokenBucket {
    consumed: (f64, f64),
    allowed: (f64, f64),
    refilled_at: Instant,
}

impl TokenBucket {
    fn refill(&mut self, rate: RateLimit, now: Instant) {
        let time = now
            .saturating_duration_since(self.refilled_at)
            .as_secs_f64();
        self.refilled_at = now;
        let refilled = |allowed: f64, taken: f64, rate: Option<u64>| match rate {
            Some(rate) => (allowed + rate as f64 * time).min(taken + rate as f64 * BURST_SECONDS),
            None => taken,
        };
        self.allowed = (
            refilled(self.allowed.0, self.consumed.0, rate.rows),
            refilled(self.allowed.1, self.consumed.1, rate.bytes),
        );
    }
}

impl JobThrottles {
    /// Replaces all throttle limits with those received from the leader. A job that is not listed
    /// is not throttled.
    pub fn update(&self, term: u64, allowances: &[WorkerAllowance]) {
        let mut jobs = lock_unpoisoned(&self.0);
        for allowance in allowances {
            let job = jobs.entry(allowance.job).or_default();
            let latest = Some((term, *allowance));
            job.limits
                .send_if_modified(|known| std::mem::replace(known, latest) != latest);
        }
        jobs.retain(|id, job| {
            let ordered = allowances.iter().any(|allowance| allowance.job == *id);
            if !ordered {
                job.limits.send_if_modified(|known| known.take().is_some());
            }
            ordered || Arc::strong_count(job) > 1
        });
    }

    pub(crate) fn for_job(&self, job: JobId) -> Arc<JobRateLimiter> {
        Arc::clone(lock_unpoisoned(&self.0).entry(job).or_default())
    }

    /// Returns the limits currently enforced for each job, for the report to the leader.
    pub(crate) fn applied_limits(&self, fresh: &LeaseValidity) -> Vec<HeldShare> {
        let holds = fresh.acknowledged_within(Duration::from_millis(SHARE_VALIDITY_MS));
        let jobs = lock_unpoisoned(&self.0);
        let held = jobs.values().filter_map(|job| {
            let (term, pace) = (*job.limits.borrow())?;
            let full = *lock_unpoisoned(&job.last_limited);
            Some(HeldShare {
                job: pace.job,
                term,
                no: pace.no,
                share: if holds { pace.share } else { 0 },
                full: full.is_some_and(|at| at.elapsed() < Duration::from_secs(1)),
            })
        });
        held.collect()
    }
}

impl Default for JobRateLimiter {
    fn default() -> JobRateLimiter {
        let flow = TokenBucket {
            consumed: (0.0, 0.0),
            allowed: (0.0, 0.0),
            refilled_at: Instant::now(),
        };
        JobRateLimiter {
            limits: watch::Sender::new(None),
            buckets: Mutex::new([flow; 2]),
            last_limited: Mutex::new(None),
        }
    }
}

impl JobRateLimiter {
    /// Charges a batch to the token buckets of `sides`. Returns the allowance that each bucket must
    /// reach before the batch may proceed.
    fn charge(
        &self,
        sides: &[MonitoredSide],
        rate: RateLimit,
        sizes: [(u64, u64); 2],
    ) -> [Option<(f64, f64)>; 2] {
        let mut buckets = lock_unpoisoned(&self.buckets);
        let mut due = [None; 2];
        for side in sides {
            let (rows, bytes) = sizes[*side as usize];
            let bucket = &mut buckets[*side as usize];
            bucket.refill(rate, Instant::now());
            bucket.consumed = (
                bucket.consumed.0 + rows as f64,
                bucket.consumed.1 + bytes as f64,
            );
            due[*side as usize] = Some(bucket.consumed);
        }
        due
    }

    /// Returns the time until the token buckets reach the allowances in `due`.
    fn time_until_allowed(&self, due: &[Option<(f64, f64)>; 2], rate: RateLimit) -> Duration {
        let mut flows = lock_unpoisoned(&self.buckets);
        let mut seconds: f64 = 0.0;
        for (flow, due) in flows.iter_mut().zip(due) {
            let Some(due) = due else { continue };
            flow.refill(rate, Instant::now());
            let wait = |due: f64, allowed: f64, rate: Option<u64>| match rate {
                Some(rate) if due > allowed => (due - allowed) / (rate as f64).max(0.001),
                _ => 0.0,
            };
            seconds = seconds
                .max(wait(due.0, flow.allowed.0, rate.rows))
                .max(wait(due.1, flow.allowed.1, rate.bytes));
        }
        Duration::from_secs_f64(seconds.min(60.0))
    }
}

/// Returns the batch size in bytes for the given duty cycle and rate limit, after a batch that took
/// `batch_time`.
fn throttled_batch_bytes(pace: &WorkerAllowance, row_bytes: u64, batch_time: Duration) -> usize {
    let by_latency = SMALL_BATCH_BYTES * (batch_time.as_millis() as usize / SMALL_BATCH_MS);
    let by_load = match pace.open {
        1_000.. => limits::BATCH_BYTES,
        500.. => MEDIUM_BATCH_BYTES,
        _ => SMALL_BATCH_BYTES,
    };
    let by_load = by_load.max(by_latency.min(MEDIUM_BATCH_BYTES));
    let rows = pace.rate.rows.map(|rows| rows.saturating_mul(row_bytes));
    let by_rate = rows.into_iter().chain(pace.rate.bytes).min();
    let by_rate = by_rate.map_or(u64::MAX, |bytes| bytes / BATCHES_PER_SECOND);
    by_load.min(usize::try_from(by_rate).unwrap_or(usize::MAX).max(1))
}

/// Applies a job's throttle limits to one work unit.
#[derive(Debug)]
pub(crate) struct UnitThrottle {
    job: Arc<JobRateLimiter>,
    policy: ThrottleClass,
    /// Working time for which the work unit has not slept yet.
    pending_work: Mutex<Duration>,
    /// Rows and bytes that were read from the source but filtered out, and are not charged yet.
    filtered: Mutex<(u64, u64)>,
    /// The end of the previous wait.
    resumed_at: Mutex<Instant>,
    max_pause: Duration,
    release: watch::Sender<bool>,
    /// The batch size that the work unit must use.
    pub batch_size: BatchSize,
}

impl UnitThrottle {
    pub(crate) fn new(job: Arc<JobRateLimiter>, obeys: ThrottleClass) -> UnitThrottle {
        let pace = UnitThrottle {
            job,
            policy: obeys,
            pending_work: Mutex::new(Duration::ZERO),
            filtered: Mutex::new((0, 0)),
            resumed_at: Mutex::new(Instant::now()),
            max_pause: PAUSE_MAX,
            release: watch::Sender::new(false),
            batch_size: BatchSize::default(),
        };
        pace.update_batch_size((0, 0));
        pace
    }

    /// Creates a throttle that waits through pauses of any length, for a work unit that keeps no
    /// transaction open between batches.
    pub(crate) fn without_pause_limit(job: Arc<JobRateLimiter>) -> UnitThrottle {
        UnitThrottle {
            max_pause: Duration::MAX,
            ..UnitThrottle::new(job, ThrottleClass::AsWork)
        }
    }

    /// Updates the batch size from the latest limits and the average row size of the previous
    /// batch.
    fn update_batch_size(&self, (rows, bytes): (u64, u64)) {
        let row_bytes = bytes.checked_div(rows);
        let row_bytes = row_bytes.map_or(DEFAULT_ROW_BYTES, |bytes| bytes.max(ROW_BYTES_MIN));
        let batch_time = lock_unpoisoned(&self.resumed_at).elapsed();
        let latest = *self.job.limits.borrow();
        let bytes = latest.map_or(limits::BATCH_BYTES, |(_, allowance)| {
            throttled_batch_bytes(&allowance, row_bytes, batch_time)
        });
        self.batch_size.set(bytes);
    }

    /// Records filtered rows, which are charged to the source's rate limit with the next batch.
    pub(crate) fn record_filtered(&self, rows: u64, bytes: u64) {
        let mut left_out = lock_unpoisoned(&self.filtered);
        *left_out = (left_out.0 + rows, left_out.1 + bytes);
    }

    /// Waits until throttling allows the next batch. Call it once per batch, with the working time
    /// since the previous call. Cancel safe.
    pub(crate) async fn wait(
        &self,
        validity: &LeaseValidity,
        worked: Duration,
        sides: &[MonitoredSide],
        (rows, bytes): (u64, u64),
    ) {
        let filtered = if sides.contains(&MonitoredSide::Source) {
            std::mem::take(&mut *lock_unpoisoned(&self.filtered))
        } else {
            (0, 0)
        };
        let read = (rows + filtered.0, bytes + filtered.1);
        self.update_batch_size(read);
        if self.policy != ThrottleClass::Never && self.job.limits.borrow().is_some() {
            let mut latest = self.job.limits.subscribe();
            self.sleep_for_duty_cycle(&mut latest, worked).await;
            self.wait_for_rate(&mut latest, validity, sides, [read, (rows, bytes)])
                .await;
        }
        // A fast server always has the next batch ready, and other work units share this thread.
        tokio::task::yield_now().await;
        *lock_unpoisoned(&self.resumed_at) = Instant::now();
    }

    /// Charges the rows and bytes of each side to the rate limit, and waits until it allows them.
    async fn wait_for_rate(
        &self,
        latest: &mut watch::Receiver<LatestLimits>,
        validity: &LeaseValidity,
        sides: &[MonitoredSide],
        sizes: [(u64, u64); 2],
    ) {
        let rate = |latest: &LatestLimits| {
            latest
                .map(|(_, allowance)| allowance.rate)
                .unwrap_or_default()
        };
        let now = rate(&latest.borrow_and_update());
        if now.is_free() {
            return;
        }
        let due = self.job.charge(sides, now, sizes);
        loop {
            let now = rate(&latest.borrow_and_update());
            // This worker's share of the rate is valid only while the leader cannot have reassigned
            // it.
            let left = if validity.acknowledged_within(Duration::from_millis(SHARE_VALIDITY_MS)) {
                self.job.time_until_allowed(&due, now)
            } else {
                Duration::from_millis(50)
            };
            if now.is_free() || left.is_zero() {
                return;
            }
            *lock_unpoisoned(&self.job.last_limited) = Some(Instant::now());
            let _ = timeout(left.min(Duration::from_millis(500)), latest.changed()).await;
        }
    }

    /// Sleeps in proportion to the working time, according to the current duty cycle.
    async fn sleep_for_duty_cycle(
        &self,
        latest: &mut watch::Receiver<LatestLimits>,
        worked: Duration,
    ) {
        let started = Instant::now();
        let mut paused_at: Option<Instant> = None;
        let worked = worked + std::mem::take(&mut *lock_unpoisoned(&self.pending_work));
        loop {
            let permille = match (self.policy, *latest.borrow_and_update()) {
                (_, None) => 1_000,
                (ThrottleClass::AsFollowing, Some((_, allowance))) => u32::from(allowance.follow),
                (_, Some((_, allowance))) => u32::from(allowance.open),
            };
            let left = match permille {
                1_000.. => return,
                0 => {
                    let since = *paused_at.get_or_insert_with(Instant::now);
                    self.max_pause.saturating_sub(since.elapsed())
                }
                permille => {
                    paused_at = None;
                    let rest = worked.saturating_mul(1_000 - permille) / permille;
                    rest.min(SLEEP_MAX).saturating_sub(started.elapsed())
                }
            };
            if left < SLEEP_MIN && paused_at.is_none() {
                if started.elapsed() < SLEEP_MIN {
                    *lock_unpoisoned(&self.pending_work) = worked;
                }
                return;
            }
            if left.is_zero() {
                self.release.send_replace(true);
                return std::future::pending().await;
            }
            let _ = timeout(left, latest.changed()).await;
        }
    }

    /// Completes when the work unit has been paused for so long that it must release its lease.
    pub(crate) async fn pause_expired(&self) {
        let mut back = self.release.subscribe();
        if back.wait_for(|back| *back).await.is_err() {
            std::future::pending().await
        }
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;

    use connector_base::shared::lease_validity::{BootInstant, ReportHistory};

    use super::*;

    fn pace(open: u16, rows: Option<u64>) -> WorkerAllowance {
        WorkerAllowance {
            job: JobId(1),
            no: 1,
            share: 1_000_000,
            rate: RateLimit { rows, bytes: None },
            open,
            follow: 1_000,
        }
    }

    fn valid_lease() -> LeaseValidity {
        let (fresh, mut pulse) = (LeaseValidity::new(), ReportHistory::new());
        let seq = pulse.next_seq(BootInstant::now());
        pulse.acknowledge(seq, 2_000, &fresh);
        fresh
    }

    /// Only the upper bound is checked, because a busy host may achieve a lower rate.
    #[tokio::test]
    async fn rate_limit_is_never_exceeded() {
        let (throttles, validity) = (JobThrottles::default(), valid_lease());
        // Start the clock first, because the allowance accrues as soon as the rate is set.
        let started = Instant::now();
        throttles.update(1, &[pace(1_000, Some(10_000))]);
        let units =
            [(); 3].map(|()| UnitThrottle::new(throttles.for_job(JobId(1)), ThrottleClass::AsWork));
        let mut rows = 0;
        while started.elapsed() < Duration::from_millis(300) {
            for unit in &units {
                unit.wait(&validity, Duration::ZERO, &MonitoredSide::ALL, (100, 1_000))
                    .await;
                rows += 100;
            }
        }
        let rows_max = 10_000.0 * started.elapsed().as_secs_f64();
        assert!(f64::from(rows) <= rows_max + 1.0, "{rows} of {rows_max}");
        assert!(throttles.applied_limits(&validity)[0].full);
    }

    #[tokio::test]
    async fn other_units_run_between_unthrottled_batches() {
        let job = JobThrottles::default().for_job(JobId(1));
        let unit = UnitThrottle::new(job, ThrottleClass::AsWork);
        let other = tokio::spawn(async {});
        unit.wait(&valid_lease(), Duration::ZERO, &MonitoredSide::ALL, (1, 1))
            .await;
        assert!(other.is_finished());
    }

    #[tokio::test]
    async fn filtered_rows_are_charged_to_the_source_only() {
        let (paces, fresh) = (JobThrottles::default(), valid_lease());
        paces.update(1, &[pace(1_000, Some(10_000))]);
        let unit = UnitThrottle::new(paces.for_job(JobId(1)), ThrottleClass::AsWork);
        unit.record_filtered(90, 900);
        for _ in 0..2 {
            unit.wait(&fresh, Duration::ZERO, &MonitoredSide::ALL, (10, 100))
                .await;
        }
        let flows = *lock_unpoisoned(&unit.job.buckets);
        let taken = flows.map(|flow| flow.consumed);
        assert_eq!(taken, [(110.0, 1_100.0), (20.0, 200.0)]);
    }

    #[tokio::test]
    async fn sleep_is_proportional_to_work() {
        let (throttles, validity) = (JobThrottles::default(), valid_lease());
        throttles.update(1, &[pace(250, None)]);
        let work = Duration::from_millis(20);
        let timed = async |class| {
            let started = Instant::now();
            let unit = UnitThrottle::new(throttles.for_job(JobId(1)), class);
            unit.wait(&validity, work, &MonitoredSide::ALL, (1, 1))
                .await;
            started.elapsed()
        };
        assert!(timed(ThrottleClass::AsWork).await >= 3 * work - SLEEP_MIN);
        // One fast run suffices, because a busy host can delay the others.
        let mut fastest = Duration::MAX;
        for _ in 0..20 {
            fastest = fastest.min(timed(ThrottleClass::AsFollowing).await);
        }
        assert!(fastest < 3 * work);
    }

    #[test]
    fn throttled_units_use_small_batches() {
        assert_eq!(
            throttled_batch_bytes(&pace(1_000, None), 100, Duration::ZERO),
            limits::BATCH_BYTES
        );
        assert_eq!(
            throttled_batch_bytes(&pace(700, None), 100, Duration::ZERO),
            MEDIUM_BATCH_BYTES
        );
        assert_eq!(
            throttled_batch_bytes(&pace(60, None), 100, Duration::ZERO),
            SMALL_BATCH_BYTES
        );
        assert_eq!(
            throttled_batch_bytes(&pace(1_000, Some(2_000)), 100, Duration::ZERO),
            10_000
        );
        assert_eq!(
            throttled_batch_bytes(&pace(60, Some(0)), 100, Duration::ZERO),
            1
        );
        let distant = throttled_batch_bytes(&pace(60, None), 100, Duration::from_millis(40));
        assert_eq!(distant, MEDIUM_BATCH_BYTES);
        let paces = JobThrottles::default();
        paces.update(1, &[pace(60, None)]);
        let unit = UnitThrottle::new(paces.for_job(JobId(1)), ThrottleClass::AsWork);
        assert_eq!(unit.batch_size.bytes(), SMALL_BATCH_BYTES);
        // Rows that contain only NULLs are batched too.
        paces.update(1, &[pace(1_000, Some(2_000))]);
        unit.update_batch_size((5, 0));
        assert_eq!(unit.batch_size.bytes(), 800);
    }

    #[tokio::test]
    async fn long_pause_releases_the_work_unit() {
        let (paces, fresh) = (JobThrottles::default(), valid_lease());
        paces.update(1, &[pace(0, None)]);
        let mut unit = UnitThrottle::new(paces.for_job(JobId(1)), ThrottleClass::AsWork);
        unit.max_pause = Duration::from_millis(30);
        let passing = unit.wait(&fresh, Duration::ZERO, &MonitoredSide::ALL, (1, 1));
        tokio::select! {
            () = passing => panic!("a paused work unit must not proceed"),
            () = unit.pause_expired() => {}
        }
        assert_eq!(paces.applied_limits(&fresh).len(), 1);
        // A work unit without a pause limit continues when the pause ends.
        let unit = UnitThrottle::without_pause_limit(paces.for_job(JobId(1)));
        let mut passing = pin!(unit.wait(&fresh, Duration::ZERO, &MonitoredSide::ALL, (1, 1)));
        assert!(timeout(SLEEP_MIN, &mut passing).await.is_err());
        paces.update(1, &[]);
        passing.await;
        assert!(!*unit.release.borrow() && paces.applied_limits(&fresh).is_empty());
    }
}
