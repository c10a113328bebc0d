//! Converts rows from an earlier layout of their table to a later one.

use super::{ChangeBatch, ChangeOp};
use crate::row::batch::RowBatch;
use crate::schema::difference::{Backfill, ColumnOrigin, ColumnOrigins, widens};
use crate::schema::{Column, Engine, TableSchema};

/// Where one cell of a projected row comes from.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum CellSource {
    /// The cell of the input row with this index.
    Input(usize),
    /// The same value in every row. `None` is NULL.
    Constant(Option<Vec<u8>>),
}

impl CellSource {
    /// Returns `None` if the value is unknown.
    pub fn from_backfill(backfill: &Backfill) -> Option<Self> {
        match backfill {
            Backfill::Null => Some(Self::Constant(None)),
            Backfill::Value(cell) => Some(Self::Constant(Some(cell.clone()))),
            Backfill::Unknown => None,
        }
    }
}

/// The source of each output column. Applying it panics if the rows lack an input column.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RowProjection {
    sources: Vec<CellSource>,
}

impl RowProjection {
    pub fn new(sources: Vec<CellSource>) -> Self {
        Self { sources }
    }

    /// Projects the copied columns of `before` onto those of `after`, for cells in text form. Returns
    /// `None` if the old rows do not determine the new ones.
    pub fn between(
        engine: Engine,
        before: &TableSchema,
        after: &TableSchema,
        origins: &ColumnOrigins,
    ) -> Option<Self> {
        let source = |new: &Column| match origins.get(&new.name)? {
            ColumnOrigin::Added(backfill) => CellSource::from_backfill(backfill),
            ColumnOrigin::Kept(name) => before
                .copied_columns()
                .position(|old| old.name == *name && widens(engine, old, new))
                .map(CellSource::Input),
        };
        Some(Self::new(
            after.copied_columns().map(source).collect::<Option<_>>()?,
        ))
    }

    /// Returns whether rows with this many columns stay as they are.
    pub fn is_identity(&self, columns: usize) -> bool {
        self.sources
            .iter()
            .cloned()
            .eq((0..columns).map(CellSource::Input))
    }

    pub fn project_rows(&self, rows: &RowBatch) -> RowBatch {
        self.project(rows, std::iter::repeat_n(false, rows.rows()))
    }

    /// If old rows contain only their key, both layouts must have the same key columns.
    pub fn project_changes(&self, batch: ChangeBatch) -> ChangeBatch {
        if self.is_identity(batch.rows.columns()) {
            return batch;
        }
        let old_is_key = batch.old_is_key;
        let key_only = batch.ops.iter().flat_map(|&op| {
            (0..op.rows()).map(move |row| old_is_key && row == 0 && op != ChangeOp::Insert)
        });
        ChangeBatch {
            rows: self.project(&batch.rows, key_only),
            unchanged: self.project_positions(&batch.unchanged),
            unknown: self.project_positions(&batch.unknown),
            ..batch
        }
    }

    /// `key_only` tells for each row whether its cells outside the key are NULL placeholders.
    fn project(&self, rows: &RowBatch, key_only: impl Iterator<Item = bool>) -> RowBatch {
        let mut projected = RowBatch::new(self.sources.len());
        let (mut cells, mut row) = (rows.cells(), Vec::new());
        for is_key_only in key_only {
            row.clear();
            row.extend(cells.by_ref().take(rows.columns()));
            for source in &self.sources {
                let cell: Option<&[u8]> = match source {
                    CellSource::Input(column) => row[*column],
                    CellSource::Constant(value) => value.as_deref().filter(|_| !is_key_only),
                };
                projected.push_cells(&[cell]);
            }
            if self.sources.is_empty() {
                projected.push_bare_row();
            }
        }
        projected
    }

    /// Maps (row, column) pairs to the output columns, in ascending order.
    fn project_positions(&self, positions: &[(u32, u32)]) -> Vec<(u32, u32)> {
        let mut projected = Vec::new();
        for &(row, input) in positions {
            let input = CellSource::Input(input as usize);
            let outputs = (0u32..)
                .zip(&self.sources)
                .filter(|(_, source)| **source == input);
            projected.extend(outputs.map(|(column, _)| (row, column)));
        }
        projected.sort_unstable();
        projected
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::id::TableNo;

    /// Builds a batch of an update, a truncation, an insert and a delete. A dot is NULL.
    fn batch(cells: &str, old_is_key: bool, unchanged: &[(u32, u32)]) -> ChangeBatch {
        let mut rows = RowBatch::new(4);
        for cell in cells.bytes().filter(|cell| *cell != b' ') {
            rows.push_cells(&[(cell != b'.').then_some([cell])]);
        }
        ChangeBatch {
            table: TableNo(0),
            ops: vec![
                ChangeOp::Update,
                ChangeOp::Truncate,
                ChangeOp::Insert,
                ChangeOp::Delete,
            ],
            rows,
            old_is_key,
            unchanged: unchanged.to_vec(),
            unknown: unchanged.to_vec(),
            unchecked: false,
        }
    }

    #[test]
    fn cells_and_placeholders_move_to_their_new_columns() {
        use CellSource::{Constant, Input};
        let projection = RowProjection::new(vec![
            Input(3),
            Input(0),
            Constant(Some(b"x".to_vec())),
            Input(1),
        ]);
        for (old_is_key, expected) in [
            (true, ".1.. .1x. c2xa .2.."),
            (false, ".1x. .1x. c2xa .2x."),
        ] {
            let input = batch("1... 1... 2abc 2...", old_is_key, &[(1, 1), (1, 2), (1, 3)]);
            assert_eq!(
                RowProjection::new(Vec::new())
                    .project_rows(&input.rows)
                    .rows(),
                4
            );
            assert_eq!(
                projection.project_changes(input),
                batch(expected, old_is_key, &[(1, 0), (1, 3)])
            );
        }
    }
}
