//! Finds the columns in which some value fails a test.

use std::collections::BTreeSet;

use super::batch::RowBatch;
use crate::schema::{Column, TableSchema};

/// A column, with a test that each of its values should pass.
pub type ColumnTest = (Column, fn(&[u8]) -> bool);

/// The search of one table.
pub struct ColumnSearch {
    /// The table to read, which has only the tested columns.
    pub table: TableSchema,
    tests: Vec<ColumnTest>,
    /// Positions in `table`.
    failed: BTreeSet<usize>,
}

impl ColumnSearch {
    /// The `tests` of one column must be adjacent.
    pub fn new(table: &TableSchema, tests: Vec<ColumnTest>) -> ColumnSearch {
        let mut columns = Vec::from_iter(tests.iter().map(|(column, _)| column.clone()));
        columns.dedup();
        ColumnSearch {
            table: TableSchema {
                columns,
                ..table.clone()
            },
            tests,
            failed: BTreeSet::new(),
        }
    }

    pub fn observe(&mut self, batch: &RowBatch) {
        let columns = &self.table.columns;
        for (position, column) in columns.iter().enumerate() {
            let cells = || batch.cells().skip(position).step_by(columns.len());
            let mut own = self.tests.iter().filter(|(tested, _)| tested == column);
            if own.any(|(_, passes)| !cells().flatten().all(passes)) {
                self.failed.insert(position);
            }
        }
    }

    pub fn failed_columns(&self) -> Vec<String> {
        let name = |position: &usize| self.table.columns[*position].name.clone();
        self.failed.iter().map(name).collect()
    }
}
