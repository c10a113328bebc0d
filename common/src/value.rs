//! Rows on their way: one buffer, cell lengths beside it, no allocation per cell; and the
//! canonical bytes a digest is made of.

use std::borrow::Cow;
use std::ops::Range;

use crate::canonical::{canonical_decimal, canonical_inet, expanded, strip_fraction, uuid};
use crate::digest::{Digest, RowHasher};
use crate::json;
use crate::limits;
use crate::schema::{CanonicalType, CellForm};

const NULL: u32 = u32::MAX;

/// A batch of rows: about [`limits::BATCH_BYTES`] of cells, row after row.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RowBatch {
    columns: usize,
    data: Vec<u8>,
    /// Length of each cell; `NULL` for NULL.
    lengths: Vec<u32>,
    /// Rows of a table that has no column to copy: there is nothing else to them.
    bare_rows: usize,
    /// It is full with so many bytes less than [`limits::BATCH_BYTES`].
    less: usize,
}

impl RowBatch {
    pub fn new(columns: usize) -> RowBatch {
        RowBatch {
            columns,
            data: Vec::new(),
            lengths: Vec::new(),
            bare_rows: 0,
            less: 0,
        }
    }

    /// One that is full with `bytes` already.
    pub fn up_to(columns: usize, bytes: usize) -> RowBatch {
        RowBatch {
            less: limits::BATCH_BYTES.saturating_sub(bytes.max(8)),
            ..RowBatch::new(columns)
        }
    }

    /// Appends a row to a batch without columns.
    pub fn push_bare_row(&mut self) {
        debug_assert_eq!(self.columns, 0);
        self.bare_rows += 1;
    }

    #[inline]
    pub fn push_null(&mut self) {
        self.lengths.push(NULL);
    }

    /// Appends a cell. Cells are at most [`limits::CELL_BYTES_MAX`] long: readers refuse longer
    /// ones with an error that names the column before they get here.
    #[inline]
    pub fn push(&mut self, cell: &[u8]) {
        self.push_with(|data| data.extend_from_slice(cell));
    }

    /// Appends a cell that `write` appends to the buffer.
    #[inline(always)]
    pub fn push_with(&mut self, write: impl FnOnce(&mut Vec<u8>)) {
        let start = self.data.len();
        write(&mut self.data);
        let length = self.data.len() - start;
        assert!(
            length <= limits::CELL_BYTES_MAX,
            "the reader did not reject an oversized cell of {length} bytes"
        );
        self.lengths.push(length as u32);
    }

    /// Appends a row whose `cells` lie one after another in `row`; None = NULL. The buffer becomes the batch's, so
    /// that a huge row isn't there twice. It is at most [`limits::CELL_BYTES_MAX`] long.
    pub fn adopt_row(&mut self, mut row: Vec<u8>, cells: &[Option<Range<usize>>]) {
        assert!(
            row.len() <= limits::CELL_BYTES_MAX,
            "the reader did not reject an oversized row"
        );
        let mut end = 0;
        for cell in cells {
            self.lengths
                .push(cell.as_ref().map_or(NULL, |cell| cell.len() as u32));
            if let Some(cell) = cell {
                row.copy_within(cell.clone(), end);
                end += cell.len();
            }
        }
        row.truncate(end);
        row.splice(..0, self.data.drain(..));
        self.data = row;
    }

    #[inline]
    pub fn columns(&self) -> usize {
        self.columns
    }

    /// Whole rows; a reader ends a row before it hands the batch on.
    pub fn rows(&self) -> usize {
        let rows = self.lengths.len().checked_div(self.columns);
        rows.unwrap_or(self.bare_rows)
    }

    /// Bytes of all cells.
    pub fn bytes(&self) -> usize {
        self.data.len()
    }

    pub fn is_empty(&self) -> bool {
        self.lengths.is_empty() && self.bare_rows == 0
    }

    /// Time to hand the batch on.
    #[inline]
    pub fn is_full(&self) -> bool {
        let cells = self.lengths.len().max(self.bare_rows);
        let most = limits::BATCH_BYTES - self.less;
        self.data.len() >= most || cells >= most / 8
    }

