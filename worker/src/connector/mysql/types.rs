//! Maps MySQL column types to canonical types, and defines the SQL expressions that read and load
//! their values without loss.

use common::schema::{CanonicalType, CellForm, Column, Engine};

use super::quote::{ident, quoted_text};

/// The fields of `information_schema.COLUMNS` that determine the canonical type.
#[derive(Clone, Debug, Default)]
pub struct RawType {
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
pub fn canonical(raw: &RawType) -> Option<CanonicalType> {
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
            values: members(&raw.column_type),
        },
        "set" => CanonicalType::Set {
            values: members(&raw.column_type),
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
pub fn members(column_type: &str) -> Vec<String> {
    let labels = Engine::Mysql.syntax().strings(column_type);
    labels.map(|label| label.value()).collect()
}

/// A category of native column types whose values are read and written in the same way.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    Integer,
    Number,
    Float,
    Bit,
    Text,
    /// `ENUM` and `SET` types.
    Member,
    Json,
    /// Binary strings, including spatial and vector types.
    Binary,
    Moment,
    /// MariaDB's `UUID` and `INET` types, which interpret a binary string as their internal
    /// representation.
    Address,
}

/// Returns the category of a native type as written in DDL.
pub fn kind(native_type: &str) -> Kind {
    let lower = native_type.trim().to_ascii_lowercase();
    let word: String = lower
        .chars()
        .take_while(|c| c.is_ascii_alphanumeric())
        .collect();
    match word.as_str() {
        "tinyint" | "smallint" | "mediumint" | "int" | "integer" | "bigint" | "bool"
        | "boolean" | "serial" => Kind::Integer,
        "float" | "double" | "real" => Kind::Float,
        "bit" => Kind::Bit,
        "json" => Kind::Json,
        "char" | "varchar" | "tinytext" | "text" | "mediumtext" | "longtext" => Kind::Text,
        "enum" | "set" => Kind::Member,
        "binary" | "varbinary" | "tinyblob" | "blob" | "mediumblob" | "longblob" | "vector" => {
            Kind::Binary
        }
        word if is_spatial(word) => Kind::Binary,
        "date" | "time" | "datetime" | "timestamp" | "year" => Kind::Moment,
        "uuid" | "inet4" | "inet6" => Kind::Address,
        _ => Kind::Number,
    }
}

/// Normalizes a type for comparison between servers by removing differences in case and integer
/// display width.
pub fn bare(native_type: &str) -> String {
    let lower = native_type.trim().to_ascii_lowercase();
    let word: String = lower
        .chars()
        .take_while(|c| c.is_ascii_alphabetic())
        .collect();
    // Rows carry label numbers, so the labels must match exactly, including case.
    if kind(&word) == Kind::Member {
        let labels = members(native_type);
        let labels = Vec::from_iter(labels.iter().map(|label| quoted_text(label)));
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
pub fn foreign_charset(column: &Column) -> Option<&str> {
    let text = matches!(kind(&column.native_type), Kind::Text | Kind::Member);
    let charset = column.charset.as_deref().filter(|_| text)?;
    // ascii does not count as UTF-8, because MariaDB stores arbitrary unconverted bytes in such
    // columns.
    let utf8 = matches!(charset, "utf8mb4" | "utf8mb3" | "utf8" | "binary");
    (!utf8).then_some(charset)
}

/// Returns the SQL expression that reads `column` without loss in the given form.
pub fn select(column: &Column, form: CellForm) -> String {
    let name = ident(&column.name);
    let canonical = form == CellForm::Canonical;
    match kind(&column.native_type) {
        // A FLOAT prints only six digits. As a DOUBLE it prints all significant digits and keeps
        // -0.
        Kind::Float => format!("{name} * 1e0"),
        Kind::Bit => format!("CAST({name} AS UNSIGNED)"),
        // Text cannot distinguish an invalid value or an empty set from an empty label, but the
        // number can.
        Kind::Member if !canonical => format!("CAST({name} AS UNSIGNED)"),
        Kind::Text | Kind::Member if canonical => match foreign_charset(column) {
            Some(charset) => as_utf8(&name, charset),
            None => name,
        },
        // The cast removes ZEROFILL padding.
        Kind::Integer if canonical && is_zerofill(column) => format!("CAST({name} AS UNSIGNED)"),
        _ => name,
    }
}

/// Returns an expression that converts a text column to UTF-8. The server silently replaces
/// unconvertible characters with `?`, so a value that does not round-trip is marked with the
/// invalid byte 0xFF for the reader to detect.
fn as_utf8(name: &str, charset: &str) -> String {
    let utf8 = format!("CONVERT({name} USING utf8mb4)");
    format!(
        "IF(CAST(CONVERT({utf8} USING {charset}) AS BINARY) <=> CAST({name} AS BINARY), \
         CAST({utf8} AS BINARY), CONCAT(CAST({name} AS BINARY), X'FF'))"
    )
}

fn is_zerofill(column: &Column) -> bool {
    column.native_type.to_ascii_lowercase().contains("zerofill")
}

/// The conversion that the server applies to input bytes when loading a column.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Store {
    /// The bytes are stored without conversion.
    Direct,
    /// The bytes are wrapped in an SQL expression, given as its prefix and suffix.
    Through(&'static str, &'static str),
}

/// Returns the conversion needed to load values of the given form into `column`.
pub fn store(column: &Column, form: CellForm) -> Store {
    let as_text = Store::Through("CONVERT(", " USING utf8mb4)");
    let as_number = Store::Through("CAST(", " AS UNSIGNED)");
    match kind(&column.native_type) {
        Kind::Json | Kind::Address => as_text,
        Kind::Bit => as_number,
        Kind::Member if form == CellForm::Native => as_number,
        Kind::Text | Kind::Member
            if form == CellForm::Canonical && foreign_charset(column).is_some() =>
        {
            as_text
        }
        _ => Store::Direct,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn two_spellings_of_a_type_are_one() {
        assert_eq!(bare("BIGINT"), bare("bigint(20)"));
        assert_eq!(bare("int(10) unsigned"), bare("int unsigned"));
        assert_ne!(bare("int(10) unsigned"), bare("int(10)"));
        assert_eq!(bare("ENUM('a', 'b')"), bare("enum('a','b')"));
        assert_ne!(bare("set('a, b')"), bare("set('a,b')"));
        assert_ne!(bare("varchar(10)"), bare("varchar(20)"));
        assert_eq!(bare("DECIMAL(10, 2)"), bare("decimal(10,2)"));
    }

    #[test]
    fn members_of_an_enum_are_unquoted() {
        assert_eq!(
            members("enum('a','it''s','b\\\\c',',','')"),
            ["a", "it's", "b\\c", ",", ""]
        );
    }

    #[test]
    fn what_is_not_known_has_no_type() {
        let raw = |data_type: &str, column_type: &str| RawType {
            data_type: data_type.into(),
            column_type: column_type.into(),
            ..RawType::default()
        };
        assert_eq!(canonical(&raw("row", "row")), None);
        assert_eq!(canonical(&raw("uuid", "uuid")), Some(CanonicalType::Uuid));
        assert_eq!(
            canonical(&raw("int", "int(10) unsigned")),
            Some(CanonicalType::Int {
                bits: 32,
                unsigned: true
            })
        );
        assert_eq!(kind("int(10) unsigned"), Kind::Integer);
        assert_eq!(kind("DOUBLE PRECISION"), Kind::Float);
    }
}
