//! Converts between canonical cells and typed Parquet values. A cell is converted only if
//! formatting the value reproduces it, so a restore returns what was backed up. Other cells go to
//! the `_exact` column.
//!
//! Per-cell functions are inlined into the encoding and decoding loops so that values stay in
//! registers.

use std::io::Write as _;

use common::engine::Dialect;
use common::plan::data_loss::Loss;
use common::row::canonical_text::int_range;
use common::schema::{CanonicalType, Column};
use connector_base::api::native_value_conversion::FormatStyle;
use connector_base::shared::date_conversion::{
    format_epoch_days, format_two_digits, parse_epoch_days, parse_time_of_day,
};
use uuid::Uuid;

const DAY_US: i64 = 86_400_000_000;
/// Largest decimal precision that all Parquet readers support.
const DECIMAL_PRECISION_MAX: u16 = 38;

/// The representation of a column's values in Parquet.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum ParquetCodec {
    Bool,
    Int {
        bits: u8,
        unsigned: bool,
    },
    Decimal {
        precision: u16,
        scale: u16,
    },
    Float32,
    Float64,
    Text,
    Json,
    Bytes,
    Date,
    /// A time of day, stored as a string for the same reason as [`ParquetCodec::Uuid`].
    Time {
        fraction: u8,
    },
    /// A date and time. If `zoned` is set, an instant in UTC.
    Timestamp {
        fraction: u8,
        zoned: bool,
    },
    Year,
    /// A UUID, stored as a string because Spark rejects files that use Parquet's UUID type. Such
    /// files can still be decoded.
    Uuid,
    /// A bit string, stored as the characters `0` and `1`.
    Bits {
        width: usize,
    },
    /// A dynamically typed SQLite column. Text is stored without its storage class tag, and other
    /// values go to `_exact`.
    Dynamic,
}

/// A value of a Parquet physical type.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum ParquetValue<'a> {
    Bool(bool),
    Int32(i32),
    Int64(i64),
    Float(f32),
    Double(f64),
    Bytes(&'a [u8]),
    Fixed([u8; 16]),
}

impl ParquetCodec {
    pub(crate) fn for_column(column: &Column, dialect: &dyn Dialect) -> ParquetCodec {
        use CanonicalType as T;
        match &column.canonical {
            T::Bool => ParquetCodec::Bool,
            T::Int { bits, unsigned } => ParquetCodec::Int {
                // Parquet has no 24-bit integer type.
                bits: bits.next_power_of_two().clamp(8, 64),
                unsigned: *unsigned,
            },
            T::Decimal { precision, scale } if (1..=DECIMAL_PRECISION_MAX).contains(precision) => {
                ParquetCodec::Decimal {
                    precision: *precision,
                    scale: *scale,
                }
            }
            T::Float32 => ParquetCodec::Float32,
            T::Float64 => ParquetCodec::Float64,
            T::Bytes { .. } => ParquetCodec::Bytes,
            T::Date => ParquetCodec::Date,
            // Parquet readers cannot represent times beyond 24 hours, so such columns are plain
            // text.
            T::Time { fraction } if !dialect.holds(Loss::NumberRange, column) => {
                ParquetCodec::Time {
                    fraction: *fraction,
                }
            }
            T::DateTime { fraction } => ParquetCodec::Timestamp {
                fraction: *fraction,
                zoned: false,
            },
            T::Timestamp { fraction } => ParquetCodec::Timestamp {
                fraction: *fraction,
                zoned: true,
            },
            T::Year => ParquetCodec::Year,
            T::Json => ParquetCodec::Json,
            T::Uuid => ParquetCodec::Uuid,
            T::Bit { width } => ParquetCodec::Bits {
                width: usize::from(*width),
            },
            T::Any => ParquetCodec::Dynamic,
            T::Decimal { .. }
            | T::Numeric
            | T::Text { .. }
            | T::Time { .. }
            | T::Inet
            | T::Enum { .. }
            | T::Set { .. } => ParquetCodec::Text,
        }
    }

    /// Returns whether cells of this type can contain arbitrary characters.
    pub(crate) fn is_free_form(&self) -> bool {
        matches!(
            self,
            ParquetCodec::Text | ParquetCodec::Json | ParquetCodec::Bytes | ParquetCodec::Dynamic
        )
    }

