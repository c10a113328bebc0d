//! Recovery targets for point-in-time restore. The user specifies one in the archive URL with
//! `?to-time=…` or `?to-position=…`. The plan resolves it to a backup and a number of transactions
//! within that backup.

use std::fmt;

use jiff::Timestamp;

use crate::archive::ArchiveTimestamp;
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

    /// Returns whether `url` has a recovery time that [`parse_recovery_time`] refuses. Stored jobs can
    /// have one, which [`RecoveryTarget::take_from`] reads as UTC.
    pub(crate) fn has_ambiguous_time(url: &str) -> bool {
        let options = url.split(['?', '&']).skip(1);
        options
            .filter_map(|option| option.strip_prefix(TIME_OPTION)?.strip_prefix('='))
            .any(|time| parse_recovery_time(&decode_component(time)).is_err())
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

/// Parses a time that names its offset. Without one, it could be local time, UTC or the server's time.
pub fn parse_recovery_time(text: &str) -> Result<ArchiveTimestamp, String> {
    let time = text.parse()?;
    let has_offset = text.replacen(' ', "T", 1).parse::<Timestamp>().is_ok();
    if has_offset || text.ends_with('Z') || text.ends_with(" UTC") {
        return Ok(time);
    }
    Err(format!(
        "{text:?} has no time zone: write {time} for UTC, or append an offset such as +02:00"
    ))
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
    fn recovery_times_need_an_offset() {
        for (text, expected) in [
            ("2026-12-18T17:00:00Z", Some("2026-12-18T17:00:00.000Z")),
            ("2026-12-18 17:00Z", Some("2026-12-18T17:00:00.000Z")),
            ("2026-12-18 17:00 UTC", Some("2026-12-18T17:00:00.000Z")),
            (
                "2026-12-18T17:00:00.5+02:00",
                Some("2026-12-18T15:00:00.500Z"),
            ),
            ("2026-12-18 17:00", None),
            ("2026-07-18", None),
            ("17:00", None),
        ] {
            let read = parse_recovery_time(text).ok().map(|time| time.to_string());
            assert_eq!(read.as_deref(), expected, "{text}");
            let url = format!("file:///a?age=k&to-time={}", encode_component(text));
            assert_eq!(RecoveryTarget::has_ambiguous_time(&url), expected.is_none());
        }
    }

    #[test]
    fn backup_reference_round_trips() {
        for text in ["b", "b@12@2026-12-18T17:00:00.000Z"] {
            assert_eq!(BackupRef::parse(text).to_string(), text);
        }
        assert!(describe_backup_ref("b@0@2026-12-18").contains("backup b up to 2026-12-18"));
    }
}
