//! Builds an equi-depth histogram of an index without scanning it.
//!
//! The index starts as one segment. Each round cuts all segments with too many estimated rows, so
//! the number of rounds depends on the skew of the keys and only logarithmically on the table size.
//! Segments start and end at existing keys, which removes gaps of any width in one round.
//!
//! This module never compares keys: the database orders them. A wrong estimate therefore affects
//! the balance of the buckets, but never which rows they cover.

use async_trait::async_trait;

use crate::api::error::Result;

const ROUNDS_MAX: u32 = 48;
/// Number of fruitless attempts after which a segment stays as it is.
const ATTEMPTS_MAX: u32 = 5;
/// Maximum number of parts into which one round cuts a segment.
const PARTS_MAX: u64 = 64;
/// Segments per bucket. A bucket is within about one segment of the ideal size.
const SEGMENTS_PER_BUCKET: u64 = 6;
/// Limits the segments beyond one per bucket. Many buckets even out within partitions.
const EXTRA_SEGMENTS_MAX: u64 = 1_024;
/// Limits the further segments that capped estimates can cause.
const CAPPED_SEGMENTS_MAX: u64 = 4_096;

/// The keys from `first` to `last`, inclusive.
#[derive(Clone, Debug)]
pub struct Segment<K> {
    pub first: K,
    pub last: K,
    /// The estimated number of rows.
    pub rows: u64,
}

/// A request to cut a segment into about `parts` parts.
pub struct CutRequest<K> {
    pub segment: Segment<K>,
    pub parts: usize,
    /// The number of earlier requests that failed to cut this segment.
    pub attempt: u32,
}

/// An index that can be probed at arbitrary keys.
#[async_trait]
pub trait ProbedIndex: Send {
    type Key: Clone + PartialEq + Send + Sync;

    /// Returns the parts of each segment, disjoint and in ascending order. Fewer than two parts
    /// mean that the attempt failed.
    async fn cut(
        &mut self,
        requests: &[CutRequest<Self::Key>],
    ) -> Result<Vec<Vec<Segment<Self::Key>>>>;
}

/// Ascending segments that cover an index.
pub struct KeyHistogram<K> {
    /// Each segment with the number of failed attempts to cut it.
    segments: Vec<(Segment<K>, u32)>,
}

impl<K: Clone + PartialEq + Send + Sync> KeyHistogram<K> {
    /// Cuts `whole` until its segments can be grouped into `buckets` similar buckets. An estimate of
    /// `rows_cap` or more may stand for any number of rows, so such a segment is always cut.
    pub async fn build(
        index: &mut impl ProbedIndex<Key = K>,
        whole: Segment<K>,
        buckets: u32,
        rows_cap: u64,
    ) -> Result<Self> {
        let buckets = u64::from(buckets.max(1));
        let wanted = (buckets * SEGMENTS_PER_BUCKET).min(buckets + EXTRA_SEGMENTS_MAX);
        let mut histogram = KeyHistogram {
            segments: vec![(whole, 0)],
        };
        for _ in 0..ROUNDS_MAX {
            let rows_max = (histogram.rows() / wanted).max(1);
            let has_room = (histogram.segments.len() as u64) < wanted + CAPPED_SEGMENTS_MAX;
            let needs_cut = |(segment, attempts): &(Segment<K>, u32)| {
                (segment.rows > rows_max || (has_room && segment.rows >= rows_cap))
                    && segment.first != segment.last
                    && *attempts < ATTEMPTS_MAX
            };
            let mut requests = Vec::new();
            for entry @ (segment, attempt) in &histogram.segments {
                if needs_cut(entry) {
                    requests.push(CutRequest {
                        segment: segment.clone(),
                        // Aim below the limit, so that slightly uneven parts need no further round.
                        parts: (segment.rows * 3 / 2 / rows_max + 1).clamp(2, PARTS_MAX) as usize,
                        attempt: *attempt,
                    });
                }
            }
            if requests.is_empty() {
                break;
            }
            let mut results = index.cut(&requests).await?.into_iter();
            let segments = &mut histogram.segments;
            for entry in std::mem::take(segments) {
                if !needs_cut(&entry) {
                    segments.push(entry);
                } else if let Some(parts) = results.next().filter(|parts| parts.len() > 1) {
                    segments.extend(parts.into_iter().map(|part| (part, 0)));
                } else {
                    segments.push((entry.0, entry.1 + 1));
                }
            }
        }
        Ok(histogram)
    }

    /// Returns the estimated number of rows in the index.
    pub fn rows(&self) -> u64 {
        self.segments.iter().map(|(segment, _)| segment.rows).sum()
    }

    /// Returns the estimated number of rows in the largest segment.
    pub fn largest_segment_rows(&self) -> u64 {
        let rows = self.segments.iter().map(|(segment, _)| segment.rows);
        rows.max().unwrap_or(0)
    }

    /// Returns fewer than `buckets` ascending keys that divide the rows as evenly as possible.
    pub fn into_bounds(self, buckets: u32) -> Vec<K> {
        let total = u128::from(self.rows());
        let (mut bounds, mut rows_before, mut previous) = (Vec::new(), 0, None);
        for (segment, _) in self.segments.into_iter().filter(|entry| entry.0.rows > 0) {
            // A segment belongs to the bucket that contains its middle row.
            let bucket = u128::from(rows_before + segment.rows / 2) * u128::from(buckets) / total;
            rows_before += segment.rows;
            if previous
                .replace(bucket)
                .is_some_and(|previous| previous < bucket)
            {
                bounds.push(segment.first);
            }
        }
        bounds
    }
}

/// Returns the distinct numbers that divide the interval between two ends into `parts` equal parts,
/// in ascending order. Each is above the lower end and at most the upper end.
pub fn interpolate(one_end: i128, other_end: i128, parts: usize) -> Vec<i128> {
    let (low, width) = (one_end.min(other_end), one_end.abs_diff(other_end));
    let parts = (parts as u128).min(width.saturating_add(1));
    let offset = |part: u128| width / parts * part + (width % parts * part).div_ceil(parts);
    (1..parts)
        .map(|part| low.saturating_add_unsigned(offset(part)))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn interpolation_handles_narrow_and_extreme_intervals() {
        assert_eq!(interpolate(100, 0, 4), [25, 50, 75]);
        assert_eq!(interpolate(7, 9, 64), [8, 9]);
        assert!(interpolate(7, 7, 64).is_empty());
        assert_eq!(interpolate(i128::MIN, i128::MAX, 2), [0]);
    }
}
