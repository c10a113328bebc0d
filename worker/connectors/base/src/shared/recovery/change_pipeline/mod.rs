//! Applies the net changes of many tables in few round trips. The number of requests depends on the
//! size of a batch, not on how its rows are spread over tables.
//!
//! Invariant: no request contains COMMIT, so every row count and warning is checked before it.

mod diagnosis;
pub(super) mod lookup;
mod request;
pub mod statement;

use common::base::error_code::{Code, ErrorClass};
use common::cdc::net_changes::{NetChanges, RowPatch, TableChanges};
use common::row::batch::RowBatch;

use self::statement::{
    BatchTable, Operation, PipelineSession, RowCells, RowOperation, STATEMENT_ROWS_MAX, Statement,
    TableLayout, TableWriter, split_rows,
};
use super::metadata_tables::metadata_missing_error;
use super::{RecoverySession, StatementError, StatementErrorKind};
use crate::api::change_stream_and_applier::{BatchError, BatchResult, MissingRows};
use crate::{Error, Result};

/// Maximum number of statements in a request. A server keeps their parse trees until it ends.
const REQUEST_STATEMENTS_MAX: usize = 4_096;
/// Number of inserts into one table from which a bulk load is worth its own round trips.
const LOAD_ROWS_MIN: usize = 10_000;
/// Inserts into one table are also loaded in bulk if they exceed this fraction of a request.
const LOAD_REQUEST_DIVISOR: usize = 8;

/// The state of the applier's target transaction.
#[derive(Default)]
pub(crate) struct Transaction {
    pub is_open: bool,
    /// Number of savepoints set so far. Only the latest one is kept.
    savepoints: u64,
}

impl Transaction {
    fn savepoint(&self) -> String {
        format!("sterna_{}", self.savepoints)
    }

    /// Returns the statements that start the next request.
    fn start_request(&mut self, sets_savepoint: bool) -> Vec<String> {
        let mut leading = Vec::new();
        if !std::mem::replace(&mut self.is_open, true) {
            leading.push("BEGIN".to_owned());
        }
        if sets_savepoint {
            if self.savepoints > 0 {
                leading.push(format!("RELEASE SAVEPOINT {}", self.savepoint()));
            }
            self.savepoints += 1;
            leading.push(format!("SAVEPOINT {}", self.savepoint()));
        }
        leading
    }
}

/// The changes of one table, split into rows.
struct TableRows<'a, W> {
    table: BatchTable<'a, W>,
    truncate: bool,
    deletes: Vec<RowCells<'a>>,
    /// The updates that keep their key; see [`TableWriter::render_update`].
    updates: Vec<RowCells<'a>>,
    key_updates: Vec<RowCells<'a>>,
    inserts: Vec<RowCells<'a>>,
    patches: &'a [RowPatch],
}

/// What happens when the target rejects a statement.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum OnRejection {
    /// The error names the table and row, and the transaction is lost.
    Diagnose,
    /// The whole batch is undone, and the transaction continues.
    Undo,
}

/// Applies `batch`, followed by the statements `trailing` on the metadata tables. Returns the rows
/// that patches did not find and the row count of each trailing statement, unless it was undone.
pub(super) async fn apply<W: TableWriter>(
    session: &mut W::Session,
    transaction: &mut Transaction,
    batch: Vec<(&W, &mut TableChanges)>,
    trailing: &[String],
    on_rejection: OnRejection,
) -> BatchResult<Option<(MissingRows, Vec<u64>)>> {
    let bytes_max = session.request_bytes_max();
    let (mut tables, mut loads) = (Vec::new(), Vec::new());
    for (writer, all) in batch {
        let (updates, key_updates) =
            split_updates(writer.layout(), &all.updated_keys, &all.updates);
        let changes = &mut all.net;
        let (no, strict) = (changes.table, changes.strict);
        let load = take_bulk_inserts(writer, changes, bytes_max);
        loads.push(load.map_err(|error| BatchError::in_table(no, error))?);
        let mut deletes = split_rows(&changes.deletes);
        if !writer.layout().has_key {
            deletes.sort_unstable();
        }
        tables.push(TableRows {
            table: BatchTable { no, writer, strict },
            truncate: changes.truncate,
            deletes,
            updates,
            key_updates,
            inserts: split_rows(&changes.inserts),
            patches: &changes.patches,
        });
    }
    let mut pipeline = Pipeline {
        session,
        transaction,
        queued: Vec::new(),
        queued_bytes: 0,
        bytes_max,
        missing: MissingRows::new(),
        on_rejection,
        has_savepoint: false,
        is_undone: false,
    };
    match pipeline.run(&tables, loads, trailing).await {
        Ok(counts) => Ok(Some((pipeline.missing, counts))),
        Err(_) if pipeline.is_undone => Ok(None),
        Err(failed) => Err(failed),
    }
}

