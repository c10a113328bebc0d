//! Finds rowid bounds without a table scan. SQLite cannot estimate the rows of a range, so they are
//! extrapolated from the density of the rowids at both ends.

use async_trait::async_trait;
use common::schema::TableSchema;
use connector_base::Result;
use connector_base::shared::read::key_histogram::{
    CutRequest, KeyHistogram, ProbedIndex, Segment, interpolate,
};
use rusqlite::Connection;

use crate::connection::session::{SqliteSession, quote};

/// Number of rowids that are read at each end of a range.
const WINDOW_ROWS: u64 = 32;

/// Returns the bounds of about `buckets` rowid ranges with similar row counts.
pub(crate) async fn rowid_bounds(
    session: &mut SqliteSession,
    table: &TableSchema,
    rowid: &str,
    buckets: u32,
) -> Result<Vec<i64>> {
    let (name, rowid) = (quote(&table.name), quote(rowid));
    let window = |direction| {
        format!(
            "SELECT min(id), max(id), count(*) FROM (SELECT s.{rowid} AS id FROM {name} AS s \
             WHERE s.{rowid} BETWEEN ? AND ? ORDER BY 1 {direction} LIMIT {WINDOW_ROWS})"
        )
    };
    let mut index = RowidIndex {
        session,
        window_queries: ["ASC", "DESC"].map(window),
        rows_max: table.rows_estimate.max(WINDOW_ROWS),
    };
    let Some(whole) = index.measure(vec![[i64::MIN, i64::MAX]]).await?.pop() else {
        return Ok(Vec::new());
    };
    let rows_cap = index.rows_max;
    let histogram = KeyHistogram::build(&mut index, whole, buckets, rows_cap).await?;
    Ok(histogram.into_bounds(buckets))
}

struct RowidIndex<'a> {
    session: &'a mut SqliteSession,
    /// Queries for the first and the last rowids of a range.
    window_queries: [String; 2],
    /// Limits the estimate of a range whose dense ends hide a gap.
    rows_max: u64,
}

impl RowidIndex<'_> {
    /// Returns a segment for each inclusive range that contains rows.
    async fn measure(&mut self, ranges: Vec<[i64; 2]>) -> Result<Vec<Segment<i64>>> {
        let (queries, rows_max) = (self.window_queries.clone(), self.rows_max);
        let context = self.session.error_context();
        let measuring = self.session.call(move |conn| -> Result<Vec<Segment<i64>>> {
            let mut segments = Vec::new();
            for range in ranges {
                let window = |sql: &String| {
                    read_window(conn, sql, range).map_err(|error| context.error(sql, &error))
                };
                if let (Some(head), Some(tail)) = (window(&queries[0])?, window(&queries[1])?) {
                    segments.push(extrapolate(head, &tail, rows_max));
                }
            }
            Ok(segments)
        });
        measuring.await?
    }
}

fn read_window(
    conn: &Connection,
    sql: &str,
    range: [i64; 2],
) -> rusqlite::Result<Option<Segment<i64>>> {
    conn.prepare_cached(sql)?.query_row(range, |row| {
        let ends = row
            .get::<_, Option<i64>>(0)?
            .zip(row.get::<_, Option<i64>>(1)?);
        let rows = row.get::<_, i64>(2)?.unsigned_abs();
        Ok(ends.map(|(first, last)| Segment { first, last, rows }))
    })
}

/// Assumes that a range is as dense as its denser end. An overestimate corrects itself, because the
/// segment is then cut.
fn extrapolate(head: Segment<i64>, tail: &Segment<i64>, rows_max: u64) -> Segment<i64> {
    if head.rows < WINDOW_ROWS || tail.last <= head.last {
        return head;
    }
    let window = head
        .last
        .abs_diff(head.first)
        .min(tail.last.abs_diff(tail.first));
    let windows = tail.last.abs_diff(head.first) as f64 / window.max(1) as f64;
    Segment {
        first: head.first,
        last: tail.last,
        rows: ((windows * (WINDOW_ROWS - 1) as f64 + 1.0) as u64).min(rows_max),
    }
}

#[async_trait]
impl ProbedIndex for RowidIndex<'_> {
    type Key = i64;

    async fn cut(&mut self, requests: &[CutRequest<i64>]) -> Result<Vec<Vec<Segment<i64>>>> {
        let mut all_parts = Vec::with_capacity(requests.len());
        for CutRequest { segment, parts, .. } in requests {
            let (mut ranges, mut start) = (Vec::new(), segment.first);
            for probe in interpolate(segment.first.into(), segment.last.into(), *parts) {
                ranges.push([start, probe as i64 - 1]);
                start = probe as i64;
            }
            ranges.push([start, segment.last]);
            all_parts.push(self.measure(ranges).await?);
        }
        Ok(all_parts)
    }
}
