//! Row checksums for verification, summed per hash bucket: `bucket = H(canonical key) mod B`.
//!
//! A row's hash is `xxh3_128` over its normalized cells in column order: `0x00` for NULL, otherwise
//! `0x01, length (u64, little-endian), bytes`. The key is hashed likewise. Hashes are added because
//! equal rows would cancel out under XOR. This code is deliberately separate from the copy's
//! digests, so that one bug cannot both corrupt a row and hide it.

use std::borrow::Cow;
use std::sync::Arc;

use xxhash_rust::xxh3::{Xxh3, xxh3_128};

use crate::row::batch::{DigestColumn, RowBatch, StoredAs};
pub use crate::row::cell_encoding::CellEncoding;
use crate::row::digest::Digest;
use crate::schema::{CanonicalType, CellForm, Engine, TableSchema};
use crate::transform::OriginalValues;

/// Maximum number of hash buckets per key range.
pub const BUCKETS_MAX: u64 = 4_096;

/// Size above which a row is hashed incrementally instead of being copied into a buffer.
const INLINE_BYTES_MAX: usize = 64 << 10;

/// The hashes by which verification compares one row.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct RowHashes {
    /// The hash of the normalized key, or of the whole row if the table has no key.
    pub key: u128,
    /// The hash of the normalized row.
    pub row: u128,
    /// The hash of the row's stored representation if that can vary, as with JSON; otherwise equal
    /// to `row`.
    pub raw: u128,
}

/// Returns the encoding of cells that are read from `engine` in this form.
pub fn cell_encoding(engine: Option<Engine>, form: CellForm) -> CellEncoding {
    match (engine, form) {
        (Some(engine), CellForm::Native) => engine.facts().words,
        _ => CellEncoding::Plain,
    }
}

struct ChecksumColumn {
    digest: DigestColumn,
    /// The encoding to decode before a cell is normalized.
    encoding: CellEncoding,
}

impl ChecksumColumn {
    fn canonical<'a>(&self, cell: &'a [u8]) -> Cow<'a, [u8]> {
        match self.encoding.plain(cell) {
            Cow::Borrowed(cell) => self.digest.canonical(cell),
            Cow::Owned(cell) => Cow::Owned(self.digest.canonical(&cell).into_owned()),
        }
    }
}

/// Computes the verification hashes of one table's rows on the source or the target.
pub struct RowChecksummer {
    columns: Vec<ChecksumColumn>,
    encoding: CellEncoding,
    /// Indexes of the key columns; empty if the whole row serves as the key.
    key: Vec<usize>,
    /// Indexes of the JSON columns, whose equal values can be stored differently.
    json_columns: Vec<usize>,
    /// Indexes of the columns in which NULL counts as a value.
    ignored: Vec<usize>,
    originals: Option<Arc<OriginalValues>>,
    row: Vec<u8>,
    key_buffer: Vec<u8>,
    raw: Vec<u8>,
}

impl RowChecksummer {
    /// Creates a hasher for either side. `rows` is the table's `TablePlan::rows` and `key` its
    /// change key.
    pub fn new(
        rows: &TableSchema,
        form: CellForm,
        encoding: CellEncoding,
        key: &[String],
    ) -> RowChecksummer {
        let columns: Vec<_> = rows.copied_columns().collect();
        let index_of = |name: &String| columns.iter().position(|column| column.name == *name);
        let is_json = |at: &usize| columns[*at].canonical == CanonicalType::Json;
        // JSON key order is irrelevant in both cell forms.
        let form_of = |json: bool| if json { CellForm::Canonical } else { form };
        let json_columns: Vec<usize> = match form {
            CellForm::Native => (0..columns.len()).filter(is_json).collect(),
            // Across engines, the representation of JSON is expected to differ.
            CellForm::Canonical => Vec::new(),
        };
        RowChecksummer {
            // Ignore a key that has an unread (generated) column, since a partial key would pair
            // unrelated rows.
            key: key
                .iter()
                .map(index_of)
                .collect::<Option<_>>()
                .unwrap_or_default(),
            columns: { columns.iter() }
                .map(|column| {
                    let json = column.canonical == CanonicalType::Json;
                    ChecksumColumn {
                        digest: DigestColumn::new(&column.canonical, form_of(json)),
                        // Only JSON needs to be decoded.
                        encoding: if json { encoding } else { CellEncoding::Plain },
                    }
                })
                .collect(),
            encoding,
            json_columns,
            ignored: Vec::new(),
            originals: None,
            row: Vec::new(),
            key_buffer: Vec::new(),
            raw: Vec::new(),
        }
    }

