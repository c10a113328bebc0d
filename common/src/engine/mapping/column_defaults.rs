//! Maps column defaults to another engine. Defaults affect only future rows, so one that the target
//! would reject or interpret differently is omitted with a note.

use core::net::IpAddr;

use crate::engine::{EngineFacts, MappingContext, MappingDiagnostics};
use crate::row::canonical_text::{
    canonical_uuid, decimal_digit_counts, expand_exponent, int_range, is_date, trim_fraction_zeros,
};
use crate::row::json_normalization;
use crate::schema::{CanonicalType, Column, ColumnDefault};

pub fn map_default(
    table: &str,
    column: &mut Column,
    context: &MappingContext<'_>,
    mapping: &mut MappingDiagnostics,
) {
    let to = context.to.facts();
    let auto = column.auto_increment;
    let canonical = column.canonical.clone();
    let Some(default) = &mut column.default else {
        return;
    };
    if matches!(default, ColumnDefault::Expression(text) if is_null(text)) {
        column.default = None;
        return;
    }
    coerce_default(default, &canonical, context);
    let supported = match default {
        ColumnDefault::Literal(_) | ColumnDefault::Bytes(_) if auto => false,
        ColumnDefault::Literal(text) => {
            let value = convert_literal(text, &canonical, to);
            value.map(|value| *text = value).is_some()
        }
        ColumnDefault::Bytes(digits) => match canonical {
            CanonicalType::Bytes { max_len } => {
                max_len.is_none_or(|max| digits.len() / 2 <= max as usize)
            }
            _ => false,
        },
        ColumnDefault::CurrentTimestamp {
            fraction,
            on_update,
        } => {
            if *on_update && !to.updates_timestamps {
                *on_update = false;
                mapping.notes.push(on_update_note(table, &column.name));
            }
            match &canonical {
                CanonicalType::DateTime { fraction: digits }
                | CanonicalType::Timestamp { fraction: digits } => {
                    *fraction = *digits;
                    true
                }
                _ => to.takes_any_value,
            }
        }
        ColumnDefault::Expression(text) => match equivalent_function(text, &canonical, context) {
            Some(like) => {
                like.clone_into(text);
                true
            }
            None => false,
        },
    };
    if !supported {
        let shown = match &column.default {
            Some(ColumnDefault::Expression(text) | ColumnDefault::Literal(text)) => text.as_str(),
            Some(ColumnDefault::Bytes(_)) => "(a binary value)",
            _ => "CURRENT_TIMESTAMP",
        };
        let what = format!(
            "{table}.{}: the default {shown} is not migrated",
            column.name
        );
        mapping.notes.push(what);
        column.default = None;
    }
}

/// Returns the note that a column's ON UPDATE CURRENT_TIMESTAMP clause is not migrated.
pub fn on_update_note(table: &str, column: &str) -> String {
    format!("{table}.{column}: ON UPDATE CURRENT_TIMESTAMP is not migrated")
}

/// Converts a default to the type of its column where the two differ.
fn coerce_default(
    default: &mut ColumnDefault,
    canonical: &CanonicalType,
    context: &MappingContext<'_>,
) {
    use CanonicalType as T;
    use ColumnDefault as D;
    let is_now = match &*default {
        D::CurrentTimestamp { on_update, .. } => !on_update,
        D::Expression(text) => ["now()", "CURRENT_TIMESTAMP"].contains(&text.as_str()),
        _ => false,
    };
    *default = match (&*default, canonical) {
        (_, T::Date) if is_now => D::Expression("CURRENT_DATE".to_owned()),
        // A dynamically typed engine stores the current time as UTC text in a fixed format.
        (_, T::Text { .. }) if is_now && context.from.facts().takes_any_value => {
            D::Expression("CURRENT_TIMESTAMP".to_owned())
        }
        (D::Literal(text), T::Bytes { .. }) => {
            D::Bytes(text.bytes().map(|byte| format!("{byte:02x}")).collect())
        }
        _ => return,
    };
}

/// Returns whether the expression is NULL, possibly with a cast such as `NULL::character varying`.
fn is_null(text: &str) -> bool {
    let lower = text.to_ascii_lowercase();
    let Some(cast) = lower.trim_matches(['(', ')']).strip_prefix("null") else {
        return false;
    };
    let of_type = |c: char| c.is_alphanumeric() || " _.,\"()[]".contains(c);
    cast.is_empty()
        || cast
            .strip_prefix("::")
            .is_some_and(|name| name.chars().all(of_type))
}

