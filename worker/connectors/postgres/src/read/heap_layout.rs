//! Inspects a table's heap for a copy by page ranges, and detects a rewrite during that copy.

use common::base::limits;
use common::row::key_range::HeapLayout;
use common::schema::RangeKind;
use common::schema::{InspectedTable, PartitionRole, TableSchema};
use connector_base::api::snapshot::table_invalidated_error;
use connector_base::{Error, ReadRequest, Result};

use crate::connection::quote::{idents, qualified, quote_literal};
use crate::connection::session::{PgEndpoint, PgSession};
use crate::connection::version::Feature;

/// The size of the sample that shows how the key is spread over the heap, and the number of key
/// ranges into which that sample is divided.
const SAMPLE_PAGES: u32 = 64;
const SAMPLE_RANGES: u32 = 16;
/// The number of times that key ranges may read a page on average.
const READS_PER_PAGE_MAX: u32 = 2;
/// SQL expression for the current page count of the `pg_class` row `c`. It needs no statistics.
const PAGE_COUNT: &str = "pg_relation_size(c.oid) / current_setting('block_size')::int8";

/// Implements `RowQueries::heap_layout` with one query.
pub(crate) async fn inspect_heap(
    session: &mut PgSession,
    host: &PgEndpoint,
    table: &InspectedTable,
) -> Result<Option<HeapLayout>> {
    // Compressed chunks have no `ctid`.
    if !session.server.has(Feature::TidRangeScans) || table.schema.is_hypertable() {
        return Ok(None);
    }
    let is_scattered = if table.key.columns().is_empty() {
        "false".to_owned()
    } else {
        format!(
            "SELECT count(DISTINCT (page, part)) > {READS_PER_PAGE_MAX} * count(DISTINCT page) + {SAMPLE_RANGES} \
             FROM (SELECT (ctid::text::point)[0], ntile({SAMPLE_RANGES}) OVER (ORDER BY {}) FROM {}) \
             AS drawn(page, part)",
            idents(table.key.columns().iter().map(String::as_str)),
            page_sample(host, &table.schema, SAMPLE_PAGES)
        )
    };
    let sql = format!(
        "SELECT max({PAGE_COUNT})::text, pg_relation_filenode({oid})::text, ({is_scattered})::text FROM {} \
         HAVING bool_and(c.relam = (SELECT oid FROM pg_am WHERE amname = 'heap')) \
         AND has_table_privilege({oid}, 'SELECT')",
        storage_relations(host, &table.schema),
        oid = regclass(host, &table.schema)
    );
    let row = match session
        .rows_within(&sql, limits::TRANSFER_DEADLINE_MS)
        .await
    {
        Ok(rows) => rows.concat(),
        Err(failed) if failed.is_fatal() => return Err(failed.into()),
        // Column privileges do not include `ctid`, and some storage extensions do not have it.
        Err(_) => return Ok(None),
    };
    let cell = |at: usize| row.get(at).and_then(Option::as_deref);
    let number = |at: usize| cell(at)?.parse::<u32>().ok();
    Ok(number(0).map(|pages| HeapLayout {
        pages,
        file: number(1),
        is_scattered: cell(2) == Some("true"),
    }))
}

/// Returns a FROM item for the rows of about `pages` random pages of the table.
pub(crate) fn page_sample(host: &PgEndpoint, table: &TableSchema, pages: u32) -> String {
    let only = match table.member {
        Some(PartitionRole::Root) => "",
        _ if table.is_hypertable() => "",
        _ => "ONLY ",
    };
    format!(
        "{only}{} TABLESAMPLE SYSTEM ((SELECT 100.0 * {pages} / greatest(sum({PAGE_COUNT}), {pages}) FROM {})) \
         REPEATABLE (1)",
        qualified(host.schema_of(table.schema.as_deref()), &table.name),
        storage_relations(host, table)
    )
}

/// Returns a FROM item for `columns` of the rows on `pages` evenly spaced pages. If the key follows
/// the heap order, its quantiles are nearly exact, whereas random pages give ranges of up to three
/// times the mean size. The table must have its own storage and allow TID range scans.
pub(crate) fn evenly_spaced_sample(
    host: &PgEndpoint,
    table: &TableSchema,
    columns: &[String],
    pages: u32,
) -> String {
    format!(
        "(SELECT sampled.* FROM (SELECT DISTINCT total * step / {pages} AS page \
         FROM (SELECT max({PAGE_COUNT}) AS total FROM {}) AS size, generate_series(0, {pages} - 1) AS step) \
         AS chosen, LATERAL (SELECT {} FROM ONLY {} AS heap WHERE heap.ctid >= format('(%s,0)', chosen.page)::tid \
         AND heap.ctid < format('(%s,0)', chosen.page + 1)::tid OFFSET 0) AS sampled) AS sample",
        storage_relations(host, table),
        idents(columns.iter().map(String::as_str)),
        qualified(host.schema_of(table.schema.as_deref()), &table.name),
    )
}

/// Returns FROM and WHERE clauses for the relations that store the table's rows, as `c`.
fn storage_relations(host: &PgEndpoint, table: &TableSchema) -> String {
    if table.is_hypertable() {
        let oid = regclass(host, table);
        return format!("pg_class c JOIN pg_inherits ON inhrelid = c.oid WHERE inhparent = {oid}");
    }
    format!(
        "pg_class c WHERE c.relkind <> 'p' AND c.oid = ANY ({oid}::oid || ARRAY(SELECT relid::oid FROM \
         pg_partition_tree({oid})))",
        oid = regclass(host, table)
    )
}

fn regclass(host: &PgEndpoint, table: &TableSchema) -> String {
    let name = qualified(host.schema_of(table.schema.as_deref()), &table.name);
    format!("{}::regclass", quote_literal(&name))
}

/// The check that follows a read with [`RangeKind::FilePages`]. A table does not return to an earlier
/// file, so the check needs neither the read's transaction nor its lock.
pub(crate) struct RewriteCheck {
    pub query: String,
    error: Error,
}

impl RewriteCheck {
    pub(crate) fn for_request(host: &PgEndpoint, request: &ReadRequest) -> Option<RewriteCheck> {
        let RangeKind::FilePages(file) = request.key.kind else {
            return None;
        };
        let table = regclass(host, &request.table);
        Some(RewriteCheck {
            query: format!("SELECT (pg_catalog.pg_relation_filenode({table}) = '{file}')::text"),
            error: table_invalidated_error(
                &request.table,
                "it was truncated, rewritten or replaced",
            ),
        })
    }

    /// Fails unless `row`, the result of the query, shows that the table has its planned file.
    pub(crate) fn evaluate(self, row: &[Option<String>]) -> Result<()> {
        match row {
            [Some(is_same)] if is_same == "true" => Ok(()),
            _ => Err(self.error),
        }
    }
}
