//! The statements that apply net changes, the results that they must have, and the traits through
//! which a connector builds and runs them.

use async_trait::async_trait;
use common::base::error_code::Code;
use common::base::id::TableNo;
use common::cdc::net_changes::RowPatch;
use common::plan::scope::RowPredicate;
use common::row::batch::RowBatch;

use crate::shared::recovery::{RecoverySession, StatementOutput, StatementResult};
use crate::{Error, Result};

/// Size limit of one request. A single statement for one large row may exceed it.
pub const REQUEST_BYTES_MAX: usize = 4 << 20;
/// Maximum number of rows in one statement.
pub const STATEMENT_ROWS_MAX: usize = 5_000;

/// The cells of a row or key. `None` is NULL.
pub type RowCells<'a> = Vec<Option<&'a [u8]>>;

/// Returns the cells of each row of `batch`.
pub fn split_rows(batch: &RowBatch) -> Vec<RowCells<'_>> {
    let mut cells = batch.cells();
    (0..batch.rows())
        .map(|_| cells.by_ref().take(batch.columns()).collect())
        .collect()
}

/// Returns the key of the row that `patch` updates.
pub fn patch_key(patch: &RowPatch) -> RowCells<'_> {
    patch.key.iter().map(|cell| Some(&cell[..])).collect()
}

/// An operation on a list of rows. It must affect one target row for each of them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RowOperation {
    /// Deletes by key. Without a key, the list has whole rows, and duplicates are adjacent.
    Delete,
    Insert,
    /// Selects the target rows that have the keys of the listed rows.
    CheckUnique,
}

/// The effect of one statement on a table.
#[derive(Clone, Copy)]
pub enum Operation<'a> {
    Truncate,
    Rows(RowOperation, &'a [RowCells<'a>]),
    Patch(&'a RowPatch),
}

/// The SQL text of an operation.
#[derive(Default)]
pub struct OperationSql {
    /// A statement that sets session variables for the operation.
    pub before: Option<String>,
    pub statement: String,
    /// A statement that restores the session's settings.
    pub after: Option<String>,
    /// The number of warnings that an insert or patch must raise.
    pub warnings: u64,
}

impl From<String> for OperationSql {
    fn from(statement: String) -> OperationSql {
        OperationSql {
            statement,
            ..OperationSql::default()
        }
    }
}

impl OperationSql {
    pub(super) fn parts(&self) -> impl Iterator<Item = &String> {
        let before = self.before.iter();
        before.chain([&self.statement]).chain(&self.after)
    }

    pub(super) fn bytes(&self) -> usize {
        self.parts().map(|part| part.len() + 2).sum()
    }
}

/// The server's response to one statement.
#[derive(Clone, Copy, Debug)]
pub struct StatementCounts {
    /// Rows matched or inserted.
    pub rows: u64,
    pub warnings: u64,
}

/// A target session that runs several statements in one round trip.
#[async_trait]
pub trait PipelineSession: RecoverySession {
    /// Runs statements that are separated by semicolons, and stops at the first error.
    async fn run_request(
        &mut self,
        sql: &str,
        deadline_ms: u64,
    ) -> StatementResult<Vec<StatementCounts>>;

    /// Like [`RecoverySession::execute_together`], for queries that may scan a table.
    async fn run_lookups(
        &mut self,
        queries: &[String],
        deadline_ms: u64,
    ) -> StatementResult<Vec<StatementOutput>> {
        let _ = deadline_ms;
        self.execute_together(queries).await
    }

    fn request_bytes_max(&self) -> usize {
        REQUEST_BYTES_MAX
    }

    fn is_duplicate_key(error: &Error) -> bool;
}

/// The properties of a target table that determine which statements a batch needs.
pub struct TableLayout {
    /// The unquoted name, for messages.
    pub name: String,
    /// The number of copied columns.
    pub columns: usize,
    /// Positions of the columns that identify a row: the key, or all copied columns.
    pub match_positions: Vec<usize>,
    pub has_key: bool,
    /// True unless the key is the primary key. Other indexes are built after the replay.
    pub may_scan: bool,
    /// True if the server does not reject duplicate keys in the applier's session.
    pub needs_unique_check: bool,
}

impl TableLayout {
    /// Returns the cells that identify a whole row.
    pub fn key_of<'a>(&self, row: &[Option<&'a [u8]>]) -> RowCells<'a> {
        self.match_positions.iter().map(|at| row[*at]).collect()
    }
}

/// Builds the statements for one target table.
#[async_trait]
pub trait TableWriter: Send + Sync {
    type Session: PipelineSession;

    fn layout(&self) -> &TableLayout;

    /// Returns whether the table's changes can be undone. If not, no savepoint is set, which Aria
    /// would reject, and no statement is repeated to locate an error.
    fn can_roll_back(&self) -> bool {
        true
    }

    /// Returns the maximum number of rows in one DELETE.
    fn delete_rows_max(&self, strict: bool) -> usize {
        let _ = strict;
        STATEMENT_ROWS_MAX
    }

