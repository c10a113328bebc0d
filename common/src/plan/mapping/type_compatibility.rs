//! Determines whether every value of one canonical type can be represented in another,
//! independently of any engine.

use crate::plan::data_loss::Loss;
use crate::schema::CanonicalType;

/// The effect on values of converting one canonical type to another.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum TypeConversion {
    /// Values keep their meaning, but those described by these losses do not fit. An empty list
    /// means that all values fit.
    Kept(Vec<Loss>),
    /// The conversion itself can change values.
    Changed,
    /// The types cannot be converted.
    Impossible,
}

/// Classifies the conversion from type `from` to type `to`.
pub(crate) fn classify_conversion(from: &CanonicalType, to: &CanonicalType) -> TypeConversion {
    use CanonicalType as T;
    let unless =
        |fits: bool, loss: Loss| TypeConversion::Kept(if fits { Vec::new() } else { vec![loss] });
    let range = |fits: bool| unless(fits, Loss::NumberRange);
    match (from, to) {
        (from, to) if from == to => TypeConversion::Kept(Vec::new()),
        (T::Any, _) => TypeConversion::Kept(vec![Loss::StorageClass]),
        (T::Int { .. }, T::Bool) => range(false),
        (T::Int { .. } | T::Bool | T::Year | T::Bit { .. }, _) if is_integer(to) => {
            range(range_contains(to, from))
        }
        (T::Decimal { scale: 0, .. }, T::Int { .. } | T::Bit { .. }) => {
            range(range_contains(to, from))
        }
        (T::Int { .. } | T::Bool | T::Year, T::Decimal { precision, scale }) => {
            range(integer_digits(from) <= u32::from(precision.saturating_sub(*scale)))
        }
        (
            T::Decimal {
                precision: p,
                scale: s,
            },
            T::Decimal { precision, scale },
        ) => range(scale >= s && precision.saturating_sub(*scale) >= p.saturating_sub(*s)),
        (T::Int { .. } | T::Bool | T::Year | T::Decimal { .. }, T::Numeric) => {
            TypeConversion::Kept(Vec::new())
        }
        (T::Numeric, T::Decimal { .. }) => range(false),
        (T::Int { bits, .. }, T::Float64) if *bits <= 32 => TypeConversion::Kept(Vec::new()),
        (T::Int { bits, .. }, T::Float32) if *bits <= 16 => TypeConversion::Kept(Vec::new()),
        (T::Float32, T::Float64) => TypeConversion::Kept(Vec::new()),
        (T::Bytes { max_len: from }, T::Bytes { max_len: to }) => {
            unless(length_fits(*from, *to), Loss::TextLength)
        }
        (T::Bytes { .. }, T::Text { .. }) => TypeConversion::Changed,
        (from, T::Text { max_chars }) => {
            unless(length_fits(text_length(from), *max_chars), Loss::TextLength)
        }
        (T::Enum { values: from }, T::Enum { values: to })
        | (T::Set { values: from }, T::Set { values: to }) => unless(
            from.iter().all(|value| to.contains(value)),
            Loss::NotAMember,
        ),
        (T::Text { .. }, T::Enum { .. }) => unless(false, Loss::NotAMember),
        // Servers round fractional seconds silently.
        _ if loses_time_precision(from, to) => TypeConversion::Changed,
        (T::DateTime { .. } | T::Timestamp { .. }, T::DateTime { .. } | T::Timestamp { .. })
        | (T::Time { .. }, T::Time { .. }) => TypeConversion::Kept(Vec::new()),
        _ if are_incompatible(from, to) => TypeConversion::Impossible,
        _ => TypeConversion::Changed,
    }
}

/// Returns whether the conversion loses fractional seconds.
pub(crate) fn loses_time_precision(from: &CanonicalType, to: &CanonicalType) -> bool {
    use CanonicalType as T;
    match (from, to) {
        (
            T::DateTime { fraction: f } | T::Timestamp { fraction: f },
            T::DateTime { fraction } | T::Timestamp { fraction },
        )
        | (T::Time { fraction: f }, T::Time { fraction }) => fraction < f,
        _ => false,
    }
}

/// Returns whether a type has values that neither a signed 64-bit integer nor a double holds.
pub(super) fn is_wide_number(canonical: &CanonicalType) -> bool {
    match *canonical {
        CanonicalType::Int { bits, unsigned } => bits == 64 && unsigned,
        CanonicalType::Decimal {
            precision,
            scale: 0,
        } => u32::from(precision) > i64::MAX.ilog10(),
        CanonicalType::Decimal { precision, .. } => u32::from(precision) > f64::DIGITS,
        CanonicalType::Numeric => true,
        _ => false,
    }
}

fn is_integer(canonical: &CanonicalType) -> bool {
    matches!(
        canonical,
        CanonicalType::Int { .. } | CanonicalType::Year | CanonicalType::Bit { .. }
    )
}

/// Returns whether the integer range of `outer` contains that of `inner`.
fn range_contains(outer: &CanonicalType, inner: &CanonicalType) -> bool {
    match (integer_bounds(outer), integer_bounds(inner)) {
        (Some(outer), Some(inner)) => outer.0 <= inner.0 && inner.1 <= outer.1,
        _ => false,
    }
}

/// Returns the minimum and maximum values of an integer-valued type.
fn integer_bounds(canonical: &CanonicalType) -> Option<(i128, i128)> {
    match canonical {
        CanonicalType::Bool => Some((0, 1)),
        CanonicalType::Int { bits, unsigned } => Some(if *unsigned {
            (0, (1i128 << bits) - 1)
        } else {
            (-(1i128 << (bits - 1)), (1i128 << (bits - 1)) - 1)
        }),
        CanonicalType::Year => Some((0, 2155)),
        CanonicalType::Bit { width } => Some((0, (1i128 << width) - 1)),
        CanonicalType::Decimal {
            precision,
            scale: 0,
        } if *precision <= 38 => {
            let max = 10i128.checked_pow(u32::from(*precision))? - 1;
            Some((-max, max))
        }
        _ => None,
    }
}

