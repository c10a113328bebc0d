//! Prints the floating-point numbers of servers before PostgreSQL 12 as newer servers do.
//!
//! Those servers print 0.1 as `0.100000000000000006`. The value is exact, but digests and row
//! comparisons use the text. Only the notation changes, and only where the column's type has a
//! floating-point number: text inside a composite value is never touched.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::fmt::LowerExp;
use std::ops::Range;
use std::str::FromStr;

/// One step from a value to the floating-point numbers in it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Step {
    /// Every element of an array, or both bounds of a range.
    Elements,
    /// The field of a composite value at this zero-based position.
    Field(usize),
    Real,
    /// All numbers of a `double precision` or geometric value.
    Double,
}

/// A byte of an unquoted value, and its offset in the original text.
type LocatedByte = (u8, usize);

/// The paths to the floating-point numbers of each column, by zero-based column position.
#[derive(Clone, Debug, Default)]
pub(crate) struct FloatColumns(BTreeMap<usize, Vec<Vec<Step>>>);

impl FloatColumns {
    /// Returns the query whose only value [`FloatColumns::parse`] takes. `types` is an SQL array of
    /// the columns' type OIDs.
    pub(crate) fn query(types: &str) -> String {
        format!(
            "WITH RECURSIVE part(type, path) AS (SELECT type, (no - 1)::text FROM unnest({types}) WITH \
             ORDINALITY c(type, no) UNION ALL SELECT n.type, p.path || n.step FROM part p JOIN pg_type t \
             ON t.oid = p.type, LATERAL (SELECT t.typbasetype, ''::text WHERE t.typtype = 'd' UNION ALL \
             SELECT t.typelem, ' elements' WHERE t.typinput = 'array_in'::regproc UNION ALL SELECT \
             rngsubtype, ' elements' FROM pg_range WHERE rngtypid = t.oid UNION ALL SELECT atttypid, ' ' \
             || row_number() OVER (ORDER BY attnum) - 1 FROM pg_attribute WHERE attrelid = t.typrelid \
             AND attnum > 0 AND NOT attisdropped) n(type, step)) SELECT coalesce(string_agg(p.path || ' ' \
             || t.typname, ','), '') FROM part p JOIN pg_type t ON t.oid = p.type WHERE t.typtype = 'b' AND \
             t.typname IN ('float4', 'float8', 'point', 'line', 'lseg', 'box', 'path', 'polygon', \
             'circle', 'cube')"
        )
    }

    pub(crate) fn parse(paths: Option<String>) -> FloatColumns {
        let mut columns = FloatColumns::default();
        for path in paths.unwrap_or_default().split(',') {
            let mut words = path.split(' ');
            let Some(Ok(column)) = words.next().map(str::parse) else {
                continue;
            };
            let steps = words.map(|word| match word {
                "elements" => Step::Elements,
                "float4" => Step::Real,
                word => word.parse().map_or(Step::Double, Step::Field),
            });
            columns.0.entry(column).or_default().push(steps.collect());
        }
        columns
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Rewrites a line of COPY text.
    pub(crate) fn rewrite_line(&self, line: &[u8]) -> Vec<u8> {
        let cells = line.split(|byte| *byte == b'\t').enumerate();
        Vec::from_iter(cells.map(|(column, cell)| self.rewrite(column, cell, true))).join(&b'\t')
    }

    /// Rewrites the text of one value, which has the backslash escapes of COPY if `is_escaped`.
    pub(crate) fn rewrite<'a>(
        &self,
        column: usize,
        text: &'a [u8],
        is_escaped: bool,
    ) -> Cow<'a, [u8]> {
        let Some(paths) = self.0.get(&column) else {
            return Cow::Borrowed(text);
        };
        let mut value = Vec::with_capacity(text.len());
        let mut bytes = text.iter().copied().zip(0..);
        while let Some(byte) = bytes.next() {
            value.extend(if is_escaped && byte.0 == b'\\' {
                bytes.next()
            } else {
                Some(byte)
            });
        }
        let mut edits = Vec::new();
        for path in paths {
            collect_edits(&value, path, &mut edits);
        }
        edits.sort_by_key(|(range, _)| range.start);
        let (mut rewritten, mut copied) = (Vec::with_capacity(text.len()), 0);
        for (range, number) in edits {
            rewritten.extend_from_slice(&text[copied..range.start]);
            rewritten.extend_from_slice(number.as_bytes());
            copied = range.end;
        }
        rewritten.extend_from_slice(&text[copied..]);
        Cow::Owned(rewritten)
    }
}

