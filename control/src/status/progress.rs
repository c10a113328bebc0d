//! Computes throughput, percentage and ETA from progress samples, without I/O or a clock.
//!
//! The percentage never exceeds 100: a row estimate that turns out too low is raised and marked as
//! adjusted.

use std::collections::VecDeque;
use std::time::Duration;

use super::{JobStatus, TableStatus};
use crate::state::Phase;
use common::throttle::estimate_remaining_ms;

/// The period over which the current rate is measured.
const RATE_WINDOW: Duration = Duration::from_secs(15);
/// Maximum number of samples kept. More would not improve the rate.
const SAMPLES_MAX: usize = 128;

/// Measures the rate of a growing row count.
#[derive(Debug, Default)]
pub struct RateMeter {
    samples: VecDeque<(Duration, u64)>,
    first: Option<(Duration, u64)>,
}

impl RateMeter {
    /// Records the row count at time `at`, measured from any fixed starting point.
    pub fn record(&mut self, at: Duration, rows: u64) {
        self.first.get_or_insert((at, rows));
        // The count drops when a worker fails with uncommitted rows. Restart the window in that
        // case.
        if self.samples.back().is_some_and(|(_, last)| *last > rows) {
            self.samples.clear();
        }
        self.samples.push_back((at, rows));
        while self.samples.len() > SAMPLES_MAX
            || self
                .samples
                .front()
                .is_some_and(|(t, _)| at - *t > RATE_WINDOW)
        {
            self.samples.pop_front();
        }
    }

    /// Returns the rows per second over the recent samples.
    pub fn rate(&self) -> Option<f64> {
        per_second(*self.samples.front()?, *self.samples.back()?)
    }

    /// Returns the rows per second since the first sample.
    fn overall_rate(&self) -> Option<f64> {
        per_second(self.first?, *self.samples.back()?)
    }

    /// Estimates the shortest and longest time for `rows` more rows, from the recent rate and the
    /// overall rate.
    pub fn unlimited_eta(&self, rows: u64) -> Option<(Duration, Duration)> {
        let (a, b) = (self.rate()?, self.overall_rate()?);
        let (slow, fast) = (a.min(b), a.max(b));
        if slow <= 0.0 {
            return None;
        }
        let time = |rate: f64| Duration::try_from_secs_f64(rows as f64 / rate).ok();
        Some((time(fast)?, time(slow)?))
    }

    /// Estimates the shortest and longest time for `rows` more rows of `row_bytes` each, allowing
    /// for the job's scheduled rate limits and pauses.
    pub fn eta(
        &self,
        status: &JobStatus,
        rows: u64,
        row_bytes: f64,
    ) -> Option<(Duration, Duration)> {
        let (fast, slow) = self.unlimited_eta(rows)?;
        let limits = status.throttle.as_ref().map(|throttle| &throttle.ahead);
        let Some(ahead) = limits.filter(|ahead| !ahead.is_empty()) else {
            return Some((fast, slow));
        };
        let by_clock = |alone: Duration| {
            let rate = rows as f64 / alone.as_secs_f64().max(0.001);
            let ms = estimate_remaining_ms(ahead, status.now_ms, (rows, row_bytes), rate)?;
            Some(Duration::from_millis(ms))
        };
        Some((by_clock(fast)?, by_clock(slow)?))
    }
}

fn per_second(from: (Duration, u64), until: (Duration, u64)) -> Option<f64> {
    let time = until.0.checked_sub(from.0)?.as_secs_f64();
    (time >= 0.2 && until.1 >= from.1).then(|| (until.1 - from.1) as f64 / time)
}

/// Formats an ETA as one value, such as `~9 s`, or as a range if its bounds differ.
pub fn format_eta((low, high): (Duration, Duration)) -> String {
    let text = |time: Duration| match time.as_secs() {
        seconds @ 0..60 => format!("{} s", seconds.max(1)),
        seconds @ 60..600 => format!("{}m{:02}s", seconds / 60, seconds % 60 / 10 * 10),
        seconds @ 600..7_200 => format!("{} min", seconds.div_ceil(60)),
        seconds => format!("{} h", seconds.div_ceil(3_600)),
    };
    let (low, high) = (text(low), text(high));
    if low == high {
        format!("~{low}")
    } else {
        format!("{low} – {high}")
    }
}

/// The number of rows copied, out of an estimated total.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RowProgress {
    pub done: u64,
    /// Estimated total number of rows. Never less than `done`.
    pub total: u64,
    /// True if the source's row estimate was missing or too low and has been raised.
    pub adjusted: bool,
    pub finished: bool,
}

