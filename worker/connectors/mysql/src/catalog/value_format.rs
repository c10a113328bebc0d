//! Converts values between MySQL's native text format and the canonical format without a server,
//! for archives. The results match the `SELECT` expressions used to read from a live server.

use std::collections::HashMap;

use common::schema::{CanonicalType, Column, SchemaObject};
use connector_base::api::native_value_conversion::{FormatStyle, ValueFormat};

use super::charset_conversion::Charset;
use super::type_mapping::{TypeClass, non_utf8_charset, type_class};

/// The conversion between native and canonical values for one column.
enum MysqlValueFormat {
    Identical,
    /// A `ZEROFILL` integer, natively padded to the given width.
    Zerofill(usize),
    /// An `ENUM`, whose native value is the one-based index of its label.
    Enum(Vec<String>),
    /// A `SET`, whose native value has one bit per label.
    Set(Vec<String>),
    Text(Box<CharsetCodec>),
    /// Text in an unsupported character set, which cannot be converted to canonical form.
    UnknownCharset(String),
}

/// A two-way converter between UTF-8 and another character set.
struct CharsetCodec {
    name: String,
    charset: Charset,
    /// The encoded bytes of each character, packed in big-endian order.
    bytes: HashMap<char, u32>,
    /// Whether bytes 0 to 127 encode ASCII.
    is_ascii: bool,
}

pub(crate) fn column_value_format(column: &Column, _: &[SchemaObject]) -> Box<dyn ValueFormat> {
    let native = column.native_type.to_ascii_lowercase();
    let charset = non_utf8_charset(column);
    Box::new(match (type_class(&native), &column.canonical) {
        (TypeClass::Integer, _) if native.contains("zerofill") => {
            MysqlValueFormat::Zerofill(declared_width(&native))
        }
        (TypeClass::EnumOrSet, CanonicalType::Enum { values }) => {
            MysqlValueFormat::Enum(values.clone())
        }
        (TypeClass::EnumOrSet, CanonicalType::Set { values }) => {
            MysqlValueFormat::Set(values.clone())
        }
        (TypeClass::Text, _) => match (charset, Charset::of(charset)) {
            (Some(name), None) => MysqlValueFormat::UnknownCharset(name.to_owned()),
            (Some(name), Some(Some(charset))) => {
                MysqlValueFormat::Text(Box::new(CharsetCodec::new(name, charset)))
            }
            _ => MysqlValueFormat::Identical,
        },
        _ => MysqlValueFormat::Identical,
    })
}

/// Returns the declared width of a type, such as 10 for `int(10)`.
fn declared_width(native_type: &str) -> usize {
    let inner = native_type.split_once('(').map(|(_, rest)| rest);
    let digits = inner.and_then(|rest| rest.split_once(')'));
    digits
        .and_then(|(digits, _)| digits.parse().ok())
        .unwrap_or(1)
}

impl ValueFormat for MysqlValueFormat {
    fn is_always_identical(&self, _: bool) -> bool {
        matches!(self, MysqlValueFormat::Identical)
    }

    fn is_identical(&self, native: &[u8]) -> bool {
        match self {
            MysqlValueFormat::Identical => true,
            MysqlValueFormat::Zerofill(_) => !native.starts_with(b"0"),
            MysqlValueFormat::Text(text) => text.is_ascii && native.is_ascii(),
            _ => false,
        }
    }

    fn write_canonical(&self, native: &[u8], out: &mut Vec<u8>) -> Result<(), String> {
        match self {
            MysqlValueFormat::Identical => out.extend_from_slice(native),
            MysqlValueFormat::Zerofill(_) => {
                let zeros = native.iter().take_while(|digit| **digit == b'0').count();
                out.extend_from_slice(&native[zeros.min(native.len().saturating_sub(1))..]);
            }
            MysqlValueFormat::Enum(texts) => match parse_member_number(native)? {
                // Index 0 marks an invalid value, whose text is empty.
                0 => {}
                number => out.extend_from_slice(label_at(texts, number - 1)?),
            },
            MysqlValueFormat::Set(texts) => {
                let bits = parse_member_number(native)?;
                let set = (0..64).filter(|bit| bits >> bit & 1 == 1);
                for (at, bit) in set.enumerate() {
                    if at > 0 {
                        out.push(b',');
                    }
                    out.extend_from_slice(label_at(texts, bit)?);
                }
            }
            MysqlValueFormat::Text(text) => {
                let name = &text.name;
                let converted = text.charset.utf8(native, out);
                converted.ok_or_else(|| {
                    format!(
                        "contains text that cannot be converted from character set {name} to \
                         Unicode"
                    )
                })?;
            }
            MysqlValueFormat::UnknownCharset(name) => {
                return Err(format!("uses the unsupported character set {name}"));
            }
        }
        Ok(())
    }

