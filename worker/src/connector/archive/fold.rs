//! Compacts the staged CDC changes of one table in memory and determines their effect on each
//! copied row. Rows are identified by a 128-bit hash of the key, computed as for row digests.
//!
//! A partial update (one that omits unchanged TOAST values) needs the remaining cells from the
//! copied row, whose key may since have changed. The compactor therefore tracks which copied row
//! each partially updated row derives from.

use std::collections::BTreeMap;

use common::change::net::{NetChanges, Patch, Row};
use common::digest::RowHasher;
use common::value::{DigestColumn, RowBatch};

/// A hash-based subset of all keys, used to merge a large change set in several passes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Share {
    pub no: u32,
    pub of: u32,
}

impl Share {
    pub const ALL: Share = Share { no: 0, of: 1 };

    fn has(self, hash: u128) -> bool {
        hash % u128::from(self.of) == u128::from(self.no)
    }
}

/// The state of a key after all changes so far.
#[derive(Debug)]
enum Now {
    Gone,
    Row(Row),
    /// A copied row, identified by the hash of its original key, with some cells replaced.
    Patched {
        of: u128,
        cells: BTreeMap<u32, Option<Vec<u8>>>,
    },
}

/// The effect of the compacted changes on one copied row.
#[derive(Debug, PartialEq, Eq)]
pub enum Fate {
    Stays,
    Goes,
    /// Keep the row, but replace these cells.
    Changes(Vec<(u32, Option<Vec<u8>>)>),
}

/// The net effect of CDC changes on one key shard of a table.
pub struct Fold {
    hashes: Hashes,
    share: Share,
    /// Whether the table was truncated, which deletes all copied rows.
    emptied: bool,
    now: BTreeMap<u128, Now>,
    /// Maps the original key hash of each partially updated copied row to its current key hash.
    patched: BTreeMap<u128, u128>,
    /// For a keyless table, the net number of inserts (positive) or deletes (negative) of each
    /// distinct row.
    copies: BTreeMap<u128, (i64, Row)>,
    /// Whether every row deleted from a keyless table must exist in the copy.
    strict: bool,
    bytes: usize,
    /// Whether a partial update changed a key, in which case shards cannot be merged independently.
    moves: bool,
}

/// Computes the 128-bit key hash that identifies a row.
pub struct Hashes {
    columns: Vec<DigestColumn>,
    /// Indexes of the key columns. If empty, the whole row is hashed.
    key: Vec<usize>,
    hasher: RowHasher,
}

impl Hashes {
    pub fn new(columns: Vec<DigestColumn>, key: Vec<usize>) -> Hashes {
        Hashes {
            columns,
            key,
            hasher: RowHasher::default(),
        }
    }

    /// Hashes the cells of a key in key order, or all cells of a row if the table is keyless.
    pub fn of<'a>(&mut self, cells: impl Iterator<Item = Option<&'a [u8]>>) -> u128 {
        for (at, cell) in cells.enumerate() {
            let column = &self.columns[self.key.get(at).copied().unwrap_or(at)];
            match cell {
                Some(cell) => self.hasher.cell(1, &column.canonical(cell)),
                None => self.hasher.null(),
            }
        }
        self.hasher.finish()
    }

    pub fn of_row(&mut self, row: &[Option<&[u8]>]) -> u128 {
        if self.key.is_empty() {
            self.of(row.iter().copied())
        } else {
            let cells: Vec<Option<&[u8]>> = self.key.iter().map(|at| row[*at]).collect();
            self.of(cells.into_iter())
        }
    }
}

/// Iterates over the rows of `batch`, each as a vector of cells.
pub fn rows(batch: &RowBatch) -> impl Iterator<Item = Vec<Option<&[u8]>>> {
    let mut cells = batch.cells();
    let columns = batch.columns();
    (0..batch.rows()).map(move |_| cells.by_ref().take(columns).collect())
}

fn owned(row: &[Option<&[u8]>]) -> Row {
    row.iter().map(|cell| cell.map(Box::from)).collect()
}

fn size(row: &[Option<&[u8]>]) -> usize {
    row.iter()
        .map(|cell| 24 + cell.map_or(0, <[u8]>::len))
        .sum()
}

impl Fold {
    /// Creates an empty compactor. `columns` defines how each cell is hashed, and `key` holds the
    /// indexes of the key columns.
    pub fn new(columns: Vec<DigestColumn>, key: Vec<usize>, share: Share) -> Fold {
        Fold {
            hashes: Hashes::new(columns, key),
            share,
            emptied: false,
            now: BTreeMap::new(),
            patched: BTreeMap::new(),
            copies: BTreeMap::new(),
            strict: true,
            bytes: 0,
            moves: false,
        }
    }

    /// Returns whether no changes are recorded.
    pub fn is_empty(&self) -> bool {
        !self.emptied && self.now.is_empty() && self.copies.is_empty()
    }

    /// Returns the approximate memory use in bytes.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Returns whether the changes can be merged one key shard at a time.
    pub fn can_be_shared(&self) -> bool {
        !self.moves
    }

    pub fn share(&self) -> Share {
        self.share
    }

    /// Doubles the shard count and drops the keys that now belong to another shard. Valid only for
    /// shard 0.
    pub fn halve(&mut self) {
        self.share.of *= 2;
        let share = self.share;
        self.now.retain(|key, _| share.has(*key));
        self.patched.retain(|key, _| share.has(*key));
        self.copies.retain(|key, _| share.has(*key));
        self.bytes /= 2;
    }

