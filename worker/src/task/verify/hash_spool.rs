//! Sequences of hashes that spill to an unnamed temporary file, so that a comparison needs neither
//! memory that grows with the table nor repeated scans.

use std::fs::File;
use std::io::{self, Write};
use std::os::unix::fs::FileExt;

use common::base::error_code::Code;
use common::base::limits::PAIRED_ROWS_MAX;
use connector_base::{Error, Result};

/// A key hash and two values.
pub(super) type Record = [u128; 3];

/// Number of records that are written and read at once. A shorter spool creates no file.
const BLOCK_RECORDS: usize = 16 << 10;
/// Number of parts into which one pass of the external sort divides a spool.
const SORT_FAN_OUT: u128 = 16;
const WORD_BYTES: usize = size_of::<u128>();
/// Maximum size of a [`KeyFilter`]: 8 MiB.
const FILTER_WORDS_MAX: u64 = 1 << 20;

/// An append-only sequence of records.
///
/// The file consists of full blocks. Each starts with the number of words stored per record; the
/// omitted words repeat the last stored one, as they do for most row hashes.
#[derive(Default)]
pub(super) struct HashSpool {
    file: Option<File>,
    file_bytes: u64,
    tail: Vec<Record>,
    records: u64,
    /// The smallest and the largest key.
    key_span: Option<(u128, u128)>,
    /// A failed write. Only readers report it, so equal tables are verified even on a full disk.
    write_error: Option<Error>,
}

impl HashSpool {
    pub(super) fn push(&mut self, record: Record) {
        let (min, max) = self.key_span.unwrap_or((u128::MAX, 0));
        self.key_span = Some((min.min(record[0]), max.max(record[0])));
        self.records += 1;
        self.tail.push(record);
        if self.tail.len() == BLOCK_RECORDS {
            if self.write_error.is_none() {
                self.write_error = self.write_block().err().map(temporary_file_error);
            }
            self.tail.clear();
        }
    }

    pub(super) fn len(&self) -> usize {
        self.records as usize
    }

    pub(super) fn is_empty(&self) -> bool {
        self.records == 0
    }

    fn write_block(&mut self) -> io::Result<()> {
        let repeats = |at: usize| self.tail.iter().all(|record| record[at] == record[at - 1]);
        let words = (1..3).rev().find(|at| !repeats(*at)).map_or(1, |at| at + 1);
        let mut block = Vec::with_capacity(1 + BLOCK_RECORDS * words * WORD_BYTES);
        block.push(words as u8);
        for word in self.tail.iter().flat_map(|record| &record[..words]) {
            block.extend_from_slice(&word.to_le_bytes());
        }
        self.file_bytes += block.len() as u64;
        match &mut self.file {
            Some(file) => file.write_all(&block),
            unopened => unopened.insert(tempfile::tempfile()?).write_all(&block),
        }
    }

    pub(crate) fn cursor(&self) -> SpoolCursor<'_> {
        SpoolCursor {
            spool: self,
            offset: Some(0),
            block: Vec::new().into_iter(),
        }
    }

    /// Returns the records whose key passes `keep`, ordered by key. Keys are hashes, so dividing
    /// their span evenly soon yields parts that fit in memory.
    pub(crate) async fn into_sorted(self, keep: impl Fn(u128) -> bool) -> Result<HashSpool> {
        let mut sorted = HashSpool::default();
        let mut pending = vec![self];
        while let Some(spool) = pending.pop() {
            let Some((min, max)) = spool.key_span else {
                continue;
            };
            let width = (max - min) / SORT_FAN_OUT + 1;
            let mut parts: Vec<_> = (0..SORT_FAN_OUT).map(|_| HashSpool::default()).collect();
            let (mut cursor, mut in_memory) = (spool.cursor(), Vec::new());
            while let Some(block) = cursor.read_block().await? {
                for record in block.into_iter().filter(|record| keep(record[0])) {
                    if min == max {
                        sorted.push(record);
                    } else if spool.records <= PAIRED_ROWS_MAX {
                        in_memory.push(record);
                    } else {
                        parts[((record[0] - min) / width) as usize].push(record);
                    }
                }
            }
            in_memory.sort_unstable();
            in_memory.into_iter().for_each(|record| sorted.push(record));
            pending.extend(parts.into_iter().rev());
        }
        Ok(sorted)
    }

    pub(crate) async fn key_filter(&self) -> Result<KeyFilter> {
        let mut filter = KeyFilter(vec![0; self.records.clamp(64, FILTER_WORDS_MAX) as usize]);
        let mut cursor = self.cursor();
        while let Some([key, ..]) = cursor.next().await? {
            let (word, bits) = filter.position(key);
            filter.0[word] |= bits;
        }
        Ok(filter)
    }
}

