//! Looks up the target rows of many tables by key, in as few round trips as their size allows.

use common::base::error_code::{Code, ErrorClass};
use common::base::id::TableNo;
use common::base::limits;
use common::cdc::net_changes::OwnedRow;

use super::statement::{PipelineSession, RowCells, TableWriter};
use super::{Transaction, diagnosis};
use crate::Error;
use crate::api::change_stream_and_applier::{BatchError, BatchResult};
use crate::shared::recovery::row_updates::{FoundRows, LOOKUP_ROWS_MAX};

/// A table's number and writer, and the keys to look up.
pub(crate) type TableKeys<'a, W> = (TableNo, &'a W, &'a [RowCells<'a>]);

/// The query for the keys of `tables[table]` from `first_key` on.
struct Lookup {
    table: usize,
    first_key: usize,
    sql: String,
}

/// Implements `UpdateTarget::find_rows`.
pub(crate) async fn find_rows<W: TableWriter>(
    session: &mut W::Session,
    transaction: &mut Transaction,
    tables: &[TableKeys<'_, W>],
) -> BatchResult<Vec<FoundRows>> {
    let mut found = vec![FoundRows::new(); tables.len()];
    let deadline_ms = match tables.iter().any(|(_, writer, _)| writer.layout().may_scan) {
        true => limits::DDL_DEADLINE_MS,
        false => limits::TRANSFER_DEADLINE_MS,
    };
    for request in plan_requests(tables, session.request_bytes_max())? {
        let mut statements = transaction.start_request(false);
        let leading = statements.len();
        statements.extend(request.iter().map(|lookup| lookup.sql.clone()));
        let outputs = match session.run_lookups(&statements, deadline_ms).await {
            Ok(outputs) => outputs,
            Err(failed) => return Err(attribute(session, tables, request, failed.error).await),
        };
        for (lookup, output) in request.iter().zip(outputs.into_iter().skip(leading)) {
            let (no, writer, _) = tables[lookup.table];
            for row in output.rows {
                let Some((index, values)) = parse_row(&row) else {
                    let name = &writer.layout().name;
                    let what = format!(
                        "table {name}: a value of a target-only column is too large to be read"
                    );
                    return Err(BatchError::in_table(
                        no,
                        Error::permanent(Code::TargetRejected, what),
                    ));
                };
                found[lookup.table].push((lookup.first_key + index, values));
            }
        }
    }
    Ok(found)
}

fn plan_requests<W: TableWriter>(
    tables: &[TableKeys<'_, W>],
    bytes_max: usize,
) -> BatchResult<Vec<Vec<Lookup>>> {
    let (mut requests, mut bytes) = (Vec::<Vec<Lookup>>::new(), 0);
    for (table, (no, writer, keys)) in tables.iter().enumerate() {
        let (mut first_key, mut count) = (0, LOOKUP_ROWS_MAX);
        while first_key < keys.len() {
            count = count.min(keys.len() - first_key);
            let sql = writer.render_lookup(&keys[first_key..first_key + count]);
            let sql = sql.map_err(|error| BatchError::in_table(*no, error))?;
            if sql.len() > bytes_max && count > 1 {
                count /= 2;
                continue;
            }
            bytes += sql.len();
            let lookup = Lookup {
                table,
                first_key,
                sql,
            };
            match requests.last_mut() {
                Some(request) if bytes <= bytes_max => request.push(lookup),
                _ => {
                    bytes = lookup.sql.len();
                    requests.push(vec![lookup]);
                }
            }
            first_key += count;
        }
    }
    Ok(requests)
}

/// Ends the transaction, and finds the table of a failed request by repeating each query.
async fn attribute<W: TableWriter>(
    session: &mut W::Session,
    tables: &[TableKeys<'_, W>],
    request: Vec<Lookup>,
    mut error: Error,
) -> BatchError {
    if error.class == ErrorClass::Permanent && diagnosis::run(session, "ROLLBACK").await.is_ok() {
        for lookup in request {
            if session
                .run_lookups(&[lookup.sql], limits::TRANSFER_DEADLINE_MS)
                .await
                .is_err()
            {
                let (no, writer, _) = tables[lookup.table];
                error
                    .failure
                    .what
                    .insert_str(0, &format!("table {}: ", writer.layout().name));
                return BatchError::in_table(no, error);
            }
        }
    }
    error.into()
}

fn parse_row(row: &[Option<String>]) -> Option<(usize, OwnedRow)> {
    let (index, values) = row.split_first()?;
    let values = values.iter().map(|value| match value {
        Some(digits) => hex::decode(digits)
            .ok()
            .map(|cell| Some(cell.into_boxed_slice())),
        None => Some(None),
    });
    Some((
        index.as_ref()?.parse().ok()?,
        values.collect::<Option<_>>()?,
    ))
}