    /// Parses a canonical cell. Returns `None` if no value of this type reproduces the cell. The
    /// result may borrow the scratch buffer `scratch`.
    #[inline(always)]
    pub(crate) fn parse_cell<'a>(
        &self,
        style: FormatStyle,
        cell: &'a [u8],
        scratch: &'a mut Vec<u8>,
    ) -> Option<ParquetValue<'a>> {
        Some(match self {
            ParquetCodec::Bool => match cell {
                b"0" => ParquetValue::Bool(false),
                b"1" => ParquetValue::Bool(true),
                _ => return None,
            },
            ParquetCodec::Int { bits, unsigned } => {
                let number = parse_int(cell, *bits, *unsigned)?;
                match bits {
                    64 => ParquetValue::Int64(number),
                    _ => ParquetValue::Int32(number as i32),
                }
            }
            ParquetCodec::Decimal { precision, scale } => {
                let number = parse_decimal(cell, *scale, style.trim_decimals)?;
                match precision {
                    _ if number.unsigned_abs() >= 10_u128.pow(u32::from(*precision)) => {
                        return None;
                    }
                    1..=9 => ParquetValue::Int32(number as i32),
                    10..=18 => ParquetValue::Int64(number as i64),
                    _ => ParquetValue::Fixed(number.to_be_bytes()),
                }
            }
            ParquetCodec::Float32 => ParquetValue::Float(parse(cell)?),
            ParquetCodec::Float64 => ParquetValue::Double(parse(cell)?),
            ParquetCodec::Text | ParquetCodec::Json if cell.is_ascii() => ParquetValue::Bytes(cell),
            ParquetCodec::Text | ParquetCodec::Json => {
                ParquetValue::Bytes(std::str::from_utf8(cell).ok()?.as_bytes())
            }
            ParquetCodec::Bytes => ParquetValue::Bytes(cell),
            ParquetCodec::Date => ParquetValue::Int32(i32::try_from(parse_epoch_days(cell)?).ok()?),
            ParquetCodec::Time { fraction } => {
                parse_exact_time(cell, *fraction, style.trim_fractions)?;
                ParquetValue::Bytes(cell)
            }
            ParquetCodec::Timestamp { fraction, .. } => {
                let (date, rest) = cell.split_at_checked(10)?;
                let time =
                    parse_exact_time(rest.strip_prefix(b" ")?, *fraction, style.trim_fractions)?;
                ParquetValue::Int64(parse_epoch_days(date)? * DAY_US + time)
            }
            ParquetCodec::Year => match cell.len() {
                4 => ParquetValue::Int32(i32::try_from(parse_digits(cell)?).ok()?),
                _ => return None,
            },
            ParquetCodec::Uuid => parse_uuid(cell).map(|_| ParquetValue::Bytes(cell))?,
            ParquetCodec::Bits { width } => {
                let number = u64::try_from(parse_i128(cell)?).ok()?;
                scratch.clear();
                append(scratch, format_args!("{number:0width$b}"));
                if scratch.len() == *width {
                    ParquetValue::Bytes(scratch)
                } else {
                    return None;
                }
            }
            ParquetCodec::Dynamic => {
                let text = std::str::from_utf8(cell.strip_prefix(b"t")?).ok()?;
                ParquetValue::Bytes(text.as_bytes())
            }
        })
    }

    /// Appends `value` to `out` as a canonical cell.
    #[inline(always)]
    pub(crate) fn format_value(
        &self,
        style: FormatStyle,
        value: ParquetValue<'_>,
        out: &mut Vec<u8>,
    ) -> Result<(), String> {
        match (self, value) {
            (ParquetCodec::Bool, ParquetValue::Bool(yes)) => {
                out.push(if yes { b'1' } else { b'0' })
            }
            (ParquetCodec::Int { unsigned: true, .. }, ParquetValue::Int32(number)) => {
                print_integer(out, number as u32)
            }
            (ParquetCodec::Int { unsigned: true, .. }, ParquetValue::Int64(number)) => {
                print_integer(out, number as u64)
            }
            (ParquetCodec::Int { .. }, ParquetValue::Int32(number)) => print_integer(out, number),
            (ParquetCodec::Int { .. }, ParquetValue::Int64(number)) => print_integer(out, number),
            (ParquetCodec::Decimal { scale, .. }, value) => {
                let number = match value {
                    ParquetValue::Int32(number) => i128::from(number),
                    ParquetValue::Int64(number) => i128::from(number),
                    ParquetValue::Fixed(bytes) => i128::from_be_bytes(bytes),
                    _ => return Err("is not stored as a decimal in the Parquet file".to_owned()),
                };
                print_decimal(out, number, *scale, style.trim_decimals);
            }
            // Format as a double: the shortest `f32` text can round above another engine's largest
            // float.
            (ParquetCodec::Float32, ParquetValue::Float(float)) => {
                print_float(out, f64::from(float))
            }
            (ParquetCodec::Float64, ParquetValue::Double(float)) => print_float(out, float),
            (
                ParquetCodec::Text
                | ParquetCodec::Json
                | ParquetCodec::Bytes
                | ParquetCodec::Time { .. }
                | ParquetCodec::Uuid,
                ParquetValue::Bytes(bytes),
            ) => out.extend_from_slice(bytes),
            (ParquetCodec::Date, ParquetValue::Int32(day)) => {
                format_epoch_days(out, i64::from(day))?
            }
            (ParquetCodec::Time { fraction }, ParquetValue::Int64(us)) => {
                print_time(out, us, *fraction, style.trim_fractions);
            }
            (ParquetCodec::Timestamp { fraction, .. }, ParquetValue::Int64(us)) => {
                format_epoch_days(out, us.div_euclid(DAY_US))?;
                out.push(b' ');
                print_time(out, us.rem_euclid(DAY_US), *fraction, style.trim_fractions);
            }
            (ParquetCodec::Year, ParquetValue::Int32(year)) => {
                append(out, format_args!("{year:04}"))
            }
            (ParquetCodec::Uuid, ParquetValue::Fixed(bytes)) => print_uuid(out, bytes),
            (ParquetCodec::Bits { .. }, ParquetValue::Bytes(text)) => {
                let text = std::str::from_utf8(text).unwrap_or_default();
                let number = u64::from_str_radix(text, 2)
                    .map_err(|_| "holds an invalid bit string in the Parquet file")?;
                print_integer(out, number);
            }
            (ParquetCodec::Dynamic, ParquetValue::Bytes(text)) => {
                out.push(b't');
                out.extend_from_slice(text);
            }
            _ => return Err("has an unexpected type in the Parquet file".to_owned()),
        }
        Ok(())
    }
}

