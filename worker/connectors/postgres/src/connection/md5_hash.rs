//! Computes MD5 hashes on the client, because `md5()` fails on a server in FIPS mode. Positions, backups
//! and metadata tables store these hashes, so the algorithm must not change. None serves security.

/// Returns the result of the SQL function `md5`.
pub(crate) fn md5_hex(bytes: &[u8]) -> String {
    format!("{:x}", md5::compute(bytes))
}

/// Returns the first 16 digits of [`md5_hex`].
pub(crate) fn short_md5_hex(bytes: &[u8]) -> String {
    md5_hex(bytes)[..16].to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hashes_equal_those_of_the_server() {
        assert_eq!(md5_hex(b"abc"), "900150983cd24fb0d6963f7d28e17f72");
        assert_eq!(short_md5_hex(b""), "d41d8cd98f00b204");
    }
}
