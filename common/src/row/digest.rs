//! An order-independent checksum of a set of rows.
//!
//! `Digest = (count, sum over rows of xxh3_128(row) mod 2^128)`. A row is encoded as its cells in
//! column order: `0x00` for NULL, otherwise `tag, length (u64, little-endian), bytes`. Hashes are
//! added because equal rows would cancel out under XOR, and lengths are included because plain
//! concatenation makes different rows equal; both occur in real data. Digests of disjoint sets add
//! up, so a table's digest is the sum of its partitions' digests.

use std::fmt;
use std::ops::{Add, AddAssign, Sub};

use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::{Xxh3, xxh3_128};

/// Count and sum of 128-bit row hashes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Digest {
    pub rows: u64,
    #[serde(with = "hex128")]
    pub sum: u128,
}

impl Digest {
    /// Adds one row, given its hash from [`RowHasher`].
    pub(crate) fn add_hash(&mut self, hash: u128) {
        self.rows += 1;
        self.sum = self.sum.wrapping_add(hash);
    }
}

impl Add for Digest {
    type Output = Digest;
    fn add(self, other: Digest) -> Digest {
        Digest {
            rows: self.rows + other.rows,
            sum: self.sum.wrapping_add(other.sum),
        }
    }
}

impl AddAssign for Digest {
    fn add_assign(&mut self, other: Digest) {
        *self = *self + other;
    }
}

impl Sub for Digest {
    type Output = Digest;
    fn sub(self, other: Digest) -> Digest {
        Digest {
            rows: self.rows.wrapping_sub(other.rows),
            sum: self.sum.wrapping_sub(other.sum),
        }
    }
}

impl fmt::Display for Digest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{:032x}", self.rows, self.sum)
    }
}

/// Size of the buffer that collects a row before hashing. Cells that do not fit are hashed in
/// place.
const BUFFER_BYTES: usize = 4 << 10;
/// Size of a cell header: a one-byte tag and an eight-byte length.
const CELL_HEADER_BYTES: usize = 9;
/// Largest cell that takes the fixed-size copy in [`RowHasher::cell_from_prefix`].
const SHORT_CELL_BYTES: usize = 32;

/// Hashes one row at a time, reusing one buffer.
pub struct RowHasher {
    buffer: Box<[u8; BUFFER_BYTES]>,
    used: usize,
    /// For a row that overflows the buffer, the hash state of the bytes already flushed.
    streaming: Option<Box<Xxh3>>,
}

impl Default for RowHasher {
    fn default() -> RowHasher {
        RowHasher {
            buffer: Box::new([0; BUFFER_BYTES]),
            used: 0,
            streaming: None,
        }
    }
}

#[inline(always)]
fn cell_header(tag: u8, length: usize) -> [u8; CELL_HEADER_BYTES] {
    debug_assert_ne!(tag, 0, "0 is the tag of NULL");
    let mut head = [tag; CELL_HEADER_BYTES];
    head[1..].copy_from_slice(&(length as u64).to_le_bytes());
    head
}

impl RowHasher {
    /// Appends a NULL cell to the current row.
    #[inline]
    pub fn null(&mut self) {
        self.write(&[0]);
    }

    /// Appends a cell: the canonical type's tag (never 0) and the canonical bytes.
    #[inline]
    pub fn cell(&mut self, tag: u8, bytes: &[u8]) {
        self.write(&cell_header(tag, bytes.len()));
        self.write(bytes);
    }

    /// Appends the first `length` bytes of `bytes` as a cell. A short cell is copied together with
    /// the bytes after it, because a fixed-size copy takes only a few instructions. This saves a
    /// third of the time on narrow rows.
    #[inline(always)]
    pub(crate) fn cell_from_prefix(&mut self, tag: u8, bytes: &[u8], length: usize) {
        let slot =
            self.buffer[self.used..].first_chunk_mut::<{ CELL_HEADER_BYTES + SHORT_CELL_BYTES }>();
        match (slot, bytes.first_chunk::<SHORT_CELL_BYTES>()) {
            (Some(slot), Some(short)) if length <= SHORT_CELL_BYTES => {
                slot[..CELL_HEADER_BYTES].copy_from_slice(&cell_header(tag, length));
                slot[CELL_HEADER_BYTES..].copy_from_slice(short);
                self.used += CELL_HEADER_BYTES + length;
            }
            _ => self.cell(tag, &bytes[..length]),
        }
    }

    #[inline(always)]
    fn write(&mut self, bytes: &[u8]) {
        match self.buffer[self.used..].get_mut(..bytes.len()) {
            Some(slot) => {
                slot.copy_from_slice(bytes);
                self.used += bytes.len();
            }
            None => self.stream(bytes),
        }
    }

