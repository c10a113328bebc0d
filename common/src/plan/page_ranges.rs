//! Splits a heap table by page numbers, which need no key and read each page once.
//!
//! An update can move a row to another page, and a rewrite of the table moves all rows. The ranges
//! of a table are therefore read in one snapshot, unless the change replay can correct the result
//! ([`PageSplit::file`]). Page ranges never apply to the target.

use serde::{Deserialize, Serialize};

use crate::row::key_range::{KeyBound, KeyRange, KeySample};

/// The system column that holds a row's page and its position in that page.
const POSITION_COLUMN: &str = "ctid";
const SNAPSHOT_MARKER: &str = "sterna:snapshot";
const FILE_MARKER: &str = "sterna:file ";
const LAYOUT_MARKER: &str = "sterna:heap ";

/// The physical layout of a source table that can be read by page ranges.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HeapLayout {
    /// The number of pages; for a partitioned table, that of its largest table partition.
    pub pages: u32,
    /// The number of the table's file, which every rewrite changes. `None` for a partitioned table.
    pub file: Option<u32>,
    /// Whether the rows of a page belong to many key ranges, each of which would read the page.
    pub is_scattered: bool,
}

impl HeapLayout {
    /// Passes the layout to the planner as a pseudo column after the key. No bound has a value for
    /// that column, so the planner of an older version still gets valid key ranges.
    pub fn attach_to(self, key: &mut KeySample) {
        let file = self.file.map(|file| file.to_string()).unwrap_or_default();
        let (pages, is_scattered) = (self.pages, self.is_scattered);
        key.columns
            .push(format!("{LAYOUT_MARKER}{pages},{file},{is_scattered}"));
    }

    /// Removes and returns the layout that [`HeapLayout::attach_to`] added.
    pub(super) fn take_from(key: &mut KeySample) -> Option<HeapLayout> {
        let mut fields = key.columns.last()?.strip_prefix(LAYOUT_MARKER)?.split(',');
        let layout = HeapLayout {
            pages: fields.next()?.parse().ok()?,
            file: fields.next()?.parse().ok(),
            is_scattered: fields.next()?.parse().ok()?,
        };
        key.columns.pop();
        Some(layout)
    }
}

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

/// The condition under which a read of page ranges is valid. It accompanies the ranges as a pseudo
/// column of their key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PageGuard {
    /// The read uses the job's snapshot.
    Snapshot,
    /// The table still has this file after the read.
    File(u32),
}

impl PageGuard {
    /// Returns the key columns of page ranges.
    pub fn key_columns(guard: Option<PageGuard>) -> Vec<String> {
        let marker = guard.map(|guard| match guard {
            PageGuard::Snapshot => SNAPSHOT_MARKER.to_owned(),
            PageGuard::File(file) => format!("{FILE_MARKER}{file}"),
        });
        std::iter::once(POSITION_COLUMN.to_owned())
            .chain(marker)
            .collect()
    }

    pub fn from_key_columns(columns: &[String]) -> Option<PageGuard> {
        match columns {
            [position, _] if position != POSITION_COLUMN => None,
            [_, marker] if marker == SNAPSHOT_MARKER => Some(PageGuard::Snapshot),
            [_, marker] => marker
                .strip_prefix(FILE_MARKER)?
                .parse()
                .ok()
                .map(PageGuard::File),
            _ => None,
        }
    }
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

    #[test]
    fn pseudo_columns_round_trip() {
        for guard in [None, Some(PageGuard::Snapshot), Some(PageGuard::File(7))] {
            assert_eq!(
                PageGuard::from_key_columns(&PageGuard::key_columns(guard)),
                guard
            );
        }
        for file in [None, Some(7)] {
            let mut key = KeySample::default();
            let layout = HeapLayout {
                pages: 3,
                file,
                is_scattered: true,
            };
            layout.attach_to(&mut key);
            assert_eq!(HeapLayout::take_from(&mut key), Some(layout));
            assert_eq!(key, KeySample::default());
        }
    }
}
