//! The long timers of a worker, which tests shorten through the environment instead of waiting.

use std::sync::LazyLock;
use std::time::Duration;

use common::base::limits::SCHEMA_POLL_MS;

/// Interval at which a job that applies schema changes looks for new and altered tables.
pub(crate) static SCHEMA_POLL: LazyLock<Duration> =
    LazyLock::new(|| configured("STERNA_TIMER_SCHEMA_POLL_MS", SCHEMA_POLL_MS));
/// Spooling starts after this time, so that a short copy writes nothing twice.
pub(crate) static SPOOL_DELAY: LazyLock<Duration> =
    LazyLock::new(|| configured("STERNA_TIMER_SPOOL_DELAY_MS", 10_000));
/// The time for which the other tables wait for one that is being altered or synced.
pub(crate) static BYPASS_DELAY: LazyLock<Duration> =
    LazyLock::new(|| configured("STERNA_TIMER_BYPASS_DELAY_MS", 500));

fn configured(variable: &str, default_ms: u64) -> Duration {
    let parsed = std::env::var(variable).map_or(Ok(default_ms), |text| text.parse());
    Duration::from_millis(parsed.unwrap_or_else(|_| {
        tracing::warn!("{variable} is not a number of milliseconds; using {default_ms}");
        default_ms
    }))
}