/// Adds the position and new text of each number that `path` leads to.
fn collect_edits(value: &[LocatedByte], path: &[Step], edits: &mut Vec<(Range<usize>, String)>) {
    match path {
        [] => {}
        [Step::Elements, rest @ ..] => {
            // Skip array bounds such as `[0:2]=`.
            let bounds = value
                .iter()
                .take_while(|(byte, _)| b"[]:-0123456789".contains(byte))
                .count();
            let start = if matches!(value.get(bounds), Some((b'=', _))) {
                bounds + 1
            } else {
                0
            };
            for element in split_items(&value[start..], b"{}") {
                collect_edits(&element, rest, edits);
            }
        }
        [Step::Field(at), rest @ ..] => {
            if let Some(field) = split_items(value, b"").get(*at) {
                collect_edits(field, rest, edits);
            }
        }
        [precision, ..] => {
            for number in value.split(|(byte, _)| !b"0123456789.e+-".contains(byte)) {
                let text = String::from_iter(number.iter().map(|(byte, _)| char::from(*byte)));
                let shortest = match precision {
                    Step::Real => shortest::<f32>(&text, f32::DIGITS),
                    _ => shortest::<f64>(&text, f64::DIGITS),
                };
                edits.extend(
                    shortest.map(|shortest| (number[0].1..number[0].1 + number.len(), shortest)),
                );
            }
        }
    }
}

/// Returns the unquoted items of a bracketed, comma-separated list, without unquoted `ignored` bytes.
fn split_items(list: &[LocatedByte], ignored: &[u8]) -> Vec<Vec<LocatedByte>> {
    let [_, inner @ .., _] = list else {
        return Vec::new();
    };
    let (mut items, mut item, mut is_quoted) = (Vec::new(), Vec::new(), false);
    let mut bytes = inner.iter().copied().peekable();
    while let Some(byte) = bytes.next() {
        match byte.0 {
            b'\\' => item.extend(bytes.next()),
            b'"' if is_quoted && matches!(bytes.peek(), Some((b'"', _))) => {
                item.extend(bytes.next())
            }
            b'"' => is_quoted = !is_quoted,
            b',' if !is_quoted => items.push(std::mem::take(&mut item)),
            other if !is_quoted && ignored.contains(&other) => {}
            _ => item.push(byte),
        }
    }
    items.push(item);
    items
}

/// Returns the number `text` as PostgreSQL 12 prints it, with an exponent if it has more than
/// `fixed_digits` integer digits. Returns `None` for zero and for anything but a finite number.
///
/// Unlike Rust, the server rounds its last digit to even, and never prints a decimal that lies
/// exactly between two floating-point numbers.
fn shortest<F: FromStr + LowerExp + PartialEq>(text: &str, fixed_digits: u32) -> Option<String> {
    let (sign, magnitude) = text.split_at(usize::from(text.starts_with('-')));
    let value: F = magnitude.parse().ok()?;
    let is_value = |text: String| text.parse::<F>().is_ok_and(|parsed| parsed == value);
    let is_unambiguous = |(digits, power): &(u64, i32)| {
        // A midpoint with a fraction is never shorter than the numbers next to it.
        if *power < 0 {
            return is_value(format!("{digits}e{power}"));
        }
        is_value(format!("{digits}.{:0>40}e{power}", 1))
            && is_value(format!("{}.{:9>40}e{power}", digits - 1, 9))
    };
    let fewest = decompose(&format!("{value:e}"))?;
    let (digits, power) = (fewest.0.checked_ilog10()? as usize..18)
        .filter_map(|precision| decompose(&format!("{value:.precision$e}")))
        .flat_map(|rounded| [rounded, fewest])
        .find(is_unambiguous)?;
    let digits = digits.to_string();
    let exponent = power + digits.len() as i32 - 1;
    let with_point = |at: usize| match digits.split_at_checked(at) {
        Some((integer, fraction)) if !fraction.is_empty() => format!("{integer}.{fraction}"),
        _ => format!("{digits:0<at$}"),
    };
    Some(match exponent {
        -4..0 => format!("{sign}0.{}{digits}", "0".repeat((-1 - exponent) as usize)),
        0.. if exponent < fixed_digits as i32 => {
            format!("{sign}{}", with_point(exponent as usize + 1))
        }
        _ => format!("{sign}{}e{exponent:+03}", with_point(1)),
    })
}

/// Splits `1.25e3` into the digits 125 and the power of ten 1.
fn decompose(scientific: &str) -> Option<(u64, i32)> {
    let (mantissa, exponent) = scientific.split_once('e')?;
    let digits = mantissa.replace('.', "");
    Some((
        digits.parse().ok()?,
        exponent.parse::<i32>().ok()? + 1 - digits.len() as i32,
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_floating_point_numbers_are_rewritten() {
        for (paths, old, new) in [
            (
                "0 float4,2 float8",
                "1000000\t1.50\t9.99999999999999916e+22",
                "1e+06\t1.50\t9.999999999999999e+22",
            ),
            (
                "0 elements float4",
                "[1000000:1000003]={-0,NULL,-Infinity,-0.100000001}",
                "[1000000:1000003]={-0,NULL,-Infinity,-0.1}",
            ),
            (
                "0 elements 1 float4",
                r#"{"(\\"a,0.100000001\\",0.100000001)"}"#,
                r#"{"(\\"a,0.100000001\\",0.1)"}"#,
            ),
        ] {
            let columns = FloatColumns::parse(Some(paths.to_owned()));
            assert_eq!(
                columns.rewrite_line(old.as_bytes()),
                new.as_bytes(),
                "{old}"
            );
        }
    }
}
