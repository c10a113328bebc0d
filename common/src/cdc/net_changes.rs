//! Compacts a sequence of changes to one table into its net effect per key; see [`NetChanges`].
//!
//! **Unchanged TOAST values** are missing from PostgreSQL's change log. In *strict* mode the target
//! is in the state just before each change, so its own row supplies them, even if the change
//! updates the key.
//!
//! During the replay after the initial copy, each row was copied at a different time, possibly
//! later than the change. The replay first takes a source snapshot V, which is newer than every
//! copied row, and holds it until the end. A change that is not visible in V is therefore applied
//! in strict mode. For a change that is visible in V:
//!
//! - If the target has the row, it keeps the values that were copied. Any later update of them was
//!   logged and will be replayed.
//! - If the row is missing and its key did not change, the row was removed before it could be
//!   copied. That removal follows in the log, so the values are not needed. A table that was
//!   read by page ranges without a snapshot can lack any updated row, so the next case applies.
//! - If the row is missing and its key changed ([`RowPatch::came`]), the new key may have been
//!   copied before the change, and the old key may now belong to another row. The row is read from
//!   V and treated as copied at V. If V lacks it too, the previous case applies.
//!
//! The replay ends after all changes visible in V, so every key then matches the source. Reading
//! the current source row would be wrong, because it may have been deleted or inserted after the
//! replay's end position.

use std::collections::BTreeMap;

use super::{ChangeBatch, ChangeOp};
use crate::base::id::TableNo;
use crate::row::batch::RowBatch;

/// The net effect on one table of whole transactions, or of part of one. The target applies
/// `truncate`, `deletes`, `inserts` and `patches`, in that order. Outside of
/// [`TableChanges`], an updated row appears as a delete and an insert.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NetChanges {
    pub table: TableNo,
    pub truncate: bool,
    /// The distinct keys of the rows to delete, as the target's key columns in key order. For a
    /// table without a key, one full row per row to delete.
    pub deletes: RowBatch,
    /// The rows to insert, with the columns of `TablePlan::rows`.
    pub inserts: RowBatch,
    /// Partial updates of rows for which the change log omits some values. Their keys appear in
    /// neither `deletes` nor `inserts`.
    pub patches: Vec<RowPatch>,
    /// Whether every deleted or patched row must exist on the target and no inserted row may. False
    /// while changes are replayed over copied rows that may be newer.
    pub strict: bool,
}

impl NetChanges {
    pub fn is_empty(&self) -> bool {
        !self.truncate
            && self.deletes.is_empty()
            && self.inserts.is_empty()
            && self.patches.is_empty()
    }
}

/// [`NetChanges`] and the updates of whole rows, which follow its deletes and precede its inserts.
/// The updates take effect together, so rows may exchange keys and unique values. In non-strict
/// mode, an update of a missing row inserts it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TableChanges {
    pub net: NetChanges,
    /// The target row of each update, in the form of [`NetChanges::deletes`].
    pub updated_keys: RowBatch,
    /// The new values of each update, in the form of [`NetChanges::inserts`].
    pub updates: RowBatch,
    /// Whether later changes of the target transaction may free unique values that these rows need.
    /// The caller must not change these rows again before it commits.
    pub is_partial: bool,
    /// Whether partial updates must not take effect before the commit, because later ones still
    /// identify other rows by the keys that these rows take.
    pub is_postponed: bool,
    /// Whether the deleted rows only make room for others, and later non-strict updates restore them.
    pub is_displacement: bool,
    /// In non-strict mode, the old key for each new key under which the target may already have the
    /// same row. The new keys are among the deletes.
    pub old_keys: BTreeMap<OwnedRow, OwnedRow>,
    /// Whether the table's secondary indexes may not have been built yet.
    pub lacks_indexes: bool,
}

impl From<NetChanges> for TableChanges {
    fn from(net: NetChanges) -> TableChanges {
        TableChanges {
            updated_keys: RowBatch::new(net.deletes.columns()),
            updates: RowBatch::new(net.inserts.columns()),
            net,
            is_partial: false,
            is_postponed: false,
            is_displacement: false,
            old_keys: BTreeMap::new(),
            lacks_indexes: false,
        }
    }
}

impl TableChanges {
    /// Returns no changes, for keys of `key_columns` cells and rows of `columns` cells.
    pub fn new(table: TableNo, key_columns: usize, columns: usize, strict: bool) -> TableChanges {
        TableChanges::from(NetChanges {
            table,
            truncate: false,
            deletes: RowBatch::new(key_columns),
            inserts: RowBatch::new(columns),
            patches: Vec::new(),
            strict,
        })
    }

    /// Returns no changes for the same table and mode.
    pub fn empty_like(&self) -> TableChanges {
        let (key_columns, columns) = (self.updated_keys.columns(), self.updates.columns());
        TableChanges::new(self.net.table, key_columns, columns, self.net.strict)
    }

