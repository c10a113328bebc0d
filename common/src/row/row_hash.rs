//! The hash H that divides a table without a usable key into the classes `H(row) mod N = i`.
//!
//! H is the CRC-32 of the decimal sum of the CRC-32 values of some of a row's cells; NULL adds 0. A
//! server computes it to read one class, and CDC computes it for logged rows. Both must agree, and
//! running jobs depend on the result, so the function can never change.
//!
//! A class is read like a key range: [`RowHash::to_key`] is the key, and class numbers are the bounds.

use std::ops::Range;

use serde::{Deserialize, Serialize};

use super::key_range::{KeyBound, KeyRange, KeySample};
use super::range_key::{RangeKey, RangeKind};

/// The hashed columns of a table and its number of classes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RowHash {
    pub columns: Vec<String>,
    pub classes: u32,
}

impl RowHash {
    /// Returns the key of a read request whose ranges are classes.
    pub fn to_key(&self) -> RangeKey {
        RangeKey {
            columns: self.columns.clone(),
            kind: RangeKind::HashClasses(self.classes),
        }
    }

    /// Returns a sample with one bucket per class.
    pub(crate) fn to_sample(&self) -> KeySample {
        KeySample {
            key: self.to_key(),
            bounds: (1..self.classes).map(class_bound).collect(),
            heap: None,
        }
    }

    /// Returns the range that selects one class.
    pub fn range(class: u32) -> KeyRange {
        KeyRange {
            from: Some(class_bound(class)),
            until: Some(class_bound(class + 1)),
        }
    }

    /// Returns the classes that a range selects.
    pub fn classes_in(&self, range: &KeyRange) -> Range<u32> {
        let class = |bound: &Option<KeyBound>| bound.as_ref()?.0.first()?.parse().ok();
        class(&range.from).unwrap_or(0)..class(&range.until).unwrap_or(self.classes)
    }

    /// Returns the indexes of the hashed columns among `names`, or `None` if one is missing.
    pub fn indexes_in<'a>(&self, names: impl Iterator<Item = &'a String>) -> Option<Vec<usize>> {
        let names: Vec<&String> = names.collect();
        let index = |column| names.iter().position(|name| *name == column);
        self.columns.iter().map(index).collect()
    }

    /// Returns the class of a row, given the cells of its hashed columns as the source reads them.
    pub fn class_of<'a>(&self, cells: impl Iterator<Item = Option<&'a [u8]>>) -> u32 {
        let sum: u64 = cells.flatten().map(crc32fast::hash).map(u64::from).sum();
        // CRC-32 is linear, so the low bits of the sum are uneven if columns have similar values.
        crc32fast::hash(sum.to_string().as_bytes()) % self.classes.max(1)
    }
}

impl RangeKey {
    /// Returns the hash whose classes the ranges select, if they do.
    pub fn row_hash(&self) -> Option<RowHash> {
        let RangeKind::HashClasses(classes) = self.kind else {
            return None;
        };
        Some(RowHash {
            columns: self.columns.clone(),
            classes,
        })
    }
}

fn class_bound(class: u32) -> KeyBound {
    KeyBound(vec![class.to_string()])
}

#[cfg(test)]
mod tests {
    use super::*;

    fn hash() -> RowHash {
        RowHash {
            columns: vec!["a".to_owned(), "b".to_owned()],
            classes: 4,
        }
    }

    #[test]
    fn classes_travel_as_key_ranges() {
        let sample = hash().to_sample();
        assert_eq!(sample.key.row_hash(), Some(hash()));
        assert_eq!(RangeKey::values(hash().columns).row_hash(), None);
        for class in 0..4 {
            for range in [RowHash::range(class), sample.bounds.range(class as usize)] {
                assert_eq!(hash().classes_in(&range), class..class + 1);
            }
        }
    }

    #[test]
    fn similar_columns_fill_all_classes() {
        for offset in [0, 1, 10] {
            let mut counts = [0; 4];
            for value in 0..4_000 {
                let cells = [value, value + offset].map(|value: u32| value.to_string());
                counts[hash().class_of(cells.iter().map(|cell| Some(cell.as_bytes()))) as usize] +=
                    1;
            }
            assert!(counts.iter().all(|count| *count > 850), "{counts:?}");
        }
    }
}
