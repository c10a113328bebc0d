//! Maps MySQL column types to canonical types, and defines the SQL expressions that read and load
//! their values without loss.

use common::schema::{CanonicalType, CellForm, Column, Engine, TableSchema};

use super::charset_conversion::find_aliases;
use crate::connection::quote::{quote_ident, quote_string};

/// The fields of `information_schema.COLUMNS` that determine the canonical type.
#[derive(Clone, Debug, Default)]
pub(crate) struct CatalogColumnType {
    /// The base type name, such as `int` or `varchar`.
    pub data_type: String,
    /// The full type, such as `int(10) unsigned` or `enum('a','b')`.
    pub column_type: String,
    pub precision: Option<u64>,
    pub scale: Option<u64>,
    pub fraction: Option<u64>,
    pub characters: Option<u64>,
}

/// Returns the canonical type, or `None` for an unknown type.
pub(crate) fn canonical_type(raw: &CatalogColumnType) -> Option<CanonicalType> {
    let unsigned = raw.column_type.contains("unsigned") || raw.column_type.contains("zerofill");
    let int = |bits| CanonicalType::Int { bits, unsigned };
    let fraction = raw.fraction.unwrap_or(0) as u8;
    let length = raw.characters.and_then(|n| u32::try_from(n).ok());
    Some(match raw.data_type.as_str() {
        "tinyint" => int(8),
        "smallint" => int(16),
        "mediumint" => int(24),
        "int" => int(32),
        "bigint" => int(64),
        "decimal" => CanonicalType::Decimal {
            precision: raw.precision? as u16,
            scale: raw.scale? as u16,
        },
        "float" => CanonicalType::Float32,
        "double" => CanonicalType::Float64,
        "char" | "varchar" => CanonicalType::Text { max_chars: length },
        "tinytext" | "text" | "mediumtext" | "longtext" => CanonicalType::Text { max_chars: None },
        "binary" | "varbinary" => CanonicalType::Bytes { max_len: length },
        "tinyblob" | "blob" | "mediumblob" | "longblob" | "vector" => {
            CanonicalType::Bytes { max_len: None }
        }
        word if is_spatial(word) => CanonicalType::Bytes { max_len: None },
        "date" => CanonicalType::Date,
        "time" => CanonicalType::Time { fraction },
        "datetime" => CanonicalType::DateTime { fraction },
        "timestamp" => CanonicalType::Timestamp { fraction },
        "year" => CanonicalType::Year,
        "json" => CanonicalType::Json,
        "uuid" => CanonicalType::Uuid,
        "inet4" | "inet6" => CanonicalType::Inet,
        "enum" => CanonicalType::Enum {
            values: parse_enum_labels(&raw.column_type),
        },
        "set" => CanonicalType::Set {
            values: parse_enum_labels(&raw.column_type),
        },
        "bit" => CanonicalType::Bit {
            width: raw.precision? as u8,
        },
        _ => return None,
    })
}

fn is_spatial(word: &str) -> bool {
    matches!(
        word,
        "geometry"
            | "point"
            | "linestring"
            | "polygon"
            | "multipoint"
            | "multilinestring"
            | "multipolygon"
            | "geometrycollection"
            | "geomcollection"
    )
}

/// Returns the unescaped labels of an `ENUM` or `SET` type such as `enum('a','it''s')`.
pub(crate) fn parse_enum_labels(column_type: &str) -> Vec<String> {
    let labels = Engine::Mysql.syntax().strings(column_type);
    labels.map(|label| label.value()).collect()
}

/// A category of native column types whose values are read and written in the same way.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum TypeClass {
    Integer,
    Number,
    Float,
    Bit,
    Text,
    /// `ENUM` and `SET` types.
    EnumOrSet,
    Json,
    /// Binary strings, including spatial and vector types.
    Binary,
    Temporal,
    /// MariaDB's `UUID` and `INET` types, which interpret a binary string as their internal
    /// representation.
    UuidOrInet,
}

