//! Percent-decoding of URL components.

/// Decodes `%XX` escapes. Returns `None` if the result is not valid UTF-8.
pub fn decode(text: &str) -> Option<String> {
    String::from_utf8(percent_encoding::percent_decode_str(text).collect()).ok()
}
