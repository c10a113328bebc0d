//! Enforces throttling on this worker. After each batch, a work unit waits as required by this
//! worker's share of the job's rate limit and by the duty cycle that the leader derives from
//! database load.
//!
//! A work unit that is paused for too long releases its lease, because its open transaction also
//! affects other sessions.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use common::id::JobId;
use common::limits;
use common::throttle::{End, Held, KEEP_MS, Obeys, Pace, Rate};
use tokio::sync::watch;
use tokio::time::{Instant, timeout};

use crate::connector::Portion;
use crate::fresh::Freshness;
use crate::meter::locked;

/// Maximum sleep after one batch. The servers keep statements open during the sleep.
const REST_MAX: Duration = Duration::from_secs(5);
/// Duration of a complete pause after which a work unit releases its lease.
const FROZEN_MAX: Duration = Duration::from_secs(20);
/// Seconds of unused rate allowance that may accumulate. This limits bursts.
const CREDIT: f64 = 0.5;
/// Minimum sleep. Shorter sleeps are accumulated.
const GRAIN: Duration = Duration::from_millis(2);
/// Batch size below a 50% duty cycle, which is less than a millisecond of server work.
const SMALL: usize = 16 << 10;
/// Batch size of a throttled job whose duty cycle is at least 50%.
const MEDIUM: usize = 256 << 10;
/// Minimum number of batches into which one second's rate allowance is divided.
const OF_A_SECOND: u64 = 20;
/// Assumed row size until the first row has been read.
const ROW_BYTES: u64 = 100;
/// Minimum assumed row size, because empty values also take space in a batch.
const ROW_BYTES_MIN: u64 = 8;

/// The latest throttle limits from the leader, with the leader's Raft term.
type Told = Option<(u64, Pace)>;

/// The throttles of all jobs on this worker.
#[derive(Debug, Default)]
pub struct Paces(Mutex<BTreeMap<JobId, Arc<JobPace>>>);

/// The throttle of one job, shared by its work units on this worker.
#[derive(Debug)]
pub struct JobPace {
    told: watch::Sender<Told>,
    /// The token buckets of source and target, indexed by [`End`].
    flows: Mutex<[Flow; 2]>,
    /// The time at which a work unit last had to wait for the rate limit.
    full: Mutex<Option<Instant>>,
}

/// A token bucket: the cumulative (rows, bytes) consumed and allowed.
#[derive(Clone, Copy, Debug)]
struct Flow {
    taken: (f64, f64),
    allowed: (f64, f64),
    at: Instant,
}

impl Flow {
    fn refill(&mut self, rate: Rate, now: Instant) {
        let time = now.saturating_duration_since(self.at).as_secs_f64();
        self.at = now;
        let refilled = |allowed: f64, taken: f64, rate: Option<u64>| match rate {
            Some(rate) => (allowed + rate as f64 * time).min(taken + rate as f64 * CREDIT),
            None => taken,
        };
        self.allowed = (
            refilled(self.allowed.0, self.taken.0, rate.rows),
            refilled(self.allowed.1, self.taken.1, rate.bytes),
        );
    }
}

impl Paces {
    /// Replaces all throttle limits with those received from the leader. A job that is not listed
    /// is not throttled.
    pub fn take(&self, term: u64, paces: &[Pace]) {
        let mut jobs = locked(&self.0);
        for pace in paces {
            let job = jobs.entry(pace.job).or_default();
            let told = Some((term, *pace));
            job.told
                .send_if_modified(|known| std::mem::replace(known, told) != told);
        }
        jobs.retain(|id, job| {
            let ordered = paces.iter().any(|pace| pace.job == *id);
            if !ordered {
                job.told.send_if_modified(|known| known.take().is_some());
            }
            ordered || Arc::strong_count(job) > 1
        });
    }

    pub fn of(&self, job: JobId) -> Arc<JobPace> {
        Arc::clone(locked(&self.0).entry(job).or_default())
    }

