//! Converts text values to PostgreSQL's binary input format, in which COPY loads dates and numbers
//! in half the time (measured).
//!
//! Only values in the usual notation are converted. Any other value is left as text, so that the
//! server parses it or rejects it with its own error message.

use std::collections::BTreeMap;

use common::base::limits;
use common::row::batch::RowBatch;
use connector_base::shared::date_conversion::{parse_epoch_days, parse_time_of_day};
use uuid::Uuid;

use crate::connection::copy_format::column_codec::CopyCodec;
use crate::connection::copy_format::text_copy::{CopyField, decode_bytea, unescape};
use crate::connection::quote::quote_literal;
use crate::connection::session::PgSession;

/// Size of the largest batch that is converted, because conversion copies the data.
pub(crate) const BATCH_BYTES_MAX: usize = 4 * limits::BATCH_BYTES;
/// Days from the Unix epoch to PostgreSQL's epoch, 2000-01-01.
const PG_EPOCH_DAYS: i64 = 10_957;
const DAY_US: i64 = 86_400_000_000;
/// Maximum length of a numeric value that is converted.
const NUMERIC_DIGITS_MAX: usize = 1_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum BinaryType {
    Bool,
    Int2,
    Int4,
    Int8,
    Float4,
    Float8,
    Numeric,
    Date,
    Time,
    Timestamp,
    TimestampTz,
    Uuid,
    Bytes,
    Text,
    Jsonb,
}

impl BinaryType {
    /// Returns the type for a built-in type OID, which is the same on every server, or `None` if
    /// the type is not supported.
    fn from_oid(oid: &str) -> Option<BinaryType> {
        Some(match oid {
            "16" => BinaryType::Bool,
            "17" => BinaryType::Bytes,
            "20" => BinaryType::Int8,
            "21" => BinaryType::Int2,
            "23" => BinaryType::Int4,
            // text, json, char(n), varchar
            "25" | "114" | "1042" | "1043" => BinaryType::Text,
            "700" => BinaryType::Float4,
            "701" => BinaryType::Float8,
            "1082" => BinaryType::Date,
            "1083" => BinaryType::Time,
            "1114" => BinaryType::Timestamp,
            "1184" => BinaryType::TimestampTz,
            "1700" => BinaryType::Numeric,
            "2950" => BinaryType::Uuid,
            "3802" => BinaryType::Jsonb,
            _ => return None,
        })
    }

    /// Appends the binary form of a text value. Returns `None` if the server must parse the text
    /// instead.
    #[inline(always)]
    fn encode(self, cell: &[u8], out: &mut Vec<u8>) -> Option<()> {
        match self {
            BinaryType::Bool => out.push(match cell {
                b"0" | b"f" => 0,
                b"1" | b"t" => 1,
                _ => return None,
            }),
            BinaryType::Int2 => out.extend_from_slice(&btoi::btoi::<i16>(cell).ok()?.to_be_bytes()),
            BinaryType::Int4 => out.extend_from_slice(&btoi::btoi::<i32>(cell).ok()?.to_be_bytes()),
            BinaryType::Int8 => out.extend_from_slice(&btoi::btoi::<i64>(cell).ok()?.to_be_bytes()),
            BinaryType::Float4 => {
                let float: f32 = parse_number(cell)?;
                is_representable(cell, f64::from(float)).then_some(())?;
                out.extend_from_slice(&float.to_be_bytes());
            }
            BinaryType::Float8 => {
                let float: f64 = parse_number(cell)?;
                is_representable(cell, float).then_some(())?;
                out.extend_from_slice(&float.to_be_bytes());
            }
            BinaryType::Numeric => return encode_numeric(cell, out),
            BinaryType::Date => {
                let day = i32::try_from(parse_epoch_days(cell)? - PG_EPOCH_DAYS).ok()?;
                out.extend_from_slice(&day.to_be_bytes());
            }
            BinaryType::Time => out.extend_from_slice(&parse_time_of_day(cell)?.0.to_be_bytes()),
            BinaryType::Timestamp => out.extend_from_slice(&timestamp_micros(cell)?.to_be_bytes()),
            BinaryType::TimestampTz => {
                // A value without an offset is in UTC.
                let bare = cell.strip_suffix(b"+00").unwrap_or(cell);
                out.extend_from_slice(&timestamp_micros(bare)?.to_be_bytes());
            }
            BinaryType::Uuid => {
                let uuid = Uuid::try_parse_ascii(cell)
                    .ok()
                    .filter(|_| cell.len() == 36)?;
                out.extend_from_slice(uuid.as_bytes());
            }
            BinaryType::Bytes => out.extend_from_slice(cell),
            BinaryType::Text | BinaryType::Jsonb => {
                memchr::memchr(0, cell).is_none().then_some(())?;
                if self == BinaryType::Jsonb {
                    // The jsonb binary format starts with a version byte.
                    out.push(1);
                }
                out.extend_from_slice(cell);
            }
        }
        Some(())
    }
}