    fn render(&self, operation: Operation<'_>) -> Result<OperationSql>;

    /// Limits all statements to the rows that satisfy `scope`.
    fn restrict(&mut self, scope: &RowPredicate) {
        let _ = scope;
    }

    /// Returns the maximum number of rows in one update, or 0 if the rows must be reinserted.
    fn update_rows_max(&self, changes_key: bool) -> usize {
        let _ = changes_key;
        0
    }

    /// Builds an update. Each of `rows` has the new values, followed by the old key.
    fn render_update(&self, rows: &[RowCells<'_>]) -> Result<OperationSql> {
        let _ = rows;
        Err(Error::permanent(
            Code::NotBuilt,
            "this target cannot update rows",
        ))
    }

    /// Returns whether the row count of an update of so many rows is the number of matches.
    /// Otherwise, a [`RowOperation::CheckUnique`] precedes the update and must lock the rows.
    fn counts_updated_rows(&self, rows: usize) -> bool {
        let _ = rows;
        true
    }

    /// Builds a query that returns, for each target row that matches one of `keys`, the index of
    /// that key. A writer of wide rows locks the row, and adds its target-only values in hexadecimal.
    fn render_lookup(&self, keys: &[RowCells<'_>]) -> Result<String> {
        let _ = keys;
        Err(Error::permanent(
            Code::NotBuilt,
            "this target cannot look up rows",
        ))
    }

    /// Returns whether `rows` need [`TableWriter::load`] even if they are few. Fails if the server
    /// would silently change one of their values.
    fn requires_load(&self, rows: &RowBatch) -> Result<bool>;

    /// Inserts rows through the bulk load path, whose errors name the rejected column and value.
    async fn load(&self, session: &mut Self::Session, rows: RowBatch) -> Result<()>;

    /// Formats the cells that identify a row for an error message.
    fn describe_row(&self, key: &[Option<&[u8]>]) -> String;
}

/// A table of the current batch.
pub(super) struct BatchTable<'a, W> {
    pub no: TableNo,
    pub writer: &'a W,
    /// See `NetChanges::strict`.
    pub strict: bool,
}

/// An operation on a table, with its SQL text.
pub(super) struct Statement<'a, W> {
    pub table: &'a BatchTable<'a, W>,
    pub operation: Operation<'a>,
    pub sql: OperationSql,
    /// Whether the statement updates the rows of its `operation` instead of inserting them.
    pub is_update: bool,
}

impl<'a, W: TableWriter> Statement<'a, W> {
    pub(super) fn new(table: &'a BatchTable<'a, W>, operation: Operation<'a>) -> Result<Self> {
        Ok(Statement {
            table,
            operation,
            sql: table.writer.render(operation)?,
            is_update: false,
        })
    }

    pub(super) fn update(table: &'a BatchTable<'a, W>, rows: &'a [RowCells<'a>]) -> Result<Self> {
        Ok(Statement {
            table,
            operation: Operation::Rows(RowOperation::Insert, rows),
            sql: table.writer.render_update(rows)?,
            is_update: true,
        })
    }

    /// Returns the rows of an update whose row count does not show that they existed.
    pub(crate) fn uncounted_rows(&self) -> Option<&'a [RowCells<'a>]> {
        match self.operation {
            Operation::Rows(_, rows) if self.is_update => {
                (!self.table.writer.counts_updated_rows(rows.len())).then_some(rows)
            }
            _ => None,
        }
    }

    /// Returns whether the statement's duration may depend on the size of its table.
    pub(super) fn may_scan(&self) -> bool {
        match self.operation {
            Operation::Truncate => true,
            Operation::Rows(RowOperation::Insert, _) if !self.is_update => false,
            _ => self.table.writer.layout().may_scan,
        }
    }

    /// Describes the statement's row, if it has exactly one.
    pub(super) fn describe_row(&self) -> Option<String> {
        let writer = self.table.writer;
        let key = match self.operation {
            Operation::Patch(patch) => patch_key(patch),
            Operation::Rows(RowOperation::Delete, [key]) => key.clone(),
            Operation::Rows(_, [row]) => writer.layout().key_of(row),
            _ => return None,
        };
        Some(writer.describe_row(&key))
    }

    /// Fails unless the statement affected the expected rows and stored every value unchanged.
    pub(super) fn check(&self, counts: StatementCounts) -> Result<()> {
        let strict = self.table.strict;
        let (expected, stores_values) = match self.operation {
            Operation::Truncate => return Ok(()),
            Operation::Rows(RowOperation::Delete, _) if !strict => return Ok(()),
            Operation::Patch(_) if !strict && counts.rows == 0 => return Ok(()),
            Operation::Patch(_) => (1, true),
            Operation::Rows(kind, rows) => (rows.len() as u64, kind == RowOperation::Insert),
        };
        let actual = counts.rows;
        if actual != expected && self.uncounted_rows().is_none() {
            if !self.is_update && matches!(self.operation, Operation::Rows(RowOperation::Insert, _))
            {
                let what = format!("the target inserted {actual} of {expected} rows");
                return Err(Error::permanent(Code::TargetRejected, what));
            }
            let what =
                format!("cannot apply a change: {actual} target rows match, expected {expected}");
            return Err(Error::permanent(Code::ReplayMismatch, what));
        }
        if stores_values && counts.warnings != self.sql.warnings {
            let what = "server warnings indicate that the target changed a value";
            return Err(Error::permanent(Code::ValueChanged, what));
        }
        Ok(())
    }
}
