//! Converts the text output of PostgreSQL types, as delivered by logical decoding, to the format
//! that the table reader produces.
//!
//! The replication session has the reader's settings. The native form therefore only needs COPY
//! escaping, and the canonical form reproduces the casts of the reader's SELECT list.

use common::base::error_code::Code;
use common::base::limits;
use common::row::batch::RowBatch;
use common::schema::{CanonicalType, CellForm, Column};
use connector_base::{Error, Result};

use crate::connection::copy_format::column_codec::{self, CopyCodec, TypeCategory};
use crate::connection::copy_format::text_copy::{CopyField, decode_cell, escape};

/// The conversion applied to the text output of a value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum TextConversion {
    /// Adds the backslash escapes of COPY.
    Escaped,
    Plain,
    /// Converts a boolean to 0 or 1, like `::bool::int4`.
    Bool,
    /// Removes the trailing spaces of a `char(n)` value.
    Unpadded,
    /// Decodes a `bytea` value from `\x…` to raw bytes.
    Hex,
    /// Converts a bit string to a decimal integer.
    Bits,
    /// Converts `money`, printed with two fractional digits, to a numeric with the given
    /// scale.
    Money(u8),
    /// Removes the `+00` offset from a timestamp printed in UTC, like `AT TIME ZONE 'UTC'`.
    UtcTimestamp,
    /// Formats a `real` as `double precision`.
    RealAsDouble,
    /// Pads a year to four digits, like `lpad(…, 4, '0')`.
    Year,
}

/// Selects the conversion that makes a column's text output match the table reader's. The base type
/// is the name of the built-in type with domains resolved, and the last argument is the database's
/// scale for money. The error describes an unsupported type.
pub(crate) fn select_conversion(
    column: &Column,
    canonical: &CanonicalType,
    form: CellForm,
    base: Option<&str>,
    money_digits: u8,
) -> std::result::Result<TextConversion, &'static str> {
    use CanonicalType as C;
    if form == CellForm::Native {
        return Ok(TextConversion::Escaped);
    }
    let base = base.unwrap_or_default();
    let kind = column_codec::type_category(&column.native_type);
    Ok(match (canonical, kind) {
        (C::Bool, TypeCategory::Boolean | TypeCategory::Other) => TextConversion::Bool,
        (C::Text { .. }, TypeCategory::Other) => match base {
            "bpchar" => TextConversion::Unpadded,
            // Casting xml to text keeps the XML declaration, which the output function omits.
            "xml" if column.native_type != "xml" => return Err("a domain over xml"),
            "_money" => return Err("an array of money"),
            _ => TextConversion::Plain,
        },
        (C::Bytes { .. }, TypeCategory::Other) if base != "bytea" => {
            return Err("converting this type to binary data");
        }
        (C::Decimal { .. }, _) if base == "money" => TextConversion::Money(money_digits),
        (C::Numeric, TypeCategory::Money | TypeCategory::Other) => match base {
            "money" => TextConversion::Money(money_digits),
            "numeric" => TextConversion::Plain,
            _ => return Err("converting this type to a numeric"),
        },
        (C::Timestamp { .. }, TypeCategory::TimestampTz | TypeCategory::Other)
        | (C::DateTime { .. }, TypeCategory::TimestampTz) => match base {
            "timestamptz" => TextConversion::UtcTimestamp,
            "timestamp" => TextConversion::Plain,
            _ => return Err("converting this type to a timestamp"),
        },
        (C::Float32, TypeCategory::Plain) if base == "float4" => TextConversion::RealAsDouble,
        (C::Float32, TypeCategory::Plain) if base != "float8" => {
            return Err("converting this type to a float");
        }
        (C::Year, TypeCategory::Integer) => TextConversion::Year,
        _ => match column_codec::codec_for(column, canonical, form) {
            CopyCodec::Escaped => TextConversion::Escaped,
            CopyCodec::Text | CopyCodec::Instant => TextConversion::Plain,
            CopyCodec::Hex => TextConversion::Hex,
            CopyCodec::Bits(_) => TextConversion::Bits,
        },
    })
}