fn parse<T: std::str::FromStr>(cell: &[u8]) -> Option<T> {
    std::str::from_utf8(cell).ok()?.parse().ok()
}

/// Parses 1 to 18 decimal digits without a sign.
fn parse_digits(text: &[u8]) -> Option<i64> {
    if text.is_empty() || text.len() > 18 {
        return None;
    }
    let mut number = 0;
    for byte in text {
        let digit = byte.wrapping_sub(b'0');
        if digit > 9 {
            return None;
        }
        number = number * 10 + i64::from(digit);
    }
    Some(number)
}

/// Parses an integer that fits in `bits` bits. An unsigned value is returned as its bit pattern.
#[inline(always)]
fn parse_int(cell: &[u8], bits: u8, unsigned: bool) -> Option<i64> {
    let (text, is_negative) = match cell {
        [b'-', text @ ..] => (text, true),
        text => (text, false),
    };
    if text.len() > 18 {
        let number = parse_i128(cell)?;
        let (min, max) = int_range(bits, unsigned);
        return (min..=max).contains(&number).then_some(number as i64);
    }
    if text.starts_with(b"0") && cell.len() > 1 {
        return None;
    }
    let number = parse_digits(text)?;
    let number = if is_negative { -number } else { number };
    let shift = 64 - u32::from(bits);
    let fits = if unsigned {
        !is_negative && (number << shift) as u64 >> shift == number as u64
    } else {
        (number << shift) >> shift == number
    };
    fits.then_some(number)
}

/// Parses an integer, rejecting a plus sign, leading zeros and `-0`.
fn parse_i128(cell: &[u8]) -> Option<i128> {
    let unsigned = cell.strip_prefix(b"-").unwrap_or(cell);
    if unsigned.starts_with(b"0") && cell.len() > 1 {
        return None;
    }
    if unsigned.len() <= 18 {
        let number = i128::from(parse_digits(unsigned)?);
        return Some(if cell.len() == unsigned.len() {
            number
        } else {
            -number
        });
    }
    if unsigned.iter().all(u8::is_ascii_digit) {
        parse(cell)
    } else {
        None
    }
}

