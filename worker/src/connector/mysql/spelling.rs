//! Converts values between MySQL's native text format and the canonical format without a server,
//! for archives. The results match the `SELECT` expressions used to read from a live server.

use std::collections::HashMap;

use common::schema::{CanonicalType, Column, SchemaObject};

use super::binlog::value::charset::Charset;
use super::types::{Kind, foreign_charset, kind};
use crate::connector::spelling::{Spelling, Style};

/// The conversion between native and canonical values for one column.
enum Cells {
    Same,
    /// A `ZEROFILL` integer, natively padded to the given width.
    Padded(usize),
    /// An `ENUM`, whose native value is the one-based index of its label.
    Member(Vec<String>),
    /// A `SET`, whose native value has one bit per label.
    Members(Vec<String>),
    Text(Box<Text>),
    /// Text in an unsupported character set, which cannot be converted to canonical form.
    Unknown(String),
}

/// A two-way converter between UTF-8 and another character set.
struct Text {
    name: String,
    charset: Charset,
    /// The encoded bytes of each character, packed in big-endian order.
    bytes: HashMap<char, u32>,
    /// Whether bytes 0 to 127 encode ASCII.
    is_ascii: bool,
}

pub fn spelling(column: &Column, _: &[SchemaObject]) -> Box<dyn Spelling> {
    let native = column.native_type.to_ascii_lowercase();
    let charset = foreign_charset(column);
    Box::new(match (kind(&native), &column.canonical) {
        (Kind::Integer, _) if native.contains("zerofill") => Cells::Padded(width(&native)),
        (Kind::Member, CanonicalType::Enum { values }) => Cells::Member(values.clone()),
        (Kind::Member, CanonicalType::Set { values }) => Cells::Members(values.clone()),
        (Kind::Text, _) => match (charset, Charset::of(charset)) {
            (Some(name), None) => Cells::Unknown(name.to_owned()),
            (Some(name), Some(Some(charset))) => Cells::Text(Box::new(Text::new(name, charset))),
            _ => Cells::Same,
        },
        _ => Cells::Same,
    })
}

/// Returns the declared width of a type, such as 10 for `int(10)`.
fn width(native_type: &str) -> usize {
    let inner = native_type.split_once('(').map(|(_, rest)| rest);
    let digits = inner.and_then(|rest| rest.split_once(')'));
    digits
        .and_then(|(digits, _)| digits.parse().ok())
        .unwrap_or(1)
}

impl Spelling for Cells {
    fn is_plain(&self, _: bool) -> bool {
        matches!(self, Cells::Same)
    }

    fn is_same(&self, native: &[u8]) -> bool {
        match self {
            Cells::Same => true,
            Cells::Padded(_) => !native.starts_with(b"0"),
            Cells::Text(text) => text.is_ascii && native.is_ascii(),
            _ => false,
        }
    }

    fn canonical(&self, native: &[u8], out: &mut Vec<u8>) -> Result<(), String> {
        match self {
            Cells::Same => out.extend_from_slice(native),
            Cells::Padded(_) => {
                let zeros = native.iter().take_while(|digit| **digit == b'0').count();
                out.extend_from_slice(&native[zeros.min(native.len().saturating_sub(1))..]);
            }
            Cells::Member(texts) => match number(native)? {
                // Index 0 marks an invalid value, whose text is empty.
                0 => {}
                place => out.extend_from_slice(member(texts, place - 1)?),
            },
            Cells::Members(texts) => {
                let bits = number(native)?;
                let set = (0..64).filter(|bit| bits >> bit & 1 == 1);
                for (at, bit) in set.enumerate() {
                    if at > 0 {
                        out.push(b',');
                    }
                    out.extend_from_slice(member(texts, bit)?);
                }
            }
            Cells::Text(text) => {
                let name = &text.name;
                let whole = text.charset.utf8(native, out);
                whole.ok_or_else(|| {
                    format!("contains text that cannot be converted from character set {name} to \
                         Unicode")
                })?;
            }
            Cells::Unknown(name) => {
                return Err(format!("uses the unsupported character set {name}"));
            }
        }
        Ok(())
    }

    fn native(&self, canonical: &[u8], out: &mut Vec<u8>) -> Result<(), String> {
        let place = |texts: &[String], wanted: &[u8]| {
            let found = texts.iter().position(|text| text.as_bytes() == wanted);
            found.ok_or_else(|| "contains a value that is not a member of its ENUM or SET".to_owned())
        };
        match self {
            Cells::Same | Cells::Unknown(_) => out.extend_from_slice(canonical),
            Cells::Padded(width) => {
                out.resize(out.len() + width.saturating_sub(canonical.len()), b'0');
                out.extend_from_slice(canonical);
            }
            Cells::Member(texts) => {
                let place = place(texts, canonical)? + 1;
                out.extend_from_slice(place.to_string().as_bytes());
            }
            Cells::Members(texts) => {
                let mut bits = 0_u64;
                for text in canonical
                    .split(|byte| *byte == b',')
                    .filter(|_| !canonical.is_empty())
                {
                    bits |= 1 << place(texts, text)?;
                }
                out.extend_from_slice(bits.to_string().as_bytes());
            }
            Cells::Text(text) => text.encode(canonical, out).ok_or("contains characters that its character set cannot represent")?,
        }
        Ok(())
    }

