//! Converts between values of SQLite's five storage classes and native or canonical cells. A value
//! without an exact representation is rejected with a reason; nothing is rounded, padded or
//! guessed.

use common::schema::CanonicalType;

use super::row::{Stored, Value};
use super::shapes;
use super::types::Affinity;

/// Appends a non-NULL value as a storage class tag and a payload, the cell format of
/// [`CanonicalType::Any`].
pub fn write_any(stored: Stored<'_>, out: &mut Vec<u8>) {
    match stored {
        Stored::Null => debug_assert!(false, "NULL cannot be encoded as a tagged cell"),
        Stored::Int(int) => {
            out.push(b'i');
            write_int(int, out);
        }
        Stored::Real(real) => {
            out.push(b'r');
            out.extend_from_slice(&real.to_bits().to_be_bytes());
        }
        Stored::Text(text) => {
            out.push(b't');
            out.extend_from_slice(text);
        }
        Stored::Blob(blob) => {
            out.push(b'b');
            out.extend_from_slice(blob);
        }
    }
}

/// Decodes a cell written by [`write_any`].
pub fn read_any(cell: &[u8]) -> Result<Stored<'_>, String> {
    let (class, payload) = cell.split_first().ok_or("the cell has no storage class tag")?;
    match class {
        b'i' => Ok(Stored::Int(parse(payload)?)),
        b'r' => {
            let bits = <[u8; 8]>::try_from(payload).map_err(|_| "a REAL cell must have exactly 8 bytes")?;
            Ok(Stored::Real(f64::from_bits(u64::from_be_bytes(bits))))
        }
        b't' => Ok(Stored::Text(payload)),
        b'b' => Ok(Stored::Blob(payload)),
        other => Err(format!("unknown storage class tag {other:#04x}")),
    }
}

/// Appends the canonical text of a non-NULL value from a column with `affinity`. Fails if the value
/// is not of the given type.
pub fn write_canonical(
    canonical: &CanonicalType,
    affinity: Affinity,
    stored: Stored<'_>,
    out: &mut Vec<u8>,
) -> Result<(), String> {
    use CanonicalType as T;
    let wrong = || Err(format!("contains {} value{}", stored.class(), excerpt(stored)));
    match (canonical, stored) {
        (T::Any, _) => write_any(stored, out),
        (T::Bytes { .. }, Stored::Blob(blob)) => out.extend_from_slice(blob),
        (_, Stored::Int(int)) if takes_int(canonical, int) => match canonical {
            T::Year => out.extend_from_slice(format!("{int:04}").as_bytes()),
            _ => write_int(int, out),
        },
        (T::Decimal { .. } | T::Numeric, Stored::Real(real)) if real.is_finite() => {
            out.extend_from_slice(format!("{real}").as_bytes());
        }
        (T::Float32 | T::Float64 | T::Numeric, Stored::Real(real)) => {
            out.extend_from_slice(float_text(real).as_bytes());
        }
        (T::Json, Stored::Real(real)) if real.is_finite() => {
            out.extend_from_slice(float_text(real).as_bytes());
        }
        // With numeric affinity, SQLite stores numeric text as a number, so converting back to text
        // loses nothing.
        (T::Text { .. }, Stored::Int(int)) if affinity.is_numeric() => {
            write_int(int, out);
        }
        (T::Text { .. }, Stored::Real(real)) if affinity.is_numeric() && real.is_finite() => {
            out.extend_from_slice(float_text(real).as_bytes());
        }
        (T::Int { unsigned: true, .. } | T::Decimal { .. }, Stored::Blob(digits))
            if is_long(canonical, digits) =>
        {
            out.extend_from_slice(digits);
        }
        (_, Stored::Text(text)) if shapes::text_fits(canonical, text) => {
            out.extend_from_slice(text);
        }
        _ => return wrong(),
    }
    Ok(())
}

