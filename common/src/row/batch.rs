//! Row batches, which store cells in one buffer without per-cell allocation, and the normalization
//! of cells for digests.

use std::borrow::Cow;
use std::ops::Range;

use super::canonical_text::{
    canonical_decimal, canonical_inet, canonical_uuid, expand_exponent, trim_fraction_zeros,
};
use super::digest::{Digest, RowHasher};
use super::json_normalization;
use crate::base::limits;
use crate::schema::{CanonicalType, CellForm};

const NULL: u32 = u32::MAX;

/// A batch of rows in row-major order, with about `BATCH_BYTES` of cell data.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RowBatch {
    columns: usize,
    data: Vec<u8>,
    /// The length of each cell, or the `NULL` marker.
    lengths: Vec<u32>,
    /// The row count of a table that has no columns to copy.
    bare_rows: usize,
    /// The amount by which this batch's capacity is below `BATCH_BYTES`.
    capacity_reduction: usize,
}

impl RowBatch {
    pub fn new(columns: usize) -> RowBatch {
        RowBatch {
            columns,
            data: Vec::new(),
            lengths: Vec::new(),
            bare_rows: 0,
            capacity_reduction: 0,
        }
    }

    /// Creates a batch that is full at `bytes` instead of the default size.
    pub fn up_to(columns: usize, bytes: usize) -> RowBatch {
        RowBatch {
            capacity_reduction: limits::BATCH_BYTES.saturating_sub(bytes.max(8)),
            ..RowBatch::new(columns)
        }
    }

    /// Allocates room for `rows` more rows with `bytes` of cell data in total.
    pub fn reserve(&mut self, rows: usize, bytes: usize) {
        self.lengths.reserve(rows * self.columns);
        self.data.reserve(bytes);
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

    /// Appends a cell. Panics if it exceeds `CELL_BYTES_MAX`; readers must reject such values
    /// first, with an error that names the column.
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

    /// Appends a row whose `cells` are ascending ranges of `row`, with `None` for NULL. The batch
    /// takes over the buffer, to avoid copying a huge row. Panics if `row` exceeds
    /// `CELL_BYTES_MAX`.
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

    /// Appends cells. `None` is NULL.
    pub fn push_cells<C: AsRef<[u8]>>(&mut self, cells: &[Option<C>]) {
        for cell in cells {
            match cell {
                Some(cell) => self.push(cell.as_ref()),
                None => self.push_null(),
            }
        }
    }

    /// Appends the rows of a batch with the same columns.
    pub fn append(&mut self, other: &RowBatch) {
        debug_assert_eq!(self.columns, other.columns);
        self.data.extend_from_slice(&other.data);
        self.lengths.extend_from_slice(&other.lengths);
        self.bare_rows += other.bare_rows;
    }

    #[inline]
    pub fn columns(&self) -> usize {
        self.columns
    }

    /// Returns the number of complete rows. Readers never pass on a batch with a partial row.
    pub fn rows(&self) -> usize {
        let rows = self.lengths.len().checked_div(self.columns);
        rows.unwrap_or(self.bare_rows)
    }

    /// Returns the total size of all cells.
    pub fn bytes(&self) -> usize {
        self.data.len()
    }

    pub fn is_empty(&self) -> bool {
        self.lengths.is_empty() && self.bare_rows == 0
    }

    /// Returns whether the batch has reached its byte or cell limit.
    #[inline]
    pub fn is_full(&self) -> bool {
        let cells = self.lengths.len().max(self.bare_rows);
        let max = limits::BATCH_BYTES - self.capacity_reduction;
        self.data.len() >= max || cells >= max / 8
    }

    /// Iterates over all cells in row-major order. `None` is NULL.
    pub fn cells(&self) -> Cells<'_> {
        Cells {
            data: &self.data,
            lengths: self.lengths.iter(),
        }
    }

    /// Returns the cell at `cursor` and advances it; the outer `None` marks the end. This suits
    /// callers that own the batch and cannot hold a borrowing iterator.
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

