//! Maps tables from other engines to MySQL and MariaDB. Case-sensitive text gets a binary NO PAD
//! collation, so that distinct strings stay distinct.

use std::collections::BTreeSet;

use super::flavor::{is_mariadb, parse_version};
use super::innodb_key_restrictions;
use super::long_unique_keys::{self, KEY_BYTES_MAX};
use crate::engine::mapping::{column_defaults, foreign_key_types, indexes_and_keys};
use crate::engine::{MappingContext, MappingDiagnostics, identifiers};
use crate::schema::{
    CanonicalType, Column, ColumnDefault, Engine, Index, IndexColumn, Omission, TableSchema,
};

const UTF8MB4_CHAR_BYTES: u32 = 4;
/// The longest VARCHAR that leaves space for other columns in a 65,535-byte row. Longer columns
/// become LONGTEXT.
const VARCHAR_MAX: u32 = 4_096;
/// Usable row size. The limit of 65,535 bytes also includes length prefixes and NULL flags.
const ROW_BYTES_MAX: u32 = 60_000;
/// Usable in-page row size. The limit of 8,126 bytes also includes the row header and NULL flags.
pub(crate) const PAGE_BYTES_MAX: u32 = 8_050;
/// In-page size, as MariaDB counts it, of a value that can exceed 255 bytes and so be stored
/// off-page.
pub(crate) const POINTER_BYTES: u32 = 21;
/// Maximum length of an ENUM value in MySQL. The next constant limits the number of values.
const ENUM_CHARS_MAX: usize = 255;
const ENUM_VALUES_MAX: usize = 3_000;
/// Maximum precision of a DECIMAL.
const DECIMAL_DIGITS: u16 = 65;
const DECIMAL_SCALE: u16 = 30;

/// Adapts keys, defaults and collations after the column types have been mapped.
pub(crate) fn finish_tables(
    sources: &[&TableSchema],
    tables: &mut [TableSchema],
    context: &MappingContext<'_>,
    mapping: &mut MappingDiagnostics,
) {
    let (mariadb, version) = (is_mariadb(context.version), parse_version(context.version));
    let collation = if mariadb {
        "utf8mb4_nopad_bin"
    } else if context.version.starts_with("5.") {
        // MySQL 5.7 has no NO PAD collation.
        "utf8mb4_bin"
    } else {
        "utf8mb4_0900_bin"
    };
    let referring = indexes_and_keys::ReferencingTables::new(sources);
    for (source, table) in sources.iter().zip(tables.iter_mut()) {
        map_indexes(source, table, context, mapping);
        indexes_and_keys::set_primary_key_not_null(source, table, context, mapping);
        for column in &mut table.columns {
            // A rowid alias auto-increments on the source even without AUTOINCREMENT.
            column.auto_increment |= context.from.dialect().is_row_number(source, &column.name);
        }
        column_defaults::replace_sequence_default(table, context.from);
        restrict_auto_increment(table, mapping);
        for column in &mut table.columns {
            set_charset(column, collation);
        }
        column_defaults::map_defaults(source, table, context, mapping);
        fit_row(
            source,
            referring.to(source),
            table,
            row_bytes,
            ROW_BYTES_MAX,
        );
        // MySQL counts short and long strings alike toward the page limit, so converting them helps
        // only on MariaDB.
        if mariadb {
            fit_row(
                source,
                referring.to(source),
                table,
                page_bytes,
                PAGE_BYTES_MAX,
            );
        }
        long_unique_keys::add_lookup_indexes(table);
        long_unique_keys::hash_long_keys(table, mariadb, version, mapping);
        prefix_long_columns(table);
    }
    let has_collation = |column: &Column| column.collation.as_deref() == Some(collation);
    let mut columns = tables.iter().flat_map(|table| &table.columns);
    if columns.any(has_collation) {
        mapping.notes.push(format!(
            "case-sensitive text columns get the collation {collation}, so =, LIKE and unique keys \
             stay case-sensitive. If the application relies on MySQL's case-insensitive default, \
             add a cast with COLLATE or create the target tables yourself"
        ));
        if collation == "utf8mb4_bin" {
            let note = "MySQL 5.7 ignores trailing spaces in comparisons, so keys that differ only in those collide";
            mapping.notes.push(note.to_owned());
        }
    }
    foreign_key_types::align_foreign_key_types(tables, true);
    indexes_and_keys::map_foreign_keys(tables, Engine::Mysql, mapping);
    innodb_key_restrictions::adapt_foreign_keys(tables, mariadb, mapping);
    name_foreign_keys(tables);
}

