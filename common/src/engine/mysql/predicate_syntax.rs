//! MySQL's and MariaDB's notation for the tests of a row predicate.

use super::MysqlDialect;
use crate::engine::mapping::indexes_and_keys::type_name;
use crate::engine::predicate_syntax::{PredicateSyntax, in_list_sql, is_canonical_uuid};
use crate::engine::split_syntax::encode_hex;
use crate::schema::{CanonicalType, Column};

impl PredicateSyntax for MysqlDialect {
    fn can_test(&self, column: &Column, _: bool) -> bool {
        !type_name(column).contains("binary")
    }

    fn text_in_sql(&self, column: &Column, name: &str, values: &[String]) -> String {
        let native = type_name(column);
        if native == "uuid" {
            let valid = values.iter().filter(|value| is_canonical_uuid(value));
            return in_list_sql(name, valid.map(|value| format!("'{value}'")));
        }
        let literals = || {
            values
                .iter()
                .map(|value| format!("X'{}'", encode_hex(value.as_bytes())))
        };
        let mut text = format!("CONVERT({name} USING utf8mb4)");
        if native == "char" {
            // The session may have PAD_CHAR_TO_FULL_LENGTH.
            text = format!("RTRIM({text})");
        }
        let exact = in_list_sql(&format!("CONVERT({text} USING binary)"), literals());
        // Only the comparison in the column's collation can use an index. It is an error if the
        // column's character set lacks a character.
        let is_encodable = match column.charset.as_deref() {
            Some("utf8mb4") => true,
            Some("swe7") => false,
            _ => values.iter().all(|value| value.is_ascii()),
        };
        let is_string = native.ends_with("char")
            || native.ends_with("text")
            || matches!(column.canonical, CanonicalType::Enum { .. });
        if !is_encodable || !is_string {
            return exact;
        }
        let collated = in_list_sql(name, literals().map(|hex| format!("_utf8mb4 {hex}")));
        format!("{collated} AND {exact}")
    }
}
