//! Percent-encoding and comparison of connection URLs.

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_decode_str, utf8_percent_encode};

/// All ASCII characters except the unreserved characters of RFC 3986.
const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC
    .remove(b'-')
    .remove(b'_')
    .remove(b'.')
    .remove(b'~');

/// Decodes percent escapes such as `%41`. Invalid escapes are left unchanged.
pub fn decode_component(text: &str) -> String {
    percent_decode_str(text).decode_utf8_lossy().into_owned()
}

/// Percent-encodes `text` for use as a URL component.
pub fn encode_component(text: &str) -> String {
    utf8_percent_encode(text, ESCAPED).to_string()
}

/// Returns whether two URLs are equal apart from their TLS options.
pub fn equal_ignoring_tls(one: &str, two: &str) -> bool {
    fn non_tls_parts(url: &str) -> impl Iterator<Item = &str> {
        const TLS_OPTIONS: [&str; 9] = [
            "channel_binding=",
            "sslmode=",
            "sslrootcert=",
            "sslcert=",
            "sslkey=",
            "ssl-mode=",
            "ssl-ca=",
            "ssl-cert=",
            "ssl-key=",
        ];
        let parts = url.split(['?', '&']);
        parts.filter(|part| !TLS_OPTIONS.iter().any(|option| part.starts_with(option)))
    }
    non_tls_parts(one).eq(non_tls_parts(two))
}
