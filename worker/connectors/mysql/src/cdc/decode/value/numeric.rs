//! Formats integers, floating-point numbers and binary `DECIMAL` values exactly as the server does.

use std::io::Write;

/// Returns the number of decimal digits in `number`.
pub(crate) fn digit_count(number: u64) -> usize {
    number.checked_ilog10().map_or(1, |log| log as usize + 1)
}

/// Appends `number`, padded with leading zeros to at least `width` digits.
pub(crate) fn write_padded(out: &mut Vec<u8>, number: u64, width: usize) {
    let width = width.max(digit_count(number));
    let start = out.len();
    out.resize(start + width, b'0');
    let mut rest = number;
    for digit in out[start..].iter_mut().rev() {
        *digit = b'0' + (rest % 10) as u8;
        rest /= 10;
        if rest == 0 {
            break;
        }
    }
}

pub(crate) fn write_unsigned(out: &mut Vec<u8>, number: u64) {
    write_padded(out, number, 1);
}

pub(crate) fn write_signed(out: &mut Vec<u8>, number: i64) {
    if number < 0 {
        out.push(b'-');
    }
    write_padded(out, number.unsigned_abs(), 1);
}

/// Appends the shortest text that parses back to `number`, like the server's `my_gcvt`. Magnitudes
/// outside 1e-15 to 1e15 use an exponent.
pub(crate) fn write_double(out: &mut Vec<u8>, number: f64) {
    let mut text = [0_u8; 40];
    let mut rest = &mut text[..];
    // Never longer than 25 bytes.
    let written = write!(rest, "{number:e}").map(|()| rest.len());
    let text = &text[..40 - written.unwrap_or(40)];
    let (is_negative, text) = match text.strip_prefix(b"-") {
        Some(text) => (true, text),
        None => (false, text),
    };
    if is_negative {
        out.push(b'-');
    }
    let at = text.iter().position(|b| *b == b'e').unwrap_or(text.len());
    let exponent: i32 = std::str::from_utf8(text.get(at + 1..).unwrap_or_default())
        .ok()
        .and_then(|text| text.parse().ok())
        .unwrap_or(0);
    let first = text[0];
    let mut others = [0; 20];
    let count = at.saturating_sub(2).min(others.len());
    others[..count].copy_from_slice(&text[2..][..count]);
    if count >= 15 && others[count - 1] % 2 == 1 {
        round_tie_to_even(number, &mut others[count - 1], count);
    }
    let others = &others[..count];
    // The server also omits the exponent above 1e15 if there are fractional digits.
    let plain = -15..=if count > 15 { 15 } else { 14 };
    if !plain.contains(&exponent) {
        out.push(first);
        if !others.is_empty() {
            out.push(b'.');
            out.extend_from_slice(others);
        }
        out.push(b'e');
        return write_signed(out, i64::from(exponent));
    }
    if exponent < 0 {
        out.extend_from_slice(b"0.");
        out.extend(std::iter::repeat_n(b'0', (-exponent - 1) as usize));
        out.push(first);
        return out.extend_from_slice(others);
    }
    let whole = exponent as usize;
    out.push(first);
    out.extend_from_slice(&others[..whole.min(others.len())]);
    if others.len() > whole {
        out.push(b'.');
        out.extend_from_slice(&others[whole..]);
    } else {
        out.extend(std::iter::repeat_n(b'0', whole - others.len()));
    }
}

/// Rounds the last digit to even if `number` lies exactly between two shortest representations. The
/// server chooses the even digit, whereas Rust chooses the larger one. Such ties need at least 16
/// digits.
fn round_tie_to_even(number: f64, last: &mut u8, others: usize) {
    // Print enough digits to confirm that only zeros follow the 5.
    let mut text = [0_u8; 64];
    let mut rest = &mut text[..];
    if write!(rest, "{:.*e}", others + 25, number.abs()).is_err() {
        return;
    }
    let tail = &text[others + 2..][..25];
    if tail[0] != b'5' || tail[1..].iter().any(|digit| *digit != b'0') {
        return;
    }
    // The digit before the 5 is the last digit of the smaller candidate.
    let smaller = text[others + 1];
    let even = if smaller == *last { *last + 1 } else { smaller };
    // At a power of two, the smaller candidate may parse to a different number.
    text[others + 1] = even;
    text[others + 2..][..25].fill(b'0');
    let end = text.iter().position(|byte| *byte == 0);
    let shown = std::str::from_utf8(&text[..end.unwrap_or(text.len())]);
    if shown.is_ok_and(|shown| shown.parse() == Ok(number.abs())) {
        *last = even;
    }
}