/// Sets the character set and collation of a text, ENUM or SET column.
fn set_charset(column: &mut Column, collation: &str) {
    let native = column.native_type.to_ascii_lowercase();
    let word = native.split('(').next().unwrap_or_default().trim();
    let texts = [
        "char",
        "varchar",
        "tinytext",
        "text",
        "mediumtext",
        "longtext",
        "enum",
        "set",
    ];
    if !texts.contains(&word) {
        return;
    }
    let (charset, collation) = match &column.canonical {
        CanonicalType::Uuid | CanonicalType::Inet => ("ascii", "ascii_bin"),
        _ => ("utf8mb4", collation),
    };
    let own = column.collation.get_or_insert_with(|| collation.to_owned());
    // A cast may specify a collation, which also determines the character set.
    let of_collation = own.split('_').next().unwrap_or_default();
    column.charset = Some(match of_collation {
        "" | "binary" => charset.to_owned(),
        named => named.to_owned(),
    });
}

/// Keeps AUTO_INCREMENT on at most one column, which must be an integer and the first column of an
/// index.
fn restrict_auto_increment(table: &mut TableSchema, mapping: &mut MappingDiagnostics) {
    let mut first: BTreeSet<String> = table.primary_key.first().cloned().into_iter().collect();
    let parts = table
        .indexes
        .iter()
        .filter_map(|index| index.columns.first());
    first.extend(parts.map(|part| part.name.clone()));
    let mut counts = 0;
    for column in table
        .columns
        .iter_mut()
        .filter(|column| column.auto_increment)
    {
        let int = matches!(column.canonical, CanonicalType::Int { .. });
        if int && first.contains(&column.name) && counts == 0 {
            counts += 1;
            if matches!(column.default, Some(ColumnDefault::Expression(_))) {
                column.default = None;
            }
            continue;
        }
        column.auto_increment = false;
        let note = format!(
            "{}.{} is not AUTO_INCREMENT on the target: MySQL allows only one such column, \
             which must be an integer and the first column of an index",
            table.name, column.name
        );
        mapping.omit(Omission::column_clause(
            "auto-increment",
            &table.name,
            &column.name,
            "GENERATED BY DEFAULT AS IDENTITY",
            note,
        ));
    }
}

/// Renames duplicate foreign keys. MySQL requires their names to be unique per database, other
/// engines only per table.
fn name_foreign_keys(tables: &mut [TableSchema]) {
    let mut seen = BTreeSet::new();
    for table in tables {
        let name = table.name.clone();
        for (index, key) in table.foreign_keys.iter_mut().enumerate() {
            let lower = key.name.to_lowercase();
            if !lower.is_empty() && !seen.insert((table.schema.clone(), lower)) {
                let short: String = name.chars().take(50).collect();
                for number in index + 1.. {
                    key.name = format!("{short}_fk{number}");
                    if seen.insert((table.schema.clone(), key.name.to_lowercase())) {
                        break;
                    }
                }
            }
        }
    }
}

/// Returns an upper bound for the size of a fixed-width column in a key or row.
fn fixed_bytes(canonical: &CanonicalType) -> u32 {
    match canonical {
        CanonicalType::Decimal { .. } | CanonicalType::Numeric => 30,
        CanonicalType::Uuid => 36,
        CanonicalType::Inet => 51,
        _ => 9,
    }
}