/// Returns the updates that keep their key and those that change it, with the old key appended.
pub(super) fn split_updates<'a>(
    layout: &TableLayout,
    keys: &'a RowBatch,
    rows: &'a RowBatch,
) -> (Vec<RowCells<'a>>, Vec<RowCells<'a>>) {
    let (mut key_cells, mut cells) = (keys.cells(), rows.cells());
    let updates = (0..rows.rows()).map(|_| {
        let mut row = Vec::with_capacity(rows.columns() + keys.columns());
        row.extend(cells.by_ref().take(rows.columns()));
        row.extend(key_cells.by_ref().take(keys.columns()));
        row
    });
    updates.partition(|row: &RowCells<'a>| {
        let new_key = layout.match_positions.iter().map(|at| &row[*at]);
        new_key.eq(&row[rows.columns()..])
    })
}

pub(super) fn needs_bulk_load<W: TableWriter>(
    writer: &W,
    rows: &RowBatch,
    request_bytes_max: usize,
) -> Result<bool> {
    let is_large =
        rows.rows() >= LOAD_ROWS_MIN || rows.bytes() > request_bytes_max / LOAD_REQUEST_DIVISOR;
    Ok(!rows.is_empty() && (is_large || writer.requires_load(rows)?))
}

/// Checks the width of the rows, and returns the inserts if they go through the bulk load path.
fn take_bulk_inserts<W: TableWriter>(
    writer: &W,
    changes: &mut NetChanges,
    request_bytes_max: usize,
) -> Result<Option<RowBatch>> {
    let layout = writer.layout();
    for (rows, expected) in [
        (&changes.deletes, layout.match_positions.len()),
        (&changes.inserts, layout.columns),
    ] {
        if !rows.is_empty() && rows.columns() != expected {
            let (name, actual) = (&layout.name, rows.columns());
            let what = format!("table {name}: a change has {actual} values, expected {expected}");
            return Err(Error::permanent(Code::Internal, what));
        }
    }
    let rows = &mut changes.inserts;
    if !needs_bulk_load(writer, rows, request_bytes_max)? {
        return Ok(None);
    }
    Ok(Some(if layout.needs_unique_check {
        rows.clone()
    } else {
        std::mem::take(rows)
    }))
}

/// Queues statements and sends them whenever a request is full.
struct Pipeline<'a, W: TableWriter> {
    session: &'a mut W::Session,
    transaction: &'a mut Transaction,
    queued: Vec<Statement<'a, W>>,
    queued_bytes: usize,
    bytes_max: usize,
    missing: MissingRows,
    on_rejection: OnRejection,
    /// Whether the latest savepoint must stay, because it undoes the batch.
    has_savepoint: bool,
    is_undone: bool,
}