    /// Adds the number of NULLs in each column to `counts`.
    pub fn count_nulls(&self, counts: &mut Vec<u64>) {
        counts.resize(self.columns, 0);
        if !self.lengths.contains(&NULL) {
            return;
        }
        for row in self.lengths.chunks_exact(self.columns) {
            for (count, length) in counts.iter_mut().zip(row) {
                *count += u64::from(*length == NULL);
            }
        }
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
                    // Fast path, which covers most columns when both sides use the same engine.
                    Some(cell) if column.rule == Normalization::AsIs => {
                        hasher.cell_from_prefix(column.tag, ahead, cell.len())
                    }
                    Some(cell) => hasher.cell(column.tag, &column.canonical(cell)),
                    None => hasher.null(),
                }
            }
            digest.add_hash(hasher.finish());
        }
    }
}

/// A position in a batch for [`RowBatch::next_cell`]. The default is the start.
#[derive(Clone, Copy, Debug, Default)]
pub struct CellCursor {
    cell: usize,
    offset: usize,
}

/// An iterator over the cells of a [`RowBatch`].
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

/// The way the target stores values that it cannot store exactly, which digests must allow for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StoredAs {
    /// Rounded to single precision.
    Single,
    /// Rounded to double precision.
    Double,
    /// Converted by rules that Sterna does not know, so that only NULL and non-NULL can be
    /// compared.
    Otherwise,
}

/// The type tag and normalization with which one column is added to a digest.
#[derive(Clone, Debug)]
pub struct DigestColumn {
    tag: u8,
    rule: Normalization,
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Normalization {
    AsIs,
    /// Hash only whether the value is NULL.
    Presence,
    /// A double that the target stores in single precision. The next variant covers decimals.
    DoubleAsSingle,
    DecimalAsSingle,
    /// A decimal that the target stores as a double.
    DecimalAsDouble,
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
    /// Selects the normalization for a type. `form` must be the form in which both source and
    /// target cells are read.
    pub fn new(canonical: &CanonicalType, form: CellForm) -> DigestColumn {
        let tag = type_tag(canonical);
        let rule = match (form, canonical) {
            (_, CanonicalType::Float32) => Normalization::Float32,
            (_, CanonicalType::Float64) => Normalization::Float64,
            (CellForm::Native, _) => Normalization::AsIs,
            (_, CanonicalType::Bool) => Normalization::Bool,
            // MySQL pads a ZEROFILL integer.
            (
                _,
                CanonicalType::Int { .. } | CanonicalType::Decimal { .. } | CanonicalType::Numeric,
            ) => Normalization::Decimal,
            (_, CanonicalType::Json) => Normalization::Json,
            (_, CanonicalType::Uuid) => Normalization::Uuid,
            (_, CanonicalType::Inet) => Normalization::Inet,
            (
                _,
                CanonicalType::Time { .. }
                | CanonicalType::DateTime { .. }
                | CanonicalType::Timestamp { .. },
            ) => Normalization::Fraction,
            _ => Normalization::AsIs,
        };
        DigestColumn { tag, rule }
    }

    /// Creates a column whose cells are digested without normalization.
    pub fn as_it_is(canonical: &CanonicalType) -> DigestColumn {
        let (tag, rule) = (type_tag(canonical), Normalization::AsIs);
        DigestColumn { tag, rule }
    }

    /// Adjusts the normalization for a target that stores the values inexactly.
    pub fn held(self, held: StoredAs) -> DigestColumn {
        let (tag, rule) = match (held, self.rule) {
            (StoredAs::Otherwise, _) => (type_tag(&CanonicalType::Any), Normalization::Presence),
            (StoredAs::Single, Normalization::Float64) => (self.tag, Normalization::DoubleAsSingle),
            (StoredAs::Single, Normalization::Decimal) => {
                (self.tag, Normalization::DecimalAsSingle)
            }
            (StoredAs::Double, Normalization::Decimal) => {
                (self.tag, Normalization::DecimalAsDouble)
            }
            (_, rule) => (self.tag, rule),
        };
        DigestColumn { tag, rule }
    }

    /// Returns the cell's normalized bytes. A cell that is invalid for its type is returned
    /// unchanged, so that it equals no valid value.
    pub fn canonical<'a>(&self, cell: &'a [u8]) -> Cow<'a, [u8]> {
        match self.rule {
            Normalization::AsIs => Cow::Borrowed(cell),
            Normalization::Presence => Cow::Borrowed(b""),
            Normalization::Decimal => canonical_decimal(cell),
            Normalization::DecimalAsSingle => match parse::<f64>(cell) {
                Some(double) => {
                    let digits = (double as f32).to_string();
                    Cow::Owned(canonical_decimal(digits.as_bytes()).into_owned())
                }
                None => Cow::Borrowed(cell),
            },
            // The target may print the double in scientific notation.
            Normalization::DecimalAsDouble => match expand_exponent(cell) {
                Some(digits) => Cow::Owned(canonical_decimal(&digits).into_owned()),
                None => canonical_decimal(cell),
            },
            Normalization::DoubleAsSingle => match parse::<f64>(cell) {
                Some(double) if double.is_nan() => owned(f64::NAN.to_bits().to_be_bytes()),
                Some(double) => owned(f64::from(double as f32).to_bits().to_be_bytes()),
                None => Cow::Borrowed(cell),
            },
            Normalization::Fraction => Cow::Borrowed(trim_fraction_zeros(cell)),
            // All NaNs are normalized to one value, because no engine distinguishes them.
            Normalization::Float32 => match parse::<f32>(cell) {
                Some(float) if float.is_nan() => owned(f32::NAN.to_bits().to_be_bytes()),
                Some(float) => owned(float.to_bits().to_be_bytes()),
                None => Cow::Borrowed(cell),
            },
            Normalization::Float64 => match parse::<f64>(cell) {
                Some(float) if float.is_nan() => owned(f64::NAN.to_bits().to_be_bytes()),
                Some(float) => owned(float.to_bits().to_be_bytes()),
                None => Cow::Borrowed(cell),
            },
            Normalization::Bool => match cell {
                b"t" | b"true" => Cow::Borrowed(b"1"),
                b"f" | b"false" => Cow::Borrowed(b"0"),
                cell => Cow::Borrowed(cell),
            },
            Normalization::Json => json_normalization::canonical_json(cell),
            Normalization::Uuid => canonical_uuid(cell).unwrap_or(Cow::Borrowed(cell)),
            Normalization::Inet => canonical_inet(cell),
        }
    }
}

