//! Maps tables from other engines to MySQL and MariaDB. Text columns get a binary NO PAD collation,
//! so that distinct strings stay distinct.

use std::collections::BTreeSet;

use crate::schema::{CanonicalType, Column, TableSchema};

/// Maximum length of an InnoDB index key.
const KEY_BYTES_MAX: u32 = 3_072;
const UTF8MB4_CHAR_BYTES: u32 = 4;
/// The longest VARCHAR that leaves space for other columns in a 65,535-byte row. Longer columns
/// become LONGTEXT.
const VARCHAR_MAX: u32 = 4_096;
/// Maximum length of an ENUM value in MySQL. The next constant limits the number of values.
const ENUM_CHARS_MAX: usize = 255;
const ENUM_VALUES_MAX: usize = 3_000;
/// Maximum precision of a DECIMAL.
const DECIMAL_DIGITS: u16 = 65;
const DECIMAL_SCALE: u16 = 30;

/// Returns an upper bound for the size of a fixed-width column in a key or row.
fn fixed_bytes(canonical: &CanonicalType) -> u32 {
    match canonical {
        CanonicalType::Decimal { .. } | CanonicalType::Numeric => 30,
        CanonicalType::Uuid => 36,
        CanonicalType::Inet => 51,
        _ => 9,
    }
}

/// Returns the maximum length in characters at which the column fits all its primary, unique and
/// foreign keys, or `None` if it belongs to none.
fn key_chars_max(table: &TableSchema, referring: &[&TableSchema], column: &str) -> Option<u32> {
    let mut keys: Vec<Vec<&str>> = vec![table.primary_key.iter().map(String::as_str).collect()];
    for index in table.indexes.iter().filter(|index| index.unique) {
        keys.push(
            index
                .columns
                .iter()
                .map(|column| column.name.as_str())
                .collect(),
        );
    }
    for key in &table.foreign_keys {
        keys.push(key.columns.iter().map(String::as_str).collect());
    }
    // A referenced column must have the same kind of type as the referencing column.
    for key in referring.iter().flat_map(|table| &table.foreign_keys) {
        if key.references_table.eq_ignore_ascii_case(&table.name) {
            keys.push(key.references_columns.iter().map(String::as_str).collect());
        }
    }
    let is = |name: &&str| name.eq_ignore_ascii_case(column);
    keys.iter()
        .filter(|key| key.iter().any(&is))
        .map(|key| {
            let long = |name: &&&str| table.column(name).is_none_or(is_variable_length);
            let long = key.iter().filter(long).count().max(1) as u32;
            let columns = key.iter().filter_map(|name| table.column(name));
            let fixed = columns
                .filter(|column| !is_variable_length(column))
                .map(|column| fixed_bytes(&column.canonical))
                .sum::<u32>();
            KEY_BYTES_MAX.saturating_sub(fixed) / UTF8MB4_CHAR_BYTES / long
        })
        .min()
}

fn is_variable_length(column: &Column) -> bool {
    matches!(
        column.canonical,
        CanonicalType::Text { .. } | CanonicalType::Bytes { .. } | CanonicalType::Json
    )
}