impl<'a, W: TableWriter> Pipeline<'a, W> {
    async fn run(
        &mut self,
        tables: &'a [TableRows<'a, W>],
        loads: Vec<Option<RowBatch>>,
        trailing: &[String],
    ) -> BatchResult<Vec<u64>> {
        for (at, load) in loads.into_iter().enumerate() {
            self.add_table(&tables[at], load).await?;
        }
        let trailing_bytes = trailing.iter().map(String::len).sum();
        self.reserve(trailing_bytes).await?;
        // The plans of many altered tables exceed one request.
        let (mut counts, mut first, mut bytes) = (Vec::new(), 0, 0);
        for (at, statement) in trailing.iter().enumerate() {
            if at > first && bytes + statement.len() > self.bytes_max {
                counts.extend(self.send(&trailing[first..at]).await?);
                (first, bytes) = (at, 0);
            }
            bytes += statement.len();
        }
        counts.extend(self.send(&trailing[first..]).await?);
        Ok(counts)
    }

    async fn add_table(
        &mut self,
        changes: &'a TableRows<'a, W>,
        load: Option<RowBatch>,
    ) -> BatchResult<()> {
        let (table, inserts) = (&changes.table, &changes.inserts);
        if changes.truncate {
            self.add(render(table, Operation::Truncate)?).await?;
        }
        self.add_rows(table, RowOperation::Delete, &changes.deletes)
            .await?;
        for (rows, changes_key) in [(&changes.updates, false), (&changes.key_updates, true)] {
            self.add_chunks(table, None, rows, table.writer.update_rows_max(changes_key))
                .await?;
        }
        if let Some(rows) = load {
            self.send(&[]).await?;
            let loaded = table.writer.load(self.session, rows).await;
            loaded.map_err(|error| diagnosis::insert_error(table, error))?;
        } else {
            self.add_rows(table, RowOperation::Insert, inserts).await?;
        }
        if table.writer.layout().needs_unique_check {
            self.add_rows(table, RowOperation::CheckUnique, &changes.key_updates)
                .await?;
            self.add_rows(table, RowOperation::CheckUnique, inserts)
                .await?;
        }
        for patch in changes.patches {
            self.add(render(table, Operation::Patch(patch))?).await?;
        }
        Ok(())
    }

    async fn add_rows(
        &mut self,
        table: &'a BatchTable<'a, W>,
        kind: RowOperation,
        rows: &'a [RowCells<'a>],
    ) -> BatchResult<()> {
        let rows_max = match kind {
            RowOperation::Delete => table.writer.delete_rows_max(table.strict),
            _ => STATEMENT_ROWS_MAX,
        };
        self.add_chunks(table, Some(kind), rows, rows_max).await
    }

    /// Queues as few statements for `rows` as the size limits allow. Without a `kind`, they are updates.
    async fn add_chunks(
        &mut self,
        table: &'a BatchTable<'a, W>,
        kind: Option<RowOperation>,
        mut rows: &'a [RowCells<'a>],
        rows_max: usize,
    ) -> BatchResult<()> {
        let mut count = rows_max;
        while !rows.is_empty() {
            let (chunk, rest) = rows.split_at(count.min(rows.len()));
            let statement = match kind {
                Some(kind) => render(table, Operation::Rows(kind, chunk))?,
                None => Statement::update(table, chunk)
                    .map_err(|error| BatchError::in_table(table.no, error))?,
            };
            let bytes = statement.sql.bytes();
            // Aim below the limit, so that a statement is rarely rendered twice.
            count = (self.bytes_max / 8 * 7 / bytes.div_ceil(chunk.len())).clamp(1, rows_max);
            if bytes <= self.bytes_max || chunk.len() == 1 {
                if let Some(rows) = statement.uncounted_rows() {
                    self.add(render(
                        table,
                        Operation::Rows(RowOperation::CheckUnique, rows),
                    )?)
                    .await?;
                }
                self.add(statement).await?;
                rows = rest;
            }
        }
        Ok(())
    }

    async fn add(&mut self, statement: Statement<'a, W>) -> BatchResult<()> {
        let bytes = statement.sql.bytes();
        self.reserve(bytes).await?;
        self.queued_bytes += bytes;
        self.queued.push(statement);
        Ok(())
    }

    /// Sends the queued statements if their request has no room for `bytes` more.
    async fn reserve(&mut self, bytes: usize) -> BatchResult<()> {
        let is_full = self.queued_bytes + bytes > self.bytes_max
            || self.queued.len() >= REQUEST_STATEMENTS_MAX;
        if is_full && !self.queued.is_empty() {
            self.send(&[]).await?;
        }
        Ok(())
    }

    /// Sends the queued statements and `trailing`, and returns the row counts of the latter.
    async fn send(&mut self, trailing: &[String]) -> BatchResult<Vec<u64>> {
        let statements = std::mem::take(&mut self.queued);
        self.queued_bytes = 0;
        let sets_savepoint = !self.has_savepoint
            && statements
                .iter()
                .any(|statement| statement.table.writer.can_roll_back());
        self.has_savepoint |= sets_savepoint && self.on_rejection == OnRejection::Undo;
        let leading = self.transaction.start_request(sets_savepoint);
        if leading.is_empty() && statements.is_empty() && trailing.is_empty() {
            return Ok(Vec::new());
        }
        let mut counts = match request::send(self.session, &leading, &statements, trailing).await {
            Ok(counts) => counts,
            Err(failed) => return Err(Box::pin(self.explain(&statements, failed)).await),
        };
        for (statement, rows) in statements.iter().zip(&counts) {
            if let (Operation::Patch(patch), 0) = (statement.operation, *rows) {
                let keys = self.missing.entry(statement.table.no).or_default();
                keys.push(patch.key.clone());
            }
        }
        Ok(counts.split_off(statements.len()))
    }

    /// Undoes the batch if requested. Otherwise attributes the failure of a request to one of its
    /// statements or to the metadata tables.
    async fn explain(
        &mut self,
        statements: &[Statement<'a, W>],
        failed: StatementError,
    ) -> BatchError {
        let error = failed.error;
        if let (Some(first), ErrorClass::Permanent) = (statements.first(), error.class) {
            if !first.table.writer.can_roll_back() {
                return BatchError::in_table(first.table.no, error);
            }
            if !self.session.is_alive() {
                // A statement that exceeds the server's packet size is alone in its request.
                let error = diagnosis::with_location(first, error);
                return BatchError::in_table(first.table.no, error);
            }
            let savepoint = self.transaction.savepoint();
            if self.has_savepoint {
                let rollback = format!("ROLLBACK TO SAVEPOINT {savepoint}");
                match diagnosis::run(self.session, &rollback).await {
                    Ok(()) => {
                        tracing::debug!(%error, "the target rejected a batch with updates");
                        self.is_undone = true;
                        return error.into();
                    }
                    Err(other) if other.class == ErrorClass::Transient => return other.into(),
                    // The server rejected the request's text, and never set the savepoint.
                    Err(_) => {}
                }
            }
            match diagnosis::locate(self.session, &savepoint, statements, &error).await {
                Ok(Some(located)) => return located,
                Ok(None) => {}
                Err(other) if other.class == ErrorClass::Transient && statements.len() > 1 => {
                    return other.into();
                }
                Err(_) => return error.into(),
            }
        }
        if failed.kind == Some(StatementErrorKind::NoSuchTable) {
            return metadata_missing_error().into();
        }
        error.into()
    }
}

fn render<'a, W: TableWriter>(
    table: &'a BatchTable<'a, W>,
    operation: Operation<'a>,
) -> BatchResult<Statement<'a, W>> {
    Statement::new(table, operation).map_err(|error| BatchError::in_table(table.no, error))
}
