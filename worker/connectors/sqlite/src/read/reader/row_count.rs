//! `COUNT(*)` over the key ranges that a reader reads.

use connector_base::shared::read::row_count::{self, Coverage};
use connector_base::{ReadRequest, Result};
use rusqlite::params_from_iter;

use super::request_clause;
use crate::connection::session::{SqliteParams, SqliteSession, quote};

/// Counts the rows in the key ranges of `request`, within the session's transaction if one is open.
pub async fn count_in_ranges(session: &mut SqliteSession, request: &ReadRequest) -> Result<u64> {
    let mut count = 0;
    for range in &row_count::ranges(request) {
        let (clause, arguments) = request_clause(request, range)?;
        count += count_where(session, request, &clause, arguments).await?;
    }
    Ok(count)
}

/// Counts the rows of the whole table and of the requested key ranges in one snapshot.
pub async fn count_coverage(mut session: SqliteSession, request: &ReadRequest) -> Result<Coverage> {
    session.begin_read().await?;
    let coverage = Coverage {
        table_rows: count_where(&mut session, request, "", SqliteParams::default()).await?,
        range_rows: count_in_ranges(&mut session, request).await?,
    };
    session.close().await;
    Ok(coverage)
}

async fn count_where(
    session: &mut SqliteSession,
    request: &ReadRequest,
    clause: &str,
    arguments: SqliteParams,
) -> Result<u64> {
    let sql = format!(
        "SELECT count(*) FROM {} AS s{clause}",
        quote(&request.table.name)
    );
    let context = session.error_context();
    let counting = session.call(move |conn| {
        let count = conn.query_row(&sql, params_from_iter(&arguments), |row| {
            row.get::<_, i64>(0)
        });
        count.map_err(|error| context.error(&sql, &error))
    });
    Ok(counting.await??.unsigned_abs())
}
