//! PostgreSQL's notation for range bounds and hashes.

use super::PostgresDialect;
use crate::engine::Dialect;
use crate::engine::split_syntax::{ColumnHash, SplitSyntax, uuid_digits_sql};
use crate::schema::{CanonicalType, Column};

impl SplitSyntax for PostgresDialect {
    /// Only the server knows the order of text.
    fn sorts_bytewise(&self, column: &Column) -> bool {
        matches!(column.native_type.as_str(), "uuid" | "bytea")
    }

    fn parse_bound(&self, column: &Column, literal: &str) -> Option<Vec<u8>> {
        let quoted = literal.strip_prefix('E').unwrap_or(literal);
        let escaped = quoted.strip_prefix('\'')?.strip_suffix('\'')?;
        let text = escaped.replace("''", "'").replace("\\\\", "\\");
        match column.canonical {
            CanonicalType::Bytes { .. } => hex::decode(text.strip_prefix("\\x")?).ok(),
            _ => Some(text.into_bytes()),
        }
    }

    fn format_bound(&self, column: &Column, value: &[u8]) -> Option<String> {
        if matches!(column.canonical, CanonicalType::Bytes { .. }) {
            return Some(format!("E'\\\\x{}'", hex::encode(value)));
        }
        let text = std::str::from_utf8(value)
            .ok()
            .filter(|text| !text.contains('\0'))?;
        Some(format!(
            "E'{}'",
            text.replace('\\', "\\\\").replace('\'', "''")
        ))
    }

    fn hash_sql(&self, column: &Column, hash: ColumnHash, prefix: u32) -> Option<String> {
        let name = self.facts().lexis.quoted(&column.name);
        // A nondeterministic collation hashes different strings alike, and rejects `replace`.
        let text = format!("{name}::text COLLATE \"C\"");
        let is_string = ["text", "char", "varchar", "citext"]
            .map(|start| column.native_type.starts_with(start));
        let bytes = match hash {
            ColumnHash::Integer => return Some(format!("{name}::int8")),
            ColumnHash::Native => return Some(format!("hashtext(substr({text}, 1, {prefix}))")),
            ColumnHash::Uuid => format!("convert_to({}, 'UTF8')", uuid_digits_sql(&text)),
            ColumnHash::Bytes => format!("substr({name}::bytea, 1, {prefix})"),
            // Other types are migrated as their output, which may differ from their cast.
            ColumnHash::Text if !is_string.contains(&true) => return None,
            ColumnHash::Text => format!("convert_to(rtrim(substr({text}, 1, {prefix})), 'UTF8')"),
        };
        Some(format!("get_byte(sha256({bytes}), 0)"))
    }
}
