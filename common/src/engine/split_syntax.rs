//! The SQL with which two databases select the same part of a table, even across engines.

use crate::schema::{Column, TableSchema};

/// A hash function for one column. All except `Native` have the same result in every engine.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum ColumnHash {
    /// The integer itself.
    Integer,
    /// The engine's fastest hash, for columns of the same type.
    Native,
    /// The first byte of the SHA-256 of the 32 lower-case digits.
    Uuid,
    /// The first byte of the SHA-256 of a prefix.
    Bytes,
    /// Like `Bytes`, in UTF-8. NUL characters are removed first, and trailing spaces last.
    Text,
}

/// An engine's notation for range bounds and hashes.
pub trait SplitSyntax: Sync {
    /// Returns whether the column's definition makes it sort like the bytes of its canonical values.
    fn sorts_bytewise(&self, column: &Column) -> bool;

    /// Returns whether the column sorts UUIDs like the bytes of their canonical text.
    fn sorts_uuid_text(&self, _: &TableSchema, column: &Column) -> bool {
        self.sorts_bytewise(column)
    }

    /// Returns the canonical value of a sampled bound of a text, binary or UUID column.
    fn parse_bound(&self, column: &Column, literal: &str) -> Option<Vec<u8>>;

    /// The inverse of [`SplitSyntax::parse_bound`]. Returns `None` for a value without a literal.
    fn format_bound(&self, column: &Column, value: &[u8]) -> Option<String>;

    /// Returns an integer expression that hashes the first `prefix` characters or bytes of a
    /// column. It is NULL for NULL.
    fn hash_sql(&self, column: &Column, hash: ColumnHash, prefix: u32) -> Option<String>;
}

/// Returns an expression that reduces a UUID in any accepted notation to its digits.
pub(super) fn uuid_digits_sql(text: &str) -> String {
    format!("lower(replace(replace(replace({text}, '-', ''), '{{', ''), '}}', ''))")
}
