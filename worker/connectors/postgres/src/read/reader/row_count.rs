//! Counts the rows of key ranges on the server with `COUNT(*)`, as an independent check of the
//! reader.

use connector_base::shared::read::null_count::{self, ServerCounts};
use connector_base::shared::read::row_count::{self, Coverage, deadline_ms};
use connector_base::{ReadRequest, Result, Role};

use super::{BEGIN_SNAPSHOT, range_conditions, relation};
use crate::connection::quote::ident;
use crate::connection::session::{PgEndpoint, PgPurpose, PgSession};
use crate::read::key_sampling::ctid_bounds;

/// Counts the rows of the requested ranges, in the session's transaction if one is open. Implements
/// `RowQueries::count_rows`.
pub(crate) async fn count_on_session(
    session: &mut PgSession,
    host: &PgEndpoint,
    request: &ReadRequest,
) -> Result<ServerCounts> {
    let mut count = ServerCounts::default();
    for sql in range_count_queries(host, request) {
        let result = session.rows_within(&sql, deadline_ms(request)).await?;
        count.add_row(&result.concat())?;
    }
    Ok(count)
}

/// Implements `RowQueries::count_table`.
pub(crate) async fn count_table(host: &PgEndpoint, request: &ReadRequest) -> Result<u64> {
    Ok(count_in_snapshot(host, request, &[]).await?.table_rows)
}

/// Implements `RowQueries::count_coverage`.
pub(crate) async fn count_coverage(host: &PgEndpoint, request: &ReadRequest) -> Result<Coverage> {
    count_in_snapshot(host, request, &range_count_queries(host, request)).await
}

/// Counts the table and runs `range_queries` in one snapshot and one round trip. The table is
/// counted in page ranges, which depend on no index and keep each statement short.
async fn count_in_snapshot(
    host: &PgEndpoint,
    request: &ReadRequest,
    range_queries: &[String],
) -> Result<Coverage> {
    let mut session = host.open(Role::Source, PgPurpose::Read).await?;
    let pages = ctid_bounds(
        &mut session,
        host,
        &request.table,
        request.ranges.len() as u32,
    )
    .await?;
    let by_pages = ReadRequest {
        ranges: (0..=pages.bounds.len())
            .map(|at| pages.bounds.range(at))
            .collect(),
        key: pages.key,
        ..request.clone()
    };
    let queries = [&range_count_queries(host, &by_pages), range_queries].concat();
    let sql = format!("{BEGIN_SNAPSHOT}; {}; COMMIT", queries.join("; "));
    let rows = session.rows_within(&sql, deadline_ms(request)).await?;
    let count = |at: usize| row_count::parse(rows.get(at).map(Vec::as_slice).unwrap_or_default());
    let page_ranges = by_pages.ranges.len();
    Ok(Coverage {
        table_rows: (0..page_ranges).map(count).sum::<Result<u64>>()?,
        range_rows: (page_ranges..queries.len())
            .map(count)
            .sum::<Result<u64>>()?,
    })
}

pub(super) fn range_count_queries(host: &PgEndpoint, request: &ReadRequest) -> Vec<String> {
    let select = table_count_query(host, request);
    let statement = |condition: Option<String>| match condition {
        None => select.clone(),
        Some(condition) => format!("{select} WHERE {condition}"),
    };
    range_conditions(host, request)
        .into_iter()
        .map(statement)
        .collect()
}

fn table_count_query(host: &PgEndpoint, request: &ReadRequest) -> String {
    let mut counts = null_count::aggregates(request, "pg_catalog.count", ident);
    if counts.contains(',') {
        counts = format!("ARRAY[{counts}]::text");
    }
    format!("SELECT {counts} FROM {}", relation(host, request))
}

/// Returns a query whose only row has the row count of each table.
fn table_counts_sql(host: &PgEndpoint, requests: &[ReadRequest]) -> String {
    let counts = Vec::from_iter(requests.iter().map(|request| {
        let rows = request
            .condition
            .as_deref()
            .map(|condition| format!(" WHERE {condition}"));
        table_count_query(host, request) + &rows.unwrap_or_default()
    }));
    match &counts[..] {
        [count] => count.clone(),
        _ => format!("SELECT ({})", counts.join("), (")),
    }
}

/// Implements `RowQueries::count_with_nulls`.
pub(crate) async fn count_tables(
    session: &mut PgSession,
    host: &PgEndpoint,
    requests: &[ReadRequest],
) -> Result<Vec<ServerCounts>> {
    let Some(deadline_ms) = requests.iter().map(deadline_ms).max() else {
        return Ok(Vec::new());
    };
    let sql = table_counts_sql(host, requests);
    let row = session.rows_within(&sql, deadline_ms).await?.concat();
    ServerCounts::parse_each(&row, requests.len())
}