    /// The cells in order, row after row; None = NULL.
    pub fn cells(&self) -> Cells<'_> {
        Cells {
            data: &self.data,
            lengths: self.lengths.iter(),
        }
    }

    /// The cell at `cursor`, which moves on; the outer None = the end. For an owner of the batch
    /// that hands it on piece by piece and can't hold a borrow meanwhile.
    #[inline]
    pub fn next_cell(&self, cursor: &mut CellCursor) -> Option<Option<&[u8]>> {
        let length = *self.lengths.get(cursor.cell)?;
        cursor.cell += 1;
        if length == NULL {
            return Some(None);
        }
        let start = cursor.offset;
        cursor.offset += length as usize;
        Some(Some(&self.data[start..cursor.offset]))
    }

    /// Adds every row to `digest`.
    pub fn digest_into(
        &self,
        columns: &[DigestColumn],
        hasher: &mut RowHasher,
        digest: &mut Digest,
    ) {
        debug_assert_eq!(columns.len(), self.columns);
        let mut cells = self.cells();
        for _ in 0..self.rows() {
            for column in columns {
                let ahead = cells.data;
                match cells.next().expect("a batch holds whole rows") {
                    // Most columns of two ends of one engine.
                    Some(cell) if column.rule == Rule::AsIs => {
                        hasher.first_of(column.tag, ahead, cell.len())
                    }
                    Some(cell) => hasher.cell(column.tag, &column.canonical(cell)),
                    None => hasher.null(),
                }
            }
            digest.add_hash(hasher.finish());
        }
    }
}

/// A place in a batch, see [`RowBatch::next_cell`]; the default is its beginning.
#[derive(Clone, Copy, Debug, Default)]
pub struct CellCursor {
    cell: usize,
    offset: usize,
}

/// See [`RowBatch::cells`].
#[derive(Clone)]
pub struct Cells<'a> {
    data: &'a [u8],
    lengths: std::slice::Iter<'a, u32>,
}

impl<'a> Iterator for Cells<'a> {
    type Item = Option<&'a [u8]>;

    #[inline]
    fn next(&mut self) -> Option<Self::Item> {
        let length = *self.lengths.next()?;
        if length == NULL {
            return Some(None);
        }
        let (cell, rest) = self.data.split_at(length as usize);
        self.data = rest;
        Some(Some(cell))
    }
}

/// How the target holds values that it can't hold as the source does.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Held {
    /// As a float.
    Single,
    /// As a double.
    Double,
    /// As somebody else makes them, by rules that aren't known here: one value is as good as another.
    Otherwise,
}

/// How one column enters a digest.
#[derive(Clone, Debug)]
pub struct DigestColumn {
    tag: u8,
    rule: Rule,
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Rule {
    AsIs,
    /// Whether there is a value.
    Presence,
    /// A double, or a decimal, that is held as a float.
    Single64,
    SingleDecimal,
    /// A decimal that is held as a double.
    DoubleDecimal,
    Bool,
    Decimal,
    Fraction,
    Float32,
    Float64,
    Json,
    Uuid,
    Inet,
}

impl DigestColumn {
    /// `form` must be the form the cells are read in, on both ends alike.
    pub fn new(canonical: &CanonicalType, form: CellForm) -> DigestColumn {
        let tag = tag(canonical);
        let rule = match (form, canonical) {
            (_, CanonicalType::Float32) => Rule::Float32,
            (_, CanonicalType::Float64) => Rule::Float64,
            (CellForm::Native, _) => Rule::AsIs,
            (_, CanonicalType::Bool) => Rule::Bool,
            // MySQL pads a ZEROFILL integer.
            (
                _,
                CanonicalType::Int { .. } | CanonicalType::Decimal { .. } | CanonicalType::Numeric,
            ) => Rule::Decimal,
            (_, CanonicalType::Json) => Rule::Json,
            (_, CanonicalType::Uuid) => Rule::Uuid,
            (_, CanonicalType::Inet) => Rule::Inet,
            (
                _,
                CanonicalType::Time { .. }
                | CanonicalType::DateTime { .. }
                | CanonicalType::Timestamp { .. },
            ) => Rule::Fraction,
            _ => Rule::AsIs,
        };
        DigestColumn { tag, rule }
    }

    /// A column whose cells are digested as they are.
    pub fn as_it_is(canonical: &CanonicalType) -> DigestColumn {
        let (tag, rule) = (tag(canonical), Rule::AsIs);
        DigestColumn { tag, rule }
    }