    fn write_native(&self, canonical: &[u8], out: &mut Vec<u8>) -> Result<(), String> {
        let index = |texts: &[String], label: &[u8]| {
            let found = texts.iter().position(|text| text.as_bytes() == label);
            found.ok_or_else(|| {
                "contains a value that is not a member of its ENUM or SET".to_owned()
            })
        };
        match self {
            MysqlValueFormat::Identical | MysqlValueFormat::UnknownCharset(_) => {
                out.extend_from_slice(canonical)
            }
            MysqlValueFormat::Zerofill(width) => {
                out.resize(out.len() + width.saturating_sub(canonical.len()), b'0');
                out.extend_from_slice(canonical);
            }
            MysqlValueFormat::Enum(texts) => {
                let index = index(texts, canonical)? + 1;
                out.extend_from_slice(index.to_string().as_bytes());
            }
            MysqlValueFormat::Set(texts) => {
                let mut bits = 0_u64;
                for text in canonical
                    .split(|byte| *byte == b',')
                    .filter(|_| !canonical.is_empty())
                {
                    bits |= 1 << index(texts, text)?;
                }
                out.extend_from_slice(bits.to_string().as_bytes());
            }
            MysqlValueFormat::Text(text) => text
                .encode(canonical, out)
                .ok_or("contains characters that its character set cannot represent")?,
        }
        Ok(())
    }

    fn style(&self) -> FormatStyle {
        FormatStyle {
            trim_decimals: false,
            trim_fractions: false,
        }
    }
}

fn parse_member_number(cell: &[u8]) -> Result<u64, String> {
    let text = std::str::from_utf8(cell).unwrap_or_default();
    text.parse()
        .map_err(|_| "contains an ENUM index or SET bitmask that is not an integer".to_owned())
}

fn label_at(texts: &[String], at: u64) -> Result<&[u8], String> {
    let text = usize::try_from(at).ok().and_then(|at| texts.get(at));
    text.map(String::as_bytes).ok_or_else(|| {
        "contains an ENUM or SET member number that is not in its definition".to_owned()
    })
}

impl CharsetCodec {
    fn new(name: &str, charset: Charset) -> CharsetCodec {
        let mut bytes = HashMap::new();
        let mut decoded = Vec::new();
        let mut learn = |raw: &[u8]| {
            decoded.clear();
            let is_valid = charset.utf8(raw, &mut decoded).is_some();
            let mut characters = std::str::from_utf8(&decoded).unwrap_or_default().chars();
            if let (true, Some(single), None) = (is_valid, characters.next(), characters.next()) {
                let packed = raw
                    .iter()
                    .fold(0, |packed, byte| packed << 8 | u32::from(*byte));
                bytes.entry(single).or_insert(packed);
            }
        };
        (0..=255).for_each(|single| learn(&[single]));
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
        CharsetCodec {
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
            always_has_fraction: false,
            is_implicit: false,
            name: "c".to_owned(),
            native_type: native.to_owned(),
            canonical,
            nullable: true,
            default: None,
            auto_increment: false,
            charset: charset.map(str::to_owned),
            collation: None,
            updates_itself: false,
            stored_as: None,
            generated: None,
            comment: String::new(),
        }
    }

    #[test]
    fn values_round_trip_through_canonical_form() {
        let text = CanonicalType::Text { max_chars: None };
        let values = vec!["a".to_owned(), "b".to_owned()];
        let int = CanonicalType::Int {
            bits: 32,
            unsigned: true,
        };
        let (enum_type, set_type) = (
            CanonicalType::Enum {
                values: values.clone(),
            },
            CanonicalType::Set { values },
        );
        let cases: [(_, _, Option<&str>, &[u8], _); 8] = [
            ("int(5) unsigned zerofill", int, None, b"00042", "42"),
            ("enum('a','b')", enum_type, Some("utf8mb4"), b"2", "b"),
            ("set('a','b')", set_type, Some("utf8mb4"), b"3", "a,b"),
            ("text", text.clone(), Some("utf8mb4"), "é".as_bytes(), "é"),
            ("text", text.clone(), Some("latin1"), b"\x80\xe9a", "€éa"),
            ("text", text.clone(), Some("sjis"), b"\x95\x5c\xb1", "表ｱ"),
            ("text", text.clone(), Some("ucs2"), b"\0a\x20\xac", "a€"),
            ("text", text, Some("ujis"), b"a\x8f\xf5\xa2", "a\u{e3ad}"),
        ];
        for (native_type, canonical, charset, native, expected) in cases {
            let cells = column_value_format(&column(native_type, canonical, charset), &[]);
            let (mut converted, mut back) = (Vec::new(), Vec::new());
            cells
                .write_canonical(native, &mut converted)
                .expect("the value has a canonical form");
            assert_eq!(
                String::from_utf8_lossy(&converted),
                expected,
                "{native_type} {charset:?}"
            );
            cells
                .write_native(&converted, &mut back)
                .expect("the value has a native form");
            assert_eq!(back, native, "{native_type} {charset:?}");
        }
    }
}
