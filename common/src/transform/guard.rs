//! Value checks, which detect values that the target type cannot store before they are written. For
//! an accepted loss, the value is converted as [`Loss::accepted`] describes. Each check looks at a
//! single cell.

use std::borrow::Cow;

use crate::canonical::{date_parts, digits, expanded, int_range, is_zero_date, parts, uuid};
use crate::fidelity::Loss;
use crate::schema::{CanonicalType, Column};

/// The nonzero values of MySQL's YEAR type.
const YEARS: std::ops::RangeInclusive<i128> = 1_901..=2_155;

/// The result of checking one value against the target type.
#[derive(Debug, PartialEq, Eq)]
pub enum Fit<'a> {
    /// The target can store the value as it is.
    Fits,
    /// The target can store the same value in this notation.
    Is(Cow<'a, [u8]>),
    /// The target cannot store the value. If the loss is accepted, this replaces it; `None` means
    /// NULL.
    Becomes(Option<Cow<'a, [u8]>>),
    /// The target cannot store the value, even if the loss is accepted.
    Never,
}

/// A check of one column's values for one kind of loss.
#[derive(Debug)]
pub struct Guard {
    pub loss: Loss,
    pub accepted: bool,
    row: CanonicalType,
    target: CanonicalType,
}

impl Guard {
    /// Creates the check for a loss, or returns `None` if that loss is detected elsewhere.
    pub fn new(loss: Loss, accepted: bool, row: &Column, target: &Column) -> Option<Guard> {
        let (loss, accepted) = match loss {
            Loss::ZeroDate
            | Loss::DateRange
            | Loss::NulInText
            | Loss::NotANumber
            | Loss::NumberRange
            | Loss::NegativeZero
            | Loss::TextLength
            | Loss::NotAMember
            | Loss::InvalidText => (loss, accepted),
            // A lossy cast passes planning only if it was accepted.
            Loss::TypeCast if row.canonical.rounds_to(&target.canonical) => {
                (Loss::NumberRange, true)
            }
            // These are handled by the source reader, the target server and its unique keys,
            // respectively.
            Loss::StorageClass | Loss::TypeCast | Loss::RowIdentity => return None,
        };
        Some(Guard {
            loss,
            accepted,
            row: row.canonical.clone(),
            target: target.canonical.clone(),
        })
    }

    pub fn look<'a>(&self, cell: &'a [u8]) -> Fit<'a> {
        match self.loss {
            Loss::ZeroDate => null_if(is_zero_date(cell)),
            Loss::DateRange => null_if(is_out_of_dates(cell)),
            Loss::NotANumber => null_if(is_not_a_number(cell)),
            Loss::NulInText if cell.contains(&0) => {
                let kept = cell.iter().copied().filter(|byte| *byte != 0).collect();
                Fit::Becomes(Some(Cow::Owned(kept)))
            }
            Loss::NegativeZero if is_negative_zero(cell) => Fit::Becomes(Some(Cow::Borrowed(b"0"))),
            Loss::InvalidText => match String::from_utf8_lossy(cell) {
                Cow::Borrowed(_) => Fit::Fits,
                Cow::Owned(text) => Fit::Becomes(Some(Cow::Owned(text.into_bytes()))),
            },
            Loss::NumberRange => number(cell, &self.row, &self.target),
            Loss::TextLength => length(cell, &self.target),
            Loss::NotAMember => {
                null_if(!is_member(cell, &self.target) || !is_member(cell, &self.row))
            }
            _ => Fit::Fits,
        }
    }
}

fn null_if<'a>(unfit: bool) -> Fit<'a> {
    if unfit { Fit::Becomes(None) } else { Fit::Fits }
}

fn is_out_of_dates(cell: &[u8]) -> bool {
    match date_parts(cell) {
        Some((year, _, _)) => !(1..=9_999).contains(&year) || cell.ends_with(b" BC"),
        None => matches!(cell, b"infinity" | b"-infinity"),
    }
}

fn is_not_a_number(cell: &[u8]) -> bool {
    let unsigned = cell
        .strip_prefix(b"-")
        .or(cell.strip_prefix(b"+"))
        .unwrap_or(cell);
    let words: [&[u8]; 3] = [b"nan", b"infinity", b"inf"];
    words.iter().any(|word| unsigned.eq_ignore_ascii_case(word))
}

fn is_negative_zero(cell: &[u8]) -> bool {
    let number = || std::str::from_utf8(cell).ok()?.trim().parse::<f64>().ok();
    cell.starts_with(b"-") && number().is_some_and(|number| number == 0.0)
}