/// Returns the number of decimal digits that an integer type needs.
fn integer_digits(canonical: &CanonicalType) -> u32 {
    match integer_bounds(canonical) {
        Some((min, max)) => {
            let largest = max.max(min.saturating_neg());
            largest.checked_ilog10().map_or(1, |log| log + 1)
        }
        None => u32::MAX,
    }
}

fn length_fits(length: Option<u32>, max: Option<u32>) -> bool {
    match (length, max) {
        (_, None) => true,
        (None, Some(_)) => false,
        (Some(length), Some(max)) => length <= max,
    }
}

/// Returns the maximum length in characters of a type's canonical text, or `None` if it is
/// unbounded.
fn text_length(canonical: &CanonicalType) -> Option<u32> {
    let longest = |values: &[String]| values.iter().map(|v| v.chars().count() as u32).max();
    match canonical {
        CanonicalType::Text { max_chars } => *max_chars,
        CanonicalType::Bool => Some(1),
        CanonicalType::Int { .. } | CanonicalType::Bit { .. } => Some(20),
        CanonicalType::Decimal { precision, .. } => Some(u32::from(*precision) + 3),
        CanonicalType::Float32 | CanonicalType::Float64 => Some(32),
        CanonicalType::Date | CanonicalType::Time { .. } => Some(20),
        CanonicalType::DateTime { .. } | CanonicalType::Timestamp { .. } => Some(40),
        CanonicalType::Year => Some(4),
        CanonicalType::Uuid => Some(36),
        CanonicalType::Inet => Some(49),
        CanonicalType::Enum { values } => longest(values),
        CanonicalType::Set { values } => {
            let all: usize = values.iter().map(|value| value.chars().count() + 1).sum();
            Some(all as u32)
        }
        CanonicalType::Numeric
        | CanonicalType::Json
        | CanonicalType::Bytes { .. }
        | CanonicalType::Any => None,
    }
}

/// Returns whether a conversion between the two types is meaningless, such as from UUID to date.
fn are_incompatible(from: &CanonicalType, to: &CanonicalType) -> bool {
    use CanonicalType as T;
    let number = |t: &T| {
        matches!(
            t,
            T::Bool
                | T::Int { .. }
                | T::Decimal { .. }
                | T::Numeric
                | T::Float32
                | T::Float64
                | T::Bit { .. }
        )
    };
    let temporal = |t: &T| {
        matches!(
            t,
            T::Date | T::Time { .. } | T::DateTime { .. } | T::Timestamp { .. } | T::Year
        )
    };
    let name = |t: &T| matches!(t, T::Uuid | T::Inet);
    let bytes = |t: &T| matches!(t, T::Bytes { .. });
    (bytes(from) && (number(to) || temporal(to) || matches!(to, T::Inet)))
        || (bytes(to) && (number(from) || temporal(from)))
        || (name(from) && (number(to) || temporal(to) || name(to)))
        || (name(to) && (number(from) || temporal(from)))
        || (temporal(from) && matches!(to, T::Bool | T::Bit { .. }))
        || (temporal(to) && matches!(from, T::Bool | T::Bit { .. }))
}

#[cfg(test)]
mod tests {
    use CanonicalType as T;

    use super::*;

    #[test]
    fn ranges_are_compared() {
        let int = |bits, unsigned| T::Int { bits, unsigned };
        let decimal = |precision, scale| T::Decimal { precision, scale };
        let text = |max_chars| T::Text { max_chars };
        let lossless = TypeConversion::Kept(Vec::new());
        let checked = |loss| TypeConversion::Kept(vec![loss]);
        for (from, to, expected) in [
            (int(8, false), T::Bool, checked(Loss::NumberRange)),
            (int(64, true), int(64, false), checked(Loss::NumberRange)),
            (int(32, true), int(64, false), lossless.clone()),
            (int(64, true), decimal(20, 0), lossless.clone()),
            (int(64, true), decimal(19, 0), checked(Loss::NumberRange)),
            (decimal(18, 0), int(64, false), lossless.clone()),
            (decimal(10, 2), int(64, false), TypeConversion::Changed),
            (decimal(10, 2), decimal(12, 4), lossless.clone()),
            (decimal(10, 2), decimal(11, 4), checked(Loss::NumberRange)),
            (T::Float64, decimal(65, 30), TypeConversion::Changed),
            (T::Float64, T::Float32, TypeConversion::Changed),
            (text(None), text(Some(20)), checked(Loss::TextLength)),
            (text(Some(20)), text(Some(20)), lossless.clone()),
            (T::Uuid, text(Some(36)), lossless.clone()),
            (
                T::Bytes { max_len: None },
                T::Date,
                TypeConversion::Impossible,
            ),
            (
                T::Bytes { max_len: None },
                text(None),
                TypeConversion::Changed,
            ),
            (T::Uuid, T::Float64, TypeConversion::Impossible),
            (T::Bool, int(8, false), lossless.clone()),
            (T::Bit { width: 64 }, int(64, true), lossless.clone()),
            (T::Year, int(16, false), lossless.clone()),
            (text(None), int(32, false), TypeConversion::Changed),
            (
                T::Timestamp { fraction: 6 },
                T::DateTime { fraction: 0 },
                TypeConversion::Changed,
            ),
        ] {
            assert_eq!(
                classify_conversion(&from, &to),
                expected,
                "{from:?} to {to:?}"
            );
        }
    }
}
