//! The share of a server's connections that Sterna may use, and the endpoints, by URL, whose servers
//! have few or none left.

use std::collections::BTreeMap;
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use common::base::error_code::{Failure, ServerError};
use common::protocol::server_capacity::ServerSharing;

use super::server_instance_pin::number_column;

/// Time for which an endpoint counts as scarce. The leader repeats its directives more often.
const SCARCE_FOR: Duration = Duration::from_secs(3);
/// Time after which a shortage is forgotten. It covers the rollback of a refused work unit.
const FORGET_AFTER: Duration = Duration::from_secs(15);

static SHORTAGES: Mutex<BTreeMap<String, Shortage>> = Mutex::new(BTreeMap::new());
static SHARED_SERVERS: Mutex<BTreeMap<String, ServerSharing>> = Mutex::new(BTreeMap::new());

/// Returns the part of a connection limit that Sterna may use. A tenth, and at least five
/// connections, are reserved for applications, but never more than a quarter.
pub fn usable_connections(limit: u64) -> u32 {
    let reserve = (limit / 10).max(5).min(limit / 4);
    u32::try_from(limit - reserve).unwrap_or(u32::MAX)
}

/// Returns the free connections beyond the reserve under the tightest limit. Each row has a limit
/// and its use; rows without a positive limit are ignored.
pub fn spare_connections(limits: &[Vec<Option<String>>]) -> Option<i64> {
    let spare = |row: &Vec<Option<String>>| {
        let (limit, used) = (number_column(row, 0), number_column(row, 1));
        (limit > 0).then(|| i64::from(usable_connections(limit)) - used as i64)
    };
    limits.iter().filter_map(spare).min()
}

/// Replaces the claims of other jobs on the server of each endpoint.
pub fn set_shared_servers(by_url: &BTreeMap<String, ServerSharing>) {
    let mut shared = SHARED_SERVERS
        .lock()
        .unwrap_or_else(PoisonError::into_inner);
    shared.clone_from(by_url);
}

/// Returns the claims of other jobs on the server of an endpoint.
pub fn sharing(url: &str) -> ServerSharing {
    let shared = SHARED_SERVERS
        .lock()
        .unwrap_or_else(PoisonError::into_inner);
    shared.get(url).copied().unwrap_or_default()
}

struct Shortage {
    seen_at: Instant,
    refusal: Option<(Instant, ServerError)>,
}

fn record(url: &str, refusal: Option<(Instant, ServerError)>) {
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
    record(
        url,
        failure
            .server_error()
            .map(|error| (Instant::now(), error.clone())),
    );
}

/// Returns whether the endpoint's server has refused a connection within the last seconds.
pub(super) fn was_just_refused(url: &str) -> bool {
    let shortages = SHORTAGES.lock().unwrap_or_else(PoisonError::into_inner);
    let refusal = shortages.get(url).and_then(|found| found.refusal.as_ref());
    refusal.is_some_and(|(at, _)| at.elapsed() < SCARCE_FOR)
}

/// Returns whether `failure` has the same cause as the endpoint's last recorded refusal.
pub fn is_refusal(url: &str, failure: &Failure) -> bool {
    let shortages = SHORTAGES.lock().unwrap_or_else(PoisonError::into_inner);
    let refusal = shortages.get(url).and_then(|found| found.refusal.as_ref());
    let both = refusal.zip(failure.server_error());
    both.is_some_and(|((at, refusal), error)| {
        at.elapsed() < FORGET_AFTER && refusal.code == error.code
    })
}