    /// Adjusts the hasher for the columns that the target stores inexactly; see `TablePlan::held`.
    pub fn holding(mut self, stored: &[(usize, StoredAs)]) -> RowChecksummer {
        for (index, stored) in stored {
            if let Some(column) = self.columns.get_mut(*index) {
                column.digest = column.digest.clone().held(*stored);
            }
            self.json_columns.retain(|at| at != index);
        }
        self
    }

    /// Ignores `columns` entirely, which must be held as [`StoredAs::Otherwise`]. An accepted loss may
    /// have replaced their values with NULL on one side.
    pub fn ignoring(mut self, columns: impl Iterator<Item = usize>) -> RowChecksummer {
        self.ignored.extend(columns);
        self
    }

    /// Hashes the original values of an inactive side like their copies.
    pub fn with_originals(self, originals: Option<Arc<OriginalValues>>) -> RowChecksummer {
        RowChecksummer { originals, ..self }
    }

    /// Returns the number of columns in a row.
    pub fn width(&self) -> usize {
        self.columns.len()
    }

    /// Hashes every row of the batch in order. Further columns at the end of a row are visited but
    /// not hashed.
    pub fn each(&mut self, batch: &RowBatch, mut visit: impl FnMut(RowHashes, &[Option<&[u8]>])) {
        let mut cells = batch.cells();
        let mut row = Vec::with_capacity(self.columns.len());
        for _ in 0..batch.rows() {
            row.clear();
            row.extend(cells.by_ref().take(batch.columns()));
            let hashed = &row[..self.columns.len().min(row.len())];
            let hashes = match self
                .originals
                .as_ref()
                .map(|originals| originals.as_copied(hashed))
            {
                Some(copied) => self.hash_row(&Vec::from_iter(copied.iter().map(Option::as_deref))),
                None => self.hash_row(hashed),
            };
            visit(hashes, &row);
        }
    }

    fn hash_row(&mut self, cells: &[Option<&[u8]>]) -> RowHashes {
        let mut cells = Cow::Borrowed(cells);
        for at in &self.ignored {
            if cells.get(*at) == Some(&None) {
                cells.to_mut()[*at] = Some(b"".as_slice());
            }
        }
        let cells = &*cells;
        let bytes: usize = cells.iter().flatten().map(|cell| cell.len()).sum();
        if bytes > INLINE_BYTES_MAX {
            return self.hash_long_row(cells);
        }
        self.row.clear();
        self.key_buffer.clear();
        for (column, cell) in self.columns.iter().zip(cells) {
            match cell {
                Some(cell) => encode_cell(&mut self.row, Some(&column.canonical(cell))),
                None => encode_cell(&mut self.row, None),
            }
        }
        let row = xxh3_128(&self.row);
        let key = match self.key.as_slice() {
            [] => row,
            indexes => {
                for at in indexes {
                    let canonical = cells[*at].map(|cell| self.columns[*at].canonical(cell));
                    encode_cell(&mut self.key_buffer, canonical.as_deref());
                }
                xxh3_128(&self.key_buffer)
            }
        };
        let raw = match self.json_columns.as_slice() {
            [] => row,
            indexes => {
                self.raw.clear();
                self.raw.extend_from_slice(&row.to_le_bytes());
                for at in indexes {
                    encode_cell(&mut self.raw, cells[*at]);
                }
                xxh3_128(&self.raw)
            }
        };
        RowHashes { key, row, raw }
    }

    /// Hashes a large row incrementally, with the same result as for a buffered row.
    fn hash_long_row(&self, cells: &[Option<&[u8]>]) -> RowHashes {
        let all: Vec<usize> = (0..self.columns.len()).collect();
        let hash = |indexes: &[usize], canonical: bool, first: Option<u128>| {
            let mut hasher = Box::new(Xxh3::new());
            if let Some(first) = first {
                hasher.update(&first.to_le_bytes());
            }
            for at in indexes {
                match cells[*at] {
                    None => hasher.update(&[0]),
                    Some(cell) => {
                        let cell = if canonical {
                            self.columns[*at].canonical(cell)
                        } else {
                            cell.into()
                        };
                        hasher.update(&[1]);
                        hasher.update(&(cell.len() as u64).to_le_bytes());
                        hasher.update(&cell);
                    }
                }
            }
            hasher.digest128()
        };
        let row = hash(&all, true, None);
        let key = match self.key.as_slice() {
            [] => row,
            indexes => hash(indexes, true, None),
        };
        let raw = match self.json_columns.as_slice() {
            [] => row,
            indexes => hash(indexes, false, Some(row)),
        };
        RowHashes { key, row, raw }
    }

