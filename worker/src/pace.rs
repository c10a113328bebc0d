//! What limits leave to the units of this worker: each asks once a batch, and waits as long as its job's
//! part of a rate and the load of its databases ask. A unit that must wait for long gives itself back:
//! an open transaction is felt by others too.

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

/// Longest rest after one batch: the servers wait for us.
const REST_MAX: Duration = Duration::from_secs(5);
/// A unit that may do nothing for this long is given back.
const FROZEN_MAX: Duration = Duration::from_secs(20);
/// What wasn't used of a rate for longer than this is lost, so that no burst follows.
const CREDIT: f64 = 0.5;
/// Shorter rests are gathered.
const GRAIN: Duration = Duration::from_millis(2);
/// A batch where others are to be spared: less than a millisecond of work.
const SMALL: usize = 16 << 10;
/// The same where the job may go at half its speed and more.
const MEDIUM: usize = 256 << 10;
/// With a rate, no batch is more than this part of a second's.
const OF_A_SECOND: u64 = 20;
/// Of a row, until the first has come.
const ROW_BYTES: u64 = 100;
/// An empty cell fills a batch, too.
const ROW_BYTES_MIN: u64 = 8;

/// What the leader said last, and in which term.
type Told = Option<(u64, Pace)>;

/// The limits of all jobs at this worker.
#[derive(Debug, Default)]
pub struct Paces(Mutex<BTreeMap<JobId, Arc<JobPace>>>);

/// Those of one job.
#[derive(Debug)]
pub struct JobPace {
    told: watch::Sender<Told>,
    /// By [`End`].
    flows: Mutex<[Flow; 2]>,
    /// When a unit last waited for the rate.
    full: Mutex<Option<Instant>>,
}

/// Rows and bytes that were let through, and that might have been by now.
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
    /// Takes the whole set of one leader's orders; a job that isn't in it has no limits.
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

    /// What the units act by, for the leader.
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
    /// Books the rows and bytes of a batch at each end; what must be allowed there until it may go.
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

    /// How long until what is due is allowed.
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

/// Bytes of a batch that is felt no more than it must.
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

/// One unit's way through the limits of its job.
#[derive(Debug)]
pub struct UnitPace {
    job: Arc<JobPace>,
    obeys: Obeys,
    /// Work for which it hasn't rested yet.
    spent: Mutex<Duration>,
    /// Rows and bytes read at the source that are in no batch.
    left_out: Mutex<(u64, u64)>,
    patience: Duration,
    back: watch::Sender<bool>,
    /// In which the unit is to read.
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

    /// Of one that holds nothing open between two batches: it works as others do, and waits as long as it must.
    pub fn patient(job: Arc<JobPace>) -> UnitPace {
        UnitPace {
            patience: Duration::MAX,
            ..UnitPace::new(job, Obeys::AsWork)
        }
    }

    /// How large a batch may be by what was said last, with rows as those of the batch before.
    fn cut(&self, (rows, bytes): (u64, u64)) {
        let row_bytes = bytes.checked_div(rows);
        let row_bytes = row_bytes.map_or(ROW_BYTES, |bytes| bytes.max(ROW_BYTES_MIN));
        let told = *self.job.told.borrow();
        let bytes = told.map_or(limits::BATCH_BYTES, |(_, pace)| portion(&pace, row_bytes));
        self.portion.set(bytes);
    }

    /// What was read at the source and goes no further counts there with the next batch.
    pub fn left_out(&self, rows: u64, bytes: u64) {
        let mut left_out = locked(&self.left_out);
        *left_out = (left_out.0 + rows, left_out.1 + bytes);
    }

    /// Called once a batch, with the time that went into work since the last call: returns when the next
    /// may be worked on. Safe to drop while it waits.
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
            // A part holds only as long as the leader can't have given it to others.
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

    /// Rests in proportion to the work, as long as that is asked for.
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

    /// Ends when the unit has waited too long to be kept.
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

    /// On a busy machine it may be less, but never more.
    #[tokio::test]
    async fn a_rate_is_never_passed() {
        let (paces, fresh) = (Paces::default(), proven());
        // Before the rate is there: it counts from then on.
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
        // Once without a rest is enough: on a busy machine other things take their time.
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
        // Rows of nothing but NULLs come in batches, too.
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
        // Whoever has patience goes on where it is, when the pause ends.
        let unit = UnitPace::patient(paces.of(JobId(1)));
        let mut passing = pin!(unit.pass(&fresh, Duration::ZERO, &End::ALL, (1, 1)));
        assert!(timeout(GRAIN, &mut passing).await.is_err());
        paces.take(1, &[]);
        passing.await;
        assert!(!*unit.back.borrow() && paces.held(&fresh).is_empty());
    }
}
