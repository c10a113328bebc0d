//! Built-in conversions of values from one canonical type to another.
//!
//! A conversion produces exactly the text that the target returns when the value is read back, so
//! converted columns are verified like any other. It never guesses: a value that it does not
//! recognize has no result.

mod converter;
pub mod encoding;
mod geometry;
pub mod temporal;
#[cfg(test)]
mod tests;
mod time_zone;

use std::borrow::Cow;

use serde::{Deserialize, Serialize};

pub use self::converter::{CastClause, Converter};
pub use self::geometry::GeometryConstraint;
pub use self::time_zone::{Zone, ZoneShift};
use super::canonical_text::{canonical_uuid, split_decimal};
use super::json_normalization::is_valid_json;
use crate::schema::CanonicalType;

/// The standard conversions of a column's values. [`Converter`] has all conversions.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Conversion {
    /// The same bytes as another type, if they are valid for it: binary data as text, text as JSON.
    Reinterpret(CanonicalType),
    /// Words such as `true`, `y` and `off` to Booleans.
    WordToBoolean,
    /// ISO 8601 text to the given date or timestamp type.
    Iso8601(CanonicalType),
    /// A count of units since 1970-01-01 UTC to a date or timestamp type.
    EpochToTimestamp {
        unit_ns: u64,
        to: CanonicalType,
    },
    TimestampToEpoch {
        unit_ns: u64,
    },
    NumberToDuration {
        unit_ns: u64,
    },
    DurationToNumber {
        unit_ns: u64,
    },
    /// A timestamp to the time since 1970-01-01, which is how SQLAlchemy stores durations.
    TimestampToDuration,
    DurationToTimestamp,
    BytesToUuid,
    UuidToBytes,
    /// An SRID followed by WKB, to hexadecimal extended WKB.
    WkbToExtended(GeometryConstraint),
    ExtendedToWkb,
    /// `0000-00-00` to `-infinity`. Other dates are unchanged.
    ZeroDateToInfinity,
    InfinityToZeroDate {
        has_time: bool,
    },
}

impl Conversion {
    /// Returns the type of the converted values of a column of type `input`.
    pub(crate) fn output_type(&self, input: &CanonicalType) -> CanonicalType {
        use CanonicalType as T;
        match self {
            Self::Reinterpret(to) | Self::Iso8601(to) | Self::EpochToTimestamp { to, .. } => {
                to.clone()
            }
            Self::WordToBoolean => T::Bool,
            Self::TimestampToEpoch { .. } | Self::DurationToNumber { .. } => T::Numeric,
            Self::NumberToDuration { .. } | Self::TimestampToDuration => T::Time { fraction: 6 },
            Self::DurationToTimestamp => T::DateTime { fraction: 6 },
            Self::BytesToUuid => T::Uuid,
            Self::UuidToBytes => T::Bytes { max_len: Some(16) },
            Self::WkbToExtended(_) => T::Text { max_chars: None },
            Self::ExtendedToWkb => T::Bytes { max_len: None },
            Self::ZeroDateToInfinity | Self::InfinityToZeroDate { .. } => input.clone(),
        }
    }

