//! Builds the one statement that lists a database's contents.

use super::catalogs::{self, Listing, Place};
use crate::catalog::table_queries::{USER_SCHEMAS, is_chunk};
use crate::connection::quote::quote_literal;

/// The kinds in the queries below that inspection reads.
pub(crate) const OBJECT_KINDS: [&str; 7] = [
    "index",
    "large object",
    "security label",
    "subscription",
    "row level security of",
    "tablespace",
    "user mapping",
];

/// The entries that belong to an object but are not one row of a catalog. The columns are the kind
/// and name, the object's catalog and OID, and the OID of its relation.
const OBJECT_QUERIES: [&str; 7] = [
    "SELECT CASE WHEN i.indisvalid OR x.relkind = 'I' THEN 'index' ELSE 'invalid index' END, \
     x.relname, x.tableoid, x.oid, i.indrelid FROM pg_index i, LATERAL (SELECT tableoid, oid, relname, \
     relkind FROM pg_class WHERE oid = i.indexrelid OFFSET 0) x WHERE i.indexrelid >= 16384 AND NOT \
     i.indisprimary",
    "SELECT 'row level security of', oid::regclass, tableoid, oid, oid FROM pg_class WHERE \
     relrowsecurity OR relforcerowsecurity",
    "SELECT 'user mapping', format('%I on %I', usename, srvname), 'pg_user_mapping'::regclass, umid, \
     0 FROM pg_user_mappings",
    // WITH OIDS was removed in PostgreSQL 12.
    "SELECT 'hidden oid column of table', attrelid::regclass, 0, 0, attrelid FROM pg_attribute WHERE \
     current_setting('server_version_num')::int < 120000 AND attrelid >= 16384 AND attname = 'oid' \
     AND attnum < 0",
    "SELECT 'tablespace', (SELECT format('%I of %s', spcname, c.oid::regclass) FROM pg_tablespace \
     WHERE oid = c.reltablespace), 0, 0, \
     coalesce((SELECT indrelid FROM pg_index WHERE indexrelid = c.oid), c.oid) FROM pg_class c WHERE \
     c.oid >= 16384 AND c.reltablespace <> 0",
    // The sequence of an identity column.
    "SELECT 'comment on sequence', c.oid::regclass, 0, 0, d.refobjid FROM pg_class c, LATERAL (SELECT \
     refobjid FROM pg_depend WHERE classid = c.tableoid AND objid = c.oid AND deptype = 'i' OFFSET 0) \
     d WHERE c.relkind = 'S' AND obj_description(c.oid, 'pg_class') IS NOT NULL",
    "SELECT 'comment on schema', nspname, 0, 0, 0 FROM pg_namespace WHERE nspname IN ('public', \
     current_schema()) AND obj_description(oid, 'pg_namespace') <> 'standard public schema'",
];

/// An object query that only detects security labels, because the view that names them is slow.
pub(crate) const ANY_LABEL: &str = "SELECT 'security label', '', 0, 0, 0 FROM pg_seclabel LIMIT 1";
pub(crate) const NAMED_LABELS: &str = "SELECT 'security label', format('%I on %s %s', provider, objtype, \
    objname), classoid, objoid, CASE classoid WHEN 'pg_class'::regclass THEN objoid ELSE 0 END FROM \
    pg_seclabels WHERE objoid >= 16384 AND objtype NOT IN ('database', 'role', 'tablespace')";

