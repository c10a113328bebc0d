//! Estimates replication lag at any time, even while the CDC task is blocked.
//!
//! The estimate uses the oldest transaction that was read but not applied, and periodic samples of
//! the end of the source's change log. All times are passed as arguments, in milliseconds of Unix
//! time.

use std::collections::VecDeque;

use common::base::limits::{FOLLOW_LAG_UNKNOWN_MS, FOLLOW_UNREAD_MS};
use common::cdc::{Checkpoint, LogOrder};

/// Maximum number of pending samples of the log's end, which covers more than a minute. When the
/// queue is full, new samples are discarded.
const END_SAMPLES_MAX: usize = 32;

/// A transaction that was read but not yet applied.
#[derive(Clone, Copy, Debug)]
struct UnappliedTransaction {
    end: LogOrder,
    /// The commit time by the source's clock.
    committed_at: u64,
    read_at: u64,
}

/// Estimates the replication lag of one CDC task.
#[derive(Debug, Default)]
pub(crate) struct LagTracker {
    /// The log position up to which all of the job's changes are applied.
    applied_to: LogOrder,
    /// The oldest transaction that was read but not yet applied.
    oldest_unapplied: Option<UnappliedTransaction>,
    /// Samples (time, position) of the log's end that the target has not reached yet, oldest first.
    end_samples: VecDeque<(u64, LogOrder)>,
    /// The time before which all source commits are known to be applied.
    synced_until: Option<u64>,
    /// Whether the last applied transaction was old and the stream has not run empty since, as
    /// between two batches from a spool.
    has_backlog: bool,
    /// The time at which the source last reported its log position.
    last_contact: u64,
    /// Milliseconds by which the source's clock is ahead of the local clock.
    clock_offset_ms: i64,
    /// The time since which the task has been tracing or applying a schema change. That may have no
    /// transaction in the log, and samples of the log's end miss the few changes that follow it on a quiet source.
    schema_change_since: Option<u64>,
}

impl LagTracker {
    /// Records that a transaction ending at position `end` was read.
    pub(crate) fn record_read(&mut self, end: LogOrder, committed_at: u64, now: u64) {
        if end > self.applied_to {
            self.oldest_unapplied.get_or_insert(UnappliedTransaction {
                end,
                committed_at,
                read_at: now,
            });
        }
    }

    /// Records that the target has reached the given checkpoint.
    pub(crate) fn record_applied(&mut self, checkpoint: &Checkpoint, now: u64) {
        let known = self.synced_until.is_some() || self.oldest_unapplied.is_some();
        self.schema_change_since = None;
        self.advance_to(checkpoint.position.order);
        // Ignore the commit time of the initial checkpoint, which can be days old on an idle
        // source.
        if known {
            self.set_synced_until(self.to_local_time(checkpoint.committed_at.0).min(now));
            let age_ms = now.saturating_sub(self.synced_until.unwrap_or(now));
            self.has_backlog = age_ms > FOLLOW_UNREAD_MS;
        }
    }

    /// Records that the task works on a schema change. The lag then grows until the next checkpoint.
    pub(crate) fn record_schema_change(&mut self, now: u64) {
        self.schema_change_since.get_or_insert(now);
    }

    /// Records the offset between the source's clock and the local clock.
    pub(crate) fn record_source_clock(&mut self, source_ms: u64, now: u64) {
        self.clock_offset_ms = source_ms.cast_signed().saturating_sub(now.cast_signed());
    }

    /// Converts a source timestamp to the local clock.
    fn to_local_time(&self, source_ms: u64) -> u64 {
        source_ms.saturating_add_signed(self.clock_offset_ms.saturating_neg())
    }

    /// Records that the stream has no pending events. The source may still be decoding, so this
    /// implies zero lag only if no unapplied position is known.
    pub(crate) fn record_idle(&mut self, now: u64) {
        self.last_contact = now;
        self.has_backlog = false;
        if self.oldest_unapplied.is_none() && self.end_samples.is_empty() {
            self.set_synced_until(now);
        }
    }

    /// Records that all of the job's changes up to position `to` are applied.
    pub(crate) fn advance_to(&mut self, to: LogOrder) {
        self.applied_to = self.applied_to.max(to);
        if self
            .oldest_unapplied
            .is_some_and(|pending| pending.end <= self.applied_to)
        {
            self.oldest_unapplied = None;
        }
        while let Some((sampled_at, _)) = self
            .end_samples
            .front()
            .filter(|(_, end)| *end <= self.applied_to)
        {
            let sampled_at = *sampled_at;
            self.end_samples.pop_front();
            self.set_synced_until(sampled_at);
        }
    }

    /// Records that the source's change log had reached position `end` at time `sampled_at`.
    pub(crate) fn record_log_end(&mut self, end: LogOrder, sampled_at: u64) {
        self.last_contact = sampled_at;
        if end <= self.applied_to && self.end_samples.is_empty() {
            self.set_synced_until(sampled_at);
            self.has_backlog = false;
        } else if self.end_samples.len() < END_SAMPLES_MAX {
            self.end_samples.push_back((sampled_at, end));
        }
    }

    fn set_synced_until(&mut self, until: u64) {
        self.synced_until = self.synced_until.max(Some(until));
    }

    /// Returns the age of the oldest unapplied change in milliseconds, or `None` if it is not known
    /// yet.
    pub(crate) fn lag_ms(&self, now: u64) -> Option<u64> {
        let schema_change_ms = now.saturating_sub(self.schema_change_since.unwrap_or(now));
        Some(self.row_lag_ms(now)?.max(schema_change_ms))
    }

