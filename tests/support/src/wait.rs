//! Polls for conditions with a deadline. Tests sleep only through this module.

use std::future::Future;
use std::time::{Duration, Instant};

const POLL_INTERVAL_MIN: Duration = Duration::from_millis(25);
const POLL_INTERVAL_MAX: Duration = Duration::from_millis(250);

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
        let check_started = Instant::now();
        if let Some(found) = check().await {
            return found;
        }
        assert!(
            started.elapsed() < deadline,
            "timed out after {deadline:?} waiting for {what}"
        );
        pause(poll_interval(started.elapsed(), check_started.elapsed())).await;
    }
}

/// Returns the pause before the next check. A check that starts a process or opens a connection
/// takes CPU time from the job that it waits for, so a slow check is repeated less often.
fn poll_interval(waited: Duration, check_time: Duration) -> Duration {
    let interval = (waited / 16).max(check_time * 8);
    interval.clamp(POLL_INTERVAL_MIN, POLL_INTERVAL_MAX)
}

/// Sleeps for `time`. Intended for pacing polls and workload writes.
pub async fn pause(time: Duration) {
    tokio::time::sleep(time).await;
}

/// Returns a duration of `n` seconds.
pub fn secs(n: u64) -> Duration {
    Duration::from_secs(n)
}
