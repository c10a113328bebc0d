//! Compacts the staged CDC changes of one table in memory and determines their effect on each
//! copied row. Rows are identified by a 128-bit hash of the key, computed as for row digests.
//!
//! A partial update (one that omits unchanged TOAST values) needs the remaining cells from the
//! copied row, whose key may since have changed. The compactor therefore tracks which copied row
//! each partially updated row derives from.

use std::collections::BTreeMap;

use common::cdc::net_changes::{NetChanges, OwnedRow, RowPatch};
use common::row::batch::{DigestColumn, RowBatch};
use common::row::digest::RowHasher;

/// A hash-based subset of all keys, used to merge a large change set in several passes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct KeyShard {
    pub index: u32,
    pub count: u32,
}

impl KeyShard {
    pub(crate) const ALL: KeyShard = KeyShard { index: 0, count: 1 };

    fn contains(self, hash: u128) -> bool {
        hash % u128::from(self.count) == u128::from(self.index)
    }
}

/// The state of a key after all changes so far.
#[derive(Debug)]
enum CompactedKeyState {
    Deleted,
    Row(OwnedRow),
    /// A copied row, identified by the hash of its original key, with some cells replaced.
    Patched {
        origin: u128,
        cells: BTreeMap<u32, Option<Vec<u8>>>,
    },
}

/// The effect of the compacted changes on one copied row.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum CopiedRowAction {
    Keep,
    Delete,
    /// Keep the row, but replace these cells.
    Update(Vec<(u32, Option<Vec<u8>>)>),
}

/// The net effect of CDC changes on one key shard of a table.
pub(crate) struct ChangeCompactor {
    hasher: RowKeyHasher,
    shard: KeyShard,
    /// Whether the table was truncated, which deletes all copied rows.
    truncated: bool,
    states: BTreeMap<u128, CompactedKeyState>,
    /// Maps the original key hash of each partially updated copied row to its current key hash.
    patched: BTreeMap<u128, u128>,
    /// For a keyless table, the net number of inserts (positive) or deletes (negative) of each
    /// distinct row.
    row_deltas: BTreeMap<u128, (i64, OwnedRow)>,
    /// Whether every row deleted from a keyless table must exist in the copy.
    strict: bool,
    bytes: usize,
    /// Whether a partial update changed a key, in which case shards cannot be merged independently.
    has_key_updates: bool,
}

/// Computes the 128-bit key hash that identifies a row.
pub(crate) struct RowKeyHasher {
    columns: Vec<DigestColumn>,
    /// Indexes of the key columns. If empty, the whole row is hashed.
    key: Vec<usize>,
    hasher: RowHasher,
}

impl RowKeyHasher {
    pub(crate) fn new(columns: Vec<DigestColumn>, key: Vec<usize>) -> RowKeyHasher {
        RowKeyHasher {
            columns,
            key,
            hasher: RowHasher::default(),
        }
    }

    /// Hashes the cells of a key in key order, or all cells of a row if the table is keyless.
    pub(crate) fn hash_key<'a>(&mut self, cells: impl Iterator<Item = Option<&'a [u8]>>) -> u128 {
        for (at, cell) in cells.enumerate() {
            let column = &self.columns[self.key.get(at).copied().unwrap_or(at)];
            match cell {
                Some(cell) => self.hasher.cell(1, &column.canonical(cell)),
                None => self.hasher.null(),
            }
        }
        self.hasher.finish()
    }

    pub(crate) fn hash_row(&mut self, row: &[Option<&[u8]>]) -> u128 {
        if self.key.is_empty() {
            self.hash_key(row.iter().copied())
        } else {
            let cells: Vec<Option<&[u8]>> = self.key.iter().map(|at| row[*at]).collect();
            self.hash_key(cells.into_iter())
        }
    }
}

/// Iterates over the rows of `batch`, each as a vector of cells.
pub(crate) fn iter_rows(batch: &RowBatch) -> impl Iterator<Item = Vec<Option<&[u8]>>> {
    let mut cells = batch.cells();
    let columns = batch.columns();
    (0..batch.rows()).map(move |_| cells.by_ref().take(columns).collect())
}

