//! Catalog queries for tables, columns, constraints and indexes, and the helper that runs catalog
//! queries. Each result row is transferred as one JSON object. Names come from the server's `reg…`
//! types and are relative to the search path.

use std::collections::VecDeque;

use common::base::error_code::Code;
use common::base::limits;
use connector_base::shared::connection::query_batch::QueryBatch;
use connector_base::{Error, Result};
use serde::de::DeserializeOwned;

use crate::connection::session::PgSession;
use crate::error::retry_if_dropped;

/// FROM clause for the original replica identities that jobs record in publication comments. The
/// alias p is the publication, and noted is a JSON array of table, identity and index. Comments in
/// other formats are ignored.
pub(crate) const SAVED_IDENTITIES: &str = "pg_catalog.pg_publication p CROSS JOIN LATERAL (SELECT \
    pg_catalog.obj_description(p.oid, 'pg_publication') AS comment) d CROSS JOIN LATERAL \
    pg_catalog.json_array_elements(CASE WHEN d.comment ~ '^\\[\\[' THEN d.comment::json ELSE '[]' END) noted";

/// Maximum number of attempts for a catalog query whose result has unexpected NULLs.
const ATTEMPTS_MAX: u32 = 5;

/// Runs a catalog query and deserializes each row into a `T` by column name.
pub(crate) async fn query_as<T: DeserializeOwned>(
    session: &mut PgSession,
    sql: &str,
) -> Result<Vec<T>> {
    CatalogQueries::new([sql.to_owned()]).next_as(session).await
}

/// Like [`query_as`], for a query that names relations which an earlier one has listed.
pub(crate) async fn query_listed<T: DeserializeOwned>(
    session: &mut PgSession,
    sql: &str,
) -> Result<Vec<T>> {
    query_as(session, sql).await.map_err(retry_if_dropped)
}

/// Catalog queries that share one round trip.
pub(crate) struct CatalogQueries {
    queries: VecDeque<String>,
    batch: QueryBatch,
}

impl CatalogQueries {
    pub(crate) fn new(queries: impl IntoIterator<Item = String>) -> CatalogQueries {
        let as_json =
            |sql| format!("SELECT pg_catalog.row_to_json(answer)::text FROM ({sql}) AS answer");
        let queries: VecDeque<String> = queries.into_iter().map(as_json).collect();
        CatalogQueries {
            batch: QueryBatch::new(queries.clone()),
            queries,
        }
    }

    /// Returns the result of the next query, like [`query_as`].
    pub(crate) async fn next_as<T: DeserializeOwned>(
        &mut self,
        session: &mut PgSession,
    ) -> Result<Vec<T>> {
        let sql = self.queries.pop_front().unwrap_or_default();
        let mut attempt = 1;
        loop {
            let rows = match attempt {
                1 => self.batch.next_rows(session).await?,
                _ => {
                    session
                        .rows_within(&sql, limits::CATALOG_DEADLINE_MS)
                        .await?
                }
            };
            let texts = rows.into_iter().map(|row| row.into_iter().next().flatten());
            let read = texts.map(|json| serde_json::from_str(&json.unwrap_or_default()));
            match read.collect::<serde_json::Result<Vec<T>>>() {
                Ok(read) => return Ok(read),
                // Catalog functions return NULL for objects that were dropped after the statement
                // started.
                Err(_) if attempt < ATTEMPTS_MAX => attempt += 1,
                Err(error) => {
                    let what = format!("unexpected result from a catalog query: {error}");
                    return Err(Error::permanent(Code::Internal, what));
                }
            }
        }
    }
}

/// Condition on `n.nspname` that excludes the schemas of the system, Sterna and TimescaleDB. Sterna's
/// include the staging schemas of reloads.
pub(crate) const USER_SCHEMAS: &str = "n.nspname !~ '^pg_' AND n.nspname <> 'information_schema' AND \
     n.nspname !~ '^sterna(_[0-9a-f]{12}(_[0-9a-f]{8})?(_old|_like)?)?$' AND \
     n.nspname !~ '^_timescaledb_|^timescaledb_(information|experimental)$'";