/// Returns the target's equivalent of a default function on the source.
fn equivalent_function(
    text: &str,
    canonical: &CanonicalType,
    context: &MappingContext<'_>,
) -> Option<&'static str> {
    let lower = text.to_ascii_lowercase();
    let name = lower.trim_matches(['(', ')']);
    // An extension's function may be schema-qualified.
    let name = name.rsplit('.').next().unwrap_or_default();
    let to = context.to.dialect();
    to.default_function(name, canonical, context.version)
}

/// Returns the literal in a form that the target accepts, or `None` if it is not a valid value of
/// the type. The source may never have checked this: SQLite accepts any default, and PostgreSQL
/// converts it only for each row.
pub fn convert_literal(text: &str, canonical: &CanonicalType, to: &EngineFacts) -> Option<String> {
    use CanonicalType as T;
    let within = |(min, max): (i128, i128)| {
        let number = parse_integer(text).filter(|number| (min..=max).contains(number));
        number.map(|number| number.to_string())
    };
    let fits = match canonical {
        T::Bool => return convert_boolean(text),
        T::Int { bits, unsigned } => return within(int_range(*bits, *unsigned)),
        T::Bit { width } => return within(int_range(*width, true)),
        T::Date | T::DateTime { .. } | T::Timestamp { .. } => {
            let verbatim = to.takes_any_value.then(|| text.to_owned());
            return convert_datetime(text, canonical).or(verbatim);
        }
        T::Year => matches!(parse_integer(text), Some(0 | 1_901..=2_155)),
        T::Decimal { precision, scale } => {
            decimal_digit_counts(&plain_decimal(text)).is_some_and(|(before, after)| {
                let is_rounded = !to.takes_any_value || after <= u32::from(*scale);
                is_rounded && before <= u32::from(precision.saturating_sub(*scale))
            })
        }
        T::Numeric | T::Float64 => text.parse().is_ok_and(f64::is_finite),
        T::Float32 => text.parse().is_ok_and(f32::is_finite),
        T::Time { .. } => is_time(text.strip_prefix('-').unwrap_or(text)),
        T::Enum { values } => values.iter().any(|value| value == text),
        T::Text { max_chars } => {
            (to.nul_in_text || !text.contains('\0'))
                && max_chars.is_none_or(|max| text.chars().count() <= max as usize)
        }
        T::Json => json_normalization::is_valid_json(text.as_bytes()),
        T::Uuid => canonical_uuid(text.as_bytes()).is_some(),
        T::Inet => {
            let address = text.split_once('/').map_or(text, |(address, _)| address);
            address.parse::<IpAddr>().is_ok()
        }
        T::Bytes { .. } | T::Set { .. } | T::Any => true,
    };
    fits.then(|| text.to_owned())
}

/// Converts a Boolean literal to `1` or `0`. Accepts `'t'` and `'f'`, which Rails used in SQLite.
fn convert_boolean(text: &str) -> Option<String> {
    match text.to_ascii_lowercase().as_str() {
        "1" | "t" | "true" => Some("1".to_owned()),
        "0" | "f" | "false" => Some("0".to_owned()),
        _ => None,
    }
}

/// Returns a number in plain decimal notation, without an exponent.
fn plain_decimal(text: &str) -> Vec<u8> {
    expand_exponent(text.as_bytes()).unwrap_or_else(|| text.into())
}

/// Parses an integer written as `7`, `7.0` or `7e0`.
fn parse_integer(text: &str) -> Option<i128> {
    let plain = plain_decimal(text);
    let number = std::str::from_utf8(trim_fraction_zeros(&plain)).ok()?;
    number.parse().ok()
}

/// Normalizes a date or timestamp literal. A UTC suffix is accepted and removed.
fn convert_datetime(text: &str, canonical: &CanonicalType) -> Option<String> {
    let (day, time) = text.split_once([' ', 'T']).unwrap_or((text, "00:00:00"));
    let zones = ["Z", "+00", "+00:00"].into_iter();
    let bare = { zones }.find_map(|zone| time.strip_suffix(zone));
    let time = bare.unwrap_or(time);
    let fits = day.len() == "2000-01-01".len() && is_date(day) && is_time(time);
    fits.then(|| match canonical {
        CanonicalType::Date => day.to_owned(),
        _ => format!("{day} {time}"),
    })
}

/// Returns whether `text` has the form `H:MM`, optionally with seconds.
fn is_time(text: &str) -> bool {
    let Some((hours, rest)) = text.split_once(':') else {
        return false;
    };
    let (minutes, seconds) = rest.split_once(':').unwrap_or((rest, "0"));
    hours.parse::<u16>().is_ok()
        && minutes.parse().is_ok_and(|minutes: u8| minutes < 60)
        && (seconds.parse()).is_ok_and(|seconds: f64| (0.0..60.0).contains(&seconds))
}