fn parse_number<T: std::str::FromStr>(cell: &[u8]) -> Option<T> {
    std::str::from_utf8(cell).ok()?.parse().ok()
}

/// Returns whether a float was parsed without overflow, or underflow to zero.
fn is_representable(cell: &[u8], float: f64) -> bool {
    let is_zero = || cell.iter().all(|byte| !matches!(byte, b'1'..=b'9'));
    float.is_finite() && (float != 0.0 || is_zero())
}

/// Parses a timestamp into microseconds since 2000-01-01.
fn timestamp_micros(cell: &[u8]) -> Option<i64> {
    let (date, rest) = cell.split_at_checked(10)?;
    let (us, _) = parse_time_of_day(rest.strip_prefix(b" ")?)?;
    Some((parse_epoch_days(date)? - PG_EPOCH_DAYS) * DAY_US + us)
}

/// Appends a decimal in the binary numeric format: the number of base-10000 digits, the weight, the
/// sign and the display scale, followed by the digits.
fn encode_numeric(cell: &[u8], out: &mut Vec<u8>) -> Option<()> {
    let (unsigned, sign) = match cell.strip_prefix(b"-") {
        Some(unsigned) => (unsigned, 0x4000),
        None => (cell, 0),
    };
    let (before, after) = match memchr::memchr(b'.', unsigned) {
        Some(point) => (&unsigned[..point], &unsigned[point + 1..]),
        None => (unsigned, &unsigned[..0]),
    };
    let mut digits = before.iter().chain(after);
    if before.is_empty() || unsigned.len() > NUMERIC_DIGITS_MAX || !digits.all(u8::is_ascii_digit) {
        return None;
    }
    let (int_groups, frac_groups) = (before.len().div_ceil(4), after.len().div_ceil(4));
    for number in [int_groups + frac_groups, int_groups - 1, sign, after.len()] {
        out.extend_from_slice(&(number as u16).to_be_bytes());
    }
    let group = |digits: &[u8]| {
        let each = digits.iter().map(|digit| u16::from(digit - b'0'));
        each.fold(0, |number, digit| number * 10 + digit)
    };
    let (first, others) = before.split_at(before.len() % 4);
    let first = Some(first).filter(|first| !first.is_empty());
    for digits in first.into_iter().chain(others.chunks(4)) {
        out.extend_from_slice(&group(digits).to_be_bytes());
    }
    for digits in after.chunks(4) {
        let missing = 4 - digits.len() as u32;
        out.extend_from_slice(&(group(digits) * 10_u16.pow(missing)).to_be_bytes());
    }
    Some(())
}

/// A converter of one table's rows from text to the binary COPY format.
pub(super) struct BinaryConverter {
    columns: Vec<(BinaryType, CopyCodec)>,
}