    fn style(&self) -> Style {
        Style {
            bare_decimals: false,
            bare_fractions: false,
        }
    }
}

fn number(cell: &[u8]) -> Result<u64, String> {
    let text = std::str::from_utf8(cell).unwrap_or_default();
    text.parse()
        .map_err(|_| "contains an ENUM or SET value that is not a valid member number".to_owned())
}

fn member(texts: &[String], at: u64) -> Result<&[u8], String> {
    let text = usize::try_from(at).ok().and_then(|at| texts.get(at));
    text.map(String::as_bytes)
        .ok_or_else(|| "contains an ENUM or SET member number that is not in its definition".to_owned())
}

impl Text {
    fn new(name: &str, charset: Charset) -> Text {
        let mut bytes = HashMap::new();
        let mut decoded = Vec::new();
        let mut learn = |raw: &[u8]| {
            decoded.clear();
            let whole = charset.utf8(raw, &mut decoded).is_some();
            let mut characters = std::str::from_utf8(&decoded).unwrap_or_default().chars();
            if let (true, Some(one), None) = (whole, characters.next(), characters.next()) {
                let packed = raw
                    .iter()
                    .fold(0, |packed, byte| packed << 8 | u32::from(*byte));
                bytes.entry(one).or_insert(packed);
            }
        };
        (0..=255).for_each(|one| learn(&[one]));
        if let Charset::Wide(_) = &charset {
            for first in 0x81..=0xfe {
                (0x40..=0xfe).for_each(|second| learn(&[first, second]));
            }
            for first in 0xa1..=0xfe {
                (0xa1..=0xfe).for_each(|second| learn(&[0x8f, first, second]));
            }
        }
        let is_ascii =
            (0..128).all(|byte: u8| bytes.get(&char::from(byte)) == Some(&u32::from(byte)));
        Text {
            name: name.to_owned(),
            charset,
            bytes,
            is_ascii,
        }
    }

    fn encode(&self, text: &[u8], out: &mut Vec<u8>) -> Option<()> {
        for character in std::str::from_utf8(text).ok()?.chars() {
            let mut units = [0; 2];
            match &self.charset {
                Charset::Ucs2 | Charset::Utf16 => {
                    let units = character.encode_utf16(&mut units);
                    out.extend(units.iter().flat_map(|unit| unit.to_be_bytes()));
                }
                Charset::Utf16le => {
                    let units = character.encode_utf16(&mut units);
                    out.extend(units.iter().flat_map(|unit| unit.to_le_bytes()));
                }
                Charset::Utf32 => out.extend_from_slice(&u32::from(character).to_be_bytes()),
                Charset::Single(_) | Charset::Wide(_) => {
                    let packed = self.bytes.get(&character)?.to_be_bytes();
                    let zeros = packed.iter().take_while(|byte| **byte == 0).count();
                    out.extend_from_slice(&packed[zeros.min(3)..]);
                }
            }
        }
        Some(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn column(native: &str, canonical: CanonicalType, charset: Option<&str>) -> Column {
        Column {
            name: "c".to_owned(),
            native_type: native.to_owned(),
            canonical,
            nullable: true,
            default: None,
            auto_increment: false,
            charset: charset.map(str::to_owned),
            collation: None,
            updates_itself: false,
            generated: None,
            comment: String::new(),
        }
    }

    #[test]
    fn cells_come_back_as_the_server_gave_them() {
        let text = CanonicalType::Text { max_chars: None };
        let values = vec!["a".to_owned(), "b".to_owned()];
        let int = CanonicalType::Int {
            bits: 32,
            unsigned: true,
        };
        let (one, many) = (
            CanonicalType::Enum {
                values: values.clone(),
            },
            CanonicalType::Set { values },
        );
        let cases: [(_, _, Option<&str>, &[u8], _); 8] = [
            ("int(5) unsigned zerofill", int, None, b"00042", "42"),
            ("enum('a','b')", one, Some("utf8mb4"), b"2", "b"),
            ("set('a','b')", many, Some("utf8mb4"), b"3", "a,b"),
            ("text", text.clone(), Some("utf8mb4"), "é".as_bytes(), "é"),
            ("text", text.clone(), Some("latin1"), b"\x80\xe9a", "€éa"),
            ("text", text.clone(), Some("sjis"), b"\x95\x5c\xb1", "表ｱ"),
            ("text", text.clone(), Some("ucs2"), b"\0a\x20\xac", "a€"),
            ("text", text, Some("ujis"), b"a\x8f\xf5\xa2", "a\u{e3ad}"),
        ];
        for (native_type, canonical, charset, native, expected) in cases {
            let cells = spelling(&column(native_type, canonical, charset), &[]);
            let (mut there, mut back) = (Vec::new(), Vec::new());
            cells.canonical(native, &mut there).expect("the value has a canonical form");
            assert_eq!(
                String::from_utf8_lossy(&there),
                expected,
                "{native_type} {charset:?}"
            );
            cells.native(&there, &mut back).expect("the value has a native form");
            assert_eq!(back, native, "{native_type} {charset:?}");
        }
    }
}
