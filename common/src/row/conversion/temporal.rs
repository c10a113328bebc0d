//! Parses and formats timestamps, durations and counts of time units, all as nanoseconds.
//!
//! Nothing is rounded here. The value checks detect digits that the target cannot store.

use jiff::SignedDuration;
use jiff::civil::{Date, DateTime, Time};
use jiff::fmt::temporal::Pieces;

use crate::row::canonical_text::{expand_exponent, split_decimal};
use crate::schema::CanonicalType;

const SECOND_NS: i128 = 1_000_000_000;
const HOUR_NS: i128 = 3_600 * SECOND_NS;
const EPOCH: DateTime = Date::constant(1970, 1, 1).at(0, 0, 0, 0);
/// Number of fractional digits of a count that are evaluated exactly.
const COUNT_DIGITS: usize = 18;

/// A parsed ISO 8601 date or timestamp.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct IsoTimestamp {
    /// The time since 1970-01-01 UTC.
    pub epoch_ns: i128,
    pub has_offset: bool,
}

/// Parses an ISO 8601 date or timestamp of the years 1 to 9999. Also accepts a space before the time
/// and the offset, and the 14 digits `YYYYMMDDHHMMSS`.
pub fn parse_iso8601(text: &str) -> Option<IsoTimestamp> {
    let text = if text.len() == 14 && text.bytes().all(|byte| byte.is_ascii_digit()) {
        format!("{}T{}", &text[..8], &text[8..])
    } else {
        text.replace(" +", "+")
            .replace(" -", "-")
            .replace(" Z", "Z")
    };
    let pieces = Pieces::parse(&text).ok()?;
    let time = pieces.time().unwrap_or(Time::midnight());
    // The parser reads a leap second as second 59.
    let is_leap_second = time.second() == 59
        && [
            format!("{:02}:60", time.minute()),
            format!("T{:02}{:02}60", time.hour(), time.minute()),
        ]
        .iter()
        .any(|leap| text.contains(leap));
    let offset = pieces.to_numeric_offset();
    let epoch_ns = pieces
        .date()
        .to_datetime(time)
        .duration_since(EPOCH)
        .as_nanos()
        - i128::from(offset.map_or(0, |offset| offset.seconds())) * SECOND_NS;
    let is_valid = !is_leap_second
        && pieces.time_zone_annotation().is_none()
        && to_datetime(epoch_ns).is_some();
    is_valid.then_some(IsoTimestamp {
        epoch_ns,
        has_offset: offset.is_some(),
    })
}

fn to_datetime(epoch_ns: i128) -> Option<DateTime> {
    let seconds = i64::try_from(epoch_ns / SECOND_NS).ok()?;
    let elapsed = SignedDuration::new(seconds, (epoch_ns % SECOND_NS) as i32);
    EPOCH.checked_add(elapsed).ok().filter(|at| at.year() > 0)
}

pub(super) fn format_timestamp(epoch_ns: i128) -> Option<String> {
    to_datetime(epoch_ns).map(|at| format!("{} {}", at.date(), at.time()))
}

/// Adds one to the last of the `digits` fractional digits of a timestamp or duration.
pub(crate) fn next_time(text: &str, digits: u8) -> Option<String> {
    let step_ns = SECOND_NS / 10_i128.pow(digits.into());
    match parse_iso8601(text) {
        Some(at) => format_timestamp(at.epoch_ns + step_ns),
        None if text.starts_with('-') => format_duration(parse_duration(text)? - step_ns),
        None => format_duration(parse_duration(text)? + step_ns),
    }
}

/// Formats a timestamp as type `to`. Only midnight can become a date.
fn format_as(epoch_ns: i128, to: &CanonicalType) -> Option<String> {
    let text = format_timestamp(epoch_ns)?;
    match to {
        CanonicalType::Date => text.strip_suffix(" 00:00:00").map(str::to_owned),
        _ => Some(text),
    }
}

pub(super) fn from_iso8601(text: &str, to: &CanonicalType) -> Option<String> {
    // MySQL pads the text in a BINARY column with NUL bytes.
    match text.trim_end_matches('\0') {
        infinite @ ("infinity" | "-infinity") => Some(infinite.to_owned()),
        text => format_as(parse_iso8601(text)?.epoch_ns, to),
    }
}

