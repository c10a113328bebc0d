//! Converts between local times and instants.
//!
//! A local time that occurs twice denotes its first occurrence, and one that clocks skipped has the
//! offset from before the gap. The rules are bundled, so they do not depend on the host.

use std::borrow::Cow;
use std::fmt;

use jiff::SignedDuration;
use jiff::civil::DateTime;
use jiff::tz::{AmbiguousOffset, Offset, TimeZone, TimeZoneDatabase};
use serde::{Deserialize, Serialize};

use super::{Conversion, temporal};

/// The period of the Gregorian calendar, including its weekdays.
const CYCLE_YEARS: i32 = 400;

/// An IANA time zone or a fixed offset.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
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

    pub(crate) fn utc() -> Zone {
        Zone {
            name: "UTC".to_owned(),
            rules: TimeZone::UTC,
        }
    }

    pub fn name(&self) -> &str {
        &self.name
    }

    /// Returns whether local time always equals UTC.
    pub(crate) fn is_utc(&self) -> bool {
        !self.has_transitions() && self.rules.to_offset(jiff::Timestamp::UNIX_EPOCH) == Offset::UTC
    }

    /// Returns whether both zones have the same offsets under their current rules, which the year
    /// 2100 stands for.
    pub(crate) fn has_same_offsets(&self, other: &Zone) -> bool {
        const START_SECONDS: i64 = 4_102_444_800;
        (0..365_i64).all(|day| {
            jiff::Timestamp::from_second(START_SECONDS + day * 86_400)
                .is_ok_and(|time| self.rules.to_offset(time) == other.rules.to_offset(time))
        })
    }

    /// Returns whether the offset has ever changed, so that the zone has gaps or overlaps.
    pub(crate) fn has_transitions(&self) -> bool {
        self.rules.following(jiff::Timestamp::MIN).next().is_some()
    }

    /// Returns the UTC time of a local time, and whether that local time exists.
    fn utc_time(&self, local: DateTime) -> Option<(DateTime, bool)> {
        let (offset, exists) = match self.rules.to_ambiguous_timestamp(local).offset() {
            AmbiguousOffset::Unambiguous { offset } => (offset, true),
            AmbiguousOffset::Fold { before, .. } => (before, true),
            AmbiguousOffset::Gap { before, .. } => (before, false),
        };
        let offset = SignedDuration::from_secs(offset.seconds().into());
        Some((local.checked_sub(offset).ok()?, exists))
    }

    /// Returns the local time of a UTC time, and whether it denotes the same instant.
    fn local_time(&self, utc: DateTime) -> Option<(DateTime, bool)> {
        let local = self.rules.to_datetime(Offset::UTC.to_timestamp(utc).ok()?);
        Some((local, self.utc_time(local)?.0 == utc))
    }
}

