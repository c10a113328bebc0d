//! MySQL's and MariaDB's notation for range bounds and hashes.

use super::MysqlDialect;
use crate::engine::Dialect;
use crate::engine::mapping::indexes_and_keys::type_name;
use crate::engine::split_syntax::{ColumnHash, SplitSyntax, uuid_digits_sql};
use crate::schema::{Column, TableSchema};

impl SplitSyntax for MysqlDialect {
    /// MariaDB's UUID type reorders the groups of digits, and most `_bin` collations pad with spaces.
    fn sorts_bytewise(&self, column: &Column) -> bool {
        matches!(
            (type_name(column).as_str(), column.collation.as_deref()),
            ("binary" | "varbinary", _)
                | ("varchar", Some("utf8mb4_nopad_bin" | "utf8mb4_0900_bin"))
        )
    }

    fn sorts_uuid_text(&self, _: &TableSchema, column: &Column) -> bool {
        column.collation.as_deref() == Some("ascii_bin") || self.sorts_bytewise(column)
    }

    fn parse_bound(&self, _: &Column, literal: &str) -> Option<Vec<u8>> {
        hex::decode(literal.split_once(" X'")?.1.strip_suffix('\'')?).ok()
    }

    fn format_bound(&self, column: &Column, value: &[u8]) -> Option<String> {
        let charset = column.charset.as_deref().unwrap_or("binary");
        Some(format!("_{charset} X'{}'", hex::encode(value)))
    }

    fn hash_sql(&self, column: &Column, hash: ColumnHash, prefix: u32) -> Option<String> {
        let name = self.facts().lexis.quoted(&column.name);
        // A string function returns NULL for a result above `max_allowed_packet`.
        let text = format!("LEFT(CONVERT({name} USING utf8mb4), 65535)");
        let bytes = match hash {
            ColumnHash::Integer => return Some(name),
            ColumnHash::Native
                if ["text", "blob"]
                    .iter()
                    .any(|end| type_name(column).ends_with(end)) =>
            {
                return Some(format!("CRC32(LEFT({name}, {prefix}))"));
            }
            ColumnHash::Native => return Some(format!("CRC32(CAST({name} AS BINARY))")),
            ColumnHash::Uuid => uuid_digits_sql(&text),
            ColumnHash::Bytes => format!("LEFT({name}, {prefix})"),
            ColumnHash::Text => {
                format!("RTRIM(LEFT(REPLACE({text}, _utf8mb4 X'00', _utf8mb4 ''), {prefix}))")
            }
        };
        Some(format!("ASCII(UNHEX(SHA2({bytes}, 256)))"))
    }
}
