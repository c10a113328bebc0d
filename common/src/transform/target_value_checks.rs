//! Value checks, which detect values that the target type cannot store before they are written. For
//! an accepted loss, the value is converted as [`Loss::accepted`] describes. Each check looks at a
//! single cell.

use std::borrow::Cow;

use crate::plan::data_loss::{ColumnVerdict, Loss};
use crate::row::canonical_text::{
    canonical_uuid, date_parts, decimal_digit_counts, expand_exponent, int_range, is_zero_date,
    split_decimal, trim_fraction_zeros,
};
use crate::row::conversion::temporal::next_time;
use crate::row::conversion::{Converter, is_all_zero_date};
use crate::schema::{CanonicalType, Column, StoredForm};

/// The nonzero values of MySQL's YEAR type.
const YEAR_RANGE: std::ops::RangeInclusive<i128> = 1_901..=2_155;

/// The result of checking one value against the target type.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum ValueFit<'a> {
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
pub(super) struct ValueCheck {
    pub loss: Loss,
    pub accepted: bool,
    /// Whether excess fractional seconds are rounded instead of truncated.
    pub rounds_times: bool,
    source_type: CanonicalType,
    target_type: CanonicalType,
    /// The column's conversion. The check for [`Loss::InvalidValue`] applies it.
    conversion: Option<Converter>,
    /// Whether the check precedes the conversion, and finds the values that it does not convert exactly.
    precedes_conversion: bool,
    /// The number of decimal places to which the target rounds a floating-point number.
    float_scale: Option<u8>,
    /// Whether the target stores a number as a 64-bit integer or a double.
    is_inexact_decimal: bool,
}

impl ValueCheck {
    /// Returns the checks of a column in the order in which they run.
    pub(super) fn for_column(
        verdict: &ColumnVerdict,
        row: &Column,
        target: &Column,
    ) -> Vec<ValueCheck> {
        let mut losses = Vec::from_iter(
            verdict
                .losses
                .iter()
                .map(|possible| (possible.loss, possible.accepted)),
        );
        let conversion = verdict.converter();
        if conversion
            .as_ref()
            .is_some_and(|converter| !converter.can_fail())
        {
            losses.push((Loss::InvalidValue, false));
        }
        // Repair invalid text first, since that can change its length. The others check converted values.
        losses.sort_by_key(|(loss, _)| (*loss != Loss::InvalidText, *loss != Loss::InvalidValue));
        let check = |(loss, accepted)| {
            Some(ValueCheck {
                conversion: conversion.clone(),
                ..ValueCheck::new(loss, accepted, row, target)?
            })
        };
        let may_be_inexact = conversion
            .iter()
            .any(|converter| converter.inexact_values().is_some());
        let rounding = losses
            .iter()
            .copied()
            .find(|(loss, _)| may_be_inexact && *loss == Loss::NumberRange);
        let first = rounding.and_then(check).map(|check| ValueCheck {
            precedes_conversion: true,
            ..check
        });
        first
            .into_iter()
            .chain(losses.into_iter().filter_map(check))
            .collect()
    }

    /// Describes the values that the check finds, and what becomes of one if the loss is accepted.
    pub(super) fn describe(&self) -> (&'static str, &'static str) {
        if self.loss == Loss::NumberRange && self.target_type == CanonicalType::Bool {
            let values = "numbers other than 0 and 1 in a column that is, or is cast to, boolean";
            return (values, self.loss.accepted());
        }
        let converter = self
            .conversion
            .as_ref()
            .filter(|_| self.precedes_conversion);
        converter
            .and_then(Converter::inexact_values)
            .unwrap_or((self.loss.title(), self.loss.accepted()))
    }

