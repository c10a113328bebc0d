//! The declared column types of SQLite and their canonical types.

use crate::engine::mapping::documented_type_list::{
    BYTES, TEXT, TypeEntries, binary, chars, decimal, int, unsigned,
};
use crate::engine::type_name_parser::ParsedTypeName;
use crate::schema::CanonicalType;

/// Returns the canonical type for a declared SQLite type, or `None` if it is unknown.
pub(crate) fn to_canonical(parsed: &ParsedTypeName) -> Option<CanonicalType> {
    let unsigned = parsed.tail.contains("unsigned") || parsed.head.ends_with(" unsigned");
    let int = |bits| CanonicalType::Int { bits, unsigned };
    let fraction = parsed.fraction(6);
    let sized = |max_chars| CanonicalType::Text { max_chars };
    Some(match parsed.head.trim_end_matches(" unsigned") {
        "boolean" | "bool" => CanonicalType::Bool,
        "tinyint" => int(8),
        "smallint" => int(16),
        "mediumint" => int(24),
        "int" => int(32),
        "integer" | "bigint" => int(64),
        "decimal" | "numeric" | "numeric_text" if parsed.numbers.is_empty() => {
            CanonicalType::Numeric
        }
        "uuid_text" => CanonicalType::Uuid,
        "inet_text" => CanonicalType::Inet,
        "decimal" | "numeric" | "decimal_text" if !parsed.numbers.is_empty() => {
            parsed.decimal((10, 0))
        }
        "float4" => CanonicalType::Float32,
        "real" | "double" | "double precision" | "float" => CanonicalType::Float64,
        "char" | "varchar" | "nvarchar" | "nchar" => sized(parsed.number(0)),
        "text" | "clob" | "text collate nocase" => sized(None),
        "blob" => CanonicalType::Bytes { max_len: None },
        "binary" | "varbinary" => CanonicalType::Bytes {
            max_len: parsed.number(0),
        },
        "date" => CanonicalType::Date,
        "datetime" => CanonicalType::DateTime { fraction },
        "timestamp" => CanonicalType::Timestamp { fraction },
        "time" => CanonicalType::Time { fraction },
        "year" => CanonicalType::Year,
        "json" | "json_text" => CanonicalType::Json,
        "bit" | "bit_text" => CanonicalType::Bit {
            width: parsed.width()?,
        },
        _ => return None,
    })
}

/// Lists every recognized SQLite type, with related types adjacent.
pub(crate) fn all_types() -> TypeEntries {
    vec![
        ("INTEGER", int(64)),
        ("INT", int(32)),
        ("TINYINT", int(8)),
        ("SMALLINT", int(16)),
        ("MEDIUMINT", int(24)),
        ("BIGINT", int(64)),
        ("BIGINT UNSIGNED", unsigned(64)),
        ("BOOLEAN", CanonicalType::Bool),
        ("REAL", CanonicalType::Float64),
        ("DOUBLE", CanonicalType::Float64),
        ("FLOAT", CanonicalType::Float64),
        ("FLOAT4", CanonicalType::Float32),
        ("NUMERIC", CanonicalType::Numeric),
        ("NUMERIC_TEXT", CanonicalType::Numeric),
        ("DECIMAL(10,2)", decimal(10, 2)),
        ("DECIMAL_TEXT(30,10)", decimal(30, 10)),
        ("TEXT", TEXT),
        ("CLOB", TEXT),
        ("VARCHAR(20)", chars(20)),
        ("NVARCHAR(20)", chars(20)),
        ("BLOB", BYTES),
        ("VARBINARY(16)", binary(16)),
        ("DATE", CanonicalType::Date),
        ("TIME", CanonicalType::Time { fraction: 6 }),
        ("DATETIME", CanonicalType::DateTime { fraction: 6 }),
        ("TIMESTAMP", CanonicalType::Timestamp { fraction: 6 }),
        ("YEAR", CanonicalType::Year),
        ("JSON", CanonicalType::Json),
        ("UUID_TEXT", CanonicalType::Uuid),
        ("INET_TEXT", CanonicalType::Inet),
        ("BIT(8)", CanonicalType::Bit { width: 8 }),
        ("BIT_TEXT(64)", CanonicalType::Bit { width: 64 }),
        ("ANY, or no declared type", CanonicalType::Any),
    ]
}