/// Converts a count since 1970. A dynamically typed column often also holds the text of its
/// `CURRENT_TIMESTAMP` default.
pub(super) fn from_epoch(text: &str, unit_ns: u64, to: &CanonicalType) -> Option<String> {
    match parse_count(text, unit_ns) {
        Some(epoch_ns) => format_as(epoch_ns, to),
        None => from_iso8601(text, to),
    }
}

/// Parses a decimal count of units into nanoseconds. A remainder sets the last bit, so that the
/// result is never mistaken for a whole number of microseconds.
pub(super) fn parse_count(text: &str, unit_ns: u64) -> Option<i128> {
    let expanded = expand_exponent(text.as_bytes());
    let (whole, fraction) = split_decimal(expanded.as_deref().unwrap_or(text.as_bytes()))?;
    let scaled = |digits: &[u8]| {
        let append =
            |sum: i128, digit: &u8| sum.checked_mul(10)?.checked_add((digit - b'0').into());
        digits
            .iter()
            .try_fold(0, append)?
            .checked_mul(unit_ns.into())
    };
    let (exact, rest) = fraction.split_at(fraction.len().min(COUNT_DIGITS));
    let (part, divisor) = (scaled(exact)?, 10_i128.pow(exact.len() as u32));
    let is_inexact = part % divisor != 0 || !rest.is_empty();
    let ns = scaled(whole)?.checked_add(part / divisor)? | i128::from(is_inexact);
    Some(if text.starts_with('-') { -ns } else { ns })
}

/// Formats nanoseconds as a count of units. Returns `None` if nine fractional digits are too few.
pub(super) fn format_count(ns: i128, unit_ns: u64) -> Option<String> {
    let scaled = ns.abs().checked_mul(SECOND_NS)?;
    let count = scaled.checked_div(unit_ns.into())?;
    (count * i128::from(unit_ns) == scaled)
        .then(|| format!("{}{}{}", sign(ns), count / SECOND_NS, fraction(count)))
}

/// Formats `[-]HH:MM:SS[.f]`, with as many hours as a server parses.
pub(super) fn format_duration(ns: i128) -> Option<String> {
    let hours = i32::try_from(ns.abs() / HOUR_NS).ok()?;
    let seconds = ns.abs() % HOUR_NS / SECOND_NS;
    Some(format!(
        "{}{hours:02}:{:02}:{:02}{}",
        sign(ns),
        seconds / 60,
        seconds % 60,
        fraction(ns.abs())
    ))
}

/// Parses `[N days] [[+-]HH:MM:SS[.f]]`. Months and years have no fixed length, and are rejected.
pub(super) fn parse_duration(text: &str) -> Option<i128> {
    let (days, clock) = match *Vec::from_iter(text.split(' ')) {
        [clock] => ("0", clock),
        [days, "day" | "days"] => (days, "0:0:0"),
        [days, "day" | "days", clock] => (days, clock),
        _ => return None,
    };
    let [hours, minutes, seconds] = *Vec::from_iter(clock.trim_start_matches('-').split(':'))
    else {
        return None;
    };
    let minutes =
        i128::from(hours.parse::<u64>().ok()?) * 60 + i128::from(minutes.parse::<u8>().ok()?);
    let seconds_ns =
        parse_count(seconds, SECOND_NS as u64).filter(|ns| (0..60 * SECOND_NS).contains(ns))?;
    let ns = minutes * 60 * SECOND_NS + seconds_ns;
    let days_ns = i128::from(days.parse::<i32>().ok()?) * 24 * HOUR_NS;
    Some(days_ns + if clock.starts_with('-') { -ns } else { ns })
}

fn sign(number: i128) -> &'static str {
    if number < 0 { "-" } else { "" }
}

/// Formats the last nine digits as a decimal fraction without trailing zeros.
fn fraction(billionths: i128) -> String {
    let digits = format!(".{:09}", billionths % SECOND_NS);
    digits
        .trim_end_matches('0')
        .trim_end_matches('.')
        .to_owned()
}
