//! Builds the schema poll query: one statement that covers all job tables and returns those that
//! may have changed.

use common::plan::TablePlan;

use super::includes_partitions;
use crate::cdc::decode::tuple_decoder::source_key;
use crate::cdc::external_publication::ExternalPublication;
use crate::cdc::position::PolledCatalogState;
use crate::connection::quote::quote_literal;
use crate::connection::session::PgEndpoint;
use crate::connection::version::{Feature, ServerVersion};

/// Returns an SQL condition that holds if a catalog row written by `xid` is newer than the previous
/// poll. The cheap `age` test comes first and excludes most rows. The 32-bit ID is then widened to
/// the 64 bits that snapshots use.
fn new(xid: &str) -> String {
    format!(
        "(age({xid}) BETWEEN 0 AND w.age AND NOT pg_visible_in_snapshot((w.next - ((w.next - \
         {xid}::text::int8) & 4294967295))::text::xid8, w.seen))"
    )
}

/// Returns an SQL condition that holds if `condition` does for the OID of each relation under which
/// table `t` is published.
fn for_published_relations(version: ServerVersion, condition: impl Fn(&str) -> String) -> String {
    if version.has(Feature::PublishedPartitionedTables) {
        return condition("t.oid");
    }
    format!(
        "t.no NOT IN (SELECT h.no FROM h WHERE h.relkind = 'r' AND NOT ({}))",
        condition("h.oid")
    )
}

/// Returns an SQL condition that holds if table `t` is in the job's own publication.
pub fn in_own_publication(name: &str, version: ServerVersion) -> String {
    let is_listed = for_published_relations(version, |oid| {
        format!(
            "EXISTS (SELECT FROM pg_publication_rel r JOIN pg_publication p ON p.oid = r.prpubid \
             WHERE r.prrelid = {oid} AND p.pubname = {})",
            quote_literal(name)
        )
    });
    // A partitioned table need not be published if its partitions are separate job tables.
    format!("coalesce(t.relkind = 'p' AND NOT t.whole, false) OR {is_listed}")
}

/// Returns an SQL condition that holds if a DBA's publication has delivered all changes of table `t`
/// since the previous poll.
pub fn in_external_publication(
    publication: ExternalPublication<'_>,
    version: ServerVersion,
) -> String {
    let is_old = |xid: &str| format!("NOT (SELECT {} FROM w)", new(xid));
    format!(
        "coalesce(t.relkind = 'p' AND NOT t.whole, false) OR ({} AND t.no NOT IN (SELECT h.no FROM h \
         WHERE h.relkind = 'r' AND h.oid IN ({})))",
        for_published_relations(version, |oid| publication.stayed_published_sql(oid, is_old)),
        publication.filtered_tables_sql()
    )
}

/// Returns an SQL expression for the relations of table `t` that may have been unlogged since the
/// previous poll: a JSON array with each one's name, if the role can read it, and the transaction that
/// rewrote it, if its indexes were then built empty.
///
/// The server refuses SET UNLOGGED only for a relation that a publication lists. SET LOGGED leaves no
/// trace but new files for the relation and its indexes. TRUNCATE, which is published, does the same,
/// but numbers them consecutively, whereas a rewrite uses the next number for a transient row type.
pub fn rewritten_relations() -> String {
    format!(
        "(SELECT json_object_agg(r.no, r.names) FROM (SELECT h.no, json_agg(json_build_array(CASE WHEN \
         has_table_privilege(h.oid, 'SELECT') AND has_schema_privilege(c.relnamespace, 'USAGE') THEN \
         h.oid::regclass::text END, CASE WHEN (SELECT max(x.reltuples) FROM pg_index i JOIN pg_class x \
         ON x.oid = i.indexrelid WHERE i.indrelid = h.oid AND i.indisvalid AND i.indisunique AND \
         i.indpred IS NULL) <= 0 THEN h.changed_by::text::int8 END)) \
         AS names FROM w, h JOIN pg_class c ON c.oid = h.oid WHERE \
         h.relkind = 'r' AND h.relfilenode <> h.oid AND {} AND NOT EXISTS (SELECT FROM \
         pg_publication_rel p WHERE p.prrelid = h.oid AND NOT {}) AND NOT EXISTS (SELECT FROM \
         pg_class x WHERE x.oid = ANY (c.reltoastrelid || ARRAY(SELECT i.indexrelid FROM pg_index i \
         WHERE i.indrelid = h.oid AND i.indisvalid)) AND (x.relfilenode::int8 = \
         h.relfilenode::int8 + 1 OR NOT {})) GROUP BY h.no) r) -> t.no::text",
        new("h.changed_by"),
        new("p.xmin"),
        new("x.xmin")
    )
}