/// Reads a spool from its start.
pub(super) struct SpoolCursor<'a> {
    spool: &'a HashSpool,
    /// The file offset of the next block, or `None` after the tail.
    offset: Option<u64>,
    block: std::vec::IntoIter<Record>,
}

impl SpoolCursor<'_> {
    async fn read_block(&mut self) -> Result<Option<Vec<Record>>> {
        if let Some(error) = &self.spool.write_error {
            return Err(error.clone());
        }
        let Some(offset) = self.offset.take() else {
            return Ok(None);
        };
        // Sorting and merging wait for nothing, and would otherwise delay the worker's heartbeats.
        tokio::task::yield_now().await;
        let file = self.spool.file.as_ref();
        let Some(file) = file.filter(|_| offset < self.spool.file_bytes) else {
            return Ok(Some(self.spool.tail.clone()));
        };
        let mut header = [0];
        file.read_exact_at(&mut header, offset)
            .map_err(temporary_file_error)?;
        let words = usize::from(header[0]);
        let mut block = vec![[0; WORD_BYTES]; BLOCK_RECORDS * words];
        file.read_exact_at(block.as_flattened_mut(), offset + 1)
            .map_err(temporary_file_error)?;
        self.offset = Some(offset + 1 + (block.len() * WORD_BYTES) as u64);
        let decode = |stored: &[[u8; WORD_BYTES]]| -> Record {
            std::array::from_fn(|at| u128::from_le_bytes(stored[at.min(words - 1)]))
        };
        Ok(Some(block.chunks(words).map(decode).collect()))
    }

    pub(super) async fn peek(&mut self) -> Result<Option<Record>> {
        if self.block.as_slice().is_empty() {
            self.block = self.read_block().await?.unwrap_or_default().into_iter();
        }
        Ok(self.block.as_slice().first().copied())
    }

    pub(super) async fn next(&mut self) -> Result<Option<Record>> {
        self.peek().await?;
        Ok(self.block.next())
    }

    /// In a sorted spool, skips smaller keys and returns the next record if it has `key`.
    pub(crate) async fn next_with_key(&mut self, key: u128) -> Result<Option<Record>> {
        while let Some(record) = self.peek().await?.filter(|record| record[0] <= key) {
            self.block.next();
            if record[0] == key {
                return Ok(Some(record));
            }
        }
        Ok(None)
    }
}

/// A Bloom filter of key hashes.
pub(super) struct KeyFilter(Vec<u64>);

impl KeyFilter {
    fn position(&self, key: u128) -> (usize, u64) {
        let word = (key >> 64) as u64 % self.0.len() as u64;
        (word as usize, (1 << (key % 64)) | (1 << (key / 64 % 64)))
    }

    pub(crate) fn may_contain(&self, key: u128) -> bool {
        let (word, bits) = self.position(key);
        self.0[word] & bits == bits
    }
}

pub(crate) fn temporary_file_error(error: impl std::fmt::Display) -> Error {
    let what = format!("cannot buffer differing rows in a temporary file (TMPDIR): {error}");
    Error::transient(Code::SourceFailed, what)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_spool_larger_than_memory_is_sorted_even_if_one_key_dominates() {
        let limit = u128::from(PAIRED_ROWS_MAX);
        let record = |n: u128| {
            let key = n.wrapping_mul(0x9e37_79b9_7f4a_7c15_f39c_c060_5ced_c835);
            match n * 2 / limit {
                0 => [key, n, n],
                1 => [key, n, n + 1],
                _ => [7; 3],
            }
        };
        let mut expected: Vec<Record> = (0..2 * limit + 5).map(record).collect();
        let mut spool = HashSpool::default();
        expected.iter().for_each(|record| spool.push(*record));
        let sorted = spool.into_sorted(|key| key % 5 > 0).await.expect("sorted");
        expected.retain(|record| record[0] % 5 > 0);
        expected.sort_unstable();
        let (mut cursor, filter) = (
            sorted.cursor(),
            sorted.key_filter().await.expect("readable"),
        );
        for record in expected {
            assert_eq!(cursor.next().await.expect("readable"), Some(record));
            assert!(filter.may_contain(record[0]));
        }
        assert_eq!(cursor.next().await.expect("readable"), None);
    }
}
