//! Decodes a value in a binlog row image into the same bytes that the copy's `SELECT` returns for
//! it. The table map gives the encoding, and the catalog gives the column type.

mod binary_json;
mod column_encoding;
mod numeric;
mod temporal;
mod uuid_inet;

use common::base::error_code::Code;
use common::base::limits;
use common::row::batch::RowBatch;
use common::schema::{CanonicalType, CellForm, Column, TableSchema};
use connector_base::{Error, Result};

use self::column_encoding::{
    BIT, BLOB, BLOB_COMPRESSED, DATE, DATETIME, DATETIME2, DOUBLE, ENUM, FLOAT, GEOMETRY, INT24,
    JSON, LONG, NEWDATE, NEWDECIMAL, SET, SHORT, STRING, TIME, TIME2, TIMESTAMP, TINY, VAR_STRING,
    VARCHAR, VARCHAR_COMPRESSED, VECTOR, YEAR, read_be, read_le,
};
pub use self::column_encoding::{BinlogEncoding, LONGLONG, TIMESTAMP2};
use self::temporal::old;
use crate::catalog::charset_conversion::Charset;
use crate::catalog::type_mapping::{TypeClass, accepts_aliases, non_utf8_charset, type_class};
use crate::cdc::binlog::decompression::decompress_value;

/// The output format of a column's decoded values.
#[derive(Debug)]
enum DecodedFormat {
    Signed,
    /// An unsigned integer, padded with leading zeros to the given width.
    Unsigned(usize),
    Float,
    Double,
    Decimal {
        padded: bool,
    },
    BigEndianInteger,
    LittleEndianInteger,
    EnumLabel(Vec<String>),
    SetLabels(Vec<String>),
    Bytes,
    /// A `BINARY` value, padded to the given length with the trailing zero bytes that the binlog
    /// omits.
    PaddedBytes(usize),
    Text(Charset),
    Json,
    Year {
        two_digits: bool,
    },
    Date,
    Time,
    DateTime,
    Timestamp,
    Uuid {
        always_swapped: bool,
    },
    Inet4,
    Inet6,
}

/// A decoder for the binlog values of one copied column.
#[derive(Debug)]
pub struct BinlogColumnDecoder {
    /// The name as `table.column`, for error messages.
    column_name: String,
    format: DecodedFormat,
    charset: String,
    /// The binlog type codes that are compatible with the column.
    type_codes: &'static [u8],
    /// The precision and scale of a `DECIMAL` column, which the table map must match.
    decimal: Option<(u16, u16)>,
    fraction: u8,
}

impl BinlogColumnDecoder {
    pub fn new(table: &TableSchema, column: &Column, form: CellForm) -> Result<Self> {
        let column_name = format!("{}.{}", table.full_name(), column.name);
        let native_type = column.native_type.to_ascii_lowercase();
        let unknown = || {
            Error::permanent(
                Code::UnsupportedType,
                format!(
                    "column {column_name} has type {}, which cannot be decoded from the binlog",
                    column.native_type
                ),
            )
        };
        let (type_codes, print) = column_format(column, &native_type, form).ok_or_else(unknown)?;
        let charset = column.charset.clone().unwrap_or_default();
        let format = match print {
            DecodedFormat::Text(text) if accepts_aliases(table, column) => {
                DecodedFormat::Text(text.with_aliases(&charset).ok_or_else(unknown)?)
            }
            other => other,
        };
        Ok(BinlogColumnDecoder {
            format,
            charset,
            type_codes,
            decimal: match column.canonical {
                CanonicalType::Decimal { precision, scale } => Some((precision, scale)),
                _ => None,
            },
            fraction: match column.canonical {
                CanonicalType::Time { fraction }
                | CanonicalType::DateTime { fraction }
                | CanonicalType::Timestamp { fraction } => fraction,
                _ => 0,
            },
            column_name,
        })
    }