    /// Adds the next change set.
    pub fn take(&mut self, net: &NetChanges) {
        if net.truncate {
            self.emptied = true;
            self.now.clear();
            self.patched.clear();
            self.copies.clear();
            self.bytes = 0;
        }
        if self.hashes.key.is_empty() {
            self.strict &= net.strict || net.deletes.is_empty();
            self.copy(&net.deletes, -1);
            self.copy(&net.inserts, 1);
            return;
        }
        for key in rows(&net.deletes) {
            let hash = self.hashes.of(key.into_iter());
            if self.share.has(hash) {
                self.put(hash, Now::Gone);
            }
        }
        for row in rows(&net.inserts) {
            let hash = self.hashes.of_row(&row);
            if self.share.has(hash) {
                self.bytes += size(&row);
                self.put(hash, Now::Row(owned(&row)));
            }
        }
        for patch in &net.patches {
            self.patch(patch);
        }
    }

    fn copy(&mut self, batch: &RowBatch, by: i64) {
        for row in rows(batch) {
            let hash = self.hashes.of_row(&row);
            if self.share.has(hash) {
                self.bytes += size(&row);
                let copies = self.copies.entry(hash);
                copies.or_insert_with(|| (0, owned(&row))).0 += by;
            }
        }
    }

    /// Replaces the state of `key`.
    fn put(&mut self, key: u128, now: Now) {
        self.bytes += 64;
        if let Some(Now::Patched { of, .. }) = self.now.insert(key, now) {
            self.patched.remove(&of);
            // The copied row behind the replaced state must be deleted, even if its key had
            // changed.
            self.now.entry(of).or_insert(Now::Gone);
        }
    }

    fn patch(&mut self, patch: &Patch) {
        let cells = patch.key.iter().map(|cell| Some(cell.as_slice()));
        let from = self.hashes.of(cells);
        let cell_of = |column: usize| {
            let mut cells = patch.cells.iter();
            cells
                .find(|(at, _)| *at as usize == column)
                .map(|(_, cell)| cell.as_deref())
        };
        let places = self.hashes.key.iter().zip(&patch.key);
        let after: Vec<Option<&[u8]>> = places
            .map(|(column, before)| cell_of(*column).unwrap_or(Some(before.as_slice())))
            .collect();
        let to = self.hashes.of(after.into_iter());
        self.moves |= from != to;
        if !self.share.has(from) {
            return;
        }
        let before = match self.now.remove(&from) {
            None if self.emptied => Now::Gone,
            None => Now::Patched {
                of: from,
                cells: BTreeMap::new(),
            },
            Some(before) => before,
        };
        let after = match before {
            // An earlier change deleted the row; see [`NetChanges`].
            Now::Gone => {
                self.now.insert(from, Now::Gone);
                return;
            }
            Now::Row(mut row) => {
                for (column, cell) in &patch.cells {
                    row[*column as usize] = cell.as_deref().map(Box::from);
                }
                Now::Row(row)
            }
            Now::Patched { of, mut cells } => {
                cells.extend(patch.cells.iter().cloned());
                self.patched.insert(of, to);
                Now::Patched { of, cells }
            }
        };
        let bytes = patch
            .cells
            .iter()
            .map(|(_, cell)| cell.as_ref().map_or(0, Vec::len));
        self.bytes += 64 + bytes.sum::<usize>();
        if from != to {
            self.now.insert(from, Now::Gone);
        }
        self.put(to, after);
    }

    /// Returns whether the copied row with this key is updated or deleted, without recording
    /// anything. For a keyless table, `key` is the whole row.
    pub fn touches_key(&mut self, key: &[Option<&[u8]>]) -> bool {
        let hash = self.hashes.of(key.iter().copied());
        if !self.share.has(hash) {
            return false;
        }
        let goes = |(by, _): &(i64, Row)| *by < 0;
        self.emptied || self.now.contains_key(&hash) || self.copies.get(&hash).is_some_and(goes)
    }

    /// Returns the action for a copied row. Call this once per row, because it counts the deletes
    /// of a keyless table.
    pub fn fate(&mut self, row: &[Option<&[u8]>]) -> Fate {
        let hash = self.hashes.of_row(row);
        if !self.share.has(hash) {
            return Fate::Stays;
        }
        if self.emptied {
            return Fate::Goes;
        }
        if let Some((by, _)) = self.copies.get_mut(&hash).filter(|(by, _)| *by < 0) {
            *by += 1;
            return Fate::Goes;
        }
        let heir = self.patched.get(&hash).and_then(|key| self.now.get(key));
        match heir {
            Some(Now::Patched { cells, .. }) => {
                let cells = cells.iter().map(|(column, cell)| (*column, cell.clone()));
                Fate::Changes(cells.collect())
            }
            _ if self.now.contains_key(&hash) => Fate::Goes,
            _ => Fate::Stays,
        }
    }

    /// Returns the number of required deletes that matched no copied row. Valid after all copied
    /// rows have been processed.
    pub fn missing(&self) -> u64 {
        let missing = { self.copies.values() }.map(|(by, _)| (*by).min(0).unsigned_abs());
        if self.strict { missing.sum() } else { 0 }
    }

    /// Returns the rows to add to the copied rows.
    pub fn come(self) -> impl Iterator<Item = Row> {
        let keyed = self.now.into_values().filter_map(|now| match now {
            Now::Row(row) => Some(row),
            _ => None,
        });
        let copies = self.copies.into_values().flat_map(|(by, row)| {
            let count = usize::try_from(by).unwrap_or(0);
            std::iter::repeat_n(row, count)
        });
        keyed.chain(copies)
    }
}

#[cfg(test)]
#[path = "fold_tests.rs"]
mod tests;