fn number<'a>(cell: &'a [u8], row: &CanonicalType, target: &CanonicalType) -> Fit<'a> {
    // NaN and infinity have their own check.
    if is_not_a_number(cell) {
        return Fit::Fits;
    }
    match target {
        CanonicalType::Bool => match cell {
            b"0" | b"1" => Fit::Fits,
            _ => Fit::Never,
        },
        CanonicalType::Int { bits, unsigned } => {
            let (low, high) = int_range(*bits, *unsigned);
            let found = in_digits(cell, 0, |number| {
                whole(number).is_some_and(|n| (low..=high).contains(&n))
            });
            match found {
                Fit::Fits => as_whole(cell),
                found => found,
            }
        }
        CanonicalType::Bit { width } => {
            let (low, high) = int_range(*width, true);
            in_digits(cell, 0, |number| {
                whole(number).is_some_and(|n| (low..=high).contains(&n))
            })
        }
        CanonicalType::Year => {
            let is_year = |year: &[u8]| whole(year).is_some_and(|y| y == 0 || YEARS.contains(&y));
            in_digits(cell, 0, is_year)
        }
        CanonicalType::Time { fraction } => {
            if is_time_of_day(cell) {
                in_fraction(cell, *fraction)
            } else {
                Fit::Never
            }
        }
        CanonicalType::DateTime { fraction } | CanonicalType::Timestamp { fraction } => {
            in_fraction(cell, *fraction)
        }
        CanonicalType::Decimal { precision, scale } => {
            let before = u32::from(precision.saturating_sub(*scale));
            let fits = |number: &[u8]| digits(number).is_some_and(|(digits, _)| digits <= before);
            in_digits(cell, usize::from(*scale), fits)
        }
        CanonicalType::Float64 => float(cell, |number| {
            let double = std::str::from_utf8(number).ok()?.parse::<f64>().ok()?;
            double.is_finite().then(|| double.to_string())
        }),
        // A float may be written with its shortest digits or with those of the equal double. For a
        // double source, the same digits can denote a different number.
        CanonicalType::Float32 => {
            let spelled = float(cell, |number| {
                let single = std::str::from_utf8(number).ok()?.parse::<f32>().ok()?;
                single.is_finite().then(|| single.to_string())
            });
            match (row, spelled) {
                (CanonicalType::Float64, _) => single(cell),
                (CanonicalType::Float32, Fit::Becomes(_)) => single(cell),
                (_, spelled) => spelled,
            }
        }
        _ => Fit::Fits,
    }
}

/// Checks that a time has at most `most` fractional digits, and truncates it otherwise.
fn in_fraction(cell: &[u8], most: u8) -> Fit<'_> {
    let Some(point) = cell.iter().position(|byte| *byte == b'.') else {
        return Fit::Fits;
    };
    let digits = cell[point + 1..].iter().take_while(|b| b.is_ascii_digit());
    let end = point + 1 + digits.count();
    let kept = end.min(point + 1 + usize::from(most));
    if cell[kept..end].iter().all(|digit| *digit == b'0') {
        return Fit::Fits;
    }
    let before = if most == 0 { point } else { kept };
    Fit::Becomes(Some(Cow::Owned([&cell[..before], &cell[end..]].concat())))
}

/// Returns whether the time is between `00:00:00` and `24:00:00`.
fn is_time_of_day(cell: &[u8]) -> bool {
    let hours = cell.split(|byte| *byte == b':').next().unwrap_or_default();
    match whole(hours) {
        Some(0..=23) => !cell.starts_with(b"-"),
        Some(24) => cell[hours.len()..].iter().all(|byte| b":0.".contains(byte)),
        _ => false,
    }
}

/// Checks whether a double is exactly representable in single precision.
fn single(cell: &[u8]) -> Fit<'_> {
    let double = std::str::from_utf8(cell)
        .ok()
        .and_then(|text| text.parse::<f64>().ok());
    let Some(double) = double else {
        return Fit::Never;
    };
    let single = double as f32;
    if f64::from(single) == double {
        return Fit::Fits;
    }
    if single.is_finite() {
        // Print it as a double, because it will be read back as one.
        Fit::Becomes(Some(Cow::Owned(f64::from(single).to_string().into_bytes())))
    } else {
        Fit::Never
    }
}

fn whole(number: &[u8]) -> Option<i128> {
    let text = std::str::from_utf8(number).ok()?;
    let text = text.split_once('.').map_or(text, |(before, _)| before);
    text.parse().ok()
}

