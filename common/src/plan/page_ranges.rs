//! Splits a heap table by page numbers, which need no key and read each page once.
//!
//! An update can move a row to another page, and a rewrite of the table moves all rows. The ranges
//! of a table are therefore read in one snapshot, unless the change replay can correct the result
//! ([`PageSplit::file`]). Page ranges never apply to the target.

use serde::{Deserialize, Serialize};

use crate::row::key_range::{KeyBound, KeyRange};

/// The system column that holds a row's page and its position in that page.
pub const POSITION_COLUMN: &str = "ctid";

/// The division of a table's pages into equal buckets, and of those into `n` contiguous partitions.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PageSplit {
    /// The number of pages at planning. The last bucket includes all later pages.
    pub pages: u32,
    pub buckets: u32,
    pub n: u32,
    /// If set, the partitions need no common snapshot as long as the table has this file. A row that
    /// moves meanwhile is copied several times or not at all, but its update is in the change log:
    /// the primary key task removes the duplicates, and the replay restores the missing rows.
    pub file: Option<u32>,
}

impl PageSplit {
    pub(super) fn range(&self, bucket: u32) -> KeyRange {
        let start = |bucket: u32| {
            let page = share(self.pages, bucket, self.buckets);
            let is_inner = (1..self.buckets).contains(&bucket);
            is_inner.then(|| KeyBound(vec![format!("'({page},0)'")]))
        };
        KeyRange {
            from: start(bucket),
            until: start(bucket + 1),
        }
    }

    /// Returns the buckets of each partition. They are adjacent, so one statement reads them.
    pub(super) fn classes(&self) -> Vec<(u32, Vec<u32>)> {
        let first = |class| share(self.buckets, class, self.n);
        (0..self.n)
            .map(|class| (class, (first(class)..first(class + 1)).collect()))
            .collect()
    }
}

/// Returns `total * part / parts` without overflow.
fn share(total: u32, part: u32, parts: u32) -> u32 {
    (u64::from(total) * u64::from(part) / u64::from(parts.max(1))) as u32
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn partitions_cover_all_pages_once() {
        for (pages, buckets, n) in [(2, 2, 2), (10, 7, 3), (u32::MAX, 1_000, 999)] {
            let split = PageSplit {
                pages,
                buckets,
                n,
                file: None,
            };
            let (classes, mut end) = (split.classes(), None);
            assert!(classes.iter().all(|(_, buckets)| !buckets.is_empty()));
            for bucket in classes.into_iter().flat_map(|(_, buckets)| buckets) {
                let range = split.range(bucket);
                assert_eq!(range.from, end);
                assert_eq!(range.from.is_none(), bucket == 0);
                assert_ne!(range.from, range.until);
                end = range.until;
            }
            assert_eq!(end, None);
        }
    }
}