impl BinaryConverter {
    /// Creates a converter from the target table's column types. Returns `None` if a type is not
    /// supported or the table has no columns.
    pub(crate) async fn for_table(
        session: &mut PgSession,
        relation: &str,
        fields: &[CopyField],
    ) -> Option<BinaryConverter> {
        if fields.is_empty() {
            return None;
        }
        // A domain uses its base type's format. Enums, and types with the input functions of text,
        // such as citext, are sent as text.
        let sql = format!(
            "WITH RECURSIVE based (name, type) AS (SELECT attname::text, atttypid FROM \
             pg_catalog.pg_attribute WHERE attrelid = {}::regclass AND attnum > 0 AND NOT attisdropped \
             UNION ALL SELECT c.name, d.typbasetype FROM based c JOIN pg_catalog.pg_type d ON d.oid = \
             c.type WHERE d.typtype = 'd') SELECT c.name, CASE WHEN t.typtype = 'e' OR EXISTS (SELECT FROM \
             pg_catalog.pg_proc i, pg_catalog.pg_proc r WHERE i.oid = t.typinput AND r.oid = t.typreceive \
             AND i.prosrc = 'textin' AND r.prosrc = 'textrecv' AND (i.prolang, r.prolang) = (12, 12)) THEN \
             '25' ELSE t.oid::text END FROM based c JOIN pg_catalog.pg_type t ON t.oid = c.type WHERE \
             t.typtype <> 'd'",
            quote_literal(relation)
        );
        // Ignore errors here: the load itself reports any problem with the table.
        let rows = session.rows(&sql).await.ok()?;
        let pair = |row: Vec<Option<String>>| {
            let mut cells = row.into_iter().flatten();
            Some((cells.next()?, cells.next()?))
        };
        let types: BTreeMap<String, String> = rows.into_iter().filter_map(pair).collect();
        let column = |field: &CopyField| {
            let r#type = BinaryType::from_oid(types.get(&field.name)?)?;
            let is_known = match field.shape {
                CopyCodec::Escaped => true,
                CopyCodec::Text | CopyCodec::Instant => r#type != BinaryType::Bytes,
                CopyCodec::Hex => r#type == BinaryType::Bytes,
                CopyCodec::Bits(_) => false,
            };
            is_known.then_some((r#type, field.shape))
        };
        let columns: Option<Vec<_>> = fields.iter().map(column).collect();
        columns.map(|columns| BinaryConverter { columns })
    }

    /// Converts a batch to binary values. Returns `None` if the batch must be sent as text.
    pub(super) fn convert(&self, batch: &RowBatch) -> Option<RowBatch> {
        let mut packed = RowBatch::new(batch.columns());
        let (mut cells, mut scratch) = (batch.cells(), Vec::new());
        for _ in 0..batch.rows() {
            for (r#type, codec) in &self.columns {
                let Some(mut cell) = cells.next()? else {
                    packed.push_null();
                    continue;
                };
                // Only these types need unescaping; for other types, a backslash makes the
                // conversion fail anyway.
                let is_free = matches!(
                    r#type,
                    BinaryType::Text | BinaryType::Jsonb | BinaryType::Bytes
                );
                if is_free && *codec == CopyCodec::Escaped && memchr::memchr(b'\\', cell).is_some()
                {
                    scratch.clear();
                    unescape(cell, &mut scratch);
                    cell = &scratch;
                }
                let mut written = None;
                packed.push_with(|out| {
                    written = match (r#type, codec) {
                        (BinaryType::Bytes, CopyCodec::Escaped) => decode_bytea(cell, out),
                        _ => r#type.encode(cell, out),
                    };
                });
                written?;
            }
        }
        Some(packed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn encode_value(r#type: BinaryType, cell: &str) -> Option<Vec<u8>> {
        let mut out = Vec::new();
        r#type.encode(cell.as_bytes(), &mut out).map(|()| out)
    }

    #[test]
    fn numerics_use_base_10000_digits() {
        for (text, groups) in [
            ("0", vec![1, 0, 0, 0, 0]),
            ("12345.678", vec![3, 1, 0, 3, 1, 2345, 6780]),
            ("-0.0001", vec![2, 0, 0x4000, 4, 0, 1]),
            ("1234", vec![1, 0, 0, 0, 1234]),
        ] {
            let expected: Vec<u8> = groups.into_iter().flat_map(u16::to_be_bytes).collect();
            assert_eq!(
                encode_value(BinaryType::Numeric, text),
                Some(expected),
                "{text}"
            );
        }
    }

    #[test]
    fn days_are_counted_from_2000() {
        let day = |number: i32| Some(number.to_be_bytes().to_vec());
        assert_eq!(encode_value(BinaryType::Date, "2000-01-01"), day(0));
        assert_eq!(encode_value(BinaryType::Date, "1999-12-31"), day(-1));
        assert_eq!(encode_value(BinaryType::Date, "0001-01-01"), day(-730_119));
        let timestamp = Some((DAY_US + 1_500_000).to_be_bytes().to_vec());
        assert_eq!(
            encode_value(BinaryType::Timestamp, "2000-01-02 00:00:01.5"),
            timestamp
        );
        assert_eq!(
            encode_value(BinaryType::TimestampTz, "2000-01-02 00:00:01.500+00"),
            timestamp
        );
    }

    #[test]
    fn unusual_values_are_not_converted() {
        for (r#type, text) in [
            (BinaryType::Bool, "yes"),
            (BinaryType::Int2, "40000"),
            (BinaryType::Int4, "1.0"),
            (BinaryType::Int8, " 1"),
            (BinaryType::Float4, "1e39"),
            (BinaryType::Float8, "1e-400"),
            (BinaryType::Float8, "NaN"),
            (BinaryType::Numeric, "NaN"),
            (BinaryType::Numeric, "1e5"),
            (BinaryType::Numeric, ".5"),
            (BinaryType::Date, "infinity"),
            (BinaryType::Date, "0000-00-00"),
            (BinaryType::Date, "2023-02-29"),
            (BinaryType::Date, "10000-01-01"),
            (BinaryType::Time, "24:00:00"),
            (BinaryType::Timestamp, "0044-03-15 00:00:00 BC"),
            (BinaryType::TimestampTz, "2000-01-01 00:00:00+02"),
            (BinaryType::Uuid, "00000000000000000000000000000000"),
            (BinaryType::Text, "a\0b"),
        ] {
            assert_eq!(encode_value(r#type, text), None, "{text}");
        }
    }

    #[test]
    fn native_values_are_unescaped() {
        let columns = vec![
            (BinaryType::Text, CopyCodec::Escaped),
            (BinaryType::Bytes, CopyCodec::Escaped),
        ];
        let mut batch = RowBatch::new(2);
        batch.push(b"a\\tb\\\\");
        batch.push(b"\\\\x00ff");
        batch.push_null();
        batch.push(b"\\\\x");
        let packed = BinaryConverter { columns }
            .convert(&batch)
            .expect("all values should be convertible");
        let cells: Vec<_> = packed.cells().collect();
        let expected = [Some(&b"a\tb\\"[..]), Some(b"\0\xff"), None, Some(b"")];
        assert_eq!(cells, expected);
    }
}
