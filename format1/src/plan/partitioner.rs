//! Assigns a table's buckets (key ranges) to partitions: partition class i of N holds the buckets b
//! with `H(b) mod N = i`.
//!
//! A partition is thus a few index range scans spread over the key space, and adjacent ranges go to
//! different workers. Without an orderable key, H applies to rows instead of buckets ([`RowHash`]).

use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64;

use super::page_ranges::PageSplit;
use crate::row::key_range::PackedBounds;
use crate::row::row_hash::RowHash;
use crate::schema::KeyRange;

/// Returns a seeded hash of a bucket. Plans of older versions assign buckets to partitions by this
/// hash.
pub fn hash_bucket(seed: u64, table: u32, bucket: u32) -> u64 {
    let mut bytes = [0; 16];
    bytes[..8].copy_from_slice(&seed.to_le_bytes());
    bytes[8..12].copy_from_slice(&table.to_le_bytes());
    bytes[12..].copy_from_slice(&bucket.to_le_bytes());
    xxh3_64(&bytes)
}

/// Returns the partition class of `hash`, in `0..n`.
pub fn class_of(hash: u64, n: u32) -> u32 {
    debug_assert!(n > 0);
    (hash % u64::from(n.max(1))) as u32
}

/// The division of a table's rows into partitions.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", tag = "kind")]
pub enum TableSplit {
    /// All rows are one partition, read in one scan.
    Whole,
    /// `bounds` divides the key space into buckets, which are distributed over `n` partition
    /// classes using `seed`.
    Bucketed {
        columns: Vec<String>,
        bounds: PackedBounds,
        n: u32,
        seed: u64,
        /// Whether buckets are distributed by a permutation instead of a hash, so that partitions
        /// differ by at most one bucket. With few buckets, a hash leaves a third of the partitions
        /// empty and makes others slow. False in plans of older versions.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        dealt: bool,
    },
    /// A reload job copied the table, so this job has no partitions for it.
    Elsewhere,
    /// The buckets are ranges of the source table's pages.
    Pages(PageSplit),
    /// Each hash class is one bucket and one partition, read by a filtered scan of the table.
    Hashed(RowHash),
}

impl TableSplit {
    /// Returns whether all partitions must be read in one snapshot.
    pub fn needs_snapshot(&self) -> bool {
        matches!(self, TableSplit::Pages(split) if split.file.is_none())
    }

    /// Returns whether a row that is updated during the copy may be copied several times or not at
    /// all; see [`PageSplit::file`].
    pub fn reads_live_pages(&self) -> bool {
        matches!(self, TableSplit::Pages(split) if split.file.is_some())
    }

    /// Returns the split as workers receive it.
    pub fn without_bounds(&self) -> TableSplit {
        match self {
            TableSplit::Pages(split) => TableSplit::Pages(*split),
            TableSplit::Hashed(_) => self.clone(),
            _ => TableSplit::Whole,
        }
    }

    pub fn buckets(&self) -> u32 {
        match self {
            TableSplit::Whole => 1,
            TableSplit::Bucketed { bounds, .. } => bounds.len() as u32 + 1,
            TableSplit::Pages(split) => split.buckets,
            TableSplit::Hashed(hash) => hash.classes,
            TableSplit::Elsewhere => 0,
        }
    }

    /// Returns the half-open key range of a bucket. The ranges are contiguous and the outer ones
    /// are unbounded, so they cover every key.
    pub fn range(&self, bucket: u32) -> KeyRange {
        match self {
            TableSplit::Whole | TableSplit::Elsewhere => KeyRange::default(),
            TableSplit::Bucketed { bounds, .. } => bounds.range(bucket as usize),
            TableSplit::Pages(split) => split.range(bucket),
            TableSplit::Hashed(_) => RowHash::range(bucket),
        }
    }

    /// Returns each non-empty partition class with its buckets, in ascending order.
    pub fn classes(&self, table: u32) -> Vec<(u32, Vec<u32>)> {
        let (n, seed, dealt) = match self {
            TableSplit::Whole => (1, 0, false),
            TableSplit::Elsewhere => return Vec::new(),
            TableSplit::Pages(split) => return split.classes(),
            TableSplit::Hashed(hash) => {
                return (0..hash.classes)
                    .map(|class| (class, vec![class]))
                    .collect();
            }
            TableSplit::Bucketed { n, seed, dealt, .. } => (*n, *seed, *dealt),
        };
        let buckets = self.buckets();
        let step = if dealt {
            permutation_step(seed, table, buckets)
        } else {
            0
        };
        let mut by_class: Vec<Vec<u32>> = vec![Vec::new(); n as usize];
        for bucket in 0..buckets {
            let hash = if dealt {
                u64::from(bucket) * step % u64::from(buckets)
            } else {
                hash_bucket(seed, table, bucket)
            };
            by_class[class_of(hash, n) as usize].push(bucket);
        }
        (0..n)
            .zip(by_class)
            .filter(|(_, buckets)| !buckets.is_empty())
            .collect()
    }
}

/// Picks a step that is coprime to the bucket count, so that `bucket * step mod buckets` is a
/// permutation. This balances the partitions and separates adjacent buckets.
fn permutation_step(seed: u64, table: u32, buckets: u32) -> u64 {
    let buckets = u64::from(buckets.max(1));
    let from = hash_bucket(seed, table, 0) % buckets;
    let steps = (from..buckets).chain(1..=from);
    { steps.filter(|step| *step > 0) }
        .find(|step| gcd(*step, buckets) == 1)
        .unwrap_or(1)
}

fn gcd(a: u64, b: u64) -> u64 {
    if b == 0 { a } else { gcd(b, a % b) }
}
