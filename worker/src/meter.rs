//! How far one running unit is and where its time goes: written by the unit, read by reports. What
//! takes long is counted while it lasts, so that no figure stands still because its unit does.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use common::change::FollowProgress;
use common::directive::{Busy, Progress};
use common::epoch::Lease;

use crate::connector::clock::now_ms;
use crate::lag::Lag;

/// What a unit waits for.
#[derive(Clone, Copy, Debug)]
pub enum Wait {
    Source,
    Target,
    Decision,
}

/// The time that went into one kind of wait.
#[derive(Clone, Copy, Debug, Default)]
struct Spent {
    done: Duration,
    /// Waits of the kind that last, and since when there is one.
    lasting: u32,
    since: Option<Instant>,
}

impl Spent {
    fn total(&self) -> Duration {
        let lasts = self.since.map_or(Duration::ZERO, |since| since.elapsed());
        self.done + lasts
    }
}

/// What a follow task shows.
#[derive(Debug, Default)]
struct Following {
    progress: Option<Box<FollowProgress>>,
    lag: Lag,
}

/// Counters of one unit; relaxed, because nothing but a display depends on them.
#[derive(Debug, Default)]
pub struct Meter {
    rows: AtomicU64,
    bytes: AtomicU64,
    /// By [`Wait`].
    spent: Mutex<[Spent; 3]>,
    follow: Mutex<Following>,
    waits_for: Mutex<Option<String>>,
}

/// A wait that lasts, until it is dropped.
struct Lasting<'a>(&'a Meter, Wait);

impl Drop for Lasting<'_> {
    fn drop(&mut self) {
        let spent = &mut locked(&self.0.spent)[self.1 as usize];
        spent.lasting = spent.lasting.saturating_sub(1);
        if spent.lasting == 0 {
            spent.done = spent.total();
            spent.since = None;
        }
    }
}

impl Meter {
    pub fn add_rows(&self, rows: u64, bytes: u64) {
        self.rows.fetch_add(rows, Ordering::Relaxed);
        self.bytes.fetch_add(bytes, Ordering::Relaxed);
    }

    /// What a follow task shows of itself, but for the lag: that is told by [`Meter::lag`].
    pub fn follow(&self, change: impl FnOnce(&mut FollowProgress)) {
        change(locked(&self.follow).progress.get_or_insert_default());
    }

    /// What is known of how far the target is behind, and the time.
    pub fn lag(&self, change: impl FnOnce(&mut Lag, u64)) {
        change(&mut locked(&self.follow).lag, now_ms());
    }

    /// Runs `work` and books its time, once where one such work is a part of another.
    pub async fn timed<T>(&self, wait: Wait, work: impl Future<Output = T>) -> T {
        let _lasting = self.lasting(wait);
        work.await
    }

    /// What the unit has been waiting for that long, if it is waiting.
    pub fn lasts(&self, long: Duration) -> Option<Wait> {
        let spent = *locked(&self.spent);
        let lasts = |wait: &Wait| {
            let since = spent[*wait as usize].since;
            since.is_some_and(|since| since.elapsed() >= long)
        };
        [Wait::Target, Wait::Source, Wait::Decision]
            .into_iter()
            .find(lasts)
    }

    /// Who is in the unit's way, as people know them; None = nobody.
    pub fn waits_for(&self, who: Option<String>) {
        *locked(&self.waits_for) = who;
    }

    fn lasting(&self, wait: Wait) -> Lasting<'_> {
        let spent = &mut locked(&self.spent)[wait as usize];
        spent.lasting += 1;
        spent.since.get_or_insert_with(Instant::now);
        Lasting(self, wait)
    }

    pub fn progress(&self, lease: Lease) -> Progress {
        let spent = *locked(&self.spent);
        let ms = |wait: Wait| spent[wait as usize].total().as_millis() as u64;
        Progress {
            lease,
            rows: self.rows.load(Ordering::Relaxed),
            bytes: self.bytes.load(Ordering::Relaxed),
            busy: Busy {
                source_ms: ms(Wait::Source),
                target_ms: ms(Wait::Target),
                decision_ms: ms(Wait::Decision),
            },
            follow: self.following(),
            waits_for: locked(&self.waits_for).clone(),
        }
    }

    fn following(&self) -> Option<Box<FollowProgress>> {
        let following = locked(&self.follow);
        let mut progress = following.progress.clone()?;
        let lag = following.lag.ms(now_ms());
        progress.lag_unknown = lag.is_none();
        progress.lag_ms = lag.unwrap_or(0);
        let warning = progress.warning.take();
        progress.warning = warning.or_else(|| progress.log.warning());
        Some(progress)
    }
}

/// Also after a panic: what is kept here is whole at any moment.
pub fn locked<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
