//! Converts between values of SQLite's five storage classes and native or canonical cells. A value
//! without an exact representation is rejected with a reason; nothing is rounded, padded or
//! guessed.

use std::borrow::Cow;

use common::schema::CanonicalType;

use super::canonical_text_validation;
use super::type_mapping::Affinity;
use crate::connection::value_types::{SqliteValue, SqliteValueRef};

/// Appends a non-NULL value as a storage class tag and a payload, the cell format of
/// [`CanonicalType::Any`].
pub(crate) fn write_tagged(stored: SqliteValueRef<'_>, out: &mut Vec<u8>) {
    match stored {
        SqliteValueRef::Null => debug_assert!(false, "NULL cannot be encoded as a tagged cell"),
        SqliteValueRef::Int(int) => {
            out.push(b'i');
            write_int(int, out);
        }
        SqliteValueRef::Real(real) => {
            out.push(b'r');
            out.extend_from_slice(&real.to_bits().to_be_bytes());
        }
        SqliteValueRef::Text(text) => {
            out.push(b't');
            out.extend_from_slice(text);
        }
        SqliteValueRef::Blob(blob) => {
            out.push(b'b');
            out.extend_from_slice(blob);
        }
    }
}

/// Decodes a cell written by [`write_tagged`].
pub(crate) fn read_tagged(cell: &[u8]) -> Result<SqliteValueRef<'_>, String> {
    let (class, payload) = cell
        .split_first()
        .ok_or("the cell has no storage class tag")?;
    match class {
        b'i' => Ok(SqliteValueRef::Int(parse(payload)?)),
        b'r' => {
            let bits = <[u8; 8]>::try_from(payload)
                .map_err(|_| "a REAL cell must have exactly 8 bytes")?;
            Ok(SqliteValueRef::Real(f64::from_bits(u64::from_be_bytes(
                bits,
            ))))
        }
        b't' => Ok(SqliteValueRef::Text(payload)),
        b'b' => Ok(SqliteValueRef::Blob(payload)),
        other => Err(format!("unknown storage class tag {other:#04x}")),
    }
}

/// Appends the canonical text of a non-NULL value from a column with `affinity`. Fails if the value
/// is not of the given type.
pub(crate) fn write_canonical(
    canonical: &CanonicalType,
    affinity: Affinity,
    stored: SqliteValueRef<'_>,
    out: &mut Vec<u8>,
) -> Result<(), String> {
    use CanonicalType as T;
    let wrong = || {
        Err(format!(
            "contains {} value{}",
            stored.describe_class(),
            excerpt(stored)
        ))
    };
    match (canonical, stored) {
        (T::Any, _) => write_tagged(stored, out),
        (T::Bytes { .. }, SqliteValueRef::Blob(blob)) => out.extend_from_slice(blob),
        (_, SqliteValueRef::Int(int)) if accepts_int(canonical, int) => match canonical {
            T::Year => out.extend_from_slice(format!("{int:04}").as_bytes()),
            _ => write_int(int, out),
        },
        (T::Decimal { .. } | T::Numeric, SqliteValueRef::Real(real)) if real.is_finite() => {
            out.extend_from_slice(format!("{real}").as_bytes());
        }
        (T::Float32 | T::Float64 | T::Numeric, SqliteValueRef::Real(real)) => {
            out.extend_from_slice(float_text(real).as_bytes());
        }
        (T::Float32 | T::Float64, SqliteValueRef::Text(text))
            if affinity == Affinity::Text && parse::<f64>(text).is_ok() =>
        {
            out.extend_from_slice(text)
        }
        // A PostgreSQL numeric of any precision can be NaN.
        (T::Decimal { .. }, SqliteValueRef::Text(nan @ b"NaN")) => {
            out.extend_from_slice(nan);
        }
        (T::Json, SqliteValueRef::Real(real)) if real.is_finite() => {
            out.extend_from_slice(float_text(real).as_bytes());
        }
        // With numeric affinity, SQLite stores numeric text as a number, so converting back to text
        // loses nothing. A column that was planned as TEXT holds a number only if it already existed
        // with another type, as in reverse replication.
        (T::Text { .. }, SqliteValueRef::Int(int)) if affinity != Affinity::None => {
            write_int(int, out);
        }
        (T::Text { .. }, SqliteValueRef::Real(real))
            if affinity != Affinity::None && real.is_finite() =>
        {
            out.extend_from_slice(float_text(real).as_bytes());
        }
        (T::Int { unsigned: true, .. } | T::Decimal { .. }, SqliteValueRef::Blob(digits))
            if is_oversized_number(canonical, digits) =>
        {
            out.extend_from_slice(digits);
        }
        (_, SqliteValueRef::Text(text))
            if canonical_text_validation::is_valid_text(canonical, text) =>
        {
            out.extend_from_slice(text);
        }
        _ => return wrong(),
    }
    Ok(())
}

