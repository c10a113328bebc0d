//! Validates the syntax and declared size limits of canonical text for each type. Does not access
//! SQLite.

use std::net::IpAddr;

use common::row::{canonical_text, json_normalization};
use common::schema::CanonicalType;

/// Number of fractional second digits that every engine supports.
const FRACTION_MAX: usize = 6;

/// Returns whether `text` is valid canonical text for the type, ignoring size limits.
pub(crate) fn is_valid_text(canonical: &CanonicalType, text: &[u8]) -> bool {
    use CanonicalType as T;
    match canonical {
        T::Text { .. } | T::Enum { .. } | T::Set { .. } => std::str::from_utf8(text).is_ok(),
        T::Json => json_normalization::is_valid_json(text),
        T::Int { .. } => is_digits(text.strip_prefix(b"-").unwrap_or(text)),
        T::Bit { .. } => is_digits(text),
        T::Decimal { .. } => is_decimal(text),
        T::Numeric => is_decimal(text) || text == b"NaN" || is_infinity(text),
        // NaN is the only float that SQLite cannot store as a REAL.
        T::Float32 | T::Float64 => text == b"NaN",
        T::Date => is_date(text),
        T::DateTime { .. } | T::Timestamp { .. } => is_datetime(text),
        T::Time { .. } => is_time(text, 6),
        // Accept any common UUID notation, because different notations compare as equal.
        T::Uuid => canonical_text::canonical_uuid(text).is_some(),
        T::Inet => is_inet(text),
        T::Bool | T::Bytes { .. } | T::Year | T::Any => false,
    }
}

/// Checks a canonical cell against its type's length, precision or range. The error describes the
/// violation.
pub(crate) fn check_limits(canonical: &CanonicalType, cell: &[u8]) -> Result<(), String> {
    use CanonicalType as T;
    let over = |what: String| Err(format!("contains {what}"));
    match canonical {
        T::Text {
            max_chars: Some(max),
        } => {
            // Every byte but a continuation begins a character.
            let chars = cell.iter().filter(|byte| (**byte & 0xc0) != 0x80).count();
            if chars > *max as usize {
                return over(format!(
                    "{chars} characters (the declared maximum is {max})"
                ));
            }
        }
        T::Bytes { max_len: Some(max) } if cell.len() > *max as usize => {
            return over(format!(
                "{} bytes (the declared maximum is {max})",
                cell.len()
            ));
        }
        T::Decimal { precision, scale } => {
            let (integer, fraction) = significant_digits(cell);
            let integer_max = usize::from(precision.saturating_sub(*scale));
            if integer > integer_max || fraction > usize::from(*scale) {
                let text = String::from_utf8_lossy(cell);
                return over(format!(
                    "{text} (too many digits for DECIMAL({precision},{scale}))"
                ));
            }
        }
        T::Int { bits, unsigned } if !int_fits(cell, *bits, *unsigned) => {
            let text = String::from_utf8_lossy(cell);
            return over(format!(
                "{text} (out of range for the declared {bits}-bit integer)"
            ));
        }
        T::Float32 => {
            let wide: Option<f64> = parse(cell);
            let single = |wide: f64| wide.is_nan() || f64::from(wide as f32) == wide;
            if !wide.is_some_and(single) {
                let text = String::from_utf8_lossy(cell);
                return over(format!(
                    "{text} (not exactly representable in single precision)"
                ));
            }
        }
        T::Bit { width } => {
            let bits: Option<u64> = parse(cell);
            if bits.is_none_or(|bits| *width < 64 && bits >> width != 0) {
                let text = String::from_utf8_lossy(cell);
                return over(format!("{text} (out of range for BIT({width}))"));
            }
        }
        T::Time { fraction } | T::DateTime { fraction } | T::Timestamp { fraction }
            if fraction_digits(cell) > usize::from(*fraction) =>
        {
            let text = String::from_utf8_lossy(cell);
            return over(format!(
                "{text} (more than the declared {fraction} fractional digits)"
            ));
        }
        _ => {}
    }
    Ok(())
}

fn parse<T: std::str::FromStr>(cell: &[u8]) -> Option<T> {
    std::str::from_utf8(cell).ok()?.parse().ok()
}

fn int_fits(cell: &[u8], bits: u8, unsigned: bool) -> bool {
    let Some(int) = parse::<i128>(cell) else {
        return false;
    };
    if unsigned {
        (0..1i128 << bits).contains(&int)
    } else {
        (-(1i128 << (bits - 1))..1i128 << (bits - 1)).contains(&int)
    }
}

/// Returns the numbers of digits before and after the decimal point, ignoring leading and trailing
/// zeros.
fn significant_digits(decimal: &[u8]) -> (usize, usize) {
    let digits = decimal.strip_prefix(b"-").unwrap_or(decimal);
    let mut halves = digits.splitn(2, |byte| *byte == b'.');
    let integer = halves.next().unwrap_or_default();
    let fraction = halves.next().unwrap_or_default();
    let leading = integer.iter().take_while(|byte| **byte == b'0').count();
    let trailing = fraction.iter().rev().take_while(|byte| **byte == b'0');
    (integer.len() - leading, fraction.len() - trailing.count())
}

