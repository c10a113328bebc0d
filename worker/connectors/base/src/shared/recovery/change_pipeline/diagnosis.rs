//! Finds the table and row that made a request fail, by repeating halves of the request. A server
//! names neither reliably, and a row count does not show which row is missing.
//!
//! Invariant: the transaction is never committed afterwards, because the applier has failed.

use common::base::error_code::{Code, ErrorClass, Failure};
use common::row::batch::RowBatch;

use super::request;
use super::statement::{
    BatchTable, Operation, PipelineSession, RowOperation, Statement, TableWriter,
};
use crate::api::change_stream_and_applier::BatchError;
use crate::{Error, Result};

/// Returns `error` with the table and row that cause it, or `None` if none of `statements` does.
/// `savepoint` precedes the statements.
pub(super) async fn locate<W: TableWriter>(
    session: &mut W::Session,
    savepoint: &str,
    mut statements: &[Statement<'_, W>],
    error: &Error,
) -> Result<Option<BatchError>> {
    let rollback = format!("ROLLBACK TO SAVEPOINT {savepoint}");
    if run(session, &rollback).await.is_err() {
        // The server rejected the request's text, for example its encoding, and ran no part of it.
        run(session, "ROLLBACK").await?;
        run(session, "BEGIN").await?;
    }
    while statements.len() > 1 {
        let (first, second) = statements.split_at(statements.len() / 2);
        let fails = reproduce(session, first, error).await?.is_some();
        statements = if fails { first } else { second };
    }
    let Some(whole) = reproduce(session, statements, error).await? else {
        return Ok(None);
    };
    let statement = &statements[0];
    let located = locate_row(session, statement, error).await?;
    let error = located.unwrap_or_else(|| with_location(statement, whole));
    Ok(Some(match statement.operation {
        Operation::Rows(RowOperation::Insert, _) => insert_error(statement.table, error),
        _ => BatchError::in_table(statement.table.no, error),
    }))
}

async fn locate_row<W: TableWriter>(
    session: &mut W::Session,
    statement: &Statement<'_, W>,
    error: &Error,
) -> Result<Option<Error>> {
    let (table, Operation::Rows(kind, mut rows)) = (statement.table, statement.operation) else {
        return Ok(None);
    };
    let part = |rows| match statement.is_update {
        true => Statement::update(table, rows),
        false => Statement::new(table, Operation::Rows(kind, rows)),
    };
    while rows.len() > 1 {
        let (first, second) = rows.split_at(rows.len() / 2);
        let half = [part(first)?];
        let fails = reproduce(session, &half, error).await?.is_some();
        rows = if fails { first } else { second };
    }
    let single = [part(rows)?];
    let Some(error) = reproduce(session, &single, error).await? else {
        return Ok(None);
    };
    if kind == RowOperation::Insert {
        let mut batch = RowBatch::new(table.writer.layout().columns);
        batch.push_cells(&rows[0][..table.writer.layout().columns]);
        // The loader names the table, and the value that the server has rejected.
        if let Err(detailed) = table.writer.load(session, batch).await {
            return Ok(Some(with_row(&single[0], detailed)));
        }
    }
    Ok(Some(with_location(&single[0], error)))
}

/// Runs `statements` and returns their error if it is of the same kind as `original`. Their
/// changes remain only if they succeed.
async fn reproduce<W: TableWriter>(
    session: &mut W::Session,
    statements: &[Statement<'_, W>],
    original: &Error,
) -> Result<Option<Error>> {
    run(session, "SAVEPOINT sterna_probe").await?;
    let Err(failed) = request::send(session, &[], statements, &[]).await else {
        return Ok(None);
    };
    let error = failed.error;
    if error.class != ErrorClass::Permanent {
        return Err(error);
    }
    run(session, "ROLLBACK TO SAVEPOINT sterna_probe").await?;
    let is_same = match original.failure.server_error() {
        Some(server) => error.has_server_code(&server.code),
        None => error.failure.code == original.failure.code,
    };
    Ok(is_same.then_some(error))
}

/// Runs a transaction control statement. A rollback can take as long as the work that it undoes.
pub(super) async fn run<S: PipelineSession>(session: &mut S, sql: &str) -> Result<()> {
    let deadline_ms = common::base::limits::DDL_DEADLINE_MS;
    session.run_request(sql, deadline_ms).await?;
    Ok(())
}

/// Adds the statement's table and row to the message.
pub(super) fn with_location<W: TableWriter>(
    statement: &Statement<'_, W>,
    mut error: Error,
) -> Error {
    let table = format!("table {}: ", statement.table.writer.layout().name);
    error.failure.what.insert_str(0, &table);
    with_row(statement, error)
}

fn with_row<W: TableWriter>(statement: &Statement<'_, W>, mut error: Error) -> Error {
    if let Some(row) = statement.describe_row() {
        error.failure.what.push_str(&format!(" (row {row})"));
    }
    error
}

/// Attributes a failed insert to its table. In strict mode, a duplicate key means that the target
/// differs from the source.
pub(super) fn insert_error<W: TableWriter>(
    table: &BatchTable<'_, W>,
    mut error: Error,
) -> BatchError {
    if table.strict && W::Session::is_duplicate_key(&error) {
        let what = std::mem::take(&mut error.failure.what);
        error.failure = Failure::new(Code::ReplayMismatch, what).with_cause_of(&error.failure);
    }
    BatchError::in_table(table.no, error)
}
