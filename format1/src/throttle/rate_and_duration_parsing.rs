//! Parses and formats the rates, durations and metric values in throttling settings: `50k/s`,
//! `200MB/s`, `2.5s`, `60`.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

/// The value of a server metric, or a limit on it, as a fixed-point number in thousandths.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct MetricValue(pub u64);

impl MetricValue {
    /// Returns the ratio of this value to the limit `limit`, in thousandths.
    pub fn of(self, limit: MetricValue) -> u64 {
        match (self.0, limit.0) {
            (0, _) => 0,
            // Any positive value exceeds a limit of zero; count it as twice the limit.
            (_, 0) => 2_000,
            (now, limit) => (u128::from(now) * 1_000 / u128::from(limit)).min(1_000_000) as u64,
        }
    }
}

impl FromStr for MetricValue {
    type Err = String;
    fn from_str(text: &str) -> Result<MetricValue, String> {
        let text = text.trim();
        // Negative values count as zero.
        let below = text.strip_prefix('-').and_then(parse_thousandths);
        let level = parse_thousandths(text)
            .or(below.map(|_| 0))
            .or(parse_scientific(text));
        level
            .map(MetricValue)
            .ok_or_else(|| format!("{text:?} is not a number"))
    }
}

impl TryFrom<String> for MetricValue {
    type Error = String;
    fn try_from(text: String) -> Result<MetricValue, String> {
        text.parse()
    }
}

impl From<MetricValue> for String {
    fn from(level: MetricValue) -> String {
        level.to_string()
    }
}

impl fmt::Display for MetricValue {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (integer, rest) = (self.0 / 1_000, self.0 % 1_000);
        let rest = format!("{rest:03}");
        match rest.trim_end_matches('0') {
            "" => write!(f, "{integer}"),
            rest => write!(f, "{integer}.{rest}"),
        }
    }
}

/// Parses a decimal number into thousandths, truncating further digits.
fn parse_thousandths(text: &str) -> Option<u64> {
    let (integer, rest) = text.split_once('.').unwrap_or((text, "0"));
    let digits = |text: &str| !text.is_empty() && text.bytes().all(|b| b.is_ascii_digit());
    if !digits(integer) || !digits(rest) {
        return None;
    }
    let rest: String = rest.chars().chain("000".chars()).take(3).collect();
    let integer: u64 = integer.parse().ok()?;
    integer.checked_mul(1_000)?.checked_add(rest.parse().ok()?)
}

/// Parses scientific notation such as `1.5e-05` into thousandths. Servers print very small and very
/// large floats this way.
fn parse_scientific(text: &str) -> Option<u64> {
    let number: f64 = text.parse().ok()?;
    let is_one = text.contains(['e', 'E']) && number.is_finite();
    is_one.then_some((number * 1_000.0) as u64)
}

/// Formats a count, with a `k` or `M` suffix if that is exact: `50k`, `1500`.
pub fn abbreviate_count(number: u64) -> String {
    match number {
        n if n >= 1_000_000 && n % 1_000_000 == 0 => format!("{}M", n / 1_000_000),
        n if n >= 1_000 && n % 1_000 == 0 => format!("{}k", n / 1_000),
        n => n.to_string(),
    }
}

pub fn format_rows_rate(rows: u64) -> String {
    format!("{}/s", abbreviate_count(rows))
}

pub fn format_bytes_rate(bytes: u64) -> String {
    const UNITS: [(u64, &str); 6] = [
        (1 << 30, "GiB"),
        (1_000_000_000, "GB"),
        (1 << 20, "MiB"),
        (1_000_000, "MB"),
        (1 << 10, "KiB"),
        (1_000, "kB"),
    ];
    let fits = |(unit, _): &&(u64, &str)| bytes >= *unit && bytes.is_multiple_of(*unit);
    match UNITS.iter().find(fits) {
        Some((unit, name)) => format!("{}{name}/s", bytes / unit),
        None => format!("{bytes}B/s"),
    }
}

/// Formats milliseconds in the syntax that [`parse_duration_ms`] accepts.
pub fn format_duration_ms(ms: u64) -> String {
    match ms {
        ms if ms >= 3_600_000 && ms % 3_600_000 == 0 => format!("{}h", ms / 3_600_000),
        ms if ms >= 60_000 && ms % 60_000 == 0 => format!("{}m", ms / 60_000),
        ms if ms >= 1_000 => format!("{}s", MetricValue(ms)),
        ms => format!("{ms}ms"),
    }
}
