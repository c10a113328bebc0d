//! A table map: what the log says of a table's columns before its rows. Read here because the driver
//! finds a column's metadata by going through all columns before it, and knows none of MariaDB's own
//! types.

use common::schema::{CanonicalType, Column};

/// See the module.
pub struct TableMap<'a> {
    pub types: &'a [u8],
    pub meta: &'a [u8],
    nulls: &'a [u8],
    /// What `binlog_row_metadata` adds: kind, length, value.
    more: &'a [u8],
}

/// Kinds of what is added.
const NAMES: u8 = 4;
const LABELS_OF_SETS: u8 = 5;
const LABELS_OF_ENUMS: u8 = 6;

impl<'a> TableMap<'a> {
    pub fn read(map: &'a [u8]) -> Option<TableMap<'a>> {
        // Table id, flags; database and table: a length, the name, a zero.
        let mut rest = map.get(8..)?;
        for _ in 0..2 {
            let length = usize::from(*rest.first()?);
            rest = rest.get(length + 2..)?;
        }
        let (columns, rest) = length_of(rest)?;
        let (types, rest) = rest.split_at_checked(columns)?;
        let (meta, rest) = counted(rest)?;
        let (nulls, more) = rest.split_at_checked(columns.div_ceil(8))?;
        Some(TableMap {
            types,
            meta,
            nulls,
            more,
        })
    }

    /// What it says that isn't so by a definition, beside how values are stored. Much of it is there
    /// only with `binlog_row_metadata=FULL`.
    pub fn contradicts(&self, columns: &[Column]) -> Option<String> {
        for (at, column) in columns.iter().enumerate() {
            let nullable = self.nulls.get(at / 8)? >> (at % 8) & 1 == 1;
            if column.generated.is_none() && nullable != column.nullable {
                let may = if nullable { "allows" } else { "does not allow" };
                return Some(format!("column {} {may} NULL", column.name));
            }
        }
        let mut rest = self.more;
        while let Some((kind, after)) = rest.split_first() {
            let (value, after) = counted(after)?;
            rest = after;
            let found = match *kind {
                NAMES => other_name(value, columns),
                LABELS_OF_SETS | LABELS_OF_ENUMS => {
                    other_label(value, columns, *kind == LABELS_OF_ENUMS)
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

fn other_name(mut value: &[u8], columns: &[Column]) -> Option<String> {
    for (at, column) in columns.iter().enumerate() {
        let (name, rest) = counted(value)?;
        value = rest;
        if name != column.name.as_bytes() {
            let name = String::from_utf8_lossy(name);
            return Some(format!("column {} is named {name}, expected {}", at + 1, column.name));
        }
    }
    None
}

/// Labels by column of the kind. More than there were is no contradiction: numbers mean the same.
fn other_label(mut value: &[u8], columns: &[Column], enums: bool) -> Option<String> {
    for column in columns {
        let values = match &column.canonical {
            CanonicalType::Enum { values } if enums => values,
            CanonicalType::Set { values } if !enums => values,
            _ => continue,
        };
        let (count, rest) = length_of(value)?;
        value = rest;
        for at in 0..count {
            let (label, rest) = counted(value)?;
            value = rest;
            let known = values.get(at).map(String::as_str).unwrap_or_default();
            // They are in the column's character set; where it matters only ASCII is sure.
            let comparable = label.is_ascii() && known.is_ascii();
            if at >= values.len() || (comparable && label != known.as_bytes()) {
                let label = String::from_utf8_lossy(label);
                return Some(format!("ENUM or SET member {} of column {} has the unexpected value {label}", at + 1, column.name));
            }
        }
    }
    None
}

/// A length and so many bytes.
fn counted(data: &[u8]) -> Option<(&[u8], &[u8])> {
    let (length, rest) = length_of(data)?;
    rest.split_at_checked(length)
}

/// A length of the protocol: a byte up to 250, or 252 and two bytes, 253 and three.
fn length_of(data: &[u8]) -> Option<(usize, &[u8])> {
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
