//! Timestamps in archive metadata: RFC 3339 in UTC, with millisecond precision.

use std::fmt;
use std::str::FromStr;

use jiff::Timestamp;
use jiff::civil::DateTime;
use jiff::tz::Offset;
use serde::{Deserialize, Serialize};

use crate::base::id::Millis;

/// A UTC timestamp, serialized as `2026-12-18T17:00:00.000Z`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(into = "String", try_from = "String")]
pub struct ArchiveTimestamp(pub Millis);

impl ArchiveTimestamp {
    /// Returns the date and time in UTC, clamped to the latest representable value.
    pub(crate) fn utc(self) -> DateTime {
        Offset::UTC.to_datetime(self.timestamp())
    }

    /// Converts a UTC date and time. Returns `None` if it is before 1970 or out of range.
    pub(crate) fn from_utc(clocks: DateTime) -> Option<ArchiveTimestamp> {
        let ms = Offset::UTC.to_timestamp(clocks).ok()?.as_millisecond();
        Some(ArchiveTimestamp(Millis(u64::try_from(ms).ok()?)))
    }

    fn timestamp(self) -> Timestamp {
        let ms = i64::try_from(self.0.0).unwrap_or(i64::MAX);
        Timestamp::from_millisecond(ms).unwrap_or(Timestamp::MAX)
    }
}

impl fmt::Display for ArchiveTimestamp {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:.3}", self.timestamp())
    }
}

impl From<ArchiveTimestamp> for String {
    fn from(timestamp: ArchiveTimestamp) -> String {
        timestamp.to_string()
    }
}

impl TryFrom<String> for ArchiveTimestamp {
    type Error = String;
    fn try_from(text: String) -> Result<ArchiveTimestamp, String> {
        text.parse()
    }
}

/// Also accepts shorter forms such as `2026-12-18` and `2026-12-18 17:00`. The separator is `T` or
/// a space; seconds, fraction and `Z` are optional. Without an offset, the time zone is
/// UTC.
impl FromStr for ArchiveTimestamp {
    type Err = String;

    fn from_str(text: &str) -> Result<ArchiveTimestamp, String> {
        let bare = text.strip_suffix('Z').or(text.strip_suffix(" UTC"));
        let bare = bare.unwrap_or(text).replacen(' ', "T", 1);
        let with_offset = || Some(Offset::UTC.to_datetime(bare.parse().ok()?));
        let formats = ["%Y-%m-%d", "%Y-%m-%dT%H:%M", "%Y-%m-%dT%H:%M:%S%.f"];
        let read =
            { formats.iter() }.find_map(|pattern| DateTime::strptime(pattern, bare.as_str()).ok());
        let timestamp = read
            .or_else(with_offset)
            .and_then(ArchiveTimestamp::from_utc);
        timestamp.ok_or_else(|| {
            format!("{text:?} is not a valid timestamp: use the form 2026-12-18T17:00:00Z")
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn timestamps_are_formatted_and_parsed() {
        let at = ArchiveTimestamp(Millis(1_797_613_200_007));
        assert_eq!(at.to_string(), "2026-12-18T17:00:00.007Z");
        assert_eq!(at.to_string().parse(), Ok(at));
        let whole_second = ArchiveTimestamp(Millis(1_797_613_200_000));
        for text in [
            "2026-12-18T17:00:00Z",
            "2026-12-18 17:00",
            "2026-12-18T17:00",
        ] {
            assert_eq!(text.parse(), Ok(whole_second), "{text}");
        }
        assert_eq!(
            "1970-01-02".parse(),
            Ok(ArchiveTimestamp(Millis(86_400_000)))
        );
    }

    #[test]
    fn out_of_range_timestamp_is_clamped() {
        for ms in [u64::MAX, i64::MAX as u64] {
            let shown = ArchiveTimestamp(Millis(ms)).to_string();
            assert!(shown.starts_with("9999-12-30T"), "{shown}");
        }
    }

    #[test]
    fn offsets_and_the_utc_suffix_are_accepted() {
        for text in [
            "2026-12-18T18:00:00+01:00",
            "2026-12-18 12:00-05",
            "2026-12-18 17:00:00 UTC",
        ] {
            assert_eq!(
                text.parse::<ArchiveTimestamp>(),
                "2026-12-18T17:00:00Z".parse(),
                "{text}"
            );
        }
    }

    #[test]
    fn invalid_timestamps_are_rejected() {
        for text in [
            "",
            "yesterday",
            "2026-12",
            "2026-02-30",
            "2026-12-18T25:00",
            "2026-12-18T17",
            "2026-12-18T17:00:00.x",
            "1969-12-31",
            "2026-12-18T17:00:00.12ä",
        ] {
            assert!(text.parse::<ArchiveTimestamp>().is_err(), "{text}");
        }
    }
}