/// Returns the bytes of a value, or the exact text of a number.
pub(crate) fn value_bytes(stored: SqliteValueRef<'_>) -> Cow<'_, [u8]> {
    match stored {
        SqliteValueRef::Null => Cow::default(),
        SqliteValueRef::Int(int) => int.to_string().into_bytes().into(),
        SqliteValueRef::Real(real) => float_text(real).into_bytes().into(),
        SqliteValueRef::Text(bytes) | SqliteValueRef::Blob(bytes) => bytes.into(),
    }
}

/// Returns whether `digits` is a number too large or precise for SQLite, which [`read_canonical`]
/// stores as a BLOB.
fn is_oversized_number(canonical: &CanonicalType, digits: &[u8]) -> bool {
    match canonical {
        CanonicalType::Int { .. } => parse::<u64>(digits).is_ok_and(|n| i64::try_from(n).is_err()),
        _ => {
            canonical_text_validation::is_valid_text(canonical, digits)
                && read_number(digits).is_err()
        }
    }
}

fn write_int(int: i64, out: &mut Vec<u8>) {
    out.extend_from_slice(itoa::Buffer::new().format(int).as_bytes());
}

fn accepts_int(canonical: &CanonicalType, int: i64) -> bool {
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
pub(crate) fn cast_expression(canonical: &CanonicalType, column: &str) -> Option<String> {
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
pub(crate) fn excerpt(stored: SqliteValueRef<'_>) -> String {
    match stored {
        SqliteValueRef::Int(int) => format!(" ({int})"),
        SqliteValueRef::Real(real) => format!(" ({real:?})"),
        SqliteValueRef::Text(text) => {
            let text: String = String::from_utf8_lossy(text).chars().take(32).collect();
            format!(" ({text:?})")
        }
        SqliteValueRef::Blob(blob) => {
            let shown = hex::encode(&blob[..blob.len().min(16)]);
            let more = if blob.len() > 16 { "…" } else { "" };
            format!(" (x'{shown}{more}')")
        }
        SqliteValueRef::Null => String::new(),
    }
}

/// Formats the start of a value for an error message, without parentheses.
pub(crate) fn excerpt_value(value: &SqliteValue) -> String {
    match value {
        SqliteValue::Null => "NULL".to_owned(),
        value => excerpt(value.as_value_ref())
            .trim_matches([' ', '(', ')'])
            .to_owned(),
    }
}

/// Converts a canonical cell to the value to store in a column with `affinity`. Fails if SQLite
/// would alter the value.
pub(crate) fn read_canonical<'c>(
    canonical: &CanonicalType,
    affinity: Affinity,
    cell: &'c [u8],
) -> Result<SqliteValueRef<'c>, String> {
    use CanonicalType as T;
    match canonical {
        T::Any => read_tagged(cell),
        T::Bytes { .. } => Ok(SqliteValueRef::Blob(cell)),
        T::Time { .. } | T::DateTime { .. } | T::Timestamp { .. } => Ok(SqliteValueRef::Text(
            canonical_text_validation::trim_fraction_zeros(cell),
        )),
        // TEXT affinity preserves every digit.
        _ if affinity == Affinity::Text => Ok(SqliteValueRef::Text(cell)),
        T::Float32 | T::Float64 => read_float(canonical, cell),
        // SQLite would round a number above `i64::MAX`. A BLOB stays exact but sorts after all
        // numbers, so only jobs of Sterna 0.2 write one.
        T::Int { unsigned: true, .. } if parse::<i64>(cell).is_err() => {
            parse::<u64>(cell).map(|_| SqliteValueRef::Blob(cell))
        }
        T::Bool | T::Int { .. } | T::Year | T::Bit { .. } => Ok(SqliteValueRef::Int(parse(cell)?)),
        // As text, NaN sorts after all numbers, as it does on PostgreSQL.
        T::Decimal { .. } | T::Numeric if matches!(cell, b"NaN") => Ok(SqliteValueRef::Text(cell)),
        T::Decimal { .. } if affinity == Affinity::Numeric => {
            Ok(read_number(cell).unwrap_or(SqliteValueRef::Blob(cell)))
        }
        T::Decimal { .. } => read_number(cell),
        T::Numeric if cell.ends_with(b"Infinity") => Ok(SqliteValueRef::Real(parse(cell)?)),
        T::Numeric => read_number(cell),
        _ if affinity.is_numeric() => read_numeric_affinity_text(cell),
        _ => Ok(SqliteValueRef::Text(cell)),
    }
}

/// Converts a float. NaN is stored as text because SQLite would turn it into NULL, and -0 is
/// rejected because SQLite would drop the sign.
fn read_float<'c>(canonical: &CanonicalType, cell: &'c [u8]) -> Result<SqliteValueRef<'c>, String> {
    let real: f64 = match canonical {
        // Widen the exact `f32` value so that it round-trips bit for bit.
        CanonicalType::Float32 => f64::from(parse::<f32>(cell)?),
        _ => parse(cell)?,
    };
    match real {
        _ if real.is_nan() => Ok(SqliteValueRef::Text(b"NaN")),
        _ if real == 0.0 && real.is_sign_negative() => Err("SQLite would store -0 as 0".to_owned()),
        _ => Ok(SqliteValueRef::Real(real)),
    }
}