    /// Removes and returns the changes that follow the updates: inserts and patches.
    pub fn split_off_inserts(&mut self) -> TableChanges {
        let mut later = self.empty_like();
        std::mem::swap(&mut later.net.inserts, &mut self.net.inserts);
        later.net.patches = std::mem::take(&mut self.net.patches);
        later
    }

    /// Expresses each update as a delete and an insert.
    pub fn into_net(mut self) -> NetChanges {
        if !self.updates.is_empty() {
            self.net.deletes.append(&self.updated_keys);
            self.updates.append(&self.net.inserts);
            self.net.inserts = self.updates;
        }
        self.net
    }
}

/// An update of only some columns of a row; see [`NetChanges::patches`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RowPatch {
    /// The key of the target row to update. If the update changed the key, this is the old key in
    /// strict mode and the new key otherwise.
    pub key: Vec<Vec<u8>>,
    /// Pairs of copied column index and new value.
    pub cells: Vec<(u32, Option<Vec<u8>>)>,
    /// In non-strict mode, whether the row's key changed. If the target lacks such a row, it must
    /// be read from the source.
    pub came: bool,
}

/// A single row that owns its cells. `None` is NULL.
pub type OwnedRow = Vec<Option<Box<[u8]>>>;

/// A change that is impossible given the preceding changes, which means that the change log is
/// inconsistent.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{what} of the row with key {key}")]
pub struct InconsistentChange {
    pub what: &'static str,
    pub key: String,
}

/// The state of a key after the changes accumulated so far.
#[derive(Debug)]
enum KeyState {
    Deleted,
    Row(OwnedRow),
    /// The row exists with these new values, by column index. Other columns keep their values on
    /// the target.
    Patched(BTreeMap<u32, Option<Box<[u8]>>>),
}

#[derive(Debug)]
struct KeyEntry {
    key: Vec<Vec<u8>>,
    /// Whether the row existed before the accumulated changes.
    existed_before: bool,
    /// Whether an accumulated change deleted a row with this key. The target may still hold that
    /// row.
    was_deleted: bool,
    /// Whether the row had a different key before; see [`RowPatch::came`].
    key_changed: bool,
    /// The entry under whose key the target has this row, unless the row is new.
    origin: Option<usize>,
    state: KeyState,
}

/// Accumulates the changes to one table and compacts them per key.
#[derive(Debug)]
pub struct NetChangeBuilder {
    table: TableNo,
    columns: usize,
    /// Indexes of the columns that identify a row; empty if the table has no key.
    key_columns: Vec<usize>,
    strict: bool,
    truncate: bool,
    entry_by_key: BTreeMap<Box<[u8]>, usize>,
    entries: Vec<KeyEntry>,
    /// For a table without a key, the net number of inserts (positive) or deletes (negative) of
    /// each row.
    keyless_counts: BTreeMap<OwnedRow, i64>,
    /// For a table without a key, the target rows that updates have turned into each row.
    keyless_origins: BTreeMap<OwnedRow, Vec<OwnedRow>>,
    /// Whether updates stay apart from deletes and inserts.
    keeps_updates: bool,
    /// Whether no target row is newer than the changes. Unlike in strict mode, rows may be missing.
    exact: bool,
    bytes: usize,
    /// For an exact target, a key update that omits some values. It must be applied separately from
    /// other changes.
    key_update: Option<RowPatch>,
    /// Whether patches keep their change log order.
    in_order: bool,
    /// Index of the entry that was patched last.
    last_patched: Option<usize>,
}

impl NetChangeBuilder {
    pub fn new(table: TableNo, columns: usize, key: Vec<usize>, strict: bool) -> NetChangeBuilder {
        NetChangeBuilder {
            table,
            columns,
            key_columns: key,
            strict,
            truncate: false,
            entry_by_key: BTreeMap::new(),
            entries: Vec::new(),
            keyless_counts: BTreeMap::new(),
            keyless_origins: BTreeMap::new(),
            keeps_updates: false,
            exact: strict,
            bytes: 0,
            key_update: None,
            in_order: false,
            last_patched: None,
        }
    }

    /// Keeps patches in change log order and prevents later changes from overtaking them. This is
    /// needed when rows exchange values of a unique key, because a row holds its old value until it
    /// is patched.
    pub fn in_order(mut self) -> NetChangeBuilder {
        self.in_order = true;
        self
    }

    /// Makes [`NetChangeBuilder::take_changes`] return updates. `exact` is whether no target row is
    /// newer than the changes.
    pub fn with_updates(mut self, exact: bool) -> NetChangeBuilder {
        self.keeps_updates = true;
        self.exact |= exact;
        self
    }

    pub fn is_exact(&self) -> bool {
        self.exact
    }

    pub fn is_strict(&self) -> bool {
        self.strict
    }

