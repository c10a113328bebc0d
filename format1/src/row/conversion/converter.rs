//! [`Converter`], the one interface to all conversions, and the way in which a plan stores it.

use serde::{Deserialize, Serialize};

use super::Conversion;
use super::time_zone::{Zone, ZoneShift};
use crate::schema::CanonicalType as T;

/// A conversion that a cast requests with `using`. The same clause selects its inverse.
#[derive(Clone, PartialEq, Eq)]
pub enum CastClause {
    /// Values without a time zone are local times of this zone.
    TimeZone(Zone),
    /// A single-precision number stands for its shortest decimal form.
    ShortestDecimal,
}

impl CastClause {
    pub fn into_time_zone(self) -> Option<Zone> {
        match self {
            Self::TimeZone(zone) => Some(zone),
            Self::ShortestDecimal => None,
        }
    }
}

/// The conversion of a column's values.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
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

    /// Returns the clause that selects this converter, or `None` if the types alone do.
    pub fn clause(&self) -> Option<CastClause> {
        match self {
            Self::TimeZone(shift) => Some(CastClause::TimeZone(shift.zone.clone())),
            Self::ShortestDecimal(_) | Self::NearestFloat => Some(CastClause::ShortestDecimal),
            _ => None,
        }
    }

    /// Returns the converter that restores the values of a column of type `input`, or `None` if several
    /// notations have the same result.
    pub fn inverse(&self, input: &T) -> Option<Converter> {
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

    /// Returns the value for a verdict's `conversion`. [`Conversion`] is released and cannot grow, so
    /// the other converters are held as JSON in a value that has no meaning of its own.
    pub(crate) fn pack(self) -> Box<Conversion> {
        Box::new(match self {
            Self::Standard(conversion) => conversion,
            other => Conversion::Iso8601(T::Set {
                values: vec![serde_json::to_string(&other).expect("plain data")],
            }),
        })
    }

    pub(crate) fn unpack(packed: &Conversion) -> Converter {
        if let Conversion::Iso8601(T::Set { values }) = packed
            && let [json] = values.as_slice()
            && let Ok(converter) = serde_json::from_str(json)
        {
            return converter;
        }
        Self::Standard(packed.clone())
    }
}

/// Serializes a [packed](Converter::pack) converter as itself, so that a process that does not know it
/// cannot decode the plan.
pub(crate) mod unpacked {
    use serde::{Deserialize, Deserializer, Serialize, Serializer};

    use super::{Conversion, Converter};

    type Packed = Option<Box<Conversion>>;

    pub fn serialize<S: Serializer>(packed: &Packed, to: S) -> Result<S::Ok, S::Error> {
        packed.as_deref().map(Converter::unpack).serialize(to)
    }

    pub fn deserialize<'de, D: Deserializer<'de>>(from: D) -> Result<Packed, D::Error> {
        Ok(Option::<Converter>::deserialize(from)?.map(Converter::pack))
    }
}
