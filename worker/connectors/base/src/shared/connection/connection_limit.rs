//! Tracks the endpoints, by URL, whose servers have few or no free connections.

use std::collections::BTreeMap;
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use common::base::error_code::{Failure, ServerError};

/// Time for which an endpoint counts as scarce. The leader repeats its directives more often.
const SCARCE_FOR: Duration = Duration::from_secs(3);
/// Time after which an endpoint that is no longer scarce is forgotten.
const FORGET_AFTER: Duration = Duration::from_secs(600);

static SHORTAGES: Mutex<BTreeMap<String, Shortage>> = Mutex::new(BTreeMap::new());

struct Shortage {
    seen_at: Instant,
    refusal: Option<ServerError>,
}

fn record(url: &str, refusal: Option<ServerError>) {
    let mut shortages = SHORTAGES.lock().unwrap_or_else(PoisonError::into_inner);
    shortages.retain(|_, shortage| shortage.seen_at.elapsed() < FORGET_AFTER);
    let refusal = refusal.or_else(|| shortages.remove(url)?.refusal);
    let seen_at = Instant::now();
    shortages.insert(url.to_owned(), Shortage { seen_at, refusal });
}

/// Records that a job has nearly used up its connection budget on the endpoint.
pub fn mark_scarce(url: &str) {
    record(url, None);
}

/// Returns whether idle and diagnostic connections to the endpoint should be avoided.
pub fn is_scarce(url: &str) -> bool {
    let shortages = SHORTAGES.lock().unwrap_or_else(PoisonError::into_inner);
    let shortage = shortages.get(url);
    shortage.is_some_and(|shortage| shortage.seen_at.elapsed() < SCARCE_FOR)
}

/// Records that the server had no slot for a connection or a prepared transaction.
pub fn record_refusal(url: &str, failure: &Failure) {
    record(url, failure.server_error().cloned());
}

/// Returns whether `failure` has the same cause as the endpoint's last recorded refusal.
pub fn is_refusal(url: &str, failure: &Failure) -> bool {
    let shortages = SHORTAGES.lock().unwrap_or_else(PoisonError::into_inner);
    let refusal = shortages.get(url).and_then(|found| found.refusal.as_ref());
    let both = refusal.zip(failure.server_error());
    both.is_some_and(|(refusal, error)| refusal.code == error.code)
}
