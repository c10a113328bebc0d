//! Writes row batches with multi-row `INSERT` statements, overriding any `ON CONFLICT` clause of
//! the table that would skip or replace rows.

use std::sync::Arc;

use common::base::error_code::Code;
use common::plan::TablePlan;
use common::row::batch::RowBatch;
use common::schema::{CanonicalType, CellForm, StoredForm};
use connector_base::{Error, Result};
use rusqlite::Connection;

use super::time_notation::TimeNotation;
use crate::catalog::type_mapping::Affinity;
use crate::catalog::value_conversion::{excerpt_value, read_canonical, read_tagged};
use crate::connection::session::{SqliteErrorContext, SqliteSession, quote};
use crate::connection::value_types::{SqliteValue, SqliteValueRef};

/// Maximum number of parameters per statement, well below SQLite's limit of 32,766.
pub(crate) const PARAMETERS_MAX: usize = 4_096;

/// The name and type information of a target column.
struct InsertColumn {
    name: String,
    /// Canonical type of the incoming cells.
    canonical: CanonicalType,
    affinity: Affinity,
    /// Whether every value must be stored as a number. Jobs of Sterna 0.2 store long ones as BLOBs.
    is_number: bool,
    notation: Option<TimeNotation>,
    form: CellForm,
}

/// Converts cells to SQLite values and inserts them into one table.
#[derive(Clone)]
pub(crate) struct BatchInserter {
    table: Arc<str>,
    /// The statement text up to and including `VALUES`.
    sql_prefix: Arc<str>,
    columns: Arc<[InsertColumn]>,
    form: CellForm,
    /// The indexes of the columns that identify a row in messages.
    key: Arc<[usize]>,
    /// Number of rows in the largest statement. All statement sizes are powers of two.
    rows_max: usize,
}

impl BatchInserter {
    pub(crate) fn new(table: &TablePlan) -> BatchInserter {
        BatchInserter::with_target_only(table, &[])
    }

    /// Returns an inserter of rows that end with values of `target_only` in native form.
    pub(crate) fn with_target_only(table: &TablePlan, target_only: &[String]) -> BatchInserter {
        let rows = table.rows().copied_columns();
        let columns: Vec<InsertColumn> = table
            .target
            .copied_columns()
            .zip(rows)
            .map(|(column, row)| InsertColumn {
                name: column.name.clone(),
                canonical: row.canonical.clone(),
                affinity: Affinity::from_declared(&column.native_type),
                is_number: column.stored_as == Some(StoredForm::Number),
                notation: TimeNotation::from_column(column)
                    .filter(|_| table.form == CellForm::Canonical),
                form: table.form,
            })
            .chain(target_only.iter().map(|name| InsertColumn {
                name: name.clone(),
                canonical: CanonicalType::Any,
                affinity: Affinity::from_declared(""),
                is_number: false,
                notation: None,
                form: CellForm::Native,
            }))
            .collect();
        let names: Vec<String> = columns.iter().map(|column| quote(&column.name)).collect();
        // `OR FAIL` overrides a table-level conflict clause that would drop rows. Unlike
        // `OR ABORT`, it needs no statement journal. It keeps the statement's earlier rows, but
        // callers never commit after an error.
        let head = format!(
            "INSERT OR FAIL INTO {} ({}) VALUES ",
            quote(&table.target.name),
            names.join(", ")
        );
        let fitting = (PARAMETERS_MAX / columns.len().max(1)).max(1);
        let index = |name: &String| {
            table
                .rows()
                .copied_columns()
                .position(|column| column.name == *name)
        };
        BatchInserter {
            key: table.change_key().iter().filter_map(index).collect(),
            table: table.target.name.as_str().into(),
            sql_prefix: head.into(),
            form: table.form,
            rows_max: 1 << fitting.ilog2(),
            columns: columns.into(),
        }
    }

    /// Converts all cells of `batch` to SQLite values, row by row.
    pub(crate) fn decode_batch(&self, batch: &RowBatch) -> Result<Vec<SqliteValue>> {
        let cells = batch.cells().zip((0..self.columns.len()).cycle());
        cells
            .map(|(cell, index)| self.decode_value(index, cell))
            .collect()
    }

    /// Converts a cell of the copied column at the given index to a SQLite value.
    pub(crate) fn decode_value(&self, index: usize, cell: Option<&[u8]>) -> Result<SqliteValue> {
        let mut value = self.decode_cell(index, cell)?.to_value();
        if let (Some(notation), SqliteValue::Text(time)) =
            (self.columns[index].notation, &mut value)
        {
            notation.pad(time);
        }
        Ok(value)
    }