    /// Validates the encoding from the table map against the column definition. Returns the
    /// encoding to use, or a description of the mismatch.
    pub fn fit(&self, wire: BinlogEncoding) -> std::result::Result<BinlogEncoding, String> {
        let differs = || {
            format!(
                "column {} has an unexpected encoding: {wire}",
                self.column_name
            )
        };
        let raw = wire.raw();
        if !self.type_codes.contains(&raw) {
            return Err(differs());
        }
        match wire {
            BinlogEncoding::Decimal { precision, scale } => match self.decimal {
                Some(mine) if mine == (precision.into(), scale.into()) => Ok(wire),
                _ => Err(differs()),
            },
            // MariaDB's legacy temporal formats do not log their fractional precision, so take it
            // from the catalog.
            BinlogEncoding::Fixed {
                raw: TIME | DATETIME | TIMESTAMP,
                ..
            } => {
                let at = usize::from(self.fraction.min(6));
                let bytes = match raw {
                    TIME => old::TIME_BYTES[at],
                    DATETIME => old::DATETIME_BYTES[at],
                    _ => old::TIMESTAMP_BYTES[at],
                };
                let fraction = self.fraction;
                Ok(BinlogEncoding::Fixed {
                    raw,
                    bytes,
                    fraction,
                })
            }
            BinlogEncoding::Fixed { fraction, .. } if fraction != self.fraction => Err(differs()),
            BinlogEncoding::Counted { max, .. }
                if self.fixed_length().is_some_and(|mine| mine != max) =>
            {
                Err(differs())
            }
            wire => Ok(wire),
        }
    }

    /// Returns the byte length of a fixed-length binary type.
    fn fixed_length(&self) -> Option<usize> {
        match self.format {
            DecodedFormat::PaddedBytes(length) => Some(length),
            DecodedFormat::Uuid { .. } | DecodedFormat::Inet6 => Some(16),
            DecodedFormat::Inet4 => Some(4),
            _ => None,
        }
    }

    /// Decodes a raw value and appends it to `rows`. `scratch` is a scratch buffer.
    #[inline]
    pub fn append(
        &self,
        wire: &BinlogEncoding,
        raw: &[u8],
        scratch: &mut Vec<u8>,
        rows: &mut RowBatch,
    ) -> Result<()> {
        if let BinlogEncoding::Fixed {
            raw: type_code,
            fraction,
            ..
        } = *wire
        {
            rows.push_with(|out| self.decode_fixed(type_code, fraction, raw, out));
            return Ok(());
        }
        match (&self.format, wire) {
            (DecodedFormat::Decimal { padded }, BinlogEncoding::Decimal { precision, scale }) => {
                rows.push_with(|out| numeric::write_decimal(out, raw, *precision, *scale, *padded));
            }
            (DecodedFormat::BigEndianInteger, _) => {
                rows.push_with(|out| numeric::write_unsigned(out, read_be(raw)))
            }
            (DecodedFormat::LittleEndianInteger, _) => {
                rows.push_with(|out| numeric::write_unsigned(out, read_le(raw)))
            }
            (DecodedFormat::EnumLabel(texts), _) => {
                rows.push(self.enum_label(texts, read_le(raw))?)
            }
            (DecodedFormat::SetLabels(texts), _) => {
                scratch.clear();
                self.write_set_labels(texts, read_le(raw), scratch)?;
                rows.push(scratch);
            }
            (_, BinlogEncoding::Counted { raw: type_code, .. }) => {
                if matches!(*type_code, BLOB_COMPRESSED | VARCHAR_COMPRESSED) {
                    let mut plain = Vec::new();
                    decompress_value(raw, &mut plain)?;
                    return self.decode_variable(&plain, scratch, rows);
                }
                return self.decode_variable(raw, scratch, rows);
            }
            _ => return Err(self.decode_error()),
        }
        Ok(())
    }

    fn decode_fixed(&self, type_code: u8, fraction: u8, raw: &[u8], out: &mut Vec<u8>) {
        match (&self.format, type_code) {
            (DecodedFormat::Signed, _) => {
                let unused = 64 - 8 * raw.len() as u32;
                numeric::write_signed(out, ((read_le(raw) << unused) as i64) >> unused);
            }
            (DecodedFormat::Unsigned(width), _) => numeric::write_padded(out, read_le(raw), *width),
            (DecodedFormat::Float, _) => {
                let bits = read_le(raw) as u32;
                numeric::write_double(out, f64::from(f32::from_bits(bits)));
            }
            (DecodedFormat::Double, _) => numeric::write_double(out, f64::from_bits(read_le(raw))),
            (DecodedFormat::Year { two_digits }, _) => temporal::write_year(out, raw, *two_digits),
            (DecodedFormat::Date, _) => temporal::write_date(out, raw),
            (DecodedFormat::Time, TIME) => old::write_legacy_time(out, raw, fraction),
            (DecodedFormat::Time, _) => temporal::write_time(out, raw, fraction),
            (DecodedFormat::DateTime, DATETIME) => old::write_legacy_datetime(out, raw, fraction),
            (DecodedFormat::DateTime, _) => temporal::write_datetime(out, raw, fraction),
            (DecodedFormat::Timestamp, TIMESTAMP) => {
                old::write_legacy_timestamp(out, raw, fraction)
            }
            (DecodedFormat::Timestamp, _) => temporal::write_timestamp(out, raw, fraction),
            // `fit` rejects all other combinations.
            _ => debug_assert!(
                false,
                "column {} has unexpected binlog type {type_code}",
                self.column_name
            ),
        }
    }

