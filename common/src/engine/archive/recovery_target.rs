//! Recovery targets for point-in-time restore. The user specifies one in the archive URL with
//! `?to-time=…` or `?to-position=…`. The plan resolves it to a backup and a number of transactions
//! within that backup.

use std::fmt;

use jiff::Timestamp;
use jiff::tz::TimeZoneDatabase;

use crate::archive::ArchiveTimestamp;
use crate::base::id::Millis;
use crate::engine::url_encoding::{decode_component, encode_component};

const TIME_OPTION: &str = "to-time";
const POSITION_OPTION: &str = "to-position";

/// The point up to which an archive is restored.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RecoveryTarget {
    /// Restore all transactions committed up to this time.
    Time(ArchiveTimestamp),
    /// Restore up to this change log position, in the source server's notation.
    Position(String),
}

impl RecoveryTarget {
    /// Returns `url` with this recovery target added as an option.
    pub fn add_to(&self, url: &str) -> String {
        let separator = if url.contains('?') { '&' } else { '?' };
        let (name, value) = match self {
            RecoveryTarget::Time(time) => (TIME_OPTION, time.to_string()),
            RecoveryTarget::Position(position) => (POSITION_OPTION, position.clone()),
        };
        format!("{url}{separator}{name}={}", encode_component(&value))
    }

    /// Splits `url` into the URL without a recovery target and the target, if any.
    pub fn take_from(url: &str) -> Result<(String, Option<RecoveryTarget>), String> {
        let Some((location, options)) = url.split_once('?') else {
            return Ok((url.to_owned(), None));
        };
        let (mut until, mut others) = (None, Vec::new());
        for option in options.split('&') {
            let (name, value) = option.split_once('=').unwrap_or((option, ""));
            let value = decode_component(value);
            let found = match name {
                TIME_OPTION => RecoveryTarget::Time(value.parse()?),
                POSITION_OPTION => RecoveryTarget::Position(value),
                _ => {
                    others.push(option);
                    continue;
                }
            };
            if until.replace(found).is_some() {
                return Err(format!(
                    "specify only one {TIME_OPTION} or {POSITION_OPTION} option in the archive URL"
                ));
            }
        }
        let url = if others.is_empty() {
            location.to_owned()
        } else {
            format!("{location}?{}", others.join("&"))
        };
        Ok((url, until))
    }
}

impl fmt::Display for RecoveryTarget {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            RecoveryTarget::Time(time) => write!(f, "{time}"),
            RecoveryTarget::Position(position) => f.write_str(position),
        }
    }
}

/// Parses an RFC 3339 timestamp, or a local time in `zone` if the text has no offset.
pub fn parse_recovery_time(text: &str, zone: &str) -> Result<ArchiveTimestamp, String> {
    let exact = text.replacen(' ', "T", 1).parse::<Timestamp>();
    let at = match exact {
        Ok(at) => at,
        Err(_) if text.ends_with('Z') || text.ends_with(" UTC") => return text.parse(),
        Err(_) => {
            let clocks = text.parse::<ArchiveTimestamp>()?.utc();
            let unknown = |_| format!("{text:?} needs a time zone, as in 2026-12-18T17:00:00Z");
            let zone = TimeZoneDatabase::bundled().get(zone).map_err(unknown)?;
            zone.to_timestamp(clocks).map_err(unknown)?
        }
    };
    let ms = u64::try_from(at.as_millisecond());
    let ms = ms.map_err(|_| format!("{text:?} is before 1970"))?;
    Ok(ArchiveTimestamp(Millis(ms)))
}

/// A plan's reference to a backup: `NAME` for all of it, or `NAME@12@2026-12-18T17:00:00.000Z` for
/// its first 12 transactions. `12+2` also includes its first 2 schema changes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BackupRef<'a> {
    pub backup: &'a str,
    pub part: Option<BackupPrefix<'a>>,
}

/// The leading transactions of the last incremental backup in a point-in-time restore.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BackupPrefix<'a> {
    /// Number of transactions to restore from the start of the backup.
    pub transactions: u64,
    /// Number of the backup's schema changes that precede the recovery point.
    pub schema_changes: usize,
    /// The resulting recovery point, for display.
    pub at: &'a str,
}

impl<'a> BackupRef<'a> {
    pub fn parse(text: &'a str) -> BackupRef<'a> {
        let mut words = text.splitn(3, '@');
        let backup = words.next().unwrap_or_default();
        let part = words.next().zip(words.next()).and_then(|(counts, at)| {
            let (transactions, schema_changes) = counts.split_once('+').unwrap_or((counts, "0"));
            Some(BackupPrefix {
                transactions: transactions.parse().ok()?,
                schema_changes: schema_changes.parse().ok()?,
                at,
            })
        });
        BackupRef { backup, part }
    }
}

impl fmt::Display for BackupRef<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.part {
            None => f.write_str(self.backup),
            Some(BackupPrefix {
                transactions,
                schema_changes: 0,
                at,
            }) => write!(f, "{}@{transactions}@{at}", self.backup),
            Some(BackupPrefix {
                transactions,
                schema_changes,
                at,
            }) => write!(f, "{}@{transactions}+{schema_changes}@{at}", self.backup),
        }
    }
}

/// Formats a plan's backup reference for display.
pub fn describe_backup_ref(named: &str) -> String {
    let named = BackupRef::parse(named);
    match named.part {
        None => format!("backup {}", named.backup),
        Some(part) => format!("backup {} up to {}", named.backup, part.at),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn recovery_target_round_trips_through_the_url() {
        let time = RecoveryTarget::Time("2026-12-18T17:00".parse().expect("a time"));
        let position = RecoveryTarget::Position("bin.000003:7 gtid a&b".to_owned());
        for (url, until) in [
            ("file:///a", time.clone()),
            ("s3://b/a?region=r&age=k", position.clone()),
        ] {
            let with_target = until.add_to(url);
            assert_eq!(
                RecoveryTarget::take_from(&with_target),
                Ok((url.to_owned(), Some(until)))
            );
            assert_eq!(RecoveryTarget::take_from(url), Ok((url.to_owned(), None)));
            assert!(RecoveryTarget::take_from(&time.add_to(&with_target)).is_err());
        }
        assert!(RecoveryTarget::take_from("file:///a?to-time=yesterday").is_err());
    }

    #[test]
    fn times_without_offset_use_the_given_zone() {
        for (text, expected) in [
            ("2026-12-18T17:00:00Z", "2026-12-18T17:00:00.000Z"),
            ("2026-12-18 17:00Z", "2026-12-18T17:00:00.000Z"),
            ("2026-12-18T17:00:00.5+02:00", "2026-12-18T15:00:00.500Z"),
            ("2026-12-18 17:00", "2026-12-18T16:00:00.000Z"),
            ("2026-07-18", "2026-07-17T22:00:00.000Z"),
        ] {
            let read = parse_recovery_time(text, "Europe/Berlin").map(|time| time.to_string());
            assert_eq!(read.as_deref(), Ok(expected), "{text}");
        }
        assert!(parse_recovery_time("17:00", "UTC").is_err());
        assert!(parse_recovery_time("2026-12-18 17:00", "Nowhere").is_err());
    }

    #[test]
    fn backup_reference_round_trips() {
        for text in ["b", "b@12@2026-12-18T17:00:00.000Z"] {
            assert_eq!(BackupRef::parse(text).to_string(), text);
        }
        assert!(describe_backup_ref("b@0@2026-12-18").contains("backup b up to 2026-12-18"));
    }
}
