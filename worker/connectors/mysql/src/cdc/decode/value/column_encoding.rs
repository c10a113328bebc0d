//! Binlog column type codes and the value encodings that a table map declares for row images.

use super::{numeric, temporal};

/// The encoding of a column's values in a row image.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BinlogEncoding {
    /// A numeric or temporal value whose size is fixed by its binlog type.
    Fixed {
        raw: u8,
        bytes: usize,
        fraction: u8,
    },
    Decimal {
        precision: u8,
        scale: u8,
    },
    /// An `ENUM`, `SET` or `BIT` value, stored as an integer.
    Bits {
        raw: u8,
        bytes: usize,
    },
    /// A string of at most `max` bytes, preceded by a length field of `prefix` bytes.
    Counted {
        raw: u8,
        prefix: usize,
        max: usize,
    },
}

impl std::fmt::Display for BinlogEncoding {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Fixed {
                raw,
                bytes,
                fraction: 0,
            }
            | Self::Bits { raw, bytes } => write!(f, "{bytes}-byte binlog type {raw}"),
            Self::Fixed { raw, fraction, .. } => {
                write!(f, "binlog type {raw} with fractional precision {fraction}")
            }
            Self::Decimal { precision, scale } => write!(f, "DECIMAL({precision},{scale})"),
            Self::Counted { raw, max, .. } => {
                write!(f, "binlog type {raw} with a {max}-byte limit")
            }
        }
    }
}

// Binlog column type codes. 140 and 141 are specific to MariaDB.
pub(crate) const TINY: u8 = 1;
pub(crate) const SHORT: u8 = 2;
pub(crate) const LONG: u8 = 3;
pub(super) const FLOAT: u8 = 4;
pub(super) const DOUBLE: u8 = 5;
pub(super) const TIMESTAMP: u8 = 7;
pub const LONGLONG: u8 = 8;
pub(crate) const INT24: u8 = 9;
pub(super) const DATE: u8 = 10;
pub(super) const TIME: u8 = 11;
pub(super) const DATETIME: u8 = 12;
pub(super) const YEAR: u8 = 13;
pub(crate) const NEWDATE: u8 = 14;
pub(super) const VARCHAR: u8 = 15;
pub(super) const BIT: u8 = 16;
/// Type code of a UTC timestamp with fractional seconds.
pub const TIMESTAMP2: u8 = 17;
pub(crate) const DATETIME2: u8 = 18;
pub(crate) const TIME2: u8 = 19;
pub(crate) const BLOB_COMPRESSED: u8 = 140;
pub(crate) const VARCHAR_COMPRESSED: u8 = 141;
pub(super) const VECTOR: u8 = 242;
pub(super) const JSON: u8 = 245;
pub(crate) const NEWDECIMAL: u8 = 246;
pub(super) const ENUM: u8 = 247;
pub(super) const SET: u8 = 248;
pub(super) const BLOB: u8 = 252;
pub(crate) const VAR_STRING: u8 = 253;
pub(super) const STRING: u8 = 254;
pub(crate) const GEOMETRY: u8 = 255;