    /// Returns the limits currently enforced for each job, for the report to the leader.
    pub fn held(&self, fresh: &Freshness) -> Vec<Held> {
        let holds = fresh.heard_within(Duration::from_millis(KEEP_MS));
        let jobs = locked(&self.0);
        let held = jobs.values().filter_map(|job| {
            let (term, pace) = (*job.told.borrow())?;
            let full = *locked(&job.full);
            Some(Held {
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

impl Default for JobPace {
    fn default() -> JobPace {
        let flow = Flow {
            taken: (0.0, 0.0),
            allowed: (0.0, 0.0),
            at: Instant::now(),
        };
        JobPace {
            told: watch::Sender::new(None),
            flows: Mutex::new([flow; 2]),
            full: Mutex::new(None),
        }
    }
}

impl JobPace {
    /// Charges a batch to the token buckets of `ends`. Returns the allowance that each bucket must
    /// reach before the batch may proceed.
    fn book(&self, ends: &[End], rate: Rate, sizes: [(u64, u64); 2]) -> [Option<(f64, f64)>; 2] {
        let mut flows = locked(&self.flows);
        let mut due = [None; 2];
        for end in ends {
            let (rows, bytes) = sizes[*end as usize];
            let flow = &mut flows[*end as usize];
            flow.refill(rate, Instant::now());
            flow.taken = (flow.taken.0 + rows as f64, flow.taken.1 + bytes as f64);
            due[*end as usize] = Some(flow.taken);
        }
        due
    }

    /// Returns the time until the token buckets reach the allowances in `due`.
    fn left(&self, due: &[Option<(f64, f64)>; 2], rate: Rate) -> Duration {
        let mut flows = locked(&self.flows);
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

/// Returns the batch size in bytes for the given duty cycle and rate limit.
fn portion(pace: &Pace, row_bytes: u64) -> usize {
    let by_load = match pace.open {
        1_000.. => limits::BATCH_BYTES,
        500.. => MEDIUM,
        _ => SMALL,
    };
    let rows = pace.rate.rows.map(|rows| rows.saturating_mul(row_bytes));
    let by_rate = rows.into_iter().chain(pace.rate.bytes).min();
    let by_rate = by_rate.map_or(u64::MAX, |bytes| bytes / OF_A_SECOND);
    by_load.min(usize::try_from(by_rate).unwrap_or(usize::MAX).max(1))
}

/// Applies a job's throttle limits to one work unit.
#[derive(Debug)]
pub struct UnitPace {
    job: Arc<JobPace>,
    obeys: Obeys,
    /// Working time for which the work unit has not slept yet.
    spent: Mutex<Duration>,
    /// Rows and bytes that were read from the source but filtered out, and are not charged yet.
    left_out: Mutex<(u64, u64)>,
    patience: Duration,
    back: watch::Sender<bool>,
    /// The batch size that the work unit must use.
    pub portion: Portion,
}

impl UnitPace {
    pub fn new(job: Arc<JobPace>, obeys: Obeys) -> UnitPace {
        let pace = UnitPace {
            job,
            obeys,
            spent: Mutex::new(Duration::ZERO),
            left_out: Mutex::new((0, 0)),
            patience: FROZEN_MAX,
            back: watch::Sender::new(false),
            portion: Portion::default(),
        };
        pace.cut((0, 0));
        pace
    }

    /// Creates a throttle that waits through pauses of any length, for a work unit that keeps no
    /// transaction open between batches.
    pub fn patient(job: Arc<JobPace>) -> UnitPace {
        UnitPace {
            patience: Duration::MAX,
            ..UnitPace::new(job, Obeys::AsWork)
        }
    }

    /// Updates the batch size from the latest limits and the average row size of the previous
    /// batch.
    fn cut(&self, (rows, bytes): (u64, u64)) {
        let row_bytes = bytes.checked_div(rows);
        let row_bytes = row_bytes.map_or(ROW_BYTES, |bytes| bytes.max(ROW_BYTES_MIN));
        let told = *self.job.told.borrow();
        let bytes = told.map_or(limits::BATCH_BYTES, |(_, pace)| portion(&pace, row_bytes));
        self.portion.set(bytes);
    }

    /// Records filtered rows, which are charged to the source's rate limit with the next batch.
    pub fn left_out(&self, rows: u64, bytes: u64) {
        let mut left_out = locked(&self.left_out);
        *left_out = (left_out.0 + rows, left_out.1 + bytes);
    }

    /// Waits until throttling allows the next batch. Call it once per batch, with the working time
    /// since the previous call. Cancel safe.
    pub async fn pass(
        &self,
        fresh: &Freshness,
        worked: Duration,
        ends: &[End],
        (rows, bytes): (u64, u64),
    ) {
        let left_out = if ends.contains(&End::Source) {
            std::mem::take(&mut *locked(&self.left_out))
        } else {
            (0, 0)
        };
        let read = (rows + left_out.0, bytes + left_out.1);
        self.cut(read);
        if self.obeys == Obeys::Never || self.job.told.borrow().is_none() {
            return;
        }
        let mut told = self.job.told.subscribe();
        self.rest(&mut told, worked).await;
        let rate = |told: &Told| told.map(|(_, pace)| pace.rate).unwrap_or_default();
        let now = rate(&told.borrow_and_update());
        if now.is_free() {
            return;
        }
        let due = self.job.book(ends, now, [read, (rows, bytes)]);
        loop {
            let now = rate(&told.borrow_and_update());
            // This worker's share of the rate is valid only while the leader cannot have reassigned
            // it.
            let left = if fresh.heard_within(Duration::from_millis(KEEP_MS)) {
                self.job.left(&due, now)
            } else {
                Duration::from_millis(50)
            };
            if now.is_free() || left.is_zero() {
                return;
            }
            *locked(&self.job.full) = Some(Instant::now());
            let _ = timeout(left.min(Duration::from_millis(500)), told.changed()).await;
        }
    }

    /// Sleeps in proportion to the working time, according to the current duty cycle.
    async fn rest(&self, told: &mut watch::Receiver<Told>, worked: Duration) {
        let began = Instant::now();
        let mut frozen: Option<Instant> = None;
        let worked = worked + std::mem::take(&mut *locked(&self.spent));
        loop {
            let open = match (self.obeys, *told.borrow_and_update()) {
                (_, None) => 1_000,
                (Obeys::AsFollowing, Some((_, pace))) => u32::from(pace.follow),
                (_, Some((_, pace))) => u32::from(pace.open),
            };
            let left = match open {
                1_000.. => return,
                0 => {
                    let since = *frozen.get_or_insert_with(Instant::now);
                    self.patience.saturating_sub(since.elapsed())
                }
                open => {
                    frozen = None;
                    let rest = worked.saturating_mul(1_000 - open) / open;
                    rest.min(REST_MAX).saturating_sub(began.elapsed())
                }
            };
            if left < GRAIN && frozen.is_none() {
                if began.elapsed() < GRAIN {
                    *locked(&self.spent) = worked;
                }
                return;
            }
            if left.is_zero() {
                self.back.send_replace(true);
                return std::future::pending().await;
            }
            let _ = timeout(left, told.changed()).await;
        }
    }

    /// Completes when the work unit has been paused for so long that it must release its lease.
    pub async fn given_back(&self) {
        let mut back = self.back.subscribe();
        if back.wait_for(|back| *back).await.is_err() {
            std::future::pending().await
        }
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;

    use super::*;
    use crate::fresh::{Moment, Pulse};

    fn pace(open: u16, rows: Option<u64>) -> Pace {
        Pace {
            job: JobId(1),
            no: 1,
            share: 1_000_000,
            rate: Rate { rows, bytes: None },
            open,
            follow: 1_000,
        }
    }

    fn proven() -> Freshness {
        let (fresh, mut pulse) = (Freshness::new(), Pulse::new());
        let seq = pulse.next(Moment::now());
        pulse.heard(seq, 2_000, &fresh);
        fresh
    }

    /// Only the upper bound is checked, because a busy host may achieve a lower rate.
    #[tokio::test]
    async fn a_rate_is_never_passed() {
        let (paces, fresh) = (Paces::default(), proven());
        // Start the clock first, because the allowance accrues as soon as the rate is set.
        let began = Instant::now();
        paces.take(1, &[pace(1_000, Some(10_000))]);
        let units = [(); 3].map(|()| UnitPace::new(paces.of(JobId(1)), Obeys::AsWork));
        let mut rows = 0;
        while began.elapsed() < Duration::from_millis(300) {
            for unit in &units {
                unit.pass(&fresh, Duration::ZERO, &End::ALL, (100, 1_000))
                    .await;
                rows += 100;
            }
        }
        let most = 10_000.0 * began.elapsed().as_secs_f64();
        assert!(f64::from(rows) <= most + 1.0, "{rows} of {most}");
        assert!(paces.held(&fresh)[0].full);
    }

    #[tokio::test]
    async fn what_is_left_out_counts_where_it_was_read() {
        let (paces, fresh) = (Paces::default(), proven());
        paces.take(1, &[pace(1_000, Some(10_000))]);
        let unit = UnitPace::new(paces.of(JobId(1)), Obeys::AsWork);
        unit.left_out(90, 900);
        for _ in 0..2 {
            unit.pass(&fresh, Duration::ZERO, &End::ALL, (10, 100))
                .await;
        }
        let flows = *locked(&unit.job.flows);
        let taken = flows.map(|flow| flow.taken);
        assert_eq!(taken, [(110.0, 1_100.0), (20.0, 200.0)]);
    }

    #[tokio::test]
    async fn rest_is_in_proportion_to_work() {
        let (paces, fresh) = (Paces::default(), proven());
        paces.take(1, &[pace(250, None)]);
        let work = Duration::from_millis(20);
        let timed = async |obeys| {
            let began = Instant::now();
            let unit = UnitPace::new(paces.of(JobId(1)), obeys);
            unit.pass(&fresh, work, &End::ALL, (1, 1)).await;
            began.elapsed()
        };
        assert!(timed(Obeys::AsWork).await >= 3 * work - GRAIN);
        // One fast run suffices, because a busy host can delay the others.
        let mut fastest = Duration::MAX;
        for _ in 0..20 {
            fastest = fastest.min(timed(Obeys::AsFollowing).await);
        }
        assert!(fastest < 3 * work);
    }

    #[test]
    fn whoever_is_held_back_reads_in_small_portions() {
        assert_eq!(portion(&pace(1_000, None), 100), limits::BATCH_BYTES);
        assert_eq!(portion(&pace(700, None), 100), MEDIUM);
        assert_eq!(portion(&pace(60, None), 100), SMALL);
        assert_eq!(portion(&pace(1_000, Some(2_000)), 100), 10_000);
        assert_eq!(portion(&pace(60, Some(0)), 100), 1);
        let paces = Paces::default();
        paces.take(1, &[pace(60, None)]);
        let unit = UnitPace::new(paces.of(JobId(1)), Obeys::AsWork);
        assert_eq!(unit.portion.bytes(), SMALL);
        // Rows that contain only NULLs are batched too.
        paces.take(1, &[pace(1_000, Some(2_000))]);
        unit.cut((5, 0));
        assert_eq!(unit.portion.bytes(), 800);
    }

    #[tokio::test]
    async fn who_may_do_nothing_for_long_is_given_back() {
        let (paces, fresh) = (Paces::default(), proven());
        paces.take(1, &[pace(0, None)]);
        let mut unit = UnitPace::new(paces.of(JobId(1)), Obeys::AsWork);
        unit.patience = Duration::from_millis(30);
        let passing = unit.pass(&fresh, Duration::ZERO, &End::ALL, (1, 1));
        tokio::select! {
            () = passing => panic!("a paused work unit must not proceed"),
            () = unit.given_back() => {}
        }
        assert_eq!(paces.held(&fresh).len(), 1);
        // A work unit without a pause limit continues when the pause ends.
        let unit = UnitPace::patient(paces.of(JobId(1)));
        let mut passing = pin!(unit.pass(&fresh, Duration::ZERO, &End::ALL, (1, 1)));
        assert!(timeout(GRAIN, &mut passing).await.is_err());
        paces.take(1, &[]);
        passing.await;
        assert!(!*unit.back.borrow() && paces.held(&fresh).is_empty());
    }
}
