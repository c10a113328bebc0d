//! SQLite's notation for range bounds and hashes. The connector defines the function `sterna_hash`.

use super::SqliteDialect;
use crate::engine::split_syntax::{ColumnHash, SplitSyntax, uuid_digits_sql};
use crate::engine::{Collations, Dialect};
use crate::schema::{CanonicalType, Column, TableSchema};

impl SplitSyntax for SqliteDialect {
    /// The order of text depends on the file's encoding.
    fn sorts_bytewise(&self, column: &Column) -> bool {
        matches!(column.canonical, CanonicalType::Bytes { .. })
    }

    fn sorts_uuid_text(&self, table: &TableSchema, column: &Column) -> bool {
        column.canonical == CanonicalType::Uuid && self.compares_bytes(table)
    }

    fn parse_bound(&self, _: &Column, literal: &str) -> Option<Vec<u8>> {
        hex::decode(literal.strip_prefix('b')?).ok()
    }

    fn format_bound(&self, column: &Column, value: &[u8]) -> Option<String> {
        match column.canonical {
            CanonicalType::Bytes { .. } => Some(format!("b{}", hex::encode(value))),
            _ => Some(format!("t{}", std::str::from_utf8(value).ok()?)),
        }
    }

    fn hash_sql(&self, column: &Column, hash: ColumnHash, prefix: u32) -> Option<String> {
        // Without the reader's table alias, an unknown name would be taken for a string.
        let name = format!("s.{}", self.facts().lexis.quoted(&column.name));
        let value = match hash {
            ColumnHash::Integer => return Some(format!("CAST({name} AS INTEGER)")),
            ColumnHash::Native => {
                format!("iif(typeof({name}) = 'blob', {name}, CAST({name} AS TEXT))")
            }
            ColumnHash::Uuid => uuid_digits_sql(&name),
            ColumnHash::Bytes => format!("CAST({name} AS BLOB)"),
            ColumnHash::Text => format!("CAST({name} AS TEXT)"),
        };
        Some(format!("sterna_hash({value}, {prefix})"))
    }
}