/// Returns the poll query. Even without tables it takes a snapshot, so that a table created now and
/// added to the job later does not appear new to the next poll. `published` is the condition that
/// table `t` is published, and `rewrites` is [`rewritten_relations`] or NULL.
pub fn poll_query<'a>(
    host: &PgEndpoint,
    plans: impl Iterator<Item = (u32, &'a TablePlan)>,
    known: &PolledCatalogState,
    (published, rewrites): (&str, &str),
    version: ServerVersion,
) -> String {
    let list: Vec<String> = plans
        .map(|(no, plan)| planned_row(host, no, plan))
        .collect();
    if list.is_empty() {
        return "SELECT pg_current_snapshot()::text AS seen, '' AS objects, '[]'::json AS tables"
            .to_owned();
    }
    let oldest = known.snapshot.split(':').next().unwrap_or_default();
    let oldest = oldest.parse().map(|xid: u64| xid & 0xffff_ffff);
    // On the first poll, no row counts as new, but all columns are compared with the plan.
    let (age, seen, all) = match oldest {
        Ok(xid) => (format!("age('{xid}'::xid)"), known.snapshot.as_str(), false),
        Err(_) => ("-1".to_owned(), "3:3:", true),
    };
    let seen = quote_literal(seen);
    let (tables, columns, types, partitions) = (
        tables_cte(),
        changed_columns_cte(),
        changed_types_cte(),
        partitions_cte(),
    );
    let has_key = key_condition();
    let (files, may_have_new_file) = file_tracking_sql(version);
    format!(
        "WITH RECURSIVE w AS MATERIALIZED (SELECT {age} AS age, {seen}::pg_snapshot AS seen, \
         pg_snapshot_xmax(pg_current_snapshot())::text::int8 AS next), v(no, schema, name, whole, key, is_primary) AS \
         (VALUES {}), {tables}, {columns}, {types}, {partitions} SELECT pg_current_snapshot()::text AS \
         seen, (SELECT left(md5(string_agg(concat(t.no, ':', t.oid), ',' ORDER BY t.no)), 16) FROM t){files} AS \
         objects, (SELECT coalesce(json_agg(o), '[]') FROM (SELECT t.no, t.oid IS NOT NULL AS found, \
         coalesce(t.touched, false) AS is_touched, coalesce(t.renamed, false) AS is_renamed, coalesce(t.made, false) AS is_made, \
         coalesce(t.relispartition, false) AS is_partition, {published} AS is_published, a.made_again, \
         {may_have_new_file} AS may_have_new_file, {rewrites} AS rewrites, \
         t.no IN (SELECT h.no FROM h WHERE h.relkind = 'r' AND h.relpersistence <> 'p') AS is_unlogged, \
         {has_key} AS has_key, a.rewritten, CASE WHEN {all} OR a.no IS NOT NULL THEN (SELECT \
         coalesce(json_agg(json_build_array(b.attname, format_type(b.atttypid, b.atttypmod), b.attgenerated <> \
         '') ORDER BY b.attnum), '[]') FROM pg_attribute b WHERE b.attrelid = t.oid AND b.attnum > 0 AND NOT \
         b.attisdropped) END AS columns, y.types, l.before, l.now, l.came FROM t \
         LEFT JOIN a ON a.no = t.no LEFT JOIN y ON y.no = t.no LEFT JOIN l ON l.no = t.no) o WHERE {all} \
         OR NOT o.found OR o.is_touched OR NOT o.is_published OR o.columns IS NOT NULL OR o.types IS NOT \
         NULL OR o.now IS NOT NULL OR NOT o.has_key OR o.is_unlogged OR o.rewrites IS NOT NULL) AS tables",
        list.join(", ")
    )
}

