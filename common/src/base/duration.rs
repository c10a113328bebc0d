//! The one grammar for durations in job files and command-line options: one or more numbers, each
//! with a unit, as in `2.5s`, `7d` or `1h 30m`.

use std::time::Duration;

const NANOS_PER_SECOND: u128 = 1_000_000_000;
/// Further digits are worth less than a nanosecond, even in a fraction of a year.
const FRACTION_DIGITS_MAX: usize = 20;

/// Parses a duration, rounded down to nanoseconds. Only `0` needs no unit.
pub fn parse_duration(text: &str) -> Result<Duration, String> {
    let nanos = total_nanos(text).ok_or_else(|| invalid(text))?;
    let seconds = u64::try_from(nanos / NANOS_PER_SECOND).map_err(|_| too_long(text))?;
    Ok(Duration::new(seconds, (nanos % NANOS_PER_SECOND) as u32))
}

/// Parses a duration, rounded down to milliseconds.
pub(crate) fn parse_duration_ms(text: &str) -> Result<u64, String> {
    u64::try_from(parse_duration(text)?.as_millis()).map_err(|_| too_long(text))
}

/// Adds up the terms. `humantime` supplies only the units, because it rejects a fraction of an
/// hour or a day that is not a whole number of seconds.
fn total_nanos(text: &str) -> Option<u128> {
    let (mut rest, mut total) = (text.trim(), 0_u128);
    if rest == "0" {
        return Some(0);
    }
    loop {
        let (number, tail) = rest.split_at(rest.find(char::is_alphabetic)?);
        rest = tail.trim_start_matches(char::is_alphabetic);
        let unit = &tail[..tail.len() - rest.len()];
        let unit = humantime::parse_duration(&format!("1{unit}")).ok()?;
        total = total.checked_add(multiply(number, unit.as_nanos())?)?;
        if rest.is_empty() {
            return Some(total);
        }
    }
}

/// Multiplies `unit` by a decimal number, in which spaces may group the digits.
fn multiply(number: &str, unit: u128) -> Option<u128> {
    let number = String::from_iter(number.split_whitespace());
    let (whole, fraction) = number.split_once('.').unwrap_or((&number, "0"));
    let mut digits = whole.bytes().chain(fraction.bytes());
    if !digits.all(|digit| digit.is_ascii_digit()) {
        return None;
    }
    let fraction = &fraction[..fraction.len().min(FRACTION_DIGITS_MAX)];
    let part = fraction.parse::<u128>().ok()? * unit / 10_u128.pow(fraction.len() as u32);
    unit.checked_mul(whole.parse().ok()?)?.checked_add(part)
}

fn invalid(text: &str) -> String {
    format!(
        "{text:?} is not a valid duration: use a number with ms, s, m, h or d, as in \"2.5s\" or \
         \"1h 30m\""
    )
}

fn too_long(text: &str) -> String {
    format!("the duration {text:?} is too long")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_have_one_meaning() {
        for (text, ms) in [
            ("0", 0),
            ("500ms", 500),
            ("0.5ms", 0),
            ("2.5s", 2_500),
            (" 30 s ", 30_000),
            ("10m", 600_000),
            ("10min", 600_000),
            ("1.001h", 3_603_600),
            ("1.23456789012345678901234567890s", 1_234),
            ("7d", 604_800_000),
            ("1h30m", 5_400_000),
            ("1 hour 30 minutes", 5_400_000),
            ("2w", 1_209_600_000),
            ("1M", 2_630_016_000),
            ("1year", 31_557_600_000),
            ("18446744073709551615ms", u64::MAX),
        ] {
            assert_eq!(parse_duration_ms(text), Ok(ms), "{text:?}");
        }
    }

    #[test]
    fn durations_mean_the_same_as_in_humantime() {
        for number in ["0", "007", "1 000", "2.5", "0.25", "1 . 5"] {
            for unit in [
                "us", "µs", "msec", "s", "m", "hr", "days", "wk", "months", "y",
            ] {
                let text = format!("3ns {number}{unit}");
                let expected = humantime::parse_duration(&text).expect("a valid duration");
                assert_eq!(parse_duration(&text), Ok(expected), "{text:?}");
            }
        }
    }

    #[test]
    fn malformed_and_overflowing_durations_are_refused() {
        let huge = format!("{}y", "9".repeat(38));
        for text in [
            "",
            "5",
            "s",
            ".5s",
            "5.s",
            "1.2.3s",
            "-1s",
            "+1s",
            "1e3s",
            "5x",
            "5S",
            "1h 30",
            "1 m s",
            "18446744073709551615s 1000ms",
            &huge,
        ] {
            assert!(parse_duration(text).is_err(), "{text:?}");
        }
        assert!(parse_duration_ms("18446744073709551616ms").is_err());
    }
}
