//! Splits a table into key ranges of similar size, from a page sample that the server sorts. Only
//! the server creates and compares the bounds, in the column's own sort order, because a different
//! order in the client would lose rows.

use common::base::limits;
use common::schema::{KeyBound, KeySample, PartitionRole, TableSchema};
use connector_base::Result;

use super::heap_layout::{evenly_spaced_sample, page_sample};
use crate::catalog::hypertables;
use crate::connection::quote::{ident, idents, qualified, quote_literal};
use crate::connection::session::{PgEndpoint, PgSession, TextRow};
use crate::connection::version::Feature;

/// Number of pages sampled per bucket. The sample is measured in pages, because a row estimate may
/// be missing or outdated.
const PAGES_PER_BUCKET: u32 = 8;
const SAMPLE_PAGES_MIN: u32 = 256;
const SAMPLE_PAGES_MAX: u32 = 16_384;

/// Returns about `buckets - 1` ascending key bounds, or no bounds if the table has no usable key.
pub(crate) async fn sample_key_bounds(
    session: &mut PgSession,
    host: &PgEndpoint,
    table: &TableSchema,
    buckets: u32,
) -> Result<KeySample> {
    let Some(columns) = find_split_key(session, host, table).await? else {
        return Ok(KeySample::default());
    };
    if buckets < 2 {
        return Ok(KeySample::default());
    }
    let mut pages = buckets.saturating_mul(PAGES_PER_BUCKET);
    loop {
        pages = pages.clamp(SAMPLE_PAGES_MIN, SAMPLE_PAGES_MAX);
        let rows = query_quantiles(session, host, table, &columns, (buckets, pages)).await?;
        // Most sampled pages were empty.
        if rows.len() < buckets as usize / 2 && pages < SAMPLE_PAGES_MAX {
            pages *= 10;
            continue;
        }
        let literals = |row: TextRow| row.into_iter().collect::<Option<Vec<String>>>();
        let bounds = rows.into_iter().filter_map(literals).map(KeyBound);
        let mut bounds: Vec<KeyBound> = bounds.collect();
        // Bytes of a SQL_ASCII database that are not UTF-8 arrive as U+FFFD. Such a bound sorts
        // elsewhere, so ranges would overlap.
        bounds.retain(|bound| {
            !bound
                .0
                .iter()
                .any(|key| key.contains(char::REPLACEMENT_CHARACTER))
        });
        // A prefix of the key need not be unique.
        bounds.dedup();
        return Ok(KeySample::new(columns, bounds.into_iter().collect()));
    }
}

/// Returns the keys that divide a sample of `pages` pages into `buckets` equal parts.
async fn query_quantiles(
    session: &mut PgSession,
    host: &PgEndpoint,
    table: &TableSchema,
    columns: &[String],
    (buckets, pages): (u32, u32),
) -> Result<Vec<TextRow>> {
    let deadline = limits::TRANSFER_DEADLINE_MS;
    let has_storage = table.member != Some(PartitionRole::Root) && !table.is_hypertable();
    if has_storage && session.server.has(Feature::TidRangeScans) {
        let sample = evenly_spaced_sample(host, table, columns, pages);
        match session
            .rows_within(&sample_query(&sample, columns, buckets), deadline)
            .await
        {
            // Column privileges do not include `ctid`, and some storage extensions do not have it.
            Err(failed) if !failed.is_fatal() => {}
            rows => return Ok(rows?),
        }
    }
    let sql = sample_query(&page_sample(host, table, pages), columns, buckets);
    Ok(session.rows_within(&sql, deadline).await?)
}