/// Returns the maximum length in characters that the column's keys allow, or `None` if they set no
/// limit. A unique key sets none for a column that holds more, if the key can be hashed.
fn key_chars_max(table: &TableSchema, referring: &[&TableSchema], column: &str) -> Option<u32> {
    let unique = || table.indexes.iter().filter(|index| index.unique);
    let max = chars_in_keys(table, referring, unique(), column)?;
    let declared = match table.column(column).map(|column| &column.canonical) {
        Some(CanonicalType::Text { max_chars }) => *max_chars,
        Some(CanonicalType::Bytes { max_len }) => {
            max_len.map(|bytes| bytes.div_ceil(UTF8MB4_CHAR_BYTES))
        }
        _ => None,
    };
    match declared {
        Some(chars) if chars <= max => Some(max),
        Some(_) => chars_in_keys(table, referring, std::iter::empty(), column),
        None => {
            let unhashed = unique().filter(|index| needs_whole_values(table, index));
            chars_in_keys(table, referring, unhashed, column)
        }
    }
}

/// Returns whether a unique key stands in for the primary key, or has an AUTO_INCREMENT column, which
/// MariaDB does not hash.
fn needs_whole_values(table: &TableSchema, index: &Index) -> bool {
    let mut columns = index
        .columns
        .iter()
        .filter_map(|part| table.column(&part.name));
    table.primary_key.is_empty()
        || columns
            .any(|column| column.auto_increment || table.primary_key == [column.name.as_str()])
}

