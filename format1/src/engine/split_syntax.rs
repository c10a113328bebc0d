//! The SQL with which two databases select the same part of a table, even across engines.

/// A hash function for one column. All except `Native` have the same result in every engine.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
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

pub(super) fn encode_hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}
