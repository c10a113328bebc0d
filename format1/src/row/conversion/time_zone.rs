//! Converts between local times and instants.
//!
//! A local time that occurs twice denotes its first occurrence, and one that clocks skipped has the
//! offset from before the gap. The rules are bundled, so they do not depend on the host.

use std::fmt;

use jiff::tz::{Offset, TimeZone, TimeZoneDatabase};
use serde::{Deserialize, Serialize};

use super::Conversion;

/// An IANA time zone or a fixed offset.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Zone {
    name: String,
    rules: TimeZone,
}

impl Zone {
    /// Parses a name such as `Asia/Tokyo`, or an offset east of UTC such as `+09:00`.
    pub fn parse(name: &str) -> Result<Zone, String> {
        let rules = parse_offset(name)
            .map(TimeZone::fixed)
            .or_else(|| TimeZoneDatabase::bundled().get(name).ok())
            .filter(|rules| !rules.is_unknown())
            .ok_or_else(|| {
                format!("{name:?} is not a time zone: use a name such as Asia/Tokyo or UTC, or an offset such as +09:00")
            })?;
        Ok(Zone {
            name: rules.iana_name().unwrap_or(name).to_owned(),
            rules,
        })
    }

    pub fn utc() -> Zone {
        Zone {
            name: "UTC".to_owned(),
            rules: TimeZone::UTC,
        }
    }

    pub fn name(&self) -> &str {
        &self.name
    }

    /// Returns whether local time always equals UTC.
    pub fn is_utc(&self) -> bool {
        !self.has_transitions() && self.rules.to_offset(jiff::Timestamp::UNIX_EPOCH) == Offset::UTC
    }

    /// Returns whether the offset has ever changed, so that the zone has gaps or overlaps.
    pub(crate) fn has_transitions(&self) -> bool {
        self.rules.following(jiff::Timestamp::MIN).next().is_some()
    }
}

fn parse_offset(text: &str) -> Option<Offset> {
    let (hours, minutes) = text.strip_prefix(['+', '-'])?.split_once(':')?;
    let field = |text: &str| {
        text.parse::<u8>()
            .ok()
            .filter(|it| format!("{it:02}") == text)
    };
    let (hours, minutes) = (field(hours)?, field(minutes)?);
    let seconds = (i32::from(hours) * 60 + i32::from(minutes)) * 60;
    let offset = Offset::from_seconds(if text.starts_with('-') {
        -seconds
    } else {
        seconds
    });
    offset.ok().filter(|_| hours < 16 && minutes < 60)
}

impl fmt::Display for Zone {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.name)
    }
}

impl TryFrom<String> for Zone {
    type Error = String;

    fn try_from(name: String) -> Result<Zone, String> {
        Zone::parse(&name)
    }
}

impl From<Zone> for String {
    fn from(zone: Zone) -> String {
        zone.name
    }
}

/// A conversion in which the source, the target or both hold local times.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ZoneShift {
    pub(crate) zone: Zone,
    /// Whether a source value without an offset is a local time.
    pub(crate) reads_local: bool,
    pub(crate) writes_local: bool,
    /// The conversion of the shifted value.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) then: Option<Conversion>,
}
