//! The data types of PostgreSQL and their canonical types.

use crate::engine::type_name_parser::ParsedTypeName;
use crate::schema::CanonicalType;

/// Returns the canonical type for a PostgreSQL type name, or `None` if it is unknown.
pub fn to_canonical(parsed: &ParsedTypeName) -> Option<CanonicalType> {
    let int = |bits| CanonicalType::Int {
        bits,
        unsigned: false,
    };
    let zoned = parsed.tail == "with time zone";
    Some(match parsed.head.as_str() {
        "boolean" | "bool" => CanonicalType::Bool,
        "smallint" | "int2" => int(16),
        "integer" | "int" | "int4" => int(32),
        "bigint" | "int8" => int(64),
        "oid" => CanonicalType::Int {
            bits: 32,
            unsigned: true,
        },
        "numeric" | "decimal" if parsed.numbers.is_empty() => CanonicalType::Numeric,
        "numeric" | "decimal" => parsed.decimal((10, 0)),
        "real" | "float4" => CanonicalType::Float32,
        "double precision" | "float8" | "float" => CanonicalType::Float64,
        "text" | "citext" => CanonicalType::Text { max_chars: None },
        name if name.ends_with(".citext") => CanonicalType::Text { max_chars: None },
        "varchar" | "character varying" => CanonicalType::Text {
            max_chars: parsed.number(0),
        },
        "char" | "character" => CanonicalType::Text {
            max_chars: Some(parsed.number(0).unwrap_or(1)),
        },
        "bytea" => CanonicalType::Bytes { max_len: None },
        "date" => CanonicalType::Date,
        "time" | "interval" if !zoned => CanonicalType::Time {
            fraction: parsed.fraction(6),
        },
        "time without time zone" => CanonicalType::Time { fraction: 6 },
        "timestamp with time zone" | "timestamptz" => CanonicalType::Timestamp {
            fraction: parsed.fraction(6),
        },
        "timestamp" if zoned => CanonicalType::Timestamp {
            fraction: parsed.fraction(6),
        },
        "timestamp" | "timestamp without time zone" => CanonicalType::DateTime {
            fraction: parsed.fraction(6),
        },
        "json" | "jsonb" => CanonicalType::Json,
        "uuid" => CanonicalType::Uuid,
        "inet" => CanonicalType::Inet,
        "bit" => CanonicalType::Bit {
            width: parsed.width()?,
        },
        _ => return None,
    })
}
