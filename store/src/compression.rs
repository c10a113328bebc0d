//! Compresses large MessagePack data. Small data is stored as it is, which is faster.

use std::borrow::Cow;

use crate::StoreError;

const UNCOMPRESSED_BYTES_MAX: usize = 64 << 10;
/// The first bytes of zstd data. No MessagePack map or array starts with them.
const ZSTD_MAGIC: [u8; 4] = [0x28, 0xb5, 0x2f, 0xfd];

pub(crate) fn compress(data: Vec<u8>) -> Vec<u8> {
    if data.len() <= UNCOMPRESSED_BYTES_MAX {
        return data;
    }
    zstd::encode_all(data.as_slice(), 1).expect("compressing in memory cannot fail")
}

pub(crate) fn decompress(data: &[u8]) -> Result<Cow<'_, [u8]>, StoreError> {
    if !data.starts_with(&ZSTD_MAGIC) {
        return Ok(Cow::Borrowed(data));
    }
    let decoded = zstd::decode_all(data);
    decoded.map(Cow::Owned).map_err(StoreError::invalid)
}