/// Returns whether `digits` is a number too large or precise for SQLite, which [`read_canonical`]
/// stores as a BLOB.
fn is_long(canonical: &CanonicalType, digits: &[u8]) -> bool {
    match canonical {
        CanonicalType::Int { .. } => parse::<u64>(digits).is_ok_and(|n| i64::try_from(n).is_err()),
        _ => shapes::text_fits(canonical, digits) && read_number(digits).is_err(),
    }
}

fn write_int(int: i64, out: &mut Vec<u8>) {
    out.extend_from_slice(itoa::Buffer::new().format(int).as_bytes());
}

fn takes_int(canonical: &CanonicalType, int: i64) -> bool {
    use CanonicalType as T;
    match canonical {
        T::Bool => matches!(int, 0 | 1),
        T::Year => (0..=9999).contains(&int),
        T::Bit { .. } => int >= 0,
        // A double cannot represent every integer above 2^53.
        T::Float32 | T::Float64 => int.unsigned_abs() <= 1 << 53,
        T::Int { .. } | T::Decimal { .. } | T::Numeric | T::Json => true,
        _ => false,
    }
}

/// Formats a float, using PostgreSQL's notation for infinities.
fn float_text(real: f64) -> String {
    match real.is_infinite() {
        true if real < 0.0 => "-Infinity".to_owned(),
        true => "Infinity".to_owned(),
        false => format!("{real:?}"),
    }
}

/// Returns a SQL expression that converts the quoted `column` to the given type, or `None` if the
/// type accepts any value.
pub fn cast(canonical: &CanonicalType, column: &str) -> Option<String> {
    use CanonicalType as T;
    let class = match canonical {
        T::Any => return None,
        T::Bool => return Some(format!("CAST({column} AS INTEGER) <> 0")),
        T::Date => return Some(format!("date({column})")),
        T::Time { .. } => return Some(format!("time({column})")),
        T::DateTime { .. } | T::Timestamp { .. } => return Some(format!("datetime({column})")),
        T::Int { .. } | T::Year | T::Bit { .. } => "INTEGER",
        T::Decimal { .. } | T::Numeric => "NUMERIC",
        T::Float32 | T::Float64 => "REAL",
        T::Bytes { .. } => "BLOB",
        T::Text { .. } | T::Json | T::Uuid | T::Inet | T::Enum { .. } | T::Set { .. } => "TEXT",
    };
    Some(format!("CAST({column} AS {class})"))
}

/// Formats the start of a value in parentheses, so that an error message can identify it.
pub fn excerpt(stored: Stored<'_>) -> String {
    match stored {
        Stored::Int(int) => format!(" ({int})"),
        Stored::Real(real) => format!(" ({real:?})"),
        Stored::Text(text) => {
            let text: String = String::from_utf8_lossy(text).chars().take(32).collect();
            format!(" ({text:?})")
        }
        Stored::Blob(blob) => {
            let shown = blob.iter().take(16).map(|byte| format!("{byte:02x}"));
            let more = if blob.len() > 16 { "…" } else { "" };
            format!(" (x'{}{more}')", shown.collect::<String>())
        }
        Stored::Null => String::new(),
    }
}

/// Formats the start of a value for an error message, without parentheses.
pub fn excerpt_value(value: &Value) -> String {
    match value {
        Value::Null => "NULL".to_owned(),
        value => excerpt(value.stored())
            .trim_matches([' ', '(', ')'])
            .to_owned(),
    }
}

