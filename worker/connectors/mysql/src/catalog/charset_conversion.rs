//! Converts text from MySQL character sets to UTF-8 exactly as the server does.
//!
//! The tables come from querying MariaDB 10.11 and MySQL 9, which agreed, for every one-, two- and
//! three-byte character. An *alias* is a second code of a character, which converts back to other
//! bytes. It is unmapped until [`Charset::with_aliases`] adds it, so that backups can reverse a
//! conversion exactly.
//!
//! - `charsets.txt`: the code points of the upper half of each single-byte character set (all bytes
//!   for swe7), with `none` for unmapped bytes.
//! - `charsets_wide.txt`: the differences between multibyte character sets and `encoding_rs`, as
//!   runs `first bytes + count = first code point`.
//! - `charset_aliases.txt`: the aliases, as `bytes = code point`.

use encoding_rs::{BIG5, EUC_JP, EUC_KR, Encoding, GB18030, GBK, SHIFT_JIS};

/// Code point tables of the single-byte character sets, one per line.
const SINGLE_BYTE_TABLES: &str = include_str!("charsets.txt");
const MULTIBYTE_OVERRIDES: &str = include_str!("charsets_wide.txt");
const ALIASES: &str = include_str!("charset_aliases.txt");

/// A character set other than UTF-8.
#[derive(Clone, Debug)]
pub(crate) enum Charset {
    /// A single-byte character set, indexed by byte. `None` marks an unmapped byte.
    Single(Box<[Option<char>; 256]>),
    Wide(Box<MultibyteCharset>),
    Ucs2,
    Utf16,
    Utf16le,
    Utf32,
}

/// Code point tables for a character set with one to four bytes per character. Zero marks an
/// unmapped sequence, except for the NUL byte.
#[derive(Clone, Debug)]
pub(crate) struct MultibyteCharset {
    encoding: &'static Encoding,
    one_byte: Vec<u16>,
    /// Code points of two-byte characters, indexed by both bytes.
    two_byte: Vec<u16>,
    /// Code points of three-byte characters, indexed by the two bytes after 0x8F. Empty if the
    /// character set has none.
    three_byte: Vec<u16>,
}

impl Charset {
    /// Looks up a character set by name. Returns `None` if it is unknown, and `Some(None)` if no
    /// conversion is needed.
    pub(crate) fn of(name: Option<&str>) -> Option<Option<Charset>> {
        let Some(name) = name else {
            return Some(None);
        };
        Some(Some(match name {
            "ucs2" => Charset::Ucs2,
            "utf16" => Charset::Utf16,
            "utf16le" => Charset::Utf16le,
            "utf32" => Charset::Utf32,
            "ascii" => return Some(None),
            _ => match MultibyteCharset::new(name) {
                Some(wide) => Charset::Wide(Box::new(wide)),
                None => Charset::Single(single_byte_table(name)?),
            },
        }))
    }

    /// Adds the aliases of the character set `name`. Returns `None` if their table is malformed.
    pub(crate) fn with_aliases(mut self, name: &str) -> Option<Charset> {
        for alias in find_aliases(name).unwrap_or_default().split_whitespace() {
            let (bytes, point) = alias.split_once('=')?;
            let bytes = hex::decode(bytes).ok()?;
            let point = u16::from_str_radix(point, 16).ok()?;
            match &mut self {
                Charset::Wide(wide) => wide.set(&bytes, point)?,
                Charset::Single(table) => {
                    table[usize::from(*bytes.first()?)] = char::from_u32(point.into());
                }
                _ => return None,
            }
        }
        Some(self)
    }

    /// Appends `raw` converted to UTF-8. Returns `None` if a byte sequence has no Unicode mapping.
    pub(crate) fn utf8(&self, raw: &[u8], out: &mut Vec<u8>) -> Option<()> {
        let mut push = |character: char| {
            let mut utf8 = [0; 4];
            out.extend_from_slice(character.encode_utf8(&mut utf8).as_bytes());
        };
        match self {
            Charset::Single(table) => {
                for byte in raw {
                    push(table[usize::from(*byte)]?);
                }
            }
            Charset::Wide(wide) => {
                let mut rest = raw;
                while !rest.is_empty() {
                    push(wide.next_char(&mut rest)?);
                }
            }
            Charset::Ucs2 | Charset::Utf16 | Charset::Utf16le => {
                let little = matches!(self, Charset::Utf16le);
                let unit = |pair: &[u8]| {
                    if little {
                        u16::from_le_bytes([pair[0], pair[1]])
                    } else {
                        u16::from_be_bytes([pair[0], pair[1]])
                    }
                };
                if !raw.len().is_multiple_of(2) {
                    return None;
                }
                let units = raw.chunks_exact(2).map(unit);
                for character in char::decode_utf16(units) {
                    let character = character.ok()?;
                    if matches!(self, Charset::Ucs2) && character.len_utf16() == 2 {
                        return None;
                    }
                    push(character);
                }
            }
            Charset::Utf32 => {
                if !raw.len().is_multiple_of(4) {
                    return None;
                }
                for four in raw.chunks_exact(4) {
                    let number = u32::from_be_bytes([four[0], four[1], four[2], four[3]]);
                    push(char::from_u32(number)?);
                }
            }
        }
        Some(())
    }