fn owned<const N: usize>(bytes: [u8; N]) -> Cow<'static, [u8]> {
    Cow::Owned(bytes.to_vec())
}

fn parse<T: std::str::FromStr>(cell: &[u8]) -> Option<T> {
    std::str::from_utf8(cell).ok()?.parse().ok()
}

/// Returns a type's digest tag. Tags are part of the stored digest format and must never be
/// renumbered.
fn type_tag(canonical: &CanonicalType) -> u8 {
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
mod tests {
    use super::*;

    fn canonical(ty: CanonicalType, cell: &str) -> String {
        let column = DigestColumn::new(&ty, CellForm::Canonical);
        String::from_utf8_lossy(&column.canonical(cell.as_bytes())).into_owned()
    }

    #[test]
    fn equal_decimals_have_one_text() {
        let ty = CanonicalType::Decimal {
            precision: 10,
            scale: 2,
        };
        for (given, expected) in [
            ("0.99", "0.99"),
            ("1.50", "1.5"),
            ("1.00", "1"),
            ("100", "100"),
            ("-0.00", "0"),
            ("007.10", "7.1"),
            (".5", "0.5"),
            ("-.5", "-0.5"),
            ("+3", "3"),
            ("0", "0"),
        ] {
            assert_eq!(canonical(ty.clone(), given), expected, "{given}");
        }
    }

    #[test]
    fn numerics_integers_and_booleans_are_normalized() {
        for (given, expected) in [
            ("1.500000", "1.5"),
            ("0", "0"),
            ("-0.000", "0"),
            ("NaN", "NaN"),
            ("-Infinity", "-Infinity"),
        ] {
            assert_eq!(
                canonical(CanonicalType::Numeric, given),
                expected,
                "{given}"
            );
        }
        let int = CanonicalType::Int {
            bits: 32,
            unsigned: true,
        };
        assert_eq!(canonical(int, "00042"), "42");
        assert_eq!(canonical(CanonicalType::Bool, "t"), "1");
        assert_eq!(canonical(CanonicalType::Bool, "0"), "0");
    }

    #[test]
    fn addresses_and_uuids_are_normalized() {
        let uuid = "a0eebc99-9c0b-4ef8-bb6d-6bb9bd380a11";
        for given in [
            uuid,
            "A0EEBC99-9C0B-4EF8-BB6D-6BB9BD380A11",
            "{a0eebc999c0b4ef8bb6d6bb9bd380a11}",
        ] {
            assert_eq!(canonical(CanonicalType::Uuid, given), uuid, "{given}");
        }
        assert_eq!(canonical(CanonicalType::Uuid, "no uuid"), "no uuid");
        for (given, expected) in [
            ("10.0.0.1", "10.0.0.1"),
            ("10.0.0.1/32", "10.0.0.1"),
            ("10.0.0.0/8", "10.0.0.0/8"),
            ("2001:DB8:0:0::1", "2001:db8::1"),
            ("::/0", "::/0"),
            ("::1/128", "::1"),
            ("10.0.0.1/33", "10.0.0.1/33"),
            ("host", "host"),
        ] {
            assert_eq!(canonical(CanonicalType::Inet, given), expected, "{given}");
        }
    }

    /// Source and target return the same value in different notations.
    #[test]
    fn numbers_are_compared_as_the_target_holds_them() {
        let (double, numeric) = (CanonicalType::Float64, CanonicalType::Numeric);
        for (canonical, stored, value, same, other) in [
            (
                &double,
                StoredAs::Single,
                "0.10000000149011612",
                "0.1",
                "0.2",
            ),
            (
                &numeric,
                StoredAs::Single,
                "0.1",
                "0.10000000149011612",
                "1",
            ),
            (&numeric, StoredAs::Double, "1200", "1.2e3", "1.2"),
        ] {
            let column = DigestColumn::new(canonical, CellForm::Canonical).held(stored);
            let [value, same, other] =
                [value, same, other].map(|cell| column.canonical(cell.as_bytes()));
            assert!(value == same && value != other);
        }
    }

    #[test]
    fn json_is_compared_semantically() {
        let column = DigestColumn::new(&CanonicalType::Json, CellForm::Canonical);
        let same = column.canonical(b"{\"b\": 1.0, \"a\": 2}").into_owned();
        assert_eq!(column.canonical(b"{\"a\":2,\"b\":1}"), same);
        let native = DigestColumn::new(&CanonicalType::Json, CellForm::Native);
        assert_eq!(&*native.canonical(b"{ }"), b"{ }");
    }

    #[test]
    fn fractions_of_seconds_lose_only_trailing_zeros() {
        let ty = CanonicalType::DateTime { fraction: 6 };
        assert_eq!(
            canonical(ty.clone(), "2024-01-02 03:04:05.120000"),
            "2024-01-02 03:04:05.12"
        );
        assert_eq!(
            canonical(ty.clone(), "2024-01-02 03:04:00.000000"),
            "2024-01-02 03:04:00"
        );
        assert_eq!(canonical(ty, "2024-01-02 03:04:00"), "2024-01-02 03:04:00");
    }

    #[test]
    fn floats_are_compared_by_their_bits() {
        let double = DigestColumn::new(&CanonicalType::Float64, CellForm::Native);
        assert_eq!(double.canonical(b"1e2"), double.canonical(b"100.0"));
        assert_ne!(double.canonical(b"-0"), double.canonical(b"0"));
        assert_eq!(double.canonical(b"NaN"), double.canonical(b"-nan"));
        let single = DigestColumn::new(&CanonicalType::Float32, CellForm::Native);
        assert_eq!(
            single.canonical(b"0.1"),
            single.canonical(b"0.10000000149011612")
        );
    }

    #[test]
    fn rows_without_columns_are_counted() {
        let mut batch = RowBatch::new(0);
        assert!(batch.is_empty());
        batch.push_bare_row();
        batch.push_bare_row();
        assert_eq!((batch.rows(), batch.is_empty()), (2, false));
        let mut digest = Digest::default();
        batch.digest_into(&[], &mut RowHasher::default(), &mut digest);
        assert_eq!(digest.rows, 2);
    }

    #[test]
    fn batch_returns_its_cells() {
        let mut batch = RowBatch::new(2);
        batch.push(b"a");
        batch.push_null();
        batch.push(b"");
        batch.push(b"bc");
        assert_eq!((batch.rows(), batch.bytes()), (2, 3));
        let cells: Vec<_> = batch.cells().collect();
        assert_eq!(cells, [Some(&b"a"[..]), None, Some(b""), Some(b"bc")]);
        let mut cursor = CellCursor::default();
        let walked: Vec<_> = std::iter::from_fn(|| batch.next_cell(&mut cursor)).collect();
        assert_eq!(walked, cells);
    }
}
