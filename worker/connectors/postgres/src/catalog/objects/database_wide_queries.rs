//! Catalog queries for foreign data, publications, subscriptions, security labels and event
//! triggers, which are all created after the data.
//!
//! A definition has a placeholder for each secret. Only [`secrets_query`] reads the values.

use common::schema::restricted_objects::{ALL_LARGE_OBJECTS, LARGE_OBJECT, SECRET_PLACEHOLDER};

use super::pre_data_queries::{ObjectQuery, comment_sql, function_options, select_list};
use super::server_extension_queries::{ObjectKind, in_user_schema};
use crate::catalog::table_queries::not_in_extension;

/// Condition on the option `o`. Wrappers name their options freely, and some take connection
/// strings.
const IS_SECRET: &str = "(o.option_value !~* '^(true|false|on|off|0|1)$' AND (o.option_name ~* \
    'pass|pwd|secret|token|key|credential' OR o.option_value ~* \
    '(password|pwd|secret|token|key) *=|://[^/ ]*:[^/ ]*@'))";
/// The same for a user mapping, whose purpose is to hold credentials.
const IS_MAPPING_SECRET: &str =
    "o.option_name NOT IN ('user', 'username', 'password_required', 'use_scram_passthrough')";
const MAPPING_NAME: &str = "format('%I on %I', x.usename, x.srvname)";
const MAPPING_CLAUSE: &str = "format('FOR %I SERVER %I', x.usename, x.srvname)";
const IS_USER_PUBLICATION: &str = "pubname !~ '^sterna_[0-9a-f]{32}$'";
/// Only a superuser can read a subscription's connection string.
pub(crate) const READABLE_SUBSCRIPTIONS: &str = "pg_subscription s WHERE current_setting('is_superuser')::bool \
    AND s.subdbid = (SELECT oid FROM pg_database WHERE datname = current_database())";

fn options_clause(array: &str, is_secret: &str) -> String {
    format!(
        "(SELECT 'OPTIONS (' || string_agg(format('%I %L', o.option_name, CASE WHEN {is_secret} THEN \
         '{SECRET_PLACEHOLDER}' ELSE o.option_value END), ', ' ORDER BY o.option_name COLLATE \"C\") || \
         ')' FROM pg_options_to_table({array}) o)"
    )
}

/// Returns the query for the title of each object with secrets, and the statement that sets them.
pub(crate) fn secrets_query(with_subscriptions: bool) -> String {
    let part = |title: &str, object: &str, from: &str, is_secret: &str| {
        format!(
            "SELECT {title}, format('ALTER %s OPTIONS (%s)', min({object}), string_agg(format('SET %I \
             %L', o.option_name, o.option_value), ', ')) FROM {from} o WHERE {is_secret} GROUP BY 1"
        )
    };
    let wrapper = "'foreign data wrapper ' || quote_ident(fdwname)";
    let table = "'foreign table ' || ftrelid::regclass";
    let mut parts = vec![
        part(
            wrapper,
            wrapper,
            "pg_foreign_data_wrapper, pg_options_to_table(fdwoptions)",
            IS_SECRET,
        ),
        part(
            "'foreign server ' || quote_ident(srvname)",
            "'SERVER ' || quote_ident(srvname)",
            "pg_foreign_server, pg_options_to_table(srvoptions)",
            IS_SECRET,
        ),
        part(
            table,
            table,
            "pg_foreign_table, pg_options_to_table(ftoptions)",
            IS_SECRET,
        ),
        part(
            &format!("'user mapping ' || {MAPPING_NAME}"),
            &format!("'USER MAPPING ' || {MAPPING_CLAUSE}"),
            "pg_user_mappings x, pg_options_to_table(x.umoptions)",
            IS_MAPPING_SECRET,
        ),
    ];
    if with_subscriptions {
        parts.push(format!(
            "SELECT 'subscription ' || quote_ident(s.subname), format('ALTER SUBSCRIPTION %I CONNECTION \
             %L', s.subname, s.subconninfo) FROM {READABLE_SUBSCRIPTIONS}"
        ));
    }
    parts.join(" UNION ALL ")
}

/// Returns the queries for the objects that views may read.
pub(crate) fn foreign_data_queries() -> Vec<ObjectQuery> {
    vec![wrappers(), servers(), user_mappings(), foreign_tables()]
}

/// Returns the queries for the objects that follow all others.
pub(crate) fn final_queries() -> Vec<ObjectQuery> {
    vec![
        security_labels(),
        publications(),
        publication_tables(),
        publication_schemas(),
        subscriptions(),
        large_objects(),
        event_triggers(),
    ]
}