    fn row_lag_ms(&self, now: u64) -> Option<u64> {
        if let Some(pending) = self.oldest_unapplied {
            // Some change logs record the session's timestamp, which a client can set to a future
            // time.
            let since = self
                .to_local_time(pending.committed_at)
                .min(pending.read_at);
            return Some(now.saturating_sub(since));
        }
        let synced_until = self.synced_until?;
        let unread = self.end_samples.front().map(|(sampled_at, _)| *sampled_at);
        let late =
            unread.is_some_and(|sampled_at| now.saturating_sub(sampled_at) > FOLLOW_UNREAD_MS);
        let is_stale =
            now.saturating_sub(self.last_contact.max(synced_until)) > FOLLOW_LAG_UNKNOWN_MS;
        Some(if self.has_backlog || late || is_stale {
            now.saturating_sub(synced_until)
        } else {
            0
        })
    }
}

#[cfg(test)]
mod tests {
    use common::base::id::Millis;
    use common::cdc::Position;

    use super::*;

    fn mark(order: u64, committed_at: u64) -> Checkpoint {
        Checkpoint {
            position: Position {
                order: LogOrder(0, order),
                text: String::new(),
            },
            committed_at: Millis(committed_at),
            ..Checkpoint::default()
        }
    }

    /// Returns a tracker that is in sync at time 1,000 ms.
    fn synced_tracker() -> LagTracker {
        let mut lag = LagTracker::default();
        lag.record_applied(&mark(50, 7), 900);
        assert_eq!(
            lag.lag_ms(950),
            None,
            "the initial checkpoint must not determine the lag"
        );
        lag.record_log_end(LogOrder(0, 50), 1_000);
        assert_eq!(lag.lag_ms(1_100), Some(0));
        lag
    }

    #[test]
    fn lag_grows_from_the_oldest_unapplied_commit() {
        let mut lag = synced_tracker();
        lag.record_read(LogOrder(0, 60), 1_200, 1_200);
        lag.record_read(LogOrder(0, 70), 1_900, 1_900);
        assert_eq!(lag.lag_ms(9_200), Some(8_000));
        // The same transaction is read again after a failure.
        lag.record_applied(&mark(50, 7), 9_300);
        lag.record_read(LogOrder(0, 60), 1_200, 9_300);
        assert_eq!(lag.lag_ms(10_200), Some(9_000));
        lag.record_applied(&mark(70, 1_900), 10_300);
        lag.record_idle(10_300);
        assert_eq!(lag.lag_ms(10_300), Some(0));
    }

    #[test]
    fn a_schema_change_counts_as_lag_on_a_quiet_source() {
        let mut lag = synced_tracker();
        lag.record_schema_change(2_000);
        lag.record_schema_change(5_000);
        lag.record_log_end(LogOrder(0, 50), 6_000);
        assert_eq!(lag.lag_ms(7_000), Some(5_000));
        lag.record_applied(&mark(50, 7), 7_000);
        assert_eq!(lag.lag_ms(7_000), Some(0));
    }

    #[test]
    fn backlog_counts_as_lag_between_batches() {
        let mut lag = LagTracker::default();
        lag.record_applied(&mark(50, 7), 600_000);
        lag.record_log_end(LogOrder(0, 9_000), 600_000);
        lag.record_read(LogOrder(0, 60), 1_000, 600_100);
        lag.record_applied(&mark(60, 1_000), 600_200);
        assert_eq!(lag.lag_ms(601_000), Some(600_000));
        lag.record_read(LogOrder(0, 9_000), 599_900, 601_100);
        lag.record_applied(&mark(9_000, 599_900), 601_200);
        assert_eq!(lag.lag_ms(601_300), Some(0));
    }

    #[test]
    fn unread_log_counts_as_lag() {
        let mut lag = synced_tracker();
        lag.record_log_end(LogOrder(0, 9_000), 6_000);
        assert_eq!(
            lag.lag_ms(7_000),
            Some(0),
            "recent changes may still be in transit"
        );
        lag.advance_to(LogOrder(0, 100));
        lag.record_log_end(LogOrder(0, 9_000), 11_000);
        assert_eq!(lag.lag_ms(61_000), Some(60_000));
        lag.advance_to(LogOrder(0, 9_000));
        assert_eq!(lag.lag_ms(11_500), Some(0));
    }

    #[test]
    fn clock_skew_does_not_count_as_lag() {
        let mut lag = synced_tracker();
        lag.record_source_clock(501_000, 1_000);
        lag.record_read(LogOrder(0, 60), 501_200, 1_200);
        assert_eq!(lag.lag_ms(1_500), Some(300));
        let mut lag = synced_tracker();
        lag.record_source_clock(400, 1_400);
        lag.record_read(LogOrder(0, 60), 300, 1_400);
        assert_eq!(lag.lag_ms(1_500), Some(200), "{lag:?}");
    }

    #[test]
    fn future_commit_time_is_replaced_by_read_time() {
        let mut lag = synced_tracker();
        lag.record_read(LogOrder(0, 60), 4_070_908_800_000, 1_200);
        assert_eq!(lag.lag_ms(9_200), Some(8_000));
    }

    #[test]
    fn lag_grows_while_the_source_is_unresponsive() {
        let lag = synced_tracker();
        assert_eq!(lag.lag_ms(1_000 + FOLLOW_LAG_UNKNOWN_MS), Some(0));
        assert_eq!(lag.lag_ms(101_000), Some(100_000));
    }
}
