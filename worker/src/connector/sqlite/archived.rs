//! Rows of SQLite that lie in an archive, on their way to another engine or through a rule: what the file's
//! own survey and reader would make of them. Cells are native there, each with its storage class.

use common::job::JobSpec;
use common::schema::{Engine, TableSchema};
use common::value::{CellCursor, RowBatch};

use super::cells::read_any;
use super::forms::{leave_dynamic, without_key};
use super::layout::Layout;
use super::row::{Columns, Stored};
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
            None => Err(
                "holds a value that only SQLite converts: copy the backup to a file first, \
                         and from there"
                    .to_owned(),
            ),
        }
    }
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
    let (layout, _) = Layout::new(request, false)?;
    Ok(Box::new(move |batch| {
        let mut made = RowBatch::new(layout.width());
        each::<Error>(&batch, |row| layout.append(row, &mut made))?;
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
