//! Chooses how each column is selected and how its values are converted between COPY text and the
//! canonical format.
//!
//! In native form, a value is the COPY text including escapes, and is loaded unchanged. In
//! canonical form, the SELECT list converts what SQL can, and a [`Shape`] describes the remaining
//! client-side conversion.

use common::schema::{CanonicalType, CellForm, Column};

use super::quote::ident;

/// The SET statements that fix every setting that affects the text format of values.
pub const VALUES_PINNED: &str = "SET standard_conforming_strings = on; SET search_path = \
     pg_catalog; SET client_encoding = 'UTF8'; SET TimeZone = 'UTC'; SET DateStyle = 'ISO, YMD'; \
     SET IntervalStyle = 'postgres'; SET extra_float_digits = 3; SET bytea_output = 'hex'; \
     SET xmloption = content; SET lc_monetary = 'C'; SET array_nulls = on; SET row_security = off; \
     SET quote_all_identifiers = off; SET xmlbinary = base64; SET client_min_messages = notice";

/// The category of a column type, derived from its name in DDL.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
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
pub fn kind(native_type: &str) -> Kind {
    let lower = native_type.trim().to_ascii_lowercase();
    let lower = lower.strip_prefix("pg_catalog.").unwrap_or(&lower);
    if lower.ends_with(']') {
        return Kind::Other;
    }
    let word: String = lower
        .chars()
        .take_while(|c| c.is_ascii_alphanumeric())
        .collect();
    let rest = &lower[word.len()..];
    let zone = rest.contains("with time zone");
    match word.as_str() {
        "boolean" | "bool" => Kind::Boolean,
        "smallint" | "integer" | "bigint" | "int" | "int2" | "int4" | "int8" => Kind::Integer,
        "text" | "varchar" => Kind::Text,
        "character" if rest.trim_start().starts_with("varying") => Kind::Text,
        "bytea" => Kind::Bytea,
        "bit" if !rest.trim_start().starts_with("varying") => Kind::Bit,
        "money" => Kind::Money,
        "timestamptz" => Kind::TimestampTz,
        "timestamp" if zone => Kind::TimestampTz,
        "timestamp" => Kind::Timestamp,
        "numeric" | "decimal" | "real" | "double" | "float4" | "float8" | "date" | "time"
        | "interval" | "uuid" | "json" | "jsonb" | "inet" | "cidr" | "oid" => Kind::Plain,
        _ => Kind::Other,
    }
}

/// The client-side conversion between a value and its COPY text.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Shape {
    /// Native form: the COPY text is passed through with its escapes.
    Escaped,
    Text,
    /// Raw bytes, written as `\x…` in COPY text.
    Hex,
    /// An integer, written in COPY text as a bit string of the given width.
    Bits(usize),
}

/// Returns the codec for a column whose values are exchanged in `form` with the given canonical
/// type.
pub fn shape(column: &Column, canonical: &CanonicalType, form: CellForm) -> Shape {
    if form == CellForm::Native {
        return Shape::Escaped;
    }
    match (kind(&column.native_type), canonical) {
        (Kind::Bytea, _) | (Kind::Other, CanonicalType::Bytes { .. }) => Shape::Hex,
        (Kind::Bit | Kind::Other, CanonicalType::Bit { width }) => {
            Shape::Bits(bit_width(&column.native_type).unwrap_or(usize::from(*width)))
        }
        _ => Shape::Text,
    }
}

/// Returns the length n of a `bit(n)` type, 1 for plain `bit`, or `None` for other types.
pub fn bit_width(native_type: &str) -> Option<usize> {
    if kind(native_type) != Kind::Bit {
        return None;
    }
    match native_type.split_once('(') {
        None => Some(1),
        Some((_, rest)) => rest.trim_end_matches(')').trim().parse().ok(),
    }
}

/// Returns the SELECT expression that reads a column in the requested form.
pub fn select(column: &Column, canonical: &CanonicalType, form: CellForm) -> String {
    let name = ident(&column.name);
    if form == CellForm::Native {
        return name;
    }
    let kind = kind(&column.native_type);
    let zoned = format!("({name}::timestamptz AT TIME ZONE 'UTC')");
    match (canonical, kind) {
        (CanonicalType::Bool, Kind::Boolean | Kind::Other)
        | (CanonicalType::Int { .. } | CanonicalType::Bit { .. }, Kind::Boolean) => {
            format!("{name}::bool::int4")
        }
        // Casting xml to text would keep the XML declaration, which may name the wrong encoding.
        (CanonicalType::Text { .. }, Kind::Other) if column.native_type == "xml" => name,
        // The cast removes the padding of `char(n)`, and does not change arrays or other types.
        (CanonicalType::Text { .. }, Kind::Other) => format!("{name}::text"),
        (CanonicalType::Bytes { .. }, Kind::Other) => format!("{name}::bytea"),
        (CanonicalType::Numeric | CanonicalType::Decimal { .. }, Kind::Money | Kind::Other) => {
            format!("{name}::numeric")
        }
        (CanonicalType::Timestamp { .. }, Kind::TimestampTz | Kind::Other)
        | (CanonicalType::DateTime { .. }, Kind::TimestampTz) => zoned,
        // Another engine parses the short form of a real as a double, which can then exceed its
        // largest float.
        (CanonicalType::Float32, Kind::Plain) => format!("{name}::float8"),
        (CanonicalType::Year, Kind::Integer) => format!("lpad({name}::text, 4, '0')"),
        _ => name,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn kinds_are_read_from_every_spelling() {
        for (spelling, expected) in [
            ("timestamp(3) with time zone", Kind::TimestampTz),
            ("timestamp without time zone", Kind::Timestamp),
            ("character varying(10)", Kind::Text),
            ("character(3)", Kind::Other),
            ("bpchar", Kind::Other),
            ("bit varying(8)", Kind::Other),
            ("bit(8)", Kind::Bit),
            ("integer[]", Kind::Other),
            ("\"Odd\".\"boolean\"", Kind::Other),
            ("\"char\"", Kind::Other),
            ("double precision", Kind::Plain),
        ] {
            assert_eq!(kind(spelling), expected, "{spelling}");
        }
        assert_eq!(
            (bit_width("bit"), bit_width("bit(12)"), bit_width("d")),
            (Some(1), Some(12), None)
        );
    }
}
