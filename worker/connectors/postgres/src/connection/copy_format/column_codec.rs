//! Chooses how each column is selected and how its values are converted between COPY text and the
//! canonical format.
//!
//! In native form, a value is the COPY text including escapes, and is loaded unchanged. In
//! canonical form, the SELECT list converts what SQL can, and a [`CopyCodec`] describes the
//! remaining client-side conversion.

use common::schema::{CanonicalType, CellForm, Column};

use crate::connection::quote::ident;

/// The SET statements that fix every setting that affects the text format of values.
pub(crate) const VALUE_FORMAT_SETTINGS: &str = "SET standard_conforming_strings = on; SET search_path = \
     pg_catalog; SET client_encoding = 'UTF8'; SET TimeZone = 'UTC'; SET DateStyle = 'ISO, YMD'; \
     SET IntervalStyle = 'postgres'; SET extra_float_digits = 3; SET bytea_output = 'hex'; \
     SET xmloption = content; SET lc_monetary = 'C'; SET array_nulls = on; SET row_security = off; \
     SET quote_all_identifiers = off; SET xmlbinary = base64; SET client_min_messages = notice";

/// The category of a column type, derived from its name in DDL.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TypeCategory {
    Boolean,
    Integer,
    Text,
    Bytea,
    Bit,
    Money,
    Timestamp,
    TimestampTz,
    /// A type whose output is already canonical, such as numeric, date, uuid or json.
    Plain,
    /// Any other type name, including arrays, domains, enums and other user-defined types.
    Other,
}

/// Classifies a type name as written in DDL.
pub(crate) fn type_category(native_type: &str) -> TypeCategory {
    let lower = native_type.trim().to_ascii_lowercase();
    let lower = lower.strip_prefix("pg_catalog.").unwrap_or(&lower);
    if lower.ends_with(']') {
        return TypeCategory::Other;
    }
    // The whole name must match: `bit_flags` and `money.amount` are user-defined types.
    let word_end = lower.find(|c: char| c == '(' || c.is_ascii_whitespace());
    let (word, rest) = lower.split_at(word_end.unwrap_or(lower.len()));
    let zone = rest.contains("with time zone");
    match word {
        "boolean" | "bool" => TypeCategory::Boolean,
        "smallint" | "integer" | "bigint" | "int" | "int2" | "int4" | "int8" => {
            TypeCategory::Integer
        }
        "text" | "varchar" => TypeCategory::Text,
        "character" if rest.trim_start().starts_with("varying") => TypeCategory::Text,
        "bytea" => TypeCategory::Bytea,
        "bit" if !rest.trim_start().starts_with("varying") => TypeCategory::Bit,
        "money" => TypeCategory::Money,
        "timestamptz" => TypeCategory::TimestampTz,
        "timestamp" if zone => TypeCategory::TimestampTz,
        "timestamp" => TypeCategory::Timestamp,
        "numeric" | "decimal" | "real" | "double" | "float4" | "float8" | "date" | "time"
        | "interval" | "uuid" | "json" | "jsonb" | "inet" | "cidr" | "oid" => TypeCategory::Plain,
        _ => TypeCategory::Other,
    }
}

/// The client-side conversion between a value and its COPY text.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CopyCodec {
    /// Native form: the COPY text is passed through with its escapes.
    Escaped,
    Text,
    /// Raw bytes, written as `\x…` in COPY text.
    Hex,
    /// An integer, written in COPY text as a bit string of the given width.
    Bits(usize),
    /// Input for `timestamptz`. A value without an offset is in UTC, whatever the session's zone.
    Instant,
}

/// Like [`codec_for`], for values that are sent to the server.
pub(crate) fn input_codec(column: &Column, canonical: &CanonicalType, form: CellForm) -> CopyCodec {
    let is_instant = match type_category(&column.native_type) {
        TypeCategory::TimestampTz => true,
        TypeCategory::Other => matches!(column.canonical, CanonicalType::Timestamp { .. }),
        _ => false,
    };
    if is_instant {
        CopyCodec::Instant
    } else {
        codec_for(column, canonical, form)
    }
}

/// Returns the suffix that makes a date or time without an offset a time in UTC, or else nothing.
pub(crate) fn utc_suffix(cell: &[u8]) -> &'static [u8] {
    // The hyphens of a date are among its first ten bytes, even with a year of six digits.
    let is_local = cell.first().is_some_and(u8::is_ascii_digit)
        && cell
            .iter()
            .skip(10)
            .all(|byte| byte.is_ascii_digit() || b" T:.BC".contains(byte));
    if is_local { b"+00" } else { b"" }
}

/// Returns the codec for a column whose values are exchanged in `form` with the given canonical
/// type.
pub(crate) fn codec_for(column: &Column, canonical: &CanonicalType, form: CellForm) -> CopyCodec {
    if form == CellForm::Native {
        return CopyCodec::Escaped;
    }
    match (type_category(&column.native_type), canonical) {
        (TypeCategory::Bytea, _) | (TypeCategory::Other, CanonicalType::Bytes { .. }) => {
            CopyCodec::Hex
        }
        (TypeCategory::Bit | TypeCategory::Other, CanonicalType::Bit { width }) => {
            CopyCodec::Bits(bit_width(&column.native_type).unwrap_or(usize::from(*width)))
        }
        _ => CopyCodec::Text,
    }
}