    /// Creates the check for a loss, or returns `None` if that loss is detected elsewhere.
    pub(super) fn new(
        loss: Loss,
        accepted: bool,
        row: &Column,
        target: &Column,
    ) -> Option<ValueCheck> {
        let (loss, accepted) = match loss {
            Loss::ZeroDate
            | Loss::DateRange
            | Loss::NulInText
            | Loss::NotANumber
            | Loss::NumberRange
            | Loss::NegativeZero
            | Loss::TextLength
            | Loss::NotAMember
            | Loss::InvalidValue
            | Loss::InvalidText => (loss, accepted),
            // A lossy cast passes planning only if it was accepted.
            Loss::TypeCast if row.canonical.rounds_to(&target.canonical) => {
                (Loss::NumberRange, true)
            }
            // These are handled by the source reader, the target server, its unique keys and
            // `Latin1Check`, respectively.
            Loss::StorageClass | Loss::TypeCast | Loss::RowIdentity | Loss::Utf8InLatin1 => {
                return None;
            }
        };
        Some(ValueCheck {
            loss,
            accepted,
            rounds_times: false,
            source_type: row.canonical.clone(),
            target_type: target.canonical.clone(),
            conversion: None,
            precedes_conversion: false,
            float_scale: target.float_scale(),
            is_inexact_decimal: target.stored_as == Some(StoredForm::Number),
        })
    }

    pub(super) fn look<'a>(&self, cell: &'a [u8]) -> ValueFit<'a> {
        use CanonicalType as T;
        let fit = self.check(cell);
        if self.rounds_times
            && !self.precedes_conversion
            && self.loss == Loss::NumberRange
            && let T::Time { fraction } | T::DateTime { fraction } | T::Timestamp { fraction } =
                self.target_type
            && let ValueFit::Becomes(Some(truncated)) = &fit
            && let Some(point) = cell.iter().position(|byte| *byte == b'.')
            && cell.get(point + 1 + usize::from(fraction)) >= Some(&b'5')
        {
            let next = std::str::from_utf8(truncated)
                .ok()
                .and_then(|time| next_time(time, fraction));
            return next.map_or(ValueFit::Never, |time| {
                ValueFit::Becomes(Some(time.into_bytes().into()))
            });
        }
        fit
    }

    fn check<'a>(&self, cell: &'a [u8]) -> ValueFit<'a> {
        match self.loss {
            _ if self.precedes_conversion => match &self.conversion {
                Some(converter) if !converter.is_exact(cell) => {
                    ValueFit::Becomes(Some(cell.into()))
                }
                _ => ValueFit::Fits,
            },
            Loss::ZeroDate => null_if(is_zero_date(cell)),
            Loss::DateRange => null_if(
                is_date_out_of_range(cell)
                    && !(self.conversion.is_some() && is_all_zero_date(cell)),
            ),
            Loss::InvalidValue => match self
                .conversion
                .as_ref()
                .and_then(|converter| converter.apply(cell))
            {
                Some(converted) if converted == cell => ValueFit::Fits,
                Some(converted) => ValueFit::Is(converted),
                None => ValueFit::Becomes(None),
            },
            Loss::NulInText if self.target_type == CanonicalType::Json => check_json_escapes(cell),
            // A duration is not limited to a day.
            Loss::NumberRange
                if self.conversion.is_some()
                    && matches!(self.source_type, CanonicalType::Time { .. }) =>
            {
                match self.target_type {
                    CanonicalType::Time { fraction } => check_time_precision(cell, fraction),
                    _ => check_time_precision(cell, 6),
                }
            }
            Loss::NotANumber => null_if(is_not_a_number(cell)),
            Loss::NulInText if cell.contains(&0) => {
                let stripped = cell.iter().copied().filter(|byte| *byte != 0).collect();
                ValueFit::Becomes(Some(Cow::Owned(stripped)))
            }
            Loss::NegativeZero if is_negative_zero(cell) => {
                ValueFit::Becomes(Some(Cow::Borrowed(b"0")))
            }
            Loss::InvalidText => match String::from_utf8_lossy(cell) {
                Cow::Borrowed(_) => ValueFit::Fits,
                Cow::Owned(text) => ValueFit::Becomes(Some(Cow::Owned(text.into_bytes()))),
            },
            Loss::NumberRange if self.is_inexact_decimal => {
                check_stored_number(cell, &self.source_type, &self.target_type)
            }
            Loss::NumberRange => match self.float_scale {
                Some(scale) => check_float_scale(cell, scale, &self.source_type, &self.target_type),
                None => check_number(cell, &self.source_type, &self.target_type),
            },
            Loss::TextLength => check_length(cell, &self.target_type),
            Loss::NotAMember => {
                null_if(!is_member(cell, &self.target_type) || !is_member(cell, &self.source_type))
            }
            _ => ValueFit::Fits,
        }
    }
}