    /// Converts `raw` to UTF-8, replacing each byte that starts no valid character with U+FFFD.
    pub(crate) fn lossy(&self, raw: &[u8]) -> String {
        let mut converted = Vec::with_capacity(raw.len());
        if self.utf8(raw, &mut converted).is_some() {
            return String::from_utf8_lossy(&converted).into_owned();
        }
        let mut text = String::with_capacity(raw.len());
        let mut rest = raw;
        while let Some((first, others)) = rest.split_first() {
            let character = match self {
                Charset::Wide(wide) => wide.next_char(&mut rest),
                Charset::Single(table) => {
                    rest = others;
                    table[usize::from(*first)]
                }
                // UCS-2, UTF-16 and UTF-32 are not allowed as client character sets.
                _ => None,
            };
            if character.is_none() {
                rest = others;
            }
            text.push(character.unwrap_or(char::REPLACEMENT_CHARACTER));
        }
        text
    }
}

impl MultibyteCharset {
    fn new(name: &str) -> Option<MultibyteCharset> {
        let mut sets = MULTIBYTE_OVERRIDES
            .lines()
            .map(|line| line.split_once(' ').unwrap_or((line, "")));
        let (_, runs) = sets.find(|(found, _)| *found == name)?;
        let encoding = match name {
            "big5" => BIG5,
            "ujis" | "eucjpms" => EUC_JP,
            "sjis" | "cp932" => SHIFT_JIS,
            "euckr" => EUC_KR,
            "gb18030" => GB18030,
            _ => GBK,
        };
        // GB 2312 is the subset of GBK within these byte ranges.
        let (leads, trails) = match name {
            "gb2312" => (0xa1..=0xf7, 0xa1..=0xfe),
            _ => (0x81..=0xfe, 0x40..=0xfe),
        };
        let has_threes = matches!(name, "ujis" | "eucjpms");
        let mut wide = MultibyteCharset {
            encoding,
            one_byte: vec![0; 1 << 8],
            two_byte: vec![0; 1 << 16],
            three_byte: vec![0; if has_threes { 1 << 16 } else { 0 }],
        };
        for first in 0..=255 {
            wide.set(&[first], standard_code_point(encoding, &[first]))?;
        }
        for first in leads {
            for second in trails.clone() {
                wide.set(
                    &[first, second],
                    standard_code_point(encoding, &[first, second]),
                )?;
            }
        }
        for first in 0xa1..=0xfe {
            for second in (0xa1..=0xfe).filter(|_| has_threes) {
                let bytes = [0x8f, first, second];
                wide.set(&bytes, standard_code_point(encoding, &bytes))?;
            }
        }
        for run in runs.split_whitespace() {
            wide.apply_overrides(run)?;
        }
        Some(wide)
    }

    /// Applies one run of mapping overrides, written as `first bytes + count = first code point`.
    fn apply_overrides(&mut self, run: &str) -> Option<()> {
        let (bytes, rest) = run.split_once('+')?;
        let (count, first) = rest.split_once('=')?;
        let mut bytes = hex::decode(bytes).ok()?;
        for at in 0..count.parse().ok()? {
            let point = match first {
                "none" => 0,
                first => u16::from_str_radix(first, 16).ok()? + at,
            };
            self.set(&bytes, point)?;
            let last = bytes.last_mut()?;
            *last = last.wrapping_add(1);
        }
        Some(())
    }

    fn set(&mut self, bytes: &[u8], point: u16) -> Option<()> {
        let slot = match bytes {
            [byte] => self.one_byte.get_mut(usize::from(*byte)),
            [first, second] => self.two_byte.get_mut(pair_index(*first, *second)),
            [_, first, second] => self.three_byte.get_mut(pair_index(*first, *second)),
            _ => None,
        };
        *slot? = point;
        Some(())
    }

    /// Decodes and consumes the first character of `rest`.
    fn next_char(&self, rest: &mut &[u8]) -> Option<char> {
        let (point, length) = match **rest {
            [] => return None,
            [0, ..] => (0, 1),
            [byte, ..] if self.one_byte[usize::from(byte)] != 0 => {
                (self.one_byte[usize::from(byte)], 1)
            }
            [0x8f, first, second, ..] if !self.three_byte.is_empty() => {
                (nonzero(self.three_byte[pair_index(first, second)])?, 3)
            }
            [_, 0x30..=0x39, _, _, ..] if self.encoding == GB18030 => {
                let (four, others) = rest.split_at(4);
                let text = self
                    .encoding
                    .decode_without_bom_handling_and_without_replacement(four);
                *rest = others;
                return text?.chars().next();
            }
            [first, second, ..] => (nonzero(self.two_byte[pair_index(first, second)])?, 2),
            _ => return None,
        };
        *rest = &rest[length..];
        char::from_u32(point.into())
    }
}

