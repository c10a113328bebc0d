//! Converts values between PostgreSQL's COPY text format and the canonical format without a server,
//! for use with archives. The results match those of the reader's SELECT list and of the CDC
//! stream.

pub(crate) mod pgoutput_text_conversion;

use common::schema::{CanonicalType, CellForm, Column, SchemaObject};
use connector_base::api::native_value_conversion::{FormatStyle, ValueFormat};
use connector_base::shared::byte_search;

use self::pgoutput_text_conversion::{
    TextConversion, parse_money, select_conversion, strip_utc_offset, trim_padding,
};
use super::type_mapping::MONEY_DIGITS;
use crate::connection::copy_format::column_codec::{TypeCategory, bit_width, type_category};
use crate::connection::copy_format::text_copy::{
    append_hex, decode_bytea, escape, needs_escape, unescape,
};

/// Number of fractional digits with which `money` is printed under `lc_monetary = 'C'`, the
/// setting of every session.
const PRINTED_MONEY_DIGITS: usize = 2;
/// Prefix of a `bytea` value in the text COPY format.
const BYTEA_PREFIX: &[u8] = b"\\\\x";

struct PgValueFormat {
    conversion: TextConversion,
    /// The length n of a `bit(n)` or `char(n)` column.
    width: Option<usize>,
}

/// Returns the value format converter for a column. `objects` supplies the definitions of domains.
pub(crate) fn column_format(column: &Column, objects: &[SchemaObject]) -> Box<dyn ValueFormat> {
    let base = base_type_name(&column.native_type, objects);
    let form = CellForm::Canonical;
    let money_digits = match &column.canonical {
        CanonicalType::Decimal { scale, .. } => *scale,
        _ => MONEY_DIGITS,
    };
    let digits = u8::try_from(money_digits).unwrap_or(u8::MAX);
    let rendered = select_conversion(column, &column.canonical, form, Some(base), digits);
    Box::new(PgValueFormat {
        // A value that cannot be converted without a server is kept as text.
        conversion: rendered.unwrap_or(TextConversion::Plain),
        width: match &column.canonical {
            CanonicalType::Bit { width } => {
                Some(bit_width(&column.native_type).unwrap_or(usize::from(*width)))
            }
            CanonicalType::Text { max_chars } => max_chars.map(|chars| chars as usize),
            _ => None,
        },
    })
}

/// Returns the catalog name of a type after resolving domains, or an empty string if the type needs
/// no special conversion.
fn base_type_name(type_name: &str, objects: &[SchemaObject]) -> &'static str {
    let is_domain = |object: &&SchemaObject| object.kind == "domain" && object.name == type_name;
    let prefix = format!("CREATE DOMAIN {type_name} AS ");
    let definition =
        { objects.iter().find(is_domain) }.and_then(|domain| domain.statements.first());
    if let Some(type_and_more) = definition.and_then(|text| text.strip_prefix(&prefix)) {
        let terminators = [" COLLATE ", " DEFAULT ", " NOT NULL", " CONSTRAINT "];
        let end = terminators
            .iter()
            .filter_map(|word| type_and_more.find(word));
        let end = end.min().unwrap_or(type_and_more.len());
        // A domain is defined after its base type, so the recursion ends.
        return if &type_and_more[..end] == type_name {
            ""
        } else {
            base_type_name(&type_and_more[..end], objects)
        };
    }
    let word = type_name.split(['(', ' ']).next().unwrap_or_default();
    match type_category(type_name) {
        TypeCategory::Boolean => "bool",
        TypeCategory::Bytea => "bytea",
        TypeCategory::Money => "money",
        TypeCategory::Timestamp => "timestamp",
        TypeCategory::TimestampTz => "timestamptz",
        TypeCategory::Other if type_name == "money[]" => "_money",
        TypeCategory::Other
            if matches!(word, "character" | "bpchar") && !type_name.ends_with(']') =>
        {
            "bpchar"
        }
        TypeCategory::Plain => match word {
            "numeric" | "decimal" => "numeric",
            "real" | "float4" => "float4",
            "double" | "float8" => "float8",
            _ => "",
        },
        _ => "",
    }
}

impl ValueFormat for PgValueFormat {
    fn is_always_identical(&self, free: bool) -> bool {
        self.conversion == TextConversion::Plain && !free
    }

    fn is_identical(&self, native: &[u8]) -> bool {
        // A value with any escape sequence differs from its canonical form.
        self.conversion == TextConversion::Plain
            && byte_search::position(native, |byte| byte == b'\\').is_none()
    }

