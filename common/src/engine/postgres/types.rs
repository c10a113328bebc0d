//! The data types of PostgreSQL and their canonical types.

use crate::engine::mapping::documented_type_list::{
    BYTES, TEXT, TypeEntries, chars, decimal, example_enum_values, int, unsigned,
};
use crate::engine::type_name_parser::ParsedTypeName;
use crate::schema::CanonicalType;

/// Returns the canonical type for a PostgreSQL type name, or `None` if it is unknown.
pub(crate) fn to_canonical(parsed: &ParsedTypeName) -> Option<CanonicalType> {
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

/// Lists every PostgreSQL type, with related types adjacent.
pub(crate) fn all_types() -> TypeEntries {
    let mut all = portable_types();
    all.extend(postgres_only_types());
    all
}

/// Lists the types that have an equivalent in other engines.
fn portable_types() -> TypeEntries {
    vec![
        ("boolean", CanonicalType::Bool),
        ("smallint", int(16)),
        ("integer", int(32)),
        ("bigint", int(64)),
        ("oid", unsigned(32)),
        ("numeric(10,2)", decimal(10, 2)),
        ("numeric(30,10)", decimal(30, 10)),
        ("numeric(1000,500)", decimal(1_000, 500)),
        ("numeric(5,-2)", CanonicalType::Numeric),
        ("numeric", CanonicalType::Numeric),
        ("money", CanonicalType::Numeric),
        ("real", CanonicalType::Float32),
        ("double precision", CanonicalType::Float64),
        ("text", TEXT),
        ("character varying(20)", chars(20)),
        ("character(20)", chars(20)),
        ("name", chars(63)),
        ("\"char\"", chars(4)),
        ("bytea", BYTES),
        ("date", CanonicalType::Date),
        (
            "time without time zone",
            CanonicalType::Time { fraction: 6 },
        ),
        (
            "timestamp without time zone",
            CanonicalType::DateTime { fraction: 6 },
        ),
        (
            "timestamp(3) without time zone",
            CanonicalType::DateTime { fraction: 3 },
        ),
        (
            "timestamp with time zone",
            CanonicalType::Timestamp { fraction: 6 },
        ),
        ("uuid", CanonicalType::Uuid),
        ("json", CanonicalType::Json),
        ("jsonb", CanonicalType::Json),
        ("inet", CanonicalType::Inet),
        ("cidr", CanonicalType::Inet),
        ("bit(8)", CanonicalType::Bit { width: 8 }),
        ("bit(64)", CanonicalType::Bit { width: 64 }),
    ]
}

/// Lists the types specific to PostgreSQL, which are transferred in text format.
fn postgres_only_types() -> TypeEntries {
    vec![
        ("time with time zone", TEXT),
        ("interval", TEXT),
        ("macaddr", TEXT),
        ("macaddr8", TEXT),
        ("bit(65)", TEXT),
        ("bit varying(8)", TEXT),
        (
            "an enumeration",
            CanonicalType::Enum {
                values: example_enum_values(),
            },
        ),
        ("a domain over integer", int(32)),
        ("a domain over text", TEXT),
        ("a composite type", TEXT),
        ("integer[]", TEXT),
        ("text[]", TEXT),
        ("int4range", TEXT),
        ("tstzmultirange", TEXT),
        ("xml", TEXT),
        ("tsvector", TEXT),
        ("tsquery", TEXT),
        ("point", TEXT),
        ("line", TEXT),
        ("lseg", TEXT),
        ("box", TEXT),
        ("path", TEXT),
        ("polygon", TEXT),
        ("circle", TEXT),
        ("pg_lsn", TEXT),
        ("regclass", TEXT),
        ("citext", TEXT),
        ("hstore", TEXT),
    ]
}
