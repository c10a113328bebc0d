//! Decodes text whose real encoding the source does not know: that of a `SQL_ASCII` database, and
//! that which applications have stored in `latin1` columns.

use std::borrow::Cow;

use encoding_rs::{EUC_JP, EUC_KR, Encoding, UTF_8, WINDOWS_1252};
use serde::{Deserialize, Serialize};

/// The stated encoding of a source column.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SourceEncoding {
    /// Comma-separated names. A value is decoded with the first encoding in which it is valid.
    pub names: String,
    /// Whether the server has already decoded the bytes as Windows-1252, which is undone first.
    pub is_read_as_latin1: bool,
}

/// Resolves comma-separated encoding names, or explains which one is not supported.
pub(crate) fn parse_encodings(names: &str) -> Result<Vec<&'static Encoding>, String> {
    let parse = |name: &str| {
        let label = match name.trim().to_ascii_lowercase().replace('_', "-").as_str() {
            "utf8mb3" | "utf8mb4" => "utf-8".to_owned(),
            "latin9" => "iso-8859-15".to_owned(),
            other => other.replace("win12", "windows-12"),
        };
        // In the other multibyte encodings, a part of a character can look like a backslash, which
        // the server escapes.
        let is_supported = |encoding: &&'static Encoding| {
            encoding.is_single_byte() || [UTF_8, EUC_JP, EUC_KR].contains(encoding)
        };
        Encoding::for_label(label.as_bytes())
            .filter(is_supported)
            .ok_or_else(|| {
                format!(
                    "{name:?} is not a supported encoding: use utf-8, euc-jp, euc-kr or a \
                 single-byte encoding such as windows-1252"
                )
            })
    };
    names.split(',').map(parse).collect()
}

/// A [`SourceEncoding`] whose names are resolved.
#[derive(Debug)]
pub struct TextDecoder {
    encodings: Vec<&'static Encoding>,
    is_read_as_latin1: bool,
}

impl TextDecoder {
    pub fn new(stated: &SourceEncoding) -> Result<TextDecoder, String> {
        Ok(TextDecoder {
            encodings: parse_encodings(&stated.names)?,
            is_read_as_latin1: stated.is_read_as_latin1,
        })
    }

    /// Returns a value as UTF-8. If no encoding fits, returns the stored bytes, which the check for
    /// invalid text reports.
    pub fn decode<'a>(&self, cell: &'a [u8]) -> Cow<'a, [u8]> {
        if cell.is_ascii() {
            return cell.into();
        }
        let stored = if self.is_read_as_latin1 {
            latin1_bytes(cell)
        } else {
            cell.into()
        };
        if self.is_read_as_latin1 && self.encodings.contains(&UTF_8) && is_truncated_utf8(&stored) {
            return stored;
        }
        let decoded = self.encodings.iter().find_map(|encoding| {
            encoding
                .decode_without_bom_handling_and_without_replacement(&stored)
                .map(Cow::into_owned)
        });
        decoded.map_or(stored, |text| text.into_bytes().into())
    }
}

/// Returns the bytes that a server decoded as Windows-1252 to produce `cell`.
fn latin1_bytes(cell: &[u8]) -> Cow<'_, [u8]> {
    match std::str::from_utf8(cell).map(|text| WINDOWS_1252.encode(text)) {
        Ok((bytes, _, false)) => bytes,
        _ => cell.into(),
    }
}

/// Returns whether a value of a `latin1` column is stored as multibyte UTF-8, which real Western
/// text almost never is.
pub fn looks_like_utf8_in_latin1(cell: &[u8]) -> bool {
    !cell.is_ascii() && {
        let stored = latin1_bytes(cell);
        std::str::from_utf8(&stored).is_ok() || is_truncated_utf8(&stored)
    }
}

/// Returns whether multibyte UTF-8 ends within a character, as a `latin1` column truncates it.
fn is_truncated_utf8(stored: &[u8]) -> bool {
    std::str::from_utf8(stored).is_err_and(|error| {
        error.error_len().is_none() && !stored[..error.valid_up_to()].is_ascii()
    })
}
