//! Reads TimescaleDB hypertables from the extension's catalog, and generates their definitions.
//!
//! A hypertable is one table of a job. Its chunks are inheritance children that the target's extension
//! creates as rows arrive, so neither they nor the extension's catalog are copied. `ONLY` must never
//! precede a hypertable's name: queries would find no rows, and DDL would fail.

use std::collections::BTreeMap;

use common::schema::TableSchema;
use common::schema::log_gap::HYPERTABLE;
use common::sql::lexer::Syntax;
use connector_base::Result;
use serde::Deserialize;

use super::table_queries::query_as;
use crate::connection::quote::{ident, quote_literal};
use crate::connection::session::PgSession;

/// Query for each hypertable's size, and for the calls that turn the table `_table` into it. Function
/// names are relative to the default schema. The default indexes are copied like all others.
const DEFINITIONS_QUERY: &str = "SELECT c.oid::int8, size.rows, size.bytes, (SELECT string_agg(\
    concat(e.prefix, CASE WHEN d.is_first THEN 'create_hypertable' ELSE 'add_dimension' END, \
    '(_table, ', quote_literal(d.column_name), ', number_partitions => ' || d.num_slices, \
    ', chunk_time_interval => ' || d.interval_length || '::int8', \
    CASE WHEN d.partitioning_func <> 'get_partition_hash' THEN format(', %spartitioning_func => %L::regproc', \
    CASE WHEN d.is_first THEN 'time_' END, concat(quote_ident(nullif(d.partitioning_func_schema, \
    current_schema())) || '.', quote_ident(d.partitioning_func))) END, \
    CASE WHEN d.is_first THEN ', create_default_indexes => false' END, ')', \
    CASE WHEN d.integer_now_func IS NOT NULL THEN format('; %sset_integer_now_func(_table, %L::regproc)', \
    e.prefix, concat(quote_ident(nullif(d.integer_now_func_schema, current_schema())) || '.', \
    quote_ident(d.integer_now_func))) END), '; ' ORDER BY d.id) FROM (SELECT *, id = min(id) OVER () AS \
    is_first FROM _timescaledb_catalog.dimension WHERE hypertable_id = h.id) d) AS calls \
    FROM _timescaledb_catalog.hypertable h JOIN pg_namespace n ON n.nspname = h.schema_name \
    JOIN pg_class c ON c.relnamespace = n.oid AND c.relname = h.table_name, \
    (SELECT quote_ident(nullif(s.nspname, current_schema())) || '.' AS prefix FROM pg_extension x JOIN \
    pg_namespace s ON s.oid = x.extnamespace WHERE x.extname = 'timescaledb') e, \
    LATERAL (SELECT coalesce(sum(greatest(k.reltuples, 0)), 0)::int8 AS rows, coalesce(sum(greatest(\
    pg_table_size(k.oid), k.relpages::int8 * 8192)), 0)::int8 AS bytes FROM pg_inherits i JOIN pg_class k ON \
    k.oid = i.inhrelid WHERE i.inhparent = c.oid) size WHERE n.nspname !~ '^_timescaledb_'";

/// The definition of a hypertable, and the estimated size of its chunks.
#[derive(Debug, Deserialize)]
pub(crate) struct Hypertable {
    oid: u32,
    calls: String,
    pub rows: u64,
    pub bytes: u64,
}

impl Hypertable {
    pub(crate) fn native_options(&self) -> String {
        format!("{HYPERTABLE}{}", self.calls)
    }
}

/// Reads the user's hypertables by OID. The extension must be installed.
pub(crate) async fn read_hypertables(session: &mut PgSession) -> Result<BTreeMap<u32, Hypertable>> {
    let found: Vec<Hypertable> = query_as(session, DEFINITIONS_QUERY).await?;
    Ok(found.into_iter().map(|table| (table.oid, table)).collect())
}

/// Returns the statements that turn the empty table `name` into the hypertable that `table` describes,
/// each preceded by a separator. Empty for any other table.
pub(crate) fn conversion_script(table: &TableSchema, name: &str) -> String {
    let Some(calls) = table.native_options.strip_prefix(HYPERTABLE) else {
        return String::new();
    };
    let from = format!(
        " FROM pg_catalog.to_regclass({}) _table",
        quote_literal(name)
    );
    let calls = Syntax::STANDARD.split(calls, "; ").into_iter();
    calls
        .flat_map(|call| [";\nSELECT ", call, from.as_str()])
        .collect()
}

/// Returns a statement of native DDL in the form that `table` accepts.
pub(crate) fn adapt_statement(table: &TableSchema, sql: &str) -> String {
    match sql.strip_prefix("ALTER TABLE ONLY ") {
        Some(rest) if table.is_hypertable() => format!("ALTER TABLE {rest}"),
        _ => sql.to_owned(),
    }
}

/// Returns the column by whose values a hypertable's chunks are ordered. It is NOT NULL.
pub(crate) fn time_column(table: &TableSchema) -> Option<String> {
    let calls = table.native_options.strip_prefix(HYPERTABLE)?;
    let column = Syntax::STANDARD.strings(calls).next()?.value();
    let is_ordered = !calls.contains("time_partitioning_func");
    (is_ordered && table.copied_columns().any(|copied| copied.name == column)).then_some(column)
}

/// Returns an SQL condition that holds if a hypertable, whose OID is `oid`, has all the rows that it had
/// in the transaction's snapshot. `same_file` is the condition that relation `c` still has its file.
///
/// `show_chunks` sees the current catalog. A chunk that the snapshot does not see has no visible rows.
/// Compressed rows are in further tables, which are checked for all hypertables, because their link to
/// a chunk differs between versions of the extension.
pub(crate) fn same_chunks_condition(
    table: &TableSchema,
    default_schema: &str,
    oid: &str,
    same_file: &str,
) -> String {
    let calls = table.native_options.trim_start_matches(HYPERTABLE);
    let prefix = match calls.split_once("create_hypertable(_table") {
        Some(("", _)) | None => format!("{}.", ident(default_schema)),
        Some((prefix, _)) => prefix.to_owned(),
    };
    format!(
        "NOT EXISTS (SELECT FROM (SELECT inhrelid FROM pg_catalog.pg_inherits WHERE inhparent = {oid}) \
         was(oid) FULL JOIN {prefix}show_chunks({oid}) present(oid) ON present.oid::oid = was.oid JOIN \
         pg_catalog.pg_class c ON c.oid = coalesce(was.oid, present.oid::oid) WHERE c.relkind = 'r' AND \
         (was.oid IS NULL OR present.oid IS NULL OR NOT {same_file})) AND NOT EXISTS (SELECT FROM \
         pg_catalog.pg_class c JOIN pg_catalog.pg_attribute a ON a.attrelid = c.oid AND a.attname = \
         '_ts_meta_count' WHERE c.relkind = 'r' AND NOT {same_file})"
    )
}
