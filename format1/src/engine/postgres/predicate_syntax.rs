//! PostgreSQL's notation for the tests of a row predicate.

use super::PostgresDialect;
use crate::engine::Dialect;
use crate::engine::mapping::indexes_and_keys::type_name;
use crate::engine::predicate_syntax::PredicateSyntax;
use crate::engine::split_syntax::encode_hex;
use crate::row::partition_hash::{HashedType, OFFSET, SEED};
use crate::schema::Column;

impl PredicateSyntax for PostgresDialect {
    fn can_test(&self, column: &Column, _: bool) -> bool {
        !self.is_own_kind(column) && type_name(column) != "oid"
    }

    fn text_order_sql(
        &self,
        _: &Column,
        name: &str,
        operator: &str,
        bound: &str,
    ) -> Option<String> {
        let bound = encode_hex(bound.as_bytes());
        Some(format!(
            "convert_to({name}::text, 'UTF8') {operator} decode('{bound}', 'hex')"
        ))
    }

    fn hash_sql(&self, hashed: HashedType, name: &str, modulus: i64) -> Option<String> {
        let hash = match hashed {
            HashedType::Integer => format!("hashint8extended({name}::int8, {SEED})"),
            HashedType::Uuid => format!("uuid_hash_extended({name}, {SEED})"),
            // The function hashes the bytes as they are, which must be UTF-8 in any database.
            HashedType::Text => format!(
                "hashtextextended(convert_from(convert_to({name}::text, 'UTF8'), \
                 getdatabaseencoding()) COLLATE \"C\", {SEED})"
            ),
        };
        let range = 1_u128 << 64;
        Some(format!(
            "({hash} + {}) % {range} % {modulus}",
            range + u128::from(OFFSET)
        ))
    }
}