/// Rewrites an integral number in integer notation, since not every engine accepts `7.00` as an
/// integer.
fn as_whole(cell: &[u8]) -> Fit<'_> {
    let point = |text: &[u8]| text.iter().position(|byte| *byte == b'.');
    match (point(cell), parts(cell)) {
        (None, Some(_)) => Fit::Fits,
        (Some(end), Some(_)) if end > 0 => Fit::Is(Cow::Borrowed(&cell[..end])),
        _ => {
            let mut text = expanded(cell).unwrap_or_else(|| cell.to_vec());
            text.truncate(point(&text).unwrap_or(text.len()));
            Fit::Is(Cow::Owned(text))
        }
    }
}

/// Checks that a number has at most `scale` fractional digits and satisfies `fits`. Rounds it if it
/// has more.
fn in_digits(cell: &[u8], scale: usize, fits: impl Fn(&[u8]) -> bool) -> Fit<'_> {
    let plain = match parts(cell) {
        Some(_) => Cow::Borrowed(cell),
        None => match expanded(cell) {
            Some(text) => Cow::Owned(text),
            None => return Fit::Never,
        },
    };
    let Some((before, after)) = parts(&plain) else {
        return Fit::Never;
    };
    if after.len() <= scale {
        return if fits(&plain) { Fit::Fits } else { Fit::Never };
    }
    let rounded = round(before, after, scale, plain.starts_with(b"-"));
    if fits(&rounded) {
        Fit::Becomes(Some(Cow::Owned(rounded)))
    } else {
        Fit::Never
    }
}

/// Rounds half away from zero, as all supported engines do for decimals.
fn round(before: &[u8], after: &[u8], scale: usize, negative: bool) -> Vec<u8> {
    let mut all: Vec<u8> = [b"0", before, &after[..scale]].concat();
    if after[scale] >= b'5' {
        for digit in all.iter_mut().rev() {
            if *digit == b'9' {
                *digit = b'0';
            } else {
                *digit += 1;
                break;
            }
        }
    }
    let (before, after) = all.split_at(all.len() - scale);
    let zeros = before.iter().take_while(|digit| **digit == b'0').count();
    let before = &before[zeros.min(before.len() - 1)..];
    let mut text = Vec::with_capacity(all.len() + 2);
    if negative && all.iter().any(|digit| *digit != b'0') {
        text.push(b'-');
    }
    text.extend_from_slice(before);
    if scale > 0 {
        text.push(b'.');
        text.extend_from_slice(after);
    }
    text
}

/// Checks that a decimal number survives a round trip through binary floating point.
fn float(cell: &[u8], nearest: impl Fn(&[u8]) -> Option<String>) -> Fit<'_> {
    let Some(back) = nearest(cell) else {
        return Fit::Never;
    };
    let expand = |text: &[u8]| match parts(text) {
        Some(_) => Some(text.to_vec()),
        None => expanded(text),
    };
    let (given, held) = (expand(cell), expand(back.as_bytes()));
    let same = given.as_deref().and_then(parts) == held.as_deref().and_then(parts);
    if same {
        Fit::Fits
    } else {
        Fit::Becomes(Some(Cow::Owned(back.into_bytes())))
    }
}

fn length<'a>(cell: &'a [u8], target: &CanonicalType) -> Fit<'a> {
    let end = match target {
        CanonicalType::Text {
            max_chars: Some(most),
        } if cell.len() > *most as usize => {
            let starts = (0..cell.len()).filter(|at| cell[*at] & 0xC0 != 0x80);
            { starts }.nth(*most as usize)
        }
        CanonicalType::Bytes {
            max_len: Some(most),
        } => Some(*most as usize).filter(|most| cell.len() > *most),
        _ => None,
    };
    match end {
        None => Fit::Fits,
        Some(end) => Fit::Becomes(Some(Cow::Borrowed(&cell[..end]))),
    }
}

fn is_member(cell: &[u8], ty: &CanonicalType) -> bool {
    let known = |values: &[String], part: &[u8]| values.iter().any(|v| v.as_bytes() == part);
    match ty {
        CanonicalType::Enum { values } => known(values, cell),
        CanonicalType::Uuid => uuid(cell).is_some(),
        CanonicalType::Set { values } => {
            cell.is_empty()
                || cell
                    .split(|byte| *byte == b',')
                    .all(|part| known(values, part))
        }
        _ => true,
    }
}
