//! Compares one key range of a table between source and target, row by row.
//!
//! 1. Both sides are checksummed into buckets by key hash, in constant memory.
//! 2. For differing buckets, row hashes are read again and matched, a bounded number at a time.
//! 3. Unmatched rows are rechecked, because either side may have been modified meanwhile.
//! 4. A sample of the confirmed differences is read in full for the report.

use std::collections::HashSet;

use common::base::error_code::Code;
use common::base::limits::{DIFFERENCES_PER_RANGE, PAIRED_ROWS_MAX};
use common::plan::PartitionSpec;
use common::protocol::task::TaskResult;
use common::throttle::MonitoredSide;
use common::verify::checksum::{RangeChecksums, RowHashes, buckets_for};
use common::verify::row_diff::{RowMismatch, count_mismatches, pair_rows};
use common::verify::{RangeResult, RowDifference};
use connector_base::{Error, Result};

use super::range_hashing::RangeReader;
use super::recheck;
use crate::runtime::work_unit_context::TaskContext;

pub async fn run(
    ctx: &TaskContext,
    spec: Option<PartitionSpec>,
    rows_per_second: Option<u64>,
) -> Result<TaskResult> {
    let Some(spec) = spec else {
        let what = "the range comparison task has no key range";
        return Err(Error::permanent(Code::Internal, what));
    };
    let table = ctx.table(spec.table)?;
    let range = RangeReader::new(ctx, table, spec.columns, spec.ranges, rows_per_second)?;
    let examined = compare_range(&range).await?;
    Ok(TaskResult::Examined(Box::new(examined)))
}

/// Compares the range and returns the counts of differences, with a sample of the differing rows.
pub(crate) async fn compare_range(range: &RangeReader<'_>) -> Result<RangeResult> {
    let mut listed = Vec::new();
    let mut comparison = RangeComparer::begin(range).await?;
    while let Some(mismatches) = comparison.next().await? {
        let remaining = DIFFERENCES_PER_RANGE - listed.len();
        listed.extend(mismatches.into_iter().take(remaining));
    }
    let mut examined = comparison.summary;
    examined.listed = describe_differences(range, &listed).await?;
    Ok(examined)
}

/// A comparison of one range that yields its differences in chunks, so that memory use does not
/// depend on their number.
pub(crate) struct RangeComparer<'a, 'b> {
    range: &'a RangeReader<'b>,
    /// The digests and difference counts so far, without sample rows.
    pub summary: RangeResult,
    bucket_layout: RangeChecksums,
    chunks: Vec<BucketChunk>,
}

impl<'a, 'b> RangeComparer<'a, 'b> {
    /// Computes the checksums of both sides and determines which buckets differ.
    pub async fn begin(range: &'a RangeReader<'b>) -> Result<RangeComparer<'a, 'b>> {
        let mut comparison = RangeComparer {
            range,
            summary: RangeResult::default(),
            bucket_layout: RangeChecksums::new(buckets_for(range.rows_estimate())),
            chunks: Vec::new(),
        };
        if let Some(same) = range.matching_server_checksum().await? {
            comparison.summary.at_source = same;
            comparison.summary.at_target = same;
            return Ok(comparison);
        }
        let checksum = async |side: MonitoredSide| {
            let mut buckets = comparison.bucket_layout.clone();
            range.for_each_hash(side, |row| buckets.add(row)).await?;
            Ok::<_, Error>(buckets)
        };
        let (at_source, at_target) = tokio::try_join!(
            checksum(MonitoredSide::Source),
            checksum(MonitoredSide::Target)
        )?;
        comparison.summary.at_source = at_source.digest();
        comparison.summary.at_target = at_target.digest();
        comparison.chunks = chunk_buckets(&at_source.differing(&at_target), PAIRED_ROWS_MAX);
        // Chunks are popped from the end.
        comparison.chunks.reverse();
        Ok(comparison)
    }

    /// Returns the next chunk of differing rows after rechecking them, or `None` at the end.
    pub async fn next(&mut self) -> Result<Option<Vec<RowMismatch>>> {
        let Some(mismatches) = self.next_unconfirmed().await? else {
            return Ok(None);
        };
        let mismatches = recheck::recheck_rows(self.range, mismatches).await?;
        self.summary.counts.merge(&count_mismatches(&mismatches));
        Ok(Some(mismatches))
    }

