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
//!   copied. That removal follows in the log, so the values are not needed.
//! - If the row is missing and its key changed ([`Patch::came`]), the new key may have been copied
//!   before the change, and the old key may now belong to another row. The row is read from V and
//!   treated as copied at V. If V lacks it too, the previous case applies.
//!
//! The replay ends after all changes visible in V, so every key then matches the source. Reading
//! the current source row would be wrong, because it may have been deleted or inserted after the
//! replay's end position.

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use crate::change::{ChangeBatch, Op};
use crate::id::TableNo;
use crate::value::RowBatch;

/// The net effect on one table of whole transactions, or of part of one. The target applies
/// `truncate`, `deletes`, `inserts` and `patches`, in that order. An updated row appears as a
/// delete and an insert; deleting all old rows first avoids transient unique key violations.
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
    pub patches: Vec<Patch>,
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

/// An update of only some columns of a row; see [`NetChanges::patches`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Patch {
    /// The row's key before the update.
    pub key: Vec<Vec<u8>>,
    /// Pairs of copied column index and new value.
    pub cells: Vec<(u32, Option<Vec<u8>>)>,
    /// In non-strict mode, whether the row's key changed. If the target lacks such a row, it must
    /// be read from the source.
    pub came: bool,
}

/// A single row that owns its cells. `None` is NULL.
pub type Row = Vec<Option<Box<[u8]>>>;

/// A change that is impossible given the preceding changes, which means that the change log is
/// inconsistent.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{what} of the row with key {key}")]
pub struct Contradiction {
    pub what: &'static str,
    pub key: String,
}

/// The state of a key after the changes accumulated so far.
#[derive(Debug)]
enum Now {
    Gone,
    Row(Row),
    /// The row exists with these new values, by column index. Other columns keep their values on
    /// the target.
    Patched(BTreeMap<u32, Option<Box<[u8]>>>),
}

#[derive(Debug)]
struct Entry {
    key: Vec<Vec<u8>>,
    /// Whether the row existed before the accumulated changes.
    was_there: bool,
    /// Whether an accumulated change deleted a row with this key. The target may still hold that
    /// row.
    went: bool,
    /// Whether the row had a different key before; see [`Patch::came`].
    came: bool,
    now: Now,
}

/// Accumulates the changes to one table and compacts them per key.
#[derive(Debug)]
pub struct Net {
    table: TableNo,
    columns: usize,
    /// Indexes of the columns that identify a row; empty if the table has no key.
    key: Vec<usize>,
    strict: bool,
    truncate: bool,
    places: BTreeMap<Box<[u8]>, usize>,
    entries: Vec<Entry>,
    /// For a table without a key, the net number of inserts (positive) or deletes (negative) of
    /// each row.
    copies: BTreeMap<Row, i64>,
    bytes: usize,
    /// In strict mode, a key update that omits some values. It must be applied separately from
    /// other changes.
    moved: Option<Patch>,
    /// Whether patches keep their change log order.
    in_order: bool,
    /// Index of the entry that was patched last.
    patched: Option<usize>,
}

impl Net {
    pub fn new(table: TableNo, columns: usize, key: Vec<usize>, strict: bool) -> Net {
        Net {
            table,
            columns,
            key,
            strict,
            truncate: false,
            places: BTreeMap::new(),
            entries: Vec::new(),
            copies: BTreeMap::new(),
            bytes: 0,
            moved: None,
            in_order: false,
            patched: None,
        }
    }

    /// Keeps patches in change log order and prevents later changes from overtaking them. This is
    /// needed when rows exchange values of a unique key, because a row holds its old value until it
    /// is patched.
    pub fn in_order(mut self) -> Net {
        self.in_order = true;
        self
    }

    pub fn is_strict(&self) -> bool {
        self.strict
    }

    /// Returns the approximate size of the accumulated changes in bytes.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Returns whether the change can be added now. If not, the caller must first flush with
    /// [`Net::take`].
    pub fn has_room(&self, old: Option<&Row>, new: Option<&Row>, unchanged: &[u32]) -> bool {
        if self.moved.is_some() {
            return false;
        }
        let (Some(old), Some(new), false) = (old, new, unchanged.is_empty()) else {
            return self.patched.is_none();
        };
        let (from, to) = (self.key_of(old), self.key_of(new));
        let known = self.places.get(&packed(&from)).copied();
        if from != to && self.strict {
            let whole = known.is_some_and(|at| matches!(self.entries[at].now, Now::Row(_)));
            return self.is_empty() || (whole && self.patched.is_none());
        }
        match self.patched {
            None => true,
            last => from == to && (known.is_none() || known == last),
        }
    }

    pub fn is_empty(&self) -> bool {
        !self.truncate && self.entries.is_empty() && self.copies.is_empty() && self.moved.is_none()
    }

