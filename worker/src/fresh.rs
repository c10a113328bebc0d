//! Tracks how long this worker's leases are certainly valid: from the send time of the last report
//! that the leader acknowledged, for the duration given in the directives. Validity is checked
//! before every statement that creates or drops an object and is not protected by a fence row.
//!
//! A process that resumes after a pause (SIGSTOP, a frozen host) finds its leases expired, because
//! buffered directives acknowledge only old reports. If the pause falls between the check and the
//! statement, the next owner protects the target by terminating the session recorded in the fence.

use std::collections::VecDeque;
use std::time::Duration;

use common::code::Code;
use common::limits;
use tokio::sync::watch;
use tokio::time::{Instant, timeout};

use crate::connector::{Error, Result};
use crate::word::Word;

/// Interval within which reports share one history entry, with the send time of the first.
const GRAIN: Duration = Duration::from_millis(20);

/// A point in time on a clock that keeps running while the process is stopped or the host is
/// suspended. On Linux, [`Instant`] (CLOCK_MONOTONIC) does not count suspension, so the time since
/// boot is recorded too.
#[derive(Clone, Copy, Debug)]
pub struct Moment {
    at: Instant,
    uptime: Option<Duration>,
}

impl Moment {
    pub fn now() -> Moment {
        Moment {
            at: Instant::now(),
            uptime: uptime(),
        }
    }

    fn since(&self, earlier: &Moment) -> Duration {
        let with_sleep = match (earlier.uptime, self.uptime) {
            (Some(then), Some(now)) => now.saturating_sub(then),
            _ => Duration::ZERO,
        };
        let awake = self.at.saturating_duration_since(earlier.at);
        awake.max(with_sleep)
    }
}

/// Returns the time since boot from CLOCK_BOOTTIME. Avoids /proc, which a service manager may hide.
#[cfg(target_os = "linux")]
fn uptime() -> Option<Duration> {
    let time = rustix::time::clock_gettime(rustix::time::ClockId::Boottime);
    Duration::try_from(time).ok()
}

/// Returns `None`: platforms other than Linux use only the monotonic clock.
#[cfg(not(target_os = "linux"))]
fn uptime() -> Option<Duration> {
    None
}

/// The period for which the latest directives guarantee this worker's leases.
#[derive(Clone, Copy, Debug)]
struct Proof {
    sent: Moment,
    keep: Duration,
}

impl Proof {
    fn holds(&self, now: Moment) -> bool {
        now.since(&self.sent) < self.keep
    }
}

/// Assigns sequence numbers to reports and records their send times until the leader acknowledges
/// them.
#[derive(Debug)]
pub struct Pulse {
    seq: u64,
    /// The first sequence number and send time of each group of reports, oldest first.
    sent: VecDeque<(u64, Moment)>,
}

impl Pulse {
    pub fn new() -> Pulse {
        Pulse {
            seq: 0,
            sent: VecDeque::new(),
        }
    }

    /// Returns the sequence number for a report that is about to be sent, and records its send
    /// time.
    pub fn next(&mut self, now: Moment) -> u64 {
        self.seq += 1;
        let grain_is_over = |(_, first): &(u64, Moment)| now.since(first) >= GRAIN;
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
    pub fn heard(&mut self, seq: u64, keep_ms: u64, fresh: &Freshness) {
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
            fresh.0.send_replace(Some(Proof { sent: *sent, keep }));
        }
    }
}

/// The validity period of this worker's leases, shared by all work units.
#[derive(Debug)]
pub struct Freshness(watch::Sender<Option<Proof>>);

impl Freshness {
    pub fn new() -> Freshness {
        Freshness(watch::Sender::new(None))
    }

    /// Returns whether the leader has acknowledged a report that was sent within the last `time`.
    pub fn heard_within(&self, time: Duration) -> bool {
        let heard = |proof: Proof| Moment::now().since(&proof.sent) < time;
        self.0.borrow().is_some_and(heard)
    }

    /// Creates the lease check of one work unit, given the signal that can revoke its lease.
    pub fn of(&self, word: watch::Receiver<Word>) -> Current {
        Current(Some(Watched {
            proof: self.0.subscribe(),
            word,
            patience: Duration::from_millis(limits::FRESH_WAIT_MS),
        }))
    }
}

/// A handle for checking that this worker still holds a work unit's lease.
#[derive(Clone, Debug)]
pub struct Current(Option<Watched>);

#[derive(Clone, Debug)]
struct Watched {
    proof: watch::Receiver<Option<Proof>>,
    word: watch::Receiver<Word>,
    patience: Duration,
}

impl Current {
    /// Returns a check that always succeeds, for work that runs without a lease.
    pub fn always() -> Current {
        Current(None)
    }