    fn decode_variable(
        &self,
        raw: &[u8],
        scratch: &mut Vec<u8>,
        rows: &mut RowBatch,
    ) -> Result<()> {
        scratch.clear();
        let cell = match &self.format {
            DecodedFormat::Bytes => raw,
            DecodedFormat::Text(charset) => {
                let is_valid = charset.utf8(raw, scratch).is_some();
                is_valid
                    .then_some(())
                    .ok_or_else(|| self.conversion_error(raw))?;
                scratch
            }
            DecodedFormat::Json => {
                binary_json::write_json(scratch, raw).ok_or_else(|| self.decode_error())?;
                scratch
            }
            print => {
                let length = self.fixed_length().ok_or_else(|| self.decode_error())?;
                scratch.extend_from_slice(raw);
                scratch.resize(length, 0);
                if matches!(print, DecodedFormat::PaddedBytes(_)) {
                    rows.push(scratch);
                } else {
                    rows.push_with(|out| write_uuid_or_inet(print, scratch, out));
                }
                return Ok(());
            }
        };
        if cell.len() > limits::CELL_BYTES_MAX {
            let what = format!(
                "column {} contains a value of {} bytes, which exceeds the limit of {} bytes",
                self.column_name,
                cell.len(),
                limits::CELL_BYTES_MAX
            );
            return Err(Error::permanent(Code::UnsupportedType, what));
        }
        rows.push(cell);
        Ok(())
    }

    /// Returns the label of an `ENUM` index. Index 0, which the server stores for an invalid value,
    /// yields the empty string.
    fn enum_label<'a>(&self, texts: &'a [String], number: u64) -> Result<&'a [u8]> {
        match number {
            0 => Ok(b""),
            _ => texts
                .get(number as usize - 1)
                .map(String::as_bytes)
                .ok_or_else(|| self.unknown_member_error(number)),
        }
    }

    fn write_set_labels(&self, texts: &[String], bits: u64, out: &mut Vec<u8>) -> Result<()> {
        let mut rest = bits;
        while rest != 0 {
            let at = rest.trailing_zeros() as usize;
            let text = texts
                .get(at)
                .ok_or_else(|| self.unknown_member_error(bits))?;
            if rest != bits {
                out.push(b',');
            }
            out.extend_from_slice(text.as_bytes());
            rest &= rest - 1;
        }
        Ok(())
    }

    fn unknown_member_error(&self, number: u64) -> Error {
        let what = format!(
            "column {} contains the ENUM or SET value {number}, which is not in its current \
             definition",
            self.column_name
        );
        Error::permanent(Code::SchemaDrift, what)
    }

    fn conversion_error(&self, raw: &[u8]) -> Error {
        let shown = hex::encode_upper(&raw[..raw.len().min(40)]);
        let what = format!(
            "column {} contains text that cannot be converted from character set {} to \
             Unicode: X'{shown}'",
            self.column_name, self.charset
        );
        Error::permanent(Code::NotRepresentable, what)
    }

    fn decode_error(&self) -> Error {
        let what = format!(
            "cannot decode a value of column {} in the source binlog",
            self.column_name
        );
        Error::permanent(Code::SourceFailed, what)
    }
}

/// Returns the cell of a `FLOAT` or `DOUBLE` value.
pub(crate) fn double_text(number: f64) -> String {
    let mut text = Vec::new();
    numeric::write_double(&mut text, number);
    String::from_utf8_lossy(&text).into_owned()
}

fn write_uuid_or_inet(print: &DecodedFormat, raw: &[u8], out: &mut Vec<u8>) {
    match print {
        DecodedFormat::Uuid {
            always_swapped: always_turned,
        } => uuid_inet::write_uuid(out, raw, *always_turned),
        DecodedFormat::Inet4 => uuid_inet::write_inet4(out, raw),
        _ => uuid_inet::write_inet6(out, raw),
    }
}