fn wrappers() -> ObjectQuery {
    let create = format!(
        "concat_ws(' ', 'CREATE FOREIGN DATA WRAPPER', quote_ident(x.fdwname), {}, {})",
        function_options(&[("HANDLER", "x.fdwhandler"), ("VALIDATOR", "x.fdwvalidator")]),
        options_clause("x.fdwoptions", IS_SECRET)
    );
    ObjectKind {
        kind: "foreign data wrapper",
        catalog: "pg_foreign_data_wrapper",
        name: "quote_ident(x.fdwname)",
        condition: "true",
    }
    .query(&[&create])
}

fn servers() -> ObjectQuery {
    let create = format!(
        "concat_ws(' ', 'CREATE SERVER', quote_ident(x.srvname), 'TYPE ' || quote_literal(x.srvtype), \
         'VERSION ' || quote_literal(x.srvversion), 'FOREIGN DATA WRAPPER', (SELECT \
         quote_ident(fdwname) FROM pg_foreign_data_wrapper WHERE oid = x.srvfdw), {})",
        options_clause("x.srvoptions", IS_SECRET)
    );
    ObjectKind {
        kind: "foreign server",
        catalog: "pg_foreign_server",
        name: "quote_ident(x.srvname)",
        condition: "true",
    }
    .query(&[&create])
}

/// The view shows NULL for the options that the account may not read, as it does for none.
fn user_mappings() -> ObjectQuery {
    let create = format!(
        "concat_ws(' ', 'CREATE USER MAPPING', {MAPPING_CLAUSE}, coalesce({}, CASE WHEN NOT \
         current_setting('is_superuser')::bool THEN '/* {SECRET_PLACEHOLDER} */' END))",
        options_clause("x.umoptions", IS_MAPPING_SECRET)
    );
    let undo = format!("'DROP USER MAPPING IF EXISTS ' || {MAPPING_CLAUSE}");
    let sql = format!(
        "SELECT {}, x.umid::int8 AS at FROM pg_user_mappings x ORDER BY x.umid",
        select_list("'user mapping'", MAPPING_NAME, "NULL", &[&create], &undo)
    );
    ObjectQuery::new("pg_foreign_server", sql)
}

fn foreign_tables() -> ObjectQuery {
    let name = "x.oid::regclass::text";
    let columns = "a.attrelid = x.oid AND a.attnum > 0 AND NOT a.attisdropped";
    let create = format!(
        "(SELECT format('CREATE FOREIGN TABLE %s (%s) SERVER %I%s', {name}, (SELECT string_agg(\
         concat_ws(' ', quote_ident(a.attname), format_type(a.atttypid, a.atttypmod), {}, CASE WHEN \
         a.attcollation <> t.typcollation THEN 'COLLATE ' || regcollation(a.attcollation) END, CASE \
         a.attgenerated WHEN '' THEN 'DEFAULT ' || pg_get_expr(d.adbin, d.adrelid) ELSE format('GENERATED \
         ALWAYS AS (%s)%s', pg_get_expr(d.adbin, d.adrelid), CASE a.attgenerated WHEN 's' THEN ' STORED' \
         END) END, (SELECT 'CONSTRAINT ' || quote_ident(k.conname) FROM pg_constraint k WHERE k.conrelid = \
         x.oid AND k.contype = 'n' AND k.conkey[1] = a.attnum AND k.conname <> x.relname || '_' || a.attname || \
         '_not_null'), CASE WHEN a.attnotnull THEN 'NOT NULL' END), ', ' ORDER BY a.attnum) FROM pg_attribute a \
         JOIN pg_type t ON t.oid = a.atttypid LEFT JOIN pg_attrdef d ON d.adrelid = a.attrelid AND d.adnum \
         = a.attnum WHERE {columns}), s.srvname, ' ' || {}) FROM pg_foreign_table f JOIN pg_foreign_server \
         s ON s.oid = f.ftserver WHERE f.ftrelid = x.oid)",
        options_clause("a.attfdwoptions", "false"),
        options_clause("f.ftoptions", IS_SECRET)
    );
    let checks = format!(
        "(SELECT string_agg(format('ALTER TABLE %s ADD CONSTRAINT %I %s', {name}, k.conname, \
         pg_get_constraintdef(k.oid)), E';\\n' ORDER BY k.conname) FROM pg_constraint k WHERE k.conrelid = \
         x.oid AND k.contype = 'c' AND k.convalidated)"
    );
    let parents = format!(
        "(SELECT string_agg(CASE WHEN x.relispartition THEN format('ALTER TABLE %s ATTACH PARTITION %s %s', \
         i.inhparent::regclass, {name}, pg_get_expr(x.relpartbound, x.oid)) ELSE format('ALTER TABLE %s \
         INHERIT %s', {name}, i.inhparent::regclass) END, E';\\n' ORDER BY i.inhseqno) FROM pg_inherits i \
         WHERE i.inhrelid = x.oid)"
    );
    let settings = format!(
        "(SELECT string_agg(v.sql, E';\\n' ORDER BY a.attnum, v.n) FROM pg_attribute a, LATERAL (VALUES (1, \
         format('COMMENT ON COLUMN %s.%I IS ', {name}, a.attname) || quote_literal(col_description(x.oid, \
         a.attnum))), (2, format('ALTER TABLE %s ALTER %I SET STATISTICS ', {name}, a.attname) || \
         nullif(a.attstattarget, -1))) v(n, sql) WHERE {columns})"
    );
    let mut query = ObjectKind {
        kind: "foreign table",
        catalog: "pg_class",
        name,
        condition: &format!("x.relkind = 'f' AND {}", in_user_schema("x.rel")),
    }
    .filtered("relkind = 'f'", &[&create, &checks, &parents, &settings]);
    query.sql = format!(
        "SELECT kind, name, statements, undo, at AS own, (SELECT min(inhparent::int8) FROM pg_inherits \
         WHERE inhrelid = at::oid) AS relation FROM ({}) q ORDER BY at",
        query.sql
    );
    query
}