/// Splits a table that is not being modified into equal `ctid` ranges, which need no key and are
/// read sequentially. Returns no bounds before PostgreSQL 14, which would scan the whole table for
/// each range.
pub(crate) async fn ctid_bounds(
    session: &mut PgSession,
    host: &PgEndpoint,
    table: &TableSchema,
    parts: u32,
) -> Result<KeySample> {
    if !session.server.has(Feature::TidRangeScans) || table.is_hypertable() {
        return Ok(KeySample::default());
    }
    let relation = quote_literal(&qualified(
        host.schema_of(table.schema.as_deref()),
        &table.name,
    ));
    let sql = format!(
        "SELECT (pg_relation_size({relation}::regclass) / current_setting('block_size')::int8)::text"
    );
    let pages = session.scalar(&sql).await?;
    let pages: u64 = pages.and_then(|pages| pages.parse().ok()).unwrap_or(0);
    let parts = pages.min(u64::from(parts));
    let bound = |part: u64| KeyBound(vec![format!("'({},0)'", pages * part / parts)]);
    Ok(KeySample::new(
        vec!["ctid".to_owned()],
        (1..parts).map(bound).collect(),
    ))
}

/// Returns the query for every n-th key of a sample. The server quotes the keys, so the client
/// never parses them. The literals are untyped and take the column's type in comparisons.
fn sample_query(sample: &str, columns: &[String], buckets: u32) -> String {
    let literals: Vec<String> = (0..columns.len())
        .map(|at| format!("format('%L', k{at})"))
        .collect();
    let keys: Vec<String> = (0..)
        .zip(columns)
        .map(|(at, name)| format!("{} AS k{at}", ident(name)))
        .collect();
    format!(
        "SELECT {} FROM (SELECT {}, row_number() OVER (ORDER BY {}) AS at, count(*) OVER () AS n \
         FROM {sample}) AS drawn \
         WHERE at > 1 AND (at - 1) * {buckets} / n <> (at - 2) * {buckets} / n ORDER BY at",
        literals.join(", "),
        keys.join(", "),
        idents(columns.iter().map(String::as_str)),
    )
}

/// Returns the columns by which to split the table: the primary key, or else a non-partial,
/// non-deferrable unique index on NOT NULL columns. The key is truncated before the first column
/// without built-in comparison operators, because extension operators (citext) depend on
/// `search_path`. A hypertable without a key is split by its time column.
async fn find_split_key(
    session: &mut PgSession,
    host: &PgEndpoint,
    table: &TableSchema,
) -> Result<Option<Vec<String>>> {
    let sql = format!(
        "SELECT i.indexrelid::text, a.attname, a.attnotnull::text, (t.typtype IN ('e', 'r', 'm') \
           OR (t.typnamespace = 'pg_catalog'::regnamespace AND t.typname <> 'money' \
               AND t.typtype = 'b'))::text \
         FROM pg_index i JOIN pg_class c ON c.oid = i.indrelid \
         JOIN pg_namespace n ON n.oid = c.relnamespace \
         CROSS JOIN LATERAL unnest(i.indkey::int2[]) WITH ORDINALITY AS k(attnum, place) \
         JOIN pg_attribute a ON a.attrelid = c.oid AND a.attnum = k.attnum \
         JOIN pg_type d ON d.oid = a.atttypid \
         LEFT JOIN pg_type b ON b.oid = nullif(d.typbasetype, 0) \
         JOIN pg_type e ON e.oid = coalesce(b.oid, d.oid) \
         JOIN pg_type t ON t.oid = CASE WHEN e.typcategory = 'A' AND e.typelem <> 0 \
           THEN e.typelem ELSE e.oid END \
         WHERE n.nspname = {} AND c.relname = {} AND i.indisunique AND i.indimmediate \
           AND i.indisvalid AND i.indpred IS NULL AND i.indexprs IS NULL \
           AND k.place <= i.indnkeyatts \
         ORDER BY NOT i.indisprimary, i.indexrelid, k.place",
        quote_literal(host.schema_of(table.schema.as_deref())),
        quote_literal(&table.name)
    );
    let rows = session.rows(&sql).await?;
    let cell = |row: &TextRow, at: usize| row.get(at).cloned().flatten().unwrap_or_default();
    for index in rows.chunk_by(|a, b| a.first() == b.first()) {
        if index.iter().any(|row| cell(row, 2) != "true") {
            continue;
        }
        let usable = index.iter().take_while(|row| cell(row, 3) == "true");
        let columns: Vec<String> = usable.map(|row| cell(row, 1)).collect();
        if !columns.is_empty() {
            return Ok(Some(columns));
        }
    }
    Ok(hypertables::time_column(table).map(|column| vec![column]))
}
