//! Converts rows from an earlier layout of their table to a later one.

use crate::row::batch::RowBatch;
use crate::schema::difference::{Backfill, ColumnOrigin, ColumnOrigins, widens};
use crate::schema::{Column, Engine, TableSchema};

/// Where one cell of a projected row comes from.
#[derive(Clone, Debug, PartialEq, Eq)]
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

    pub fn project_rows(&self, rows: &RowBatch) -> RowBatch {
        let mut projected = RowBatch::new(self.sources.len());
        let (mut cells, mut row) = (rows.cells(), Vec::new());
        for _ in 0..rows.rows() {
            row.clear();
            row.extend(cells.by_ref().take(rows.columns()));
            for source in &self.sources {
                let cell: Option<&[u8]> = match source {
                    CellSource::Input(column) => row[*column],
                    CellSource::Constant(value) => value.as_deref(),
                };
                projected.push_cells(&[cell]);
            }
            if self.sources.is_empty() {
                projected.push_bare_row();
            }
        }
        projected
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Builds rows of three cells. A dot is NULL.
    fn rows(cells: &str) -> RowBatch {
        let mut rows = RowBatch::new(3);
        for cell in cells.bytes().filter(|cell| *cell != b' ') {
            rows.push_cells(&[(cell != b'.').then_some([cell])]);
        }
        rows
    }

    #[test]
    fn cells_move_to_their_new_columns() {
        use CellSource::{Constant, Input};
        let projection =
            RowProjection::new(vec![Input(2), Constant(Some(b"x".to_vec())), Input(0)]);
        let input = rows("1a. 2bc");
        assert_eq!(projection.project_rows(&input), rows(".x1 cx2"));
        assert_eq!(
            RowProjection::new(Vec::new()).project_rows(&input).rows(),
            2
        );
    }
}