fn to_owned_row(row: &[Option<&[u8]>]) -> OwnedRow {
    row.iter().map(|cell| cell.map(Box::from)).collect()
}

fn row_bytes(row: &[Option<&[u8]>]) -> usize {
    row.iter()
        .map(|cell| 24 + cell.map_or(0, <[u8]>::len))
        .sum()
}

impl ChangeCompactor {
    /// Creates an empty compactor. `columns` defines how each cell is hashed, and `key` holds the
    /// indexes of the key columns.
    pub(crate) fn new(
        columns: Vec<DigestColumn>,
        key: Vec<usize>,
        share: KeyShard,
    ) -> ChangeCompactor {
        ChangeCompactor {
            hasher: RowKeyHasher::new(columns, key),
            shard: share,
            truncated: false,
            states: BTreeMap::new(),
            patched: BTreeMap::new(),
            row_deltas: BTreeMap::new(),
            strict: true,
            bytes: 0,
            has_key_updates: false,
        }
    }

    /// Returns whether no changes are recorded.
    pub(crate) fn is_empty(&self) -> bool {
        !self.truncated && self.states.is_empty() && self.row_deltas.is_empty()
    }

    /// Returns the approximate memory use in bytes.
    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Returns whether the changes can be merged one key shard at a time.
    pub(crate) fn is_shardable(&self) -> bool {
        !self.has_key_updates
    }

    pub(crate) fn shard(&self) -> KeyShard {
        self.shard
    }

    /// Doubles the shard count and drops the keys that now belong to another shard. Valid only for
    /// shard 0.
    pub(crate) fn halve_shard(&mut self) {
        self.shard.count *= 2;
        let share = self.shard;
        self.states.retain(|key, _| share.contains(*key));
        self.patched.retain(|key, _| share.contains(*key));
        self.row_deltas.retain(|key, _| share.contains(*key));
        self.bytes /= 2;
    }

    /// Adds the next change set.
    pub(crate) fn add_changes(&mut self, net: &NetChanges) {
        if net.truncate {
            self.truncated = true;
            self.states.clear();
            self.patched.clear();
            self.row_deltas.clear();
            self.bytes = 0;
        }
        if self.hasher.key.is_empty() {
            self.strict &= net.strict || net.deletes.is_empty();
            self.add_row_deltas(&net.deletes, -1);
            self.add_row_deltas(&net.inserts, 1);
            return;
        }
        for key in iter_rows(&net.deletes) {
            let hash = self.hasher.hash_key(key.into_iter());
            if self.shard.contains(hash) {
                self.set_state(hash, CompactedKeyState::Deleted);
            }
        }
        for row in iter_rows(&net.inserts) {
            let hash = self.hasher.hash_row(&row);
            if self.shard.contains(hash) {
                self.bytes += row_bytes(&row);
                self.set_state(hash, CompactedKeyState::Row(to_owned_row(&row)));
            }
        }
        for patch in &net.patches {
            self.patch(patch);
        }
    }

    fn add_row_deltas(&mut self, batch: &RowBatch, by: i64) {
        for row in iter_rows(batch) {
            let hash = self.hasher.hash_row(&row);
            if self.shard.contains(hash) {
                self.bytes += row_bytes(&row);
                let copies = self.row_deltas.entry(hash);
                copies.or_insert_with(|| (0, to_owned_row(&row))).0 += by;
            }
        }
    }

    /// Replaces the state of `key`.
    fn set_state(&mut self, key: u128, state: CompactedKeyState) {
        self.bytes += 64;
        if let Some(CompactedKeyState::Patched { origin, .. }) = self.states.insert(key, state) {
            self.patched.remove(&origin);
            // The copied row behind the replaced state must be deleted, even if its key had
            // changed.
            self.states
                .entry(origin)
                .or_insert(CompactedKeyState::Deleted);
        }
    }