/// Converts a canonical cell to the value to store in a column with `affinity`. Fails if SQLite
/// would alter the value.
pub fn read_canonical<'c>(
    canonical: &CanonicalType,
    affinity: Affinity,
    cell: &'c [u8],
) -> Result<Stored<'c>, String> {
    use CanonicalType as T;
    match canonical {
        T::Any => read_any(cell),
        T::Bytes { .. } => Ok(Stored::Blob(cell)),
        T::Time { .. } | T::DateTime { .. } | T::Timestamp { .. } => {
            Ok(Stored::Text(shapes::strip_fraction(cell)))
        }
        T::Float32 | T::Float64 => read_float(canonical, cell),
        // TEXT affinity preserves every digit.
        _ if affinity == Affinity::Text => Ok(Stored::Text(cell)),
        // SQLite would round a number above `i64::MAX`. A BLOB stays exact and sorts after all
        // numbers.
        T::Int { unsigned: true, .. } if parse::<i64>(cell).is_err() => {
            parse::<u64>(cell).map(|_| Stored::Blob(cell))
        }
        T::Bool | T::Int { .. } | T::Year | T::Bit { .. } => Ok(Stored::Int(parse(cell)?)),
        T::Decimal { .. } if affinity == Affinity::Numeric => {
            Ok(read_number(cell).unwrap_or(Stored::Blob(cell)))
        }
        T::Decimal { .. } => read_number(cell),
        T::Numeric if matches!(cell, b"NaN") => Ok(Stored::Text(cell)),
        T::Numeric if cell.ends_with(b"Infinity") => Ok(Stored::Real(parse(cell)?)),
        T::Numeric => read_number(cell),
        _ if affinity.is_numeric() => read_other(cell),
        _ => Ok(Stored::Text(cell)),
    }
}

/// Converts a float. NaN is stored as text because SQLite would turn it into NULL, and -0 is
/// rejected because SQLite would drop the sign.
fn read_float<'c>(canonical: &CanonicalType, cell: &'c [u8]) -> Result<Stored<'c>, String> {
    let real: f64 = match canonical {
        // Widen the exact `f32` value so that it round-trips bit for bit.
        CanonicalType::Float32 => f64::from(parse::<f32>(cell)?),
        _ => parse(cell)?,
    };
    match real {
        _ if real.is_nan() => Ok(Stored::Text(b"NaN")),
        _ if real == 0.0 && real.is_sign_negative() => {
            Err("SQLite would store -0 as 0".to_owned())
        }
        _ => Ok(Stored::Real(real)),
    }
}

/// Converts a decimal to an INTEGER or REAL. Fails if neither represents it exactly.
fn read_number(cell: &[u8]) -> Result<Stored<'_>, String> {
    if let Ok(int) = parse::<i64>(cell) {
        return Ok(Stored::Int(int));
    }
    let real: f64 = parse(cell)?;
    let exact = real.is_finite() && shapes::same_number(cell, format!("{real}").as_bytes());
    if exact {
        Ok(Stored::Real(real))
    } else {
        Err(doubt(cell, "has more digits than a SQLite REAL can store"))
    }
}

/// Converts text for a column with numeric affinity. Fails if SQLite's conversion to a number would
/// change it, as with `007`.
fn read_other(cell: &[u8]) -> Result<Stored<'_>, String> {
    let text = std::str::from_utf8(cell).unwrap_or_default();
    let Ok(real) = text.trim().parse::<f64>() else {
        return Ok(Stored::Text(cell));
    };
    let kept = match text.parse::<i64>() {
        Ok(int) => int.to_string() == text,
        Err(_) => text.eq_ignore_ascii_case("nan") || float_text(real) == text,
    };
    let letters = text.trim_start_matches(['-', '+']);
    let word = letters.starts_with(|c: char| c.is_ascii_alphabetic());
    if kept || word {
        Ok(Stored::Text(cell))
    } else {
        Err(doubt(cell, "would be converted to a number by the column's numeric affinity"))
    }
}

fn doubt(cell: &[u8], why: &str) -> String {
    let shown: String = String::from_utf8_lossy(cell).chars().take(40).collect();
    format!("{shown:?} {why}")
}

fn parse<T: std::str::FromStr>(cell: &[u8]) -> Result<T, String> {
    let text = std::str::from_utf8(cell).map_err(|_| "a numeric value is not valid UTF-8".to_owned())?;
    text.parse().map_err(|_| doubt(cell, "is not a valid number or is out of range for the column type"))
}

#[cfg(test)]
#[path = "cells_tests.rs"]
mod tests;