fn security_labels() -> ObjectQuery {
    let name = "format('%I on %s %s', x.provider, x.objtype, x.objname)";
    let create = "format('SECURITY LABEL FOR %I ON %s %s IS %L', x.provider, upper(x.objtype), \
                  x.objname, x.label)";
    let relation = "(CASE WHEN x.classoid = 'pg_class'::regclass THEN x.objoid END)";
    ObjectQuery {
        precheck: "pg_seclabel".to_owned(),
        sql: format!(
            "SELECT {} FROM pg_seclabels x WHERE x.objtype NOT IN ('database', 'role', 'tablespace', \
             'large object') AND NOT EXISTS (SELECT FROM pg_depend e WHERE e.classid = x.classoid AND \
             e.objid = x.objoid AND e.deptype = 'e') ORDER BY 2",
            select_list("'security label'", name, relation, &[create], "")
        ),
    }
}

fn publications() -> ObjectQuery {
    let create = "format('CREATE PUBLICATION %I%s WITH (publish = %L%s%s)', x.pubname, CASE WHEN \
         x.puballtables THEN ' FOR ALL TABLES' END, concat_ws(', ', CASE WHEN x.pubinsert THEN 'insert' \
         END, CASE WHEN x.pubupdate THEN 'update' END, CASE WHEN x.pubdelete THEN 'delete' END, CASE WHEN \
         to_jsonb(x) ->> 'pubtruncate' = 'true' THEN 'truncate' END), CASE WHEN x.pubviaroot THEN ', \
         publish_via_partition_root = true' END, CASE WHEN to_jsonb(x) ->> 'pubgencols' = 's' THEN ', \
         publish_generated_columns = stored' END)";
    ObjectKind {
        kind: "publication",
        catalog: "pg_publication",
        name: "quote_ident(x.pubname)",
        condition: IS_USER_PUBLICATION,
    }
    .filtered(IS_USER_PUBLICATION, &[create])
}

/// Each table of a publication is an object of its own, so that it can be left out with its table.
fn publication_tables() -> ObjectQuery {
    let name = "format('%I on %s', pubname, x.prrelid::regclass)";
    let create = "format('ALTER PUBLICATION %I ADD TABLE ONLY %s%s%s', pubname, x.prrelid::regclass, \
         (SELECT ' (' || string_agg(quote_ident(attname), ', ' ORDER BY attnum) || ')' FROM pg_attribute \
         WHERE attrelid = x.prrelid AND attnum = ANY (prattrs)), ' WHERE (' || pg_get_expr(prqual, \
         x.prrelid) || ')')";
    let undo = "format('ALTER PUBLICATION %I DROP TABLE ONLY %s', pubname, x.prrelid::regclass)";
    // The outer columns take the place of those that the catalog lacks before PostgreSQL 15.
    let sql = format!(
        "SELECT q.* FROM (SELECT NULL::int2vector AS prattrs, NULL::pg_node_tree AS prqual) absent, \
         LATERAL (SELECT {}, x.oid::int8 AS at FROM pg_publication_rel x JOIN pg_publication p ON p.oid = \
         x.prpubid WHERE {IS_USER_PUBLICATION} AND {}) q ORDER BY at",
        select_list("'publication table'", name, "x.prrelid", &[create], undo),
        not_in_extension("pg_publication", "p.oid")
    );
    ObjectQuery::filtered("pg_publication", IS_USER_PUBLICATION, sql)
}

