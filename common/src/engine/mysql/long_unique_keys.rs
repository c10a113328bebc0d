//! Enforces unique keys that exceed InnoDB's key length limit through hashes of their values. MariaDB
//! has an index type for this, and MySQL gets a functional index.

use super::innodb_key_restrictions::unused_index_name;
use crate::engine::MappingDiagnostics;
use crate::engine::mapping::indexes_and_keys::type_name;
use crate::schema::{CanonicalType, Column, Engine, Index, IndexColumn, TableSchema};

/// Maximum length of an InnoDB index key.
pub(super) const KEY_BYTES_MAX: u32 = 3_072;
/// Length of a hexadecimal SHA-256 hash. Key parts up to this length are not hashed.
const HASH_BYTES: u32 = 64;

/// Adds an ordinary index beside each key that is too long, because queries cannot use a hash.
pub(super) fn add_lookup_indexes(table: &mut TableSchema) {
    let long = table.indexes.iter();
    let long = Vec::from_iter(
        long.filter(|index| is_too_long(index, &table.columns))
            .cloned(),
    );
    for index in long {
        table.indexes.push(Index {
            name: unused_index_name(table, &index.name),
            unique: false,
            ..index
        });
    }
}

/// Gives each unique key that is too long a definition on hashes, for a target of this `version`.
pub(super) fn hash_long_keys(
    table: &mut TableSchema,
    is_mariadb: bool,
    version: (u32, u32),
    mapping: &mut MappingDiagnostics,
) {
    let (name, columns) = (table.full_name(), &table.columns);
    let quoted = |name: &str| Engine::Mysql.facts().lexis.quoted(name);
    let hashed = |part: &IndexColumn| {
        let column = columns.iter().find(|column| column.name == part.name);
        let sql = quoted(&part.name);
        if is_mariadb || key_bytes(part, columns).is_some_and(|bytes| bytes <= HASH_BYTES) {
            sql
        } else if column.is_some_and(|column| column.collation.is_none()) {
            format!("(sha2({sql}, 256))")
        } else {
            // Strings that are equal under the collation have the same weight string.
            format!("(sha2(weight_string({sql}), 256))")
        }
    };
    let method = if is_mariadb { " USING HASH" } else { "" };
    let indexes = table.indexes.iter_mut();
    for index in indexes.filter(|index| is_too_long(index, columns)) {
        let excess = format!(
            "{name}: unique key {} exceeds the key length limit of {KEY_BYTES_MAX} bytes",
            index.name
        );
        if version < (8, 0) {
            mapping.tables.push(excess);
            let fix = format!("cast the columns of {} to shorter types", index.name);
            mapping.fixes.insert(fix);
            continue;
        }
        let parts = Vec::from_iter(index.columns.iter().map(hashed)).join(", ");
        let key = quoted(&index.name);
        index.native = Some(format!("UNIQUE KEY {key} ({parts}){method}"));
        let note = format!("{excess}, so it is created on hashes of its columns");
        mapping.notes.push(note);
    }
}

fn is_too_long(index: &Index, columns: &[Column]) -> bool {
    let lengths = index.columns.iter().map(|part| key_bytes(part, columns));
    let total: Option<u32> = lengths.sum();
    index.unique && index.native.is_none() && total.is_none_or(|bytes| bytes > KEY_BYTES_MAX)
}

/// Returns the maximum size of a key part, or `None` if it is unbounded.
fn key_bytes(part: &IndexColumn, columns: &[Column]) -> Option<u32> {
    let column = columns.iter().find(|column| column.name == part.name)?;
    let width = match column.charset.as_deref() {
        None | Some("binary" | "latin1" | "ascii") => 1,
        Some("utf8" | "utf8mb3") => 3,
        Some(_) => 4,
    };
    let declared = || {
        let (_, rest) = column.native_type.split_once('(')?;
        rest.split(')').next()?.parse::<u32>().ok()
    };
    let name = type_name(column);
    match (part.prefix, &column.canonical) {
        (Some(prefix), _) => Some(prefix * width),
        _ if name.contains("text") || name.contains("blob") => None,
        _ if name.contains("char") || name.contains("binary") => {
            Some(declared().unwrap_or(1) * width)
        }
        (_, CanonicalType::Decimal { precision, .. }) => {
            Some(u32::from(*precision / 2 + 1).min(30))
        }
        _ => Some(8),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn key_length_follows_column_type() {
        let bytes = |native: &str, charset: Option<&str>, prefix| {
            let column = Column {
                charset: charset.map(str::to_owned),
                ..Column::new("c", native, CanonicalType::Text { max_chars: None })
            };
            let part = IndexColumn {
                name: "c".to_owned(),
                prefix,
                descending: false,
            };
            key_bytes(&part, &[column])
        };
        assert_eq!(bytes("varchar(1000)", Some("utf8mb4"), None), Some(4_000));
        assert_eq!(bytes("mediumtext", Some("utf8mb4"), None), None);
        assert_eq!(bytes("text", Some("latin1"), Some(20)), Some(20));
        assert_eq!(bytes("bigint(20)", None, None), Some(8));
        assert_eq!(bytes("enum('text')", Some("utf8mb4"), None), Some(8));
    }
}
