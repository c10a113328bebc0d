//! Estimates replication lag at any time, even while the CDC task is blocked.
//!
//! The estimate uses the oldest transaction that was read but not applied, and periodic samples of
//! the end of the source's change log. All times are passed as arguments, in milliseconds of Unix
//! time.

use std::collections::VecDeque;

use common::change::{LogOrder, Mark};
use common::limits::{FOLLOW_UNHEARD_MS, FOLLOW_UNREAD_MS};

/// Maximum number of pending samples of the log's end, which covers more than a minute. When the
/// queue is full, new samples are discarded.
const ENDS_MAX: usize = 32;

/// A transaction that was read but not yet applied.
#[derive(Clone, Copy, Debug)]
struct Waits {
    end: LogOrder,
    /// The commit time by the source's clock.
    committed_at: u64,
    read: u64,
}

/// Estimates the replication lag of one CDC task.
#[derive(Debug, Default)]
pub struct Lag {
    /// The log position up to which all of the job's changes are applied.
    at: LogOrder,
    /// The oldest transaction that was read but not yet applied.
    waits: Option<Waits>,
    /// Samples (time, position) of the log's end that the target has not reached yet, oldest first.
    ends: VecDeque<(u64, LogOrder)>,
    /// The time before which all source commits are known to be applied.
    whole_until: Option<u64>,
    /// The time at which the source last reported its log position.
    heard: u64,
    /// Milliseconds by which the source's clock is ahead of the local clock.
    ahead: i64,
}

impl Lag {
    /// Records that a transaction ending at position `end` was read.
    pub fn read(&mut self, end: LogOrder, committed_at: u64, now: u64) {
        if end > self.at {
            self.waits.get_or_insert(Waits {
                end,
                committed_at,
                read: now,
            });
        }
    }

    /// Records that the target has reached the given checkpoint.
    pub fn applied(&mut self, mark: &Mark, now: u64) {
        let known = self.whole_until.is_some() || self.waits.is_some();
        self.moved(mark.position.order);
        // Ignore the commit time of the initial checkpoint, which can be days old on an idle
        // source.
        if known {
            self.is_whole(self.here(mark.committed_at.0).min(now));
        }
    }

    /// Records the offset between the source's clock and the local clock.
    pub fn clock(&mut self, theirs: u64, now: u64) {
        self.ahead = theirs.cast_signed().saturating_sub(now.cast_signed());
    }

    /// Converts a source timestamp to the local clock.
    fn here(&self, theirs: u64) -> u64 {
        theirs.saturating_add_signed(self.ahead.saturating_neg())
    }

    /// Records that the stream has no pending events. The source may still be decoding, so this
    /// implies zero lag only if no unapplied position is known.
    pub fn idle(&mut self, now: u64) {
        self.heard = now;
        if self.waits.is_none() && self.ends.is_empty() {
            self.is_whole(now);
        }
    }

    /// Records that all of the job's changes up to position `to` are applied.
    pub fn moved(&mut self, to: LogOrder) {
        self.at = self.at.max(to);
        if self.waits.is_some_and(|waits| waits.end <= self.at) {
            self.waits = None;
        }
        while let Some((asked, _)) = self.ends.front().filter(|(_, end)| *end <= self.at) {
            let asked = *asked;
            self.ends.pop_front();
            self.is_whole(asked);
        }
    }

    /// Records that the source's change log had reached position `end` at time `asked`.
    pub fn ended(&mut self, end: LogOrder, asked: u64) {
        self.heard = asked;
        if end <= self.at && self.ends.is_empty() {
            self.is_whole(asked);
        } else if self.ends.len() < ENDS_MAX {
            self.ends.push_back((asked, end));
        }
    }

    fn is_whole(&mut self, until: u64) {
        self.whole_until = self.whole_until.max(Some(until));
    }