/// SQL expression for the array of the OIDs of all hypertables. `query_to_xml` defers parsing, because
/// the extension's catalog may not exist. The server evaluates it once per statement.
const HYPERTABLE_OIDS: &str = "coalesce((SELECT substring(pg_catalog.query_to_xml('SELECT \
    array_agg(c.oid)::text FROM _timescaledb_catalog.hypertable h JOIN pg_catalog.pg_namespace n ON \
    n.nspname = h.schema_name JOIN pg_catalog.pg_class c ON c.relnamespace = n.oid AND c.relname = \
    h.table_name', false, true, '')::text, '[{].*[}]')::oid[] FROM pg_catalog.pg_extension WHERE \
    extname = 'timescaledb'), '{}')";

/// Returns an SQL condition that holds if relation `oid` is a hypertable.
pub(crate) fn is_hypertable(oid: &str) -> String {
    format!("({oid} = ANY ({HYPERTABLE_OIDS}))")
}

/// Returns an SQL condition that holds if relation `oid` is a chunk of a hypertable.
pub(crate) fn is_chunk(oid: &str) -> String {
    format!(
        "({oid} IN (SELECT inhrelid FROM pg_catalog.pg_inherits WHERE inhparent = ANY ({HYPERTABLE_OIDS})))"
    )
}

/// Returns an SQL expression for the array of the chunks of the hypertables in the OID array `tables`.
pub(crate) fn chunks_of(tables: &str) -> String {
    format!(
        "ARRAY(SELECT inhrelid FROM pg_catalog.pg_inherits WHERE inhparent = ANY ({tables}) AND \
         inhparent = ANY ({HYPERTABLE_OIDS}))"
    )
}

/// Returns an SQL condition that holds if the object `oid` in the catalog `class` does not belong
/// to an extension.
pub(crate) fn not_in_extension(class: &str, oid: &str) -> String {
    format!(
        "NOT EXISTS (SELECT FROM pg_depend e WHERE e.classid = '{class}'::regclass AND e.objid = \
         {oid} AND e.deptype = 'e')"
    )
}

/// Returns an SQL expression that formats an options array as the contents of `WITH (…)`, or NULL
/// if it has no option that a user can set. The server maintains the options with the prefix `pg_`,
/// such as `pg_attver` since 15.20.
pub(crate) fn options_sql(array: &str, prefix: &str) -> String {
    format!(
        "(SELECT string_agg(format('{prefix}%I=%L', o.option_name, o.option_value), ', ') FROM \
         pg_options_to_table({array}) o WHERE o.option_name !~ '^pg_')"
    )
}

/// Returns an SQL expression that maps the attribute numbers in `array` to column names of
/// `relation`.
fn column_names_sql(array: &str, relation: &str) -> String {
    format!(
        "(SELECT array_agg(a.attname::text ORDER BY k.n) FROM unnest({array}) WITH ORDINALITY \
         AS k(number, n) JOIN pg_attribute a ON a.attrelid = {relation} AND a.attnum = k.number)"
    )
}

/// Returns a FROM item with the columns `relid` and `isleaf` of `pg_partition_tree(oid)`. That
/// function locks every partition, and a server has only a few thousand lock slots by default.
pub(crate) fn partition_tree_sql(oid: &str) -> String {
    format!(
        "LATERAL (WITH RECURSIVE tree(relid, isleaf) AS (SELECT top.oid, top.relkind <> 'p' FROM \
         pg_catalog.pg_class top WHERE top.oid = {oid} AND (top.relkind = 'p' OR top.relispartition) \
         UNION ALL SELECT child, (SELECT relkind <> 'p' FROM pg_catalog.pg_class WHERE oid = child) \
         FROM tree, unnest(ARRAY(SELECT inhrelid FROM pg_catalog.pg_inherits WHERE inhparent = \
         tree.relid AND NOT inhdetachpending)) child WHERE NOT tree.isleaf) SELECT * FROM tree)"
    )
}

