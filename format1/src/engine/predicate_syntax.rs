//! The SQL with which an engine tests a value exactly as a row filter does.
//!
//! Literals must mean the same under any session setting, because triggers contain them too.

use crate::row::partition_hash::HashedType;
use crate::schema::Column;

/// An engine's notation for the tests of a row predicate. `name` is the quoted column.
pub(crate) trait PredicateSyntax {
    /// Returns whether the server compares the column's values as those of its canonical type.
    fn can_test(&self, column: &Column, takes_remainder: bool) -> bool;

    /// Returns a condition that orders the canonical text of a non-NULL value and `bound` by their bytes.
    fn text_order_sql(
        &self,
        _column: &Column,
        _name: &str,
        _operator: &str,
        _bound: &str,
    ) -> Option<String> {
        None
    }

    /// Returns the remainder of a non-NULL value's partition hash, if the engine can compute it.
    fn hash_sql(&self, _hashed: HashedType, _name: &str, _modulus: i64) -> Option<String> {
        None
    }
}

/// Returns whether `text` is a UUID as servers print it.
pub(crate) fn is_canonical_uuid(text: &str) -> bool {
    let is_digit = |byte: u8| matches!(byte, b'0'..=b'9' | b'a'..=b'f' | b'-');
    text.split('-').map(str::len).eq([8, 4, 4, 4, 12]) && text.bytes().all(is_digit)
}
