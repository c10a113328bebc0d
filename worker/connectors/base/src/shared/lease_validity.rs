//! Tracks how long this worker's leases are certainly valid: from the send time of the last report
//! that the leader acknowledged, for the duration given in the directives. Validity is checked
//! before every statement that creates or drops an object and is not protected by a fence row.
//!
//! A process that resumes after a pause (SIGSTOP, a frozen host) finds its leases expired, because
//! buffered directives acknowledge only old reports. If the pause falls between the check and the
//! statement, the next owner protects the target by terminating the session recorded in the fence.

use std::collections::VecDeque;
use std::time::Duration;

use common::base::error_code::Code;
use common::base::limits;
use tokio::sync::watch;
use tokio::time::{Instant, timeout};

use super::commit_and_stop_signals::UnitSignal;
use crate::{Error, Result};

/// Interval within which reports share one history entry, with the send time of the first.
const HISTORY_GRANULARITY: Duration = Duration::from_millis(20);

/// A point in time on a clock that keeps running while the process is stopped or the host is
/// suspended. On Linux, [`Instant`] (CLOCK_MONOTONIC) does not count suspension, so the time since
/// boot is recorded too.
#[derive(Clone, Copy, Debug)]
pub struct BootInstant {
    at: Instant,
    uptime: Option<Duration>,
}

impl BootInstant {
    pub fn now() -> BootInstant {
        BootInstant {
            at: Instant::now(),
            uptime: uptime(),
        }
    }

    fn since(&self, earlier: &BootInstant) -> Duration {
        let with_sleep = match (earlier.uptime, self.uptime) {
            (Some(then), Some(now)) => now.saturating_sub(then),
            _ => Duration::ZERO,
        };
        let awake = self.at.saturating_duration_since(earlier.at);
        awake.max(with_sleep)
    }
}

/// Returns the time since boot, including suspension. Avoids /proc, which a service manager may hide.
fn uptime() -> Option<Duration> {
    #[cfg(target_os = "linux")]
    let clock = rustix::time::ClockId::Boottime;
    // On macOS this clock counts suspension, unlike the one that `Instant` uses.
    #[cfg(not(target_os = "linux"))]
    let clock = rustix::time::ClockId::Monotonic;
    Duration::try_from(rustix::time::clock_gettime(clock)).ok()
}

/// The period for which the latest directives guarantee this worker's leases.
#[derive(Clone, Copy, Debug)]
struct LeaseWindow {
    sent: BootInstant,
    valid_for: Duration,
}

impl LeaseWindow {
    fn is_valid_at(&self, now: BootInstant) -> bool {
        now.since(&self.sent) < self.valid_for
    }
}

/// Assigns sequence numbers to reports and records their send times until the leader acknowledges
/// them.
#[derive(Debug)]
pub struct ReportHistory {
    seq: u64,
    /// The first sequence number and send time of each group of reports, oldest first.
    sent: VecDeque<(u64, BootInstant)>,
}

impl Default for ReportHistory {
    fn default() -> Self {
        Self::new()
    }
}

impl ReportHistory {
    pub fn new() -> ReportHistory {
        ReportHistory {
            seq: 0,
            sent: VecDeque::new(),
        }
    }

    /// Returns the sequence number for a report that is about to be sent, and records its send
    /// time.
    pub fn next_seq(&mut self, now: BootInstant) -> u64 {
        self.seq += 1;
        let grain_is_over =
            |(_, first): &(u64, BootInstant)| now.since(first) >= HISTORY_GRANULARITY;
        if self.sent.back().is_none_or(grain_is_over) {
            if self.sent.len() == limits::REPORTS_REMEMBERED_MAX {
                self.sent.pop_front();
            }
            self.sent.push_back((self.seq, now));
        }
        self.seq
    }

