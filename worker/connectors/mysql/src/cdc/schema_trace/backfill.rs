//! Derives the value that existing rows receive for an added column, as the decoder would deliver it.
//!
//! A default that the server would round, truncate or evaluate is unknown.

use common::schema::difference::Backfill;
use common::schema::{CanonicalType, CellForm, Column};
use jiff::Timestamp;

use crate::cdc::binlog::query_event::SessionContext;
use crate::cdc::ddl_parser::column_definition::{ColumnDefinition, DefaultValue};
use crate::cdc::decode::value::double_text;

const ZERO_DATETIME: &str = "0000-00-00 00:00:00";
const ZERO_DATE: &str = "0000-00-00";
const ZERO_TIME: &str = "00:00:00";

/// `column` is the column of `definition` with its effective character set.
pub(super) fn backfill(
    definition: &ColumnDefinition,
    column: &Column,
    form: CellForm,
    session: &SessionContext,
) -> Backfill {
    use CanonicalType as T;
    let literal = |text: &str| literal_cell(text, column, form, session);
    let cell = match (&definition.default, &column.canonical) {
        _ if column.generated.is_some() || column.auto_increment => None,
        (None, _) if definition.is_implicit_timestamp => None,
        (None | Some(DefaultValue::Null), _) if column.nullable => return Backfill::Null,
        (None, canonical) => implicit_default(canonical).and_then(literal),
        (Some(DefaultValue::Text(text)), _) => literal(text),
        (Some(DefaultValue::Bits(bits)), T::Int { .. } | T::Bit { .. }) => Some(bits.to_string()),
        (
            Some(DefaultValue::Number(text)),
            T::Int { .. } | T::Decimal { .. } | T::Float32 | T::Float64,
        ) => literal(text),
        (Some(DefaultValue::Number(text)), T::Bit { .. }) => integer(text),
        (Some(DefaultValue::Number(text)), T::Text { .. }) => {
            integer(text).as_deref().and_then(literal)
        }
        (Some(DefaultValue::CurrentTimestamp { fraction }), canonical) => {
            statement_time(*fraction, canonical, session)
        }
        _ => None,
    };
    cell.map_or(Backfill::Unknown, |cell| Backfill::Value(cell.into_bytes()))
}

/// Returns the literal that a `NOT NULL` column without a default is filled with.
fn implicit_default(canonical: &CanonicalType) -> Option<&str> {
    use CanonicalType as T;
    Some(match canonical {
        T::Int { .. } | T::Decimal { .. } | T::Float32 | T::Float64 => "0",
        T::Text { .. } | T::Bytes { .. } | T::Set { .. } | T::Bit { .. } => "",
        T::Enum { values } => values.first()?.as_str(),
        T::Date => ZERO_DATE,
        T::Time { .. } => ZERO_TIME,
        T::DateTime { .. } => ZERO_DATETIME,
        _ => return None,
    })
}