    fn patch(&mut self, patch: &RowPatch) {
        let cells = patch.key.iter().map(|cell| Some(cell.as_slice()));
        let from = self.hasher.hash_key(cells);
        let cell_of = |column: usize| {
            let mut cells = patch.cells.iter();
            cells
                .find(|(at, _)| *at as usize == column)
                .map(|(_, cell)| cell.as_deref())
        };
        let key_cells = self.hasher.key.iter().zip(&patch.key);
        let after: Vec<Option<&[u8]>> = key_cells
            .map(|(column, before)| cell_of(*column).unwrap_or(Some(before.as_slice())))
            .collect();
        let to = self.hasher.hash_key(after.into_iter());
        self.has_key_updates |= from != to;
        if !self.shard.contains(from) {
            return;
        }
        let before = match self.states.remove(&from) {
            None if self.truncated => CompactedKeyState::Deleted,
            None => CompactedKeyState::Patched {
                origin: from,
                cells: BTreeMap::new(),
            },
            Some(before) => before,
        };
        let after = match before {
            // An earlier change deleted the row; see [`NetChanges`].
            CompactedKeyState::Deleted => {
                self.states.insert(from, CompactedKeyState::Deleted);
                return;
            }
            CompactedKeyState::Row(mut row) => {
                for (column, cell) in &patch.cells {
                    row[*column as usize] = cell.as_deref().map(Box::from);
                }
                CompactedKeyState::Row(row)
            }
            CompactedKeyState::Patched { origin, mut cells } => {
                cells.extend(patch.cells.iter().cloned());
                self.patched.insert(origin, to);
                CompactedKeyState::Patched { origin, cells }
            }
        };
        let bytes = patch
            .cells
            .iter()
            .map(|(_, cell)| cell.as_ref().map_or(0, Vec::len));
        self.bytes += 64 + bytes.sum::<usize>();
        if from != to {
            self.states.insert(from, CompactedKeyState::Deleted);
        }
        self.set_state(to, after);
    }

    /// Returns whether the copied row with this key is updated or deleted, without recording
    /// anything. For a keyless table, `key` is the whole row.
    pub(crate) fn affects_key(&mut self, key: &[Option<&[u8]>]) -> bool {
        let hash = self.hasher.hash_key(key.iter().copied());
        if !self.shard.contains(hash) {
            return false;
        }
        let is_deleted = |(delta, _): &(i64, OwnedRow)| *delta < 0;
        self.truncated
            || self.states.contains_key(&hash)
            || self.row_deltas.get(&hash).is_some_and(is_deleted)
    }

    /// Returns the action for a copied row. Call this once per row, because it counts the deletes
    /// of a keyless table.
    pub(crate) fn action_for(&mut self, row: &[Option<&[u8]>]) -> CopiedRowAction {
        let hash = self.hasher.hash_row(row);
        if !self.shard.contains(hash) {
            return CopiedRowAction::Keep;
        }
        if self.truncated {
            return CopiedRowAction::Delete;
        }
        if let Some((delta, _)) = self
            .row_deltas
            .get_mut(&hash)
            .filter(|(delta, _)| *delta < 0)
        {
            *delta += 1;
            return CopiedRowAction::Delete;
        }
        let successor = self.patched.get(&hash).and_then(|key| self.states.get(key));
        match successor {
            Some(CompactedKeyState::Patched { cells, .. }) => {
                let cells = cells.iter().map(|(column, cell)| (*column, cell.clone()));
                CopiedRowAction::Update(cells.collect())
            }
            _ if self.states.contains_key(&hash) => CopiedRowAction::Delete,
            _ => CopiedRowAction::Keep,
        }
    }

    /// Returns the number of required deletes that matched no copied row. Valid after all copied
    /// rows have been processed.
    pub(crate) fn unmatched_deletes(&self) -> u64 {
        let missing = { self.row_deltas.values() }.map(|(by, _)| (*by).min(0).unsigned_abs());
        if self.strict { missing.sum() } else { 0 }
    }