/// Returns the category of a native type as written in DDL.
pub(crate) fn type_class(native_type: &str) -> TypeClass {
    let lower = native_type.trim().to_ascii_lowercase();
    let word: String = lower
        .chars()
        .take_while(|c| c.is_ascii_alphanumeric())
        .collect();
    match word.as_str() {
        "tinyint" | "smallint" | "mediumint" | "int" | "integer" | "bigint" | "bool"
        | "boolean" | "serial" => TypeClass::Integer,
        "float" | "double" | "real" => TypeClass::Float,
        "bit" => TypeClass::Bit,
        "json" => TypeClass::Json,
        "char" | "varchar" | "tinytext" | "text" | "mediumtext" | "longtext" => TypeClass::Text,
        "enum" | "set" => TypeClass::EnumOrSet,
        "binary" | "varbinary" | "tinyblob" | "blob" | "mediumblob" | "longblob" | "vector" => {
            TypeClass::Binary
        }
        word if is_spatial(word) => TypeClass::Binary,
        "date" | "time" | "datetime" | "timestamp" | "year" => TypeClass::Temporal,
        "uuid" | "inet4" | "inet6" => TypeClass::UuidOrInet,
        _ => TypeClass::Number,
    }
}

/// Normalizes a type for comparison between servers by removing differences in case and integer
/// display width.
pub(crate) fn normalize_type(native_type: &str) -> String {
    let lower = native_type.trim().to_ascii_lowercase();
    let word: String = lower
        .chars()
        .take_while(|c| c.is_ascii_alphabetic())
        .collect();
    // Rows carry label numbers, so the labels must match exactly, including case.
    if type_class(&word) == TypeClass::EnumOrSet {
        let labels = parse_enum_labels(native_type);
        let labels = Vec::from_iter(labels.iter().map(|label| quote_string(label)));
        return format!("{word}({})", labels.join(","));
    }
    let numeric = matches!(
        word.as_str(),
        "tinyint" | "smallint" | "mediumint" | "int" | "integer" | "bigint" | "year"
    );
    if !numeric {
        return lower.replace(", ", ",");
    }
    let rest = &lower[word.len()..];
    let rest = match rest.strip_prefix('(').and_then(|rest| rest.split_once(')')) {
        Some((_, rest)) => rest,
        None => rest,
    };
    let word = if word == "integer" { "int" } else { &word };
    format!("{word}{rest}")
}

/// Returns the character set of a text column if its values need conversion to UTF-8.
pub(crate) fn non_utf8_charset(column: &Column) -> Option<&str> {
    let text = matches!(
        type_class(&column.native_type),
        TypeClass::Text | TypeClass::EnumOrSet
    );
    let charset = column.charset.as_deref().filter(|_| text)?;
    // ascii does not count as UTF-8, because MariaDB stores arbitrary unconverted bytes in such
    // columns.
    let utf8 = matches!(charset, "utf8mb4" | "utf8mb3" | "utf8" | "binary");
    (!utf8).then_some(charset)
}

/// Returns the SQL expression that reads `column` without loss in the given form.
pub(crate) fn select_expression(column: &Column, form: CellForm) -> String {
    let name = quote_ident(&column.name);
    let canonical = form == CellForm::Canonical;
    match type_class(&column.native_type) {
        // A FLOAT prints only six digits. As a DOUBLE it prints all significant digits and keeps
        // -0.
        TypeClass::Float => format!("{name} * 1e0"),
        TypeClass::Bit => format!("CAST({name} AS UNSIGNED)"),
        // Text cannot distinguish an invalid value or an empty set from an empty label, but the
        // number can.
        TypeClass::EnumOrSet if !canonical => format!("CAST({name} AS UNSIGNED)"),
        TypeClass::Text | TypeClass::EnumOrSet if canonical => match non_utf8_charset(column) {
            Some(charset) => as_utf8(&name, charset, false),
            None => name,
        },
        // The cast removes ZEROFILL padding.
        TypeClass::Integer if canonical && is_zerofill(column) => {
            format!("CAST({name} AS UNSIGNED)")
        }
        _ => name,
    }
}

/// Returns whether the values of a column of `table` may contain a second code of a character. Those
/// of a unique key may not: two keys could become equal, and an idempotent replay would then replace
/// one row with the other.
pub(crate) fn accepts_aliases(table: &TableSchema, column: &Column) -> bool {
    let unique = table.indexes.iter().filter(|index| index.unique);
    let mut keys = unique.flat_map(|index| &index.columns);
    non_utf8_charset(column).and_then(find_aliases).is_some()
        && type_class(&column.native_type) == TypeClass::Text
        && table.column(&column.name).is_some()
        && !table.primary_key.contains(&column.name)
        && !keys.any(|key| key.name == column.name)
}

/// Like [`select_expression`], but converts the aliases that a column of `table` accepts.
pub(crate) fn row_expression(table: &TableSchema, column: &Column, form: CellForm) -> String {
    match non_utf8_charset(column) {
        Some(charset) if form == CellForm::Canonical && accepts_aliases(table, column) => {
            as_utf8(&quote_ident(&column.name), charset, true)
        }
        _ => select_expression(column, form),
    }
}