fn literal_cell(
    text: &str,
    column: &Column,
    form: CellForm,
    session: &SessionContext,
) -> Option<String> {
    use CanonicalType as T;
    let native = column.native_type.as_str();
    let verbatim_if = |condition: bool| condition.then(|| text.to_owned());
    match &column.canonical {
        T::Int { .. } => decimal(text, 0),
        T::Decimal { scale, .. } => decimal(text, usize::from(*scale)),
        T::Float32 | T::Float64 => {
            let mut number: f64 = text.parse().ok()?;
            let may_round = native.contains(',') && number.fract() != 0.0;
            if column.canonical == T::Float32 {
                number = f64::from(number as f32);
            }
            let is_exact = !may_round && (number.is_normal() || number.to_bits() == 0);
            is_exact.then(|| double_text(number))
        }
        T::Bit { .. } => text.is_empty().then(|| "0".to_owned()),
        T::Date => temporal(text, ZERO_DATE, 0),
        T::Time { fraction } => temporal(text, ZERO_TIME, *fraction),
        T::Timestamp { .. } if session.utc_offset_seconds() != Some(0) => None,
        T::DateTime { fraction } | T::Timestamp { fraction } => {
            temporal(text, ZERO_DATETIME, *fraction)
                .or_else(|| temporal(&format!("{text} {ZERO_TIME}"), ZERO_DATETIME, *fraction))
        }
        T::Uuid => Some(uuid::Uuid::try_parse(text).ok()?.to_string()),
        _ if !is_stored_verbatim(text, column, session) => None,
        T::Enum { values } | T::Set { values } if form == CellForm::Canonical => {
            verbatim_if(text.is_empty() || values.iter().any(|label| label == text))
        }
        T::Enum { values } => {
            Some((values.iter().position(|label| label == text)? + 1).to_string())
        }
        T::Set { .. } if text.is_empty() => Some("0".to_owned()),
        T::Set { values } => {
            Some((1_u64 << values.iter().position(|label| label == text)?).to_string())
        }
        // MySQL normalizes documents, whereas MariaDB stores their text.
        T::Json => verbatim_if(native == "longtext" || matches!(text, "{}" | "[]")),
        T::Text { .. } if native.starts_with("char") => Some(text.trim_end_matches(' ').to_owned()),
        T::Bytes {
            max_len: Some(length),
        } if native.starts_with("binary") => {
            Some(text.to_owned() + &"\0".repeat((*length as usize).checked_sub(text.len())?))
        }
        T::Text {
            max_chars: Some(length),
        }
        | T::Bytes {
            max_len: Some(length),
        } => verbatim_if(text.chars().count() <= *length as usize),
        _ if native.ends_with("text") || native.ends_with("blob") => verbatim_if(
            text.len()
                < if native.starts_with("tiny") {
                    1 << 8
                } else {
                    1 << 16
                },
        ),
        _ => None,
    }
}

/// Returns whether the column stores the literal's UTF-8 bytes.
fn is_stored_verbatim(text: &str, column: &Column, session: &SessionContext) -> bool {
    match column.charset.as_deref() {
        Some("ucs2" | "utf16" | "utf16le" | "utf32" | "swe7" | "sjis") => text.is_empty(),
        // The session may have used `utf8mb3`, and invalid bytes were replaced with U+FFFD.
        Some("utf8mb3" | "utf8mb4") if session.is_utf8 => {
            text.chars().all(|c| c < char::REPLACEMENT_CHARACTER)
        }
        _ => text.is_ascii(),
    }
}

fn integer(text: &str) -> Option<String> {
    let printed = text.parse::<i128>().ok()?.to_string();
    (printed == text).then_some(printed)
}

fn decimal(text: &str, scale: usize) -> Option<String> {
    let (whole, fraction) = text.split_once('.').unwrap_or((text, ""));
    if whole != "-0" || fraction.bytes().all(|digit| digit == b'0') {
        integer(whole)?;
    }
    with_fraction(whole, fraction, scale)
}

/// Accepts only a value that has the digits and separators of `pattern`.
fn temporal(text: &str, pattern: &str, digits: u8) -> Option<String> {
    let (whole, fraction) = text.split_once('.').unwrap_or((text, ""));
    let is_regular = whole.replace(|c: char| c.is_ascii_digit(), "0") == pattern;
    with_fraction(whole, fraction, digits.into()).filter(|_| is_regular)
}

fn with_fraction(whole: &str, fraction: &str, digits: usize) -> Option<String> {
    let fraction = fraction.trim_end_matches('0');
    let fits = fraction.len() <= digits && fraction.bytes().all(|byte| byte.is_ascii_digit());
    let point = if digits == 0 { "" } else { "." };
    fits.then(|| format!("{whole}{point}{fraction:0<digits$}"))
}

/// Evaluates `CURRENT_TIMESTAMP(digits)` as a replica would.
fn statement_time(
    digits: u8,
    canonical: &CanonicalType,
    session: &SessionContext,
) -> Option<String> {
    let offset_seconds = match *canonical {
        CanonicalType::Timestamp { fraction } if fraction == digits => 0,
        CanonicalType::DateTime { fraction } if fraction == digits => {
            session.utc_offset_seconds()?
        }
        _ => return None,
    };
    let time = Timestamp::from_second(i64::from(session.seconds) + offset_seconds).ok()?;
    let micros = if digits == 0 {
        0
    } else {
        session.microseconds?
    };
    let (whole, fraction) = (
        time.strftime("%Y-%m-%d %H:%M:%S").to_string(),
        format!("{micros:06}"),
    );
    with_fraction(&whole, fraction.get(..usize::from(digits))?, digits.into())
}
