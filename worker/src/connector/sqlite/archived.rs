//! Applies type inference and canonical conversion to SQLite rows stored in a backup, with the same
//! results as reading the database file. Used for restores to another engine or with transformation
//! rules. Backup cells are in native form, tagged with their storage class.

use common::code::Code;
use common::job::JobSpec;
use common::schema::{Column, Engine, TableSchema};
use common::value::{CellCursor, RowBatch};
use rusqlite::{Connection, params_from_iter};

use super::cells::read_any;
use super::forms::{leave_dynamic, without_key};
use super::layout::{Layout, derived_name};
use super::row::{self, Columns, Stored};
use super::rowid::rowid_name;
use super::survey::judge;
use crate::connector::spelling::Reshape;
use crate::connector::{Error, ReadRequest, Result};

/// One row of native cells, borrowed from a batch.
struct Row<'a>(Vec<Option<&'a [u8]>>);

impl Columns for Row<'_> {
    fn stored(&self, place: usize) -> std::result::Result<Stored<'_>, String> {
        match self.0.get(place) {
            Some(Some(cell)) => read_any(cell),
            Some(None) => Ok(Stored::Null),
            None => Err(format!("the row has no column with index {place}")),
        }
    }
}

/// Evaluates the reader's `SELECT` list on a backup row to obtain the results of SQLite's type
/// conversions.
struct Converter {
    /// An in-memory database that evaluates the expressions.
    conn: Connection,
    select: String,
}

impl Converter {
    /// Creates an evaluator for the given `SELECT` expressions, which refer to the columns of
    /// `table`.
    fn new(table: &TableSchema, list: &[String]) -> rusqlite::Result<Converter> {
        let bound = |column: &Column| format!("? AS {}", derived_name(&column.name));
        let mut row: Vec<String> = table.copied_columns().map(bound).collect();
        // Supply a placeholder rowid, which is used only to identify the row in errors.
        row.extend(rowid_name(table).map(|name| format!("'?' AS {}", derived_name(&name))));
        Ok(Converter {
            conn: Connection::open_in_memory()?,
            select: format!(
                "SELECT {} FROM (SELECT {}) AS o",
                list.join(", "),
                row.join(", ")
            ),
        })
    }

    fn selected(&self, row: &Row<'_>) -> Result<row::Row> {
        let cells = (0..row.0.len()).map(|place| row.stored(place));
        let cells: std::result::Result<Vec<_>, _> = cells.collect();
        let cells = params_from_iter(cells.map_err(unconverted)?);
        let mut select = self
            .conn
            .prepare_cached(&self.select)
            .map_err(unconverted)?;
        select.query_row(cells, row::Row::keep).map_err(unconverted)
    }
}

fn unconverted(why: impl std::fmt::Display) -> Error {
    Error::permanent(
        Code::Internal,
        format!("cannot convert a SQLite row from the backup: {why}"),
    )
}

/// Calls `visit` for each row of `batch`.
fn each<E>(
    batch: &RowBatch,
    mut visit: impl FnMut(&Row<'_>) -> std::result::Result<(), E>,
) -> std::result::Result<(), E> {
    let mut cursor = CellCursor::default();
    for _ in 0..batch.rows() {
        let cells = (0..batch.columns()).map(|_| batch.next_cell(&mut cursor).flatten());
        visit(&Row(cells.collect()))?;
    }
    Ok(())
}

/// Returns a function that converts batches of native cells to canonical cells.
pub fn canonical(request: &ReadRequest) -> Result<Reshape> {
    let (layout, list) = Layout::derived(request, false, 0)?;
    let converter = Converter::new(&request.table, &list).map_err(unconverted)?;
    Ok(Box::new(move |batch| {
        let mut made = RowBatch::new(layout.width());
        each(&batch, |row| {
            if layout.needs_conversion(row) {
                layout.append(&converter.selected(row)?, &mut made)
            } else {
                layout.append(row, &mut made)
            }
        })?;
        Ok(made)
    }))
}

/// Infers column types from sample `rows` and returns notes for the user. For another target
/// engine, a primary key that contains NULL becomes a unique index.
pub fn survey(table: &mut TableSchema, rows: &[RowBatch], spec: &JobSpec) -> Vec<String> {
    let mut notes = judge(table, |take| {
        for batch in rows {
            let _ = each::<()>(batch, |row| {
                take(row);
                Ok(())
            });
        }
    });
    if spec.target.engine() == Some(Engine::Sqlite) {
        leave_dynamic(table, spec);
        return notes;
    }
    let key = |name: &String| table.columns.iter().position(|column| column.name == *name);
    let places: Vec<usize> = table.primary_key.iter().filter_map(key).collect();
    let mut holds_null = false;
    for batch in rows {
        let _ = each::<()>(batch, |row| {
            holds_null |= places
                .iter()
                .any(|place| matches!(row.0.get(*place), Some(None)));
            Ok(())
        });
    }
    if holds_null {
        notes.push(without_key(table));
    }
    notes
}
