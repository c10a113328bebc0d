//! Parses and formats the rates, durations and metric values in throttling settings: `50k/s`,
//! `200MB/s`, `2.5s`, `60`.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

use crate::base::byte_size::parse_bytes;

/// The value of a server metric, or a limit on it, as a fixed-point number in thousandths.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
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

/// Splits `text` into the leading number and its unit.
fn split_unit(text: &str) -> (&str, &str) {
    let at = text.find(|c: char| !c.is_ascii_digit() && c != '.');
    let (number, unit) = text.split_at(at.unwrap_or(text.len()));
    (number, unit.trim())
}

/// Parses a rate in rows per second, such as `50k/s`, `1.5M/s` or `800/s`.
pub fn parse_rows_rate(text: &str) -> Result<u64, String> {
    let wrong = || format!("{text:?} is not a valid row rate; use a value such as \"50k/s\"");
    let (number, unit) = split_unit(text.trim());
    let factor = match unit.strip_suffix("/s").unwrap_or(unit) {
        "" => 1,
        "k" | "K" => 1_000,
        "M" => 1_000_000,
        _ => return Err(wrong()),
    };
    let number = parse_thousandths(number).ok_or_else(wrong)?;
    let rate = number.checked_mul(factor).ok_or_else(wrong)? / 1_000;
    require_positive(rate)
}

/// Parses a rate in bytes per second, such as `200MB/s` or `16MiB/s`.
pub fn parse_bytes_rate(text: &str) -> Result<u64, String> {
    let wrong = || format!("{text:?} is not a valid byte rate; use a value such as \"200MB/s\"");
    let size = text.trim().strip_suffix("/s").ok_or_else(wrong)?;
    require_positive(parse_bytes(size).map_err(|_| wrong())?)
}

fn require_positive(rate: u64) -> Result<u64, String> {
    match rate {
        0 => Err(
            "must be greater than zero; to pause the job, use `sterna pause` or a time window \
             with pause = true"
                .to_owned(),
        ),
        rate => Ok(rate),
    }
}

/// Formats a count, with a `k` or `M` suffix if that is exact: `50k`, `1500`.
pub(crate) fn abbreviate_count(number: u64) -> String {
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

/// Formats milliseconds in the syntax that [`crate::base::duration`] accepts.
pub fn format_duration_ms(ms: u64) -> String {
    match ms {
        ms if ms >= 3_600_000 && ms % 3_600_000 == 0 => format!("{}h", ms / 3_600_000),
        ms if ms >= 60_000 && ms % 60_000 == 0 => format!("{}m", ms / 60_000),
        ms if ms >= 1_000 => format!("{}s", MetricValue(ms)),
        ms => format!("{ms}ms"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::duration::parse_duration_ms;

    #[test]
    fn rates_and_durations_round_trip() {
        for (text, rows) in [
            ("50k/s", 50_000),
            ("1.5M/s", 1_500_000),
            ("800/s", 800),
            ("7", 7),
        ] {
            assert_eq!(parse_rows_rate(text), Ok(rows));
            assert_eq!(parse_rows_rate(&format_rows_rate(rows)), Ok(rows));
        }
        for (text, bytes) in [("200MB/s", 200_000_000), ("16MiB/s", 16 << 20), ("3B/s", 3)] {
            assert_eq!(parse_bytes_rate(text), Ok(bytes));
            assert_eq!(format_bytes_rate(bytes), text);
        }
        for (text, ms) in [
            ("2.5s", 2_500),
            ("500ms", 500),
            ("10m", 600_000),
            ("1h", 3_600_000),
        ] {
            assert_eq!(parse_duration_ms(text), Ok(ms));
            assert_eq!(format_duration_ms(ms), text);
        }
        for text in [
            "",
            "k/s",
            "5x/s",
            "-1/s",
            "1.2.3/s",
            "0/s",
            "99999999999999999999k",
        ] {
            assert!(parse_rows_rate(text).is_err(), "{text:?}");
        }
        for text in ["200MB", "5/s", "0MB/s", "MB/s"] {
            assert!(parse_bytes_rate(text).is_err(), "{text:?}");
        }
    }

    #[test]
    fn metric_values_are_parsed_and_compared_with_limits() {
        let level = |text: &str| text.parse::<MetricValue>().expect("a number");
        assert_eq!(level("61").of(level("60")), 1_016);
        assert_eq!(level("1").of(level("0")), 2_000);
        assert_eq!(level("-3").of(level("0")), 0);
        assert_eq!(level("0.25").to_string(), "0.25");
        assert_eq!(level("12.34567").to_string(), "12.345");
        assert_eq!(level("1.5e+3").to_string(), "1500");
        assert_eq!([level("2e-05"), level("-1e+20")], [MetricValue(0); 2]);
        for text in ["ten", "NaN", "Infinity", "1e999", "e"] {
            assert!(text.parse::<MetricValue>().is_err(), "{text}");
        }
    }
}
