//! MySQL's and MariaDB's notation for the tests of a row predicate.

use super::MysqlDialect;
use crate::engine::mapping::indexes_and_keys::type_name;
use crate::engine::predicate_syntax::{PredicateSyntax, in_list_sql, is_canonical_uuid};
use crate::row::partition_hash::{FINAL_ROUNDS, HashedType, OFFSET, initial_state};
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
                .map(|value| format!("X'{}'", hex::encode(value)))
        };
        let exact = in_list_sql(&utf8_bytes_sql(column, name), literals());
        // Only the comparison in the column's collation can use an index. It is an error if the
        // column's character set lacks a character.
        let is_encodable = match column.charset.as_deref() {
            Some("utf8mb4") => true,
            // Where an ASCII character has two codes, the collation matches only one of them.
            Some("swe7" | "armscii8") => false,
            Some("sjis" | "ujis") if values.iter().any(|value| value.contains(['\\', '~'])) => {
                false
            }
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

    fn text_order_sql(
        &self,
        column: &Column,
        name: &str,
        operator: &str,
        bound: &str,
    ) -> Option<String> {
        Some(format!(
            "{} {operator} X'{}'",
            utf8_bytes_sql(column, name),
            hex::encode(bound)
        ))
    }

    /// An expression cannot name intermediate results, so each round more than doubles its length. That
    /// is 64 terms for an integer, and thousands for a longer key.
    fn hash_sql(&self, hashed: HashedType, name: &str, modulus: i64) -> Option<String> {
        const MASK: u32 = u32::MAX;
        if hashed != HashedType::Integer {
            return None;
        }
        // The first round and half of the second do not depend on the key.
        let ([a, b, c], [(.., first), (.., second), rounds @ ..]) =
            (initial_state(4), FINAL_ROUNDS);
        let c = (c ^ b).wrapping_sub(b.rotate_left(first));
        let key = format!("({name}^({name}>>32)^-({name}<0)&{MASK})");
        let a = format!("(({key}+{a})^{c})+{}", c.rotate_left(second).wrapping_neg());
        let mut state = [format!("({a}&{MASK})"), b.to_string(), c.to_string()];
        for (x, y, bits) in rounds {
            // The product repeats the word, so that a shift rotates it. The added 2^57 prevents an underflow.
            let rotated = format!("{}*4294967297>>{}", state[y], 32 - bits);
            state[x] = format!(
                "(({}^{})+{}-({rotated})&{MASK})",
                state[x],
                state[y],
                1_u64 << 57
            );
        }
        if (1_i64 << 32) % modulus == 0 {
            return Some(format!("({} + {}) % {modulus}", state[2], OFFSET as u32));
        }
        let [_, high, low] = state;
        Some(format!(
            "(CAST({high}<<32|{low} AS DECIMAL(20)) + {OFFSET}) % {} % {modulus}",
            1_u128 << 64
        ))
    }
}

fn utf8_bytes_sql(column: &Column, name: &str) -> String {
    let mut text = format!("CONVERT({name} USING utf8mb4)");
    if type_name(column) == "char" {
        // The session may have PAD_CHAR_TO_FULL_LENGTH.
        text = format!("RTRIM({text})");
    }
    format!("CONVERT({text} USING binary)")
}