    /// Converts a value, or returns `None` if it does not have the expected form.
    pub fn apply<'a>(&self, cell: &'a [u8]) -> Option<Cow<'a, [u8]>> {
        let text = || std::str::from_utf8(cell).ok();
        let converted = match self {
            Self::Reinterpret(to) => return is_valid(cell, to).then_some(cell.into()),
            Self::WordToBoolean => parse_boolean(text()?)?.to_owned(),
            Self::Iso8601(to) => temporal::from_iso8601(text()?, to)?,
            Self::EpochToTimestamp { unit_ns, to } => temporal::from_epoch(text()?, *unit_ns, to)?,
            Self::TimestampToEpoch { unit_ns } => {
                temporal::format_count(temporal::parse_iso8601(text()?)?.epoch_ns, *unit_ns)?
            }
            Self::NumberToDuration { unit_ns } => {
                temporal::format_duration(temporal::parse_count(text()?, *unit_ns)?)?
            }
            Self::DurationToNumber { unit_ns } => {
                temporal::format_count(temporal::parse_duration(text()?)?, *unit_ns)?
            }
            Self::TimestampToDuration => {
                temporal::format_duration(temporal::parse_iso8601(text()?)?.epoch_ns)?
            }
            Self::DurationToTimestamp => {
                temporal::format_timestamp(temporal::parse_duration(text()?)?)?
            }
            Self::BytesToUuid if cell.len() != 16 => return canonical_uuid(cell),
            Self::BytesToUuid => {
                return Some(
                    canonical_uuid(hex::encode_upper(cell).as_bytes())?
                        .into_owned()
                        .into(),
                );
            }
            Self::UuidToBytes => {
                let mut digits = canonical_uuid(cell)?.into_owned();
                digits.retain(|byte| *byte != b'-');
                return hex::decode(digits).ok().map(Cow::Owned);
            }
            Self::WkbToExtended(constraint) => {
                return Some(
                    hex::encode_upper(geometry::to_extended(cell, *constraint)?)
                        .into_bytes()
                        .into(),
                );
            }
            Self::ExtendedToWkb => {
                return geometry::from_extended(&hex::decode(cell).ok()?).map(Cow::Owned);
            }
            Self::ZeroDateToInfinity if is_all_zero_date(cell) => "-infinity".to_owned(),
            Self::InfinityToZeroDate { has_time } if cell == b"-infinity" => {
                format!("0000-00-00{}", if *has_time { " 00:00:00" } else { "" })
            }
            Self::ZeroDateToInfinity | Self::InfinityToZeroDate { .. } => return Some(cell.into()),
        };
        Some(converted.into_bytes().into())
    }

    /// Returns whether [`Conversion::apply`] can reject a value.
    pub(crate) fn can_fail(&self) -> bool {
        use CanonicalType as T;
        !matches!(
            self,
            Self::Reinterpret(T::Text { .. } | T::Bytes { .. })
                | Self::UuidToBytes
                | Self::ZeroDateToInfinity
                | Self::InfinityToZeroDate { .. }
        )
    }

    /// Returns the conversion that restores the values of a column of type `input`, or `None` if
    /// several notations have the same result.
    pub(crate) fn inverse(&self, input: &CanonicalType) -> Option<Conversion> {
        use CanonicalType as T;
        let is_exact_number = matches!(input, T::Int { .. } | T::Decimal { .. } | T::Numeric);
        Some(match *self {
            Self::Reinterpret(_) => Self::Reinterpret(input.clone()),
            Self::Iso8601(_) if input.is_dated() => Self::Iso8601(input.clone()),
            Self::EpochToTimestamp { unit_ns, .. } if is_exact_number => {
                Self::TimestampToEpoch { unit_ns }
            }
            Self::TimestampToEpoch { unit_ns } => Self::EpochToTimestamp {
                unit_ns,
                to: input.clone(),
            },
            Self::NumberToDuration { unit_ns } if is_exact_number => {
                Self::DurationToNumber { unit_ns }
            }
            Self::TimestampToDuration if input.is_dated() => Self::DurationToTimestamp,
            Self::BytesToUuid
                if matches!(
                    input,
                    T::Bytes {
                        max_len: None | Some(..32)
                    }
                ) =>
            {
                Self::UuidToBytes
            }
            Self::UuidToBytes => Self::BytesToUuid,
            Self::WkbToExtended(GeometryConstraint { srid: 0, .. }) => Self::ExtendedToWkb,
            Self::ExtendedToWkb => Self::WkbToExtended(GeometryConstraint::default()),
            Self::ZeroDateToInfinity => Self::InfinityToZeroDate {
                has_time: *input != T::Date,
            },
            Self::InfinityToZeroDate { .. } => Self::ZeroDateToInfinity,
            _ => return None,
        })
    }

    /// Describes the conversion for the plan.
    pub fn description(&self) -> &'static str {
        match self {
            Self::Reinterpret(_) => "each value is checked and copied unchanged",
            Self::WordToBoolean => "converted from words such as true, y and off",
            Self::Iso8601(_) => "converted from ISO 8601, to UTC if a value has an offset",
            Self::EpochToTimestamp { .. } | Self::DurationToTimestamp => {
                "converted from the time since 1970-01-01 UTC"
            }
            Self::TimestampToEpoch { .. } | Self::TimestampToDuration => {
                "converted to the time since 1970-01-01 UTC"
            }
            Self::NumberToDuration { .. } | Self::DurationToNumber { .. } => {
                "converted with the stated unit"
            }
            Self::BytesToUuid | Self::UuidToBytes => "the 16 bytes of the UUID keep their order",
            Self::WkbToExtended(_) | Self::ExtendedToWkb => "converted with its SRID",
            Self::ZeroDateToInfinity => "0000-00-00 becomes -infinity",
            Self::InfinityToZeroDate { .. } => "-infinity becomes 0000-00-00",
        }
    }
}

/// Returns whether a date or timestamp consists only of zeros.
pub(crate) fn is_all_zero_date(cell: &[u8]) -> bool {
    cell.starts_with(b"0000-00-00") && cell.iter().all(|byte| b"0-:. ".contains(byte))
}

/// Returns whether `cell` is canonical text of a type. The value checks cover sizes and encoding.
fn is_valid(cell: &[u8], canonical: &CanonicalType) -> bool {
    match canonical {
        CanonicalType::Bool => matches!(cell, b"0" | b"1"),
        CanonicalType::Json => is_valid_json(cell),
        CanonicalType::Inet => std::str::from_utf8(cell).is_ok_and(is_network_address),
        // Leading zeros and a plus sign, as in postal codes and phone numbers, would be lost.
        CanonicalType::Numeric => {
            let digits = cell.strip_prefix(b"-").unwrap_or(cell);
            matches!(digits, [b'1'..=b'9', ..] | [b'0'] | [b'0', b'.', ..])
                && split_decimal(cell).is_some()
        }
        _ => true,
    }
}

fn is_network_address(text: &str) -> bool {
    let (address, prefix) = text.split_once('/').unwrap_or((text, "0"));
    match (address.parse::<core::net::IpAddr>(), prefix.parse::<u8>()) {
        (Ok(address), Ok(prefix)) => prefix <= if address.is_ipv4() { 32 } else { 128 },
        _ => false,
    }
}

fn parse_boolean(word: &str) -> Option<&'static str> {
    match word.to_ascii_lowercase().as_str() {
        "1" | "t" | "true" | "y" | "yes" | "on" => Some("1"),
        "0" | "f" | "false" | "n" | "no" | "off" => Some("0"),
        _ => None,
    }
}
