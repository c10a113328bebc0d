//! Built-in conversions of values from one canonical type to another.
//!
//! A conversion produces exactly the text that the target returns when the value is read back, so
//! converted columns are verified like any other. It never guesses: a value that it does not
//! recognize has no result.

mod converter;
pub mod encoding;
mod geometry;
mod time_zone;

use serde::{Deserialize, Serialize};

pub(crate) use self::converter::unpacked;
pub use self::converter::{CastClause, Converter};
pub use self::geometry::GeometryConstraint;
pub use self::time_zone::Zone;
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
    /// Returns the conversion that restores the values of a column of type `input`, or `None` if
    /// several notations have the same result.
    pub fn inverse(&self, input: &CanonicalType) -> Option<Conversion> {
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
}
