//! Splits a heap table by page numbers, which need no key and read each page once.
//!
//! An update can move a row to another page, and a rewrite of the table moves all rows. The ranges
//! of a table are therefore read in one snapshot, unless the change replay can correct the result
//! ([`PageSplit::file`]). Page ranges never apply to the target.

use serde::{Deserialize, Serialize};

use crate::row::key_range::{KeyBound, KeyRange};

/// The system column that holds a row's page and its position in that page.
const POSITION_COLUMN: &str = "ctid";
const SNAPSHOT_MARKER: &str = "sterna:snapshot";
const FILE_MARKER: &str = "sterna:file ";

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
#[derive(Clone, Copy, PartialEq, Eq)]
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
}