/// Converts the text output of a value and appends the result to `batch`.
pub(crate) fn push_converted(
    table: &str,
    column: &str,
    render: TextConversion,
    text: &[u8],
    batch: &mut RowBatch,
) -> Result<()> {
    let wrong = |reason: &str| {
        let what = format!("{table}.{column}: {reason}");
        Error::permanent(Code::Internal, what)
    };
    // Escaping can double the size.
    if text.len() > limits::CELL_BYTES_MAX / 2 && render != TextConversion::Hex {
        let what = format!(
            "{table}.{column} contains a value of {} bytes, which exceeds Sterna's size limit \
             for one value",
            text.len()
        );
        return Err(Error::permanent(Code::UnsupportedType, what));
    }
    match render {
        TextConversion::Escaped => batch.push_with(|out| escape(text, out)),
        TextConversion::Plain => batch.push(text),
        TextConversion::Bool => batch.push(match text {
            b"t" => b"1",
            b"f" => b"0",
            _ => return Err(wrong("invalid boolean value in the replication stream")),
        }),
        TextConversion::Unpadded => batch.push(trim_padding(text)),
        TextConversion::Hex | TextConversion::Bits => {
            let shape = match render {
                TextConversion::Hex => CopyCodec::Hex,
                _ => CopyCodec::Bits(0),
            };
            decode_cell(shape, text, batch).map_err(wrong)?;
        }
        TextConversion::Money(digits) => {
            let number = parse_money(text, digits)
                .ok_or_else(|| wrong("invalid money value in the replication stream"))?;
            batch.push(number.as_bytes());
        }
        TextConversion::UtcTimestamp => batch.push_with(|out| strip_utc_offset(text, out)),
        TextConversion::RealAsDouble => {
            let float: Option<f32> = std::str::from_utf8(text).ok().and_then(|t| t.parse().ok());
            let float = float
                .ok_or_else(|| wrong("invalid floating-point value in the replication stream"))?;
            batch.push(format_double(f64::from(float)).as_bytes());
        }
        TextConversion::Year => batch.push_with(|out| {
            out.resize(out.len() + 4usize.saturating_sub(text.len()), b'0');
            out.extend_from_slice(&text[..text.len().min(4)]);
        }),
    }
    Ok(())
}

pub(crate) fn trim_padding(text: &[u8]) -> &[u8] {
    let end = text.iter().rposition(|byte| *byte != b' ');
    &text[..end.map_or(0, |last| last + 1)]
}

/// Appends a timestamp such as `2024-01-01 00:00:00+00 BC` without its UTC offset. `infinity` has
/// no offset and is unchanged.
pub(crate) fn strip_utc_offset(text: &[u8], out: &mut Vec<u8>) {
    match text.windows(3).rposition(|part| part == b"+00") {
        Some(at) => {
            out.extend_from_slice(&text[..at]);
            out.extend_from_slice(&text[at + 3..]);
        }
        None => out.extend_from_slice(text),
    }
}

/// Converts money text such as `-$1,234.50` to a decimal, for a database whose currency has
/// `digits` fractional digits.
pub(crate) fn parse_money(text: &[u8], digits: u8) -> Option<String> {
    let negative = text.first() == Some(&b'-');
    let number: String = text
        .iter()
        .filter(|byte| byte.is_ascii_digit())
        .map(|byte| char::from(*byte))
        .collect();
    let units: i128 = number.parse().ok()?;
    let sign = if negative { "-" } else { "" };
    let digits = usize::from(digits);
    if digits == 0 {
        return Some(format!("{sign}{units}"));
    }
    let padded = format!("{units:0width$}", width = digits + 1);
    let (integer, fraction) = padded.split_at(padded.len() - digits);
    Some(format!("{sign}{integer}.{fraction}"))
}

/// Formats a double as the server does with `extra_float_digits` above 0: the shortest exact form,
/// in scientific notation if the exponent is below -4 or above 14.
fn format_double(value: f64) -> String {
    if value.is_nan() {
        return "NaN".to_owned();
    }
    if value.is_infinite() {
        return if value > 0.0 { "Infinity" } else { "-Infinity" }.to_owned();
    }
    let scientific = format!("{value:e}");
    let Some((digits, exponent)) = scientific.split_once('e') else {
        return scientific;
    };
    let exponent: i32 = exponent.parse().unwrap_or(0);
    match exponent {
        -4..=14 => format!("{value}"),
        _ => {
            let sign = if exponent < 0 { '-' } else { '+' };
            format!("{digits}e{sign}{:02}", exponent.unsigned_abs())
        }
    }
}