/// Returns a column's compatible binlog type codes and its output format, which must match the
/// copy's `SELECT` expression.
fn column_format(
    column: &Column,
    native_type: &str,
    form: CellForm,
) -> Option<(&'static [u8], DecodedFormat)> {
    let canonical = form == CellForm::Canonical;
    let word: String = native_type
        .trim()
        .chars()
        .take_while(|c| c.is_ascii_alphanumeric())
        .collect();
    let zerofill = native_type.contains("zerofill");
    let charset = || Charset::of(non_utf8_charset(column).filter(|_| canonical));
    Some(match type_class(native_type) {
        TypeClass::Integer => {
            let unsigned = zerofill || native_type.contains("unsigned");
            let width = if zerofill && !canonical {
                declared_width(native_type)?
            } else {
                1
            };
            let print = if unsigned {
                DecodedFormat::Unsigned(width)
            } else {
                DecodedFormat::Signed
            };
            (integer_type_codes(&word)?, print)
        }
        TypeClass::Number if matches!(word.as_str(), "decimal" | "numeric") => {
            (&[NEWDECIMAL], DecodedFormat::Decimal { padded: zerofill })
        }
        TypeClass::Float if word == "float" => (&[FLOAT], DecodedFormat::Float),
        TypeClass::Float => (&[DOUBLE], DecodedFormat::Double),
        TypeClass::Bit => (&[BIT], DecodedFormat::BigEndianInteger),
        TypeClass::EnumOrSet => {
            let (fits, texts): (&[u8], _) = match &column.canonical {
                CanonicalType::Enum { values } => {
                    (&[ENUM], DecodedFormat::EnumLabel(values.clone()))
                }
                CanonicalType::Set { values } => (&[SET], DecodedFormat::SetLabels(values.clone())),
                _ => return None,
            };
            (
                fits,
                if canonical {
                    texts
                } else {
                    DecodedFormat::LittleEndianInteger
                },
            )
        }
        TypeClass::Text => {
            let fits: &[u8] = match word.as_str() {
                "char" => &[STRING],
                "varchar" => &[VARCHAR, VAR_STRING, VARCHAR_COMPRESSED],
                _ => &[BLOB, BLOB_COMPRESSED],
            };
            let print = charset()?.map_or(DecodedFormat::Bytes, DecodedFormat::Text);
            (fits, print)
        }
        TypeClass::Json if column.charset.is_some() => (&[BLOB], DecodedFormat::Bytes),
        TypeClass::Json => (&[JSON], DecodedFormat::Json),
        TypeClass::Binary | TypeClass::Temporal | TypeClass::UuidOrInet => {
            form_independent_format(&word, native_type)
        }
        TypeClass::Number => return None,
    })
}

/// Returns the binlog type codes and output format of a type whose native and canonical forms are
/// identical.
fn form_independent_format(word: &str, native_type: &str) -> (&'static [u8], DecodedFormat) {
    match word {
        "binary" => (
            &[STRING],
            DecodedFormat::PaddedBytes(declared_width(native_type).unwrap_or(1)),
        ),
        "varbinary" => (
            &[VARCHAR, VAR_STRING, VARCHAR_COMPRESSED],
            DecodedFormat::Bytes,
        ),
        "vector" => (&[VECTOR, VARCHAR, BLOB], DecodedFormat::Bytes),
        "tinyblob" | "blob" | "mediumblob" | "longblob" => {
            (&[BLOB, BLOB_COMPRESSED], DecodedFormat::Bytes)
        }
        "date" => (&[DATE, NEWDATE], DecodedFormat::Date),
        "time" => (&[TIME, TIME2], DecodedFormat::Time),
        "datetime" => (&[DATETIME, DATETIME2], DecodedFormat::DateTime),
        "timestamp" => (&[TIMESTAMP, TIMESTAMP2], DecodedFormat::Timestamp),
        "year" => {
            let two_digits = declared_width(native_type) == Some(2);
            (&[YEAR], DecodedFormat::Year { two_digits })
        }
        "uuid" => {
            let always_turned = native_type.contains("old");
            (
                &[STRING],
                DecodedFormat::Uuid {
                    always_swapped: always_turned,
                },
            )
        }
        "inet4" => (&[STRING], DecodedFormat::Inet4),
        "inet6" => (&[STRING], DecodedFormat::Inet6),
        // Only spatial types remain.
        _ => (&[GEOMETRY], DecodedFormat::Bytes),
    }
}

fn integer_type_codes(word: &str) -> Option<&'static [u8]> {
    Some(match word {
        "tinyint" | "bool" | "boolean" => &[TINY],
        "smallint" => &[SHORT],
        "mediumint" => &[INT24],
        "int" | "integer" => &[LONG],
        "bigint" | "serial" => &[LONGLONG],
        _ => return None,
    })
}

/// Returns the declared width of a type, such as 10 for `int(10)`.
fn declared_width(native_type: &str) -> Option<usize> {
    let (_, rest) = native_type.split_once('(')?;
    rest.split_once(')')?.0.parse().ok()
}