/// Returns an expression that converts a text column to UTF-8. The server silently replaces an
/// unconvertible character with `?`, or omits it, so such a value is marked with the invalid byte
/// 0xFF for the reader to detect. So is a value with an alias, unless `has_aliases` is set.
fn as_utf8(name: &str, charset: &str, has_aliases: bool) -> String {
    // Unlike CAST, CONVERT does not return NULL for a result above `max_allowed_packet`.
    let utf8 = format!("CONVERT({name} USING utf8mb4)");
    let bytes = format!("CONVERT({name} USING binary)");
    let converted = format!("CONVERT({utf8} USING binary)");
    let mut is_valid = format!("CONVERT(CONVERT({utf8} USING {charset}) USING binary) <=> {bytes}");
    if has_aliases {
        // In these character sets, the byte of `?` is never part of another character.
        let marks = |text: &str| format!("LENGTH({text}) - LENGTH(REPLACE({text}, X'3F', X''))");
        is_valid = format!(
            "{is_valid} OR (CHAR_LENGTH({utf8}) = CHAR_LENGTH({name}) AND {} = {})",
            marks(&converted),
            marks(&bytes)
        );
    }
    format!("IF({is_valid}, {converted}, CONCAT(LEFT({bytes}, 255), X'FF'))")
}

fn is_zerofill(column: &Column) -> bool {
    column.native_type.to_ascii_lowercase().contains("zerofill")
}

/// The conversion that the server applies to input bytes when loading a column.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum LoadConversion {
    /// The bytes are stored without conversion.
    Direct,
    /// The bytes are wrapped in an SQL expression, given as its prefix and suffix.
    Wrapped(&'static str, &'static str),
}

/// Returns the conversion needed to load values of the given form into `column`.
pub(crate) fn load_conversion(column: &Column, form: CellForm) -> LoadConversion {
    let as_text = LoadConversion::Wrapped("CONVERT(", " USING utf8mb4)");
    let as_number = LoadConversion::Wrapped("CAST(", " AS UNSIGNED)");
    match type_class(&column.native_type) {
        TypeClass::Json | TypeClass::UuidOrInet => as_text,
        TypeClass::Bit => as_number,
        TypeClass::EnumOrSet if form == CellForm::Native => as_number,
        TypeClass::Text | TypeClass::EnumOrSet
            if form == CellForm::Canonical && non_utf8_charset(column).is_some() =>
        {
            as_text
        }
        _ => LoadConversion::Direct,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn normalizes_equivalent_type_names() {
        assert_eq!(normalize_type("BIGINT"), normalize_type("bigint(20)"));
        assert_eq!(
            normalize_type("int(10) unsigned"),
            normalize_type("int unsigned")
        );
        assert_ne!(
            normalize_type("int(10) unsigned"),
            normalize_type("int(10)")
        );
        assert_eq!(
            normalize_type("ENUM('a', 'b')"),
            normalize_type("enum('a','b')")
        );
        assert_ne!(normalize_type("set('a, b')"), normalize_type("set('a,b')"));
        assert_ne!(normalize_type("varchar(10)"), normalize_type("varchar(20)"));
        assert_eq!(
            normalize_type("DECIMAL(10, 2)"),
            normalize_type("decimal(10,2)")
        );
    }

    #[test]
    fn members_of_an_enum_are_unquoted() {
        assert_eq!(
            parse_enum_labels("enum('a','it''s','b\\\\c',',','')"),
            ["a", "it's", "b\\c", ",", ""]
        );
    }

    #[test]
    fn unknown_types_have_no_canonical_type() {
        let raw = |data_type: &str, column_type: &str| CatalogColumnType {
            data_type: data_type.into(),
            column_type: column_type.into(),
            ..CatalogColumnType::default()
        };
        assert_eq!(canonical_type(&raw("row", "row")), None);
        assert_eq!(
            canonical_type(&raw("uuid", "uuid")),
            Some(CanonicalType::Uuid)
        );
        assert_eq!(
            canonical_type(&raw("int", "int(10) unsigned")),
            Some(CanonicalType::Int {
                bits: 32,
                unsigned: true
            })
        );
        assert_eq!(type_class("int(10) unsigned"), TypeClass::Integer);
        assert_eq!(type_class("DOUBLE PRECISION"), TypeClass::Float);
    }
}
