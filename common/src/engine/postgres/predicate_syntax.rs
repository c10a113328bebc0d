//! PostgreSQL's notation for the tests of a row predicate.

use super::PostgresDialect;
use crate::engine::TypeMapping;
use crate::engine::mapping::indexes_and_keys::type_name;
use crate::engine::predicate_syntax::{PredicateSyntax, in_list_sql, is_canonical_uuid};
use crate::row::partition_hash::{HashedType, OFFSET, SEED};
use crate::schema::{CanonicalType, Column};

impl PredicateSyntax for PostgresDialect {
    fn can_test(&self, column: &Column, _: bool) -> bool {
        !self.is_own_kind(column) && type_name(column) != "oid"
    }

    fn text_in_sql(&self, column: &Column, name: &str, values: &[String]) -> String {
        let literals = || values.iter().map(|value| literal(value));
        if column.canonical == CanonicalType::Uuid {
            let valid = values.iter().filter(|value| is_canonical_uuid(value));
            return in_list_sql(name, valid.map(|value| literal(value)));
        }
        // The database's encoding may lack a character, which would be an error in a literal.
        if !values.iter().all(|value| value.is_ascii()) {
            let bytes = |value: &String| format!("decode('{}', 'hex')", hex::encode(value));
            let operand = format!("convert_to({name}::text, 'UTF8')");
            return in_list_sql(&operand, values.iter().map(bytes));
        }
        let exact = in_list_sql(&format!("{name}::text COLLATE \"C\""), literals());
        match &column.canonical {
            CanonicalType::Enum { values: labels }
                if !values.iter().all(|value| labels.contains(value)) =>
            {
                exact
            }
            // Only the comparison in the column's own type and collation can use an index.
            _ => format!("{} AND {exact}", in_list_sql(name, literals())),
        }
    }

    fn text_order_sql(
        &self,
        _: &Column,
        name: &str,
        operator: &str,
        bound: &str,
    ) -> Option<String> {
        let bound = hex::encode(bound);
        Some(format!(
            "convert_to({name}::text, 'UTF8') {operator} decode('{bound}', 'hex')"
        ))
    }

    fn hash_sql(&self, hashed: HashedType, name: &str, modulus: i64) -> Option<String> {
        let hash = match hashed {
            HashedType::Integer => format!("hashint8extended({name}::int8, {SEED})"),
            HashedType::Uuid => format!("uuid_hash_extended({name}, {SEED})"),
            // The bytes must be UTF-8, which is not valid text in every database. SQL can hash a
            // `bytea` only in an array, whose hash is that of its one element plus 31.
            HashedType::Text => format!(
                "CASE WHEN {name} IS NOT NULL THEN hash_array_extended(ARRAY[convert_to({name}::text, \
                 'UTF8')], {SEED})::numeric - 31 END"
            ),
        };
        let range = 1_u128 << 64;
        Some(format!(
            "({hash} + {}) % {range} % {modulus}",
            range + u128::from(OFFSET)
        ))
    }

    fn predates_hash(&self, version: &str) -> bool {
        version.starts_with("9.") || version.starts_with("10.")
    }

    fn boolean_literal(&self, value: bool) -> &'static str {
        if value { "true" } else { "false" }
    }
}

/// Quotes ASCII text. Punctuation is escaped, so that it cannot end a function body either.
fn literal(text: &str) -> String {
    let escape = |byte: u8| match byte {
        b' ' | b'-' | b'_' | b'.' | b'0'..=b'9' | b'a'..=b'z' | b'A'..=b'Z' => {
            char::from(byte).to_string()
        }
        _ => format!("\\x{byte:02x}"),
    };
    format!("E'{}'", String::from_iter(text.bytes().map(escape)))
}
