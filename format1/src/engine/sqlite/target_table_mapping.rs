//! Maps tables from other engines to SQLite. A column keeps its type name, so that a migration back
//! can recover the type, unless SQLite's affinity for that name would change values. In that case
//! it gets TEXT affinity.

use crate::schema::{CanonicalType, Column, TableSchema};

/// Significant digits a double holds without loss.
const DOUBLE_DIGITS: u16 = 15;
/// A decimal that is wider than a double and has a larger scale than this is stored as text, since
/// even small values may use all its digits.
const SCALE_MAX: u16 = 8;
/// The longest VARCHAR that MySQL allows with utf8mb4. Longer columns are declared as TEXT.
const VARCHAR_MAX: u32 = 16_383;

/// Returns the column that becomes `INTEGER PRIMARY KEY`, the alias of the rowid.
fn rowid_key(table: &TableSchema) -> Option<&Column> {
    let [key] = table.primary_key.as_slice() else {
        return None;
    };
    // An unsigned 64-bit value can exceed the largest rowid.
    let integer = |column: &&Column| matches!(column.canonical, CanonicalType::Int { .. });
    table.column(key).filter(integer)
}

/// Chooses the canonical and SQLite type for a column, or returns `None` if no type fits.
pub fn map_column_type(table: &TableSchema, column: &Column) -> Option<(CanonicalType, String)> {
    let is_rowid = rowid_key(table).is_some_and(|key| key.name == column.name);
    let canonical = match &column.canonical {
        CanonicalType::Int { bits: 64, .. } if is_rowid => CanonicalType::Int {
            bits: 64,
            unsigned: false,
        },
        other => other.clone(),
    };
    Some((canonical, declared_type(column, is_rowid)?))
}

fn declared_type(column: &Column, rowid_key: bool) -> Option<String> {
    let with_fraction = |name: &str, fraction: u8| match fraction {
        0 => name.to_owned(),
        fraction => format!("{name}({fraction})"),
    };
    Some(match &column.canonical {
        CanonicalType::Bool => "BOOLEAN".into(),
        CanonicalType::Int { .. } if rowid_key => "INTEGER".into(),
        // SQLite integers end at 2^63. Declared as a decimal, every value stays in range when read
        // for another engine.
        CanonicalType::Int {
            bits: 64,
            unsigned: true,
        } => "DECIMAL(20,0)".into(),
        CanonicalType::Int { bits, unsigned } => {
            let name = match bits {
                0..=8 => "TINYINT",
                9..=16 => "SMALLINT",
                17..=24 => "MEDIUMINT",
                25..=32 => "INT",
                _ => "BIGINT",
            };
            if *unsigned {
                format!("{name} UNSIGNED")
            } else {
                name.into()
            }
        }
        // A value with more digits than a double is stored as a BLOB, which sorts after all
        // numbers.
        CanonicalType::Decimal { precision, scale }
            if *precision <= DOUBLE_DIGITS || *scale <= SCALE_MAX =>
        {
            format!("DECIMAL({precision},{scale})")
        }
        CanonicalType::Decimal { precision, scale } => format!("DECIMAL_TEXT({precision},{scale})"),
        // FLOAT is avoided because in SQLite it denotes a double.
        CanonicalType::Float32 => "FLOAT4".into(),
        CanonicalType::Float64 => "DOUBLE".into(),
        CanonicalType::Text { max_chars } => match max_chars {
            Some(max) if *max <= VARCHAR_MAX => format!("VARCHAR({max})"),
            _ => "TEXT".into(),
        },
        CanonicalType::Bytes { max_len } => match max_len {
            Some(max) if *max <= VARCHAR_MAX => format!("VARBINARY({max})"),
            _ => "BLOB".into(),
        },
        CanonicalType::Date => "DATE".into(),
        CanonicalType::Time { fraction } => with_fraction("TIME", *fraction),
        CanonicalType::DateTime { fraction } => with_fraction("DATETIME", *fraction),
        CanonicalType::Timestamp { fraction } => with_fraction("TIMESTAMP", *fraction),
        CanonicalType::Year => "YEAR".into(),
        CanonicalType::Json => "JSON_TEXT".into(),
        CanonicalType::Numeric => "NUMERIC_TEXT".into(),
        CanonicalType::Uuid => "UUID_TEXT".into(),
        CanonicalType::Inet => "INET_TEXT".into(),
        CanonicalType::Enum { .. } | CanonicalType::Set { .. } => "TEXT".into(),
        CanonicalType::Bit { width } if *width < 64 => format!("BIT({width})"),
        CanonicalType::Bit { width } => format!("BIT_TEXT({width})"),
        CanonicalType::Any => return None,
    })
}
