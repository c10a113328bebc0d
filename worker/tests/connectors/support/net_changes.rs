//! Builds net change sets for applier tests, with an in-memory model of the expected table.

use std::collections::BTreeMap;

use common::base::id::TableNo;
use common::cdc::net_changes::{NetChanges, RowPatch};
use common::row::batch::RowBatch;

pub type Cell = Option<Vec<u8>>;
pub type Row = Vec<Cell>;

/// Returns an empty change set for a table with `columns` copied columns and `key` key columns.
pub fn no_changes(table: u32, columns: usize, key: usize) -> NetChanges {
    NetChanges {
        table: TableNo(table),
        truncate: false,
        deletes: RowBatch::new(key),
        inserts: RowBatch::new(columns),
        patches: Vec::new(),
        strict: true,
    }
}

pub fn push_row(batch: &mut RowBatch, row: &[Cell]) {
    for cell in row {
        match cell {
            Some(cell) => batch.push(cell),
            None => batch.push_null(),
        }
    }
}

/// Returns the rows of a batch as owned values.
pub fn batch_rows(batch: &RowBatch) -> Vec<Row> {
    let cells: Vec<Cell> = batch.cells().map(|cell| cell.map(<[u8]>::to_vec)).collect();
    cells
        .chunks(batch.columns().max(1))
        .map(<[Cell]>::to_vec)
        .collect()
}

pub fn text(value: impl ToString) -> Cell {
    Some(value.to_string().into_bytes())
}

/// A small deterministic xorshift random number generator.
pub struct XorShiftRng(pub u64);

impl XorShiftRng {
    pub fn below(&mut self, sides: u64) -> u64 {
        self.0 ^= self.0 << 13;
        self.0 ^= self.0 >> 7;
        self.0 ^= self.0 << 17;
        self.0 % sides
    }
}

/// The expected contents of a table `(id, u, a, b)` with primary key `id` and unique column `u`.
#[derive(Default)]
pub struct ExpectedTable {
    pub rows: BTreeMap<u64, Row>,
}

impl ExpectedTable {
    /// Applies random deletes, inserts, unique value swaps and partial updates to the model, and
    /// returns them as a change set.
    pub fn random_changes(&mut self, dice: &mut XorShiftRng, size: u64) -> NetChanges {
        let mut net = no_changes(0, 4, 1);
        let mut touched = std::collections::BTreeSet::new();
        let ids: Vec<u64> = self.rows.keys().copied().collect();
        let mut fresh = Vec::new();
        for pair in ids.chunks(2) {
            let (left, right) = match (pair, dice.below(4)) {
                (&[left, right], 0) => (left, right),
                (&[id, ..], 1) => {
                    push_row(&mut net.deletes, &[text(id)]);
                    self.rows.remove(&id);
                    touched.insert(id);
                    continue;
                }
                (&[id, ..], 2) => {
                    let cell = (3, text(format!("patched \\ ' {}", dice.below(1_000))));
                    net.patches.push(RowPatch {
                        key: vec![id.to_string().into_bytes()],
                        cells: vec![cell.clone()],
                        came: false,
                    });
                    self.rows.entry(id).and_modify(|row| row[3] = cell.1);
                    touched.insert(id);
                    continue;
                }
                _ => continue,
            };
            // Update both rows so that they swap their unique values.
            let (a, b) = (self.rows[&left][1].clone(), self.rows[&right][1].clone());
            for (id, unique) in [(left, b), (right, a)] {
                push_row(&mut net.deletes, &[text(id)]);
                let row = vec![text(id), unique, text(dice.below(9)), None];
                self.rows.insert(id, row.clone());
                fresh.push(row);
                touched.insert(id);
            }
        }
        for _ in 0..size {
            let id = dice.below(1 << 40);
            if touched.contains(&id) || self.rows.contains_key(&id) {
                continue;
            }
            let row = vec![text(id), text(id), text(1), text("new\tline\n\\")];
            self.rows.insert(id, row.clone());
            fresh.push(row);
        }
        for row in &fresh {
            push_row(&mut net.inserts, row);
        }
        net
    }

    pub fn sorted(&self) -> Vec<Row> {
        let mut rows: Vec<Row> = self.rows.values().cloned().collect();
        rows.sort();
        rows
    }
}

pub trait ApplyNetChanges {
    /// Applies the changes of one table. Returns the keys of the partial updates that found no row.
    async fn apply(&mut self, changes: NetChanges) -> connector_base::Result<Vec<Vec<Vec<u8>>>>;
}

impl ApplyNetChanges for dyn connector_base::TargetApplier + '_ {
    async fn apply(&mut self, changes: NetChanges) -> connector_base::Result<Vec<Vec<Vec<u8>>>> {
        let missing = self.apply_changes(vec![changes.into()], None).await?;
        Ok(missing.into_values().flatten().collect())
    }
}