fn null_if<'a>(unfit: bool) -> ValueFit<'a> {
    if unfit {
        ValueFit::Becomes(None)
    } else {
        ValueFit::Fits
    }
}

/// Checks that a JSON document has no escaped NUL character.
fn check_json_escapes(cell: &[u8]) -> ValueFit<'_> {
    const NUL: &[u8] = br"\u0000";
    if !cell.contains(&b'\\') {
        return ValueFit::Fits;
    }
    let (mut kept, mut rest) = (Vec::new(), cell);
    while let Some(first) = rest.first() {
        if let Some(after) = rest.strip_prefix(NUL) {
            rest = after;
            continue;
        }
        let length = if *first == b'\\' {
            rest.len().min(2)
        } else {
            1
        };
        kept.extend_from_slice(&rest[..length]);
        rest = &rest[length..];
    }
    if kept.len() == cell.len() {
        ValueFit::Fits
    } else {
        ValueFit::Becomes(Some(kept.into()))
    }
}

fn is_date_out_of_range(cell: &[u8]) -> bool {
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

fn check_number<'a>(cell: &'a [u8], row: &CanonicalType, target: &CanonicalType) -> ValueFit<'a> {
    // NaN and infinity have their own check.
    if is_not_a_number(cell) {
        return ValueFit::Fits;
    }
    match target {
        CanonicalType::Bool => match cell {
            b"0" | b"1" => ValueFit::Fits,
            _ => ValueFit::Never,
        },
        CanonicalType::Int { bits, unsigned } => {
            let (low, high) = int_range(*bits, *unsigned);
            let found = check_scale(cell, 0, |number| {
                integer_part(number).is_some_and(|n| (low..=high).contains(&n))
            });
            match found {
                ValueFit::Fits => to_integer_notation(cell),
                found => found,
            }
        }
        CanonicalType::Bit { width } => {
            let (low, high) = int_range(*width, true);
            check_scale(cell, 0, |number| {
                integer_part(number).is_some_and(|n| (low..=high).contains(&n))
            })
        }
        CanonicalType::Year => {
            let is_year =
                |year: &[u8]| integer_part(year).is_some_and(|y| y == 0 || YEAR_RANGE.contains(&y));
            check_scale(cell, 0, is_year)
        }
        CanonicalType::Time { fraction } => {
            if is_time_of_day(cell) {
                check_time_precision(cell, *fraction)
            } else {
                ValueFit::Never
            }
        }
        CanonicalType::DateTime { fraction } | CanonicalType::Timestamp { fraction } => {
            check_time_precision(cell, *fraction)
        }
        CanonicalType::Decimal { precision, scale } => {
            let before = u32::from(precision.saturating_sub(*scale));
            let fits = |number: &[u8]| {
                decimal_digit_counts(number).is_some_and(|(digits, _)| digits <= before)
            };
            check_scale(cell, usize::from(*scale), fits)
        }
        CanonicalType::Float64 => check_float_round_trip(cell, |number| {
            let double = std::str::from_utf8(number).ok()?.parse::<f64>().ok()?;
            double.is_finite().then(|| double.to_string())
        }),
        // A float may be written with its shortest digits or with those of the equal double. For a
        // double source, the same digits can denote a different number.
        CanonicalType::Float32 => {
            let fit = check_float_round_trip(cell, |number| {
                let single = std::str::from_utf8(number).ok()?.parse::<f32>().ok()?;
                single.is_finite().then(|| single.to_string())
            });
            match (row, fit) {
                (CanonicalType::Float64, _) => check_single_precision(cell),
                (CanonicalType::Float32, ValueFit::Becomes(_)) => check_single_precision(cell),
                (_, fit) => fit,
            }
        }
        _ => ValueFit::Fits,
    }
}

