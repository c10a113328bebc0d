//! Progress counters and wait times of one running work unit, included in reports to the leader.
//!
//! Waits are counted while they are in progress, so the figures keep changing even if the unit is
//! blocked.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use common::change::FollowProgress;
use common::directive::{Busy, Progress};
use common::epoch::Lease;

use crate::connector::clock::now_ms;
use crate::lag::Lag;

/// The cause of a work unit's wait: the source, the target, or the leader's commit decision.
#[derive(Clone, Copy, Debug)]
pub enum Wait {
    Source,
    Target,
    Decision,
}

/// The time spent in one kind of wait.
#[derive(Clone, Copy, Debug, Default)]
struct Spent {
    done: Duration,
    /// Number of waits in progress. `since` is the time at which this number became positive.
    lasting: u32,
    since: Option<Instant>,
}

impl Spent {
    fn total(&self) -> Duration {
        let lasts = self.since.map_or(Duration::ZERO, |since| since.elapsed());
        self.done + lasts
    }
}

/// The progress and replication lag of a CDC task.
#[derive(Debug, Default)]
struct Following {
    progress: Option<Box<FollowProgress>>,
    lag: Lag,
}

/// The progress counters of one work unit. They are only displayed, so relaxed atomic ordering
/// suffices.
#[derive(Debug, Default)]
pub struct Meter {
    rows: AtomicU64,
    bytes: AtomicU64,
    /// Wait times, indexed by [`Wait`].
    spent: Mutex<[Spent; 3]>,
    follow: Mutex<Following>,
    waits_for: Mutex<Option<String>>,
}

/// A guard that measures a wait until it is dropped.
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

    /// Updates the reported progress of a CDC task. Lag is updated separately, by [`Meter::lag`].
    pub fn follow(&self, change: impl FnOnce(&mut FollowProgress)) {
        change(locked(&self.follow).progress.get_or_insert_default());
    }

    /// Calls `change` with the lag tracker and the current time.
    pub fn lag(&self, change: impl FnOnce(&mut Lag, u64)) {
        change(&mut locked(&self.follow).lag, now_ms());
    }

    /// Runs `work` and records its duration as a wait. Nested waits of the same kind are counted
    /// once.
    pub async fn timed<T>(&self, wait: Wait, work: impl Future<Output = T>) -> T {
        let _lasting = self.lasting(wait);
        work.await
    }

    /// Returns the kind of a wait that has been in progress for at least `long`, if any.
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

    /// Sets or clears the description of the sessions that block this work unit.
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

/// Locks a mutex and ignores poisoning. Use it only for data that is consistent even after a panic.
pub fn locked<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
