//! Counts rows with `COUNT(*)` over the same key ranges that a reader reads.

use common::schema::KeyRange;

use super::super::quote::table_name;
use super::super::rows::Rows;
use super::super::session::{Duty, Host, Session};
use super::condition;
use crate::connector::row_count::{self, Coverage, deadline_ms};
use crate::connector::{ReadRequest, Result, Role};

/// Counts the rows in the requested ranges, within the session's transaction if one is open.
pub async fn on_session(session: &mut Session, host: &Host, request: &ReadRequest) -> Result<u64> {
    let mut count = 0;
    for sql in statements(host, request) {
        let result = session.rows_within(&sql, deadline_ms(request)).await?;
        count += row_count::parse(&result.concat())?;
    }
    Ok(count)
}

/// Counts the rows in the requested ranges on a direct protocol connection.
pub async fn on_bulk(rows: &mut Rows, host: &Host, request: &ReadRequest) -> Result<u64> {
    let mut count = 0;
    for sql in statements(host, request) {
        count += row_count::parse(&rows.row_within(&sql, 1, deadline_ms(request)).await?)?;
    }
    Ok(count)
}

/// Counts the whole table and the requested ranges in one statement, to check that the ranges cover
/// every row.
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
    format!(
        "SELECT COUNT(*) FROM {}",
        table_name(&host.database, &request.table)
    )
}
