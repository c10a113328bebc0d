//! Decompresses MariaDB's compressed binlog events (`log_bin_compress`) and values of `COMPRESSED`
//! columns. Performs no I/O.

use std::io::Read;

use common::base::error_code::Code;
use common::base::limits;
use connector_base::{Error, Result};
use flate2::read::{DeflateDecoder, ZlibDecoder};

fn decompression_error(what: &str) -> Error {
    let what = format!("cannot decompress data in the source binlog: {what}");
    Error::permanent(Code::SourceFailed, what)
}

/// Decompresses the payload of an event of type `kind` and returns the equivalent uncompressed
/// event type and payload. The bytes before the compressed part are unchanged.
pub(crate) fn decompress_event(kind: u8, data: &[u8]) -> Result<(u8, Vec<u8>)> {
    let (plain_kind, before) = match kind {
        165 => (2, statement_offset(data)),
        166 => (23, row_data_offset(data, 1)),
        167 => (24, row_data_offset(data, 2)),
        168 => (25, row_data_offset(data, 1)),
        // MariaDB reserves 169 to 171 for compressed version 2 rows events, but writes version 1.
        _ => {
            return Err(decompression_error(&format!(
                "unsupported event type {kind}"
            )));
        }
    };
    let parts = before.and_then(|before| data.split_at_checked(before));
    let (before, part) = parts.ok_or_else(|| decompression_error("the event is too short"))?;
    let mut plain = before.to_vec();
    decompress_payload(part, &mut plain)?;
    Ok((plain_kind, plain))
}

/// Returns the offset of the SQL text in a query event. The text follows the fixed header (thread
/// ID, execution time, database name length, error code, status variable length), the status
/// variables and the NUL-terminated database name.
fn statement_offset(data: &[u8]) -> Option<usize> {
    let database = usize::from(*data.get(8)?);
    let variables = u16::from_le_bytes(data.get(11..13)?.try_into().ok()?);
    Some(13 + usize::from(variables) + database + 1)
}

/// Returns the offset of the row data in a rows event. The data follows the table ID, flags, column
/// count and one column bitmap per row image.
fn row_data_offset(data: &[u8], images: usize) -> Option<usize> {
    let columns = usize::from(*data.get(8)?);
    let (columns, bytes) = match columns {
        0..=250 => (columns, 1),
        252 => (
            usize::from(u16::from_le_bytes(data.get(9..11)?.try_into().ok()?)),
            3,
        ),
        _ => return None,
    };
    Some(8 + bytes + images * columns.div_ceil(8))
}

/// Decompresses the compressed part of an event into `plain`. The format is a header byte
/// (algorithm and size of the length field), the big-endian uncompressed length, and the data.
fn decompress_payload(data: &[u8], plain: &mut Vec<u8>) -> Result<()> {
    let (head, rest) = data
        .split_first()
        .ok_or_else(|| decompression_error("the compressed payload is empty"))?;
    if head & 0x80 == 0 || (head & 0x70) >> 4 != 0 {
        return Err(decompression_error(&format!(
            "unknown compression algorithm {head:#04x}"
        )));
    }
    let (length, packed) = read_uncompressed_length(rest, usize::from(head & 0x07))?;
    inflate(ZlibDecoder::new(packed), length, plain)
}

/// Decompresses the value of a `COMPRESSED` column into `plain`. A non-empty value consists of a
/// header byte (method, zlib wrapper flag and size of the length field), the big-endian length, and
/// the data. Method 0 means uncompressed.
pub(crate) fn decompress_value(data: &[u8], plain: &mut Vec<u8>) -> Result<()> {
    let Some((head, rest)) = data.split_first() else {
        return Ok(());
    };
    match head >> 4 {
        0 => plain.extend_from_slice(rest),
        8 => {
            let (length, packed) = read_uncompressed_length(rest, usize::from(head & 0x07))?;
            match head & 0x08 {
                0 => inflate(ZlibDecoder::new(packed), length, plain)?,
                _ => inflate(DeflateDecoder::new(packed), length, plain)?,
            }
        }
        method => {
            return Err(decompression_error(&format!(
                "unknown compression method {method}"
            )));
        }
    }
    Ok(())
}

fn read_uncompressed_length(rest: &[u8], bytes: usize) -> Result<(usize, &[u8])> {
    if !(1..=4).contains(&bytes) || rest.len() < bytes {
        return Err(decompression_error("the length field is missing"));
    }
    let (length, packed) = rest.split_at(bytes);
    let length = length
        .iter()
        .fold(0, |length, byte| length << 8 | usize::from(*byte));
    if length <= limits::CELL_BYTES_MAX {
        Ok((length, packed))
    } else {
        Err(decompression_error(&format!(
            "the uncompressed size of {length} bytes exceeds the limit of {} bytes",
            limits::CELL_BYTES_MAX
        )))
    }
}

/// Appends the decompressed bytes to `plain`. Fails unless there are exactly `length` of them.
fn inflate(reader: impl Read, length: usize, plain: &mut Vec<u8>) -> Result<()> {
    let before = plain.len();
    // Read one extra byte to detect a stream that is longer than declared.
    let read = reader.take(length as u64 + 1).read_to_end(plain);
    match read {
        Ok(_) if plain.len() - before == length => Ok(()),
        Ok(_) => Err(decompression_error(
            "the uncompressed size differs from the declared size",
        )),
        Err(error) => Err(decompression_error(&error.to_string())),
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write;

    use super::*;

    fn zlib_compress(plain: &[u8]) -> Vec<u8> {
        let mut encoder = flate2::write::ZlibEncoder::new(Vec::new(), Default::default());
        encoder.write_all(plain).expect("in memory");
        encoder.finish().expect("in memory")
    }

    #[test]
    fn decompresses_valid_data_and_rejects_truncated_data() {
        let plain = b"abcabcabc".repeat(100);
        let mut part = vec![0x82, (plain.len() >> 8) as u8, plain.len() as u8];
        part.extend(zlib_compress(&plain));
        let event = |part: &[u8]| [&b"tttttt\0\0\x09\xff\x01"[..], part].concat();
        let (kind, decompressed) = decompress_event(166, &event(&part)).expect("whole");
        assert_eq!((kind, decompressed), (23, event(&plain)));
        part[2] += 1;
        decompress_event(166, &event(&part)).expect_err("the data is shorter than declared");
        decompress_event(166, b"tttttt").expect_err("no columns");
        part[2] -= 1;
        let mut out = Vec::new();
        decompress_value(&part, &mut out).expect("whole");
        decompress_value(b"\0plain", &mut out).expect("whole");
        assert_eq!(out, [plain.as_slice(), b"plain"].concat());
    }
}