    /// Succeeds if the leader cannot have reassigned the work unit. Waits a limited time for
    /// confirmation, to tolerate a leader change or a busy host.
    ///
    /// On error, the caller must not send the protected statement. The error is transient.
    pub async fn still_ours(&self) -> Result<()> {
        let Some(mut at) = self.0.clone() else {
            return Ok(());
        };
        let holds = |proof: &Option<Proof>| proof.is_some_and(|p| p.holds(Moment::now()));
        let waited = timeout(at.patience, at.proof.wait_for(holds)).await;
        let is_ours = waited.is_ok_and(|found| found.is_ok());
        // Check for revocation last: the stop signal is sent before validity is extended.
        if at.word.borrow().stop.is_some() || at.word.has_changed().is_err() {
            let what = "this worker's lease on the work unit was revoked";
            return Err(Error::transient(Code::Internal, what));
        }
        if !is_ours {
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
    use crate::word::Stop;

    const KEEP_MS: u64 = 2_000;

    struct Bench {
        start: Instant,
        pulse: Pulse,
        fresh: Freshness,
        word: watch::Sender<Word>,
        current: Current,
    }

    fn bench() -> Bench {
        let (word, seen) = watch::channel(Word::default());
        let fresh = Freshness::new();
        let mut current = fresh.of(seen);
        if let Some(watched) = &mut current.0 {
            watched.patience = Duration::from_millis(30);
        }
        Bench {
            start: Instant::now(),
            pulse: Pulse::new(),
            fresh,
            word,
            current,
        }
    }

    impl Bench {
        fn moment(&self, ms: u64) -> Moment {
            Moment {
                at: self.start + Duration::from_millis(ms),
                uptime: None,
            }
        }

        fn report(&mut self, ms: u64) -> u64 {
            let at = self.moment(ms);
            self.pulse.next(at)
        }

        fn heard(&mut self, seq: u64) {
            self.pulse.heard(seq, KEEP_MS, &self.fresh);
        }

        fn holds(&self, ms: u64) -> bool {
            let proof = *self.fresh.0.borrow();
            proof.is_some_and(|proof| proof.holds(self.moment(ms)))
        }
    }

    #[test]
    fn what_counts_is_when_a_report_was_sent_not_when_its_echo_came() {
        let mut bench = bench();
        assert!(!bench.holds(0), "no report was acknowledged yet");
        let first = bench.report(100);
        let second = bench.report(350);
        bench.heard(first);
        assert!(bench.holds(2_099));
        assert!(!bench.holds(2_100));
        bench.heard(second);
        assert!(bench.holds(2_349));
        // A process that was paused finds acknowledgements of old reports in its buffers.
        bench.report(60_000);
        bench.heard(second);
        assert!(!bench.holds(60_000));
        // A late acknowledgement of an older report does not shorten validity.
        let third = bench.report(61_000);
        bench.heard(third);
        bench.heard(first);
        assert!(bench.holds(62_999));
    }

    #[test]
    fn a_suspended_machine_counts_its_sleep() {
        let at = Instant::now();
        let moment = |s| Moment {
            at,
            uptime: Some(Duration::from_secs(s)),
        };
        let proof = Proof {
            sent: moment(10),
            keep: Duration::from_secs(2),
        };
        assert!(proof.holds(moment(11)));
        assert!(!proof.holds(moment(13)));
        assert!(uptime().is_none_or(|uptime| uptime > Duration::ZERO));
    }

    #[test]
    fn many_reports_are_remembered_as_one_sent_when_the_first_was() {
        let mut bench = bench();
        let mut last = 0;
        for no in 0..10 * limits::REPORTS_REMEMBERED_MAX as u64 {
            last = bench.report(no * 5);
        }
        assert!(bench.pulse.sent.len() <= limits::REPORTS_REMEMBERED_MAX);
        let end = last * 5;
        bench.heard(1);
        bench.heard(last + 1);
        assert!(!bench.holds(0), "an evicted or unsent report must not extend validity");
        bench.heard(last);
        assert!(bench.holds(end + KEEP_MS - 30));
        assert!(!bench.holds(end + KEEP_MS));
    }

    #[tokio::test]
    async fn a_unit_waits_for_an_echo_and_sees_that_it_was_taken_away() {
        let mut bench = bench();
        let seq = bench.pulse.next(Moment::now());
        let error = bench.current.still_ours().await.expect_err("no report was acknowledged yet");
        assert_eq!(error.failure.code, Code::NoLeader);
        let mut current = bench.current.clone();
        if let Some(watched) = &mut current.0 {
            watched.patience = Duration::from_secs(60);
        }
        let echo = async {
            tokio::task::yield_now().await;
            bench.heard(seq);
        };
        let (found, ()) = futures::future::join(current.still_ours(), echo).await;
        found.expect("the lease was confirmed during the wait");
        let stop = Some(Stop::Away);
        bench.word.send_replace(Word {
            stop,
            ..Word::default()
        });
        bench.heard(seq);
        bench.current.still_ours().await.expect_err("taken away");
    }
}