/// If the server does not publish TRUNCATE, returns SQL that appends a hash of the tables' files to
/// that of their OIDs, and a condition that holds if table `t` may account for a change of that hash.
/// One hash for all tables keeps positions short.
fn file_tracking_sql(version: ServerVersion) -> (&'static str, String) {
    if version.has(Feature::PublishedTruncate) {
        return ("", "false".to_owned());
    }
    let hash = " || (SELECT left(md5(concat(array_agg(relfilenode ORDER BY oid))), 16) FROM h)";
    (
        hash,
        format!(
            "t.no IN (SELECT h.no FROM w, h WHERE h.relkind = 'r' AND h.relfilenode <> h.oid AND {})",
            new("h.changed_by")
        ),
    )
}

/// Returns a table's row in the CTE `v`.
fn planned_row(host: &PgEndpoint, no: u32, plan: &TablePlan) -> String {
    let key = source_key(plan);
    let columns: Vec<String> = key.iter().map(|name| quote_literal(name)).collect();
    format!(
        "({no}, {}, {}, {}, ARRAY[{}]::name[], {})",
        quote_literal(host.schema_of(plan.source.schema.as_deref())),
        quote_literal(&plan.source.name),
        includes_partitions(plan),
        columns.join(", "),
        key == plan.source.primary_key
    )
}

/// Returns an SQL condition that holds if table `t` still enforces its planned change key, if any.
/// A partitioned table that is copied as one table may do so through all its leaf partitions.
fn key_condition() -> String {
    format!(
        "(cardinality(t.key) = 0 OR {} OR (t.whole AND NOT EXISTS (SELECT FROM h WHERE h.no = t.no AND \
         h.relkind = 'r' AND NOT {})))",
        has_key_sql("t.oid", "false"),
        has_key_sql("h.oid", "h.came")
    )
}

/// Returns an SQL condition that holds if `relation` has a unique index on the key of table `t`.
/// `is_new` is the condition that the relation was attached since the previous poll.
///
/// A constraint created since the previous poll does not count, because rows may have shared a key
/// before that. Its age is that of its column dependencies, which REINDEX and renaming preserve.
fn has_key_sql(relation: &str, is_new: &str) -> String {
    format!(
        "(SELECT count(*) > 0 FROM pg_index i WHERE i.indrelid = {relation} AND \
         (i.indisprimary OR NOT t.is_primary) AND (i.indisunique OR i.indisexclusion) AND \
         (i.indisvalid OR t.relkind = 'p') AND i.indpred IS NULL AND t.key = ARRAY(SELECT (SELECT \
         b.attname FROM pg_attribute b WHERE b.attrelid = i.indrelid AND b.attnum = k AND b.attnotnull) \
         FROM unnest(i.indkey[0:i.indnkeyatts - 1]) k) AND (SELECT count(*) = 0 FROM w, pg_depend x \
         JOIN pg_depend d ON d.classid = x.refclassid AND d.objid = x.refobjid WHERE x.classid = \
         'pg_class'::regclass AND x.objid = i.indexrelid AND x.deptype = 'i' AND d.refobjsubid > 0 \
         AND NOT {is_new} AND {}))",
        new("d.xmin")
    )
}

/// Returns the CTEs `t`, the job's tables, and `h`, the relations that store their rows, with the
/// transaction and command that attached each new partition.
fn tables_cte() -> String {
    format!(
        "t AS MATERIALIZED (SELECT v.no, v.whole, v.key, v.is_primary, c.oid, c.relkind, c.relispartition, {} AS touched, \
         EXISTS (SELECT FROM pg_attribute a WHERE a.attrelid = c.oid AND a.attnum = -1 AND {}) AS made, \
         EXISTS (SELECT FROM pg_type y WHERE y.oid = c.reltype AND {}) AS renamed \
         FROM w CROSS JOIN v LEFT JOIN (pg_namespace n JOIN pg_class c ON c.relnamespace = n.oid AND \
         c.relkind IN ('r', 'p')) ON n.nspname = v.schema AND c.relname = v.name), f(no, oid, came, xid, \
         command) AS (SELECT no, oid, false, NULL::xid, NULL::int8 FROM t WHERE oid IS NOT NULL UNION \
         ALL SELECT f.no, i.inhrelid, f.came OR {}, CASE WHEN f.came THEN f.xid ELSE i.xmin END, CASE \
         WHEN f.came THEN f.command ELSE i.cmin::text::int8 END FROM w, f JOIN t ON t.no = f.no AND \
         t.whole JOIN pg_inherits i ON i.inhparent = f.oid), h AS MATERIALIZED (SELECT f.*, c.relkind, \
         c.relpersistence, c.relfilenode, c.xmin AS changed_by, {} \
         AND age(c.relfrozenxid) BETWEEN 0 AND w.age AS rewritten FROM w, f JOIN pg_class c ON c.oid = \
         f.oid)",
        new("c.xmin"),
        new("a.xmin"),
        new("y.xmin"),
        new("i.xmin"),
        new("c.xmin")
    )
}