    /// Returns the next chunk of differing rows without rechecking or counting them, or `None` at
    /// the end.
    pub async fn next_unconfirmed(&mut self) -> Result<Option<Vec<RowMismatch>>> {
        match self.chunks.pop() {
            Some(part) => find_mismatches(self.range, &self.bucket_layout, &part)
                .await
                .map(Some),
            None => Ok(None),
        }
    }
}

/// The rows matched in one pass: several buckets, or one hash slice of a large bucket.
#[derive(Debug, PartialEq, Eq)]
struct BucketChunk {
    buckets: Vec<usize>,
    slice: u64,
    slices: u64,
}

/// Groups the differing buckets into chunks of at most about `rows_max` rows, counting both sides.
fn chunk_buckets(differing: &[(usize, u64)], rows_max: u64) -> Vec<BucketChunk> {
    let mut parts: Vec<BucketChunk> = Vec::new();
    let mut held = u64::MAX;
    for (bucket, rows) in differing {
        let slices = rows.div_ceil(rows_max).max(1);
        match parts.last_mut() {
            Some(part) if held.saturating_add(*rows) <= rows_max => {
                part.buckets.push(*bucket);
                held += rows;
            }
            _ => {
                parts.extend((0..slices).map(|slice| BucketChunk {
                    buckets: vec![*bucket],
                    slice,
                    slices,
                }));
                held = if slices > 1 { u64::MAX } else { *rows };
            }
        }
    }
    parts
}

/// Reads the row hashes of one chunk from both sides and returns the rows that do not match.
async fn find_mismatches(
    range: &RangeReader<'_>,
    layout: &RangeChecksums,
    part: &BucketChunk,
) -> Result<Vec<RowMismatch>> {
    let buckets: HashSet<usize> = part.buckets.iter().copied().collect();
    let collect = async |side: MonitoredSide| {
        let mut rows = Vec::new();
        let keep = |row: RowHashes| {
            let in_slice = row.key as u64 % part.slices == part.slice;
            if in_slice && buckets.contains(&layout.place(row.key)) {
                rows.push(row);
            }
        };
        range.for_each_hash(side, keep).await?;
        Ok::<_, Error>(rows)
    };
    let (mut source, mut target) = tokio::try_join!(
        collect(MonitoredSide::Source),
        collect(MonitoredSide::Target)
    )?;
    Ok(pair_rows(&mut source, &mut target))
}

/// Reads the given differing rows from both sides and describes their keys, columns and values.
pub(crate) async fn describe_differences(
    range: &RangeReader<'_>,
    mismatches: &[RowMismatch],
) -> Result<Vec<RowDifference>> {
    if mismatches.is_empty() {
        return Ok(Vec::new());
    }
    let (source, target) = tokio::try_join!(
        range.read_display_rows(MonitoredSide::Source, mismatches),
        range.read_display_rows(MonitoredSide::Target, mismatches)
    )?;
    let listed = mismatches.iter().map(|mismatch| {
        let (one, two) = (source.get(&mismatch.key), target.get(&mismatch.key));
        range.describe_difference(*mismatch, one, two)
    });
    Ok(listed.collect())
}

#[cfg(test)]
mod tests {
    use super::{BucketChunk, chunk_buckets};

    #[test]
    fn chunks_hold_a_bounded_number_of_rows() {
        let differing = [(1, 40), (2, 50), (5, 20), (7, 250), (9, 1)];
        let of = |buckets: &[usize], slice, slices| BucketChunk {
            buckets: buckets.to_vec(),
            slice,
            slices,
        };
        let expected = vec![
            of(&[1, 2], 0, 1),
            of(&[5], 0, 1),
            of(&[7], 0, 3),
            of(&[7], 1, 3),
            of(&[7], 2, 3),
            of(&[9], 0, 1),
        ];
        assert_eq!(chunk_buckets(&differing, 100), expected);
        assert!(chunk_buckets(&[], 100).is_empty());
    }
}
