//! Parses table map events, which describe a table's columns ahead of its rows events.
//!
//! The driver's parser is not used because it scans all preceding columns to find each column's
//! metadata and does not support MariaDB-specific types.

use common::schema::{CanonicalType, Column};

/// The column types, metadata and nullability from a table map event.
pub(crate) struct TableMap<'a> {
    pub types: &'a [u8],
    pub meta: &'a [u8],
    nulls: &'a [u8],
    /// The optional metadata that `binlog_row_metadata` adds, as type-length-value fields.
    optional_metadata: &'a [u8],
}

/// Type code of the optional metadata field that lists column names.
const COLUMN_NAMES: u8 = 4;
const SET_VALUES: u8 = 5;
const ENUM_VALUES: u8 = 6;

impl<'a> TableMap<'a> {
    pub(crate) fn parse(map: &'a [u8]) -> Option<TableMap<'a>> {
        // Skip the table ID and flags, then the length-prefixed, NUL-terminated database and table
        // names.
        let mut rest = map.get(8..)?;
        for _ in 0..2 {
            let length = usize::from(*rest.first()?);
            rest = rest.get(length + 2..)?;
        }
        let (columns, rest) = read_lenenc_int(rest)?;
        let (types, rest) = rest.split_at_checked(columns)?;
        let (meta, rest) = read_lenenc_bytes(rest)?;
        let (nulls, more) = rest.split_at_checked(columns.div_ceil(8))?;
        Some(TableMap {
            types,
            meta,
            nulls,
            optional_metadata: more,
        })
    }

    /// Describes the first difference from `columns` in nullability, column names, or `ENUM` and
    /// `SET` values. Names and values are logged only with `binlog_row_metadata=FULL`.
    pub(crate) fn find_mismatch(&self, columns: &[Column]) -> Option<String> {
        for (at, column) in columns.iter().enumerate() {
            let nullable = self.nulls.get(at / 8)? >> (at % 8) & 1 == 1;
            if column.generated.is_none() && nullable != column.nullable {
                let may = if nullable { "allows" } else { "does not allow" };
                return Some(format!("column {} {may} NULL", column.name));
            }
        }
        let mut rest = self.optional_metadata;
        while let Some((kind, after)) = rest.split_first() {
            let (value, after) = read_lenenc_bytes(after)?;
            rest = after;
            let found = match *kind {
                COLUMN_NAMES => find_name_mismatch(value, columns),
                SET_VALUES | ENUM_VALUES => {
                    find_enum_mismatch(value, columns, *kind == ENUM_VALUES)
                }
                _ => None,
            };
            if found.is_some() {
                return found;
            }
        }
        None
    }
}

fn find_name_mismatch(mut value: &[u8], columns: &[Column]) -> Option<String> {
    for (at, column) in columns.iter().enumerate() {
        let (name, rest) = read_lenenc_bytes(value)?;
        value = rest;
        if name != column.name.as_bytes() {
            let name = String::from_utf8_lossy(name);
            return Some(format!(
                "column {} is named {name}, expected {}",
                at + 1,
                column.name
            ));
        }
    }
    None
}

/// Describes the first logged `ENUM` value (or `SET` value, if `enums` is false) that differs from
/// the definition. The definition may have extra values at the end, because those do not change the
/// numbering.
fn find_enum_mismatch(mut value: &[u8], columns: &[Column], enums: bool) -> Option<String> {
    for column in columns {
        let values = match &column.canonical {
            CanonicalType::Enum { values } if enums => values,
            CanonicalType::Set { values } if !enums => values,
            _ => continue,
        };
        let (count, rest) = read_lenenc_int(value)?;
        value = rest;
        for at in 0..count {
            let (label, rest) = read_lenenc_bytes(value)?;
            value = rest;
            let known = values.get(at).map(String::as_str).unwrap_or_default();
            // Logged values use the column's character set, so only ASCII values can be compared
            // reliably.
            let comparable = label.is_ascii() && known.is_ascii();
            if at >= values.len() || (comparable && label != known.as_bytes()) {
                let label = String::from_utf8_lossy(label);
                return Some(format!(
                    "ENUM or SET member {} of column {} has the unexpected value {label}",
                    at + 1,
                    column.name
                ));
            }
        }
    }
    None
}

/// Splits off a length-encoded byte string and returns it with the remaining data.
fn read_lenenc_bytes(data: &[u8]) -> Option<(&[u8], &[u8])> {
    let (length, rest) = read_lenenc_int(data)?;
    rest.split_at_checked(length)
}

/// Reads a length-encoded integer: one byte up to 250, 252 followed by two bytes, or 253 followed
/// by three.
fn read_lenenc_int(data: &[u8]) -> Option<(usize, &[u8])> {
    let (first, rest) = data.split_first()?;
    let bytes = match first {
        0..=250 => return Some((usize::from(*first), rest)),
        252 => 2,
        253 => 3,
        _ => return None,
    };
    let (length, rest) = rest.split_at_checked(bytes)?;
    let length = length
        .iter()
        .rev()
        .fold(0, |length, byte| length << 8 | usize::from(*byte));
    Some((length, rest))
}