    #[cold]
    fn stream(&mut self, bytes: &[u8]) {
        let hasher = self.streaming.get_or_insert_default();
        hasher.update(&self.buffer[..std::mem::take(&mut self.used)]);
        hasher.update(bytes);
    }

    /// Ends the row and returns its hash; the next cell starts a new row.
    #[inline]
    pub fn finish(&mut self) -> u128 {
        let gathered = &self.buffer[..std::mem::take(&mut self.used)];
        match self.streaming.take() {
            Some(mut hasher) => {
                hasher.update(gathered);
                hasher.digest128()
            }
            None => xxh3_128(gathered),
        }
    }
}

/// 128-bit sums as 32 hex digits in text formats (JSON has no such number), 16 bytes in binary ones.
mod hex128 {
    use serde::de::Error;
    use serde::{Deserialize, Deserializer, Serializer};

    pub(super) fn serialize<S: Serializer>(sum: &u128, s: S) -> Result<S::Ok, S::Error> {
        if s.is_human_readable() {
            s.serialize_str(&format!("{sum:032x}"))
        } else {
            s.serialize_bytes(&sum.to_be_bytes())
        }
    }

    pub(super) fn deserialize<'de, D: Deserializer<'de>>(d: D) -> Result<u128, D::Error> {
        if d.is_human_readable() {
            let text = String::deserialize(d)?;
            u128::from_str_radix(&text, 16).map_err(D::Error::custom)
        } else {
            d.deserialize_bytes(U128Visitor)
        }
    }

    struct U128Visitor;
    impl serde::de::Visitor<'_> for U128Visitor {
        type Value = u128;
        fn expecting(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
            f.write_str("16 bytes")
        }
        fn visit_bytes<E: Error>(self, bytes: &[u8]) -> Result<u128, E> {
            let bytes = bytes
                .try_into()
                .map_err(|_| E::invalid_length(bytes.len(), &self))?;
            Ok(u128::from_be_bytes(bytes))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn row(cells: &[Option<&[u8]>]) -> u128 {
        let mut hasher = RowHasher::default();
        for cell in cells {
            match cell {
                Some(bytes) => hasher.cell(1, bytes),
                None => hasher.null(),
            }
        }
        hasher.finish()
    }

    fn digest(rows: &[u128]) -> Digest {
        let mut digest = Digest::default();
        rows.iter().for_each(|hash| digest.add_hash(*hash));
        digest
    }

    #[test]
    fn digest_ignores_only_row_order() {
        let (a, b) = (row(&[Some(b"a"), None]), row(&[Some(b"b"), Some(b"")]));
        assert_eq!(digest(&[a, b]), digest(&[b, a]));
        assert_ne!(
            digest(&[a, a]),
            digest(&[]),
            "two equal rows must not cancel out"
        );
        assert_ne!(
            row(&[Some(b"ab"), Some(b"c")]),
            row(&[Some(b"a"), Some(b"bc")])
        );
        assert_ne!(row(&[Some(b"")]), row(&[None]));
        assert_eq!(digest(&[a]) + digest(&[b]), digest(&[a, b]));
        assert_eq!(digest(&[a, b]) - digest(&[b]), digest(&[a]));
    }

    #[test]
    fn row_hash_is_independent_of_buffering() {
        let bytes: Vec<u8> = (0..3 * BUFFER_BYTES).map(|at| (at % 251) as u8).collect();
        let mut hasher = RowHasher::default();
        for first in (0..70).chain(BUFFER_BYTES - 130..BUFFER_BYTES + 10) {
            let mut encoded = Vec::new();
            for length in [first, 0, SHORT_CELL_BYTES, 5, SHORT_CELL_BYTES + 1, first] {
                hasher.cell_from_prefix(7, &bytes[first..], length);
                hasher.null();
                encoded.push(7);
                encoded.extend_from_slice(&(length as u64).to_le_bytes());
                encoded.extend_from_slice(&bytes[first..first + length]);
                encoded.push(0);
            }
            assert_eq!(hasher.finish(), xxh3_128(&encoded), "{first}");
        }
    }

    #[test]
    fn long_cells_hash_the_same_whole_or_in_pieces() {
        let long = vec![7u8; BUFFER_BYTES * 2];
        let mut encoded = vec![1u8];
        encoded.extend_from_slice(&(long.len() as u64).to_le_bytes());
        encoded.extend_from_slice(&long);
        assert_eq!(row(&[Some(&long)]), xxh3_128(&encoded));
        let mut hasher = RowHasher::default();
        hasher.cell(1, &long);
        hasher.finish();
        hasher.cell(1, b"a");
        assert_eq!(
            hasher.finish(),
            row(&[Some(b"a")]),
            "a long row must not affect the next row"
        );
    }
}