/// Parses a decimal into its unscaled integer: `12.50` with scale 2 gives 1250. If `bare` is set,
/// the fraction must have no trailing zeros.
fn parse_decimal(cell: &[u8], scale: u16, bare: bool) -> Option<i128> {
    let unsigned = cell.strip_prefix(b"-").unwrap_or(cell);
    let scale = usize::from(scale);
    let (before, after) = match unsigned.iter().position(|byte| *byte == b'.') {
        Some(point) => (&unsigned[..point], &unsigned[point + 1..]),
        None => (unsigned, &unsigned[..0]),
    };
    let as_printed = if bare {
        after.len() <= scale && !after.ends_with(b"0")
    } else {
        after.len() == scale
    };
    let point_alone = after.is_empty() && unsigned.ends_with(b".");
    let zeros = before.is_empty() || (before.len() > 1 && before.starts_with(b"0"));
    if !as_printed || point_alone || zeros {
        return None;
    }
    let mut digits = { before.iter().chain(after) }.map(|byte| byte.wrapping_sub(b'0'));
    let number = if before.len() + after.len() <= 18 {
        // Fast path: most values fit in 64 bits.
        let add = |number: i64, digit: u8| (digit < 10).then_some(number * 10 + i64::from(digit));
        i128::from(digits.try_fold(0, add)?)
    } else {
        let add = |number: i128, digit: u8| {
            let number = number.checked_mul(10)?.checked_add(i128::from(digit))?;
            (digit < 10).then_some(number)
        };
        digits.try_fold(0, add)?
    };
    let number = number.checked_mul(10_i128.pow((scale - after.len()) as u32))?;
    if unsigned.len() == cell.len() {
        Some(number)
    } else {
        // Negative zero would not round-trip.
        (number != 0).then_some(-number)
    }
}

#[inline(always)]
fn print_integer(out: &mut Vec<u8>, number: impl itoa::Integer) {
    out.extend_from_slice(itoa::Buffer::new().format(number).as_bytes());
}

fn print_decimal(out: &mut Vec<u8>, number: i128, scale: u16, bare: bool) {
    let scale = usize::from(scale);
    if number < 0 {
        out.push(b'-');
    }
    let mut buffer = itoa::Buffer::new();
    let digits = buffer.format(number.unsigned_abs()).as_bytes();
    let (whole, after) = digits.split_at(digits.len().saturating_sub(scale));
    match whole {
        [] => out.push(b'0'),
        _ => out.extend_from_slice(whole),
    }
    out.push(b'.');
    out.resize(out.len() + scale - after.len(), b'0');
    out.extend_from_slice(after);
    while bare && out.ends_with(b"0") {
        out.pop();
    }
    if out.ends_with(b".") {
        out.pop();
    }
}

/// Appends formatted text. Writing to a `Vec` cannot fail.
fn append(out: &mut Vec<u8>, shown: std::fmt::Arguments<'_>) {
    let _ = out.write_fmt(shown);
}

/// Appends a float in a format that every engine can parse.
fn print_float(out: &mut Vec<u8>, float: f64) {
    let text = match float {
        _ if float.is_nan() => "NaN",
        f64::INFINITY => "Infinity",
        f64::NEG_INFINITY => "-Infinity",
        _ => return append(out, format_args!("{float:?}")),
    };
    out.extend_from_slice(text.as_bytes());
}

fn print_padded(out: &mut Vec<u8>, number: u32, width: usize) {
    let mut buffer = itoa::Buffer::new();
    let digits = buffer.format(number).as_bytes();
    out.resize(out.len() + width.saturating_sub(digits.len()), b'0');
    out.extend_from_slice(digits);
}

/// Parses a time into microseconds. Requires exactly `fraction` fractional digits or, if `bare` is
/// set, no trailing zeros.
fn parse_exact_time(cell: &[u8], fraction: u8, bare: bool) -> Option<i64> {
    let (us, digits) = parse_time_of_day(cell)?;
    let as_printed = if bare {
        digits == 0 || !cell.ends_with(b"0")
    } else {
        digits == usize::from(fraction)
    };
    as_printed.then_some(us)
}

