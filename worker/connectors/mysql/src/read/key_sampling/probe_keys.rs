//! Reads sampled keys, and invents probe keys that probably lie between two of them.
//!
//! A probe is a guess: the server moves it to the next existing key, and discards it if that key is
//! out of range. A probe must be a valid value of its column, or the server would scan the index.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use common::schema::{CanonicalType, Column, KeyBound};
use connector_base::shared::read::key_histogram::{CutRequest, interpolate};
use jiff::SignedDuration;
use jiff::civil::{DateTime, datetime};
use uuid::Uuid;

use crate::catalog::type_mapping::{TypeClass, type_class};
use crate::connection::quote::quote_ident;
use crate::connection::session::TextRow;

/// Maximum number of probes for one segment in one round.
const PROBES_MAX: usize = 128;
/// Number of hexadecimal digits of a binary string that are interpolated.
const HEX_DIGITS: usize = 16;
/// The byte orders in which MariaDB sorts a `UUID`, depending on its version and the server's.
const UUID_BYTE_ORDERS: [[usize; 16]; 2] = [
    [0, 1, 2, 3, 4, 5, 6, 7, 8, 9, 10, 11, 12, 13, 14, 15],
    [10, 11, 12, 13, 14, 15, 8, 9, 6, 7, 4, 5, 0, 1, 2, 3],
];

/// A key that the server returned.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct SampledKey {
    pub bound: KeyBound,
    /// Each value in the form that is interpolated: Unicode for text, hexadecimal for bytes.
    values: Vec<String>,
}

impl SampledKey {
    /// Returns the `SELECT` list that [`SampledKey::parse`] expects.
    pub(crate) fn select_list(columns: &[Column]) -> String {
        let value = |column: &Column| match type_class(&column.native_type) {
            TypeClass::Text => format!("CONVERT({} USING utf8mb4)", quote_ident(&column.name)),
            _ => bound_expression(column),
        };
        let list = columns
            .iter()
            .map(bound_expression)
            .chain(columns.iter().map(value));
        list.collect::<Vec<_>>().join(", ")
    }

    pub(super) fn parse(columns: &[Column], row: &TextRow) -> Option<SampledKey> {
        let (cells, values) = row.split_at_checked(columns.len())?;
        let literals = columns.iter().zip(cells);
        let literals = literals.map(|(column, cell)| Some(bound_literal(column, cell.as_ref()?)));
        Some(SampledKey {
            bound: KeyBound(literals.collect::<Option<_>>()?),
            values: values
                .iter()
                .cloned()
                .map(Option::unwrap_or_default)
                .collect(),
        })
    }
}

/// Returns the expression that selects a key column in the form that [`bound_literal`] expects.
fn bound_expression(column: &Column) -> String {
    let name = quote_ident(&column.name);
    match type_class(&column.native_type) {
        TypeClass::Text | TypeClass::Binary | TypeClass::Json => format!("HEX({name})"),
        TypeClass::Bit => format!("CAST({name} AS UNSIGNED)"),
        TypeClass::Integer
        | TypeClass::Number
        | TypeClass::Float
        | TypeClass::Temporal
        | TypeClass::EnumOrSet
        | TypeClass::UuidOrInet => name,
    }
}

/// Formats a sampled key value as an SQL literal.
fn bound_literal(column: &Column, cell: &str) -> String {
    match type_class(&column.native_type) {
        TypeClass::Text | TypeClass::Binary | TypeClass::Json => {
            let charset = column.charset.as_deref().unwrap_or("binary");
            format!("_{charset} X'{cell}'")
        }
        TypeClass::Temporal if !matches!(column.canonical, CanonicalType::Year) => {
            format!("'{cell}'")
        }
        TypeClass::UuidOrInet => format!("'{cell}'"),
        _ => cell.to_owned(),
    }
}

/// Returns key prefixes at which to probe a segment. They vary the first column in which its ends
/// differ. The collation may ignore that difference, so each further attempt adds a column.
pub(super) fn probes(columns: &[Column], request: &CutRequest<SampledKey>) -> Vec<KeyBound> {
    let (first, last) = (&request.segment.first, &request.segment.last);
    let differing = (0..columns.len()).filter(|at| first.bound.0[*at] != last.bound.0[*at]);
    let mut probes = Vec::new();
    for at in differing.take(1 + request.attempt as usize) {
        let ends = [first.values[at].as_str(), last.values[at].as_str()];
        let mut literals = literals_between(&columns[at], ends, request).unwrap_or_default();
        if literals.is_empty() || (request.attempt > 0 && at + 1 < columns.len()) {
            literals.push(last.bound.0[at].clone());
        }
        let prefix = &last.bound.0[..at];
        probes.extend(
            literals
                .into_iter()
                .map(|literal| KeyBound([prefix, &[literal]].concat())),
        );
    }
    thin_evenly(probes, PROBES_MAX)
}

