//! What a run of changes of one table comes to, per key: see [`NetChanges`].
//!
//! **Values that the log leaves out** (PostgreSQL's large ones that an update didn't touch). Where
//! the target stands exactly before a change (`strict`), its own row has them, also if the change
//! gives the row another key.
//!
//! While changes are replayed over a copy, each row of it is as it was at a moment of its own, maybe
//! later than the change. All these moments lie before one, V: the replay begins by taking a snapshot
//! of the source that is kept until its end. A change that V doesn't hold is later than any row of the
//! copy, so it is strict. For one that V holds, per key:
//! - The target has a row: left-out values are those of the row's own moment. Whoever changed them
//!   between the change and that moment had them logged, so the replay brings them in time.
//! - It has none, and the row kept its key: the row's moment was later, and it was gone by then. What
//!   took it away is still to come in the log; until then nothing of it is needed.
//! - It has none, and the row came from another key ([`Patch::came`]): the copy may have been made
//!   before it came, and what stands under the old key may be another row by now. The row of V is
//!   read. From here on this key is one whose moment is V; if V has none either, see above.
//!
//! The replay ends beyond everything that V holds, so every key is as the source's then. Reading the
//! row as it is at present would be wrong: it may have gone, or come, beyond the replay's end.

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use crate::change::{ChangeBatch, Op};
use crate::id::TableNo;
use crate::value::RowBatch;

/// The net effect of whole transactions (or of a piece of one) on one table. A target applies it in
/// this order: `truncate`, `deletes`, `inserts`, `patches`. A row that was updated is in `deletes`
/// and in `inserts`: with every old row gone before the first new one comes, no unique key can be
/// in the way for a moment.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NetChanges {
    pub table: TableNo,
    pub truncate: bool,
    /// Keys of the rows that go, each once: the target's key columns in key order. For a table
    /// without a key whole rows, as many as must go.
    pub deletes: RowBatch,
    /// Rows that come, as [`crate::plan::TablePlan::rows`].
    pub inserts: RowBatch,
    /// Updates of rows of which the log doesn't hold every cell; none of their keys is in
    /// `deletes` or `inserts`.
    pub patches: Vec<Patch>,
    /// Every key of `deletes` must be there, and none of `inserts`; every patch must find its row.
    /// False while changes are replayed over rows that may be newer.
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

/// See [`NetChanges::patches`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Patch {
    /// The row's key before.
    pub key: Vec<Vec<u8>>,
    /// (copied column of the rows, new cell).
    pub cells: Vec<(u32, Option<Vec<u8>>)>,
    /// Of a set that isn't strict: the row had another key before. If it isn't there, it must be read.
    pub came: bool,
}

/// A row on its own.
pub type Row = Vec<Option<Box<[u8]>>>;

/// A change that can't follow what was taken in before it: the log contradicts itself.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{what} of the row with key {key}")]
pub struct Contradiction {
    pub what: &'static str,
    pub key: String,
}

/// What became of a key in the set.
#[derive(Debug)]
enum Now {
    Gone,
    Row(Row),
    /// It is there, with these new cells (by column); the others are as the target has them.
    Patched(BTreeMap<u32, Option<Box<[u8]>>>),
}

#[derive(Debug)]
struct Entry {
    key: Vec<Vec<u8>>,
    /// It was there before the set.
    was_there: bool,
    /// A row of this key went in the set: what the target has may be that one.
    went: bool,
    /// See [`Patch::came`].
    came: bool,
    now: Now,
}

/// Gathers the changes of one table.
#[derive(Debug)]
pub struct Net {
    table: TableNo,
    columns: usize,
    /// Places of the change key in a row; empty = the table has none.
    key: Vec<usize>,
    strict: bool,
    truncate: bool,
    places: BTreeMap<Box<[u8]>, usize>,
    entries: Vec<Entry>,
    /// Without a key: how many of a row come (or go).
    copies: BTreeMap<Row, i64>,
    bytes: usize,
    /// In a strict set a row whose key changes and of which not every cell is known stands alone.
    moved: Option<Patch>,
    /// See [`Net::in_order`].
    in_order: bool,
    /// The last entry that was patched.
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

    /// Patches stay in the order of the log, and nothing that came after one goes before it: where
    /// rows exchange values of a unique key, a patched one holds its old value until its turn.
    pub fn in_order(mut self) -> Net {
        self.in_order = true;
        self
    }

    pub fn is_strict(&self) -> bool {
        self.strict
    }

    /// Bytes it holds, about.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Whether the change can be taken in now; else what was gathered is to be handed on before.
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

    /// Takes in one change, for which there is room.
    ///
    /// # Errors
    /// The changes contradict each other, in a strict set.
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

    /// The key changes and not every cell is known; see the module.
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

    /// What it all comes to; it is empty after.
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

/// Puts the cells that the log left out where they are missing.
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

/// The changes of a batch, one by one: (op, old row, new row, columns of the new row that the log
/// doesn't hold).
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