/// Returns the query for all ordinary and partitioned user tables.
pub(crate) fn tables_query() -> String {
    let tree = partition_tree_sql("c.oid");
    let (is_hypertable, is_chunk) = (is_hypertable("c.oid"), is_chunk("c.oid"));
    format!(
        "SELECT c.oid::int8, n.nspname AS schema, c.relname AS name, c.oid::regclass::text AS sql, \
         c.relkind = 'p' AS root, c.relispartition AS partition, c.relpersistence = 'u' AS \
         unlogged, greatest(c.reltuples, 0)::int8 AS rows, {is_hypertable} AS is_hypertable, \
         CASE c.relkind WHEN 'r' THEN pg_table_size(c.oid) ELSE (SELECT \
         coalesce(sum(pg_table_size(p.relid)), 0)::int8 FROM {tree} p WHERE \
         p.isleaf AND p.relid <> c.oid) END AS bytes, \
         CASE c.relkind WHEN 'p' THEN (SELECT coalesce(sum(greatest(l.reltuples, 0)), 0)::int8 \
         FROM {tree} p JOIN pg_class l ON l.oid = p.relid WHERE p.isleaf) \
         ELSE 0 END AS leaf_rows, \
         CASE c.relreplident WHEN 'f' THEN coalesce((SELECT noted ->> 1 FROM {SAVED_IDENTITIES} WHERE p.pubname ~ \
         '^sterna_' AND (noted ->> 0)::int8 = c.oid::int8 LIMIT 1), 'f') ELSE c.relreplident::text END AS \
         identity, CASE WHEN am.amname <> 'heap' THEN am.amname END AS method, \
         CASE c.relkind WHEN 'p' THEN pg_get_partkeydef(c.oid) END AS key, \
         pg_get_expr(c.relpartbound, c.oid) AS bound, \
         coalesce((SELECT array_agg(i.inhparent::int8 ORDER BY i.inhseqno) FROM pg_inherits i \
         WHERE i.inhrelid = c.oid), '{{}}') AS parents, \
         CASE WHEN c.reloftype <> 0 THEN format_type(c.reloftype, NULL) END AS of_type, \
         concat_ws(', ', {}, {}) AS options, obj_description(c.oid, 'pg_class') AS comment \
         FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace \
         LEFT JOIN pg_am am ON am.oid = c.relam LEFT JOIN pg_class t ON t.oid = c.reltoastrelid \
         WHERE NOT {is_chunk} AND c.relkind IN ('r', 'p') AND {USER_SCHEMAS} AND c.relname NOT IN ('sterna_fence', \
         'sterna_ledger', 'sterna_follow') AND {} ORDER BY n.nspname <> current_schema(), n.nspname, c.relname",
        options_sql("c.reloptions", ""),
        options_sql("t.reloptions", "toast."),
        not_in_extension("pg_class", "c.oid")
    )
}

/// SQL expressions for the storage mode and compression method of column `a`, which has type `t`.
/// They are NULL for the defaults.
pub(super) const COLUMN_STORAGE: &str = "CASE a.attstorage WHEN t.typstorage THEN NULL WHEN 'p' THEN \
    'PLAIN' WHEN 'e' THEN 'EXTERNAL' WHEN 'm' THEN 'MAIN' ELSE 'EXTENDED' END";
pub(super) const COLUMN_COMPRESSION: &str =
    "CASE a.attcompression WHEN 'p' THEN 'pglz' WHEN 'l' THEN 'lz4' END";