    /// Extends lease validity after the leader acknowledged report `seq`.
    ///
    /// Must be called after work units were started and stopped for the same directives, so that a
    /// unit which sees the extension also sees a revocation of its lease.
    pub fn acknowledge(&mut self, seq: u64, keep_ms: u64, fresh: &LeaseValidity) {
        if seq > self.seq {
            tracing::warn!(
                seq,
                newest = self.seq,
                "the leader acknowledged a report that was never sent"
            );
            return;
        }
        // A report that is no longer in the history is too old to extend a lease.
        while self.sent.get(1).is_some_and(|(first, _)| *first <= seq) {
            self.sent.pop_front();
        }
        if let Some((_, sent)) = self.sent.front().filter(|(first, _)| *first <= seq) {
            let keep = Duration::from_millis(keep_ms);
            fresh.0.send_replace(Some(LeaseWindow {
                sent: *sent,
                valid_for: keep,
            }));
        }
    }
}

/// The validity period of this worker's leases, shared by all work units.
#[derive(Debug)]
pub struct LeaseValidity(watch::Sender<Option<LeaseWindow>>);

impl Default for LeaseValidity {
    fn default() -> Self {
        Self::new()
    }
}

impl LeaseValidity {
    pub fn new() -> LeaseValidity {
        LeaseValidity(watch::Sender::new(None))
    }

    /// Returns whether the leader has acknowledged a report that was sent within the last `time`.
    pub fn acknowledged_within(&self, time: Duration) -> bool {
        let is_recent = |window: LeaseWindow| BootInstant::now().since(&window.sent) < time;
        self.0.borrow().is_some_and(is_recent)
    }

    /// Creates the lease check of one work unit, given the signal that can revoke its lease.
    pub fn check_for(&self, word: watch::Receiver<UnitSignal>) -> LeaseCheck {
        LeaseCheck(Some(LeaseWatch {
            window: self.0.subscribe(),
            signal: word,
            max_wait: Duration::from_millis(limits::LEASE_CONFIRM_WAIT_MS),
        }))
    }
}

/// A handle for checking that this worker still holds a work unit's lease.
#[derive(Clone, Debug)]
pub struct LeaseCheck(Option<LeaseWatch>);

#[derive(Clone, Debug)]
struct LeaseWatch {
    window: watch::Receiver<Option<LeaseWindow>>,
    signal: watch::Receiver<UnitSignal>,
    max_wait: Duration,
}

impl LeaseCheck {
    /// Returns a check that always succeeds, for work that runs without a lease.
    pub fn always() -> LeaseCheck {
        LeaseCheck(None)
    }

