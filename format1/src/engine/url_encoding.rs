//! Percent-encoding and comparison of connection URLs.

use percent_encoding::percent_decode_str;

/// Decodes percent escapes such as `%41`. Invalid escapes are left unchanged.
pub fn decode_component(text: &str) -> String {
    percent_decode_str(text).decode_utf8_lossy().into_owned()
}

/// Returns whether two URLs are equal apart from their TLS, keepalive and compression options.
pub fn equal_ignoring_tls(one: &str, two: &str) -> bool {
    fn other_parts(url: &str) -> impl Iterator<Item = &str> {
        const TRANSPORT_OPTIONS: [&str; 11] = [
            "channel_binding=",
            "sslmode=",
            "sslrootcert=",
            "sslcert=",
            "sslkey=",
            "ssl-mode=",
            "ssl-ca=",
            "ssl-cert=",
            "ssl-key=",
            "keepalives",
            "compress=",
        ];
        let parts = url.split(['?', '&']);
        parts.filter(|part| {
            !TRANSPORT_OPTIONS
                .iter()
                .any(|option| part.starts_with(option))
        })
    }
    other_parts(one).eq(other_parts(two))
}
