//! Converts between canonical cells and typed Parquet values. A cell is converted only if
//! formatting the value reproduces it, so a restore returns what was backed up. Other cells go to
//! the `_exact` column.
//!
//! Per-cell functions are inlined into the encoding and decoding loops so that values stay in
//! registers.

use std::io::Write as _;

use common::canonical::int_range;
use common::engine::Dialect;
use common::fidelity::Loss;
use common::schema::{CanonicalType, Column};
use uuid::Uuid;

use crate::connector::days::{day, paired, print_day, time};
use crate::connector::spelling::Style;

const DAY_US: i64 = 86_400_000_000;
/// Largest decimal precision that all Parquet readers support.
const DECIMAL_MAX: u16 = 38;

/// The representation of a column's values in Parquet.
#[derive(Clone, Debug, PartialEq)]
pub enum Shape {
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
    /// A time of day, stored as a string for the same reason as [`Shape::Uuid`].
    Time {
        fraction: u8,
    },
    /// A date and time. If `zoned` is set, an instant in UTC.
    Moment {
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
pub enum Value<'a> {
    Bool(bool),
    Int32(i32),
    Int64(i64),
    Float(f32),
    Double(f64),
    Bytes(&'a [u8]),
    Fixed([u8; 16]),
}

impl Shape {
    pub fn of(column: &Column, dialect: &dyn Dialect) -> Shape {
        use CanonicalType as T;
        match &column.canonical {
            T::Bool => Shape::Bool,
            T::Int { bits, unsigned } => Shape::Int {
                // Parquet has no 24-bit integer type.
                bits: bits.next_power_of_two().clamp(8, 64),
                unsigned: *unsigned,
            },
            T::Decimal { precision, scale } if (1..=DECIMAL_MAX).contains(precision) => {
                Shape::Decimal {
                    precision: *precision,
                    scale: *scale,
                }
            }
            T::Float32 => Shape::Float32,
            T::Float64 => Shape::Float64,
            T::Bytes { .. } => Shape::Bytes,
            T::Date => Shape::Date,
            // Parquet readers cannot represent times beyond 24 hours, so such columns are plain
            // text.
            T::Time { fraction } if !dialect.holds(Loss::NumberRange, column) => Shape::Time {
                fraction: *fraction,
            },
            T::DateTime { fraction } => Shape::Moment {
                fraction: *fraction,
                zoned: false,
            },
            T::Timestamp { fraction } => Shape::Moment {
                fraction: *fraction,
                zoned: true,
            },
            T::Year => Shape::Year,
            T::Json => Shape::Json,
            T::Uuid => Shape::Uuid,
            T::Bit { width } => Shape::Bits {
                width: usize::from(*width),
            },
            T::Any => Shape::Dynamic,
            T::Decimal { .. }
            | T::Numeric
            | T::Text { .. }
            | T::Time { .. }
            | T::Inet
            | T::Enum { .. }
            | T::Set { .. } => Shape::Text,
        }
    }

    /// Returns whether cells of this type can contain arbitrary characters.
    pub fn is_free(&self) -> bool {
        matches!(
            self,
            Shape::Text | Shape::Json | Shape::Bytes | Shape::Dynamic
        )
    }

    /// Parses a canonical cell. Returns `None` if no value of this type reproduces the cell. The
    /// result may borrow the scratch buffer `spare`.
    #[inline(always)]
    pub fn read<'a>(
        &self,
        style: Style,
        cell: &'a [u8],
        spare: &'a mut Vec<u8>,
    ) -> Option<Value<'a>> {
        Some(match self {
            Shape::Bool => match cell {
                b"0" => Value::Bool(false),
                b"1" => Value::Bool(true),
                _ => return None,
            },
            Shape::Int { bits, unsigned } => {
                let number = int(cell, *bits, *unsigned)?;
                match bits {
                    64 => Value::Int64(number),
                    _ => Value::Int32(number as i32),
                }
            }
            Shape::Decimal { precision, scale } => {
                let number = scaled(cell, *scale, style.bare_decimals)?;
                match precision {
                    _ if number.unsigned_abs() >= 10_u128.pow(u32::from(*precision)) => {
                        return None;
                    }
                    1..=9 => Value::Int32(number as i32),
                    10..=18 => Value::Int64(number as i64),
                    _ => Value::Fixed(number.to_be_bytes()),
                }
            }
            Shape::Float32 => Value::Float(parse(cell)?),
            Shape::Float64 => Value::Double(parse(cell)?),
            Shape::Text | Shape::Json if cell.is_ascii() => Value::Bytes(cell),
            Shape::Text | Shape::Json => Value::Bytes(std::str::from_utf8(cell).ok()?.as_bytes()),
            Shape::Bytes => Value::Bytes(cell),
            Shape::Date => Value::Int32(i32::try_from(day(cell)?).ok()?),
            Shape::Time { fraction } => {
                printed_time(cell, *fraction, style.bare_fractions)?;
                Value::Bytes(cell)
            }
            Shape::Moment { fraction, .. } => {
                let (date, rest) = cell.split_at_checked(10)?;
                let time = printed_time(rest.strip_prefix(b" ")?, *fraction, style.bare_fractions)?;
                Value::Int64(day(date)? * DAY_US + time)
            }
            Shape::Year => match cell.len() {
                4 => Value::Int32(i32::try_from(digits(cell)?).ok()?),
                _ => return None,
            },
            Shape::Uuid => uuid(cell).map(|_| Value::Bytes(cell))?,
            Shape::Bits { width } => {
                let number = u64::try_from(whole(cell)?).ok()?;
                spare.clear();
                append(spare, format_args!("{number:0width$b}"));
                if spare.len() == *width {
                    Value::Bytes(spare)
                } else {
                    return None;
                }
            }
            Shape::Dynamic => {
                let text = std::str::from_utf8(cell.strip_prefix(b"t")?).ok()?;
                Value::Bytes(text.as_bytes())
            }
        })
    }