    /// The same where the target holds other values than the source, as it was allowed to.
    pub fn held(self, held: Held) -> DigestColumn {
        let (tag, rule) = match (held, self.rule) {
            (Held::Otherwise, _) => (tag(&CanonicalType::Any), Rule::Presence),
            (Held::Single, Rule::Float64) => (self.tag, Rule::Single64),
            (Held::Single, Rule::Decimal) => (self.tag, Rule::SingleDecimal),
            (Held::Double, Rule::Decimal) => (self.tag, Rule::DoubleDecimal),
            (_, rule) => (self.tag, rule),
        };
        DigestColumn { tag, rule }
    }

    /// The cell's canonical bytes. A cell that isn't of its type is taken as it is, so that it
    /// differs from every value instead of being equal to one.
    pub fn canonical<'a>(&self, cell: &'a [u8]) -> Cow<'a, [u8]> {
        match self.rule {
            Rule::AsIs => Cow::Borrowed(cell),
            Rule::Presence => Cow::Borrowed(b""),
            Rule::Decimal => canonical_decimal(cell),
            Rule::SingleDecimal => match parse::<f64>(cell) {
                Some(double) => {
                    let digits = (double as f32).to_string();
                    Cow::Owned(canonical_decimal(digits.as_bytes()).into_owned())
                }
                None => Cow::Borrowed(cell),
            },
            // It is written with an exponent.
            Rule::DoubleDecimal => match expanded(cell) {
                Some(digits) => Cow::Owned(canonical_decimal(&digits).into_owned()),
                None => canonical_decimal(cell),
            },
            Rule::Single64 => match parse::<f64>(cell) {
                Some(double) if double.is_nan() => owned(f64::NAN.to_bits().to_be_bytes()),
                Some(double) => owned(f64::from(double as f32).to_bits().to_be_bytes()),
                None => Cow::Borrowed(cell),
            },
            Rule::Fraction => Cow::Borrowed(strip_fraction(cell)),
            // There is one NaN: no engine tells them apart.
            Rule::Float32 => match parse::<f32>(cell) {
                Some(float) if float.is_nan() => owned(f32::NAN.to_bits().to_be_bytes()),
                Some(float) => owned(float.to_bits().to_be_bytes()),
                None => Cow::Borrowed(cell),
            },
            Rule::Float64 => match parse::<f64>(cell) {
                Some(float) if float.is_nan() => owned(f64::NAN.to_bits().to_be_bytes()),
                Some(float) => owned(float.to_bits().to_be_bytes()),
                None => Cow::Borrowed(cell),
            },
            Rule::Bool => match cell {
                b"t" | b"true" => Cow::Borrowed(b"1"),
                b"f" | b"false" => Cow::Borrowed(b"0"),
                cell => Cow::Borrowed(cell),
            },
            Rule::Json => json::canonical(cell),
            Rule::Uuid => uuid(cell).unwrap_or(Cow::Borrowed(cell)),
            Rule::Inet => canonical_inet(cell),
        }
    }
}

fn owned<const N: usize>(bytes: [u8; N]) -> Cow<'static, [u8]> {
    Cow::Owned(bytes.to_vec())
}

fn parse<T: std::str::FromStr>(cell: &[u8]) -> Option<T> {
    std::str::from_utf8(cell).ok()?.parse().ok()
}

/// Tags are part of the digest's definition: never renumber.
fn tag(canonical: &CanonicalType) -> u8 {
    match canonical {
        CanonicalType::Int { .. } => 1,
        CanonicalType::Decimal { .. } => 2,
        CanonicalType::Float32 => 3,
        CanonicalType::Float64 => 4,
        CanonicalType::Text { .. } => 5,
        CanonicalType::Bytes { .. } => 6,
        CanonicalType::Date => 7,
        CanonicalType::Time { .. } => 8,
        CanonicalType::DateTime { .. } => 9,
        CanonicalType::Timestamp { .. } => 10,
        CanonicalType::Year => 11,
        CanonicalType::Json => 12,
        CanonicalType::Enum { .. } => 13,
        CanonicalType::Set { .. } => 14,
        CanonicalType::Bit { .. } => 15,
        CanonicalType::Any => 16,
        CanonicalType::Bool => 17,
        CanonicalType::Numeric => 18,
        CanonicalType::Uuid => 19,
        CanonicalType::Inet => 20,
    }
}

#[cfg(test)]
mod tests;
