//! Checks whether a literal default is valid for the target column's type. SQLite accepts any
//! default for any column, and PostgreSQL stores a default as written and converts it for each row.

use core::net::IpAddr;

use crate::canonical::{digits, expanded, int_range, is_date, strip_fraction, uuid};
use crate::engine::Facts;
use crate::json;
use crate::schema::CanonicalType;

/// Returns the literal in a form that the target accepts, or `None` if it is not a valid value of
/// the type. The source may never have checked this: SQLite accepts any default, and PostgreSQL
/// converts it only for each row.
pub fn of(text: &str, canonical: &CanonicalType, to: &Facts) -> Option<String> {
    use CanonicalType as T;
    let within = |(least, most): (i128, i128)| {
        let number = whole(text).filter(|number| (least..=most).contains(number));
        number.map(|number| number.to_string())
    };
    let fits = match canonical {
        T::Bool => return truth(text),
        T::Int { bits, unsigned } => return within(int_range(*bits, *unsigned)),
        T::Bit { width } => return within(int_range(*width, true)),
        T::Date | T::DateTime { .. } | T::Timestamp { .. } => {
            let as_it_is = to.takes_any_value.then(|| text.to_owned());
            return moment(text, canonical).or(as_it_is);
        }
        T::Year => matches!(whole(text), Some(0 | 1_901..=2_155)),
        T::Decimal { precision, scale } => digits(&plain(text)).is_some_and(|(before, after)| {
            let is_rounded = !to.takes_any_value || after <= u32::from(*scale);
            is_rounded && before <= u32::from(precision.saturating_sub(*scale))
        }),
        T::Numeric | T::Float64 => text.parse().is_ok_and(f64::is_finite),
        T::Float32 => text.parse().is_ok_and(f32::is_finite),
        T::Time { .. } => is_time(text.strip_prefix('-').unwrap_or(text)),
        T::Enum { values } => values.iter().any(|value| value == text),
        T::Text { max_chars } => {
            (to.nul_in_text || !text.contains('\0'))
                && max_chars.is_none_or(|most| text.chars().count() <= most as usize)
        }
        T::Json => json::is_document(text.as_bytes()),
        T::Uuid => uuid(text.as_bytes()).is_some(),
        T::Inet => {
            let address = text.split_once('/').map_or(text, |(address, _)| address);
            address.parse::<IpAddr>().is_ok()
        }
        T::Bytes { .. } | T::Set { .. } | T::Any => true,
    };
    fits.then(|| text.to_owned())
}

/// Converts a Boolean literal to `1` or `0`. Accepts `'t'` and `'f'`, which Rails used in SQLite.
fn truth(text: &str) -> Option<String> {
    match text.to_ascii_lowercase().as_str() {
        "1" | "t" | "true" => Some("1".to_owned()),
        "0" | "f" | "false" => Some("0".to_owned()),
        _ => None,
    }
}

/// Returns a number in plain decimal notation, without an exponent.
fn plain(text: &str) -> Vec<u8> {
    expanded(text.as_bytes()).unwrap_or_else(|| text.into())
}

/// Parses an integer written as `7`, `7.0` or `7e0`.
fn whole(text: &str) -> Option<i128> {
    let plain = plain(text);
    let number = std::str::from_utf8(strip_fraction(&plain)).ok()?;
    number.parse().ok()
}

/// Normalizes a date or timestamp literal. A UTC suffix is accepted and removed.
fn moment(text: &str, canonical: &CanonicalType) -> Option<String> {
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