/// Keeps at most `count` items, which divide the list into equal parts.
pub(crate) fn thin_evenly<T: Clone>(items: Vec<T>, count: usize) -> Vec<T> {
    if items.len() <= count {
        return items;
    }
    (1..=count)
        .map(|no| items[no * items.len() / (count + 1)].clone())
        .collect()
}

fn literals_between(
    column: &Column,
    ends: [&str; 2],
    request: &CutRequest<SampledKey>,
) -> Option<Vec<String>> {
    let parts = request.parts << request.attempt;
    let cells = match type_class(&column.native_type) {
        TypeClass::Text => {
            let texts = texts_between(ends, request.attempt);
            return Some(texts.iter().map(|text| text_probe(column, text)).collect());
        }
        TypeClass::Binary => bytes_between(ends, parts),
        TypeClass::UuidOrInet => {
            uuids_between(ends, parts).or_else(|| addresses_between(ends, parts))
        }
        TypeClass::Temporal if column.canonical.is_dated() => dates_between(ends, parts),
        TypeClass::Temporal if ends[1].contains(':') => times_between(ends, parts),
        _ => numbers_between(ends, parts),
    };
    Some(
        cells?
            .iter()
            .map(|cell| bound_literal(column, cell))
            .collect(),
    )
}

/// Interpolates between two values of a type that `parse` and `format` map to and from integers.
fn values_between(
    [first, last]: [&str; 2],
    parts: usize,
    parse: impl Fn(&str) -> Option<i128>,
    format: impl Fn(i128) -> String,
) -> Option<Vec<String>> {
    let numbers = interpolate(parse(first)?, parse(last)?, parts);
    Some(numbers.into_iter().map(format).collect())
}

fn numbers_between(ends: [&str; 2], parts: usize) -> Option<Vec<String>> {
    let scale = ends[1]
        .split_once('.')
        .map_or(0, |(_, fraction)| fraction.len());
    let format = |number: i128| {
        let mut text = format!("{number:+0width$}", width = scale + 2);
        if scale > 0 {
            text.insert(text.len() - scale, '.');
        }
        text.replace('+', "")
    };
    values_between(
        ends,
        parts,
        |text| text.replace('.', "").parse().ok(),
        format,
    )
}

fn bytes_between([first, last]: [&str; 2], parts: usize) -> Option<Vec<String>> {
    let shared = first
        .bytes()
        .zip(last.bytes())
        .take_while(|(a, b)| a == b)
        .count()
        / 2
        * 2;
    let digits = (first.len().max(last.len()) - shared).min(HEX_DIGITS);
    let parse =
        |hex: &str| i128::from_str_radix(&format!("{:0<digits$.digits$}", &hex[shared..]), 16).ok();
    let format = |number| format!("{}{number:0digits$X}", &last[..shared]);
    values_between([first, last], parts, parse, format)
}

fn dates_between(ends: [&str; 2], parts: usize) -> Option<Vec<String>> {
    // The origin is valid in every date type, and stands in for zero dates.
    let origin = datetime(1970, 1, 2, 0, 0, 0, 0);
    let parse = |text: &str| {
        let date: DateTime = text.parse().unwrap_or(origin);
        Some(date.duration_since(origin).as_micros())
    };
    let format = |micros: i128| {
        let date = origin.saturating_add(SignedDuration::from_micros(micros as i64));
        let mut text = format!("{date:.6}").replace('T', " ");
        text.truncate(ends[1].len());
        text
    };
    let mut dates = values_between(ends, parts, parse, format)?;
    dates.dedup();
    Some(dates)
}

fn times_between(ends: [&str; 2], parts: usize) -> Option<Vec<String>> {
    let parse = |text: &str| {
        let mut fields = text.trim_start_matches('-').split([':', '.']).take(3);
        let seconds = fields.try_fold(0, |sum: i128, field| {
            Some(sum * 60 + field.parse::<i128>().ok()?)
        })?;
        Some(if text.starts_with('-') {
            -seconds
        } else {
            seconds
        })
    };
    let format = |seconds: i128| {
        let (sign, seconds) = (if seconds < 0 { "-" } else { "" }, seconds.abs());
        format!(
            "{sign}{}:{:02}:{:02}",
            seconds / 3_600,
            seconds / 60 % 60,
            seconds % 60
        )
    };
    values_between(ends, parts, parse, format)
}