/// Returns the aliases of a character set, if it has any.
pub(super) fn find_aliases(name: &str) -> Option<&'static str> {
    let mut sets = ALIASES.lines().filter_map(|line| line.split_once(' '));
    let (_, aliases) = sets.find(|(found, _)| *found == name)?;
    Some(aliases)
}

fn pair_index(first: u8, second: u8) -> usize {
    usize::from(first) << 8 | usize::from(second)
}

fn nonzero(point: u16) -> Option<u16> {
    (point != 0).then_some(point)
}

/// Returns the code point that `encoding_rs` assigns to `bytes`, or 0 unless they decode to exactly
/// one 16-bit code point.
fn standard_code_point(encoding: &'static Encoding, bytes: &[u8]) -> u16 {
    let text = encoding.decode_without_bom_handling_and_without_replacement(bytes);
    let text = text.unwrap_or_default();
    let mut characters = text.chars();
    match (characters.next(), characters.next()) {
        (Some(one), None) => u16::try_from(u32::from(one)).unwrap_or(0),
        _ => 0,
    }
}

fn single_byte_table(name: &str) -> Option<Box<[Option<char>; 256]>> {
    let mut sets = SINGLE_BYTE_TABLES
        .lines()
        .filter_map(|line| line.split_once(' '));
    let (_, points) = sets.find(|(found, _)| *found == name)?;
    let mut table = Box::new([None; 256]);
    let first = 256 - points.len() / 4;
    for (byte, slot) in table.iter_mut().enumerate() {
        let point = match byte.checked_sub(first) {
            None => byte as u32,
            Some(at) => match points.get(4 * at..4 * at + 4)? {
                "none" => continue,
                point => u32::from_str_radix(point, 16).ok()?,
            },
        };
        *slot = char::from_u32(point);
    }
    Some(table)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn aliases_convert_on_request() {
        let cases: [(&str, &[u8], &str); 5] = [
            ("armscii8", b"\xa4", ")"),
            ("cp932", b"\x87\x90", "≒"),
            ("eucjpms", b"\x8f\xa2\xf1", "№"),
            ("sjis", b"\\", "\\"),
            ("ujis", b"\x8f\xa2\xb7", "~"),
        ];
        for (name, raw, expected) in cases {
            let charset = Charset::of(Some(name)).flatten().expect("known");
            assert_eq!(charset.utf8(raw, &mut Vec::new()), None, "{name}");
            let charset = charset.with_aliases(name).expect("well-formed");
            assert_eq!(charset.lossy(raw), expected, "{name}");
        }
    }

    #[test]
    fn converts_valid_text_and_rejects_unmapped_bytes() {
        let text = |name: &str, raw: &[u8]| {
            let charset = Charset::of(Some(name)).flatten().expect("known");
            let mut out = Vec::new();
            let converted = charset.utf8(raw, &mut out);
            converted.map(|()| String::from_utf8(out).expect("UTF-8"))
        };
        let some = |text: &str| Some(text.to_owned());
        assert_eq!(text("latin1", b"\x80\x81\xe9a"), some("€\u{81}éa"));
        assert_eq!(text("koi8r", b"\xf0\xd2\xc9"), some("При"));
        assert_eq!(text("swe7", b"[a"), some("Äa"));
        assert_eq!(text("cp1257", b"a\xa1"), None);
        assert_eq!(text("utf16", b"\xd8\x3d\xde\x00"), some("😀"));
        assert_eq!(text("ucs2", b"\xd8\x3d\xde\x00"), None);
        assert_eq!(text("ucs2", b"\x00"), None);
        assert_eq!(text("utf32", b"\x00\x01\xf6\x00"), some("😀"));
        assert_eq!(text("sjis", b"\x95\x5c\xb1"), some("表ｱ"));
        assert_eq!(text("sjis", b"\\"), None);
        assert_eq!(text("gbk", b"a\xd5\x5c"), some("a誠"));
        assert_eq!(text("gbk", b"\xd5"), None);
        assert_eq!(text("ujis", b"\x8f\xf5\xa2"), some("\u{e3ad}"));
        assert_eq!(text("gb18030", b"\x94\x39\xfc\x36"), some("😀"));
        for line in MULTIBYTE_OVERRIDES.lines() {
            let (name, _) = line.split_once(' ').unwrap_or((line, ""));
            assert!(MultibyteCharset::new(name).is_some(), "{name}");
        }
        for line in SINGLE_BYTE_TABLES.lines() {
            let (name, points) = line
                .split_once(' ')
                .expect("each line has a name and code points");
            assert!(matches!(points.len(), 512 | 1024), "{name}");
            assert!(single_byte_table(name).is_some(), "{name}");
        }
    }
}