/// Chooses the canonical and MySQL type for a column, or returns `None` if no type fits.
pub fn map_column_type(
    table: &TableSchema,
    referring: &[&TableSchema],
    column: &Column,
) -> Option<(CanonicalType, String)> {
    let key_chars = key_chars_max(table, referring, &column.name);
    let same = column.canonical.clone();
    Some(match column.canonical.clone() {
        CanonicalType::Bool => (same, "TINYINT(1)".into()),
        CanonicalType::Int { bits, unsigned } => integer_type(column, bits, unsigned),
        CanonicalType::Decimal { precision, scale }
            if (1..=DECIMAL_DIGITS).contains(&precision)
                && scale <= DECIMAL_SCALE.min(precision) =>
        {
            (same, format!("DECIMAL({precision},{scale})"))
        }
        CanonicalType::Decimal { .. } | CanonicalType::Numeric => {
            let canonical = CanonicalType::Decimal {
                precision: DECIMAL_DIGITS,
                scale: DECIMAL_SCALE,
            };
            (
                canonical,
                format!("DECIMAL({DECIMAL_DIGITS},{DECIMAL_SCALE})"),
            )
        }
        CanonicalType::Float32 => (same, "FLOAT".into()),
        CanonicalType::Float64 => (same, "DOUBLE".into()),
        CanonicalType::Text { max_chars } => text_type(max_chars, key_chars),
        CanonicalType::Bytes { max_len } => {
            binary_type(max_len, key_chars.map(|n| n * UTF8MB4_CHAR_BYTES))
        }
        CanonicalType::Date => (same, "DATE".into()),
        CanonicalType::Time { fraction } => (same, format!("TIME({fraction})")),
        // TIMESTAMP is avoided because it ends in 2038 and depends on the session time zone.
        CanonicalType::DateTime { fraction } | CanonicalType::Timestamp { fraction } => (
            CanonicalType::DateTime { fraction },
            format!("DATETIME({fraction})"),
        ),
        CanonicalType::Year => (same, "YEAR".into()),
        // MySQL's JSON type reorders keys and rounds numbers, whereas text preserves the document.
        CanonicalType::Json => text_type(None, key_chars),
        CanonicalType::Bit { width } => (same, format!("BIT({width})")),
        // MariaDB's UUID type (since 10.7) is avoided because it rejects some values that it
        // mistakes for its internal byte order.
        CanonicalType::Uuid => (same, "CHAR(36)".into()),
        CanonicalType::Inet => (same, "VARCHAR(49)".into()),
        CanonicalType::Enum { values } => match enum_type(&values) {
            Some(native) => (same, native),
            None => text_type(None, key_chars),
        },
        CanonicalType::Set { .. } => text_type(None, key_chars),
        CanonicalType::Any => return None,
    })
}

fn integer_type(column: &Column, bits: u8, unsigned: bool) -> (CanonicalType, String) {
    let name = match bits {
        ..=8 => "TINYINT",
        9..=16 => "SMALLINT",
        17..=24 => "MEDIUMINT",
        25..=32 => "INT",
        33.. => "BIGINT",
    };
    let native = if unsigned {
        format!("{name} UNSIGNED")
    } else {
        name.to_owned()
    };
    (column.canonical.clone(), native)
}

/// Returns an ENUM type with these values, or `None` if MySQL cannot represent all of them.
fn enum_type(values: &[String]) -> Option<String> {
    let fits = |value: &String| {
        // MySQL strips trailing spaces from ENUM values and does not preserve NUL.
        !value.ends_with(' ') && !value.contains('\0') && value.chars().count() <= ENUM_CHARS_MAX
    };
    let unique: BTreeSet<&String> = values.iter().collect();
    let possible = (1..=ENUM_VALUES_MAX).contains(&values.len())
        && unique.len() == values.len()
        && values.iter().all(fits);
    let quoted = |value: &String| format!("'{}'", value.replace('\\', "\\\\").replace('\'', "''"));
    let list: Vec<String> = values.iter().map(quoted).collect();
    possible.then(|| format!("ENUM({})", list.join(",")))
}

fn text_type(max: Option<u32>, key_chars: Option<u32>) -> (CanonicalType, String) {
    let max = match (max, key_chars) {
        (Some(max), Some(key)) => Some(max.min(key)),
        (Some(max), None) => Some(max).filter(|max| *max <= VARCHAR_MAX),
        (None, key) => key,
    };
    let native = match max {
        Some(max) => format!("VARCHAR({max})"),
        None => "LONGTEXT".into(),
    };
    (CanonicalType::Text { max_chars: max }, native)
}

fn binary_type(max: Option<u32>, key_bytes: Option<u32>) -> (CanonicalType, String) {
    let max = match (max, key_bytes) {
        (Some(max), Some(key)) => Some(max.min(key)),
        (Some(max), None) => Some(max).filter(|max| *max <= VARCHAR_MAX),
        (None, key) => key,
    };
    let native = match max {
        Some(max) => format!("VARBINARY({max})"),
        None => "LONGBLOB".into(),
    };
    (CanonicalType::Bytes { max_len: max }, native)
}
