//! `COUNT(*)` over the key ranges that a reader reads.

use rusqlite::params_from_iter;

use super::super::session::{Arguments, Session, quote};
use super::filter;
use crate::connector::row_count::{self, Coverage};
use crate::connector::{ReadRequest, Result};

/// Counts the rows in the key ranges of `request`, within the session's transaction if one is open.
pub async fn on_session(session: &mut Session, request: &ReadRequest) -> Result<u64> {
    let mut count = 0;
    for range in &row_count::ranges(request) {
        let (clause, arguments) = filter(&request.table, &request.key, range)?;
        count += count_where(session, request, &clause, arguments).await?;
    }
    Ok(count)
}

/// Counts the rows of the whole table and of the requested key ranges in one snapshot.
pub async fn coverage(mut session: Session, request: &ReadRequest) -> Result<Coverage> {
    session.begin_read().await?;
    let coverage = Coverage {
        table_rows: count_where(&mut session, request, "", Arguments::default()).await?,
        range_rows: on_session(&mut session, request).await?,
    };
    session.close().await;
    Ok(coverage)
}

async fn count_where(
    session: &mut Session,
    request: &ReadRequest,
    clause: &str,
    arguments: Arguments,
) -> Result<u64> {
    let sql = format!(
        "SELECT count(*) FROM {} AS s{clause}",
        quote(&request.table.name)
    );
    let place = session.place();
    let counting = session.call(move |conn| {
        let count = conn.query_row(&sql, params_from_iter(&arguments), |row| {
            row.get::<_, i64>(0)
        });
        count.map_err(|error| place.error(&sql, &error))
    });
    Ok(counting.await??.unsigned_abs())
}