fn print_time(out: &mut Vec<u8>, us: i64, fraction: u8, bare: bool) {
    let (seconds, part) = (us.div_euclid(1_000_000), us.rem_euclid(1_000_000) as u32);
    let ([h1, h2], [m1, m2]) = (
        format_two_digits(seconds / 3_600 % 100),
        format_two_digits(seconds / 60 % 60),
    );
    let [s1, s2] = format_two_digits(seconds % 60);
    out.extend_from_slice(&[h1, h2, b':', m1, m2, b':', s1, s2]);
    let width = match (bare, part) {
        (true, 0) => 0,
        (true, _) => 6,
        (false, _) => usize::from(fraction.min(6)),
    };
    if width == 0 {
        return;
    }
    out.push(b'.');
    print_padded(out, part / 10_u32.pow(6 - width as u32), width);
    while bare && out.ends_with(b"0") {
        out.pop();
    }
}

/// Parses a UUID in the lowercase, hyphenated format that databases output.
fn parse_uuid(cell: &[u8]) -> Option<[u8; 16]> {
    let is_usual = cell.len() == 36 && !cell.iter().any(u8::is_ascii_uppercase);
    let uuid = Uuid::try_parse_ascii(cell).ok().filter(|_| is_usual);
    uuid.map(Uuid::into_bytes)
}

fn print_uuid(out: &mut Vec<u8>, bytes: [u8; 16]) {
    let mut text = Uuid::encode_buffer();
    let text = Uuid::from_bytes(bytes).hyphenated().encode_lower(&mut text);
    out.extend_from_slice(text.as_bytes());
}

#[cfg(test)]
mod tests {
    use super::*;

    const FIXED: FormatStyle = FormatStyle {
        trim_decimals: false,
        trim_fractions: false,
    };
    const TRIMMED: FormatStyle = FormatStyle {
        trim_decimals: true,
        trim_fractions: true,
    };

    fn round_trip(codec: &ParquetCodec, style: FormatStyle, cell: &str) -> Option<String> {
        let mut scratch = Vec::new();
        let value = codec.parse_cell(style, cell.as_bytes(), &mut scratch)?;
        let mut out = Vec::new();
        codec
            .format_value(style, value, &mut out)
            .expect("the value matches the column type");
        Some(String::from_utf8(out).expect("a text"))
    }

    fn decimal(precision: u16, scale: u16) -> ParquetCodec {
        ParquetCodec::Decimal { precision, scale }
    }

    fn int(bits: u8, unsigned: bool) -> ParquetCodec {
        ParquetCodec::Int { bits, unsigned }
    }

    #[test]
    fn cells_round_trip_exactly() {
        let timestamp = |fraction| ParquetCodec::Timestamp {
            fraction,
            zoned: true,
        };
        for (codec, style, cells) in [
            (ParquetCodec::Bool, FIXED, vec!["0", "1"]),
            (int(8, false), FIXED, vec!["0", "-128", "127"]),
            (int(32, true), FIXED, vec!["4294967295"]),
            (int(64, true), FIXED, vec!["18446744073709551615", "0"]),
            (int(64, false), FIXED, vec!["-9223372036854775808"]),
            (
                decimal(5, 2),
                FIXED,
                vec!["0.00", "-0.05", "999.99", "12.50"],
            ),
            (decimal(5, 0), FIXED, vec!["0", "-7"]),
            (decimal(5, 5), FIXED, vec!["0.00001"]),
            (decimal(18, 2), TRIMMED, vec!["0", "12.5", "-0.05", "12"]),
            (
                decimal(38, 10),
                FIXED,
                vec!["-1234567890123456789012345678.0123456789"],
            ),
            (
                ParquetCodec::Date,
                FIXED,
                vec!["0001-01-01", "1582-10-10", "9999-12-31"],
            ),
            (
                ParquetCodec::Time { fraction: 3 },
                FIXED,
                vec!["23:59:59.120"],
            ),
            (
                ParquetCodec::Time { fraction: 6 },
                TRIMMED,
                vec!["00:00:00", "01:02:03.05"],
            ),
            (timestamp(0), FIXED, vec!["1969-12-31 23:59:59"]),
            (timestamp(6), FIXED, vec!["0001-01-01 00:00:00.000001"]),
            (
                timestamp(6),
                TRIMMED,
                vec!["2024-02-29 12:00:00", "2024-02-29 12:00:00.1"],
            ),
            (ParquetCodec::Year, FIXED, vec!["0000", "2155"]),
            (
                ParquetCodec::Uuid,
                FIXED,
                vec!["a0eebc99-9c0b-4ef8-bb6d-6bb9bd380a11"],
            ),
            (ParquetCodec::Bits { width: 4 }, FIXED, vec!["0", "15"]),
            (
                ParquetCodec::Float64,
                FIXED,
                vec!["-0.0", "5e-324", "NaN", "-Infinity"],
            ),
            (ParquetCodec::Dynamic, TRIMMED, vec!["tabc", "t"]),
        ] {
            for cell in cells {
                assert_eq!(
                    round_trip(&codec, style, cell).as_deref(),
                    Some(cell),
                    "{codec:?}"
                );
            }
        }
    }

