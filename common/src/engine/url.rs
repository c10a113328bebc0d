//! What URLs say.

/// `%41` is `A`; what isn't two hexadecimal digits stays.
pub fn decoded(text: &str) -> String {
    let mut bytes = Vec::with_capacity(text.len());
    let mut rest = text.as_bytes();
    while let Some((first, after)) = rest.split_first() {
        let code = after.get(..2).filter(|_| *first == b'%');
        let code = code.and_then(|hex| std::str::from_utf8(hex).ok());
        match code.and_then(|hex| u8::from_str_radix(hex, 16).ok()) {
            Some(byte) => {
                bytes.push(byte);
                rest = &after[2..];
            }
            None => {
                bytes.push(*first);
                rest = after;
            }
        }
    }
    String::from_utf8_lossy(&bytes).into_owned()
}

/// A text as a part of a URL.
pub fn encoded(text: &str) -> String {
    let mut encoded = String::with_capacity(text.len());
    for byte in text.bytes() {
        if byte.is_ascii_alphanumeric() || b"-_.~".contains(&byte) {
            encoded.push(char::from(byte))
        } else {
            encoded.push_str(&format!("%{byte:02X}"))
        }
    }
    encoded
}

/// Whether two URLs lead to the same place, however the way there is encrypted.
pub fn is_same_place(one: &str, two: &str) -> bool {
    fn parts(url: &str) -> impl Iterator<Item = &str> {
        const TLS: [&str; 9] = [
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
        parts.filter(|part| !TLS.iter().any(|option| part.starts_with(option)))
    }
    parts(one).eq(parts(two))
}
