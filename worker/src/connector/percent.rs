//! Percent escapes of a URL's parts.

/// Undoes %XX; None if the result is not UTF-8.
pub fn decode(text: &str) -> Option<String> {
    String::from_utf8(percent_encoding::percent_decode_str(text).collect()).ok()
}