    /// Succeeds if the leader cannot have reassigned the work unit. Waits a limited time for
    /// confirmation, to tolerate a leader change or a busy host.
    ///
    /// On error, the caller must not send the protected statement. The error is transient.
    pub async fn still_ours(&self) -> Result<()> {
        let Some(mut lease) = self.0.clone() else {
            return Ok(());
        };
        let holds = |window: &Option<LeaseWindow>| {
            window.is_some_and(|p| p.is_valid_at(BootInstant::now()))
        };
        let waited = timeout(lease.max_wait, lease.window.wait_for(holds)).await;
        let is_valid = waited.is_ok_and(|found| found.is_ok());
        // Check for revocation last: the stop signal is sent before validity is extended.
        if lease.signal.borrow().stop.is_some() || lease.signal.has_changed().is_err() {
            let what = "this worker's lease on the work unit was revoked";
            return Err(Error::transient(Code::Internal, what));
        }
        if !is_valid {
            let what = "timed out waiting for the leader to confirm this worker's lease on the work \
                 unit";
            return Err(Error::transient(Code::NoLeader, what));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::shared::commit_and_stop_signals::UnitStopReason;

    const KEEP_MS: u64 = 2_000;

    struct Fixture {
        start: Instant,
        history: ReportHistory,
        validity: LeaseValidity,
        signal: watch::Sender<UnitSignal>,
        current: LeaseCheck,
    }

    fn new_fixture() -> Fixture {
        let (word, seen) = watch::channel(UnitSignal::default());
        let fresh = LeaseValidity::new();
        let mut current = fresh.check_for(seen);
        if let Some(watched) = &mut current.0 {
            watched.max_wait = Duration::from_millis(30);
        }
        Fixture {
            start: Instant::now(),
            history: ReportHistory::new(),
            validity: fresh,
            signal: word,
            current,
        }
    }

    impl Fixture {
        fn moment(&self, ms: u64) -> BootInstant {
            BootInstant {
                at: self.start + Duration::from_millis(ms),
                uptime: None,
            }
        }

        fn report(&mut self, ms: u64) -> u64 {
            let at = self.moment(ms);
            self.history.next_seq(at)
        }

        fn acknowledge(&mut self, seq: u64) {
            self.history.acknowledge(seq, KEEP_MS, &self.validity);
        }

        fn is_valid_at(&self, ms: u64) -> bool {
            let window = *self.validity.0.borrow();
            window.is_some_and(|window| window.is_valid_at(self.moment(ms)))
        }
    }

    #[test]
    fn validity_starts_when_the_report_is_sent() {
        let mut bench = new_fixture();
        assert!(!bench.is_valid_at(0), "no report was acknowledged yet");
        let first = bench.report(100);
        let second = bench.report(350);
        bench.acknowledge(first);
        assert!(bench.is_valid_at(2_099));
        assert!(!bench.is_valid_at(2_100));
        bench.acknowledge(second);
        assert!(bench.is_valid_at(2_349));
        // A process that was paused finds acknowledgements of old reports in its buffers.
        bench.report(60_000);
        bench.acknowledge(second);
        assert!(!bench.is_valid_at(60_000));
        // A late acknowledgement of an older report does not shorten validity.
        let third = bench.report(61_000);
        bench.acknowledge(third);
        bench.acknowledge(first);
        assert!(bench.is_valid_at(62_999));
    }

    #[test]
    fn suspended_time_counts_toward_expiry() {
        let at = Instant::now();
        let instant = |s| BootInstant {
            at,
            uptime: Some(Duration::from_secs(s)),
        };
        let window = LeaseWindow {
            sent: instant(10),
            valid_for: Duration::from_secs(2),
        };
        assert!(window.is_valid_at(instant(11)));
        assert!(!window.is_valid_at(instant(13)));
        assert!(uptime().is_none_or(|uptime| uptime > Duration::ZERO));
    }

    #[test]
    fn report_history_is_grouped_and_bounded() {
        let mut bench = new_fixture();
        let mut last = 0;
        for no in 0..10 * limits::REPORTS_REMEMBERED_MAX as u64 {
            last = bench.report(no * 5);
        }
        assert!(bench.history.sent.len() <= limits::REPORTS_REMEMBERED_MAX);
        let end = last * 5;
        bench.acknowledge(1);
        bench.acknowledge(last + 1);
        assert!(
            !bench.is_valid_at(0),
            "an evicted or unsent report must not extend validity"
        );
        bench.acknowledge(last);
        assert!(bench.is_valid_at(end + KEEP_MS - 30));
        assert!(!bench.is_valid_at(end + KEEP_MS));
    }

    #[tokio::test]
    async fn lease_check_waits_for_acknowledgement_and_detects_revocation() {
        let mut bench = new_fixture();
        let seq = bench.history.next_seq(BootInstant::now());
        let error = bench
            .current
            .still_ours()
            .await
            .expect_err("no report was acknowledged yet");
        assert_eq!(error.failure.code, Code::NoLeader);
        let mut current = bench.current.clone();
        if let Some(watched) = &mut current.0 {
            watched.max_wait = Duration::from_secs(60);
        }
        let echo = async {
            tokio::task::yield_now().await;
            bench.acknowledge(seq);
        };
        let (found, ()) = futures::future::join(current.still_ours(), echo).await;
        found.expect("the lease was confirmed during the wait");
        let stop = Some(UnitStopReason::LeaseLost);
        bench.signal.send_replace(UnitSignal {
            stop,
            ..UnitSignal::default()
        });
        bench.acknowledge(seq);
        bench
            .current
            .still_ours()
            .await
            .expect_err("the lease was revoked");
    }
}