    /// Returns the normalized bytes of a cell in column `at`.
    pub fn canonical<'a>(&self, at: usize, cell: &'a [u8]) -> Cow<'a, [u8]> {
        self.columns[at].canonical(cell)
    }

    /// Returns the encoding of the input cells.
    pub fn words(&self) -> CellEncoding {
        self.encoding
    }

    /// Returns the indexes of the key columns.
    pub fn key_places(&self) -> &[usize] {
        &self.key
    }
}

fn encode_cell(buffer: &mut Vec<u8>, cell: Option<&[u8]>) {
    match cell {
        None => buffer.push(0),
        Some(cell) => {
            buffer.push(1);
            buffer.extend_from_slice(&(cell.len() as u64).to_le_bytes());
            buffer.extend_from_slice(cell);
        }
    }
}

/// The row count and checksums of one hash bucket on one side.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct BucketChecksum {
    pub rows: u64,
    pub sum: u128,
    raw: u128,
}

/// The bucket checksums of one key range on the source or the target.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RangeChecksums(Vec<BucketChecksum>);

impl RangeChecksums {
    pub fn new(count: usize) -> RangeChecksums {
        RangeChecksums(vec![BucketChecksum::default(); count.max(1)])
    }

    /// Returns the bucket index for a key hash.
    pub fn place(&self, key: u128) -> usize {
        ((key >> 64) as u64 % self.0.len() as u64) as usize
    }

    pub fn add(&mut self, row: RowHashes) {
        let index = self.place(row.key);
        let bucket = &mut self.0[index];
        bucket.rows += 1;
        bucket.sum = bucket.sum.wrapping_add(row.row);
        bucket.raw = bucket.raw.wrapping_add(row.raw);
    }

    /// Returns the combined digest of all buckets.
    pub fn digest(&self) -> Digest {
        self.0.iter().fold(Digest::default(), |all, bucket| {
            all + Digest {
                rows: bucket.rows,
                sum: bucket.sum,
            }
        })
    }

    /// Returns the index of each bucket that differs, with its total row count on both sides.
    pub fn differing(&self, other: &RangeChecksums) -> Vec<(usize, u64)> {
        let pairs = self.0.iter().zip(&other.0).enumerate();
        let differ = pairs.filter(|(_, (left, right))| left != right);
        differ
            .map(|(index, (left, right))| (index, left.rows + right.rows))
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::verify::row_diff::tests::{batch, checksummer};

    #[test]
    fn checksums_ignore_row_order() {
        let rows = [["1", "a"], ["2", "b"], ["3", "c"]];
        let checksum = |order: &[usize]| {
            let mut buckets = RangeChecksums::new(16);
            let rows: Vec<_> = order.iter().map(|at| rows[*at].map(Some)).collect();
            checksummer(true).each(&batch(&rows), |row, _| buckets.add(row));
            buckets
        };
        assert_eq!(checksum(&[0, 1, 2]), checksum(&[2, 0, 1]));
        assert_eq!(checksum(&[0, 1, 2]).digest().rows, 3);
        assert_eq!(checksum(&[0, 1]).differing(&checksum(&[0, 1, 2])).len(), 1);
        assert_ne!(checksum(&[0, 1, 1]), checksum(&[0, 0, 1]));
    }

    #[test]
    fn incremental_and_buffered_hashes_are_equal() {
        for keyed in [false, true] {
            let mut folder = checksummer(keyed);
            let cells: [Option<&[u8]>; 2] = [Some(b"key"), None];
            assert_eq!(folder.hash_row(&cells), folder.hash_long_row(&cells));
        }
    }

    #[test]
    fn copy_text_escapes_are_decoded() {
        let words = cell_encoding(Some(Engine::Postgres), CellForm::Native);
        assert_eq!(&*words.plain(b"a\\tb\\\\c\\n"), b"a\tb\\c\n");
        assert_eq!(&*words.plain(b"plain"), b"plain");
        let column = ChecksumColumn {
            digest: DigestColumn::new(&CanonicalType::Json, CellForm::Canonical),
            encoding: words,
        };
        let one = column
            .canonical(br#"{"a": "x\\\\y\\n", "b": 1}"#)
            .into_owned();
        let two = column.canonical(br#"{"b":1,"a":"x\\\\y\\n"}"#);
        assert_eq!(one, *two);
    }

    #[test]
    fn hash_distinguishes_null_and_cell_boundaries() {
        let hash = |cells: [Option<&str>; 2]| {
            let mut found = None;
            checksummer(false).each(&batch(&[cells]), |row, _| found = Some(row.row));
            found
        };
        assert_ne!(hash([None, Some("")]), hash([Some(""), None]));
        assert_ne!(hash([Some("ab"), Some("c")]), hash([Some("a"), Some("bc")]));
    }
}