    /// Returns the age of the oldest unapplied change in milliseconds, or `None` if it is not known
    /// yet.
    pub fn ms(&self, now: u64) -> Option<u64> {
        if let Some(waits) = self.waits {
            // Some change logs record the session's timestamp, which a client can set to a future
            // time.
            let since = self.here(waits.committed_at).min(waits.read);
            return Some(now.saturating_sub(since));
        }
        let whole_until = self.whole_until?;
        let unread = self.ends.front().map(|(asked, _)| *asked);
        let late = unread.is_some_and(|asked| now.saturating_sub(asked) > FOLLOW_UNREAD_MS);
        let unheard = now.saturating_sub(self.heard.max(whole_until)) > FOLLOW_UNHEARD_MS;
        Some(if late || unheard {
            now.saturating_sub(whole_until)
        } else {
            0
        })
    }
}

#[cfg(test)]
mod tests {
    use common::change::Position;
    use common::id::Millis;

    use super::*;

    fn mark(order: u64, committed_at: u64) -> Mark {
        Mark {
            position: Position {
                order: LogOrder(0, order),
                text: String::new(),
            },
            committed_at: Millis(committed_at),
            ..Mark::default()
        }
    }

    /// Returns a tracker that is in sync at time 1,000 ms.
    fn quiet() -> Lag {
        let mut lag = Lag::default();
        lag.applied(&mark(50, 7), 900);
        assert_eq!(lag.ms(950), None, "the initial checkpoint must not determine the lag");
        lag.ended(LogOrder(0, 50), 1_000);
        assert_eq!(lag.ms(1_100), Some(0));
        lag
    }

    #[test]
    fn a_target_that_waits_falls_behind_from_the_commit_it_lacks() {
        let mut lag = quiet();
        lag.read(LogOrder(0, 60), 1_200, 1_200);
        lag.read(LogOrder(0, 70), 1_900, 1_900);
        assert_eq!(lag.ms(9_200), Some(8_000));
        // The same transaction is read again after a failure.
        lag.applied(&mark(50, 7), 9_300);
        lag.read(LogOrder(0, 60), 1_200, 9_300);
        assert_eq!(lag.ms(10_200), Some(9_000));
        lag.applied(&mark(70, 1_900), 10_300);
        assert_eq!(lag.ms(10_300), Some(0));
    }

    #[test]
    fn what_is_logged_and_not_read_makes_it_late() {
        let mut lag = quiet();
        lag.ended(LogOrder(0, 9_000), 6_000);
        assert_eq!(lag.ms(7_000), Some(0), "recent changes may still be in transit");
        lag.moved(LogOrder(0, 100));
        lag.ended(LogOrder(0, 9_000), 11_000);
        assert_eq!(lag.ms(61_000), Some(60_000));
        lag.moved(LogOrder(0, 9_000));
        assert_eq!(lag.ms(11_500), Some(0));
    }

    #[test]
    fn another_clock_at_the_source_is_no_lag() {
        let mut lag = quiet();
        lag.clock(501_000, 1_000);
        lag.read(LogOrder(0, 60), 501_200, 1_200);
        assert_eq!(lag.ms(1_500), Some(300));
        let mut lag = quiet();
        lag.clock(400, 1_400);
        lag.read(LogOrder(0, 60), 300, 1_400);
        assert_eq!(lag.ms(1_500), Some(200), "{lag:?}");
    }

    #[test]
    fn a_transaction_from_the_future_waits_since_it_was_read() {
        let mut lag = quiet();
        lag.read(LogOrder(0, 60), 4_070_908_800_000, 1_200);
        assert_eq!(lag.ms(9_200), Some(8_000));
    }

    #[test]
    fn a_source_that_is_silent_may_have_gone_on() {
        let lag = quiet();
        assert_eq!(lag.ms(1_000 + FOLLOW_UNHEARD_MS), Some(0));
        assert_eq!(lag.ms(101_000), Some(100_000));
    }
}