fn uuids_between(ends: [&str; 2], parts: usize) -> Option<Vec<String>> {
    let last = Uuid::parse_str(ends[1]).ok()?.into_bytes();
    let mut uuids = Vec::new();
    for order in UUID_BYTE_ORDERS {
        let parse = |text: &str| {
            let bytes = Uuid::parse_str(text).ok()?.into_bytes();
            Some(i128::from_be_bytes(order.map(|at| bytes[at])) ^ i128::MIN)
        };
        let format = |number: i128| {
            let mut bytes = [0; 16];
            for (at, byte) in order.into_iter().zip((number ^ i128::MIN).to_be_bytes()) {
                bytes[at] = byte;
            }
            // The version and variant decide whether a value is valid, and how it is sorted.
            (bytes[6], bytes[8]) = ((last[6] & 0xf0) | (bytes[6] & 0x0f), last[8]);
            Uuid::from_bytes(bytes).to_string()
        };
        uuids.extend(values_between(ends, parts, parse, format)?);
    }
    Some(uuids)
}

fn addresses_between(ends: [&str; 2], parts: usize) -> Option<Vec<String>> {
    let parse = |text: &str| match text.parse().ok()? {
        IpAddr::V4(address) => Some(i128::from(address.to_bits())),
        IpAddr::V6(address) => Some(address.to_bits() as i128 ^ i128::MIN),
    };
    let format = |number: i128| {
        if ends[1].contains(':') {
            Ipv6Addr::from_bits((number ^ i128::MIN) as u128).to_string()
        } else {
            Ipv4Addr::from_bits(number as u32).to_string()
        }
    };
    values_between(ends, parts, parse, format)
}

/// Returns prefixes of the upper end, each followed by a character that may sort between the two
/// ends. The collation is unknown, so each attempt tries later positions at which the ends differ.
fn texts_between(ends: [&str; 2], attempt: u32) -> BTreeSet<String> {
    let [first, last] = ends.map(|text| text.chars().collect::<Vec<char>>());
    let low = |at: usize| first.get(at).copied().unwrap_or(' ');
    let mut differing = (0..last.len()).filter(|at| low(*at) != last[*at]);
    let beyond_case = differing
        .clone()
        .filter(|at| low(*at).to_lowercase().ne(last[*at].to_lowercase()));
    let positions = beyond_case.skip((1 << attempt) - 1).take(1 << attempt);
    let mut texts = BTreeSet::new();
    for at in positions.chain(differing.next()) {
        for character in characters_between(low(at), last[at]) {
            texts.insert(last[..at].iter().chain([&character]).collect());
        }
    }
    texts
}

/// Returns characters that lie between two others by code point or alphabetically, and `high`.
fn characters_between(low: char, high: char) -> Vec<char> {
    let mut characters = vec![high];
    let alphabet = ('0'..='9').chain('a'..='z');
    if low.is_ascii_alphanumeric() && high.is_ascii_alphanumeric() {
        let folded = low.to_ascii_lowercase()..high.to_ascii_lowercase();
        characters.extend(
            alphabet
                .filter(|character| folded.contains(character))
                .skip(1),
        );
        characters.extend((low..high).skip(1).filter(char::is_ascii_alphanumeric));
    } else {
        let points = interpolate(low as i128, high as i128, 16).into_iter();
        characters.extend(points.filter_map(|point| char::from_u32(point as u32)));
        characters.extend(alphabet.step_by(2));
    }
    characters
}

/// Formats text as an expression that compares with `column` even if its character set lacks a
/// character.
fn text_probe(column: &Column, text: &str) -> String {
    let hex = hex::encode_upper(text.as_bytes());
    match (&column.charset, &column.collation) {
        (Some(charset), Some(collation)) if charset != "utf8mb4" => {
            format!(
                "CONVERT(_utf8mb4 X'{hex}' USING {charset}) COLLATE {}",
                quote_ident(collation)
            )
        }
        _ => format!("_utf8mb4 X'{hex}'"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn midpoints_are_valid_values() {
        for (found, expected) in [
            (numbers_between(["-0.50", "0.40"], 2), "-0.05"),
            (
                numbers_between(["0", "18446744073709551614"], 2),
                "9223372036854775807",
            ),
            (bytes_between(["AB", "AB0200"], 2), "AB0100"),
            (dates_between(["2023-02-27", "2023-03-03"], 2), "2023-03-01"),
            (
                dates_between(["0000-00-00 00:00:00", "1970-01-03 00:00:00"], 2),
                "1970-01-02 12:00:00",
            ),
            (times_between(["-03:00:00.5", "00:00:00.5"], 2), "-1:30:00"),
            (addresses_between(["10.0.0.0", "10.0.2.0"], 2), "10.0.1.0"),
            (addresses_between(["fe80::", "fe80::4"], 2), "fe80::2"),
        ] {
            assert_eq!(found.expect("both ends parse"), [expected]);
        }
    }

    #[test]
    fn text_probes_skip_differences_that_a_collation_may_ignore() {
        assert!(texts_between(["K10", "k17"], 0).contains("k14"));
        assert!(texts_between(["ä10", "a17"], 1).contains("a14"));
    }
}