/// Converts a decimal to an INTEGER or REAL. Fails if neither represents it exactly.
fn read_number(cell: &[u8]) -> Result<SqliteValueRef<'_>, String> {
    if let Ok(int) = parse::<i64>(cell) {
        return Ok(SqliteValueRef::Int(int));
    }
    let real: f64 = parse(cell)?;
    let exact = real.is_finite()
        && canonical_text_validation::decimals_equal(cell, format!("{real}").as_bytes());
    if exact {
        Ok(SqliteValueRef::Real(real))
    } else {
        Err(describe_rejection(
            cell,
            "has more digits than a SQLite REAL can store",
        ))
    }
}

/// Converts text for a column with numeric affinity. Fails if SQLite's conversion to a number would
/// change it, as with `007`.
fn read_numeric_affinity_text(cell: &[u8]) -> Result<SqliteValueRef<'_>, String> {
    let text = std::str::from_utf8(cell).unwrap_or_default();
    let Ok(real) = text.trim().parse::<f64>() else {
        return Ok(SqliteValueRef::Text(cell));
    };
    let round_trips = match text.parse::<i64>() {
        Ok(int) => int.to_string() == text,
        Err(_) => text.eq_ignore_ascii_case("nan") || float_text(real) == text,
    };
    let letters = text.trim_start_matches(['-', '+']);
    let word = letters.starts_with(|c: char| c.is_ascii_alphabetic());
    if round_trips || word {
        Ok(SqliteValueRef::Text(cell))
    } else {
        Err(describe_rejection(
            cell,
            "would be converted to a number by the column's numeric affinity",
        ))
    }
}

fn describe_rejection(cell: &[u8], why: &str) -> String {
    let shown: String = String::from_utf8_lossy(cell).chars().take(40).collect();
    format!("{shown:?} {why}")
}

