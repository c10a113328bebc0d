//! Applies type inference and canonical conversion to SQLite rows stored in a backup, with the same
//! results as reading the database file. Used for restores to another engine or with transformation
//! rules. Backup cells are in native form, tagged with their storage class.

use common::base::error_code::Code;
use common::row::batch::{CellCursor, RowBatch};
use common::schema::{Column, Engine, TableSchema};
use common::spec::job::JobSpec;
use connector_base::api::native_value_conversion::BatchConverter;
use connector_base::{Error, ReadRequest, Result};
use rusqlite::{Connection, params_from_iter};

use super::row_decoder::{SqliteRowDecoder, subquery_alias};
use crate::catalog::adapt_source_tables::{demote_primary_key, restore_dynamic_types};
use crate::catalog::rowid::rowid_name;
use crate::catalog::type_inference::infer_types_from_rows;
use crate::catalog::value_conversion::read_tagged;
use crate::connection::value_types::{self, SqliteRowAccess, SqliteValueRef};

/// One row of native cells, borrowed from a batch.
struct NativeRow<'a>(Vec<Option<&'a [u8]>>);

impl SqliteRowAccess for NativeRow<'_> {
    fn value_at(&self, index: usize) -> std::result::Result<SqliteValueRef<'_>, String> {
        match self.0.get(index) {
            Some(Some(cell)) => read_tagged(cell),
            Some(None) => Ok(SqliteValueRef::Null),
            None => Err(format!("the row has no column with index {index}")),
        }
    }
}

/// Evaluates the reader's `SELECT` list on a backup row to obtain the results of SQLite's type
/// conversions.
struct CastEvaluator {
    /// An in-memory database that evaluates the expressions.
    conn: Connection,
    select: String,
}

impl CastEvaluator {
    /// Creates an evaluator for the given `SELECT` expressions, which refer to the columns of
    /// `table`.
    fn new(table: &TableSchema, list: &[String]) -> rusqlite::Result<CastEvaluator> {
        let bound = |column: &Column| format!("? AS {}", subquery_alias(&column.name));
        let mut row: Vec<String> = table.copied_columns().map(bound).collect();
        // Supply a placeholder rowid, which is used only to identify the row in errors.
        row.extend(rowid_name(table).map(|name| format!("'?' AS {}", subquery_alias(&name))));
        Ok(CastEvaluator {
            conn: Connection::open_in_memory()?,
            select: format!(
                "SELECT {} FROM (SELECT {}) AS o",
                list.join(", "),
                row.join(", ")
            ),
        })
    }

    fn evaluate(&self, row: &NativeRow<'_>) -> Result<value_types::SqliteRow> {
        let cells = (0..row.0.len()).map(|index| row.value_at(index));
        let cells: std::result::Result<Vec<_>, _> = cells.collect();
        let cells = params_from_iter(cells.map_err(conversion_error)?);
        let mut select = self
            .conn
            .prepare_cached(&self.select)
            .map_err(conversion_error)?;
        select
            .query_row(cells, value_types::SqliteRow::copy_from)
            .map_err(conversion_error)
    }
}

fn conversion_error(why: impl std::fmt::Display) -> Error {
    Error::permanent(
        Code::Internal,
        format!("cannot convert a SQLite row from the backup: {why}"),
    )
}

/// Calls `visit` for each row of `batch`.
fn for_each_row<E>(
    batch: &RowBatch,
    mut visit: impl FnMut(&NativeRow<'_>) -> std::result::Result<(), E>,
) -> std::result::Result<(), E> {
    let mut cursor = CellCursor::default();
    for _ in 0..batch.rows() {
        let cells = (0..batch.columns()).map(|_| batch.next_cell(&mut cursor).flatten());
        visit(&NativeRow(cells.collect()))?;
    }
    Ok(())
}

/// Returns a function that converts batches of native cells to canonical cells.
pub(crate) fn canonical_converter(request: &ReadRequest) -> Result<BatchConverter> {
    let (layout, list) = SqliteRowDecoder::for_subquery(request, false, 0)?;
    let converter = CastEvaluator::new(&request.table, &list).map_err(conversion_error)?;
    Ok(Box::new(move |batch| {
        let mut converted = RowBatch::new(layout.width());
        for_each_row(&batch, |row| {
            if layout.needs_conversion(row) {
                layout.append(&converter.evaluate(row)?, &mut converted)
            } else {
                layout.append(row, &mut converted)
            }
        })?;
        Ok(converted)
    }))
}

/// Infers column types from sample `rows` and returns notes for the user. For another target
/// engine, a primary key that contains NULL becomes a unique index.
pub(crate) fn infer_backup_types(
    table: &mut TableSchema,
    rows: &[RowBatch],
    spec: &JobSpec,
) -> Vec<String> {
    let mut notes = infer_types_from_rows(table, |take| {
        for batch in rows {
            let _ = for_each_row::<()>(batch, |row| {
                take(row);
                Ok(())
            });
        }
    });
    if spec.target.engine() == Some(Engine::Sqlite) {
        restore_dynamic_types(table, spec);
        return notes;
    }
    let key = |name: &String| table.columns.iter().position(|column| column.name == *name);
    let indexes: Vec<usize> = table.primary_key.iter().filter_map(key).collect();
    let mut holds_null = false;
    for batch in rows {
        let _ = for_each_row::<()>(batch, |row| {
            holds_null |= indexes
                .iter()
                .any(|index| matches!(row.0.get(*index), Some(None)));
            Ok(())
        });
    }
    if holds_null {
        notes.push(demote_primary_key(table));
    }
    notes
}