    /// Returns the approximate size of the accumulated changes in bytes.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Returns whether the change can be added now. If not, the caller must first flush with
    /// [`NetChangeBuilder::take`].
    pub fn has_room(
        &self,
        old: Option<&OwnedRow>,
        new: Option<&OwnedRow>,
        unchanged: &[u32],
    ) -> bool {
        if self.key_update.is_some() {
            return false;
        }
        let (Some(old), Some(new), false) = (old, new, unchanged.is_empty()) else {
            return self.last_patched.is_none();
        };
        let (from, to) = (self.key_of(old), self.key_of(new));
        let known = self.entry_by_key.get(&pack_key(&from)).copied();
        if from != to && self.exact {
            let is_full =
                known.is_some_and(|at| matches!(self.entries[at].state, KeyState::Row(_)));
            return self.is_empty() || (is_full && self.last_patched.is_none());
        }
        match self.last_patched {
            None => true,
            last => from == to && (known.is_none() || known == last),
        }
    }

    pub fn is_empty(&self) -> bool {
        !self.truncate
            && self.entries.is_empty()
            && self.keyless_counts.is_empty()
            && self.keyless_origins.is_empty()
            && self.key_update.is_none()
    }

    /// Adds one change, for which [`NetChangeBuilder::has_room`] must have returned true.
    ///
    /// # Errors
    ///
    /// In strict mode, fails if the change is inconsistent with earlier changes.
    pub fn add(
        &mut self,
        op: ChangeOp,
        old: Option<OwnedRow>,
        new: Option<OwnedRow>,
        unchanged: &[u32],
    ) -> Result<(), InconsistentChange> {
        let bytes: usize = old.iter().chain(&new).map(owned_row_bytes).sum();
        match (op, old, new) {
            (ChangeOp::Truncate, _, _) => {
                self.entries.clear();
                self.entry_by_key.clear();
                self.keyless_counts.clear();
                self.keyless_origins.clear();
                self.last_patched = None;
                self.truncate = true;
            }
            (ChangeOp::Insert, _, Some(new)) if self.key_columns.is_empty() => {
                self.count_keyless_row(new, 1)
            }
            (ChangeOp::Delete, Some(old), _) if self.key_columns.is_empty() => {
                let origin = self.take_keyless_origin(&old);
                self.count_keyless_row(origin.unwrap_or(old), -1)
            }
            (ChangeOp::Update, Some(old), Some(new)) if self.key_columns.is_empty() => {
                self.update_keyless_row(old, new)
            }
            (ChangeOp::Insert, _, Some(new)) => {
                self.insert(new)?;
            }
            (ChangeOp::Delete, Some(old), _) => {
                self.delete(&old)?;
            }
            (ChangeOp::Update, Some(old), Some(new)) => self.update(&old, new, unchanged)?,
            _ => {}
        }
        self.bytes += bytes;
        Ok(())
    }

    /// Adds (old row, new row) pairs that take effect together, so that rows may exchange keys. The
    /// requirements and errors are those of [`NetChangeBuilder::add`].
    pub fn add_updates(
        &mut self,
        updates: Vec<(OwnedRow, OwnedRow)>,
    ) -> Result<(), InconsistentChange> {
        let mut removed = Vec::new();
        for (old, new) in updates {
            self.bytes += owned_row_bytes(&old) + owned_row_bytes(&new);
            if self.key_columns.is_empty() {
                self.update_keyless_row(old, new);
            } else {
                removed.push((self.delete(&old)?, new));
            }
        }
        for (origin, new) in removed {
            self.insert(new)?.origin = origin;
        }
        Ok(())
    }

    fn take_keyless_origin(&mut self, row: &OwnedRow) -> Option<OwnedRow> {
        self.keyless_origins.get_mut(row)?.pop()
    }

    fn update_keyless_row(&mut self, old: OwnedRow, new: OwnedRow) {
        let is_new = self
            .keyless_counts
            .get(&old)
            .is_some_and(|count| *count > 0);
        if is_new || !self.keeps_updates {
            self.count_keyless_row(old, -1);
            self.count_keyless_row(new, 1);
            return;
        }
        let origin = self.take_keyless_origin(&old).unwrap_or(old);
        if origin != new {
            self.keyless_origins.entry(new).or_default().push(origin);
        }
    }

    fn count_keyless_row(&mut self, row: OwnedRow, by: i64) {
        *self.keyless_counts.entry(row).or_default() += by;
    }

    fn key_of(&self, row: &OwnedRow) -> Vec<Vec<u8>> {
        let cell = |index: &usize| row.get(*index).cloned().flatten().unwrap_or_default();
        self.key_columns
            .iter()
            .map(|index| cell(index).into_vec())
            .collect()
    }

    fn entry(&mut self, key: Vec<Vec<u8>>) -> (usize, bool) {
        let next = self.entries.len();
        let index = *self.entry_by_key.entry(pack_key(&key)).or_insert(next);
        if index == next {
            self.entries.push(KeyEntry {
                key,
                existed_before: false,
                was_deleted: false,
                key_changed: false,
                origin: (self.keeps_updates && !self.truncate).then_some(index),
                state: KeyState::Deleted,
            });
        }
        (index, index == next)
    }

