//! Parsing and normalization of values in canonical text form: dates, decimals, network addresses
//! and UUIDs. Parsers return `None` for text that is not of their type.

use std::borrow::Cow;

use core::net::IpAddr;

/// Parses the year, month and day of `YYYY-MM-DD…` without checking their ranges.
pub(crate) fn date_parts(cell: &[u8]) -> Option<(u32, u32, u32)> {
    let number = |digits: &[u8]| -> Option<u32> {
        digits.iter().try_fold(0_u32, |number, digit| {
            let digit = digit.is_ascii_digit().then(|| u32::from(digit - b'0'))?;
            number.checked_mul(10)?.checked_add(digit)
        })
    };
    let dash = cell
        .iter()
        .position(|byte| *byte == b'-')
        .filter(|at| *at >= 4)?;
    let year = number(&cell[..dash])?;
    let rest = &cell[dash + 1..];
    let (month, dash, day) = (rest.get(..2)?, rest.get(2)?, rest.get(3..5)?);
    (*dash == b'-').then_some(())?;
    Some((year, number(month)?, number(day)?))
}

/// Returns whether `text` starts with a valid calendar date.
pub fn is_date(text: &str) -> bool {
    date_parts(text.as_bytes()).is_some() && !is_zero_date(text.as_bytes())
}

/// Returns whether `cell` starts with a well-formed but nonexistent date, such as `0000-00-00` or
/// February 30.
pub(crate) fn is_zero_date(cell: &[u8]) -> bool {
    let Some((year, month, day)) = date_parts(cell) else {
        return false;
    };
    let leap = year % 4 == 0 && (year % 100 != 0 || year % 400 == 0);
    let days = match month {
        2 if leap => 29,
        2 => 28,
        4 | 6 | 9 | 11 => 30,
        _ => 31,
    };
    year == 0 || !(1..=12).contains(&month) || !(1..=days).contains(&day)
}

/// Counts the digits before and after the decimal point, ignoring leading and trailing zeros.
pub(crate) fn decimal_digit_counts(cell: &[u8]) -> Option<(u32, u32)> {
    let (before, after) = split_decimal(cell)?;
    Some((before.len() as u32, after.len() as u32))
}

/// Returns the digits before and after the decimal point, without leading and trailing zeros.
pub(crate) fn split_decimal(cell: &[u8]) -> Option<(&[u8], &[u8])> {
    let unsigned = cell
        .strip_prefix(b"-")
        .or(cell.strip_prefix(b"+"))
        .unwrap_or(cell);
    let (mut before, mut after) = match unsigned.iter().position(|byte| *byte == b'.') {
        Some(point) => (&unsigned[..point], &unsigned[point + 1..]),
        None => (unsigned, &unsigned[..0]),
    };
    let are_digits = |part: &[u8]| part.iter().all(u8::is_ascii_digit);
    if before.len() + after.len() == 0 || !are_digits(before) || !are_digits(after) {
        return None;
    }
    while let [b'0', rest @ ..] = before {
        before = rest;
    }
    while let [rest @ .., b'0'] = after {
        after = rest;
    }
    Some((before, after))
}

/// Converts a number in scientific notation to plain decimal notation, without rounding.
pub(crate) fn expand_exponent(cell: &[u8]) -> Option<Vec<u8>> {
    let text = std::str::from_utf8(cell).ok()?;
    let (mantissa, exponent) = text.split_once(['e', 'E'])?;
    let exponent: i32 = exponent.parse().ok().filter(|e: &i32| e.abs() <= 400)?;
    let sign = if mantissa.starts_with('-') { "-" } else { "" };
    let mantissa = mantissa.trim_start_matches(['-', '+']);
    let (before, after) = mantissa.split_once('.').unwrap_or((mantissa, ""));
    let zeros = "0".repeat(exponent.unsigned_abs() as usize);
    let (all, point) = if exponent < 0 {
        (format!("{zeros}{before}{after}"), before.len())
    } else {
        (
            format!("{before}{after}{zeros}"),
            before.len() + exponent as usize,
        )
    };
    let (before, after) = all.split_at_checked(point)?;
    Some(format!("{sign}{before}.{after}").into_bytes())
}