/// The kind and name of the entries that belong to the database `db`.
const DATABASE_QUERIES: [&str; 8] = [
    // Only the creating transaction tells a user's policy, trigger or index on an extension's table
    // from the extension's own. pg_upgrade creates the extension without members, and loses that.
    "SELECT DISTINCT CASE d.classid WHEN 'pg_policy'::regclass THEN 'policy' ELSE 'object' END || ' \
     added to an extension', (pg_identify_object(d.classid, d.objid, 0)).identity FROM pg_extension x, \
     LATERAL (SELECT array_agg(DISTINCT xmin::text) AS scripts, array_agg(objid) FILTER (WHERE classid = \
     'pg_class'::regclass) AS relations FROM pg_depend WHERE refclassid = x.tableoid AND refobjid = \
     x.oid AND deptype = 'e') e, LATERAL (SELECT classid, objid FROM pg_depend WHERE refclassid = \
     'pg_class'::regclass AND refobjid = ANY (e.relations) AND deptype = 'a' AND xmin::text <> ALL \
     (e.scripts || x.xmin::text) OFFSET 0) d WHERE e.scripts && (x.xmin::text || ARRAY(SELECT \
     xmin::text FROM pg_depend WHERE classid = x.tableoid AND objid = x.oid)) AND d.classid = ANY \
     ('{pg_policy, pg_trigger, pg_rewrite, pg_class, pg_constraint, pg_attrdef}'::regclass[])",
    // Likewise for a table that joined an extension later, which CREATE EXTENSION does not restore.
    // Any other member with rows may be such a table too. TimescaleDB's are its catalog.
    "SELECT CASE WHEN d.is_known AND NOT d.is_own THEN 'table added to an extension' ELSE \
     'rows of extension table' END, d.objid::regclass FROM pg_extension x, LATERAL (SELECT \
     array_agg(xmin::text) || x.xmin::text AS scripts FROM pg_depend WHERE classid = x.tableoid \
     AND objid = x.oid) e, LATERAL (SELECT classid, objid, xmin::text = ANY (e.scripts) AS \
     is_own, bool_or(xmin::text = ANY (e.scripts)) OVER () AS is_known FROM pg_depend WHERE \
     refclassid = x.tableoid AND refobjid = x.oid AND deptype = 'e') d WHERE CASE WHEN d.classid = \
     'pg_class'::regclass AND d.objid <> ALL (coalesce(x.extconfig, '{}')) THEN (SELECT \
     pg_relation_size(oid) > 0 FROM pg_class WHERE oid = d.objid AND relkind = 'r' AND \
     relnamespace::regnamespace::text !~ '^_timescaledb_') END",
    "SELECT 'large object', 'contents' FROM pg_largeobject_metadata LIMIT 1",
    "SELECT CASE WHEN current_setting('is_superuser')::bool THEN 'subscription' ELSE \
     'unreadable subscription' END, quote_ident(subname) FROM db, pg_subscription WHERE subdbid = db.oid",
    // A cutover may set the skipped parameter.
    "SELECT 'database setting', split_part(setting, '=', 1) || coalesce(' of role ' || \
     nullif(setrole, 0)::regrole, '') FROM db, pg_db_role_setting, unnest(setconfig) setting WHERE \
     setdatabase = db.oid AND setting !~ '^default_transaction_read_only='",
    "SELECT 'comment on database', datname FROM db, pg_shdescription WHERE objoid = db.oid AND \
     objoid >= 16384",
    "SELECT 'security label of database', provider FROM db, pg_shseclabel \
     WHERE objoid = db.oid",
    // pg_shdepend omits PUBLIC and the roles that come with the server.
    "SELECT 'owners and privileges', '' FROM db WHERE EXISTS (SELECT FROM pg_shdepend WHERE dbid = \
     db.oid AND deptype IN ('a', 'o') AND pg_get_userbyid(refobjid) <> current_user) OR EXISTS (SELECT \
     FROM pg_default_acl) OR EXISTS (SELECT FROM (SELECT tableoid, oid, relacl FROM pg_class WHERE oid \
     >= 16384 UNION ALL SELECT tableoid, oid, proacl FROM pg_proc WHERE oid >= 16384 AND proname !~ \
     '^sterna_gate_' UNION ALL SELECT tableoid, oid, typacl FROM pg_type WHERE oid >= 16384 UNION ALL \
     SELECT tableoid, oid, nspacl FROM pg_namespace WHERE nspname NOT IN ('information_schema', \
     'sterna')) o(class, id, acl) WHERE acl IS NOT NULL AND acl IS DISTINCT FROM (SELECT initprivs FROM \
     pg_init_privs WHERE objoid = id AND classoid = class AND objsubid = 0))",
];