fn parse<T: std::str::FromStr>(cell: &[u8]) -> Result<T, String> {
    let text =
        std::str::from_utf8(cell).map_err(|_| "a numeric value is not valid UTF-8".to_owned())?;
    text.parse().map_err(|_| {
        describe_rejection(
            cell,
            "is not a valid number or is out of range for the column type",
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::catalog::type_mapping::canonical_type;

    fn canonical_text(declared: &str, stored: SqliteValueRef<'_>) -> Result<String, String> {
        let mut out = Vec::new();
        let canonical = canonical_type(declared);
        write_canonical(
            &canonical,
            Affinity::from_declared(declared),
            stored,
            &mut out,
        )?;
        Ok(String::from_utf8_lossy(&out).into_owned())
    }

    #[test]
    fn every_storage_class_round_trips() {
        for stored in [
            SqliteValueRef::Int(i64::MIN),
            SqliteValueRef::Real(-0.0),
            SqliteValueRef::Real(f64::INFINITY),
            SqliteValueRef::Text(b"a\0b"),
            SqliteValueRef::Text(b"\xc3("),
            SqliteValueRef::Blob(b""),
        ] {
            let mut cell = Vec::new();
            write_tagged(stored, &mut cell);
            let back = read_tagged(&cell).expect("just written");
            assert_eq!(back, stored);
            if let (SqliteValueRef::Real(a), SqliteValueRef::Real(b)) = (back, stored) {
                assert_eq!(a.to_bits(), b.to_bits());
            }
        }
    }

    #[test]
    fn canonical_conversion_is_exact_or_fails() {
        let decimal = |stored| canonical_text("DECIMAL(10,2)", stored);
        assert_eq!(decimal(SqliteValueRef::Real(0.99)), Ok("0.99".into()));
        assert_eq!(decimal(SqliteValueRef::Real(1e-7)), Ok("0.0000001".into()));
        assert_eq!(decimal(SqliteValueRef::Int(5)), Ok("5".into()));
        assert!(decimal(SqliteValueRef::Text(b"12,5")).is_err());
        assert!(decimal(SqliteValueRef::Real(f64::NEG_INFINITY)).is_err());
        assert!(canonical_text("INTEGER", SqliteValueRef::Real(1.5)).is_err());
        assert_eq!(
            canonical_text("TEXT", SqliteValueRef::Int(7)),
            Ok("7".into())
        );
        assert!(canonical_text("TEXT", SqliteValueRef::Text(b"\xff")).is_err());
        assert!(canonical_text("BLOB", SqliteValueRef::Text(b"text")).is_err());
        assert_eq!(
            canonical_text("YEAR", SqliteValueRef::Int(0)),
            Ok("0000".into())
        );
        assert_eq!(
            canonical_text("BOOLEAN", SqliteValueRef::Int(1)),
            Ok("1".into())
        );
        assert!(canonical_text("BOOLEAN", SqliteValueRef::Int(2)).is_err());
        assert!(canonical_text("BOOLEAN", SqliteValueRef::Text(b"1")).is_err());
        let infinite = canonical_text("REAL", SqliteValueRef::Real(f64::NEG_INFINITY));
        assert_eq!(infinite, Ok("-Infinity".into()));
        assert_eq!(
            canonical_text("REAL", SqliteValueRef::Text(b"NaN")),
            Ok("NaN".into())
        );
        assert!(canonical_text("JSON_TEXT", SqliteValueRef::Text(b"{a}")).is_err());
        assert!(canonical_text("JSON_TEXT", SqliteValueRef::Text(b"{\"a\":1}")).is_ok());
    }

    #[test]
    fn only_canonical_date_and_time_formats_are_accepted() {
        let datetime =
            |text: &'static str| canonical_text("DATETIME", SqliteValueRef::Text(text.as_bytes()));
        for good in [
            "2009-01-01 00:00:00",
            "2009-01-01 00:00:00.123",
            "0044-03-15 12:00:00 BC",
            "12345-01-01 00:00:00",
            "infinity",
            "0000-00-00 00:00:00",
        ] {
            assert_eq!(datetime(good), Ok(good.to_owned()));
        }
        for odd in [
            "2009-01-01",
            "2009-01-01T00:00:00",
            "2009-01-01 00:00:00.",
            "2009-01-01 00:00:00.1234567",
            "2009-01-01 00:00:00Z",
            "2009-01-01 24:00:00",
            "2009-01-01 23:59:60",
            "2009-01-01 ",
            "now",
            "",
        ] {
            assert!(datetime(odd).is_err(), "{odd}");
        }
        let time =
            |text: &'static str| canonical_text("TIME", SqliteValueRef::Text(text.as_bytes()));
        assert!(time("-838:59:59.5").is_ok() && time("24:00:00").is_ok());
        assert!(time("1:2:3").is_err() && time("now").is_err() && time("").is_err());
    }

    #[test]
    fn float32_round_trips_exactly() {
        let single = CanonicalType::Float32;
        let Ok(SqliteValueRef::Real(wide)) = read_canonical(&single, Affinity::Real, b"0.1") else {
            panic!("a number");
        };
        let back = canonical_text("FLOAT4", SqliteValueRef::Real(wide)).expect("finite");
        assert_eq!(back.parse::<f32>().map(f32::to_bits), Ok(0.1f32.to_bits()));
        assert!(canonical_text_validation::check_limits(&single, back.as_bytes()).is_ok());
        assert!(canonical_text_validation::check_limits(&single, b"0.1").is_err());
    }

    #[test]
    fn values_sqlite_would_alter_are_stored_as_text_or_rejected() {
        let double = CanonicalType::Float64;
        let write = |cell: &'static [u8]| read_canonical(&double, Affinity::Real, cell);
        assert_eq!(write(b"NaN"), Ok(SqliteValueRef::Text(b"NaN")));
        assert_eq!(
            write(b"-Infinity"),
            Ok(SqliteValueRef::Real(f64::NEG_INFINITY))
        );
        assert!(write(b"-0").is_err() && write(b"-0.0").is_err());
        let text = CanonicalType::Text { max_chars: None };
        let numeric = |cell: &'static [u8]| read_canonical(&text, Affinity::Numeric, cell);
        assert!(numeric(b"007").is_err() && numeric(b"1e3").is_err() && numeric(b" 1").is_err());
        assert!(numeric(b"7").is_ok() && numeric(b"x").is_ok() && numeric(b"infinity").is_ok());
    }

    #[test]
    fn oversized_numbers_are_stored_as_text_or_blob() {
        let unsigned = CanonicalType::Int {
            bits: 64,
            unsigned: true,
        };
        let largest = b"18446744073709551615";
        assert_eq!(
            read_canonical(&unsigned, Affinity::Integer, largest),
            Ok(SqliteValueRef::Blob(largest))
        );
        let back = canonical_text("BIGINT UNSIGNED", SqliteValueRef::Blob(largest));
        assert_eq!(back.as_deref(), Ok("18446744073709551615"));
        assert!(canonical_text("BIGINT UNSIGNED", SqliteValueRef::Blob(b"7")).is_err());
        assert!(read_canonical(&unsigned, Affinity::Integer, b"18446744073709551616").is_err());
        assert_eq!(
            read_canonical(&unsigned, Affinity::Text, largest),
            Ok(SqliteValueRef::Text(b"18446744073709551615"))
        );
        assert_eq!(
            read_canonical(&unsigned, Affinity::Integer, b"7"),
            Ok(SqliteValueRef::Int(7))
        );
        let wide = CanonicalType::Decimal {
            precision: 20,
            scale: 2,
        };
        assert_eq!(
            read_canonical(&wide, Affinity::Text, b"1.50"),
            Ok(SqliteValueRef::Text(b"1.50"))
        );
        assert_eq!(
            read_canonical(&wide, Affinity::Numeric, b"1.50"),
            Ok(SqliteValueRef::Real(1.5))
        );
        let digits = b"123456789012345678.91";
        assert_eq!(
            read_canonical(&wide, Affinity::Numeric, digits),
            Ok(SqliteValueRef::Blob(digits))
        );
        let time = CanonicalType::Time { fraction: 6 };
        assert_eq!(
            read_canonical(&time, Affinity::Numeric, b"10:00:00.500000"),
            Ok(SqliteValueRef::Text(b"10:00:00.5"))
        );
    }

    #[test]
    fn declared_size_limits_are_enforced() {
        let check = |declared: &str, cell: &str| {
            canonical_text_validation::check_limits(&canonical_type(declared), cell.as_bytes())
                .is_ok()
        };
        assert!(check("VARCHAR(3)", "äöü") && !check("VARCHAR(3)", "abcd"));
        assert!(check("VARBINARY(2)", "ab") && !check("VARBINARY(2)", "abc"));
        assert!(check("DECIMAL(5,2)", "-999.990") && !check("DECIMAL(5,2)", "1.234"));
        assert!(!check("DECIMAL(5,2)", "1000") && check("DECIMAL(5,2)", "000999"));
        assert!(check("TINYINT", "-128") && !check("TINYINT UNSIGNED", "-1"));
        assert!(check("BIT(12)", "4095") && !check("BIT(12)", "4096"));
        assert!(check("DATETIME(3)", "2024-01-01 00:00:00.123000"));
        assert!(!check("DATETIME(3)", "2024-01-01 00:00:00.1234"));
    }
}