    fn write_canonical(&self, native: &[u8], out: &mut Vec<u8>) -> Result<(), String> {
        let mut plain = Vec::new();
        let text = if native.contains(&b'\\') {
            unescape(native, &mut plain);
            plain.as_slice()
        } else {
            native
        };
        match self.conversion {
            TextConversion::Plain
            | TextConversion::Escaped
            | TextConversion::RealAsDouble
            | TextConversion::Year => {
                out.extend_from_slice(text);
            }
            TextConversion::Bool => out.extend_from_slice(match text {
                b"t" => b"1",
                b"f" => b"0",
                _ => return Err("contains an invalid boolean value".to_owned()),
            }),
            TextConversion::Unpadded => out.extend_from_slice(trim_padding(text)),
            TextConversion::Hex => {
                decode_bytea(text, out).ok_or("contains an invalid bytea value")?
            }
            TextConversion::Bits => {
                let text = std::str::from_utf8(text).unwrap_or_default();
                let number = u64::from_str_radix(text, 2)
                    .map_err(|_| "contains a bit string longer than 64 bits")?;
                out.extend_from_slice(number.to_string().as_bytes());
            }
            TextConversion::Money(digits) => {
                let number = parse_money(text, digits).ok_or("contains an invalid money value")?;
                out.extend_from_slice(number.as_bytes());
            }
            TextConversion::UtcTimestamp => strip_utc_offset(text, out),
        }
        Ok(())
    }

    fn unpack(&self, native: &[u8], out: &mut Vec<u8>) -> bool {
        if self.conversion == TextConversion::Unpadded {
            let is_odd = |byte: u8| needs_escape(byte) | !byte.is_ascii();
            let is_plain =
                self.width == Some(native.len()) && byte_search::position(native, is_odd).is_none();
            if is_plain {
                out.extend_from_slice(trim_padding(native));
            }
            return is_plain;
        }
        let is_printed = |digits: &[u8]| {
            let is_digit = |byte: &u8| matches!(byte, b'0'..=b'9' | b'a'..=b'f');
            digits.len().is_multiple_of(2) && digits.iter().all(is_digit)
        };
        self.conversion == TextConversion::Hex
            && native.strip_prefix(BYTEA_PREFIX).is_some_and(is_printed)
            // Skip the extra backslash added by COPY.
            && decode_bytea(&native[1..], out).is_some()
    }

    fn write_native(&self, canonical: &[u8], out: &mut Vec<u8>) -> Result<(), String> {
        let text = || std::str::from_utf8(canonical).unwrap_or_default();
        match self.conversion {
            TextConversion::Plain
            | TextConversion::Escaped
            | TextConversion::RealAsDouble
            | TextConversion::Year => escape(canonical, out),
            TextConversion::Bool => out.push(if canonical == b"1" { b't' } else { b'f' }),
            TextConversion::Unpadded => {
                escape(canonical, out);
                let chars = if canonical.is_ascii() {
                    canonical.len()
                } else {
                    text().chars().count()
                };
                let missing = self.width.unwrap_or(0).saturating_sub(chars);
                out.resize(out.len() + missing, b' ');
            }
            TextConversion::Hex => {
                out.extend_from_slice(BYTEA_PREFIX);
                append_hex(canonical, out);
            }
            TextConversion::Bits => {
                let number: u64 = text()
                    .parse()
                    .map_err(|_| "contains a bit value that is not an unsigned integer")?;
                let width = self.width.unwrap_or(1);
                out.extend_from_slice(format!("{number:0width$b}").as_bytes());
            }
            TextConversion::Money(_) => out.extend_from_slice(format_money(text()).as_bytes()),
            TextConversion::UtcTimestamp => match canonical.strip_suffix(b" BC") {
                Some(before) => {
                    out.extend_from_slice(before);
                    out.extend_from_slice(b"+00 BC");
                }
                None if canonical.ends_with(b"infinity") => out.extend_from_slice(canonical),
                None => {
                    out.extend_from_slice(canonical);
                    out.extend_from_slice(b"+00");
                }
            },
        }
        Ok(())
    }

    fn style(&self) -> FormatStyle {
        FormatStyle {
            trim_decimals: false,
            trim_fractions: true,
        }
    }
}