/// Returns the query for the columns of a list of table OIDs. Since PostgreSQL 18, NOT NULL is
/// a named constraint; one that is not validated is ignored here, because existing rows may violate
/// it.
pub(crate) fn columns_query(oids: &str) -> String {
    format!(
        "SELECT a.attrelid::int8 AS relation, a.attname AS name, format_type(a.atttypid, \
         a.atttypmod) AS type, (a.attnotnull AND coalesce(nn.convalidated, true)) AS not_null, CASE WHEN \
         nn.conname <> format('%s_%s_not_null', c.relname, a.attname) THEN nn.conname END AS \
         not_null_name, coalesce(NOT nn.conislocal, false) AS not_null_inherited, \
         coalesce(nn.connoinherit, false) AS not_null_no_inherit, \
         pg_get_expr(d.adbin, d.adrelid) AS expression, a.attidentity AS identity, \
         a.attgenerated AS generated, CASE WHEN \
         a.attcollation <> t.typcollation AND a.attcollation <> 0 THEN \
         regcollation(a.attcollation)::text END AS collation, a.attislocal AS local, \
         col_description(a.attrelid, a.attnum) AS comment, {COLUMN_STORAGE} AS storage, \
         {COLUMN_COMPRESSION} AS compression, nullif(a.attstattarget, -1)::int8 AS statistics, \
         {} AS options, b.oid::int8 AS base, b.typname AS base_name, b.typtype AS base_type, \
         b.typnamespace = 'pg_catalog'::regnamespace AS builtin, coalesce(bases.typmod, \
         a.atttypmod)::int8 AS typmod, s.seqrelid::int8 AS sequence, \
         s.seqrelid::regclass::text AS sequence_sql, s.seqstart::text AS seq_start, \
         s.seqincrement::text AS seq_increment, s.seqmin::text AS seq_min, s.seqmax::text AS \
         seq_max, s.seqcache::text AS seq_cache, s.seqcycle AS seq_cycle \
         FROM pg_attribute a JOIN pg_class c ON c.oid = a.attrelid \
         JOIN pg_namespace n ON n.oid = c.relnamespace JOIN pg_type t ON t.oid = a.atttypid \
         LEFT JOIN (WITH RECURSIVE d AS (SELECT oid, typbasetype AS base, typtypmod AS typmod FROM \
         pg_type WHERE typtype = 'd' UNION ALL SELECT d.oid, u.typbasetype, u.typtypmod FROM d \
         JOIN pg_type u ON u.oid = d.base AND u.typtype = 'd') SELECT d.* FROM d JOIN pg_type u ON \
         u.oid = d.base AND u.typtype <> 'd') bases ON bases.oid = a.atttypid \
         JOIN pg_type b ON b.oid = coalesce(bases.base, a.atttypid) \
         LEFT JOIN pg_attrdef d ON d.adrelid = a.attrelid AND d.adnum = a.attnum \
         LEFT JOIN pg_constraint nn ON nn.conrelid = a.attrelid AND nn.contype = 'n' AND \
         nn.conkey[1] = a.attnum \
         LEFT JOIN LATERAL (SELECT q.* FROM pg_depend o JOIN pg_sequence q ON q.seqrelid = o.objid \
         WHERE o.classid = 'pg_class'::regclass AND o.refclassid = 'pg_class'::regclass AND \
         o.refobjid = a.attrelid AND o.refobjsubid = a.attnum AND o.deptype IN ('a', 'i') \
         ORDER BY o.deptype DESC, q.seqrelid LIMIT 1) s ON true \
         WHERE a.attrelid IN ({oids}) AND a.attnum > 0 AND NOT a.attisdropped ORDER BY a.attrelid, a.attnum",
        options_sql("a.attoptions", "")
    )
}

/// Query for the values of every enum type, in sort order.
pub(crate) const ENUM_VALUES_QUERY: &str = "SELECT enumtypid::int8 AS type, array_agg(enumlabel::text ORDER BY \
     enumsortorder) AS labels FROM pg_enum GROUP BY enumtypid";

/// Returns the query for the primary keys, CHECK constraints and foreign keys of all tables.
pub(crate) fn constraints_query() -> String {
    format!(
        "SELECT c.conrelid::int8 AS relation, c.conname AS name, c.contype AS type, \
         pg_get_constraintdef(c.oid) AS definition, c.convalidated AS valid, c.conislocal AS \
         local, {} AS columns, rn.nspname AS references_schema, r.relname AS references_table, \
         {} AS references_columns, c.confdeltype AS on_delete, c.confupdtype AS on_update, \
         {} AS options \
         FROM pg_constraint c JOIN pg_class t ON t.oid = c.conrelid \
         JOIN pg_namespace n ON n.oid = t.relnamespace \
         LEFT JOIN pg_class r ON r.oid = c.confrelid \
         LEFT JOIN pg_namespace rn ON rn.oid = r.relnamespace \
         LEFT JOIN pg_class i ON i.oid = c.conindid AND c.contype = 'p' \
         WHERE c.contype IN ('p', 'c', 'f') AND (c.contype <> 'f' OR c.conparentid = 0) AND \
         t.relkind IN ('r', 'p') AND {USER_SCHEMAS} ORDER BY c.conrelid, c.conname",
        column_names_sql("c.conkey", "c.conrelid"),
        column_names_sql("c.confkey", "c.confrelid"),
        options_sql("i.reloptions", "")
    )
}

