//! Rows of SQLite that lie in an archive, on their way to another engine or through a rule: what the file's
//! own survey and reader would make of them. Cells are native there, each with its storage class.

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

/// A row of a batch.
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

/// Reads a row as a file's reader selects it, with SQLite's own conversions behind its cells.
struct Converter {
    /// A database in memory.
    conn: Connection,
    select: String,
}

impl Converter {
    /// `list` is about the columns of `table`.
    fn new(table: &TableSchema, list: &[String]) -> rusqlite::Result<Converter> {
        let bound = |column: &Column| format!("? AS {}", derived_name(&column.name));
        let mut row: Vec<String> = table.copied_columns().map(bound).collect();
        // It would name the row in an error.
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

/// Hands every row to `visit`.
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

/// What makes canonical batches of native ones.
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

/// Gives a table the types that the job needs, by some of its rows, and for another engine a key that holds no NULL.
/// Returns what there is to say.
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