    fn inconsistency(&self, index: usize, what: &'static str) -> InconsistentChange {
        let key = self.entries[index].key.iter();
        let key: Vec<_> = key.map(|cell| String::from_utf8_lossy(cell)).collect();
        InconsistentChange {
            what,
            key: key.join(", "),
        }
    }

    fn insert(&mut self, new: OwnedRow) -> Result<&mut KeyEntry, InconsistentChange> {
        let (index, first) = self.entry(self.key_of(&new));
        let exists = !first && !matches!(self.entries[index].state, KeyState::Deleted);
        if self.strict && exists {
            return Err(self.inconsistency(index, "a second insert"));
        }
        let entry = &mut self.entries[index];
        if self.strict {
            // In non-strict mode, the copy may have brought the row already.
            entry.origin = None;
        }
        entry.state = KeyState::Row(new);
        Ok(entry)
    }

    /// Returns the origin of the deleted row.
    fn delete(&mut self, old: &OwnedRow) -> Result<Option<usize>, InconsistentChange> {
        let (index, first) = self.entry(self.key_of(old));
        if first {
            self.entries[index].existed_before = !self.truncate;
        } else if self.strict && matches!(self.entries[index].state, KeyState::Deleted) {
            return Err(self.inconsistency(index, "a second delete"));
        }
        self.entries[index].state = KeyState::Deleted;
        self.entries[index].was_deleted = true;
        Ok(self.entries[index].origin.take())
    }

    fn change_key(&mut self, old: &OwnedRow, new: OwnedRow) -> Result<(), InconsistentChange> {
        let origin = self.delete(old)?;
        self.insert(new)?.origin = origin;
        Ok(())
    }

    fn update(
        &mut self,
        old: &OwnedRow,
        mut new: OwnedRow,
        unchanged: &[u32],
    ) -> Result<(), InconsistentChange> {
        let to = self.key_of(&new);
        let is_same = |index: &usize| old.get(*index) == new.get(*index);
        let moves = !self.key_columns.iter().all(is_same) && self.key_of(old) != to;
        if moves && !unchanged.is_empty() {
            return self.add_partial_key_update(old, self.key_of(old), new, unchanged);
        }
        if moves {
            return self.change_key(old, new);
        }
        let (index, first) = self.entry(to);
        if first {
            self.entries[index].existed_before = !self.truncate;
        } else if self.strict && matches!(self.entries[index].state, KeyState::Deleted) {
            return Err(self.inconsistency(index, "an update after the delete"));
        }
        let now = std::mem::replace(&mut self.entries[index].state, KeyState::Deleted);
        self.entries[index].state = match now {
            _ if unchanged.is_empty() => KeyState::Row(new),
            KeyState::Row(mut before) => {
                fill_unchanged(&mut new, &mut before, unchanged);
                KeyState::Row(new)
            }
            KeyState::Deleted => KeyState::Patched(logged_cells(new, unchanged)),
            KeyState::Patched(mut cells) => {
                cells.extend(logged_cells(new, unchanged));
                KeyState::Patched(cells)
            }
        };
        if self.in_order && matches!(self.entries[index].state, KeyState::Patched(_)) {
            self.last_patched = Some(index);
        }
        Ok(())
    }

    /// Adds an update that changes the key and omits some values; see the module documentation.
    fn add_partial_key_update(
        &mut self,
        old: &OwnedRow,
        from: Vec<Vec<u8>>,
        mut new: OwnedRow,
        unchanged: &[u32],
    ) -> Result<(), InconsistentChange> {
        let (index, is_first) = self.entry(from.clone());
        let mut cells = match &mut self.entries[index].state {
            KeyState::Row(before) => {
                fill_unchanged(&mut new, before, unchanged);
                return self.change_key(old, new);
            }
            KeyState::Patched(cells) => std::mem::take(cells),
            KeyState::Deleted => BTreeMap::new(),
        };
        let to = self.key_of(&new);
        cells.extend(logged_cells(new, unchanged));
        if self.exact {
            if is_first {
                self.entries.pop();
                self.entry_by_key.remove(&pack_key(&from));
            }
            self.key_update = Some(build_patch(from, cells, false));
            return Ok(());
        }
        self.delete(old)?;
        let (index, first) = self.entry(to);
        let entry = &mut self.entries[index];
        entry.was_deleted |= !first;
        entry.key_changed = true;
        entry.origin = None;
        entry.state = KeyState::Patched(cells);
        Ok(())
    }

    /// Returns the net changes and leaves the compactor empty.
    pub fn take(&mut self) -> NetChanges {
        self.take_changes().into_net()
    }