    /// Returns the rows to add to the copied rows.
    pub(crate) fn into_inserted_rows(self) -> impl Iterator<Item = OwnedRow> {
        let keyed = self.states.into_values().filter_map(|now| match now {
            CompactedKeyState::Row(row) => Some(row),
            _ => None,
        });
        let copies = self.row_deltas.into_values().flat_map(|(by, row)| {
            let count = usize::try_from(by).unwrap_or(0);
            std::iter::repeat_n(row, count)
        });
        keyed.chain(copies)
    }
}

#[cfg(test)]
mod tests {
    use common::base::id::TableNo;
    use common::schema::{CanonicalType, CellForm};

    use super::*;

    fn columns() -> Vec<DigestColumn> {
        let text = CanonicalType::Int {
            bits: 64,
            unsigned: false,
        };
        vec![DigestColumn::new(&text, CellForm::Canonical); 2]
    }

    fn batch(columns: usize, rows: &[&[&str]]) -> RowBatch {
        let mut batch = RowBatch::new(columns);
        for cell in rows.iter().copied().flatten() {
            batch.push(cell.as_bytes());
        }
        batch
    }

    fn net_changes(columns: usize, deletes: &[&[&str]], inserts: &[&[&str]]) -> NetChanges {
        NetChanges {
            table: TableNo(0),
            truncate: false,
            deletes: batch(columns, deletes),
            inserts: batch(2, inserts),
            patches: Vec::new(),
            strict: false,
        }
    }

    fn partial_update(key: &str, cells: &[(u32, &str)]) -> NetChanges {
        let cells = cells
            .iter()
            .map(|(at, cell)| (*at, Some(cell.as_bytes().to_vec())));
        NetChanges {
            patches: vec![RowPatch {
                key: vec![key.as_bytes().to_vec()],
                cells: cells.collect(),
                came: false,
            }],
            ..net_changes(1, &[], &[])
        }
    }

    /// Applies `changes` to the rows (1, 10) to (4, 40) and returns the sorted result.
    fn apply_to_copy(key: Vec<usize>, shard: KeyShard, changes: &[NetChanges]) -> Vec<String> {
        let key_is_first = !key.is_empty();
        let mut compactor = ChangeCompactor::new(columns(), key, shard);
        changes.iter().for_each(|net| compactor.add_changes(net));
        let mut found = Vec::new();
        let copy: [[&str; 2]; 4] = [["1", "10"], ["2", "20"], ["3", "30"], ["4", "40"]];
        for row in copy {
            let cells: Vec<Option<&[u8]>> = row.iter().map(|c| Some(c.as_bytes())).collect();
            let row_key = if key_is_first {
                &cells[..1]
            } else {
                &cells[..]
            };
            let touched = compactor.affects_key(row_key);
            let action = compactor.action_for(&cells);
            assert_eq!(touched, action != CopiedRowAction::Keep);
            let mut row = row.map(str::to_owned);
            match action {
                CopiedRowAction::Delete => continue,
                CopiedRowAction::Keep => {}
                CopiedRowAction::Update(cells) => {
                    for (at, cell) in cells {
                        let cell = cell.expect("no NULL here");
                        row[at as usize] = String::from_utf8(cell).expect("digits");
                    }
                }
            }
            found.push(row.join("="));
        }
        let text = |cell: Option<Box<[u8]>>| {
            String::from_utf8(cell.expect("no NULL here").into()).expect("digits")
        };
        found.extend(
            compactor
                .into_inserted_rows()
                .map(|row| row.into_iter().map(text).collect::<Vec<_>>().join("=")),
        );
        found.sort();
        found
    }

    #[test]
    fn the_last_change_of_a_key_wins() {
        let changes = [
            net_changes(1, &[&["1"], &["5"]], &[&["1", "11"], &["5", "50"]]),
            net_changes(1, &[&["2"], &["5"], &["1"]], &[&["1", "12"]]),
        ];
        assert_eq!(
            apply_to_copy(vec![0], KeyShard::ALL, &changes),
            ["1=12", "3=30", "4=40"]
        );
    }