fn publication_schemas() -> ObjectQuery {
    let statement = |verb: &str| {
        format!(
            "format('ALTER PUBLICATION %I {verb} TABLES IN SCHEMA %s', pubname, coalesce(quote_ident(\
             nullif(n.nspname, current_schema())), 'CURRENT_SCHEMA'))"
        )
    };
    let name = "format('%I on %I', pubname, n.nspname)";
    let sql = format!(
        "SELECT {}, x.oid::int8 AS at FROM pg_publication_namespace x JOIN pg_publication p ON p.oid = \
         x.pnpubid JOIN pg_namespace n ON n.oid = x.pnnspid WHERE {IS_USER_PUBLICATION} ORDER BY x.oid",
        select_list(
            "'publication schema'",
            name,
            "NULL",
            &[&statement("ADD")],
            &statement("DROP")
        )
    );
    let precheck = format!(
        "{IS_USER_PUBLICATION} AND to_regclass('pg_catalog.pg_publication_namespace') IS NOT NULL"
    );
    ObjectQuery::filtered("pg_publication", &precheck, sql)
}

/// A subscription is created disabled and without contacting its publisher. It has no undo
/// statement, because dropping it would drop the publisher's slot.
fn subscriptions() -> ObjectQuery {
    let name = "quote_ident(s.subname)";
    let create = format!(
        "format('CREATE SUBSCRIPTION %I CONNECTION ''password={SECRET_PLACEHOLDER}'' PUBLICATION %s WITH \
         (connect = false, slot_name = %s%s)', s.subname, (SELECT string_agg(quote_ident(p), ', ') FROM \
         unnest(s.subpublications) p), coalesce(quote_literal(s.subslotname), 'NONE'), (SELECT string_agg(\
         format(', %s = %L', k.option, CASE WHEN k.option = 'two_phase' OR j.value = 't' THEN 'true' WHEN \
         j.value = 'p' THEN 'parallel' WHEN j.value = 'f' THEN 'false' ELSE j.value END), '' ORDER BY \
         k.option) FROM jsonb_each_text(to_jsonb(s)) j JOIN (VALUES ('subbinary', 'binary', 'false'), \
         ('substream', 'streaming', ''), ('subtwophasestate', 'two_phase', 'd'), ('subdisableonerr', \
         'disable_on_error', 'false'), ('subpasswordrequired', 'password_required', 'true'), \
         ('subrunasowner', 'run_as_owner', 'false'), ('suborigin', 'origin', 'any'), ('subfailover', \
         'failover', 'false'), ('subsynccommit', 'synchronous_commit', 'off')) k(key, option, usual) ON \
         k.key = j.key AND k.usual <> j.value))"
    );
    let comment = comment_sql(
        "SUBSCRIPTION",
        name,
        "obj_description(s.oid, 'pg_subscription')",
    );
    ObjectQuery {
        precheck: READABLE_SUBSCRIPTIONS.to_owned(),
        sql: format!(
            "SELECT {} FROM {READABLE_SUBSCRIPTIONS} ORDER BY 2",
            select_list("'subscription'", name, "NULL", &[&create, &comment], "")
        ),
    }
}

fn large_objects() -> ObjectQuery {
    let (kind, name) = (
        format!("'{LARGE_OBJECT}'::text"),
        format!("'{ALL_LARGE_OBJECTS}'::text"),
    );
    let remark = "'/* large objects, with their OIDs */'";
    ObjectQuery {
        precheck: "pg_largeobject_metadata".to_owned(),
        sql: format!(
            "SELECT {}",
            select_list(&kind, &name, "NULL", &[remark], "")
        ),
    }
}

fn event_triggers() -> ObjectQuery {
    let create = "format('CREATE EVENT TRIGGER %I ON %I%s EXECUTE PROCEDURE %s', x.evtname, x.evtevent, \
         (SELECT ' WHEN TAG IN (' || string_agg(quote_literal(t), ', ') || ')' FROM unnest(x.evttags) t), \
         x.evtfoid::regprocedure)";
    let enabled = "format('ALTER EVENT TRIGGER %I ', x.evtname) || CASE x.evtenabled WHEN 'D' THEN \
                   'DISABLE' WHEN 'A' THEN 'ENABLE ALWAYS' WHEN 'R' THEN 'ENABLE REPLICA' END";
    ObjectKind {
        kind: "event trigger",
        catalog: "pg_event_trigger",
        name: "quote_ident(x.evtname)",
        condition: "true",
    }
    .query(&[create, enabled])
}