/// Returns whether two decimal strings are numerically equal.
pub(crate) fn decimals_equal(a: &[u8], b: &[u8]) -> bool {
    let plain = |text: &[u8]| -> (bool, Vec<u8>, Vec<u8>) {
        let digits = text.strip_prefix(b"-").unwrap_or(text);
        let mut halves = digits.splitn(2, |byte| *byte == b'.');
        let (integer, fraction) = significant_digits(text);
        let all = halves.next().unwrap_or_default();
        let decimals = halves.next().unwrap_or_default();
        let zero = integer == 0 && fraction == 0;
        (
            !zero && digits.len() < text.len(),
            all[all.len() - integer..].to_vec(),
            decimals[..fraction].to_vec(),
        )
    };
    plain(a) == plain(b)
}

fn is_digits(text: &[u8]) -> bool {
    !text.is_empty() && text.iter().all(u8::is_ascii_digit)
}

fn is_decimal(text: &[u8]) -> bool {
    let digits = text.strip_prefix(b"-").unwrap_or(text);
    let mut halves = digits.splitn(2, |byte| *byte == b'.');
    let integer = halves.next().unwrap_or_default();
    let fraction = halves.next();
    is_digits(integer) && fraction.is_none_or(is_digits)
}

fn is_infinity(text: &[u8]) -> bool {
    text == b"Infinity" || text == b"-Infinity"
}

/// Returns whether `text` is PostgreSQL's `infinity` or `-infinity` date.
fn is_infinite_date(text: &[u8]) -> bool {
    text == b"infinity" || text == b"-infinity"
}

/// Returns whether `text` has the form `YYYY-MM-DD`, allowing PostgreSQL's longer years, ` BC`
/// suffix and infinities. Calendar validity is not checked, because MySQL allows dates such as
/// 2024-00-00.
fn is_date(text: &[u8]) -> bool {
    is_infinite_date(text) || is_year_month_day(text.strip_suffix(b" BC").unwrap_or(text))
}

fn is_year_month_day(text: &[u8]) -> bool {
    let Some(year) = text.len().checked_sub(6) else {
        return false;
    };
    let (year, rest) = text.split_at(year);
    (4..=7).contains(&year.len()) && is_digits(year) && matches_pattern(rest, b"-dd-dd")
}

fn is_datetime(text: &[u8]) -> bool {
    if is_infinite_date(text) {
        return true;
    }
    let text = text.strip_suffix(b" BC").unwrap_or(text);
    match text.iter().position(|byte| *byte == b' ') {
        // Reject 24:00:00 and leap seconds, which a target would normalize to a different time.
        Some(gap) => {
            is_year_month_day(&text[..gap])
                && is_time(&text[gap + 1..], 2)
                && text[gap + 1..gap + 3] < b"24"[..]
        }
        None => false,
    }
}

/// Returns whether `text` has the form `[-]HH:MM:SS[.f]`, with at most `hours` hour digits.
fn is_time(text: &[u8], hours: usize) -> bool {
    let text = without_fraction(text);
    let text = match hours {
        ..=2 => text,
        _ => text.strip_prefix(b"-").unwrap_or(text),
    };
    let Some(split) = text.len().checked_sub(6) else {
        return false;
    };
    let (hour, rest) = text.split_at(split);
    (2..=hours).contains(&hour.len())
        && is_digits(hour)
        && matches_pattern(rest, b":dd:dd")
        && rest[1] < b'6'
        && rest[4] < b'6'
}

fn is_inet(text: &[u8]) -> bool {
    let Ok(text) = std::str::from_utf8(text) else {
        return false;
    };
    let (address, prefix) = match text.split_once('/') {
        Some((address, prefix)) => (address, prefix.parse::<u8>().ok()),
        None => (text, Some(0)),
    };
    match address.parse::<IpAddr>() {
        Ok(IpAddr::V4(_)) => prefix.is_some_and(|prefix| prefix <= 32),
        Ok(IpAddr::V6(_)) => prefix.is_some_and(|prefix| prefix <= 128),
        Err(_) => false,
    }
}

fn matches_pattern(text: &[u8], shape: &[u8]) -> bool {
    text.len() == shape.len()
        && text.iter().zip(shape).all(|(byte, want)| match want {
            b'd' => byte.is_ascii_digit(),
            other => byte == other,
        })
}

/// Removes a fractional second of one to six digits. Any other suffix is kept, so that validation
/// fails.
fn without_fraction(text: &[u8]) -> &[u8] {
    match text.iter().position(|byte| *byte == b'.') {
        Some(dot) if text.len() - dot - 1 <= FRACTION_MAX && is_digits(&text[dot + 1..]) => {
            &text[..dot]
        }
        _ => text,
    }
}

fn fraction_digits(text: &[u8]) -> usize {
    let text = text.strip_suffix(b" BC").unwrap_or(text);
    let text = trim_fraction_zeros(text);
    let dot = text.iter().position(|byte| *byte == b'.');
    dot.map_or(0, |dot| text.len() - dot - 1)
}

/// Removes trailing zeros from the fractional seconds of a time.
pub(crate) fn trim_fraction_zeros(cell: &[u8]) -> &[u8] {
    let Some(dot) = cell.iter().position(|byte| *byte == b'.') else {
        return cell;
    };
    if !is_digits(&cell[dot + 1..]) {
        return cell;
    }
    let last_nonzero = cell.iter().rposition(|byte| *byte != b'0');
    let cell = &cell[..last_nonzero.map_or(0, |last| last + 1)];
    cell.strip_suffix(b".").unwrap_or(cell)
}
