//! Waiting for a condition with a deadline: the only place of the tests where time passes.

use std::future::Future;
use std::time::{Duration, Instant};

/// After so long (ms) a condition is looked at again every so often (ms): a look is often a process.
const POLL: [(u64, u64); 3] = [(4_000, 250), (1_000, 100), (0, 25)];

/// No wait is given up earlier, whatever its deadline says: a machine may be slow and compute for other tests, and
/// a long deadline costs nothing where all is well. What must happen *fast* is measured, not waited for.
pub const LEAST: Duration = Duration::from_secs(240);

/// Looks until `check` returns something; panics with `what` when the deadline (or [`LEAST`]) has passed.
pub async fn until<T, F, Fut>(what: &str, deadline: Duration, mut check: F) -> T
where
    F: FnMut() -> Fut,
    Fut: Future<Output = Option<T>>,
{
    let started = Instant::now();
    let deadline = deadline.max(LEAST);
    loop {
        if let Some(found) = check().await {
            return found;
        }
        assert!(
            started.elapsed() < deadline,
            "timed out after {deadline:?} waiting for {what}"
        );
        let waited = started.elapsed();
        let mut steps = POLL.into_iter();
        let step = steps.find(|(after, _)| waited >= Duration::from_millis(*after));
        let (_, again) = step.expect("the last interval applies from 0 ms");
        tokio::time::sleep(Duration::from_millis(again)).await;
    }
}

/// Lets time pass: between two looks of a watcher, two writes of a load.
pub async fn pause(time: Duration) {
    tokio::time::sleep(time).await;
}

/// Seconds, for deadlines that read well.
pub fn secs(n: u64) -> Duration {
    Duration::from_secs(n)
}