/// Returns the query for all entries. Its columns are the catalog or kind, the code within the
/// catalog, the name, and the full name of the table.
///
/// `OFFSET 0` forces an index lookup for each entry. With the outdated statistics that follow the
/// creation of many tables, a join may take quadratic time.
pub(crate) fn entries_query(default_schema: &str, labels: &'static str) -> String {
    let others = OBJECT_QUERIES.into_iter().chain([labels]).map(|sql| {
        format!(
            "SELECT kind::text, '', name::text, class::oid, id::oid, 0::oid, relation::oid FROM ({sql}) \
             q(kind, name, class, id, relation)"
        )
    });
    let objects =
        Vec::from_iter(catalogs::listings().map(listing_query).chain(others)).join(" UNION ALL ");
    let unknown = unknown_catalogs_query();
    let global = DATABASE_QUERIES.into_iter().chain([unknown.as_str()]);
    let global = String::from_iter(global.map(|sql| {
        format!(" UNION ALL SELECT kind::text, '', name::text, NULL FROM ({sql}) q(kind, name)")
    }));
    let (schema, is_chunk) = (quote_literal(default_schema), is_chunk("c.oid"));
    format!(
        "WITH db AS (SELECT oid, datname FROM pg_database WHERE datname = current_database()) \
         SELECT o.origin, o.code, o.name, CASE WHEN c.relkind IN ('r', 'p') THEN concat_ws('.', \
         nullif(n.nspname::text, {schema}), c.relname) END \
         FROM ({objects} OFFSET 0) o(origin, code, name, class, id, namespace, relation) \
         LEFT JOIN LATERAL (SELECT tableoid, oid, relname, relkind, relnamespace FROM pg_class WHERE oid \
         = o.relation OFFSET 0) c ON true \
         LEFT JOIN LATERAL (SELECT nspname FROM pg_namespace WHERE oid = coalesce(c.relnamespace, \
         o.namespace) OFFSET 0) n ON true \
         WHERE (n.nspname IS NULL OR n.nspname = 'sterna' OR (n.nspname = 'pg_catalog' AND c.oid IS \
         NULL) OR ({USER_SCHEMAS})) \
         AND NOT EXISTS (SELECT FROM pg_depend WHERE classid = o.class AND objid = o.id AND objsubid = 0 \
         AND deptype IN ('e', 'i') OFFSET 0) \
         AND (c.oid IS NULL OR (concat(n.nspname, '.', c.relname) !~ \
         '(^sterna[.]|[.]sterna_)(fence|ledger|follow)$' AND NOT ({is_chunk}) AND NOT EXISTS (SELECT FROM \
         pg_depend WHERE classid = c.tableoid AND objid = c.oid AND deptype = 'e' OFFSET 0))){global} \
         ORDER BY 1, 3, 4"
    )
}

fn listing_query(listing: Listing) -> String {
    let Listing {
        catalog,
        name,
        code,
        ..
    } = listing;
    let (schema, relation) = match listing.place {
        Place::Database => ("0", "0"),
        Place::Schema(schema) => (schema, "0"),
        Place::Relation(relation) => ("0", relation),
    };
    format!(
        "SELECT '{catalog}'::text, ({code})::text, {name}::text, '{catalog}'::regclass::oid, x.oid, \
         {schema}::oid, {relation}::oid FROM {catalog} x WHERE x.oid >= 16384 AND ({code})::text IS NOT NULL"
    )
}

/// Lists each unclassified catalog, and those of its objects that `pg_depend` has.
fn unknown_catalogs_query() -> String {
    let known = Vec::from_iter(catalogs::names()).join(",");
    format!(
        "SELECT u.* FROM (SELECT oid, relname FROM pg_class WHERE oid < 16384 AND relnamespace = \
         'pg_catalog'::regnamespace AND relkind = 'r' AND relname <> ALL ('{{{known}}}') OFFSET 0) k, \
         LATERAL (SELECT 'catalog'::text, k.relname::text UNION SELECT type, identity FROM pg_depend, \
         pg_identify_object(classid, objid, 0) WHERE classid = k.oid AND objid >= 16384) u"
    )
}
