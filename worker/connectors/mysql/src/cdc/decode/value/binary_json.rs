//! Converts MySQL's binary JSON to the text that the server returns. MariaDB stores JSON as text
//! and needs no conversion.

use super::numeric::{decimal_bytes, write_decimal, write_double, write_signed, write_unsigned};
use super::temporal::old::write_json_temporal;

/// Maximum nesting depth: the server's limit plus a margin.
const DEPTH_MAX: usize = 128;

const OBJECT: u8 = 0;
const LARGE_OBJECT: u8 = 1;
const ARRAY: u8 = 2;
const LARGE_ARRAY: u8 = 3;
const LITERAL: u8 = 4;
const INT16: u8 = 5;
const UINT16: u8 = 6;
const INT32: u8 = 7;
const UINT32: u8 = 8;
const INT64: u8 = 9;
const UINT64: u8 = 10;
const DOUBLE: u8 = 11;
const STRING: u8 = 12;
const OPAQUE: u8 = 15;

// Column type codes that occur in opaque values.
const TIMESTAMP: u8 = 7;
const DATE: u8 = 10;
const TIME: u8 = 11;
const DATETIME: u8 = 12;
const DECIMAL: u8 = 246;

/// Appends a binary JSON document as text. Returns `None` if `raw` is malformed.
pub(crate) fn write_json(out: &mut Vec<u8>, raw: &[u8]) -> Option<()> {
    match raw.split_first() {
        // The server stores an empty value when a statement ignores a missing value.
        None => out.extend_from_slice(b"null"),
        Some((kind, data)) => write_value(out, *kind, data, 0)?,
    }
    Some(())
}

fn first_bytes<const N: usize>(data: &[u8]) -> Option<[u8; N]> {
    data.get(..N)?.try_into().ok()
}

fn write_value(out: &mut Vec<u8>, kind: u8, data: &[u8], depth: usize) -> Option<()> {
    match kind {
        OBJECT | LARGE_OBJECT | ARRAY | LARGE_ARRAY if depth < DEPTH_MAX => {
            write_container(out, kind, data, depth)?;
        }
        LITERAL => out.extend_from_slice(match data.first()? {
            0 => b"null",
            1 => b"true",
            2 => b"false",
            _ => return None,
        }),
        INT16 => write_signed(out, i16::from_le_bytes(first_bytes(data)?).into()),
        UINT16 => write_unsigned(out, u16::from_le_bytes(first_bytes(data)?).into()),
        INT32 => write_signed(out, i32::from_le_bytes(first_bytes(data)?).into()),
        UINT32 => write_unsigned(out, u32::from_le_bytes(first_bytes(data)?).into()),
        INT64 => write_signed(out, i64::from_le_bytes(first_bytes(data)?)),
        UINT64 => write_unsigned(out, u64::from_le_bytes(first_bytes(data)?)),
        DOUBLE => write_json_double(out, f64::from_le_bytes(first_bytes(data)?)),
        STRING => write_string(out, read_varlen_bytes(data)?),
        OPAQUE => {
            let (kind, rest) = data.split_first()?;
            write_opaque(out, *kind, read_varlen_bytes(rest)?)?;
        }
        _ => return None,
    }
    Some(())
}

/// Appends a double. An integral value gets `.0` so that it is parsed as a double again.
fn write_json_double(out: &mut Vec<u8>, number: f64) {
    let start = out.len();
    write_double(out, number);
    if !out[start..].iter().any(|b| matches!(b, b'.' | b'e')) {
        out.extend_from_slice(b".0");
    }
}

/// Returns a byte string that is prefixed with a variable-length size: seven bits per byte, least
/// significant first.
fn read_varlen_bytes(data: &[u8]) -> Option<&[u8]> {
    let mut length = 0;
    for (at, byte) in data.iter().enumerate().take(5) {
        length |= usize::from(byte & 0x7f) << (7 * at);
        if byte & 0x80 == 0 {
            return data.get(at + 1..)?.get(..length);
        }
    }
    None
}

/// Reads a count or offset of an object or array: two bytes in the small format, four in the large
/// format.
fn read_size(data: &[u8], at: usize, large: bool) -> Option<usize> {
    let data = data.get(at..)?;
    if large {
        u32::from_le_bytes(first_bytes(data)?).try_into().ok()
    } else {
        Some(u16::from_le_bytes(first_bytes(data)?).into())
    }
}

