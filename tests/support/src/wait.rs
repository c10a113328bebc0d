//! Polls for conditions with a deadline. Tests sleep only through this module.

use std::future::Future;
use std::time::{Duration, Instant};

/// Polling intervals as (elapsed ms, interval ms). The interval grows because a poll often starts a
/// process.
const POLL_INTERVALS: [(u64, u64); 3] = [(4_000, 250), (1_000, 100), (0, 25)];

/// The minimum timeout of every wait, regardless of the requested deadline. Test machines may be
/// slow or busy, and a long timeout costs nothing when a test passes. Tests of latency must measure
/// it instead of relying on a timeout.
pub const MIN_TIMEOUT: Duration = Duration::from_secs(240);

/// Polls `check` until it returns `Some`. Panics with the description `what` after `deadline` or
/// [`MIN_TIMEOUT`], whichever is longer.
pub async fn until<T, F, Fut>(what: &str, deadline: Duration, mut check: F) -> T
where
    F: FnMut() -> Fut,
    Fut: Future<Output = Option<T>>,
{
    let started = Instant::now();
    let deadline = deadline.max(MIN_TIMEOUT);
    loop {
        if let Some(found) = check().await {
            return found;
        }
        assert!(
            started.elapsed() < deadline,
            "timed out after {deadline:?} waiting for {what}"
        );
        let waited = started.elapsed();
        let mut steps = POLL_INTERVALS.into_iter();
        let step = steps.find(|(after, _)| waited >= Duration::from_millis(*after));
        let (_, again) = step.expect("the last interval applies from 0 ms");
        tokio::time::sleep(Duration::from_millis(again)).await;
    }
}

/// Sleeps for `time`. Intended for pacing polls and workload writes.
pub async fn pause(time: Duration) {
    tokio::time::sleep(time).await;
}

/// Returns a duration of `n` seconds.
pub fn secs(n: u64) -> Duration {
    Duration::from_secs(n)
}