/// Storage size of a `DECIMAL` digit group, indexed by its number of digits.
const DIGIT_GROUP_BYTES: [usize; 10] = [0, 1, 1, 2, 2, 3, 3, 4, 4, 4];

/// Returns the storage size of a `DECIMAL` with the given precision and scale.
pub(crate) fn decimal_bytes(precision: u8, scale: u8) -> usize {
    let part = |n: usize| n / 9 * 4 + DIGIT_GROUP_BYTES[n % 9];
    part(usize::from(precision.saturating_sub(scale))) + part(usize::from(scale))
}

/// Appends a binary `DECIMAL` as text. `raw` must be [`decimal_bytes`] long. If `padded` is set,
/// leading zeros are kept, as for `ZEROFILL`.
pub(crate) fn write_decimal(out: &mut Vec<u8>, raw: &[u8], precision: u8, scale: u8, padded: bool) {
    let int_digits = usize::from(precision.saturating_sub(scale));
    let scale = usize::from(scale);
    let mask = match raw.first() {
        Some(first) if first & 0x80 == 0 => 0xff,
        _ => 0,
    };
    let mut at = 0;
    let mut group = |digits: usize| -> u64 {
        let bytes = &raw[at..at + DIGIT_GROUP_BYTES[digits]];
        let number = (at..).zip(bytes).fold(0, |number, (offset, byte)| {
            // The sign bit is stored inverted.
            let first = if offset == 0 { 0x80 } else { 0 };
            number << 8 | u64::from(byte ^ mask ^ first)
        });
        at += DIGIT_GROUP_BYTES[digits];
        number
    };
    if mask != 0 {
        out.push(b'-');
    }
    let mut started = padded;
    let sizes = (int_digits % 9 > 0).then_some(int_digits % 9).into_iter();
    for size in sizes.chain(std::iter::repeat_n(9, int_digits / 9)) {
        let number = group(size);
        if started {
            write_padded(out, number, size);
        } else if number != 0 {
            write_unsigned(out, number);
            started = true;
        }
    }
    if !started || int_digits == 0 {
        out.push(b'0');
    }
    if scale == 0 {
        return;
    }
    out.push(b'.');
    for _ in 0..scale / 9 {
        write_padded(out, group(9), 9);
    }
    if scale % 9 > 0 {
        write_padded(out, group(scale % 9), scale % 9);
    }
}

#[cfg(test)]
#[allow(clippy::excessive_precision)] // The literals match the server's output.
mod tests {
    use super::*;

    #[test]
    fn doubles_print_as_the_servers_print_them() {
        for (number, text) in [
            (0.0, "0"),
            (-0.0, "-0"),
            (1.0, "1"),
            (1e14, "100000000000000"),
            (1e15, "1e15"),
            (123456789012345.6, "123456789012345.6"),
            (1e-15, "0.000000000000001"),
            (1e-16, "1e-16"),
            (-1.25e-300, "-1.25e-300"),
            (1.7976931348623157e308, "1.7976931348623157e308"),
            (5e-324, "5e-324"),
            (16777216.0, "16777216"),
            (1840957311765251.2, "1840957311765251.2"),
            (1234567890123456.0, "1.234567890123456e15"),
            (2_f64.powi(-24), "0.00000005960464477539063"),
            (f64::from_bits(0x408c_b0b2_2000_0000), "918.0869750976562"),
            (-67.525_054_931_640_62, "-67.52505493164062"),
            (f64::from(0.1_f32), "0.10000000149011612"),
        ] {
            let mut out = Vec::new();
            write_double(&mut out, number);
            assert_eq!(String::from_utf8_lossy(&out), text);
        }
    }

    #[test]
    fn decimals_keep_their_scale() {
        let mut out = Vec::new();
        // The example from the server's source code: 1234567890.1234 as DECIMAL(14,4).
        let raw = [0x81, 0x0d, 0xfb, 0x38, 0xd2, 0x04, 0xd2];
        write_decimal(&mut out, &raw, 14, 4, false);
        assert_eq!(String::from_utf8_lossy(&out), "1234567890.1234");
        let raw: Vec<u8> = raw.iter().map(|byte| !byte).collect();
        out.clear();
        write_decimal(&mut out, &raw, 14, 4, false);
        assert_eq!(String::from_utf8_lossy(&out), "-1234567890.1234");
        assert_eq!(decimal_bytes(65, 30), 30);
    }
}
