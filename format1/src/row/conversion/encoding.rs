//! Decodes text whose real encoding the source does not know: that of a `SQL_ASCII` database, and
//! that which applications have stored in `latin1` columns.

use serde::{Deserialize, Serialize};

/// The stated encoding of a source column.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SourceEncoding {
    /// Comma-separated names. A value is decoded with the first encoding in which it is valid.
    pub names: String,
    /// Whether the server has already decoded the bytes as Windows-1252, which is undone first.
    pub is_read_as_latin1: bool,
}
