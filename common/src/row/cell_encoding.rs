//! Encodings of native cells that contain escapes or a type tag in addition to the value.

use std::borrow::Cow;

/// The escaping or tagging that an engine applies to the bytes of a cell.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CellEncoding {
    Plain,
    /// PostgreSQL's COPY text format, with backslash escapes.
    CopyText,
    /// Each cell starts with a tag for its SQLite storage class.
    Classed,
}

impl CellEncoding {
    /// Returns the cell with any COPY text escapes decoded.
    pub fn plain(self, cell: &[u8]) -> Cow<'_, [u8]> {
        match self {
            CellEncoding::CopyText if cell.contains(&b'\\') => Cow::Owned(unescape_copy_text(cell)),
            _ => Cow::Borrowed(cell),
        }
    }
}

/// Decodes the backslash escapes of PostgreSQL's COPY text format.
fn unescape_copy_text(cell: &[u8]) -> Vec<u8> {
    let mut plain = Vec::with_capacity(cell.len());
    let mut bytes = cell.iter();
    while let Some(byte) = bytes.next() {
        let byte = match byte {
            b'\\' => bytes.next().map_or(b'\\', |escaped| match escaped {
                b'b' => 8,
                b't' => b'\t',
                b'n' => b'\n',
                b'v' => 11,
                b'f' => 12,
                b'r' => b'\r',
                other => *other,
            }),
            other => *other,
        };
        plain.push(byte);
    }
    plain
}