    fn decode_cell<'c>(&self, index: usize, cell: Option<&'c [u8]>) -> Result<SqliteValueRef<'c>> {
        let column = &self.columns[index];
        let value = match (cell, column.form) {
            (None, _) => Ok(SqliteValueRef::Null),
            (Some(cell), CellForm::Native) => read_tagged(cell),
            (Some(cell), CellForm::Canonical) => {
                match read_canonical(&column.canonical, column.affinity, cell) {
                    Ok(SqliteValueRef::Blob(digits)) if column.is_number => Err(format!(
                        "{} has more digits than a SQLite number can store",
                        String::from_utf8_lossy(digits)
                    )),
                    value => value,
                }
            }
        };
        value.map_err(|reason| {
            let what = format!("column {}.{}: {reason}", self.table, column.name);
            Error::permanent(Code::NotRepresentable, what)
        })
    }

    pub(crate) fn table(&self) -> &str {
        &self.table
    }

    /// Returns the target names of the copied columns.
    pub(crate) fn column_names(&self) -> impl Iterator<Item = &str> {
        self.columns.iter().map(|column| column.name.as_str())
    }

    pub(crate) fn is_native(&self) -> bool {
        self.form == CellForm::Native
    }

    /// Inserts `batch` and returns the row count that SQLite reports. After an error some rows may
    /// remain, so the caller must roll back the transaction or a savepoint.
    pub(crate) async fn run(
        &self,
        session: &mut SqliteSession,
        batch: Arc<RowBatch>,
    ) -> Result<u64> {
        if batch.columns() != self.columns.len() {
            let what = format!(
                "table {}: the batch has {} columns, expected {}",
                self.table,
                batch.columns(),
                self.columns.len()
            );
            return Err(Error::permanent(Code::Internal, what));
        }
        let (insert, context) = (self.clone(), session.error_context());
        session
            .call(move |conn| insert.run_blocking(conn, &batch, &context))
            .await?
    }

    fn run_blocking(
        &self,
        conn: &Connection,
        batch: &RowBatch,
        context: &SqliteErrorContext,
    ) -> Result<u64> {
        let failed = |error: rusqlite::Error| context.error(&self.sql_prefix, &error);
        let width = self.columns.len();
        let mut cells = batch.cells();
        let mut left = batch.rows();
        let mut inserted = 0;
        while left > 0 {
            let rows = self.rows_max.min(1 << left.ilog2());
            let mut statement = conn
                .prepare_cached(&self.sql_for_rows(rows))
                .map_err(failed)?;
            // Use the largest statement possible, because per-statement overhead dominates for
            // narrow rows.
            while left >= rows {
                for (at, cell) in cells.by_ref().take(rows * width).enumerate() {
                    let index = at % width;
                    let bound = if self.columns[index].notation.is_some() {
                        statement.raw_bind_parameter(at + 1, self.decode_value(index, cell)?)
                    } else {
                        statement.raw_bind_parameter(at + 1, self.decode_cell(index, cell)?)
                    };
                    bound.map_err(failed)?;
                }
                inserted += statement.raw_execute().map_err(|error| {
                    if error.sqlite_error_code() != Some(rusqlite::ErrorCode::ConstraintViolation) {
                        return failed(error);
                    }
                    // `OR FAIL` counts the rows before the rejected one.
                    let row = batch.rows() - left + conn.changes() as usize;
                    self.with_key(failed(error), batch, row)
                })? as u64;
                left -= rows;
            }
        }
        Ok(inserted)
    }

    /// Adds the key of a rejected row to an error, because SQLite names only the constraint.
    fn with_key(&self, mut error: Error, batch: &RowBatch, row: usize) -> Error {
        let describe = |index: &usize| {
            let cell = batch.cells().nth(row * self.columns.len() + index)?;
            let value = self.decode_cell(*index, cell).ok()?.to_value();
            Some(format!(
                "{} = {}",
                self.columns[*index].name,
                excerpt_value(&value)
            ))
        };
        let key = Vec::from_iter(self.key.iter().filter_map(describe));
        if !key.is_empty() {
            error.failure.what += &format!(" (row with {})", key.join(", "));
        }
        error
    }

    /// Builds the `INSERT` statement for the given number of rows.
    fn sql_for_rows(&self, rows: usize) -> String {
        let placeholders = format!("({})", vec!["?"; self.columns.len()].join(","));
        format!("{}{}", self.sql_prefix, vec![placeholders; rows].join(","))
    }
}