    /// Like [`NetChangeBuilder::take`], with the updates of [`NetChangeBuilder::with_updates`].
    pub fn take_changes(&mut self) -> TableChanges {
        let key_columns = match self.key_columns.len() {
            0 => self.columns,
            count => count,
        };
        let mut changes = TableChanges::new(self.table, key_columns, self.columns, self.strict);
        let is_updated = self.take_updates(&mut changes);
        let net = &mut changes.net;
        net.truncate = std::mem::take(&mut self.truncate);
        net.patches.extend(self.key_update.take());
        self.last_patched = None;
        self.entry_by_key.clear();
        self.bytes = 0;
        for (entry, is_updated) in std::mem::take(&mut self.entries)
            .into_iter()
            .zip(is_updated)
        {
            let needs_delete = match entry.state {
                KeyState::Patched(_) => entry.was_deleted,
                _ => entry.existed_before || !self.strict,
            };
            if needs_delete && !is_updated && !net.truncate {
                for cell in &entry.key {
                    net.deletes.push(cell);
                }
            }
            match entry.state {
                KeyState::Deleted => {}
                KeyState::Row(row) => push_row(&mut net.inserts, &row),
                KeyState::Patched(cells) => {
                    net.patches
                        .push(build_patch(entry.key, cells, entry.key_changed))
                }
            }
        }
        for (row, count) in std::mem::take(&mut self.keyless_counts) {
            let into = if count < 0 {
                &mut net.deletes
            } else {
                &mut net.inserts
            };
            for _ in 0..count.unsigned_abs() {
                push_row(into, &row);
            }
        }
        changes
    }

    /// Moves the updates into `changes`, in the order in which their rows first changed. Returns for
    /// each entry whether the target row with its key is updated.
    fn take_updates(&mut self, changes: &mut TableChanges) -> Vec<bool> {
        let key_row = |entry: &KeyEntry| -> OwnedRow {
            entry
                .key
                .iter()
                .map(|cell| Some(Box::from(&cell[..])))
                .collect()
        };
        for (index, entry) in self.entries.iter().enumerate() {
            if let Some(origin) = entry.origin
                && origin != index
                && !self.strict
                && !entry.was_deleted
            {
                changes
                    .old_keys
                    .insert(key_row(entry), key_row(&self.entries[origin]));
            }
        }
        let mut by_origin: Vec<Option<OwnedRow>> = vec![None; self.entries.len()];
        for entry in &mut self.entries {
            if let (Some(origin), KeyState::Row(row)) = (entry.origin, &mut entry.state) {
                by_origin[origin] = Some(std::mem::take(row));
                entry.state = KeyState::Deleted;
            }
        }
        let is_updated = by_origin.iter().map(Option::is_some).collect();
        let rows = by_origin.iter().flatten();
        let cells = rows.clone().flatten().flatten();
        let bytes = cells.map(|cell| cell.len()).sum();
        changes.updates.reserve(rows.count(), bytes);
        for (entry, row) in self.entries.iter().zip(by_origin) {
            let Some(row) = row else { continue };
            for cell in &entry.key {
                changes.updated_keys.push(cell);
            }
            changes.updates.push_cells(&row);
        }
        for (row, origins) in std::mem::take(&mut self.keyless_origins) {
            for origin in origins {
                changes.updated_keys.push_cells(&origin);
                changes.updates.push_cells(&row);
            }
        }
        is_updated
    }
}

/// Returns the approximate memory of a row.
pub fn owned_row_bytes(row: &OwnedRow) -> usize {
    row.iter()
        .map(|cell| 24 + cell.as_ref().map_or(0, |cell| cell.len()))
        .sum()
}

fn pack_key(key: &[Vec<u8>]) -> Box<[u8]> {
    let mut packed = Vec::with_capacity(key.iter().map(|cell| cell.len() + 4).sum());
    for cell in key {
        packed.extend_from_slice(&(cell.len() as u32).to_be_bytes());
        packed.extend_from_slice(cell);
    }
    packed.into()
}

fn build_patch(
    key: Vec<Vec<u8>>,
    cells: BTreeMap<u32, Option<Box<[u8]>>>,
    key_changed: bool,
) -> RowPatch {
    let cells = cells.into_iter();
    let cells = cells.map(|(column, cell)| (column, cell.map(Vec::from)));
    RowPatch {
        key,
        cells: cells.collect(),
        came: key_changed,
    }
}

/// Fills the cells of `new` that the change log omitted with the values from the previous row
/// version.
fn fill_unchanged(new: &mut OwnedRow, before: &mut OwnedRow, unchanged: &[u32]) {
    for column in unchanged {
        let column = *column as usize;
        new[column] = before[column].take();
    }
}

fn logged_cells(new: OwnedRow, unchanged: &[u32]) -> BTreeMap<u32, Option<Box<[u8]>>> {
    let cells = (0u32..).zip(new);
    cells
        .filter(|(column, _)| !unchanged.contains(column))
        .collect()
}

fn push_row(batch: &mut RowBatch, row: &OwnedRow) {
    if row.is_empty() {
        batch.push_bare_row();
    }
    batch.push_cells(row);
}