    /// Adds one change, for which [`Net::has_room`] must have returned true.
    ///
    /// # Errors
    ///
    /// In strict mode, fails if the change is inconsistent with earlier changes.
    pub fn add(
        &mut self,
        op: Op,
        old: Option<Row>,
        new: Option<Row>,
        unchanged: &[u32],
    ) -> Result<(), Contradiction> {
        let size = |row: &Option<Row>| -> usize {
            let cells = row.iter().flatten();
            cells
                .map(|cell| 24 + cell.as_ref().map_or(0, |cell| cell.len()))
                .sum()
        };
        let bytes = size(&old) + size(&new);
        match (op, old, new) {
            (Op::Truncate, _, _) => {
                self.entries.clear();
                self.places.clear();
                self.copies.clear();
                self.patched = None;
                self.truncate = true;
            }
            (Op::Insert, _, Some(new)) if self.key.is_empty() => self.copy(new, 1),
            (Op::Delete, Some(old), _) if self.key.is_empty() => self.copy(old, -1),
            (Op::Update, Some(old), Some(new)) if self.key.is_empty() => {
                self.copy(old, -1);
                self.copy(new, 1);
            }
            (Op::Insert, _, Some(new)) => self.insert(new)?,
            (Op::Delete, Some(old), _) => self.delete(&old)?,
            (Op::Update, Some(old), Some(new)) => self.update(&old, new, unchanged)?,
            _ => {}
        }
        self.bytes += bytes;
        Ok(())
    }

    fn copy(&mut self, row: Row, by: i64) {
        *self.copies.entry(row).or_default() += by;
    }

    fn key_of(&self, row: &Row) -> Vec<Vec<u8>> {
        let cell = |place: &usize| row.get(*place).cloned().flatten().unwrap_or_default();
        self.key
            .iter()
            .map(|place| cell(place).into_vec())
            .collect()
    }

    fn entry(&mut self, key: Vec<Vec<u8>>) -> (usize, bool) {
        let next = self.entries.len();
        let place = *self.places.entry(packed(&key)).or_insert(next);
        if place == next {
            self.entries.push(Entry {
                key,
                was_there: false,
                went: false,
                came: false,
                now: Now::Gone,
            });
        }
        (place, place == next)
    }

    fn contradiction(&self, place: usize, what: &'static str) -> Contradiction {
        let key = self.entries[place].key.iter();
        let key: Vec<_> = key.map(|cell| String::from_utf8_lossy(cell)).collect();
        Contradiction {
            what,
            key: key.join(", "),
        }
    }

    fn insert(&mut self, new: Row) -> Result<(), Contradiction> {
        let (place, first) = self.entry(self.key_of(&new));
        let there = !first && !matches!(self.entries[place].now, Now::Gone);
        if self.strict && there {
            return Err(self.contradiction(place, "a second insert"));
        }
        self.entries[place].now = Now::Row(new);
        Ok(())
    }

    fn delete(&mut self, old: &Row) -> Result<(), Contradiction> {
        let (place, first) = self.entry(self.key_of(old));
        if first {
            self.entries[place].was_there = !self.truncate;
        } else if self.strict && matches!(self.entries[place].now, Now::Gone) {
            return Err(self.contradiction(place, "a second delete"));
        }
        self.entries[place].now = Now::Gone;
        self.entries[place].went = true;
        Ok(())
    }

    fn update(&mut self, old: &Row, mut new: Row, unchanged: &[u32]) -> Result<(), Contradiction> {
        let (from, to) = (self.key_of(old), self.key_of(&new));
        let moves = from != to;
        if moves && !unchanged.is_empty() {
            return self.move_partly(old, from, new, unchanged);
        }
        if moves {
            self.delete(old)?;
            return self.insert(new);
        }
        let (place, first) = self.entry(to);
        if first {
            self.entries[place].was_there = !self.truncate;
        } else if self.strict && matches!(self.entries[place].now, Now::Gone) {
            return Err(self.contradiction(place, "an update after the delete"));
        }
        let now = std::mem::replace(&mut self.entries[place].now, Now::Gone);
        self.entries[place].now = match now {
            _ if unchanged.is_empty() => Now::Row(new),
            Now::Row(mut before) => {
                complete(&mut new, &mut before, unchanged);
                Now::Row(new)
            }
            Now::Gone => Now::Patched(sent(new, unchanged)),
            Now::Patched(mut cells) => {
                cells.extend(sent(new, unchanged));
                Now::Patched(cells)
            }
        };
        if self.in_order && matches!(self.entries[place].now, Now::Patched(_)) {
            self.patched = Some(place);
        }
        Ok(())
    }

