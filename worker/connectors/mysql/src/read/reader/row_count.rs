//! Counts rows with `COUNT(*)` over the same key ranges that a reader reads.

use common::schema::KeyRange;
use connector_base::shared::read::null_count::{self, ServerCounts};
use connector_base::shared::read::row_count::{self, Coverage, deadline_ms};
use connector_base::{ReadRequest, Result, Role};

use super::BEGIN_COUNTED;
use super::request_condition;
use crate::connection::bulk_read_client::TextProtocolClient;
use crate::connection::quote::{quote_ident, table_name};
use crate::connection::session::{MysqlHost, SessionUse, SqlSession};

/// Counts the rows in the requested ranges, within the session's transaction if one is open.
pub(crate) async fn count_on_session(
    session: &mut dyn SqlSession,
    host: &MysqlHost,
    request: &ReadRequest,
) -> Result<ServerCounts> {
    let mut count = ServerCounts::default();
    for sql in count_queries(host, request) {
        let result = session
            .query_with_timeout(&sql, deadline_ms(request))
            .await?;
        count.add_row(&result.concat())?;
    }
    Ok(count)
}

/// Returns the server's row count if the request asks for it.
pub(crate) async fn count_if_requested(
    session: &mut dyn SqlSession,
    host: &MysqlHost,
    request: &ReadRequest,
) -> Result<Option<ServerCounts>> {
    if !request.counted {
        return Ok(None);
    }
    count_on_session(session, host, request).await.map(Some)
}

/// Begins a transaction, counts the requested ranges and starts `select`, in one round trip.
pub(crate) async fn count_and_start(
    rows: &mut TextProtocolClient,
    host: &MysqlHost,
    request: &ReadRequest,
    select: &str,
) -> Result<ServerCounts> {
    let queries = count_queries(host, request);
    rows.start(&format!(
        "{}; {}; {select}",
        BEGIN_COUNTED.join("; "),
        queries.join("; ")
    ))
    .await?;
    for _ in BEGIN_COUNTED {
        rows.read_response().await?;
    }
    let mut count = ServerCounts::default();
    for _ in &queries {
        count.add_row(&rows.read_rows().await?.concat())?;
        rows.read_response().await?;
    }
    Ok(count)
}

/// Counts the whole table and the requested ranges in one statement, to check that the ranges cover
/// every row.
pub(crate) async fn count_coverage(host: &MysqlHost, request: &ReadRequest) -> Result<Coverage> {
    let sql = row_count::coverage_sql(&count_sql(host, request), &count_queries(host, request));
    let mut session = host.open(Role::Source, SessionUse::Read).await?;
    let result = session
        .query_with_timeout(&sql, deadline_ms(request))
        .await?;
    Coverage::parse(&result.concat())
}

fn count_queries(host: &MysqlHost, request: &ReadRequest) -> Vec<String> {
    let select = count_sql(host, request);
    let statement = |range: &KeyRange| match request_condition(request, range) {
        None => select.clone(),
        Some(condition) => format!("{select} WHERE {condition}"),
    };
    row_count::ranges(request).iter().map(statement).collect()
}

fn count_sql(host: &MysqlHost, request: &ReadRequest) -> String {
    let mut counts = null_count::aggregates(request, "COUNT", quote_ident);
    if counts.contains(',') {
        counts = format!("CONCAT_WS(',', {counts})");
    }
    format!(
        "SELECT {counts} FROM {}",
        table_name(&host.database, &request.table)
    )
}

/// Returns a query whose only row has the row count of each table.
fn table_counts_sql(host: &MysqlHost, requests: &[ReadRequest]) -> String {
    let counts = Vec::from_iter(requests.iter().map(|request| {
        let rows = request
            .condition
            .as_deref()
            .map(|condition| format!(" WHERE {condition}"));
        count_sql(host, request) + &rows.unwrap_or_default()
    }));
    match &counts[..] {
        [count] => count.clone(),
        _ => format!("SELECT ({})", counts.join("), (")),
    }
}

/// Implements `RowQueries::count_with_nulls`.
pub(crate) async fn count_tables(
    session: &mut dyn SqlSession,
    host: &MysqlHost,
    requests: &[ReadRequest],
) -> Result<Vec<ServerCounts>> {
    let Some(deadline_ms) = requests.iter().map(deadline_ms).max() else {
        return Ok(Vec::new());
    };
    let sql = table_counts_sql(host, requests);
    let row = session
        .query_with_timeout(&sql, deadline_ms)
        .await?
        .concat();
    ServerCounts::parse_each(&row, requests.len())
}
