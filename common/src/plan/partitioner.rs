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

    /// Returns the number of partition classes.
    pub fn n(&self) -> u32 {
        match self {
            TableSplit::Whole => 1,
            TableSplit::Bucketed { n, .. } => *n,
            TableSplit::Pages(split) => split.n,
            TableSplit::Hashed(hash) => hash.classes,
            TableSplit::Elsewhere => 0,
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

/// Desired number of partitions per worker slot for a medium-sized table. It limits the time that
/// slots idle while the last partition finishes.
const PARTITIONS_PER_SLOT: u64 = 4;

/// Returns a table's partition count, at least `ceil(bytes / partition_bytes)`. A table worth
/// splitting gets a multiple of `slots`: at least one partition per slot, and more if each stays
/// above `split_bytes_min`.
pub(crate) fn partition_count(
    bytes: u64,
    partition_bytes: u64,
    split_bytes_min: u64,
    slots: u32,
) -> u32 {
    let by_size = bytes.div_ceil(partition_bytes.max(1)).max(1);
    let slots = u64::from(slots.max(1));
    if bytes < split_bytes_min || slots == 1 {
        return by_size.min(u64::from(u32::MAX)) as u32;
    }
    let small = bytes / split_bytes_min.max(1);
    let partitions = by_size
        .max(small.min(PARTITIONS_PER_SLOT * slots))
        .max(slots);
    partitions.next_multiple_of(slots).min(u64::from(u32::MAX)) as u32
}

/// Returns a table's bucket count: the smallest multiple of `partitions` at which no bucket exceeds
/// `bucket_bytes`.
pub(crate) fn bucket_count(bytes: u64, bucket_bytes: u64, partitions: u32) -> u64 {
    let buckets = bytes.div_ceil(bucket_bytes.max(1)).max(1);
    buckets.next_multiple_of(u64::from(partitions.max(1)))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use proptest::prelude::*;

    use super::*;
    use crate::schema::KeyBound;

    fn split(bounds: &[u32], n: u32, seed: u64) -> TableSplit {
        let bounds = bounds
            .iter()
            .map(|b| KeyBound(vec![b.to_string()]))
            .collect();
        TableSplit::Bucketed {
            columns: vec!["id".into()],
            bounds,
            n,
            seed,
            dealt: false,
        }
    }

    fn number(bound: &Option<KeyBound>) -> Option<u32> {
        bound.as_ref().map(|b| b.0[0].parse().expect("a number"))
    }

    proptest! {
        #[test]
        fn ranges_are_gap_free_and_every_key_is_in_exactly_one_partition(
            bounds in prop::collection::btree_set(0u32..1000, 0..40),
            n in 1u32..20, seed: u64, keys in prop::collection::vec(0u32..1000, 1..50),
        ) {
            let bounds: Vec<u32> = bounds.into_iter().collect();
            let split = split(&bounds, n, seed);
            let mut previous: Option<KeyBound> = None;
            for bucket in 0..split.buckets() {
                let range = split.range(bucket);
                prop_assert_eq!(range.from.is_none(), bucket == 0);
                prop_assert_eq!(&range.from, &previous);
                prop_assert_eq!(range.until.is_none(), bucket + 1 == split.buckets());
                previous = range.until;
            }
            let classes = split.classes(3);
            for key in keys {
                let holders = classes.iter().flat_map(|(class, buckets)| {
                    buckets.iter().filter(|bucket| {
                        let range = split.range(**bucket);
                        number(&range.from).is_none_or(|from| from <= key)
                            && number(&range.until).is_none_or(|until| key < until)
                    }).map(move |_| *class)
                });
                prop_assert_eq!(holders.count(), 1);
            }
            let all: BTreeSet<u32> = classes.iter().flat_map(|(_, b)| b.clone()).collect();
            prop_assert_eq!(all.len() as u32, split.buckets());
            for (class, buckets) in &classes {
                for bucket in buckets {
                    prop_assert_eq!(hash_bucket(seed, 3, *bucket) % u64::from(n), u64::from(*class));
                }
            }
        }

        #[test]
        fn buckets_spread_over_all_classes(seed: u64, n in 1u32..16) {
            let mut seen = BTreeSet::new();
            for bucket in 0u32..2000 {
                seen.insert(class_of(hash_bucket(seed, 1, bucket), n));
            }
            prop_assert_eq!(seen.len() as u32, n);
        }
    }

    #[test]
    fn buckets_are_distributed_evenly() {
        for (buckets, n) in [
            (12, 12),
            (24, 8),
            (7, 2),
            (5_000u32, 1_250u32),
            (10_000, 9_999),
            (4_099, 4_099),
            (8_192, 3),
        ] {
            let bounds: Vec<u32> = (1..buckets).collect();
            let TableSplit::Bucketed {
                columns, bounds, ..
            } = split(&bounds, n, 11)
            else {
                panic!("bucketed");
            };
            let seed = u64::from(buckets);
            let dealt = TableSplit::Bucketed {
                columns,
                bounds,
                n,
                seed,
                dealt: true,
            };
            let classes = dealt.classes(2);
            let sizes: BTreeSet<usize> = classes.iter().map(|(_, b)| b.len()).collect();
            assert!(classes.len() as u32 == n && sizes.len() <= 2, "{sizes:?}");
            let all: BTreeSet<u32> = classes.into_iter().flat_map(|(_, b)| b).collect();
            assert_eq!(all.len() as u32, buckets);
        }
    }

    #[test]
    fn partition_count_depends_on_size_and_slots() {
        let (partition, min) = (64 << 20, 8 << 20);
        for (bytes, slots, expected) in [
            (0, 12, 1),
            (min - 1, 12, 1),
            (min, 12, 12),
            (10 << 30, 12, 168),
            (100 << 20, 4, 12),
            (200 << 20, 4, 16),
            (100 << 20, 1, 2),
        ] {
            let n = partition_count(bytes, partition, min, slots);
            assert_eq!(n, expected, "{bytes} bytes, {slots} slots");
            let buckets = bucket_count(bytes, 16 << 20, n);
            assert_eq!(buckets % u64::from(n), 0, "{bytes} bytes, {slots} slots");
        }
    }
}