    /// Adds an update that changes the key and omits some values; see the module documentation.
    fn move_partly(
        &mut self,
        old: &Row,
        from: Vec<Vec<u8>>,
        mut new: Row,
        unchanged: &[u32],
    ) -> Result<(), Contradiction> {
        let (place, _) = self.entry(from.clone());
        let mut cells = match &mut self.entries[place].now {
            Now::Row(before) => {
                complete(&mut new, before, unchanged);
                self.delete(old)?;
                return self.insert(new);
            }
            Now::Patched(cells) => std::mem::take(cells),
            Now::Gone => BTreeMap::new(),
        };
        let to = self.key_of(&new);
        cells.extend(sent(new, unchanged));
        if self.strict {
            self.moved = Some(patch(from, cells, false));
            return Ok(());
        }
        self.delete(old)?;
        let (place, first) = self.entry(to);
        let entry = &mut self.entries[place];
        entry.went |= !first;
        entry.came = true;
        entry.now = Now::Patched(cells);
        Ok(())
    }

    /// Returns the net changes and leaves the compactor empty.
    pub fn take(&mut self) -> NetChanges {
        let mut net = NetChanges {
            table: self.table,
            truncate: std::mem::take(&mut self.truncate),
            deletes: RowBatch::new(if self.key.is_empty() {
                self.columns
            } else {
                self.key.len()
            }),
            inserts: RowBatch::new(self.columns),
            patches: Vec::new(),
            strict: self.strict,
        };
        net.patches.extend(self.moved.take());
        self.patched = None;
        self.places.clear();
        self.bytes = 0;
        for entry in std::mem::take(&mut self.entries) {
            let goes = match entry.now {
                Now::Patched(_) => entry.went,
                _ => entry.was_there || !self.strict,
            };
            if goes && !net.truncate {
                for cell in &entry.key {
                    net.deletes.push(cell);
                }
            }
            match entry.now {
                Now::Gone => {}
                Now::Row(row) => push(&mut net.inserts, &row),
                Now::Patched(cells) => net.patches.push(patch(entry.key, cells, entry.came)),
            }
        }
        for (row, count) in std::mem::take(&mut self.copies) {
            let into = if count < 0 {
                &mut net.deletes
            } else {
                &mut net.inserts
            };
            for _ in 0..count.unsigned_abs() {
                push(into, &row);
            }
        }
        net
    }
}

fn packed(key: &[Vec<u8>]) -> Box<[u8]> {
    let mut packed = Vec::with_capacity(key.iter().map(|cell| cell.len() + 4).sum());
    for cell in key {
        packed.extend_from_slice(&(cell.len() as u32).to_be_bytes());
        packed.extend_from_slice(cell);
    }
    packed.into()
}

fn patch(key: Vec<Vec<u8>>, cells: BTreeMap<u32, Option<Box<[u8]>>>, came: bool) -> Patch {
    let cells = cells.into_iter();
    let cells = cells.map(|(column, cell)| (column, cell.map(Vec::from)));
    Patch {
        key,
        cells: cells.collect(),
        came,
    }
}

/// Fills the cells of `new` that the change log omitted with the values from the previous row
/// version.
fn complete(new: &mut Row, before: &mut Row, unchanged: &[u32]) {
    for column in unchanged {
        let column = *column as usize;
        new[column] = before[column].take();
    }
}

fn sent(new: Row, unchanged: &[u32]) -> BTreeMap<u32, Option<Box<[u8]>>> {
    let cells = (0u32..).zip(new);
    cells
        .filter(|(column, _)| !unchanged.contains(column))
        .collect()
}

fn push(batch: &mut RowBatch, row: &Row) {
    if row.is_empty() {
        batch.push_bare_row();
    }
    for cell in row {
        match cell {
            Some(cell) => batch.push(cell),
            None => batch.push_null(),
        }
    }
}

/// Iterates over a batch, yielding (operation, old row, new row, columns of the new row that the
/// change log omits).
pub fn each(batch: &ChangeBatch) -> impl Iterator<Item = (Op, Option<Row>, Option<Row>, Vec<u32>)> {
    let columns = batch.rows.columns();
    let mut cells = batch.rows.cells();
    let mut unchanged = batch.unchanged.iter().peekable();
    let mut next_row = 0u32;
    batch.ops.iter().map(move |op| {
        let mut row = || -> (Row, u32) {
            let row = (0..columns).map(|_| cells.next().flatten().map(Box::from));
            let row = (row.collect(), next_row);
            next_row += 1;
            row
        };
        let (old, new) = match op {
            Op::Insert => (None, Some(row())),
            Op::Delete => (Some(row()), None),
            Op::Update => (Some(row()), Some(row())),
            Op::Truncate => (None, None),
        };
        let mut kept = Vec::new();
        if let Some((_, no)) = new {
            while let Some((_, column)) = unchanged.next_if(|(row, _)| *row <= no) {
                kept.push(*column);
            }
        }
        (*op, old.map(|row| row.0), new.map(|row| row.0), kept)
    })
}
