//! [`Converter`], the one interface to all conversions, and the way in which a plan stores it.

use core::net::Ipv4Addr;
use std::borrow::Cow;

use serde::{Deserialize, Serialize};

use super::Conversion;
use super::time_zone::{Zone, ZoneShift};
use crate::schema::CanonicalType as T;

/// A conversion that a cast requests with `using`. The same clause selects its inverse.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CastClause {
    /// Values without a time zone are local times of this zone.
    TimeZone(Zone),
    /// A single-precision number stands for its shortest decimal form.
    ShortestDecimal,
}

impl CastClause {
    pub(crate) fn into_time_zone(self) -> Option<Zone> {
        match self {
            Self::TimeZone(zone) => Some(zone),
            Self::ShortestDecimal => None,
        }
    }
}

/// The conversion of a column's values.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Converter {
    TimeZone(ZoneShift),
    /// A single-precision number to its shortest decimal form, as the given type.
    ShortestDecimal(T),
    /// A number to the nearest single-precision number.
    NearestFloat,
    /// An integer to an IPv4 address, as `INET_NTOA` converts it.
    NumberToIpv4,
    Ipv4ToNumber,
    #[serde(untagged)]
    Standard(Conversion),
}

impl Converter {
    /// Returns the [`Conversion`] that this converter consists of or ends with.
    pub fn standard(&self) -> Option<&Conversion> {
        match self {
            Self::Standard(conversion) => Some(conversion),
            Self::TimeZone(shift) => shift.then.as_ref(),
            _ => None,
        }
    }

    pub fn time_zone(&self) -> Option<&Zone> {
        match self {
            Self::TimeZone(shift) => Some(&shift.zone),
            _ => None,
        }
    }

    /// Returns the clause that selects this converter, or `None` if the types alone do.
    pub fn clause(&self) -> Option<CastClause> {
        match self {
            Self::TimeZone(shift) => Some(CastClause::TimeZone(shift.zone.clone())),
            Self::ShortestDecimal(_) | Self::NearestFloat => Some(CastClause::ShortestDecimal),
            _ => None,
        }
    }

    /// Returns the type of the converted values of a column of type `input`.
    pub(crate) fn output_type(&self, input: &T) -> T {
        match self {
            Self::Standard(conversion) => conversion.output_type(input),
            Self::TimeZone(shift) => {
                let shifted = match *input {
                    T::Timestamp { fraction } if shift.writes_local => T::DateTime { fraction },
                    T::DateTime { fraction } if !shift.writes_local => T::Timestamp { fraction },
                    _ => input.clone(),
                };
                match &shift.then {
                    Some(then) => then.output_type(&shifted),
                    None => shifted,
                }
            }
            Self::ShortestDecimal(to) => to.clone(),
            Self::NearestFloat => T::Float32,
            Self::NumberToIpv4 => T::Inet,
            Self::Ipv4ToNumber => T::Int {
                bits: 32,
                unsigned: true,
            },
        }
    }

    /// Converts a value, or returns `None` if it does not have the expected form.
    pub fn apply<'a>(&self, cell: &'a [u8]) -> Option<Cow<'a, [u8]>> {
        let converted = match self {
            Self::Standard(conversion) => return conversion.apply(cell),
            Self::TimeZone(shift) => return shift.apply(cell),
            Self::ShortestDecimal(_) | Self::NearestFloat => match parse_finite_float(cell) {
                // A server may parse a float as a double first, and so round twice.
                Some(single) if *self == Self::NearestFloat => f64::from(single).to_string(),
                Some(single) => single.to_string(),
                // The value checks decide on NaN, infinity and overflow.
                None => return Some(cell.into()),
            },
            Self::NumberToIpv4 => Ipv4Addr::from(parse::<u32>(cell)?).to_string(),
            Self::Ipv4ToNumber => {
                let address = cell.strip_suffix(b"/32").unwrap_or(cell);
                u32::from(parse::<Ipv4Addr>(address)?).to_string()
            }
        };
        Some(converted.into_bytes().into())
    }

    /// Returns whether [`Converter::apply`] can reject a value.
    pub(crate) fn can_fail(&self) -> bool {
        matches!(self, Self::NumberToIpv4 | Self::Ipv4ToNumber)
            || self.standard().is_some_and(Conversion::can_fail)
    }

    /// Returns false if [`Converter::apply`] gives the value the result of another one, so that the
    /// inverse would not restore it.
    pub fn is_exact(&self, cell: &[u8]) -> bool {
        match self {
            Self::TimeZone(shift) => shift.is_exact(cell),
            Self::NearestFloat => parse_finite_float(cell).is_none_or(|single| {
                parse::<f64>(single.to_string().as_bytes()) == parse::<f64>(cell)
            }),
            _ => true,
        }
    }

    /// Describes the values that are not [exact](Converter::is_exact), and what becomes of them. Returns
    /// `None` if there are none.
    pub(crate) fn inexact_values(&self) -> Option<(&'static str, &'static str)> {
        Some(match self {
            Self::TimeZone(shift) if !shift.zone.has_transitions() => return None,
            Self::TimeZone(shift) if shift.writes_local => (
                "times in the repeated hour after the time zone's clocks were set back",
                "becomes its local time, which denotes the first occurrence",
            ),
            Self::TimeZone(_) => (
                "local times that the time zone's clocks skipped; check that `time_zone` is right",
                "moves forward by the length of the gap",
            ),
            Self::NearestFloat => (
                "numbers with more digits than single precision has",
                "is rounded",
            ),
            _ => return None,
        })
    }

    /// Returns the converter that restores the values of a column of type `input`, or `None` if several
    /// notations have the same result.
    pub(crate) fn inverse(&self, input: &T) -> Option<Converter> {
        Some(match self {
            Self::Standard(conversion) => Self::Standard(conversion.inverse(input)?),
            Self::TimeZone(shift) => Self::TimeZone(ZoneShift {
                zone: shift.zone.clone(),
                reads_local: shift.writes_local,
                writes_local: shift.reads_local,
                then: match &shift.then {
                    Some(then) => Some(then.inverse(input)?),
                    None => None,
                },
            }),
            Self::ShortestDecimal(_) => Self::NearestFloat,
            Self::NearestFloat => Self::ShortestDecimal(input.clone()),
            Self::NumberToIpv4 => Self::Ipv4ToNumber,
            Self::Ipv4ToNumber => Self::NumberToIpv4,
        })
    }

    /// Describes the conversion for the plan.
    pub fn description(&self) -> String {
        match self {
            Self::Standard(conversion) => conversion.description().to_owned(),
            Self::TimeZone(shift) => {
                let direction = if shift.writes_local { "to" } else { "from" };
                let text = format!("converted {direction} local time in {}", shift.zone);
                match &shift.then {
                    None | Some(Conversion::Iso8601(_)) => text,
                    Some(then) => format!("{text}; {}", then.description()),
                }
            }
            Self::ShortestDecimal(_) => "converted to its shortest decimal form".to_owned(),
            Self::NearestFloat => "converted from its shortest decimal form".to_owned(),
            Self::NumberToIpv4 => "converted to an IPv4 address, as by INET_NTOA".to_owned(),
            Self::Ipv4ToNumber => "converted from an IPv4 address, as by INET_ATON".to_owned(),
        }
    }
}

fn parse<V: std::str::FromStr>(cell: &[u8]) -> Option<V> {
    std::str::from_utf8(cell).ok()?.parse().ok()
}

fn parse_finite_float(cell: &[u8]) -> Option<f32> {
    parse::<f32>(cell).filter(|single| single.is_finite())
}