fn write_container(out: &mut Vec<u8>, kind: u8, data: &[u8], depth: usize) -> Option<()> {
    let large = matches!(kind, LARGE_OBJECT | LARGE_ARRAY);
    let is_object = matches!(kind, OBJECT | LARGE_OBJECT);
    let word = if large { 4 } else { 2 };
    let count = read_size(data, 0, large)?;
    let data = data.get(..read_size(data, word, large)?)?;
    let keys = 2 * word;
    let values = keys + if is_object { count * (word + 2) } else { 0 };
    out.push(if is_object { b'{' } else { b'[' });
    for at in 0..count {
        if at > 0 {
            out.extend_from_slice(b", ");
        }
        if is_object {
            let entry = keys + at * (word + 2);
            let offset = read_size(data, entry, large)?;
            let length = read_size(data, entry + word, false)?;
            write_string(out, data.get(offset..)?.get(..length)?);
            out.extend_from_slice(b": ");
        }
        let entry = values + at * (word + 1);
        let kind = *data.get(entry)?;
        let inline =
            matches!(kind, LITERAL | INT16 | UINT16) || (large && matches!(kind, INT32 | UINT32));
        let start = if inline {
            entry + 1
        } else {
            read_size(data, entry + 1, large)?
        };
        write_value(out, kind, data.get(start..)?, depth + 1)?;
    }
    out.push(if is_object { b'}' } else { b']' });
    Some(())
}

fn write_string(out: &mut Vec<u8>, text: &[u8]) {
    out.push(b'"');
    for byte in text {
        match byte {
            b'"' | b'\\' => out.extend_from_slice(&[b'\\', *byte]),
            8 => out.extend_from_slice(b"\\b"),
            9 => out.extend_from_slice(b"\\t"),
            10 => out.extend_from_slice(b"\\n"),
            12 => out.extend_from_slice(b"\\f"),
            13 => out.extend_from_slice(b"\\r"),
            0..0x20 => {
                let hex = b"0123456789abcdef";
                let (high, low) = (usize::from(byte >> 4), usize::from(byte & 15));
                out.extend_from_slice(&[b'\\', b'u', b'0', b'0', hex[high], hex[low]]);
            }
            _ => out.push(*byte),
        }
    }
    out.push(b'"');
}

fn write_opaque(out: &mut Vec<u8>, kind: u8, data: &[u8]) -> Option<()> {
    match kind {
        DECIMAL => {
            let [precision, scale] = first_bytes(data)?;
            let raw = data.get(2..)?;
            if raw.len() < decimal_bytes(precision, scale) || scale > precision {
                return None;
            }
            write_decimal(out, raw, precision, scale, false);
        }
        DATE | TIME | DATETIME | TIMESTAMP => {
            let packed = i64::from_le_bytes(first_bytes(data)?);
            out.push(b'"');
            write_json_temporal(out, packed, kind != TIME, kind != DATE);
            out.push(b'"');
        }
        _ => {
            out.extend_from_slice(b"\"base64:type");
            write_unsigned(out, kind.into());
            out.push(b':');
            write_base64(out, data);
            out.push(b'"');
        }
    }
    Some(())
}

/// Appends Base64 as the server writes it, with an escaped line break after every 76 characters.
fn write_base64(out: &mut Vec<u8>, data: &[u8]) {
    let alphabet = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789+/";
    for (group, bytes) in data.chunks(3).enumerate() {
        if group > 0 && group % 19 == 0 {
            out.extend_from_slice(b"\\n");
        }
        let byte = |at: usize| usize::from(bytes.get(at).copied().unwrap_or(0));
        let bits = byte(0) << 16 | byte(1) << 8 | byte(2);
        for index in 0..4 {
            if index <= bytes.len() {
                out.push(alphabet[bits >> (18 - 6 * index) & 63])
            } else {
                out.push(b'=')
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rejects_malformed_binary_json() {
        for raw in [
            &b"\x00\x01\x00\xff\xff"[..],
            b"\x02\x01\x00\x07\x00\x02\x00\x00",
            b"\x0c\xff\xff\xff\xff\xff",
            b"\x0f\xf6\x02\x41\x41",
            b"\x07\x00",
        ] {
            assert_eq!(write_json(&mut Vec::new(), raw), None, "{raw:x?}");
        }
        let mut out = Vec::new();
        write_json(&mut out, b"\x02\x02\x00\x0a\x00\x05\xff\xff\x04\x01\x00").expect("valid");
        assert_eq!(out, b"[-1, true]");
    }
}