    #[test]
    fn cells_that_would_not_round_trip_are_rejected() {
        let timestamp = ParquetCodec::Timestamp {
            fraction: 6,
            zoned: false,
        };
        for (codec, style, cells) in [
            (ParquetCodec::Bool, FIXED, vec!["t", "2", ""]),
            (
                int(8, false),
                FIXED,
                vec!["128", "+1", "007", "-0", "", "-", "1.0"],
            ),
            (int(64, true), FIXED, vec!["18446744073709551616", "-1"]),
            (
                decimal(5, 2),
                FIXED,
                vec!["1", "1.5", "1000.00", "-0.00", ".50", "00.50", "NaN"],
            ),
            (decimal(5, 2), TRIMMED, vec!["1.50", "1.", "1.234"]),
            (
                ParquetCodec::Date,
                FIXED,
                vec![
                    "0000-00-00",
                    "2023-02-29",
                    "2026-13-01",
                    "2026-01-00",
                    "infinity",
                    "0044-03-15 BC",
                    "10000-01-01",
                    "24-01-01",
                ],
            ),
            (
                ParquetCodec::Time { fraction: 0 },
                FIXED,
                vec!["24:00:00", "-01:00:00", "1:00:00"],
            ),
            (
                timestamp,
                TRIMMED,
                vec![
                    "2024-01-01",
                    "2024-01-01 00:00:00.10",
                    "2024-01-01T00:00:00",
                ],
            ),
            (
                ParquetCodec::Uuid,
                FIXED,
                vec!["A0EEBC99-9C0B-4EF8-BB6D-6BB9BD380A11"],
            ),
            (ParquetCodec::Bits { width: 4 }, FIXED, vec!["16"]),
            (ParquetCodec::Dynamic, TRIMMED, vec!["i5", "b"]),
        ] {
            for cell in cells {
                assert_eq!(round_trip(&codec, style, cell), None, "{codec:?} {cell:?}");
            }
        }
    }

    #[test]
    fn out_of_range_dates_and_invalid_text_are_rejected() {
        for day in [i32::MIN, i32::MAX] {
            let printed =
                ParquetCodec::Date.format_value(FIXED, ParquetValue::Int32(day), &mut Vec::new());
            assert!(printed.is_err(), "{day}");
        }
        let mut scratch = Vec::new();
        assert_eq!(
            ParquetCodec::Text.parse_cell(FIXED, b"\xff", &mut scratch),
            None
        );
        assert_eq!(
            ParquetCodec::Bytes.parse_cell(FIXED, b"\xff", &mut scratch),
            Some(ParquetValue::Bytes(b"\xff"))
        );
    }

    #[test]
    fn times_and_uuids_are_written_as_text_and_read_from_either_type() {
        let id = "01010101-0101-0101-0101-010101010101";
        for (codec, native, cell) in [
            (
                ParquetCodec::Time { fraction: 0 },
                ParquetValue::Int64(3_723_000_000),
                "01:02:03",
            ),
            (ParquetCodec::Uuid, ParquetValue::Fixed([1; 16]), id),
        ] {
            let (mut scratch, mut printed) = (Vec::new(), Vec::new());
            let written = codec.parse_cell(FIXED, cell.as_bytes(), &mut scratch);
            assert_eq!(written, Some(ParquetValue::Bytes(cell.as_bytes())));
            codec
                .format_value(FIXED, native, &mut printed)
                .expect("the native Parquet type is supported");
            assert_eq!(printed, cell.as_bytes());
        }
    }
}