/// Returns an SQL expression for an index's CREATE INDEX statement, with the table name relative to
/// the search path. `i`, `x`, `t` and `n` are the aliases of the `pg_index` row, the index, the
/// table and the table's schema.
pub(crate) fn index_definition(i: &str, x: &str, t: &str, n: &str) -> String {
    let definition = format!("pg_get_indexdef({i}.indexrelid)");
    let start = format!(
        "format('CREATE %sINDEX %I ON %s', CASE WHEN {i}.indisunique THEN 'UNIQUE ' ELSE '' END, \
         {x}.relname, CASE WHEN {t}.relkind = 'p' THEN 'ONLY ' ELSE '' END)"
    );
    let prefix = format!("{start} || format('%I.%I ', {n}.nspname, {t}.relname)");
    format!(
        "CASE WHEN starts_with({definition}, {prefix}) THEN {start} || {t}.oid::regclass || ' ' || \
         substr({definition}, length({prefix}) + 1) ELSE {definition} END"
    )
}

/// SQL expression for the statements that set the statistics targets of an index's expressions.
pub(super) const INDEX_STATISTICS: &str = "CASE WHEN i.indexprs IS NULL THEN '' ELSE coalesce((SELECT \
    string_agg(format(E';\\nALTER INDEX %s ALTER COLUMN %s SET STATISTICS %s', ic.oid::regclass, \
    s.attnum, s.attstattarget), '') FROM pg_attribute s WHERE s.attrelid = ic.oid AND \
    s.attstattarget >= 0), '') END";

/// Returns the query for all indexes except primary keys. The column list is returned only if it
/// fully describes the index key.
pub(crate) fn indexes_query() -> String {
    format!(
        "SELECT i.indrelid::int8 AS relation, ic.relname AS name, ic.oid::regclass::text AS sql, \
         i.indisunique OR i.indisexclusion AS unique, i.indisvalid OR t.relkind = 'p' AS valid, \
         {} || {INDEX_STATISTICS} AS definition, \
         CASE WHEN k.oid IS NOT NULL THEN format('ALTER TABLE ONLY %s ADD CONSTRAINT %I %s', \
         t.oid::regclass, k.conname, pg_get_constraintdef(k.oid)) || {INDEX_STATISTICS} END AS constraint, \
         {} AS options, (SELECT h.inhparent::regclass::text FROM pg_inherits h WHERE h.inhrelid = \
         i.indexrelid) AS parent, \
         pg_get_expr(i.indpred, i.indrelid) AS condition, \
         CASE WHEN am.amname = 'btree' AND i.indexprs IS NULL AND \
         i.indnatts = i.indnkeyatts AND ic.reloptions IS NULL AND NOT \
         coalesce(k.condeferrable, false) AND \
         NOT coalesce((to_jsonb(i) ->> 'indnullsnotdistinct')::bool, false) AND NOT EXISTS \
         (SELECT FROM generate_series(0, i.indnatts - 1) g JOIN pg_attribute a ON a.attrelid = \
         i.indrelid AND a.attnum = i.indkey[g] JOIN pg_opclass o ON o.oid = i.indclass[g] WHERE \
         NOT o.opcdefault OR i.indoption[g] NOT IN (0, 3) OR i.indcollation[g] <> a.attcollation) \
         THEN (SELECT json_agg(json_build_object('name', a.attname, 'descending', i.indoption[g] = \
         3) ORDER BY g) FROM generate_series(0, i.indnatts - 1) g JOIN pg_attribute a ON \
         a.attrelid = i.indrelid AND a.attnum = i.indkey[g]) END AS columns \
         FROM pg_index i JOIN pg_class ic ON ic.oid = i.indexrelid JOIN pg_class t ON t.oid = \
         i.indrelid JOIN pg_namespace n ON n.oid = t.relnamespace JOIN pg_am am ON am.oid = \
         ic.relam LEFT JOIN pg_constraint k ON k.conindid = i.indexrelid AND k.contype IN ('u', \
         'x') AND k.conrelid = i.indrelid \
         WHERE NOT i.indisprimary AND t.relkind IN ('r', 'p') AND {USER_SCHEMAS} \
         ORDER BY i.indrelid, k.oid IS NULL, ic.oid",
        index_definition("i", "ic", "t", "n"),
        options_sql("CASE WHEN k.oid IS NOT NULL THEN ic.reloptions END", "")
    )
}