/// Returns the length n of a `bit(n)` type, 1 for plain `bit`, or `None` for other types.
pub(crate) fn bit_width(native_type: &str) -> Option<usize> {
    if type_category(native_type) != TypeCategory::Bit {
        return None;
    }
    match native_type.split_once('(') {
        None => Some(1),
        Some((_, rest)) => rest.trim_end_matches(')').trim().parse().ok(),
    }
}

/// Returns the SELECT expression that reads a column in the requested form.
pub(crate) fn select_expression(
    column: &Column,
    canonical: &CanonicalType,
    form: CellForm,
) -> String {
    let name = ident(&column.name);
    if form == CellForm::Native {
        return name;
    }
    let kind = type_category(&column.native_type);
    let zoned = format!("({name}::timestamptz AT TIME ZONE 'UTC')");
    match (canonical, kind) {
        (CanonicalType::Bool, TypeCategory::Boolean | TypeCategory::Other)
        | (CanonicalType::Int { .. } | CanonicalType::Bit { .. }, TypeCategory::Boolean) => {
            format!("{name}::bool::int4")
        }
        // Casting xml to text would keep the XML declaration, which may name the wrong encoding.
        (CanonicalType::Text { .. }, TypeCategory::Other) if column.native_type == "xml" => name,
        // The cast removes the padding of `char(n)`, and does not change arrays or other types.
        (CanonicalType::Text { .. }, TypeCategory::Other) => format!("{name}::text"),
        (CanonicalType::Bytes { .. }, TypeCategory::Other) => format!("{name}::bytea"),
        (
            CanonicalType::Numeric | CanonicalType::Decimal { .. },
            TypeCategory::Money | TypeCategory::Other,
        ) => {
            format!("{name}::numeric")
        }
        (CanonicalType::Timestamp { .. }, TypeCategory::TimestampTz | TypeCategory::Other)
        | (CanonicalType::DateTime { .. }, TypeCategory::TimestampTz) => zoned,
        // Another engine parses the short form of a real as a double, which can then exceed its
        // largest float.
        (CanonicalType::Float32, TypeCategory::Plain) => format!("{name}::float8"),
        // A converted duration is written in hours, but an application may write days.
        (CanonicalType::Time { .. }, TypeCategory::Plain)
            if column.native_type.starts_with("interval") =>
        {
            format!("({name} + date_part('day', {name}) * interval '-1 day +24 hours')")
        }
        (CanonicalType::Year, TypeCategory::Integer) => format!("lpad({name}::text, 4, '0')"),
        _ => name,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn classifies_type_names_and_aliases() {
        for (spelling, expected) in [
            ("timestamp(3) with time zone", TypeCategory::TimestampTz),
            ("timestamp without time zone", TypeCategory::Timestamp),
            ("character varying(10)", TypeCategory::Text),
            ("character(3)", TypeCategory::Other),
            ("bpchar", TypeCategory::Other),
            ("bit varying(8)", TypeCategory::Other),
            ("bit(8)", TypeCategory::Bit),
            ("integer[]", TypeCategory::Other),
            ("\"Odd\".\"boolean\"", TypeCategory::Other),
            ("\"char\"", TypeCategory::Other),
            ("double precision", TypeCategory::Plain),
        ] {
            assert_eq!(type_category(spelling), expected, "{spelling}");
        }
        assert_eq!(
            (bit_width("bit"), bit_width("bit(12)"), bit_width("d")),
            (Some(1), Some(12), None)
        );
    }

    #[test]
    fn only_times_without_an_offset_get_one() {
        for local in [
            "2026-03-01",
            "2026-03-01 08:00:00.5",
            "294276-12-31 23:59:59",
            "0044-03-15 12:00:00 BC",
        ] {
            assert_eq!(utc_suffix(local.as_bytes()), b"+00", "{local}");
        }
        for other in [
            "2026-03-01 08:00:00+00",
            "2026-03-01T08:00:00-03:30",
            "2026-03-01T08:00:00Z",
            "-infinity",
            "",
        ] {
            assert!(utc_suffix(other.as_bytes()).is_empty(), "{other}");
        }
    }

    #[test]
    fn user_type_with_a_built_in_prefix_is_not_built_in() {
        for name in [
            "money_amount",
            "bit_flags",
            "timestamp_x",
            "text$1",
            "money.amount",
            "bitä",
        ] {
            assert_eq!(type_category(name), TypeCategory::Other, "{name}");
        }
        let codec = |name: &str, canonical: CanonicalType| {
            let column = Column::new("c", name, canonical);
            codec_for(&column, &column.canonical, CellForm::Canonical)
        };
        assert_eq!(
            codec("bit_flags", CanonicalType::Bit { width: 8 }),
            CopyCodec::Bits(8)
        );
        assert_eq!(
            codec("bytea_kind", CanonicalType::Text { max_chars: None }),
            CopyCodec::Text
        );
    }
}
