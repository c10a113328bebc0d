//! Counts the rows of key ranges on the server with `COUNT(*)`, as an independent check of the
//! reader.

use common::schema::{CellForm, KeyRange, PartitionRole};
use connector_base::shared::read::row_count::{self, Coverage, deadline_ms};
use connector_base::{ReadRequest, Result, Role};

use super::range_condition;
use crate::connection::quote::qualified;
use crate::connection::session::{PgEndpoint, PgPurpose, PgSession};
use crate::read::bulk_read_client::PgBulkConnection;

/// Counts the rows of the requested ranges, in the session's transaction if one is open. Implements
/// `Connector::count_rows`.
pub async fn count_on_session(
    session: &mut PgSession,
    host: &PgEndpoint,
    request: &ReadRequest,
) -> Result<u64> {
    let mut count = 0;
    for sql in range_count_queries(host, request) {
        let result = session.rows_within(&sql, deadline_ms(request)).await?;
        count += row_count::parse(&result.concat())?;
    }
    Ok(count)
}

/// Counts the rows of the requested ranges on the bulk reader's connection.
pub async fn count_on_bulk(
    rows: &mut PgBulkConnection,
    host: &PgEndpoint,
    request: &ReadRequest,
) -> Result<u64> {
    let mut count = 0;
    for sql in range_count_queries(host, request) {
        count += row_count::parse(&rows.row_within(&sql, deadline_ms(request)).await?)?;
    }
    Ok(count)
}

/// Counts the whole table and the requested ranges in one statement, to verify that the ranges
/// cover all rows. Implements `Connector::count_coverage`.
pub async fn count_coverage(host: &PgEndpoint, request: &ReadRequest) -> Result<Coverage> {
    let sql = row_count::coverage_sql(
        &table_count_query(host, request),
        &range_count_queries(host, request),
    );
    let mut session = host.open(Role::Source, PgPurpose::Read).await?;
    let result = session.rows_within(&sql, deadline_ms(request)).await?;
    Coverage::parse(&result.concat())
}

fn range_count_queries(host: &PgEndpoint, request: &ReadRequest) -> Vec<String> {
    let select = table_count_query(host, request);
    let statement = |range: &KeyRange| match range_condition(&request.key, range) {
        None => select.clone(),
        Some(condition) => format!("{select} WHERE {condition}"),
    };
    row_count::ranges(request).iter().map(statement).collect()
}

fn table_count_query(host: &PgEndpoint, request: &ReadRequest) -> String {
    let table = &request.table;
    // Between engines, the rows of all partitions are copied as rows of the root table.
    let with_partitions =
        request.form == CellForm::Canonical && table.member == Some(PartitionRole::Root);
    let only = if with_partitions { "" } else { "ONLY " };
    let name = qualified(host.schema_of(table.schema.as_deref()), &table.name);
    format!("SELECT pg_catalog.count(*) FROM {only}{name}")
}