/// Returns the CTE `a`: the tables with changed `pg_attribute` rows. VACUUM FULL and CLUSTER also
/// rewrite a table and update the entries of columns with a fast default; only ALTER TABLE rewrites
/// the default itself, which distinguishes the cases.
fn changed_columns_cte() -> String {
    format!(
        "a AS (SELECT no, bool_or(made_again) AS made_again, bool_or(rewritten) AS rewritten FROM (SELECT \
         h.no, max(a.attnum) FILTER (WHERE NOT a.attisdropped) > min(a.attnum) FILTER (WHERE \
         a.attisdropped) AS made_again, bool_or(h.rewritten AND NOT EXISTS (SELECT FROM pg_attrdef d \
         WHERE d.adrelid = a.attrelid AND d.adnum = a.attnum AND NOT {})) AS rewritten FROM w, h JOIN \
         pg_attribute a ON a.attrelid = h.oid AND a.attnum > 0 WHERE NOT h.came AND {} GROUP BY h.no, \
         h.oid) r GROUP BY no)",
        new("d.xmin"),
        new("a.xmin")
    )
}

/// Returns the CTE `y`: the user-defined types, used by columns directly or nested, whose enum
/// values or attributes have changed.
fn changed_types_cte() -> String {
    format!(
        "u(no, oid) AS (SELECT t.no, a.atttypid FROM t JOIN pg_attribute a ON a.attrelid = t.oid AND \
         a.attnum > 0 AND a.atttypid >= 16384 UNION SELECT u.no, x.oid FROM u JOIN pg_type p ON p.oid = \
         u.oid CROSS JOIN LATERAL (SELECT unnest(ARRAY[p.typelem, p.typbasetype]) AS oid UNION ALL \
         SELECT b.atttypid FROM pg_attribute b WHERE b.attrelid = p.typrelid AND b.attnum > 0) x WHERE \
         x.oid >= 16384), y AS (SELECT u.no, json_agg(json_build_object('name', format_type(u.oid, NULL), \
         'labels', (SELECT array_agg(e.enumlabel::text ORDER BY e.enumsortorder) FROM pg_enum e WHERE \
         e.enumtypid = u.oid), 'is_renamed', EXISTS (SELECT FROM pg_enum e JOIN pg_enum o ON o.enumtypid = \
         e.enumtypid AND o.oid > e.oid WHERE e.enumtypid = u.oid AND {} AND NOT {}))) AS types FROM w, u WHERE EXISTS (SELECT FROM pg_enum e WHERE e.enumtypid \
         = u.oid AND {}) OR EXISTS (SELECT FROM pg_type p JOIN pg_attribute b ON b.attrelid = p.typrelid \
         AND b.attnum > 0 WHERE p.oid = u.oid AND {}) GROUP BY u.no)",
        new("e.xmin"),
        new("o.xmin"),
        new("e.xmin"),
        new("b.xmin")
    )
}

/// Returns the CTE `l`: the leaf partitions of each partitioned table that is copied as one table.
fn partitions_cte() -> String {
    "l AS (SELECT h.no, left(md5(coalesce(string_agg(h.oid::text, ',' ORDER BY h.oid) FILTER (WHERE \
     h.relkind = 'r' AND NOT h.came), '')), 16) AS before, left(md5(coalesce(string_agg(h.oid::text, ',' ORDER BY h.oid) FILTER \
     (WHERE h.relkind = 'r'), '')), 16) AS now, json_agg(json_build_object('name', h.oid::regclass::text, \
     'xid', h.xid::text, 'command', h.command)) FILTER (WHERE h.came AND h.relkind = 'r') AS came FROM h \
     JOIN t ON t.no = h.no AND t.whole GROUP BY h.no)"
        .to_owned()
}
