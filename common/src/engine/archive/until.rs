//! Recovery targets for point-in-time restore. The user specifies one in the archive URL with
//! `?to-time=…` or `?to-position=…`. The plan resolves it to a backup and a number of transactions
//! within that backup.

use std::fmt;

use jiff::Timestamp;
use jiff::tz::TimeZoneDatabase;

use super::super::url::{decoded, encoded};
use crate::archive::Moment;
use crate::id::Millis;

const TIME: &str = "to-time";
const POSITION: &str = "to-position";

/// The point up to which an archive is restored.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Until {
    /// Restore all transactions committed up to this time.
    Time(Moment),
    /// Restore up to this change log position, in the source server's notation.
    Position(String),
}

impl Until {
    /// Returns `url` with this recovery target added as an option.
    pub fn add_to(&self, url: &str) -> String {
        let joint = if url.contains('?') { '&' } else { '?' };
        let (name, value) = match self {
            Until::Time(moment) => (TIME, moment.to_string()),
            Until::Position(position) => (POSITION, position.clone()),
        };
        format!("{url}{joint}{name}={}", encoded(&value))
    }

    /// Splits `url` into the URL without a recovery target and the target, if any.
    pub fn take_from(url: &str) -> Result<(String, Option<Until>), String> {
        let Some((place, options)) = url.split_once('?') else {
            return Ok((url.to_owned(), None));
        };
        let (mut until, mut others) = (None, Vec::new());
        for option in options.split('&') {
            let (name, value) = option.split_once('=').unwrap_or((option, ""));
            let value = decoded(value);
            let found = match name {
                TIME => Until::Time(value.parse()?),
                POSITION => Until::Position(value),
                _ => {
                    others.push(option);
                    continue;
                }
            };
            if until.replace(found).is_some() {
                return Err(format!("specify only one {TIME} or {POSITION} option in the archive URL"));
            }
        }
        let url = if others.is_empty() {
            place.to_owned()
        } else {
            format!("{place}?{}", others.join("&"))
        };
        Ok((url, until))
    }
}

impl fmt::Display for Until {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Until::Time(moment) => write!(f, "{moment}"),
            Until::Position(position) => f.write_str(position),
        }
    }
}

/// Parses an RFC 3339 timestamp, or a local time in `zone` if the text has no offset.
pub fn time(text: &str, zone: &str) -> Result<Moment, String> {
    let exact = text.replacen(' ', "T", 1).parse::<Timestamp>();
    let at = match exact {
        Ok(at) => at,
        Err(_) if text.ends_with('Z') => return text.parse(),
        Err(_) => {
            let clocks = text.parse::<Moment>()?.utc();
            let unknown = |_| format!("{text:?} needs a time zone, as in 2026-12-18T17:00:00Z");
            let zone = TimeZoneDatabase::bundled().get(zone).map_err(unknown)?;
            zone.to_timestamp(clocks).map_err(unknown)?
        }
    };
    let ms = u64::try_from(at.as_millisecond());
    let ms = ms.map_err(|_| format!("{text:?} is before 1970"))?;
    Ok(Moment(Millis(ms)))
}

/// A plan's reference to a backup: `NAME` for all of it, or `NAME@12@2026-12-18T17:00:00.000Z` for
/// its first 12 transactions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Named<'a> {
    pub backup: &'a str,
    pub part: Option<Part<'a>>,
}

/// The leading transactions of the last incremental backup in a point-in-time restore.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Part<'a> {
    /// Number of transactions to restore from the start of the backup.
    pub transactions: u64,
    /// The resulting recovery point, for display.
    pub at: &'a str,
}

impl<'a> Named<'a> {
    pub fn parse(text: &'a str) -> Named<'a> {
        let mut words = text.splitn(3, '@');
        let backup = words.next().unwrap_or_default();
        let part = match (words.next().map(str::parse), words.next()) {
            (Some(Ok(transactions)), Some(at)) => Some(Part { transactions, at }),
            _ => None,
        };
        Named { backup, part }
    }
}

impl fmt::Display for Named<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.part {
            None => f.write_str(self.backup),
            Some(part) => write!(f, "{}@{}@{}", self.backup, part.transactions, part.at),
        }
    }
}

/// Formats a plan's backup reference for display.
pub fn shown(named: &str) -> String {
    let named = Named::parse(named);
    match named.part {
        None => format!("backup {}", named.backup),
        Some(part) => format!("backup {} up to {}", named.backup, part.at),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_url_says_as_of_when() {
        let time = Until::Time("2026-12-18T17:00".parse().expect("a time"));
        let position = Until::Position("bin.000003:7 gtid a&b".to_owned());
        for (url, until) in [
            ("file:///a", time.clone()),
            ("s3://b/a?region=r&age=k", position.clone()),
        ] {
            let asked = until.add_to(url);
            assert_eq!(Until::take_from(&asked), Ok((url.to_owned(), Some(until))));
            assert_eq!(Until::take_from(url), Ok((url.to_owned(), None)));
            assert!(Until::take_from(&time.add_to(&asked)).is_err());
        }
        assert!(Until::take_from("file:///a?to-time=yesterday").is_err());
    }

    #[test]
    fn times_are_those_of_a_zone_unless_they_name_one() {
        for (text, expected) in [
            ("2026-12-18T17:00:00Z", "2026-12-18T17:00:00.000Z"),
            ("2026-12-18 17:00Z", "2026-12-18T17:00:00.000Z"),
            ("2026-12-18T17:00:00.5+02:00", "2026-12-18T15:00:00.500Z"),
            ("2026-12-18 17:00", "2026-12-18T16:00:00.000Z"),
            ("2026-07-18", "2026-07-17T22:00:00.000Z"),
        ] {
            let read = time(text, "Europe/Berlin").map(|moment| moment.to_string());
            assert_eq!(read.as_deref(), Ok(expected), "{text}");
        }
        assert!(time("17:00", "UTC").is_err());
        assert!(time("2026-12-18 17:00", "Nowhere").is_err());
    }

    #[test]
    fn a_plan_names_a_backup_or_the_beginning_of_one() {
        for text in ["b", "b@12@2026-12-18T17:00:00.000Z"] {
            assert_eq!(Named::parse(text).to_string(), text);
        }
        assert!(shown("b@0@2026-12-18").contains("backup b up to 2026-12-18"));
    }
}