    /// Appends `value` to `out` as a canonical cell.
    #[inline(always)]
    pub fn print(&self, style: Style, value: Value<'_>, out: &mut Vec<u8>) -> Result<(), String> {
        match (self, value) {
            (Shape::Bool, Value::Bool(yes)) => out.push(if yes { b'1' } else { b'0' }),
            (Shape::Int { unsigned, .. }, Value::Int32(number)) => {
                if *unsigned {
                    print_whole(out, number as u32)
                } else {
                    print_whole(out, number)
                }
            }
            (Shape::Int { unsigned, .. }, Value::Int64(number)) => {
                if *unsigned {
                    print_whole(out, number as u64)
                } else {
                    print_whole(out, number)
                }
            }
            (Shape::Decimal { scale, .. }, value) => {
                let number = match value {
                    Value::Int32(number) => i128::from(number),
                    Value::Int64(number) => i128::from(number),
                    Value::Fixed(bytes) => i128::from_be_bytes(bytes),
                    _ => return Err("is not stored as a decimal in the Parquet file".to_owned()),
                };
                print_scaled(out, number, *scale, style.bare_decimals);
            }
            // Format as a double: the shortest `f32` text can round above another engine's largest
            // float.
            (Shape::Float32, Value::Float(float)) => print_float(out, f64::from(float)),
            (Shape::Float64, Value::Double(float)) => print_float(out, float),
            (
                Shape::Text | Shape::Json | Shape::Bytes | Shape::Time { .. } | Shape::Uuid,
                Value::Bytes(bytes),
            ) => {
                out.extend_from_slice(bytes);
            }
            (Shape::Date, Value::Int32(day)) => print_day(out, i64::from(day))?,
            (Shape::Time { fraction }, Value::Int64(us)) => {
                print_time(out, us, *fraction, style.bare_fractions);
            }
            (Shape::Moment { fraction, .. }, Value::Int64(us)) => {
                print_day(out, us.div_euclid(DAY_US))?;
                out.push(b' ');
                print_time(out, us.rem_euclid(DAY_US), *fraction, style.bare_fractions);
            }
            (Shape::Year, Value::Int32(year)) => append(out, format_args!("{year:04}")),
            (Shape::Uuid, Value::Fixed(bytes)) => print_uuid(out, bytes),
            (Shape::Bits { .. }, Value::Bytes(text)) => {
                let text = std::str::from_utf8(text).unwrap_or_default();
                let number = u64::from_str_radix(text, 2).map_err(|_| "holds an invalid bit string in the Parquet file")?;
                print_whole(out, number);
            }
            (Shape::Dynamic, Value::Bytes(text)) => {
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
fn digits(text: &[u8]) -> Option<i64> {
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
fn int(cell: &[u8], bits: u8, unsigned: bool) -> Option<i64> {
    let (text, is_negative) = match cell {
        [b'-', text @ ..] => (text, true),
        text => (text, false),
    };
    if text.len() > 18 {
        let number = whole(cell)?;
        let (least, most) = int_range(bits, unsigned);
        return (least..=most).contains(&number).then_some(number as i64);
    }
    if text.starts_with(b"0") && cell.len() > 1 {
        return None;
    }
    let number = digits(text)?;
    let number = if is_negative { -number } else { number };
    let spare = 64 - u32::from(bits);
    let fits = if unsigned {
        !is_negative && (number << spare) as u64 >> spare == number as u64
    } else {
        (number << spare) >> spare == number
    };
    fits.then_some(number)
}

/// Parses an integer, rejecting a plus sign, leading zeros and `-0`.
fn whole(cell: &[u8]) -> Option<i128> {
    let unsigned = cell.strip_prefix(b"-").unwrap_or(cell);
    if unsigned.starts_with(b"0") && cell.len() > 1 {
        return None;
    }
    if unsigned.len() <= 18 {
        let number = i128::from(digits(unsigned)?);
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
fn scaled(cell: &[u8], scale: u16, bare: bool) -> Option<i128> {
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
fn print_whole(out: &mut Vec<u8>, number: impl itoa::Integer) {
    out.extend_from_slice(itoa::Buffer::new().format(number).as_bytes());
}

fn print_scaled(out: &mut Vec<u8>, number: i128, scale: u16, bare: bool) {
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
fn printed_time(cell: &[u8], fraction: u8, bare: bool) -> Option<i64> {
    let (us, digits) = time(cell)?;
    let as_printed = if bare {
        digits == 0 || !cell.ends_with(b"0")
    } else {
        digits == usize::from(fraction)
    };
    as_printed.then_some(us)
}

fn print_time(out: &mut Vec<u8>, us: i64, fraction: u8, bare: bool) {
    let (seconds, part) = (us.div_euclid(1_000_000), us.rem_euclid(1_000_000) as u32);
    let ([h1, h2], [m1, m2]) = (paired(seconds / 3_600 % 100), paired(seconds / 60 % 60));
    let [s1, s2] = paired(seconds % 60);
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
fn uuid(cell: &[u8]) -> Option<[u8; 16]> {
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
#[path = "typed_tests.rs"]
mod tests;
