//! Compares one key range of a table between source and target, row by row.
//!
//! 1. Both sides are checksummed into buckets by key hash, in constant memory.
//! 2. For differing buckets, row hashes are read again and matched, a bounded number at a time.
//! 3. Unmatched rows are rechecked, because either side may have been modified meanwhile.
//! 4. A sample of the confirmed differences is read in full for the report.

mod again;
pub(crate) mod range;

use std::collections::HashSet;

use common::code::Code;
use common::limits::{DIFFERENCES_PER_RANGE, PAIRED_ROWS_MAX};
use common::plan::PartitionSpec;
use common::task::TaskResult;
use common::throttle::End;
use common::verify::fold::{Buckets, Hashes, buckets_for};
use common::verify::pair::{Suspect, counts, pair};
use common::verify::{Difference, Examined};

use self::range::Range;
use crate::connector::{Error, Result};
use crate::unit::TaskContext;

pub async fn run(
    ctx: &TaskContext,
    spec: Option<PartitionSpec>,
    pace: Option<u64>,
) -> Result<TaskResult> {
    let Some(spec) = spec else {
        let what = "the range comparison task has no key range";
        return Err(Error::permanent(Code::Internal, what));
    };
    let table = ctx.table(spec.table)?;
    let range = Range::new(ctx, table, spec.columns, spec.ranges, pace)?;
    let examined = examine(&range).await?;
    Ok(TaskResult::Examined(Box::new(examined)))
}

/// Compares the range and returns the counts of differences, with a sample of the differing rows.
pub(crate) async fn examine(range: &Range<'_>) -> Result<Examined> {
    let mut told = Vec::new();
    let mut comparison = Comparison::begin(range).await?;
    while let Some(suspects) = comparison.next().await? {
        let room = DIFFERENCES_PER_RANGE - told.len();
        told.extend(suspects.into_iter().take(room));
    }
    let mut examined = comparison.examined;
    examined.listed = list(range, &told).await?;
    Ok(examined)
}

/// A comparison of one range that yields its differences in chunks, so that memory use does not
/// depend on their number.
pub(crate) struct Comparison<'a, 'b> {
    range: &'a Range<'b>,
    /// The digests and difference counts so far, without sample rows.
    pub examined: Examined,
    like: Buckets,
    parts: Vec<Part>,
}

impl<'a, 'b> Comparison<'a, 'b> {
    /// Computes the checksums of both sides and determines which buckets differ.
    pub async fn begin(range: &'a Range<'b>) -> Result<Comparison<'a, 'b>> {
        let mut comparison = Comparison {
            range,
            examined: Examined::default(),
            like: Buckets::new(buckets_for(range.rows_estimate())),
            parts: Vec::new(),
        };
        if let Some(same) = range.folded_by_servers().await? {
            comparison.examined.at_source = same;
            comparison.examined.at_target = same;
            return Ok(comparison);
        }
        let fold = async |end: End| {
            let mut buckets = comparison.like.clone();
            range.hashes(end, |row| buckets.add(row)).await?;
            Ok::<_, Error>(buckets)
        };
        let (at_source, at_target) = tokio::try_join!(fold(End::Source), fold(End::Target))?;
        comparison.examined.at_source = at_source.digest();
        comparison.examined.at_target = at_target.digest();
        comparison.parts = parts(&at_source.differing(&at_target), PAIRED_ROWS_MAX);
        // Chunks are popped from the end.
        comparison.parts.reverse();
        Ok(comparison)
    }

    /// Returns the next chunk of differing rows after rechecking them, or `None` at the end.
    pub async fn next(&mut self) -> Result<Option<Vec<Suspect>>> {
        let Some(suspects) = self.next_at_once().await? else {
            return Ok(None);
        };
        let suspects = again::look(self.range, suspects).await?;
        self.examined.counts.merge(&counts(&suspects));
        Ok(Some(suspects))
    }

    /// Returns the next chunk of differing rows without rechecking or counting them, or `None` at
    /// the end.
    pub async fn next_at_once(&mut self) -> Result<Option<Vec<Suspect>>> {
        match self.parts.pop() {
            Some(part) => paired(self.range, &self.like, &part).await.map(Some),
            None => Ok(None),
        }
    }
}

/// The rows matched in one pass: several buckets, or one hash slice of a large bucket.
#[derive(Debug, PartialEq, Eq)]
struct Part {
    buckets: Vec<usize>,
    slice: u64,
    slices: u64,
}

/// Groups the differing buckets into chunks of at most about `most` rows, counting both sides.
fn parts(differing: &[(usize, u64)], most: u64) -> Vec<Part> {
    let mut parts: Vec<Part> = Vec::new();
    let mut held = u64::MAX;
    for (place, rows) in differing {
        let slices = rows.div_ceil(most).max(1);
        match parts.last_mut() {
            Some(part) if held.saturating_add(*rows) <= most => {
                part.buckets.push(*place);
                held += rows;
            }
            _ => {
                parts.extend((0..slices).map(|slice| Part {
                    buckets: vec![*place],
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
async fn paired(range: &Range<'_>, like: &Buckets, part: &Part) -> Result<Vec<Suspect>> {
    let wanted: HashSet<usize> = part.buckets.iter().copied().collect();
    let collect = async |end: End| {
        let mut rows = Vec::new();
        let keep = |row: Hashes| {
            let here = row.key as u64 % part.slices == part.slice;
            if here && wanted.contains(&like.place(row.key)) {
                rows.push(row);
            }
        };
        range.hashes(end, keep).await?;
        Ok::<_, Error>(rows)
    };
    let (mut source, mut target) = tokio::try_join!(collect(End::Source), collect(End::Target))?;
    Ok(pair(&mut source, &mut target))
}

/// Reads the given differing rows from both sides and describes their keys, columns and values.
pub(crate) async fn list(range: &Range<'_>, suspects: &[Suspect]) -> Result<Vec<Difference>> {
    if suspects.is_empty() {
        return Ok(Vec::new());
    }
    let (source, target) = tokio::try_join!(
        range.shown(End::Source, suspects),
        range.shown(End::Target, suspects)
    )?;
    let told = suspects.iter().map(|suspect| {
        let (one, two) = (source.get(&suspect.key), target.get(&suspect.key));
        range.tell(*suspect, one, two)
    });
    Ok(told.collect())
}

#[cfg(test)]
mod tests {
    use super::{Part, parts};

    #[test]
    fn parts_hold_a_bounded_number_of_rows() {
        let differing = [(1, 40), (2, 50), (5, 20), (7, 250), (9, 1)];
        let of = |buckets: &[usize], slice, slices| Part {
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
        assert_eq!(parts(&differing, 100), expected);
        assert!(parts(&[], 100).is_empty());
    }
}