impl BinlogEncoding {
    /// Consumes one column's metadata from a table map. Returns `None` for an unknown type or
    /// invalid metadata.
    pub fn read(raw: u8, meta: &mut &[u8]) -> Option<BinlogEncoding> {
        let mut take = |count: usize| -> Option<&[u8]> {
            let (taken, rest) = meta.split_at_checked(count)?;
            *meta = rest;
            Some(taken)
        };
        let fixed = |bytes: usize, fraction: u8| BinlogEncoding::Fixed {
            raw,
            bytes,
            fraction,
        };
        let part = |base_bytes: usize, fraction: u8| {
            (fraction <= 6)
                .then(|| fixed(base_bytes + temporal::fraction_bytes(fraction), fraction))
        };
        Some(match raw {
            TINY | YEAR => fixed(1, 0),
            SHORT => fixed(2, 0),
            INT24 | DATE | NEWDATE | TIME => fixed(3, 0),
            LONG | TIMESTAMP => fixed(4, 0),
            LONGLONG | DATETIME => fixed(8, 0),
            FLOAT => fixed(take(1).map(|_| 4)?, 0),
            DOUBLE => fixed(take(1).map(|_| 8)?, 0),
            TIMESTAMP2 => part(4, take(1)?[0])?,
            DATETIME2 => part(5, take(1)?[0])?,
            TIME2 => part(3, take(1)?[0])?,
            NEWDECIMAL => {
                let [precision, scale] = take(2)?.try_into().ok()?;
                (scale <= precision).then_some(BinlogEncoding::Decimal { precision, scale })?
            }
            BIT => {
                let [bits, bytes]: [u8; 2] = take(2)?.try_into().ok()?;
                let bytes = usize::from(bytes) + usize::from(bits > 0);
                (bytes <= 8).then_some(BinlogEncoding::Bits { raw, bytes })?
            }
            VARCHAR | VAR_STRING | VARCHAR_COMPRESSED => {
                let max = usize::from(u16::from_le_bytes(take(2)?.try_into().ok()?));
                let prefix = if max > 255 { 2 } else { 1 };
                BinlogEncoding::Counted { raw, prefix, max }
            }
            BLOB | BLOB_COMPRESSED | GEOMETRY | JSON | VECTOR => {
                let prefix = usize::from(take(1)?[0]);
                let max = usize::MAX;
                (1..=4)
                    .contains(&prefix)
                    .then_some(BinlogEncoding::Counted { raw, prefix, max })?
            }
            STRING => parse_string_metadata(take(2)?.try_into().ok()?)?,
            _ => return None,
        })
    }

    /// Consumes one value from a row image. Returns `None` if the image is truncated.
    #[inline]
    pub fn take<'a>(&self, data: &mut &'a [u8]) -> Option<&'a [u8]> {
        let length = match *self {
            BinlogEncoding::Fixed { bytes, .. } | BinlogEncoding::Bits { bytes, .. } => bytes,
            BinlogEncoding::Decimal { precision, scale } => {
                numeric::decimal_bytes(precision, scale)
            }
            BinlogEncoding::Counted { prefix, .. } => {
                let (count, rest) = data.split_at_checked(prefix)?;
                *data = rest;
                read_le(count) as usize
            }
        };
        let (value, rest) = data.split_at_checked(length)?;
        *data = rest;
        Some(value)
    }

    /// Returns the binlog type code.
    pub fn raw(&self) -> u8 {
        match *self {
            BinlogEncoding::Fixed { raw, .. }
            | BinlogEncoding::Bits { raw, .. }
            | BinlogEncoding::Counted { raw, .. } => raw,
            BinlogEncoding::Decimal { .. } => NEWDECIMAL,
        }
    }
}

/// Parses the metadata of `CHAR`, `BINARY`, `ENUM` and `SET`, which share one type code. The first
/// byte holds the real type and two high bits of a long `CHAR`'s length.
fn parse_string_metadata([first, second]: [u8; 2]) -> Option<BinlogEncoding> {
    let (raw, high) = match first & 0x30 {
        0x30 => (first, 0),
        bits => (first | 0x30, usize::from(bits ^ 0x30) << 4),
    };
    let max = high | usize::from(second);
    Some(match raw {
        ENUM | SET if (1..=8).contains(&max) => BinlogEncoding::Bits { raw, bytes: max },
        STRING => {
            let prefix = if max > 255 { 2 } else { 1 };
            BinlogEncoding::Counted { raw, prefix, max }
        }
        _ => return None,
    })
}

pub(crate) fn read_le(bytes: &[u8]) -> u64 {
    bytes
        .iter()
        .rev()
        .fold(0, |number, b| number << 8 | u64::from(*b))
}

pub(crate) fn read_be(bytes: &[u8]) -> u64 {
    bytes
        .iter()
        .fold(0, |number, b| number << 8 | u64::from(*b))
}