impl RowProgress {
    pub fn new(done: u64, estimate: u64, finished: bool) -> RowProgress {
        let rebased = !finished && done >= estimate;
        let total = match (finished, rebased) {
            (true, _) => done,
            // The copy is unfinished, so some rows remain. Assume 5% of those copied so far.
            (_, true) => done + done / 20 + 1,
            _ => estimate,
        };
        RowProgress {
            done,
            total,
            adjusted: rebased,
            finished,
        }
    }

    /// Returns the percentage copied, which reaches 100 only when the copy has finished.
    pub fn percent(&self) -> u64 {
        if self.finished {
            100
        } else {
            (self.done * 100 / self.total.max(1)).min(99)
        }
    }

    pub fn remaining(&self) -> u64 {
        self.total - self.done
    }
}

/// Returns the copy progress of one table.
pub fn table_progress(table: &TableStatus) -> RowProgress {
    let finished = is_copied(table);
    let done = table.rows_copied + if finished { 0 } else { table.rows_in_flight };
    RowProgress::new(done, table.rows_estimated, finished)
}

/// Returns true if all partitions of the table are committed.
pub fn is_copied(table: &TableStatus) -> bool {
    table.partitions_committed >= table.partitions
}

/// Returns the copy progress of the whole job. It is summed per table, so that one wrong estimate
/// does not distort the others.
pub fn total_progress(status: &JobStatus) -> RowProgress {
    let shares = status.tables.iter().map(table_progress);
    let zero = RowProgress {
        done: 0,
        total: 0,
        adjusted: false,
        finished: !status.tables.is_empty() || status.phase == Phase::Completed,
    };
    shares.fold(zero, |sum, share| RowProgress {
        done: sum.done + share.done,
        total: sum.total + share.total,
        adjusted: sum.adjusted || share.adjusted,
        finished: sum.finished && share.finished,
    })
}

/// Returns the mean size of the rows that remain to be copied, or of all rows if the copy is
/// complete. Uses each table's copied rows if there are any, and otherwise the source's estimate.
pub fn mean_row_bytes(tables: &[TableStatus]) -> f64 {
    let all_copied = tables.iter().all(is_copied);
    let (mut rows, mut bytes) = (0.0, 0.0);
    for table in tables {
        let each = match table.rows_copied {
            0 => table.bytes_estimated as f64 / table.rows_estimated.max(1) as f64,
            copied => table.bytes_copied as f64 / copied as f64,
        };
        let share = table_progress(table);
        let counted = if all_copied {
            share.total
        } else {
            share.remaining()
        } as f64;
        rows += counted;
        bytes += counted * each;
    }
    bytes / f64::max(rows, 1.0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn percent_never_passes_100() {
        let share = RowProgress::new(50, 100, false);
        assert_eq!((share.percent(), share.adjusted), (50, false));
        let passed = RowProgress::new(250, 100, false);
        assert!(passed.percent() < 100 && passed.adjusted && passed.remaining() > 0);
        assert_eq!(RowProgress::new(250, 100, true).percent(), 100);
        assert_eq!(RowProgress::new(0, 0, false).percent(), 0);
        assert_eq!(RowProgress::new(0, 0, true).percent(), 100);
    }

    #[test]
    fn rate_uses_recent_samples_and_is_never_negative() {
        let mut meter = RateMeter::default();
        for second in 0..60 {
            meter.record(Duration::from_secs(second), second * 100);
        }
        assert_eq!(meter.rate().map(f64::round), Some(100.0));
        meter.record(Duration::from_secs(60), 10);
        assert_eq!(meter.rate(), None);
        meter.record(Duration::from_secs(61), 60);
        assert_eq!(meter.rate(), Some(50.0));
    }

    #[test]
    fn eta_is_formatted_as_a_range() {
        let band = (Duration::from_secs(310), Duration::from_secs(365));
        assert_eq!(format_eta(band), "5m10s – 6m00s");
        let same = (Duration::from_secs(9), Duration::from_secs(9));
        assert_eq!(format_eta(same), "~9 s");
    }

    #[test]
    fn row_size_is_weighted_by_remaining_rows() {
        let table = |rows: u64, bytes: u64, committed: u32| -> TableStatus {
            let table = serde_json::json!({
                "name": "t", "rows_estimated": 100, "bytes_estimated": 5_000,
                "rows_copied": rows, "bytes_copied": bytes, "rows_in_flight": 0,
                "partitions": 2, "partitions_committed": committed,
                "indexed": false, "verified": false, "digest": "",
            });
            serde_json::from_value(table).expect("a table")
        };
        let wide = || table(100, 100_000, 2);
        // 50 rows of 20 bytes, and 100 of 50.
        let left = [wide(), table(50, 1_000, 1), table(0, 0, 0)];
        assert_eq!(mean_row_bytes(&left) as u64, 40);
        assert_eq!(mean_row_bytes(&[wide()]) as u64, 1_000);
    }
}
