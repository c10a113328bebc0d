//! Forecasts the rate limits and pauses of the next week, so that the estimated completion time
//! accounts for them.

use serde::{Deserialize, Serialize};

use super::time_windows::WeeklySchedule;
use super::{RateLimit, ThrottleSettings};
use crate::base::id::Millis;

/// The rate limit or pause that `max_rate` and the time windows impose from `from_ms` on.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ScheduledLimit {
    pub from_ms: Millis,
    #[serde(default)]
    pub rate: RateLimit,
    #[serde(default)]
    pub paused: bool,
}

/// Returns the limits in effect from `now` for one week. Empty if neither `max_rate` nor a time
/// window is set.
pub fn forecast_limits(settings: &ThrottleSettings, now: Millis) -> Vec<ScheduledLimit> {
    if settings.windows.is_empty() && settings.max_rate.is_free() {
        return Vec::new();
    }
    let week = WeeklySchedule::of(&settings.windows);
    let mut ahead: Vec<ScheduledLimit> = Vec::new();
    for at in std::iter::once(now).chain(week.edges(now)) {
        let allowed = week.at(at);
        let next = ScheduledLimit {
            from_ms: at,
            rate: settings.max_rate.and(allowed.rate),
            paused: allowed.paused.is_some(),
        };
        let same = |last: &ScheduledLimit| (last.rate, last.paused) == (next.rate, next.paused);
        if !ahead.last().is_some_and(same) {
            ahead.push(next);
        }
    }
    ahead
}

/// Estimates the milliseconds needed to copy `rows` rows of `row_bytes` each at `rate` rows per
/// second, subject to the scheduled limits. Returns `None` if the copy would never finish.
pub fn estimate_remaining_ms(
    ahead: &[ScheduledLimit],
    now: Millis,
    (rows, row_bytes): (u64, f64),
    rate: f64,
) -> Option<u64> {
    let mut left = rows as f64;
    for (at, span) in ahead.iter().enumerate() {
        let from = span.from_ms.max(now);
        let until = ahead.get(at + 1).map(|next| next.from_ms);
        if until.is_some_and(|until| until <= now) {
            continue;
        }
        let by_rows = span.rate.rows.map(|max| max as f64);
        let by_bytes = span.rate.bytes.map(|max| max as f64 / row_bytes.max(1.0));
        let limits = by_rows.into_iter().chain(by_bytes);
        let rate = if span.paused {
            0.0
        } else {
            limits.fold(rate, f64::min)
        };
        let needed = left / rate * 1_000.0;
        let lasts = until.map_or(f64::INFINITY, |until| until.since(from) as f64);
        if rate > 0.0 && needed <= lasts {
            return Some(from.since(now) + needed as u64);
        }
        left -= rate * lasts / 1_000.0;
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn scheduled_pause_delays_estimated_completion() {
        let span = |from, rows, paused| ScheduledLimit {
            from_ms: Millis(from),
            rate: RateLimit { rows, bytes: None },
            paused,
        };
        let now = Millis(1_000);
        let ahead = [
            span(0, None, false),
            span(11_000, None, true),
            span(61_000, Some(50), false),
        ];
        // 10 s at 100 rows/s, a pause of 50 s, then 50 rows/s.
        assert_eq!(
            estimate_remaining_ms(&ahead, now, (900, 10.0), 100.0),
            Some(9_000)
        );
        assert_eq!(
            estimate_remaining_ms(&ahead, now, (1_100, 10.0), 100.0),
            Some(62_000)
        );
        assert_eq!(estimate_remaining_ms(&ahead, now, (1_100, 10.0), 0.0), None);
        assert_eq!(
            estimate_remaining_ms(&ahead[..2], now, (1_100, 10.0), 100.0),
            None
        );
        // A new rate limit applies to all remaining rows, regardless of the earlier speed.
        let mut settings = ThrottleSettings::default();
        assert!(super::forecast_limits(&settings, now).is_empty());
        settings.max_rate.rows = Some(50);
        let limited = super::forecast_limits(&settings, now);
        assert_eq!(
            estimate_remaining_ms(&limited, now, (900, 10.0), 100.0),
            Some(18_000)
        );
        // The stricter of the row limit and the byte limit applies.
        for (bytes, ms) in [(5_000, 18_000), (100, 90_000)] {
            settings.max_rate.bytes = Some(bytes);
            let limited = super::forecast_limits(&settings, now);
            assert_eq!(
                estimate_remaining_ms(&limited, now, (900, 10.0), 100.0),
                Some(ms)
            );
        }
    }
}
