//! Progress counters and wait times of one running work unit, included in reports to the leader.
//!
//! Waits are counted while they are in progress, so the figures keep changing even if the unit is
//! blocked.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use common::cdc::CdcWarning;
use common::cdc::FollowProgress;
use common::cdc::table_counts::TableCounts;
use common::protocol::lease::Lease;
use common::protocol::messages::{UnitProgress, WaitTimes};
use common::protocol::observations::IndexProgress;
use connector_base::shared::clock::now_ms;

use super::replication_lag::LagTracker;

/// The cause of a work unit's wait: the source, the target, or the leader's commit decision.
#[derive(Clone, Copy, Debug)]
pub enum WaitOn {
    Source,
    Target,
    Decision,
}

/// The time spent in one kind of wait.
#[derive(Clone, Copy, Debug, Default)]
struct WaitTime {
    completed: Duration,
    /// Number of waits in progress. `since` is the time at which this number became positive.
    active: u32,
    since: Option<Instant>,
}

impl WaitTime {
    fn total(&self) -> Duration {
        let lasts = self.since.map_or(Duration::ZERO, |since| since.elapsed());
        self.completed + lasts
    }
}

/// The progress and replication lag of a CDC task.
#[derive(Debug, Default)]
struct CdcMeter {
    progress: Option<Box<FollowProgress>>,
    lag: LagTracker,
}

/// The progress counters of one work unit. They are only displayed, so relaxed atomic ordering
/// suffices.
#[derive(Debug, Default)]
pub struct ProgressMeter {
    rows: AtomicU64,
    bytes: AtomicU64,
    /// Wait times, indexed by [`WaitOn`].
    wait_times: Mutex<[WaitTime; 3]>,
    cdc: Mutex<CdcMeter>,
    /// The committed counts of a CDC task, and the last table that was reported.
    table_counts: Mutex<Option<(TableCounts, u32)>>,
    blocker: Mutex<Option<String>>,
    index: Mutex<Option<IndexProgress>>,
    shard_warning: Mutex<Option<String>>,
}

/// A guard that measures a wait until it is dropped.
struct WaitGuard<'a>(&'a ProgressMeter, WaitOn);

impl Drop for WaitGuard<'_> {
    fn drop(&mut self) {
        let spent = &mut lock_unpoisoned(&self.0.wait_times)[self.1 as usize];
        spent.active = spent.active.saturating_sub(1);
        if spent.active == 0 {
            spent.completed = spent.total();
            spent.since = None;
        }
    }
}

impl ProgressMeter {
    pub(crate) fn add_rows(&self, rows: u64, bytes: u64) {
        self.rows.fetch_add(rows, Ordering::Relaxed);
        self.bytes.fetch_add(bytes, Ordering::Relaxed);
    }

    /// Updates the reported progress of a CDC task. Lag is updated separately, by
    /// [`ProgressMeter::update_lag`].
    pub(crate) fn update_cdc(&self, change: impl FnOnce(&mut FollowProgress)) {
        change(lock_unpoisoned(&self.cdc).progress.get_or_insert_default());
    }

    pub(crate) fn update_table_counts<T>(&self, change: impl FnOnce(&mut TableCounts) -> T) -> T {
        change(
            &mut lock_unpoisoned(&self.table_counts)
                .get_or_insert_default()
                .0,
        )
    }

    /// Returns the counts of the next `limit` tables, if the work unit counts changes.
    pub(crate) fn table_counts(&self, limit: usize) -> Option<TableCounts> {
        let mut guard = lock_unpoisoned(&self.table_counts);
        let (counts, cursor) = guard.as_mut()?;
        Some(counts.next_page(cursor, limit))
    }

    /// Calls `change` with the lag tracker and the current time.
    pub(crate) fn update_lag(&self, change: impl FnOnce(&mut LagTracker, u64)) {
        change(&mut lock_unpoisoned(&self.cdc).lag, now_ms());
    }

    /// Runs `work` and records its duration as a wait. Nested waits of the same kind are counted
    /// once.
    pub async fn timed<T>(&self, wait: WaitOn, work: impl Future<Output = T>) -> T {
        let _lasting = self.start_wait(wait);
        work.await
    }

    /// Returns the kind of a wait that has been in progress for at least `long`, if any.
    pub(crate) fn wait_longer_than(&self, long: Duration) -> Option<WaitOn> {
        let spent = *lock_unpoisoned(&self.wait_times);
        let lasts = |wait: &WaitOn| {
            let since = spent[*wait as usize].since;
            since.is_some_and(|since| since.elapsed() >= long)
        };
        [WaitOn::Target, WaitOn::Source, WaitOn::Decision]
            .into_iter()
            .find(lasts)
    }

    /// Sets or clears the description of the sessions that block this work unit.
    pub(crate) fn set_blocker(&self, blocker: Option<String>) {
        *lock_unpoisoned(&self.blocker) = blocker;
    }

    pub(crate) fn set_index_progress(&self, progress: IndexProgress) {
        *lock_unpoisoned(&self.index) = Some(progress);
    }

    pub(crate) fn index_progress(&self) -> Option<IndexProgress> {
        lock_unpoisoned(&self.index).clone()
    }

    /// Sets or clears the warning about a shard's unreplicated tables and colliding keys.
    pub(crate) fn set_shard_warning(&self, warning: Option<String>) {
        *lock_unpoisoned(&self.shard_warning) = warning;
    }

    pub(crate) fn shard_warning(&self) -> Option<String> {
        lock_unpoisoned(&self.shard_warning).clone()
    }

    fn start_wait(&self, wait: WaitOn) -> WaitGuard<'_> {
        let spent = &mut lock_unpoisoned(&self.wait_times)[wait as usize];
        spent.active += 1;
        spent.since.get_or_insert_with(Instant::now);
        WaitGuard(self, wait)
    }

    pub fn progress(&self, lease: Lease) -> UnitProgress {
        let spent = *lock_unpoisoned(&self.wait_times);
        let ms = |wait: WaitOn| spent[wait as usize].total().as_millis() as u64;
        UnitProgress {
            lease,
            rows: self.rows.load(Ordering::Relaxed),
            bytes: self.bytes.load(Ordering::Relaxed),
            busy: WaitTimes {
                source_ms: ms(WaitOn::Source),
                target_ms: ms(WaitOn::Target),
                decision_ms: ms(WaitOn::Decision),
            },
            follow: self.cdc_progress(),
            waits_for: lock_unpoisoned(&self.blocker).clone(),
        }
    }

    fn cdc_progress(&self) -> Option<Box<FollowProgress>> {
        let following = lock_unpoisoned(&self.cdc);
        let mut progress = following.progress.clone()?;
        let lag = following.lag.lag_ms(now_ms());
        progress.lag_unknown = lag.is_none();
        progress.lag_ms = lag.unwrap_or(0);
        if progress.log.is_headroom_low() {
            progress.warning.get_or_insert(CdcWarning::LowHeadroom);
        }
        Some(progress)
    }
}

/// Locks a mutex and ignores poisoning. Use it only for data that is consistent even after a panic.
pub(crate) fn lock_unpoisoned<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