/// Formats a number as `money` in the C locale: `-1234.50` becomes `-$1,234.50`. So does
/// `-123450` from a database whose currency has no fractional digits.
fn format_money(number: &str) -> String {
    let (sign, unsigned) = match number.strip_prefix('-') {
        Some(unsigned) => ("-", unsigned),
        None => ("", number),
    };
    let units: String = unsigned.chars().filter(char::is_ascii_digit).collect();
    let units = format!(
        "{:0>width$}",
        units.trim_start_matches('0'),
        width = PRINTED_MONEY_DIGITS + 1
    );
    let (integer, fraction) = units.split_at(units.len() - PRINTED_MONEY_DIGITS);
    let mut grouped = String::new();
    for (at, digit) in integer.chars().enumerate() {
        if at > 0 && (integer.len() - at).is_multiple_of(3) {
            grouped.push(',');
        }
        grouped.push(digit);
    }
    format!("{sign}${grouped}.{fraction}")
}

#[cfg(test)]
mod tests {
    use common::schema::ObjectStage;

    use super::*;

    fn column(native: &str, canonical: CanonicalType) -> Column {
        Column {
            always_has_fraction: false,
            is_implicit: false,
            name: "c".to_owned(),
            native_type: native.to_owned(),
            canonical,
            nullable: true,
            default: None,
            auto_increment: false,
            charset: None,
            collation: None,
            updates_itself: false,
            stored_as: None,
            generated: None,
            comment: String::new(),
        }
    }

    #[test]
    fn unpacks_only_values_that_round_trip_exactly() {
        let bytea = column("bytea", CanonicalType::Bytes { max_len: None });
        let cells = column_format(&bytea, &[]);
        for (native, bytes) in [
            (r"\\x00ff", Some(&b"\0\xff"[..])),
            (r"\\x", Some(b"")),
            (r"\\x00FF", None),
            (r"\\x00f", None),
            (r"\x00", None),
        ] {
            let mut out = Vec::new();
            assert_eq!(cells.unpack(native.as_bytes(), &mut out), bytes.is_some());
            assert_eq!(out, bytes.unwrap_or_default(), "{native}");
        }
        let padded = column("character(3)", CanonicalType::Text { max_chars: Some(3) });
        let cells = column_format(&padded, &[]);
        for (native, text) in [
            (" a ", Some(" a")),
            ("   ", Some("")),
            ("a ", None),
            ("ä ", None),
            (r"\t ", None),
        ] {
            let mut out = Vec::new();
            assert_eq!(cells.unpack(native.as_bytes(), &mut out), text.is_some());
            assert_eq!(out, text.unwrap_or_default().as_bytes(), "{native}");
        }
    }

    #[test]
    fn copy_text_round_trips_through_canonical_form() {
        use CanonicalType as C;
        let text = |max_chars| C::Text { max_chars };
        let yen = |scale| C::Decimal {
            precision: 19,
            scale,
        };
        let domain = SchemaObject {
            kind: "domain".to_owned(),
            name: "code".to_owned(),
            stage: ObjectStage::BeforeTables,
            statements: vec!["CREATE DOMAIN code AS character(3) NOT NULL".to_owned()],
            undo: Vec::new(),
            optional: false,
            needs: Vec::new(),
        };
        for (native_type, canonical_type, native, canonical) in [
            ("text", text(None), "a\\tb\\\\", "a\tb\\"),
            ("boolean", C::Bool, "t", "1"),
            ("character(3)", text(Some(3)), "ä  ", "ä"),
            ("code", text(Some(3)), "a  ", "a"),
            ("bytea", C::Bytes { max_len: None }, "\\\\x00ff", "\0\u{ff}"),
            ("bit(4)", C::Bit { width: 4 }, "0101", "5"),
            ("money", C::Numeric, "-$1,234,567.05", "-1234567.05"),
            ("money", yen(0), "-$1,234.05", "-123405"),
            ("money", yen(0), "$0.05", "5"),
            ("money", yen(3), "$0.12", "0.012"),
            (
                "timestamp with time zone",
                C::Timestamp { fraction: 6 },
                "0044-03-15 00:00:00+00 BC",
                "0044-03-15 00:00:00 BC",
            ),
            ("integer[]", text(None), "{1,NULL}", "{1,NULL}"),
        ] {
            let column = column(native_type, canonical_type);
            let cells = column_format(&column, std::slice::from_ref(&domain));
            let (mut converted, mut restored) = (Vec::new(), Vec::new());
            cells
                .write_canonical(native.as_bytes(), &mut converted)
                .expect("the value should have a canonical form");
            let expected: Vec<u8> = match native_type {
                "bytea" => vec![0, 255],
                _ => canonical.as_bytes().to_vec(),
            };
            assert_eq!(converted, expected, "{native_type}");
            cells
                .write_native(&converted, &mut restored)
                .expect("the value should have a native form");
            assert_eq!(String::from_utf8_lossy(&restored), native, "{native_type}");
        }
    }
}
