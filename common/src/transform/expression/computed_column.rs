//! Converts the result of an expression to the type of a computed column.

use cel::Value;

use crate::row::canonical_text::{decimal_digit_counts, int_range};
use crate::schema::CanonicalType;

/// Appends the canonical text of `value` to `out`. Returns `Ok(false)` for NULL. Error messages do
/// not include the value.
pub(crate) fn write_computed_value(
    value: &Value,
    ty: &CanonicalType,
    out: &mut Vec<u8>,
) -> Result<bool, String> {
    let text = match (ty, value) {
        (_, Value::Null) => return Ok(false),
        // SQLite's and MySQL's BOOLEAN are integers.
        (CanonicalType::Bool | CanonicalType::Int { .. }, Value::Bool(value)) => {
            u8::from(*value).to_string()
        }
        (CanonicalType::Int { bits, unsigned }, Value::Int(_) | Value::UInt(_)) => {
            let number = integer_value(value);
            let (low, high) = int_range(*bits, *unsigned);
            if !(low..=high).contains(&number) {
                return Err("the result is out of range for the column's type".to_owned());
            }
            number.to_string()
        }
        (CanonicalType::Bit { .. } | CanonicalType::Year, Value::Int(_) | Value::UInt(_)) => {
            integer_value(value).to_string()
        }
        (CanonicalType::Decimal { precision, scale }, value) => {
            let text = number_text(value, Some(*scale))?;
            let limit = (u32::from(*precision), u32::from(*scale));
            match decimal_digit_counts(text.as_bytes()) {
                Some((before, after)) if before + limit.1 <= limit.0 && after <= limit.1 => text,
                _ => {
                    return Err(
                        "the result has more digits than the column's type allows".to_owned()
                    );
                }
            }
        }
        (CanonicalType::Numeric, value) => number_text(value, None)?,
        (CanonicalType::Float32, Value::Float(float)) => (*float as f32).to_string(),
        (CanonicalType::Float64, Value::Float(float)) => float.to_string(),
        (CanonicalType::Float32 | CanonicalType::Float64, Value::Int(_) | Value::UInt(_)) => {
            integer_value(value).to_string()
        }
        (CanonicalType::Bytes { max_len }, Value::Bytes(bytes)) => {
            if max_len.is_some_and(|max| bytes.len() > max as usize) {
                return Err("the binary result is longer than the column's type allows".to_owned());
            }
            out.extend_from_slice(bytes);
            return Ok(true);
        }
        (
            CanonicalType::Bool
            | CanonicalType::Int { .. }
            | CanonicalType::Bit { .. }
            | CanonicalType::Year
            | CanonicalType::Float32
            | CanonicalType::Float64
            | CanonicalType::Bytes { .. }
            | CanonicalType::Any,
            _,
        ) => return Err(type_mismatch_message(value)),
        (CanonicalType::Text { max_chars }, Value::String(text)) => {
            if max_chars.is_some_and(|max| text.chars().nth(max as usize).is_some()) {
                return Err("the result is longer than the column's type allows".to_owned());
            }
            text.to_string()
        }
        (_, Value::String(text)) => text.to_string(),
        _ => return Err(type_mismatch_message(value)),
    };
    out.extend_from_slice(text.as_bytes());
    Ok(true)
}

fn type_mismatch_message(value: &Value) -> String {
    let kind = value.type_of();
    format!(
        "the result has type {kind}, which does not match the column's type; convert it with \
         int(), double() or string()"
    )
}

fn integer_value(value: &Value) -> i128 {
    match value {
        Value::Int(number) => i128::from(*number),
        Value::UInt(number) => i128::from(*number),
        _ => 0,
    }
}

fn number_text(value: &Value, scale: Option<u16>) -> Result<String, String> {
    match value {
        Value::Int(_) | Value::UInt(_) => Ok(integer_value(value).to_string()),
        Value::Float(float) if !float.is_finite() => match scale {
            Some(_) => Err("the result is not a finite number".to_owned()),
            None if float.is_nan() => Ok("NaN".to_owned()),
            None if *float < 0.0 => Ok("-Infinity".to_owned()),
            None => Ok("Infinity".to_owned()),
        },
        Value::Float(float) => Ok(match scale {
            Some(scale) => format!("{float:.*}", usize::from(scale)),
            None => float.to_string(),
        }),
        Value::String(text) if decimal_digit_counts(text.as_bytes()).is_some() => {
            Ok(text.to_string())
        }
        Value::String(_) => Err("the result is a string that is not a number".to_owned()),
        _ => Err(type_mismatch_message(value)),
    }
}
