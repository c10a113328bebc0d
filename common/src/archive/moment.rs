//! Timestamps in archive metadata: RFC 3339 in UTC, with millisecond precision.

use std::fmt;
use std::str::FromStr;

use jiff::Timestamp;
use jiff::civil::DateTime;
use jiff::tz::Offset;
use serde::{Deserialize, Serialize};

use crate::id::Millis;

/// A UTC timestamp, serialized as `2026-12-18T17:00:00.000Z`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(into = "String", try_from = "String")]
pub struct Moment(pub Millis);

impl Moment {
    /// Returns the date and time in UTC, clamped to the latest representable value.
    pub fn utc(self) -> DateTime {
        Offset::UTC.to_datetime(self.timestamp())
    }

    /// Converts a UTC date and time. Returns `None` if it is before 1970 or out of range.
    pub fn from_utc(clocks: DateTime) -> Option<Moment> {
        let ms = Offset::UTC.to_timestamp(clocks).ok()?.as_millisecond();
        Some(Moment(Millis(u64::try_from(ms).ok()?)))
    }

    fn timestamp(self) -> Timestamp {
        let ms = i64::try_from(self.0.0).unwrap_or(i64::MAX);
        Timestamp::from_millisecond(ms).unwrap_or(Timestamp::MAX)
    }
}

impl fmt::Display for Moment {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:.3}", self.timestamp())
    }
}

impl From<Moment> for String {
    fn from(moment: Moment) -> String {
        moment.to_string()
    }
}

impl TryFrom<String> for Moment {
    type Error = String;
    fn try_from(text: String) -> Result<Moment, String> {
        text.parse()
    }
}

/// Also accepts shorter forms such as `2026-12-18` and `2026-12-18 17:00`. The separator is `T` or
/// a space; seconds, fraction and `Z` are optional. The time zone is always UTC.
impl FromStr for Moment {
    type Err = String;

    fn from_str(text: &str) -> Result<Moment, String> {
        let bare = text.strip_suffix('Z').unwrap_or(text).replacen(' ', "T", 1);
        let formats = ["%Y-%m-%d", "%Y-%m-%dT%H:%M", "%Y-%m-%dT%H:%M:%S%.f"];
        let read = { formats.iter() }.find_map(|one| DateTime::strptime(one, bare.as_str()).ok());
        let moment = read.and_then(Moment::from_utc);
        moment.ok_or_else(|| format!("{text:?} is not a valid timestamp: use UTC, in the form 2026-12-18T17:00:00Z"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn moments_are_written_and_read() {
        let at = Moment(Millis(1_797_613_200_007));
        assert_eq!(at.to_string(), "2026-12-18T17:00:00.007Z");
        assert_eq!(at.to_string().parse(), Ok(at));
        let whole = Moment(Millis(1_797_613_200_000));
        for text in [
            "2026-12-18T17:00:00Z",
            "2026-12-18 17:00",
            "2026-12-18T17:00",
        ] {
            assert_eq!(text.parse(), Ok(whole), "{text}");
        }
        assert_eq!("1970-01-02".parse(), Ok(Moment(Millis(86_400_000))));
    }

    #[test]
    fn a_moment_beyond_the_calendar_is_its_last() {
        for ms in [u64::MAX, i64::MAX as u64] {
            let shown = Moment(Millis(ms)).to_string();
            assert!(shown.starts_with("9999-12-30T"), "{shown}");
        }
    }

    #[test]
    fn what_is_no_moment_is_refused() {
        for text in [
            "",
            "yesterday",
            "2026-12",
            "2026-02-30",
            "2026-12-18T25:00",
            "2026-12-18T17",
            "2026-12-18T17:00:00+01:00",
            "2026-12-18T17:00:00.x",
            "1969-12-31",
            "2026-12-18T17:00:00.12ä",
        ] {
            assert!(text.parse::<Moment>().is_err(), "{text}");
        }
    }
}
