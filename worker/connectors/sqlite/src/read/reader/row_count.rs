//! `COUNT(*)` over the key ranges that a reader reads.

use connector_base::shared::read::null_count::{self, ServerCounts};
use connector_base::shared::read::row_count::{self, Coverage};
use connector_base::{ReadRequest, Result};
use rusqlite::params_from_iter;

use super::request_clause;
use crate::connection::session::{SqliteParams, SqliteSession, quote};

/// Counts the rows in the key ranges of `request`, within the session's transaction if one is open.
pub(crate) async fn count_in_ranges(
    session: &mut SqliteSession,
    request: &ReadRequest,
) -> Result<ServerCounts> {
    let mut count = ServerCounts::default();
    for range in &row_count::ranges(request) {
        let (clause, arguments) = request_clause(request, range)?;
        count.add_range(&count_where(session, request, &clause, arguments).await?);
    }
    Ok(count)
}

/// Counts the rows of the whole table and of the requested key ranges in one snapshot.
pub(crate) async fn count_coverage(
    mut session: SqliteSession,
    request: &ReadRequest,
) -> Result<Coverage> {
    session.begin_read().await?;
    let coverage = Coverage {
        table_rows: count_where(&mut session, request, "", SqliteParams::default()).await?[0],
        range_rows: count_in_ranges(&mut session, request).await?.rows,
    };
    session.close().await;
    Ok(coverage)
}

async fn count_where(
    session: &mut SqliteSession,
    request: &ReadRequest,
    clause: &str,
    arguments: SqliteParams,
) -> Result<Vec<u64>> {
    let sql = format!(
        "SELECT {} FROM {} AS s{clause}",
        null_count::aggregates(request, "count", |name| format!("s.{}", quote(name))),
        quote(&request.table.name)
    );
    let context = session.error_context();
    let counting = session.call(move |conn| {
        let count = conn.query_row(&sql, params_from_iter(&arguments), |row| {
            let counts = (0..row.as_ref().column_count())
                .map(|at| row.get::<_, i64>(at).map(i64::unsigned_abs));
            counts.collect::<rusqlite::Result<Vec<u64>>>()
        });
        count.map_err(|error| context.error(&sql, &error))
    });
    let counts = counting.await??;
    Ok(counts)
}