fn parse_offset(text: &str) -> Option<Offset> {
    let (hours, minutes) = text.strip_prefix(['+', '-'])?.split_once(':')?;
    let field = |text: &str| {
        text.parse::<u8>()
            .ok()
            .filter(|number| format!("{number:02}") == text)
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
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ZoneShift {
    pub(crate) zone: Zone,
    /// Whether a source value without an offset is a local time.
    pub(crate) reads_local: bool,
    pub(crate) writes_local: bool,
    /// The conversion of the shifted value.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub then: Option<Conversion>,
}

impl ZoneShift {
    pub(super) fn apply<'a>(&self, cell: &'a [u8]) -> Option<Cow<'a, [u8]>> {
        let shifted = self
            .shift(cell)
            .map(|(time, _)| time.to_string().into_bytes());
        match (shifted, &self.then) {
            (Some(text), Some(then)) => Some(Cow::Owned(then.apply(&text)?.into_owned())),
            (Some(text), None) => Some(Cow::Owned(text)),
            (None, Some(then)) => then.apply(cell),
            (None, None) => Some(Cow::Borrowed(cell)),
        }
    }

    pub(super) fn is_exact(&self, cell: &[u8]) -> bool {
        self.shift(cell).is_none_or(|(_, is_exact)| is_exact)
    }

    /// Returns the shifted time and whether it is exact. Returns `None` for a value that needs no shift
    /// or is no time, such as a zero date or infinity.
    fn shift(&self, cell: &[u8]) -> Option<(CivilTime, bool)> {
        let (mut time, is_local) = self.read(std::str::from_utf8(cell).ok()?)?;
        let (shifted, is_exact) = match (is_local, self.writes_local) {
            (true, false) => self.zone.utc_time(time.seconds)?,
            (false, true) => self.zone.local_time(time.seconds)?,
            _ => return None,
        };
        time.seconds = shifted;
        Some((time, is_exact))
    }

    /// Parses a value in any notation that `then` accepts. Also returns whether it is a local time.
    fn read(&self, text: &str) -> Option<(CivilTime, bool)> {
        if let Some(time) = CivilTime::parse(text) {
            return Some((time, self.reads_local));
        }
        let count = match self.then {
            Some(Conversion::EpochToTimestamp { unit_ns, .. }) => {
                temporal::parse_count(text, unit_ns)
            }
            _ => None,
        };
        let (epoch_ns, is_local) = match count {
            Some(epoch_ns) => (epoch_ns, false),
            None => {
                let parsed = temporal::parse_iso8601(text.trim_end_matches('\0'))?;
                (parsed.epoch_ns, self.reads_local && !parsed.has_offset)
            }
        };
        Some((
            CivilTime::parse(&temporal::format_timestamp(epoch_ns)?)?,
            is_local,
        ))
    }
}

/// A canonical timestamp of any year. Applications use `0001-01-01` and `9999-12-31` as sentinels,
/// which a shift moves beyond the range of [`DateTime`].
struct CivilTime {
    /// The whole seconds, in a year with the same calendar and zone rules.
    seconds: DateTime,
    /// The real year minus the year of `seconds`.
    added_years: i32,
    /// The decimal point and the digits as written, or nothing.
    fraction: String,
}

impl CivilTime {
    fn parse(text: &str) -> Option<CivilTime> {
        let before_christ = text.strip_suffix(" BC");
        let (year, rest) = before_christ.unwrap_or(text).split_once('-')?;
        let (clock, fraction) = rest.split_at_checked("MM-DD HH:MM:SS".len())?;
        let number = |text: &str| text.bytes().all(|byte| byte.is_ascii_digit());
        let is_canonical = (4..=6).contains(&year.len())
            && number(year)
            && clock.bytes().skip(2).step_by(3).eq(*b"- ::")
            && (fraction.is_empty() || fraction.strip_prefix('.').is_some_and(number));
        let year = year
            .parse::<i32>()
            .ok()
            .filter(|year| is_canonical && *year > 0)?;
        let year = if before_christ.is_some() {
            1 - year
        } else {
            year
        };
        let proxy = match year {
            ..0 => year.rem_euclid(CYCLE_YEARS),
            9_000.. => 20 * CYCLE_YEARS + year % CYCLE_YEARS,
            _ => year,
        };
        let field = |at: usize| {
            clock
                .get(at..at + 2)
                .filter(|digits| number(digits))?
                .parse::<i8>()
                .ok()
        };
        let seconds = DateTime::new(
            proxy as i16,
            field(0)?,
            field(3)?,
            field(6)?,
            field(9)?,
            field(12)?,
            0,
        );
        Some(CivilTime {
            seconds: seconds.ok()?,
            added_years: year - proxy,
            fraction: fraction.to_owned(),
        })
    }
}

impl fmt::Display for CivilTime {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let year = i32::from(self.seconds.year()) + self.added_years;
        let (year, era) = if year > 0 {
            (year, "")
        } else {
            (1 - year, " BC")
        };
        let (month, day, time) = (
            self.seconds.month(),
            self.seconds.day(),
            self.seconds.time(),
        );
        write!(
            f,
            "{year:04}-{month:02}-{day:02} {time}{}{era}",
            self.fraction
        )
    }
}