/// Returns the maximum length in characters at which the column fits the primary key, the foreign
/// keys and `indexes`, or `None` if it belongs to none of them.
fn chars_in_keys<'a>(
    table: &'a TableSchema,
    referring: &[&'a TableSchema],
    indexes: impl Iterator<Item = &'a Index>,
    column: &str,
) -> Option<u32> {
    let mut keys: Vec<Vec<&str>> = vec![table.primary_key.iter().map(String::as_str).collect()];
    for index in indexes {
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
pub(crate) fn map_column_type(
    table: &TableSchema,
    referring: &[&TableSchema],
    column: &Column,
) -> Option<(CanonicalType, String)> {
    column_type(column, key_chars_max(table, referring, &column.name))
}

/// Like [`map_column_type`], but shortens a column to fit every unique key, as Sterna 0.2 did.
pub(crate) fn earlier_column_type(
    table: &TableSchema,
    referring: &[&TableSchema],
    column: &Column,
) -> Option<(CanonicalType, String)> {
    let unique = table.indexes.iter().filter(|index| index.unique);
    column_type(
        column,
        chars_in_keys(table, referring, unique, &column.name),
    )
}

fn column_type(column: &Column, key_chars: Option<u32>) -> Option<(CanonicalType, String)> {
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

/// Returns a column's maximum contribution to the row size. TEXT and BLOB values are stored
/// separately and count as zero.
fn row_bytes(column: &Column) -> u32 {
    match column.canonical {
        CanonicalType::Text { max_chars } => max_chars.unwrap_or(0) * UTF8MB4_CHAR_BYTES,
        CanonicalType::Bytes { max_len } => max_len.unwrap_or(0),
        ref other => fixed_bytes(other),
    }
}

/// Returns a column's maximum contribution to the in-page row size.
pub(super) fn page_bytes(column: &Column) -> u32 {
    match (&column.canonical, row_bytes(column)) {
        (CanonicalType::Bool, _) => 1,
        (CanonicalType::Int { bits, .. }, _) => u32::from(*bits) / 8,
        (CanonicalType::Decimal { precision, .. }, _) => u32::from(*precision) / 2 + 1,
        (_, bytes @ 1..=255) => bytes + u32::from(is_variable_length(column)),
        _ => POINTER_BYTES,
    }
}

/// Converts the longest non-key columns to LONGTEXT or LONGBLOB until the row fits in `bytes_max` bytes.
fn fit_row(
    source: &TableSchema,
    referring: &[&TableSchema],
    table: &mut TableSchema,
    length: fn(&Column) -> u32,
    bytes_max: u32,
) {
    while table.columns.iter().map(length).sum::<u32>() > bytes_max {
        let free = table
            .columns
            .iter_mut()
            .filter(|column| is_variable_length(column) && length(column) > POINTER_BYTES)
            .filter(|column| key_chars_max(source, referring, &column.name).is_none())
            .max_by_key(|column| length(column));
        let Some(column) = free else {
            return;
        };
        let (canonical, native) = match column.canonical {
            CanonicalType::Bytes { .. } => binary_type(None, None),
            _ => text_type(None, None),
        };
        column.canonical = canonical;
        column.native_type = native;
    }
}

fn map_indexes(
    source: &TableSchema,
    table: &mut TableSchema,
    context: &MappingContext<'_>,
    mapping: &mut MappingDiagnostics,
) {
    indexes_and_keys::drop_special_indexes(source, table, context, mapping);
    innodb_key_restrictions::limit_index_columns(table, is_mariadb(context.version), mapping);
    let mut seen = BTreeSet::from(innodb_key_restrictions::RESERVED_INDEX_NAMES.map(str::to_owned));
    for (position, index) in table.indexes.iter_mut().enumerate() {
        if index.name.is_empty() || index.name.starts_with("sqlite_autoindex_") {
            index.name = format!("unique_{}", position + 1);
        }
        identifiers::shorten_identifier(
            &mut index.name,
            Engine::Mysql,
            "index",
            &source.name,
            mapping,
        );
        if !seen.insert(index.name.to_lowercase()) {
            index.name = format!("index_{}", position + 1);
            seen.insert(index.name.clone());
        }
    }
}

/// Converts non-unique indexes that exceed the key length limit to prefix indexes.
fn prefix_long_columns(table: &mut TableSchema) {
    let columns = table.columns.clone();
    for index in &mut table.indexes {
        let lengths: Vec<Option<u32>> = index
            .columns
            .iter()
            .map(|part| key_bytes(&columns, part))
            .collect();
        let total: u32 = lengths
            .iter()
            .map(|bytes| bytes.unwrap_or(KEY_BYTES_MAX))
            .sum();
        if index.unique || (total <= KEY_BYTES_MAX && lengths.iter().all(Option::is_some)) {
            continue;
        }
        assign_prefix_lengths(index, &columns);
    }
}

/// Returns the size of a full column in an index key, or `None` if it is unbounded.
fn key_bytes(columns: &[Column], part: &IndexColumn) -> Option<u32> {
    let column = columns.iter().find(|column| column.name == part.name)?;
    match &column.canonical {
        CanonicalType::Text { max_chars } => Some((*max_chars)? * UTF8MB4_CHAR_BYTES),
        CanonicalType::Bytes { max_len } => *max_len,
        other => Some(fixed_bytes(other)),
    }
}

fn assign_prefix_lengths(index: &mut Index, columns: &[Column]) {
    let long = |part: &&IndexColumn| {
        let column = columns.iter().find(|column| column.name == part.name);
        column.is_some_and(is_variable_length)
    };
    let count = index.columns.iter().filter(long).count().max(1) as u32;
    let fixed = index
        .columns
        .iter()
        .filter(|part| !long(part))
        .filter_map(|part| key_bytes(columns, part))
        .sum::<u32>();
    let share = KEY_BYTES_MAX.saturating_sub(fixed) / count;
    for part in &mut index.columns {
        let Some(column) = columns.iter().find(|column| column.name == part.name) else {
            continue;
        };
        part.prefix = match &column.canonical {
            CanonicalType::Text { max_chars } => Some(share / UTF8MB4_CHAR_BYTES)
                .filter(|chars| max_chars.is_none_or(|max| max > *chars)),
            CanonicalType::Bytes { max_len } => {
                Some(share).filter(|bytes| max_len.is_none_or(|max| max > *bytes))
            }
            _ => None,
        };
    }
}
