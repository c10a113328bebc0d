//! Recovery targets for point-in-time restore. The user specifies one in the archive URL with
//! `?to-time=…` or `?to-position=…`. The plan resolves it to a backup and a number of transactions
//! within that backup.

use crate::archive::ArchiveTimestamp;
use crate::engine::url_encoding::decode_component;

const TIME_OPTION: &str = "to-time";
const POSITION_OPTION: &str = "to-position";

/// The point up to which an archive is restored.
#[derive(Clone, PartialEq, Eq)]
pub enum RecoveryTarget {
    /// Restore all transactions committed up to this time.
    Time(ArchiveTimestamp),
    /// Restore up to this change log position, in the source server's notation.
    Position(String),
}

impl RecoveryTarget {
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