/// Removes trailing zeros from the fractional part, and the decimal point if no fraction remains.
pub fn trim_fraction_zeros(cell: &[u8]) -> &[u8] {
    if !cell.contains(&b'.') {
        return cell;
    }
    let end = cell
        .iter()
        .rposition(|b| *b != b'0')
        .map_or(0, |last| last + 1);
    cell[..end].strip_suffix(b".").unwrap_or(&cell[..end])
}

/// Normalizes a decimal number by removing redundant zeros and a redundant sign.
pub(crate) fn canonical_decimal(cell: &[u8]) -> Cow<'_, [u8]> {
    let stripped = trim_fraction_zeros(cell);
    let (negative, digits) = match stripped.strip_prefix(b"-") {
        Some(digits) => (true, digits),
        None => (false, stripped.strip_prefix(b"+").unwrap_or(stripped)),
    };
    let zeros = digits.iter().take_while(|b| **b == b'0').count();
    let digits = &digits[zeros..];
    let bare = digits.is_empty();
    let needs_zero = bare || digits[0] == b'.';
    if !needs_zero && zeros == 0 && !cell.starts_with(b"+") {
        return Cow::Borrowed(stripped);
    }
    let mut text = Vec::with_capacity(digits.len() + 2);
    if negative && !bare {
        text.push(b'-');
    }
    if needs_zero {
        text.push(b'0');
    }
    text.extend_from_slice(digits);
    Cow::Owned(text)
}

/// Normalizes an IP address. The prefix length is omitted if it covers the whole address.
pub(crate) fn canonical_inet(cell: &[u8]) -> Cow<'_, [u8]> {
    let parts = || -> Option<(IpAddr, Option<u8>)> {
        let text = std::str::from_utf8(cell).ok()?;
        match text.split_once('/') {
            Some((address, prefix)) => Some((address.parse().ok()?, Some(prefix.parse().ok()?))),
            None => Some((text.parse().ok()?, None)),
        }
    };
    let Some((address, prefix)) = parts() else {
        return Cow::Borrowed(cell);
    };
    let bits = if address.is_ipv4() { 32 } else { 128 };
    match prefix {
        Some(prefix) if prefix > bits => Cow::Borrowed(cell),
        Some(prefix) if prefix < bits => Cow::Owned(format!("{address}/{prefix}").into_bytes()),
        _ => Cow::Owned(address.to_string().into_bytes()),
    }
}

/// Returns the minimum and maximum values of an integer type.
pub fn int_range(bits: u8, unsigned: bool) -> (i128, i128) {
    let bits = u32::from(bits.clamp(1, 64));
    if unsigned {
        (0, (1 << bits) - 1)
    } else {
        (-(1 << (bits - 1)), (1 << (bits - 1)) - 1)
    }
}

/// Normalizes a UUID to lower case with hyphens. Returns `None` if `cell` is not a UUID.
pub fn canonical_uuid(cell: &[u8]) -> Option<Cow<'_, [u8]>> {
    let hyphens = [8, 13, 18, 23];
    let exact = |(at, byte): (usize, &u8)| {
        if hyphens.contains(&at) {
            *byte == b'-'
        } else {
            matches!(byte, b'0'..=b'9' | b'a'..=b'f')
        }
    };
    if cell.len() == 36 && cell.iter().enumerate().all(exact) {
        return Some(Cow::Borrowed(cell));
    }
    let bare = cell
        .strip_prefix(b"{")
        .and_then(|cell| cell.strip_suffix(b"}"))
        .unwrap_or(cell);
    let digits: Vec<u8> = bare.iter().copied().filter(|byte| *byte != b'-').collect();
    if digits.len() != 32 || !digits.iter().all(u8::is_ascii_hexdigit) {
        return None;
    }
    let mut text = digits.to_ascii_lowercase();
    for at in hyphens {
        text.insert(at, b'-');
    }
    Some(Cow::Owned(text))
}