/// Turns a converted value from the reader or the stream back into an SQL literal of its column's
/// type.
pub(crate) fn to_sql_literal(render: TextConversion, width: Option<usize>, cell: &[u8]) -> String {
    let text =
        |bytes: &[u8]| crate::connection::quote::quote_literal(&String::from_utf8_lossy(bytes));
    match render {
        TextConversion::Escaped => {
            let mut batch = RowBatch::new(1);
            let field = CopyField {
                name: String::new(),
                shape: CopyCodec::Text,
            };
            let decoded = decode_cell(field.shape, cell, &mut batch);
            let cell = batch.cells().next().flatten();
            text(cell.filter(|_| decoded.is_ok()).unwrap_or_default())
        }
        TextConversion::Hex => format!("'\\x{}'", hex::encode(cell)),
        TextConversion::Bits => {
            let number: u64 = String::from_utf8_lossy(cell).parse().unwrap_or(0);
            format!("B'{number:0width$b}'", width = width.unwrap_or(1))
        }
        TextConversion::UtcTimestamp => format!("{}::timestamp AT TIME ZONE 'UTC'", text(cell)),
        TextConversion::Money(_) => format!("{}::numeric::money", text(cell)),
        _ => text(cell),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn convert(render: TextConversion, text: &[u8]) -> Vec<u8> {
        let mut batch = RowBatch::new(1);
        push_converted("t", "c", render, text, &mut batch).expect("a cell");
        let cell = batch.cells().next().flatten().expect("one");
        cell.to_vec()
    }

    #[test]
    fn escaping_matches_copy() {
        let escaped = convert(
            TextConversion::Escaped,
            b"a\x08\t\n\x0b\x0c\r\\N\x01\x7f\xff",
        );
        assert_eq!(escaped, b"a\\b\\t\\n\\v\\f\\r\\\\N\x01\x7f\xff");
    }

    #[test]
    fn doubles_are_printed_as_the_server_does() {
        for (value, expected) in [
            (0.0, "0"),
            (-0.0, "-0"),
            (f64::from(0.1f32), "0.10000000149011612"),
            (1e14, "100000000000000"),
            (1e15, "1e+15"),
            (0.0001, "0.0001"),
            (0.00001, "1e-05"),
            (f64::from(f32::MAX), "3.4028234663852886e+38"),
            (f64::from(1e-45f32), "1.401298464324817e-45"),
            (f64::NEG_INFINITY, "-Infinity"),
        ] {
            assert_eq!(format_double(value), expected);
        }
    }

    #[test]
    fn money_uses_the_database_scale() {
        let big = parse_money(b"-$92,233,720,368,547,758.08", 2);
        assert_eq!(big.as_deref(), Some("-92233720368547758.08"));
        assert_eq!(parse_money(b"$0.05", 2).as_deref(), Some("0.05"));
        assert_eq!(parse_money(b"$0.05", 0).as_deref(), Some("5"));
        assert_eq!(parse_money(b"$12.34", 3).as_deref(), Some("1.234"));
    }

    #[test]
    fn strips_utc_offsets_and_padding() {
        let zoned = convert(TextConversion::UtcTimestamp, b"4713-01-01 00:00:00.5+00 BC");
        assert_eq!(zoned, b"4713-01-01 00:00:00.5 BC");
        assert_eq!(
            convert(TextConversion::UtcTimestamp, b"-infinity"),
            b"-infinity"
        );
        assert_eq!(convert(TextConversion::Unpadded, b" a  "), b" a");
        assert_eq!(convert(TextConversion::Unpadded, b"   "), b"");
        assert_eq!(convert(TextConversion::Year, b"79"), b"0079");
        assert_eq!(convert(TextConversion::Hex, b"\\x00ff"), [0, 255]);
        assert_eq!(convert(TextConversion::Bits, b"0101"), b"5");
    }
}