/// Checks that a number fits its target type, and also a signed 64-bit integer or a double. An integer
/// type is never rounded to a double, because its values identify something.
fn check_stored_number<'a>(
    cell: &'a [u8],
    row: &CanonicalType,
    target: &CanonicalType,
) -> ValueFit<'a> {
    let (number, mut is_rounded) = match check_number(cell, row, target) {
        ValueFit::Fits => (Cow::Borrowed(cell), false),
        ValueFit::Is(number) => (number, false),
        ValueFit::Becomes(Some(number)) => (number, true),
        unfit => return unfit,
    };
    let integer = parse::<i64>(trim_fraction_zeros(&number));
    let replacement = match integer {
        // With a decimal point, such an integer would be stored through a double.
        Some(int) if int.unsigned_abs() > 1_u64 << f64::MANTISSA_DIGITS => {
            Some(int.to_string().into_bytes())
        }
        Some(_) => None,
        None if matches!(target, CanonicalType::Int { .. }) && !is_not_a_number(cell) => {
            return ValueFit::Never;
        }
        None => match check_number(&number, row, &CanonicalType::Float64) {
            ValueFit::Becomes(nearest) => {
                is_rounded = true;
                nearest.map(Cow::into_owned)
            }
            ValueFit::Never => return ValueFit::Never,
            _ => None,
        },
    };
    match replacement.map_or(number, Cow::Owned) {
        stored if is_rounded => ValueFit::Becomes(Some(stored)),
        stored if *stored == *cell => ValueFit::Fits,
        stored => ValueFit::Is(stored),
    }
}

fn parse<V: std::str::FromStr>(cell: &[u8]) -> Option<V> {
    std::str::from_utf8(cell).ok()?.parse().ok()
}

/// Rounds to `scale` decimal places in the server's own arithmetic, which turns 1.14 into
/// 1.1400000000000001.
fn check_float_scale<'a>(
    cell: &'a [u8],
    scale: u8,
    row: &CanonicalType,
    target: &CanonicalType,
) -> ValueFit<'a> {
    // NaN and infinity have their own check.
    let Some(given) = parse::<f64>(cell).filter(|number| number.is_finite()) else {
        return check_number(cell, row, target);
    };
    let held_as = |number: f64| match target {
        CanonicalType::Float32 => f64::from(number as f32),
        _ => number,
    };
    let (whole, unit) = (given.floor(), 10_u128.pow(u32::from(scale).min(38)) as f64);
    let stored = held_as(whole + ((given - whole) * unit).round_ties_even() / unit);
    if stored == held_as(given) {
        check_number(cell, row, target)
    } else {
        ValueFit::Becomes(Some(stored.to_string().into_bytes().into()))
    }
}

/// Checks that a time has at most `digits_max` fractional digits, and truncates it otherwise.
fn check_time_precision(cell: &[u8], digits_max: u8) -> ValueFit<'_> {
    let Some(point) = cell.iter().position(|byte| *byte == b'.') else {
        return ValueFit::Fits;
    };
    let digits = cell[point + 1..].iter().take_while(|b| b.is_ascii_digit());
    let end = point + 1 + digits.count();
    let cutoff = end.min(point + 1 + usize::from(digits_max));
    if cell[cutoff..end].iter().all(|digit| *digit == b'0') {
        return ValueFit::Fits;
    }
    let before = if digits_max == 0 { point } else { cutoff };
    ValueFit::Becomes(Some(Cow::Owned([&cell[..before], &cell[end..]].concat())))
}

/// Returns whether the time is between `00:00:00` and `24:00:00`.
fn is_time_of_day(cell: &[u8]) -> bool {
    let hours = cell.split(|byte| *byte == b':').next().unwrap_or_default();
    match integer_part(hours) {
        Some(0..=23) => !cell.starts_with(b"-"),
        Some(24) => cell[hours.len()..].iter().all(|byte| b":0.".contains(byte)),
        _ => false,
    }
}

/// Checks whether a double is exactly representable in single precision.
fn check_single_precision(cell: &[u8]) -> ValueFit<'_> {
    let double = std::str::from_utf8(cell)
        .ok()
        .and_then(|text| text.parse::<f64>().ok());
    let Some(double) = double else {
        return ValueFit::Never;
    };
    let single = double as f32;
    if f64::from(single) == double {
        return ValueFit::Fits;
    }
    if single.is_finite() {
        // Print it as a double, because it will be read back as one.
        ValueFit::Becomes(Some(Cow::Owned(f64::from(single).to_string().into_bytes())))
    } else {
        ValueFit::Never
    }
}

