//! Rows as INSERT statements, and no clause of the table's own that would drop or replace one.

use std::sync::Arc;

use common::code::Code;
use common::plan::TablePlan;
use common::schema::{CanonicalType, CellForm};
use common::value::RowBatch;
use rusqlite::Connection;

use super::cells::{read_any, read_canonical};
use super::row::{Stored, Value};
use super::session::{Place, Session, quote};
use super::types::Affinity;
use crate::connector::{Error, Result};

/// Parameters of one statement: few enough for SQLite's 32,766.
pub const PARAMETERS_MAX: usize = 4_096;

/// A column that is written.
struct Target {
    name: String,
    /// Of the rows as they travel.
    canonical: CanonicalType,
    affinity: Affinity,
}

/// How rows become INSERT statements.
#[derive(Clone)]
pub struct Insert {
    table: Arc<str>,
    /// All of a statement before its rows.
    head: Arc<str>,
    columns: Arc<[Target]>,
    form: CellForm,
    /// Rows of the largest statement; smaller ones are halves of it.
    rows_max: usize,
}

impl Insert {
    pub fn new(table: &TablePlan) -> Insert {
        let rows = table.rows().copied_columns();
        let columns: Vec<Target> = table
            .target
            .copied_columns()
            .zip(rows)
            .map(|(column, row)| Target {
                name: column.name.clone(),
                canonical: row.canonical.clone(),
                affinity: Affinity::of(&column.native_type),
            })
            .collect();
        let names: Vec<String> = columns.iter().map(|column| quote(&column.name)).collect();
        // OR FAIL overrides a conflict clause of the table's own that would drop rows. It leaves the
        // statement's earlier rows, for which ABORT would keep a journal; nobody commits after an error.
        let head = format!(
            "INSERT OR FAIL INTO {} ({}) VALUES ",
            quote(&table.target.name),
            names.join(", ")
        );
        let fitting = (PARAMETERS_MAX / columns.len().max(1)).max(1);
        Insert {
            table: table.target.name.as_str().into(),
            head: head.into(),
            form: table.form,
            rows_max: 1 << fitting.ilog2(),
            columns: columns.into(),
        }
    }

    /// The batch's rows as values, one after the other.
    pub fn values(&self, batch: &RowBatch) -> Result<Vec<Value>> {
        let cells = batch.cells().zip((0..self.columns.len()).cycle());
        cells
            .map(|(cell, place)| Ok(self.value(place, cell)?.to_value()))
            .collect()
    }

    /// The value of a cell of copied column `place`.
    pub fn value<'c>(&self, place: usize, cell: Option<&'c [u8]>) -> Result<Stored<'c>> {
        let column = &self.columns[place];
        let value = match (cell, self.form) {
            (None, _) => Ok(Stored::Null),
            (Some(cell), CellForm::Native) => read_any(cell),
            (Some(cell), CellForm::Canonical) => {
                read_canonical(&column.canonical, column.affinity, cell)
            }
        };
        value.map_err(|reason| {
            let what = format!("column {}.{}: {reason}", self.table, column.name);
            Error::permanent(Code::NotRepresentable, what)
        })
    }

    pub fn table(&self) -> &str {
        &self.table
    }

    /// The target's names of the copied columns.
    pub fn names(&self) -> impl Iterator<Item = &str> {
        self.columns.iter().map(|column| column.name.as_str())
    }

    pub fn is_native(&self) -> bool {
        self.form == CellForm::Native
    }

    /// Inserts the batch's rows. Returns how many SQLite says it took. After an error some may be there:
    /// the caller ends the transaction or goes back to a savepoint.
    pub async fn run(&self, session: &mut Session, batch: Arc<RowBatch>) -> Result<u64> {
        if batch.columns() != self.columns.len() {
            let what = format!(
                "table {}: the batch has {} columns, expected {}",
                self.table,
                batch.columns(),
                self.columns.len()
            );
            return Err(Error::permanent(Code::Internal, what));
        }
        let (insert, place) = (self.clone(), session.place());
        session
            .call(move |conn| insert.run_now(conn, &batch, &place))
            .await?
    }

    fn run_now(&self, conn: &Connection, batch: &RowBatch, place: &Place) -> Result<u64> {
        let failed = |error| place.error(&self.head, &error);
        let width = self.columns.len();
        let mut cells = batch.cells();
        let mut left = batch.rows();
        let mut inserted = 0;
        while left > 0 {
            let rows = self.rows_max.min(1 << left.ilog2());
            let mut statement = conn.prepare_cached(&self.of_rows(rows)).map_err(failed)?;
            // One statement for as many rows as it may: what SQLite does once for each is most of what
            // a narrow row costs.
            while left >= rows {
                for (at, cell) in cells.by_ref().take(rows * width).enumerate() {
                    let value = self.value(at % width, cell)?;
                    let bound = statement.raw_bind_parameter(at + 1, value);
                    bound.map_err(failed)?;
                }
                inserted += statement.raw_execute().map_err(failed)? as u64;
                left -= rows;
            }
        }
        Ok(inserted)
    }

    /// The statement of that many rows.
    fn of_rows(&self, rows: usize) -> String {
        let marks = format!("({})", vec!["?"; self.columns.len()].join(","));
        format!("{}{}", self.head, vec![marks; rows].join(","))
    }
}
