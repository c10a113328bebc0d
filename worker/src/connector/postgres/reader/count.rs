//! Counts the rows of key ranges on the server with `COUNT(*)`, as an independent check of the
//! reader.

use common::schema::{CellForm, KeyRange, Member};

use super::super::quote::qualified;
use super::super::rows::Rows;
use super::super::session::{Duty, Host, Session};
use super::condition;
use crate::connector::row_count::{self, Coverage, deadline_ms};
use crate::connector::{ReadRequest, Result, Role};

/// Counts the rows of the requested ranges, in the session's transaction if one is open. Implements
/// `Connector::count_rows`.
pub async fn on_session(session: &mut Session, host: &Host, request: &ReadRequest) -> Result<u64> {
    let mut count = 0;
    for sql in statements(host, request) {
        let result = session.rows_within(&sql, deadline_ms(request)).await?;
        count += row_count::parse(&result.concat())?;
    }
    Ok(count)
}

/// Counts the rows of the requested ranges on the bulk reader's connection.
pub async fn on_bulk(rows: &mut Rows, host: &Host, request: &ReadRequest) -> Result<u64> {
    let mut count = 0;
    for sql in statements(host, request) {
        count += row_count::parse(&rows.row_within(&sql, deadline_ms(request)).await?)?;
    }
    Ok(count)
}

/// Counts the whole table and the requested ranges in one statement, to verify that the ranges
/// cover all rows. Implements `Connector::count_coverage`.
pub async fn coverage(host: &Host, request: &ReadRequest) -> Result<Coverage> {
    let sql = row_count::coverage_sql(&select(host, request), &statements(host, request));
    let mut session = host.open(Role::Source, Duty::Read).await?;
    let result = session.rows_within(&sql, deadline_ms(request)).await?;
    Coverage::parse(&result.concat())
}

fn statements(host: &Host, request: &ReadRequest) -> Vec<String> {
    let select = select(host, request);
    let statement = |range: &KeyRange| match condition(&request.key, range) {
        None => select.clone(),
        Some(condition) => format!("{select} WHERE {condition}"),
    };
    row_count::ranges(request).iter().map(statement).collect()
}

fn select(host: &Host, request: &ReadRequest) -> String {
    let table = &request.table;
    // Between engines, the rows of all partitions are copied as rows of the root table.
    let with_partitions = request.form == CellForm::Canonical && table.member == Some(Member::Root);
    let only = if with_partitions { "" } else { "ONLY " };
    let name = qualified(host.schema_of(table.schema.as_deref()), &table.name);
    format!("SELECT pg_catalog.count(*) FROM {only}{name}")
}