/// Iterates over a batch, yielding (operation, old row, new row, columns of the new row that the
/// change log omits).
pub fn iter_changes(
    batch: &ChangeBatch,
) -> impl Iterator<Item = (ChangeOp, Option<OwnedRow>, Option<OwnedRow>, Vec<u32>)> {
    let columns = batch.rows.columns();
    let mut cells = batch.rows.cells();
    let mut unchanged = batch.unchanged.iter().peekable();
    let mut next_row = 0u32;
    batch.ops.iter().map(move |op| {
        let mut row = || -> (OwnedRow, u32) {
            let row = (0..columns).map(|_| cells.next().flatten().map(Box::from));
            let row = (row.collect(), next_row);
            next_row += 1;
            row
        };
        let (old, new) = match op {
            ChangeOp::Insert => (None, Some(row())),
            ChangeOp::Delete => (Some(row()), None),
            ChangeOp::Update => (Some(row()), Some(row())),
            ChangeOp::Truncate => (None, None),
        };
        let mut omitted = Vec::new();
        if let Some((_, no)) = new {
            while let Some((_, column)) = unchanged.next_if(|(row, _)| *row <= no) {
                omitted.push(*column);
            }
        }
        (*op, old.map(|row| row.0), new.map(|row| row.0), omitted)
    })
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::*;

    use super::*;

    /// A model table. Maps each key to a value that is always logged and a value that the log may omit.
    type ModelTable = BTreeMap<u8, (u8, u8)>;

    #[derive(Clone, Copy, Debug)]
    enum Operation {
        Insert(u8, u8, u8),
        /// Old key, new key, the first value, and the second value (`None` if unchanged).
        Update(u8, u8, u8, Option<u8>),
        Delete(u8),
        Truncate,
    }

    fn any_operation() -> impl Strategy<Value = Operation> {
        let key = 0..6u8;
        prop_oneof![
            6 => (key.clone(), any::<u8>(), any::<u8>()).prop_map(|(k, a, b)| Operation::Insert(k, a, b)),
            9 => (key.clone(), 0..12u8, any::<u8>(), any::<Option<u8>>()).prop_map(|(k, to, a, b)| {
                // Many updates keep the key.
                Operation::Update(k, if to < 6 { to } else { k }, a, b)
            }),
            4 => key.prop_map(Operation::Delete),
            1 => Just(Operation::Truncate),
        ]
    }

    fn cell(value: u8) -> Option<Box<[u8]>> {
        Some(Box::from([value]))
    }

    fn row(key: u8, a: u8, b: u8) -> OwnedRow {
        vec![cell(key), cell(a), cell(b)]
    }

    /// The change log record of an operation.
    type LoggedChange = (ChangeOp, Option<OwnedRow>, Option<OwnedRow>, Vec<u32>);

    /// Applies the operation to `rows` and returns its change log record, or `None` if it is not valid
    /// for `rows`.
    fn execute(rows: &mut ModelTable, act: Operation) -> Option<LoggedChange> {
        match act {
            Operation::Truncate => {
                rows.clear();
                Some((ChangeOp::Truncate, None, None, Vec::new()))
            }
            Operation::Insert(key, a, b) if !rows.contains_key(&key) => {
                rows.insert(key, (a, b));
                Some((ChangeOp::Insert, None, Some(row(key, a, b)), Vec::new()))
            }
            Operation::Delete(key) => {
                let (a, b) = rows.remove(&key)?;
                Some((ChangeOp::Delete, Some(row(key, a, b)), None, Vec::new()))
            }
            Operation::Update(key, to, a, b) if key == to || !rows.contains_key(&to) => {
                let (old_a, old_b) = rows.remove(&key)?;
                rows.insert(to, (a, b.unwrap_or(old_b)));
                let (new, unchanged) = match b {
                    Some(b) => (row(to, a, b), vec![]),
                    None => (vec![cell(to), cell(a), None], vec![2]),
                };
                Some((
                    ChangeOp::Update,
                    Some(row(key, old_a, old_b)),
                    Some(new),
                    unchanged,
                ))
            }
            _ => None,
        }
    }

    fn first_byte(cell: &Option<Vec<u8>>) -> u8 {
        cell.as_ref().map_or(0, |cell| cell[0])
    }

    /// Applies net changes as a target would. Returns the keys of patches that matched no row.
    fn apply(rows: &mut ModelTable, net: &NetChanges) -> Vec<u8> {
        if net.truncate {
            rows.clear();
        }
        for key in net.deletes.cells() {
            let removed = rows.remove(&key.expect("a key")[0]);
            assert!(removed.is_some() || !net.strict, "a deleted row must exist");
        }
        let cells: Vec<u8> = net.inserts.cells().map(|c| c.expect("a cell")[0]).collect();
        for new in cells.chunks(3) {
            let was = rows.insert(new[0], (new[1], new[2]));
            assert!(
                was.is_none(),
                "an inserted key must have been deleted first"
            );
        }
        let mut missed = Vec::new();
        for patch in &net.patches {
            let Some((mut a, mut b)) = rows.remove(&patch.key[0][0]) else {
                assert!(!net.strict, "a patched row must exist");
                missed.push(patch.key[0][0]);
                continue;
            };
            let mut key = patch.key[0][0];
            for (column, cell) in &patch.cells {
                match column {
                    0 => key = first_byte(cell),
                    1 => a = first_byte(cell),
                    _ => b = first_byte(cell),
                }
            }
            let was = rows.insert(key, (a, b));
            assert!(was.is_none(), "the new key of a patch must be unused");
        }
        missed
    }

    /// Adds a change to the compactor, flushing first if necessary.
    fn add_or_flush(
        net: &mut NetChangeBuilder,
        (op, old, new, unchanged): LoggedChange,
        mut hand_on: impl FnMut(NetChanges),
    ) {
        if !net.has_room(old.as_ref(), new.as_ref(), &unchanged) {
            hand_on(net.take());
            assert!(net.has_room(old.as_ref(), new.as_ref(), &unchanged));
        }
        net.add(op, old, new, &unchanged).expect("valid");
    }

    /// A replay scenario. Each row was copied at its own time, before the snapshot from which missing
    /// rows are read. The replay ends `end` changes after the snapshot; later changes are applied in
    /// strict mode.
    #[derive(Clone, Debug)]
    struct Replay {
        acts: Vec<Operation>,
        copy_times: Vec<usize>,
        snapshot_at: usize,
        end: usize,
        flush_every: usize,
    }

    /// Selects the source state from which omitted values are read, given all states and the index of
    /// the snapshot.
    type StateSelector = fn(&[ModelTable], usize) -> Option<&ModelTable>;

    const READ_FROM_SNAPSHOT: StateSelector = |states, kept| states.get(kept);

    fn replay() -> impl Strategy<Value = Replay> {
        let acts = prop::collection::vec(any_operation(), 1..90);
        let copy_times = prop::collection::vec(0..60usize, 12);
        (acts, copy_times, 0..60usize, 0..20usize, 1..20usize).prop_map(
            |(acts, copy_times, snapshot_at, end, flush_every)| Replay {
                acts,
                copy_times,
                snapshot_at,
                end,
                flush_every,
            },
        )
    }

    impl Replay {
        fn run(&self, reads: StateSelector) -> Result<(), TestCaseError> {
            let (mut source, mut log, mut states) =
                (ModelTable::new(), Vec::new(), vec![ModelTable::new()]);
            for act in &self.acts {
                log.extend(execute(&mut source, *act));
                states.resize(log.len() + 1, source.clone());
            }
            let snapshot_at = self.snapshot_at.min(log.len());
            let end = (snapshot_at + self.end).min(log.len());
            let mut target = ModelTable::new();
            for (key, time) in (0u8..).zip(&self.copy_times) {
                let row = states[*time.min(&snapshot_at)].get(&key);
                target.extend(row.map(|row| (key, *row)));
            }
            let flush = |target: &mut ModelTable, set: &NetChanges| {
                for key in apply(target, set) {
                    let key_changed =
                        { set.patches.iter() }.any(|patch| patch.came && patch.key[0][0] == key);
                    let row = reads(&states, snapshot_at).and_then(|rows| rows.get(&key));
                    target.extend(row.filter(|_| key_changed).map(|row| (key, *row)));
                }
            };
            let mut net = NetChangeBuilder::new(TableNo(0), 3, vec![0], false).with_updates(false);
            for (at, logged) in log.into_iter().enumerate() {
                if at == snapshot_at {
                    flush(&mut target, &net.take());
                    net = NetChangeBuilder::new(TableNo(0), 3, vec![0], true);
                }
                add_or_flush(&mut net, logged, |set| flush(&mut target, &set));
                if at % self.flush_every == 0 || at + 1 == end {
                    flush(&mut target, &net.take());
                }
                if at + 1 >= end {
                    flush(&mut target, &net.take());
                    prop_assert_eq!(&target, &states[at + 1]);
                }
            }
            flush(&mut target, &net.take());
            prop_assert_eq!(target, source);
            Ok(())
        }
    }

    /// Injects bugs into the reading of omitted values and expects the property test to detect them.
    #[test]
    fn reading_omitted_values_outside_the_snapshot_is_detected() {
        let planted: [(&str, StateSelector); 3] = [
            ("from the latest state", |states, _| states.last()),
            ("from an earlier state", |states, at| states.get(at / 2)),
            ("not at all", |_, _| None),
        ];
        for (bug, reads) in planted {
            let config = ProptestConfig {
                cases: 20_000,
                failure_persistence: None,
                max_shrink_iters: 0,
                ..ProptestConfig::default()
            };
            let mut runner = proptest::test_runner::TestRunner::new(config);
            let found = runner.run(&replay(), |replay| replay.run(reads));
            assert!(found.is_err(), "undetected bug: row read {bug}");
        }
    }

    proptest! {
        #[test]
        fn a_strict_set_is_its_changes_one_by_one(
            acts in prop::collection::vec(any_operation(), 1..60),
            cut in 1..20usize,
            in_order: bool,
            keeps_updates: bool,
        ) {
            let (mut source, mut target) = (ModelTable::new(), ModelTable::new());
            let mut net = NetChangeBuilder::new(TableNo(0), 3, vec![0], true);
            if keeps_updates {
                net = net.with_updates(true);
            }
            if in_order {
                net = net.in_order();
            }
            for (no, act) in acts.into_iter().enumerate() {
                let Some(logged) = execute(&mut source, act) else {
                    continue;
                };
                add_or_flush(&mut net, logged, |set| drop(apply(&mut target, &set)));
                if no % cut == 0 {
                    apply(&mut target, &net.take());
                    prop_assert_eq!(&target, &source);
                }
            }
            apply(&mut target, &net.take());
            prop_assert!(net.is_empty());
            prop_assert_eq!(target, source);
        }

        #[test]
        fn a_replay_over_newer_rows_ends_as_the_source_was_there(replay in replay()) {
            replay.run(READ_FROM_SNAPSHOT)?;
        }

        /// The second column is unique, so no two rows may share its value at any time.
        #[test]
        fn values_of_a_unique_key_change_hands_in_order(
            acts in prop::collection::vec(any_operation(), 1..90),
            cut in 1..20usize,
        ) {
            let (mut source, mut target) = (ModelTable::new(), ModelTable::new());
            let mut net = NetChangeBuilder::new(TableNo(0), 3, vec![0], true).in_order();
            for (no, act) in acts.into_iter().enumerate() {
                let act = match act {
                    Operation::Insert(key, a, b) => Operation::Insert(key, a % 8, b),
                    Operation::Update(key, to, a, b) => Operation::Update(key, to, a % 8, b),
                    other => other,
                };
                let taken = |key: u8, a: u8| source.iter().any(|(k, row)| *k != key && row.0 == a);
                if matches!(act, Operation::Insert(key, a, _) | Operation::Update(key, _, a, _) if taken(key, a)) {
                    continue;
                }
                let Some(logged) = execute(&mut source, act) else {
                    continue;
                };
                add_or_flush(&mut net, logged, |set| apply_uniquely(&mut target, set));
                if no % cut == 0 {
                    apply_uniquely(&mut target, net.take());
                }
            }
            apply_uniquely(&mut target, net.take());
            prop_assert_eq!(target, source);
        }
    }

    /// Applies net changes one statement at a time and checks the unique column after each.
    fn apply_uniquely(rows: &mut ModelTable, mut set: NetChanges) {
        let patches = std::mem::take(&mut set.patches);
        let mut check = |set: &NetChanges| {
            apply(rows, set);
            let values: std::collections::BTreeSet<u8> = rows.values().map(|row| row.0).collect();
            assert_eq!(
                values.len(),
                rows.len(),
                "duplicate value in the unique column"
            );
        };
        check(&set);
        for patch in patches {
            let mut one = NetChangeBuilder::new(TableNo(0), 3, vec![0], true).take();
            one.patches.push(patch);
            check(&one);
        }
    }

    #[test]
    fn inconsistent_changes_are_rejected() {
        let mut net = NetChangeBuilder::new(TableNo(0), 3, vec![0], true);
        net.add(ChangeOp::Insert, None, Some(row(1, 1, 1)), &[])
            .expect("the first");
        let twice = net.add(ChangeOp::Insert, None, Some(row(1, 2, 2)), &[]);
        assert_eq!(twice.expect_err("there already").what, "a second insert");
        net.add(ChangeOp::Delete, Some(row(1, 1, 1)), None, &[])
            .expect("the row exists");
        let repeated = net.add(ChangeOp::Delete, Some(row(1, 1, 1)), None, &[]);
        assert_eq!(repeated.expect_err("gone already").what, "a second delete");
    }

    #[test]
    fn rows_without_a_key_are_counted() {
        let mut net = NetChangeBuilder::new(TableNo(0), 3, Vec::new(), true);
        for _ in 0..3 {
            net.add(ChangeOp::Insert, None, Some(row(1, 1, 1)), &[])
                .expect("valid");
        }
        net.add(ChangeOp::Delete, Some(row(1, 1, 1)), None, &[])
            .expect("valid");
        net.add(ChangeOp::Delete, Some(row(2, 2, 2)), None, &[])
            .expect("valid");
        net.add(
            ChangeOp::Update,
            Some(row(3, 3, 3)),
            Some(row(3, 3, 3)),
            &[],
        )
        .expect("valid");
        let taken = net.take();
        assert_eq!((taken.inserts.rows(), taken.deletes.rows()), (2, 1));
        assert!(taken.deletes.cells().all(|cell| cell == Some(&[2][..])));
    }
}
