//! Builds the schema poll query: one statement that covers all job tables and returns those that
//! may have changed.

use common::base::id::TableNo;
use common::plan::TablePlan;

use super::includes_partitions;
use crate::catalog::table_queries::{is_hypertable, partition_tree_sql};
use crate::cdc::decode::tuple_decoder::source_key;
use crate::cdc::external_publication::ExternalPublication;
use crate::cdc::position::{is_later_snapshot, snapshot_age_sql};
use crate::cdc::schema_history::TableVersion;
use crate::connection::quote::quote_literal;
use crate::connection::session::PgEndpoint;
use crate::connection::version::{Feature, ServerVersion};

/// Returns an SQL condition that holds if a catalog row written by `xid` is newer than the previous
/// poll and the history of table `t`. The cheap `age` test comes first and excludes most rows. The
/// 32-bit ID is then widened to the 64 bits that snapshots use.
fn new(xid: &str) -> String {
    format!(
        "(age({xid}) BETWEEN 0 AND t.age AND NOT pg_visible_in_snapshot((t.next - ((t.next - \
         {xid}::text::int8) & 4294967295))::text::xid8, t.seen))"
    )
}

/// Returns an SQL condition that holds if relation `c` of table `t` may have a new file. A rewrite also
/// updates the entries of its indexes and its TOAST table.
fn has_new_file() -> String {
    format!(
        "(c.relkind = 'r' AND c.relfilenode <> c.oid AND {} AND c.relfilenode <> ALL (t.files) AND \
         (SELECT count(*) = 0 FROM pg_class x WHERE x.oid = ANY (c.reltoastrelid || ARRAY(SELECT \
         i.indexrelid FROM pg_index i WHERE i.indrelid = c.oid AND i.indisvalid)) AND NOT {}))",
        new("c.xmin"),
        new("x.xmin")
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
pub(crate) fn in_own_publication(name: &str, version: ServerVersion) -> String {
    let lists = |oid: &str| {
        format!(
            "EXISTS (SELECT FROM pg_publication_rel r JOIN pg_publication p ON p.oid = r.prpubid \
             WHERE r.prrelid = {oid} AND p.pubname = {})",
            quote_literal(name)
        )
    };
    let is_listed = for_published_relations(version, lists);
    // A partitioned table need not be published if its partitions are separate job tables.
    format!(
        "coalesce(t.relkind = 'p' AND NOT t.whole, false) OR {is_listed} OR (SELECT count(*) > 0 FROM \
         pg_inherits i WHERE t.relispartition AND i.inhrelid = t.oid AND NOT {} AND {})",
        new("i.xmin"),
        lists("ANY (ARRAY(SELECT relid::oid FROM pg_partition_ancestors(t.oid)))")
    )
}

/// Returns an SQL condition that holds if a DBA's publication has delivered all changes of table `t`
/// since the previous poll.
pub(crate) fn in_external_publication(
    publication: ExternalPublication<'_>,
    version: ServerVersion,
) -> String {
    let is_old = |xid: &str| format!("NOT {}", new(xid));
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
pub(crate) fn rewritten_relations() -> String {
    format!(
        "(SELECT json_object_agg(r.no, r.names) FROM (SELECT h.no, json_agg(json_build_array(CASE WHEN \
         has_table_privilege(h.oid, 'SELECT') AND has_schema_privilege(c.relnamespace, 'USAGE') THEN \
         h.oid::regclass::text END, CASE WHEN (SELECT max(x.reltuples) FROM pg_index i JOIN pg_class x \
         ON x.oid = i.indexrelid WHERE i.indrelid = h.oid AND i.indisvalid AND i.indisunique AND \
         i.indpred IS NULL) <= 0 THEN h.changed_by::text::int8 END)) \
         AS names FROM t JOIN h ON h.no = t.no JOIN pg_class c ON c.oid = h.oid WHERE \
         h.has_new_file AND NOT EXISTS (SELECT FROM \
         pg_publication_rel p WHERE p.prrelid = h.oid AND NOT {}) AND NOT EXISTS (SELECT FROM \
         pg_class x WHERE x.oid = ANY (c.reltoastrelid || ARRAY(SELECT i.indexrelid FROM pg_index i \
         WHERE i.indrelid = h.oid AND i.indisvalid)) AND x.relfilenode::int8 = \
         h.relfilenode::int8 + 1) GROUP BY h.no) r) -> t.no::text",
        new("p.xmin")
    )
}

/// Returns the poll query for a list of [`planned_row`]s and the previous poll's `snapshot`. Even
/// without tables it takes a snapshot, so that a table created now and added to the job later does not
/// appear new to the next poll. `published` is the condition that table `t` is published, and
/// `rewrites` is [`rewritten_relations`] or NULL. With `all`, it also describes unchanged tables.
pub(crate) fn poll_query(
    list: &[String],
    snapshot: &str,
    (published, rewrites): (&str, &str),
    all: bool,
    version: ServerVersion,
) -> String {
    if list.is_empty() {
        return "SELECT pg_current_snapshot()::text AS seen, '[]'::json AS objects, 0 AS metadata, '[]'::json AS tables"
            .to_owned();
    }
    // On the first poll, no row counts as new, but all columns are compared with the plan.
    let all = all || snapshot.is_empty();
    let age = snapshot_age_sql(snapshot);
    let seen = quote_literal(if snapshot.is_empty() {
        "3:3:"
    } else {
        snapshot
    });
    let ctes = [
        tables_cte(),
        changed_columns_cte(),
        changed_types_cte(),
        partitions_cte(),
    ]
    .join(", ");
    let (has_key, missing) = (key_condition(), missing_values());
    let is_hypertable = is_hypertable("t.oid");
    let (files, may_have_new_file) = file_tracking_sql(version);
    format!(
        "WITH RECURSIVE w AS MATERIALIZED (SELECT {age} AS age, {seen}::pg_snapshot AS seen, \
         pg_snapshot_xmax(pg_current_snapshot())::text::int8 AS next), v(no, schema, name, whole, key, \
         is_primary, oid, key_numbers, files, hash, age, seen) AS (VALUES {}), {ctes}, {METADATA_CTE} \
         SELECT pg_current_snapshot()::text AS \
         seen, ARRAY[(SELECT string_agg(concat(t.no, ':', t.oid), ',' ORDER BY t.no) FROM t){files}] AS \
         objects, (SELECT coalesce(abs(sum(m.hash)), 0) FROM m) AS metadata, \
         (SELECT coalesce(json_agg(o), '[]') FROM (SELECT t.no, t.oid IS NOT NULL AS found, \
         coalesce(t.touched, false) AS is_touched, t.renamed AS is_renamed, t.made AS is_made, \
         coalesce(t.relispartition, false) AS is_partition, {published} AS is_published, \
         {may_have_new_file} AS may_have_new_file, {rewrites} AS rewrites, {is_hypertable} IS TRUE AS is_hypertable, \
         t.no IN (SELECT h.no FROM h WHERE h.relkind = 'r' AND h.relpersistence <> 'p') AS is_unlogged, \
         {has_key} AS has_key, coalesce(a.rewritten, false) AS rewritten, CASE WHEN a.no IS NOT NULL THEN \
         {missing} END AS altered_columns, CASE WHEN t.oid IS NOT NULL AND ({all} OR a.no IS NOT NULL OR \
         m.hash <> t.hash) THEN {TABLE_VERSION} END AS version, y.types, l.before, l.now, l.came FROM t \
         LEFT JOIN a ON a.no = t.no LEFT JOIN y ON y.no = t.no LEFT JOIN l ON l.no = t.no \
         LEFT JOIN m ON m.no = t.no OFFSET 0) o WHERE \
         NOT o.found OR o.is_touched OR NOT o.is_published OR o.version IS NOT NULL OR o.types IS NOT \
         NULL OR o.now IS NOT NULL OR NOT o.has_key OR o.is_unlogged OR o.is_hypertable OR o.rewrites IS NOT NULL) AS tables",
        list.join(", ")
    )
}

/// The CTE `m`: each table's definition hash, the relations that store its rows, and its types.
const METADATA_CTE: &str = "m AS (SELECT no, coalesce(sum(hashtext(entry)), 0) AS hash, array_agg(relation) \
    FILTER (WHERE relation IS NOT NULL) AS relations, array_agg(type) FILTER (WHERE type IS NOT NULL) \
    AS types FROM (SELECT h.no, NULL::text AS entry, h.oid AS relation, NULL::oid AS type FROM h \
    UNION ALL SELECT u.no, concat(format_type(u.oid, NULL), (SELECT sum(hashtext(e.xmin::text)) FROM \
    pg_enum e WHERE e.enumtypid = u.oid)), NULL, u.oid FROM u \
    UNION ALL SELECT t.no, concat_ws(' ', t.oid, t.nspname, t.relname, \
    (SELECT sum(hashtext(b.xmin::text)) FROM pg_attribute b WHERE b.attrelid = t.oid AND b.attnum > 0), \
    (SELECT sum(d.oid::int8) FROM pg_attrdef d WHERE d.adrelid = t.oid), \
    (SELECT sum(hashtext(i.xmin::text)) FROM pg_inherits i WHERE i.inhrelid = t.oid), \
    (SELECT sum(hashtext(concat(i.indexrelid, i.indexrelid::regclass))) FROM pg_index i WHERE \
    i.indrelid = t.oid AND i.indisvalid), \
    (SELECT sum(hashtext((SELECT concat(s, s.seqrelid::regclass) FROM pg_sequence s WHERE s.seqrelid = \
    d.objid))) FROM pg_depend d WHERE d.refclassid = 'pg_class'::regclass AND d.refobjid = t.oid AND \
    d.classid = 'pg_class'::regclass)), NULL, NULL FROM t \
    UNION ALL SELECT t.no, k.xmin::text, NULL, NULL FROM t JOIN pg_constraint k ON k.conrelid = t.oid \
    AND k.contype <> 't') entries GROUP BY no)";

/// SQL expression for the [`TableVersion`] of table `t`.
const TABLE_VERSION: &str = "json_build_object('oid', t.oid::int8, 'schema', t.nspname, 'name', t.relname, \
    'definition_hash', m.hash, 'partitions_hash', l.now, \
    'attributes', ARRAY(SELECT json_build_array(b.attnum, b.attname, b.xmin::text::int8, b.attisdropped, \
    b.attgenerated <> '', format_type(b.atttypid, b.atttypmod), b.atttypid::int8, b.atttypmod, b.attlen, \
    (SELECT p.typcategory FROM pg_type p WHERE p.oid = b.atttypid)) FROM pg_attribute b WHERE \
    b.attrelid = t.oid AND b.attnum > 0 ORDER BY b.attnum), \
    'files', ARRAY(SELECT c.relfilenode::int8 FROM pg_class c WHERE c.relfilenode <> 0 AND c.oid = ANY \
    (m.relations || ARRAY(SELECT unnest(ARRAY(SELECT i.indexrelid FROM pg_index i WHERE i.indrelid = r.oid \
    AND i.indisunique AND i.indisvalid)) FROM unnest(m.relations) r(oid))) ORDER BY 1), \
    'enum_values', (SELECT coalesce(json_object_agg(e.oid, json_build_array(e.enumlabel, \
    ARRAY[p.oid::int8, p.typarray::int8])), '{}') FROM pg_enum e JOIN pg_type p ON p.oid = e.enumtypid \
    WHERE e.enumtypid = ANY (m.types)), \
    'has_reordered_partition', t.whole AND (SELECT count(DISTINCT ARRAY(SELECT b.attname FROM pg_attribute \
    b WHERE b.attrelid = r.oid AND b.attnum > 0 AND NOT b.attisdropped ORDER BY b.attnum)) > 1 FROM \
    unnest(m.relations) r(oid)))";

/// Returns an SQL expression that maps the number of each altered column of table `t` to its distinct
/// values in the rows that were stored before it was added, or to NULL if rewrites have erased them. A
/// new table partition without such a value may be younger than the column.
fn missing_values() -> String {
    format!(
        "(SELECT json_object_agg(b.attnum, (SELECT coalesce(json_agg(DISTINCT s.value) FILTER (WHERE \
         s.value IS NOT NULL OR NOT (s.erased OR s.came)), CASE WHEN bool_or(s.erased) IS NOT TRUE THEN \
         '[null]'::json END) FROM (SELECT CASE WHEN e.atthasmissing THEN convert_to(array_to_string(\
         e.attmissingval, ''), pg_client_encoding())::text END AS value, {} AS erased, c.oid <> t.oid AND \
         (SELECT count(*) > 0 FROM pg_inherits i WHERE i.inhrelid = c.oid AND {}) AS came FROM pg_class c \
         JOIN pg_attribute e ON e.attrelid = c.oid AND e.attname = b.attname WHERE c.relkind = 'r' AND \
         c.oid = ANY (t.oid || ARRAY(SELECT p.relid FROM {} p))) s)) FROM pg_attribute b WHERE \
         b.attrelid = t.oid AND b.attnum > 0 AND {})",
        has_new_file(),
        new("i.xmin"),
        partition_tree_sql("t.oid"),
        new("b.xmin")
    )
}

/// If the server does not publish TRUNCATE, returns SQL that appends the list of the tables' files to
/// that of their OIDs, and a condition that holds if table `t` may account for a change of their hash.
/// One hash for all tables keeps positions short.
fn file_tracking_sql(version: ServerVersion) -> (&'static str, &'static str) {
    if version.has(Feature::PublishedTruncate) {
        return ("", "false");
    }
    let files = ", (SELECT concat(array_agg(relfilenode ORDER BY oid)) FROM h)";
    (files, "t.no IN (SELECT h.no FROM h WHERE h.has_new_file)")
}

/// Returns a table's row in the CTE `v`. `known` is its planned version, and `snapshot` is the previous
/// poll's.
pub(crate) fn planned_row(
    host: &PgEndpoint,
    no: TableNo,
    plan: &TablePlan,
    known: Option<&TableVersion>,
    snapshot: &str,
) -> String {
    let key = source_key(plan);
    let columns: Vec<String> = key.iter().map(|name| quote_literal(name)).collect();
    let identity = known.map_or("NULL, NULL, '{}', NULL".to_owned(), |known| {
        let numbers = key.iter().filter_map(|name| known.column_named(name));
        let numbers = Vec::from_iter(numbers.map(|column| column.number.to_string())).join(",");
        let files = Vec::from_iter(known.files.iter().map(u32::to_string)).join(",");
        format!(
            "{}, '{{{numbers}}}', '{{{files}}}', {}",
            known.oid, known.definition_hash
        )
    });
    let since = match known.filter(|version| is_later_snapshot(&version.snapshot, snapshot)) {
        Some(known) => format!(
            "{}, {}",
            snapshot_age_sql(&known.snapshot),
            quote_literal(&known.snapshot)
        ),
        None => "NULL, NULL".to_owned(),
    };
    format!(
        "({}, {}, {}, {}, ARRAY[{}]::name[], {}, {identity}, {since})",
        no.0,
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
        has_key_sql("t.oid", "(t.relkind = 'p' AND NOT t.whole)"),
        has_key_sql("h.oid", "h.came")
    )
}

/// Returns an SQL condition that holds if `relation` has a unique index on the key of table `t`.
/// `is_new` is the condition that the relation had none of the job's rows at the previous poll.
///
/// A constraint created since the previous poll does not count, because rows may have shared a key
/// before that. Its age is that of its column dependencies, which REINDEX and renaming preserve.
/// Widening a column creates the constraint again, but keeps the file of its index.
fn has_key_sql(relation: &str, is_new: &str) -> String {
    format!(
        "(SELECT count(*) > 0 FROM pg_index i WHERE i.indrelid = {relation} AND \
         (i.indisprimary OR NOT t.is_primary) AND (i.indisunique OR i.indisexclusion) AND \
         (i.indisvalid OR t.relkind = 'p') AND i.indpred IS NULL AND t.key = ARRAY(SELECT (SELECT \
         b.attname FROM pg_attribute b WHERE b.attrelid = i.indrelid AND b.attnum = k AND b.attnotnull) \
         FROM unnest(i.indkey[0:i.indnkeyatts - 1]) k) AND (SELECT count(*) = 0 FROM pg_depend x \
         JOIN pg_depend d ON d.classid = x.refclassid AND d.objid = x.refobjid WHERE x.classid = \
         'pg_class'::regclass AND x.objid = i.indexrelid AND x.deptype = 'i' AND d.refobjsubid > 0 \
         AND NOT {is_new} AND {} AND (SELECT c.relfilenode FROM pg_class c WHERE c.oid = i.indexrelid) \
         <> ALL (t.files)))",
        new("d.xmin")
    )
}

/// Returns the CTEs `t`, the job's tables, and `h`, the relations that store their rows, with the
/// transaction and command that attached each new partition.
///
/// A job table is the table that has its name. Otherwise it is the table that has its OID, unless that
/// one has taken the name of another job table.
fn tables_cte() -> String {
    format!(
        "q AS MATERIALIZED (SELECT v.no, v.whole, v.key, v.is_primary, v.oid::int8::oid AS known, \
         v.key_numbers::int2[], v.files::oid[], v.hash::int8, coalesce(v.age::int4, w.age) AS age, \
         coalesce(v.seen::pg_snapshot, w.seen) AS seen, w.next, c.oid AS named FROM w CROSS JOIN v LEFT JOIN \
         (pg_namespace n JOIN pg_class c ON c.relnamespace = n.oid AND c.relkind IN ('r', 'p')) ON \
         n.nspname = v.schema AND c.relname = v.name), t AS MATERIALIZED (SELECT t.no, t.whole, \
         CASE WHEN c.oid = t.known THEN ARRAY(SELECT (SELECT b.attname FROM pg_attribute b WHERE \
         b.attrelid = c.oid AND b.attnum = k) FROM unnest(t.key_numbers) k) ELSE t.key END AS key, \
         t.is_primary, t.files, t.hash, t.age, t.seen, t.next, c.oid, n.nspname, c.relname, c.relkind, \
         c.relispartition, {} AS touched, coalesce(c.oid <> t.known, EXISTS (SELECT FROM pg_attribute a \
         WHERE a.attrelid = c.oid AND a.attnum = -1 AND {})) AS made, t.known IS NULL AND EXISTS (SELECT \
         FROM pg_type y WHERE y.oid = c.reltype AND {}) AS renamed FROM q t LEFT JOIN pg_class c ON c.oid = \
         coalesce(t.named, CASE WHEN t.known NOT IN (SELECT named FROM q WHERE named IS NOT NULL) THEN \
         t.known END) LEFT JOIN pg_namespace n ON n.oid = c.relnamespace), f(no, oid, came, xid, \
         command) AS (SELECT no, oid, false, NULL::xid, NULL::int8 FROM t WHERE oid IS NOT NULL UNION \
         ALL SELECT f.no, i.inhrelid, f.came OR {}, CASE WHEN f.came THEN f.xid ELSE i.xmin END, CASE \
         WHEN f.came THEN f.command ELSE i.cmin::text::int8 END FROM f JOIN t ON t.no = f.no AND \
         t.whole JOIN pg_inherits i ON i.inhparent = f.oid), h AS MATERIALIZED (SELECT f.*, c.relkind, \
         c.relpersistence, c.relfilenode, c.xmin AS changed_by, {} AS has_new_file FROM f JOIN t ON \
         t.no = f.no JOIN pg_class c ON c.oid = f.oid)",
        new("c.xmin"),
        new("a.xmin"),
        new("y.xmin"),
        new("i.xmin"),
        has_new_file()
    )
}

/// Returns the CTE `a`: the tables with changed `pg_attribute` rows. VACUUM FULL and CLUSTER also
/// rewrite a table and update the entries of columns with a fast default; only ALTER TABLE rewrites
/// the default itself, which distinguishes the cases.
fn changed_columns_cte() -> String {
    format!(
        "a AS (SELECT h.no, bool_or(r.rewritten) AS rewritten FROM t JOIN h ON h.no = t.no, LATERAL (SELECT \
         bool_or(h.has_new_file AND NOT EXISTS (SELECT FROM pg_attrdef d WHERE d.adrelid = a.attrelid AND \
         d.adnum = a.attnum AND NOT {})) AS rewritten FROM pg_attribute a WHERE a.attrelid = h.oid AND \
         a.attnum > 0 AND {}) r WHERE NOT h.came AND r.rewritten IS NOT NULL GROUP BY h.no)",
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
         e.enumtypid AND o.oid > e.oid WHERE e.enumtypid = u.oid AND {} AND NOT {}))) AS types FROM t JOIN u ON \
         u.no = t.no WHERE EXISTS (SELECT FROM pg_enum e WHERE e.enumtypid \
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
    "l AS (SELECT h.no, coalesce(string_agg(h.oid::text, ',' ORDER BY h.oid) FILTER (WHERE \
     h.relkind = 'r' AND NOT h.came), '') AS before, coalesce(string_agg(h.oid::text, ',' ORDER BY h.oid) FILTER \
     (WHERE h.relkind = 'r'), '') AS now, json_agg(json_build_object('name', h.oid::regclass::text, \
     'xid', h.xid::text, 'command', h.command)) FILTER (WHERE h.came AND h.relkind = 'r') AS came FROM h \
     JOIN t ON t.no = h.no AND t.whole GROUP BY h.no)"
        .to_owned()
}