fn integer_part(number: &[u8]) -> Option<i128> {
    let text = std::str::from_utf8(number).ok()?;
    let text = text.split_once('.').map_or(text, |(before, _)| before);
    text.parse().ok()
}

/// Rewrites an integral number in integer notation, since not every engine accepts `7.00` as an
/// integer.
fn to_integer_notation(cell: &[u8]) -> ValueFit<'_> {
    let point = |text: &[u8]| text.iter().position(|byte| *byte == b'.');
    match (point(cell), split_decimal(cell)) {
        (None, Some(_)) => ValueFit::Fits,
        (Some(end), Some(_)) if end > 0 => ValueFit::Is(Cow::Borrowed(&cell[..end])),
        _ => {
            let mut text = expand_exponent(cell).unwrap_or_else(|| cell.to_vec());
            text.truncate(point(&text).unwrap_or(text.len()));
            ValueFit::Is(Cow::Owned(text))
        }
    }
}

/// Checks that a number has at most `scale` fractional digits and satisfies `fits`. Rounds it if it
/// has more.
fn check_scale(cell: &[u8], scale: usize, fits: impl Fn(&[u8]) -> bool) -> ValueFit<'_> {
    let plain = match split_decimal(cell) {
        Some(_) => Cow::Borrowed(cell),
        None => match expand_exponent(cell) {
            Some(text) => Cow::Owned(text),
            None => return ValueFit::Never,
        },
    };
    let Some((before, after)) = split_decimal(&plain) else {
        return ValueFit::Never;
    };
    if after.len() <= scale {
        return if fits(&plain) {
            ValueFit::Fits
        } else {
            ValueFit::Never
        };
    }
    let rounded = round(before, after, scale, plain.starts_with(b"-"));
    if fits(&rounded) {
        ValueFit::Becomes(Some(Cow::Owned(rounded)))
    } else {
        ValueFit::Never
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
fn check_float_round_trip(cell: &[u8], nearest: impl Fn(&[u8]) -> Option<String>) -> ValueFit<'_> {
    let Some(back) = nearest(cell) else {
        return ValueFit::Never;
    };
    let expand = |text: &[u8]| match split_decimal(text) {
        Some(_) => Some(text.to_vec()),
        None => expand_exponent(text),
    };
    let (given, held) = (expand(cell), expand(back.as_bytes()));
    let same = given.as_deref().and_then(split_decimal) == held.as_deref().and_then(split_decimal);
    if same {
        ValueFit::Fits
    } else {
        ValueFit::Becomes(Some(Cow::Owned(back.into_bytes())))
    }
}

fn check_length<'a>(cell: &'a [u8], target: &CanonicalType) -> ValueFit<'a> {
    let end = match target {
        CanonicalType::Text {
            max_chars: Some(max),
        } if cell.len() > *max as usize => {
            let starts = (0..cell.len()).filter(|at| cell[*at] & 0xC0 != 0x80);
            { starts }.nth(*max as usize)
        }
        CanonicalType::Bytes { max_len: Some(max) } => {
            Some(*max as usize).filter(|max| cell.len() > *max)
        }
        _ => None,
    };
    match end {
        None => ValueFit::Fits,
        Some(end) => ValueFit::Becomes(Some(Cow::Borrowed(&cell[..end]))),
    }
}

fn is_member(cell: &[u8], ty: &CanonicalType) -> bool {
    let known = |values: &[String], part: &[u8]| values.iter().any(|v| v.as_bytes() == part);
    match ty {
        CanonicalType::Enum { values } => known(values, cell),
        CanonicalType::Uuid => canonical_uuid(cell).is_some(),
        CanonicalType::Set { values } => {
            cell.is_empty()
                || cell
                    .split(|byte| *byte == b',')
                    .all(|part| known(values, part))
        }
        _ => true,
    }
}
