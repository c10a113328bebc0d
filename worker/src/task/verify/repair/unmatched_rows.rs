//! Matches the rows of one source read with the target's rows as they arrive, so that only the
//! differing rows of a table are staged. Memory grows by one bit per row.

use std::fs::File;
use std::io::{self, BufWriter, Write};
use std::os::unix::fs::FileExt;

use connector_base::Result;

use crate::task::verify::hash_spool::{HashSpool, Record, temporary_file_error};

/// The number of records that are kept in memory: 12 MiB.
const CACHED_RECORDS_MAX: usize = if cfg!(test) { 4 } else { 1 << 18 };

/// The sorted hashes of the target's rows, each of which can be matched once.
pub(super) struct UnmatchedRows {
    sorted: HashSpool,
    /// The last of every `stride` records, which are those that a binary search visits first.
    cached: Vec<Record>,
    stride: usize,
    /// All records, unless all are cached.
    file: Option<File>,
    matched: Vec<u64>,
}

impl UnmatchedRows {
    pub(super) async fn new(hashes: HashSpool) -> Result<UnmatchedRows> {
        let sorted = hashes.into_sorted(|_| true).await?;
        let stride = sorted
            .len()
            .div_ceil(CACHED_RECORDS_MAX)
            .next_power_of_two();
        let file = (stride > 1).then(tempfile::tempfile).transpose();
        let mut file = file.map_err(temporary_file_error)?.map(BufWriter::new);
        let (mut cached, mut count, mut cursor) = (Vec::new(), 0usize, sorted.cursor());
        while let Some(record) = cursor.next().await? {
            count += 1;
            if count.is_multiple_of(stride) {
                cached.push(record);
            }
            if let Some(file) = &mut file {
                file.write_all(record.map(u128::to_le_bytes).as_flattened())
                    .map_err(temporary_file_error)?;
            }
        }
        let file = file.map(BufWriter::into_inner).transpose();
        Ok(UnmatchedRows {
            file: file.map_err(temporary_file_error)?,
            sorted,
            cached,
            stride,
            matched: vec![0; count.div_ceil(64)],
        })
    }

    /// Matches one row with these hashes, and returns whether it did. After a read error it does
    /// not, which only stages the row needlessly.
    pub(super) fn take(&mut self, record: Record) -> bool {
        let Ok(Some(at)) = self.find(record) else {
            return false;
        };
        self.matched[at / 64] |= 1 << (at % 64);
        true
    }

    /// Duplicates are matched in order, so a binary search finds the first unmatched one.
    fn find(&self, record: Record) -> io::Result<Option<usize>> {
        let count = self.sorted.len();
        let (mut at, mut step) = (0, count.next_power_of_two());
        while step > 0 {
            let last = at + step - 1;
            if last < count && (self.get(last)?, self.is_unmatched(last)) < (record, true) {
                at += step;
            }
            step /= 2;
        }
        Ok((at < count && self.is_unmatched(at) && self.get(at)? == record).then_some(at))
    }

    fn is_unmatched(&self, at: usize) -> bool {
        self.matched[at / 64] & (1 << (at % 64)) == 0
    }

    fn get(&self, at: usize) -> io::Result<Record> {
        let is_cached = (at + 1).is_multiple_of(self.stride);
        let Some(file) = self.file.as_ref().filter(|_| !is_cached) else {
            return Ok(self.cached[at / self.stride]);
        };
        let mut words = [[0u8; size_of::<u128>()]; 3];
        file.read_exact_at(words.as_flattened_mut(), (at * size_of::<Record>()) as u64)?;
        Ok(words.map(u128::from_le_bytes))
    }

    /// Returns the sorted hashes of the rows that were not matched.
    pub(super) async fn remaining(&self) -> Result<HashSpool> {
        let (mut remaining, mut at, mut cursor) = (HashSpool::default(), 0, self.sorted.cursor());
        while let Some(record) = cursor.next().await? {
            if self.is_unmatched(at) {
                remaining.push(record);
            }
            at += 1;
        }
        Ok(remaining)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn each_duplicate_is_matched_once() {
        for count in 0..40u128 {
            let mut hashes = HashSpool::default();
            (0..count).for_each(|at| hashes.push([at % 7; 3]));
            let mut rows = UnmatchedRows::new(hashes).await.expect("a temporary file");
            assert!((1..count).all(|at| rows.take([at % 7; 3])));
            assert!(!(1..9).any(|key| rows.take([key; 3])));
            let remaining = rows.remaining().await.expect("readable");
            assert_eq!(remaining.len(), usize::from(count > 0));
        }
    }
}