    #[test]
    fn sharded_merge_matches_single_pass() {
        let changes = [net_changes(
            1,
            &[&["1"], &["2"], &["3"]],
            &[&["1", "11"], &["7", "70"]],
        )];
        let mut merged: Vec<String> = Vec::new();
        for no in 0..3 {
            let shard = KeyShard {
                index: no,
                count: 3,
            };
            let others = apply_to_copy(vec![0], shard, &[]);
            merged.extend(
                apply_to_copy(vec![0], shard, &changes)
                    .into_iter()
                    .filter(|row| {
                        // Keep only the rows of this shard.
                        let key = row.split('=').next().expect("a key").to_owned();
                        let mut hashes = ChangeCompactor::new(columns(), vec![0], shard).hasher;
                        shard.contains(hashes.hash_key(std::iter::once(Some(key.as_bytes()))))
                    }),
            );
            assert_eq!(others.len(), 4);
        }
        merged.sort();
        assert_eq!(merged, apply_to_copy(vec![0], KeyShard::ALL, &changes));
        let mut halved = ChangeCompactor::new(columns(), vec![0], KeyShard::ALL);
        let mut half = ChangeCompactor::new(columns(), vec![0], KeyShard { index: 0, count: 2 });
        halved.add_changes(&changes[0]);
        half.add_changes(&changes[0]);
        halved.halve_shard();
        assert!(halved.states.keys().eq(half.states.keys()));
    }

    #[test]
    fn partially_updated_row_is_tracked_across_key_changes() {
        let moved = [
            partial_update("2", &[(0, "9")]),
            partial_update("9", &[(1, "99")]),
        ];
        assert_eq!(
            apply_to_copy(vec![0], KeyShard::ALL, &moved),
            ["1=10", "3=30", "4=40", "9=99"]
        );
        let mut deleted = moved.to_vec();
        deleted.push(net_changes(1, &[&["9"]], &[&["2", "22"]]));
        assert_eq!(
            apply_to_copy(vec![0], KeyShard::ALL, &deleted),
            ["1=10", "2=22", "3=30", "4=40"]
        );
        // Partial updates of a newly inserted row and of a deleted row.
        let fresh = [
            net_changes(1, &[&["3"]], &[&["5", "50"]]),
            partial_update("5", &[(1, "51")]),
            partial_update("3", &[(1, "31")]),
        ];
        assert_eq!(
            apply_to_copy(vec![0], KeyShard::ALL, &fresh),
            ["1=10", "2=20", "4=40", "5=51"]
        );
    }

    #[test]
    fn truncation_keeps_only_later_inserts() {
        let mut truncated = net_changes(1, &[], &[&["1", "1"]]);
        truncated.truncate = true;
        let changes = [
            net_changes(1, &[], &[&["8", "80"]]),
            truncated,
            partial_update("2", &[(1, "21")]),
        ];
        assert_eq!(apply_to_copy(vec![0], KeyShard::ALL, &changes), ["1=1"]);
    }

    #[test]
    fn keyless_duplicates_are_counted() {
        let changes = [
            net_changes(2, &[], &[&["1", "10"], &["6", "60"], &["6", "60"]]),
            net_changes(2, &[&["1", "10"], &["1", "10"], &["6", "60"]], &[]),
        ];
        let rows = apply_to_copy(Vec::new(), KeyShard::ALL, &changes);
        assert_eq!(rows, ["2=20", "3=30", "4=40", "6=60"]);
    }

    #[test]
    fn strict_keyless_delete_requires_a_matching_row() {
        let missing = |strict| {
            let mut compactor = ChangeCompactor::new(columns(), Vec::new(), KeyShard::ALL);
            compactor.add_changes(&NetChanges {
                strict,
                ..net_changes(2, &[&["1", "10"], &["1", "10"]], &[&["6", "60"]])
            });
            let row: [Option<&[u8]>; 2] = [Some(b"1"), Some(b"10")];
            assert_eq!(compactor.action_for(&row), CopiedRowAction::Delete);
            compactor.unmatched_deletes()
        };
        assert_eq!((missing(true), missing(false)), (1, 0));
    }
}
