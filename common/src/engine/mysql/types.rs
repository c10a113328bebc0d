//! The data types of MySQL and MariaDB and their canonical types.

use crate::engine::mapping::documented_type_list::{
    BYTES, TEXT, TypeEntries, binary, chars, decimal, example_enum_values, int, unsigned,
};
use crate::engine::type_name_parser::ParsedTypeName;
use crate::schema::CanonicalType;

/// Returns the canonical type for a MySQL type name, or `None` if it is unknown.
pub(crate) fn to_canonical(parsed: &ParsedTypeName) -> Option<CanonicalType> {
    let unsigned = parsed.tail.contains("unsigned") || parsed.head.ends_with(" unsigned");
    let int = |bits| CanonicalType::Int { bits, unsigned };
    let head = parsed.head.trim_end_matches(" unsigned");
    let sized = |max_chars| CanonicalType::Text { max_chars };
    Some(match head {
        "tinyint" => int(8),
        "bool" | "boolean" => int(8),
        "smallint" => int(16),
        "mediumint" => int(24),
        "int" | "integer" => int(32),
        "bigint" => int(64),
        "decimal" | "numeric" | "dec" | "fixed" => parsed.decimal((10, 0)),
        "float" => CanonicalType::Float32,
        "double" | "double precision" | "real" => CanonicalType::Float64,
        "char" => sized(Some(parsed.number(0).unwrap_or(1))),
        "varchar" => sized(Some(parsed.number(0)?)),
        "tinytext" => sized(Some(63)),
        "text" => sized(Some(16_383)),
        "mediumtext" => sized(Some(4_194_303)),
        "longtext" => sized(None),
        "binary" | "varbinary" => CanonicalType::Bytes {
            max_len: Some(parsed.number(0).unwrap_or(1)),
        },
        "tinyblob" => CanonicalType::Bytes { max_len: Some(255) },
        "blob" => CanonicalType::Bytes {
            max_len: Some(65_535),
        },
        "mediumblob" => CanonicalType::Bytes {
            max_len: Some(16_777_215),
        },
        "longblob" => CanonicalType::Bytes { max_len: None },
        "date" => CanonicalType::Date,
        "time" => CanonicalType::Time {
            fraction: parsed.fraction(0),
        },
        "datetime" => CanonicalType::DateTime {
            fraction: parsed.fraction(0),
        },
        "timestamp" => CanonicalType::Timestamp {
            fraction: parsed.fraction(0),
        },
        "year" => CanonicalType::Year,
        "json" => CanonicalType::Json,
        "uuid" => CanonicalType::Uuid,
        "inet6" => CanonicalType::Inet,
        "bit" => CanonicalType::Bit {
            width: parsed.width()?,
        },
        "enum" if !parsed.texts.is_empty() => CanonicalType::Enum {
            values: parsed.texts.clone(),
        },
        "set" if !parsed.texts.is_empty() => CanonicalType::Set {
            values: parsed.texts.clone(),
        },
        _ => return None,
    })
}

/// Lists every MySQL and MariaDB type, with related types adjacent.
pub(crate) fn all_types() -> TypeEntries {
    vec![
        ("tinyint", int(8)),
        ("tinyint(1)", int(8)),
        ("tinyint unsigned", unsigned(8)),
        ("smallint", int(16)),
        ("smallint unsigned", unsigned(16)),
        ("mediumint", int(24)),
        ("mediumint unsigned", unsigned(24)),
        ("int", int(32)),
        ("int unsigned", unsigned(32)),
        ("int(10) unsigned zerofill", unsigned(32)),
        ("bigint", int(64)),
        ("bigint unsigned", unsigned(64)),
        ("decimal(10,2)", decimal(10, 2)),
        ("decimal(65,30)", decimal(65, 30)),
        ("float", CanonicalType::Float32),
        ("double", CanonicalType::Float64),
        ("bit(1)", CanonicalType::Bit { width: 1 }),
        ("bit(64)", CanonicalType::Bit { width: 64 }),
        ("char(20)", chars(20)),
        ("varchar(20)", chars(20)),
        ("varchar(20000)", chars(20_000)),
        ("tinytext", TEXT),
        ("text", TEXT),
        ("mediumtext", TEXT),
        ("longtext", TEXT),
        ("binary(16)", binary(16)),
        ("varbinary(16)", binary(16)),
        ("tinyblob", BYTES),
        ("blob", BYTES),
        ("mediumblob", BYTES),
        ("longblob", BYTES),
        ("date", CanonicalType::Date),
        ("time", CanonicalType::Time { fraction: 0 }),
        ("time(6)", CanonicalType::Time { fraction: 6 }),
        ("datetime", CanonicalType::DateTime { fraction: 0 }),
        ("datetime(6)", CanonicalType::DateTime { fraction: 6 }),
        ("timestamp", CanonicalType::Timestamp { fraction: 0 }),
        ("timestamp(6)", CanonicalType::Timestamp { fraction: 6 }),
        ("year", CanonicalType::Year),
        ("json", CanonicalType::Json),
        (
            "enum('a','b')",
            CanonicalType::Enum {
                values: example_enum_values(),
            },
        ),
        (
            "set('a','b')",
            CanonicalType::Set {
                values: example_enum_values(),
            },
        ),
        ("geometry", BYTES),
        ("point", BYTES),
        ("uuid", CanonicalType::Uuid),
        ("inet4", CanonicalType::Inet),
        ("inet6", CanonicalType::Inet),
    ]
}
