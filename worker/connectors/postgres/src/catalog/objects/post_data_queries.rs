//! Catalog queries for the objects that are created after the copy, because they need the rows or
//! would act on them: views, rules, triggers, policies and others. The result columns are the same
//! as for pre-data objects.

use connector_base::api::write_block::BLOCK_TRIGGER_PREFIX;

use super::pre_data_queries::{
    FIRST_USER_OID, ObjectQuery, comment_sql, select_list, strip_default_schema, user_object_filter,
};
use crate::catalog::table_queries::{
    COLUMN_COMPRESSION, COLUMN_STORAGE, INDEX_STATISTICS, index_definition, is_hypertable,
    options_sql,
};

/// Returns the queries for objects that are created after the copy, in approximate dependency
/// order.
pub(crate) fn post_data_queries() -> Vec<ObjectQuery> {
    let index_query = |condition: &str, sql| ObjectQuery {
        precheck: format!("pg_index WHERE {condition}"),
        sql,
    };
    let [policies, row_security] = row_security_queries();
    let mut queries = vec![
        ObjectQuery::filtered("pg_class", "relkind IN ('v', 'm')", views_query()),
        ObjectQuery::filtered("pg_class", "relkind = 'm'", view_refreshes_query()),
        ObjectQuery::filtered("pg_rewrite", "rulename <> '_RETURN'", rules_query()),
        ObjectQuery::filtered("pg_trigger", "NOT tgisinternal", triggers_query()),
        ObjectQuery::new("pg_policy", policies),
        ObjectQuery::filtered(
            "pg_class",
            "(relrowsecurity OR relforcerowsecurity)",
            row_security,
        ),
        ObjectQuery::new("pg_statistic_ext", statistics_query()),
        ObjectQuery::filtered(
            "pg_constraint",
            "NOT convalidated",
            not_valid_checks_query(),
        ),
        ObjectQuery::filtered("pg_class", "reltablespace <> 0", tablespaces_query()),
        index_query("indisreplident", replica_identities_query()),
        index_query("indisclustered", cluster_indexes_query()),
    ];
    queries.extend(comment_queries().into_iter().map(|sql| ObjectQuery {
        precheck: format!("pg_description WHERE objoid >= {FIRST_USER_OID}"),
        sql,
    }));
    queries
}

fn views_query() -> String {
    let name = "c.oid::regclass::text";
    let word = "CASE c.relkind WHEN 'm' THEN 'MATERIALIZED VIEW' ELSE 'VIEW' END";
    let create = format!(
        "format('CREATE %s %s%s%s AS %s%s', {word}, {name}, CASE WHEN am.amname <> 'heap' THEN ' \
         USING ' || quote_ident(am.amname) ELSE '' END, ' WITH (' || nullif(concat_ws(', ', {}, {}), '') \
         || ')', E'\\n' || \
         rtrim(pg_get_viewdef(c.oid), ';'), CASE c.relkind WHEN 'm' THEN E'\\nWITH NO DATA' ELSE \
         '' END)",
        options_sql("c.reloptions", ""),
        options_sql(
            "(SELECT t.reloptions FROM pg_class t WHERE t.oid = c.reltoastrelid)",
            "toast."
        )
    );
    let comment = format!(
        "CASE WHEN obj_description(c.oid, 'pg_class') IS NOT NULL THEN format('COMMENT ON %s %s \
         IS %L', {word}, {name}, obj_description(c.oid, 'pg_class')) END"
    );
    let undo = format!("format('DROP %s IF EXISTS %s', {word}, {name})");
    let columns = format!(
        "(SELECT array_agg(x.sql ORDER BY a.attnum, x.n) FROM pg_attribute a LEFT JOIN pg_attrdef \
         d ON d.adrelid = a.attrelid AND d.adnum = a.attnum CROSS JOIN LATERAL (VALUES (1, CASE \
         WHEN d.oid IS NOT NULL THEN format('ALTER VIEW %s ALTER COLUMN %I SET DEFAULT %s', {name}, \
         a.attname, pg_get_expr(d.adbin, d.adrelid)) END), (2, CASE WHEN col_description(c.oid, \
         a.attnum) IS NOT NULL THEN format('COMMENT ON COLUMN %s.%I IS %L', {name}, a.attname, \
         col_description(c.oid, a.attnum)) END)) x(n, sql) WHERE a.attrelid = c.oid AND a.attnum > \
         0 AND x.sql IS NOT NULL)"
    );
    let settings = format!(
        "(SELECT array_agg(format('ALTER MATERIALIZED VIEW %s ALTER COLUMN %I SET %s', {name}, \
         a.attname, x.setting) ORDER BY a.attnum, x.n) FROM pg_attribute a JOIN pg_type t ON t.oid = \
         a.atttypid CROSS JOIN LATERAL unnest(ARRAY['STORAGE ' || {COLUMN_STORAGE}, 'COMPRESSION ' || \
         {COLUMN_COMPRESSION}, 'STATISTICS ' || nullif(a.attstattarget, -1)::text, '(' || {} || ')']) \
         WITH ORDINALITY x(setting, n) WHERE c.relkind = 'm' AND a.attrelid = c.oid AND a.attnum > 0 \
         AND x.setting IS NOT NULL)",
        options_sql("a.attoptions", "")
    );
    let indexes = format!(
        "(SELECT array_agg({} || {INDEX_STATISTICS} ORDER BY i.indexrelid) FROM pg_index i JOIN \
         pg_class ic ON ic.oid = i.indexrelid WHERE i.indrelid = c.oid)",
        index_definition("i", "ic", "c", "n")
    );
    format!(
        "SELECT lower({word}) AS kind, {name} AS name, c.oid::int8 AS own, array_remove(ARRAY[\
         {create}, {comment}], NULL) || {columns} || {settings} || {indexes} AS statements, ARRAY[{undo}] AS \
         undo, (SELECT array_agg(DISTINCT d.refobjid::int8) FROM pg_rewrite r JOIN pg_depend d ON \
         d.classid = 'pg_rewrite'::regclass AND d.objid = r.oid AND d.refclassid = \
         'pg_class'::regclass WHERE r.ev_class = c.oid AND d.refobjid <> c.oid) AS needs \
         FROM pg_class c LEFT JOIN pg_am am ON am.oid = c.relam {} AND c.relkind IN ('v', 'm') \
         ORDER BY c.oid",
        user_object_filter("pg_class", "c", "relnamespace")
    )
}

/// Returns the query that generates a REFRESH for each materialized view that is populated on the
/// source.
fn view_refreshes_query() -> String {
    let name = "c.oid::regclass::text";
    let refresh = format!("'REFRESH MATERIALIZED VIEW ' || {name}");
    format!(
        "SELECT {} FROM pg_class c {} AND c.relkind = 'm' AND c.relispopulated ORDER BY c.oid",
        select_list(
            "'rows of materialized view'",
            name,
            "c.oid",
            &[&refresh],
            ""
        ),
        user_object_filter("pg_class", "c", "relnamespace")
    )
}

fn rules_query() -> String {
    let name = "format('%I on %s', r.rulename, c.oid::regclass)";
    let create = "rtrim(pg_get_ruledef(r.oid, true), ';')";
    let enabled = "CASE WHEN r.ev_enabled <> 'O' THEN format('ALTER TABLE %s %s RULE %I', \
         c.oid::regclass, CASE r.ev_enabled WHEN 'D' THEN 'DISABLE' WHEN 'A' THEN 'ENABLE ALWAYS' \
         ELSE 'ENABLE REPLICA' END, r.rulename) END";
    let comment = comment_sql(
        "RULE",
        "format('%I ON %s', r.rulename, c.oid::regclass)",
        "obj_description(r.oid, 'pg_rewrite')",
    );
    let undo = "format('DROP RULE IF EXISTS %I ON %s', r.rulename, c.oid::regclass)";
    format!(
        "SELECT {}, r.oid::int8 AS at FROM pg_rewrite r JOIN pg_class c ON c.oid = r.ev_class {} AND r.rulename <> \
         '_RETURN' ORDER BY r.oid",
        select_list("'rule'", name, "c.oid", &[create, enabled, &comment], undo),
        user_object_filter("pg_class", "c", "relnamespace")
    )
}

fn triggers_query() -> String {
    let name = "format('%I on %s', g.tgname, c.oid::regclass)";
    let create = "pg_get_triggerdef(g.oid, true)";
    let enabled = "CASE WHEN g.tgenabled <> 'O' THEN format('ALTER TABLE %s %s TRIGGER %I', \
         c.oid::regclass, CASE g.tgenabled WHEN 'D' THEN 'DISABLE' WHEN 'A' THEN 'ENABLE ALWAYS' \
         ELSE 'ENABLE REPLICA' END, g.tgname) END";
    let comment = comment_sql(
        "TRIGGER",
        "format('%I ON %s', g.tgname, c.oid::regclass)",
        "obj_description(g.oid, 'pg_trigger')",
    );
    let undo = "format('DROP TRIGGER IF EXISTS %I ON %s', g.tgname, c.oid::regclass)";
    format!(
        "SELECT {}, g.oid::int8 AS at FROM pg_trigger g JOIN pg_class c ON c.oid = g.tgrelid {} AND NOT \
         g.tgisinternal AND g.tgparentid = 0 AND g.tgname !~ '^{BLOCK_TRIGGER_PREFIX}' ORDER BY g.oid",
        select_list(
            "'trigger'",
            name,
            "c.oid",
            &[create, enabled, &comment],
            undo
        ),
        user_object_filter("pg_class", "c", "relnamespace")
    )
}

/// The statement that creates the policy `p` of the table `c`.
pub(crate) const CREATE_POLICY: &str = "format('CREATE POLICY %I ON %s AS %s FOR %s TO %s%s%s', p.polname, \
         c.oid::regclass, CASE WHEN p.polpermissive THEN 'PERMISSIVE' ELSE 'RESTRICTIVE' END, CASE \
         p.polcmd WHEN 'r' THEN 'SELECT' WHEN 'a' THEN 'INSERT' WHEN 'w' THEN 'UPDATE' WHEN 'd' \
         THEN 'DELETE' ELSE 'ALL' END, (SELECT string_agg(CASE WHEN o = 0 THEN 'PUBLIC' ELSE \
         quote_ident(pg_get_userbyid(o)) END, ', ') FROM unnest(p.polroles) o), ' USING (' || \
         pg_get_expr(p.polqual, p.polrelid) || ')', ' WITH CHECK (' || pg_get_expr(\
         p.polwithcheck, p.polrelid) || ')')";

fn row_security_queries() -> [String; 2] {
    let name = "format('%I on %s', p.polname, c.oid::regclass)";
    let comment = comment_sql(
        "POLICY",
        "format('%I ON %s', p.polname, c.oid::regclass)",
        "obj_description(p.oid, 'pg_policy')",
    );
    let undo = "format('DROP POLICY IF EXISTS %I ON %s', p.polname, c.oid::regclass)";
    let enable = "CASE WHEN c.relrowsecurity THEN format('ALTER TABLE %s ENABLE ROW LEVEL \
                  SECURITY', c.oid::regclass) END";
    let force = "CASE WHEN c.relforcerowsecurity THEN format('ALTER TABLE %s FORCE ROW LEVEL \
                 SECURITY', c.oid::regclass) END";
    let condition = user_object_filter("pg_class", "c", "relnamespace");
    [
        format!(
            "SELECT {}, p.oid::int8 AS at FROM pg_policy p JOIN pg_class c ON c.oid = p.polrelid {condition} ORDER \
             BY p.oid",
            select_list("'policy'", name, "c.oid", &[CREATE_POLICY, &comment], undo)
        ),
        format!(
            "SELECT {} FROM pg_class c {condition} AND c.relkind IN ('r', 'p') AND \
             (c.relrowsecurity OR c.relforcerowsecurity) ORDER BY c.oid",
            select_list(
                "'row level security of'",
                "c.oid::regclass::text",
                "c.oid",
                &[enable, force],
                ""
            )
        ),
    ]
}

fn statistics_query() -> String {
    let name = "CASE WHEN n.nspname = current_schema() THEN quote_ident(x.stxname) ELSE \
                format('%I.%I', n.nspname, x.stxname) END";
    let create = strip_default_schema(
        "pg_get_statisticsobjdef(x.oid)",
        "CREATE STATISTICS ",
        "n.nspname",
    );
    let target = format!(
        "CASE WHEN x.stxstattarget >= 0 THEN format('ALTER STATISTICS %s SET STATISTICS %s', \
         {name}, x.stxstattarget) END"
    );
    let comment = comment_sql(
        "STATISTICS",
        name,
        "obj_description(x.oid, 'pg_statistic_ext')",
    );
    let undo = format!("'DROP STATISTICS IF EXISTS ' || {name}");
    format!(
        "SELECT {} FROM pg_statistic_ext x {} ORDER BY x.oid",
        select_list(
            "'statistics'",
            name,
            "x.stxrelid",
            &[&create, &target, &comment],
            &undo
        ),
        user_object_filter("pg_statistic_ext", "x", "stxnamespace")
    )
}

/// Returns the query for NOT VALID check and NOT NULL constraints, which existing rows may violate.
fn not_valid_checks_query() -> String {
    let name = "format('%I on %s', k.conname, c.oid::regclass)";
    let create = "format('ALTER TABLE %s ADD CONSTRAINT %I %s', c.oid::regclass, k.conname, \
                  pg_get_constraintdef(k.oid))";
    let undo = "format('ALTER TABLE %s DROP CONSTRAINT IF EXISTS %I', c.oid::regclass, k.conname)";
    let domain = "format('ALTER DOMAIN %s ADD CONSTRAINT %I %s', format_type(t.oid, NULL), \
                  k.conname, pg_get_constraintdef(k.oid))";
    let undo_domain = "format('ALTER DOMAIN %s DROP CONSTRAINT IF EXISTS %I', format_type(t.oid, \
                       NULL), k.conname)";
    format!(
        "SELECT {} FROM pg_constraint k JOIN pg_class c ON c.oid = k.conrelid {} AND k.contype IN \
         ('c', 'n') AND NOT k.convalidated AND k.conislocal UNION ALL SELECT {} FROM pg_constraint k JOIN \
         pg_type t ON t.oid = k.contypid {} AND k.contype = 'c' AND NOT k.convalidated",
        select_list("'check'", name, "c.oid", &[create], undo),
        user_object_filter("pg_class", "c", "relnamespace"),
        select_list(
            "'check'",
            "format('%I on %s', k.conname, format_type(t.oid, NULL))",
            "NULL",
            &[domain],
            undo_domain
        ),
        user_object_filter("pg_type", "t", "typnamespace")
    )
}

/// Returns the query for REPLICA IDENTITY USING INDEX settings, which require the index to exist.
fn replica_identities_query() -> String {
    let sql: &str = &format!(
        "format('ALTER TABLE %s%s REPLICA IDENTITY USING INDEX %I', CASE WHEN NOT {} THEN \
         'ONLY ' END, c.oid::regclass, x.relname)",
        is_hypertable("c.oid")
    );
    format!(
        "SELECT {} FROM pg_index i JOIN pg_class c ON c.oid = i.indrelid JOIN pg_class x ON x.oid \
         = i.indexrelid {} AND i.indisreplident AND c.relreplident = 'i' ORDER BY c.oid",
        select_list(
            "'replica identity of'",
            "c.oid::regclass::text",
            "c.oid",
            &[sql],
            ""
        ),
        user_object_filter("pg_class", "c", "relnamespace")
    )
}

/// Returns the query for the relations outside the database's tablespace.
fn tablespaces_query() -> String {
    let name = "format('%I of %s', s.spcname, x.oid::regclass)";
    let sql = "format('ALTER %s %s SET TABLESPACE %I', CASE WHEN x.oid <> c.oid THEN 'INDEX' WHEN \
               x.relkind = 'm' THEN 'MATERIALIZED VIEW' ELSE 'TABLE' END, x.oid::regclass, s.spcname)";
    format!(
        "SELECT {} FROM pg_class x JOIN pg_tablespace s ON s.oid = x.reltablespace LEFT JOIN pg_index i \
         ON i.indexrelid = x.oid JOIN pg_class c ON c.oid = coalesce(i.indrelid, x.oid) {} AND \
         i.indisvalid IS NOT FALSE ORDER BY x.oid",
        select_list("'tablespace'", name, "c.oid", &[sql], ""),
        user_object_filter("pg_class", "c", "relnamespace")
    )
}

/// Returns the query for the CLUSTER ON index of each table.
fn cluster_indexes_query() -> String {
    let sql = "format('ALTER TABLE %s CLUSTER ON %I', c.oid::regclass, x.relname)";
    format!(
        "SELECT {} FROM pg_index i JOIN pg_class c ON c.oid = i.indrelid JOIN pg_class x ON x.oid \
         = i.indexrelid {} AND i.indisclustered AND c.relkind IN ('r', 'm') ORDER BY c.oid",
        select_list(
            "'cluster order of'",
            "c.oid::regclass::text",
            "c.oid",
            &[sql],
            ""
        ),
        user_object_filter("pg_class", "c", "relnamespace")
    )
}

/// Returns the queries for comments on indexes and constraints.
fn comment_queries() -> Vec<String> {
    let index = comment_sql(
        "INDEX",
        "x.oid::regclass",
        "obj_description(x.oid, 'pg_class')",
    );
    let constraint = comment_sql(
        "CONSTRAINT",
        "format('%I ON %s', k.conname, c.oid::regclass)",
        "obj_description(k.oid, 'pg_constraint')",
    );
    let of_domain = comment_sql(
        "CONSTRAINT",
        "format('%I ON DOMAIN %s', k.conname, format_type(t.oid, NULL))",
        "obj_description(k.oid, 'pg_constraint')",
    );
    let condition = user_object_filter("pg_class", "c", "relnamespace");
    vec![
        format!(
            "SELECT {} FROM pg_constraint k JOIN pg_type t ON t.oid = k.contypid {} AND k.contype = 'c' AND \
             obj_description(k.oid, 'pg_constraint') IS NOT NULL ORDER BY k.oid",
            select_list(
                "'comment on constraint'",
                "format('%I on %s', k.conname, format_type(t.oid, NULL))",
                "NULL",
                &[&of_domain],
                ""
            ),
            user_object_filter("pg_type", "t", "typnamespace")
        ),
        format!(
            "SELECT {} FROM pg_index i JOIN pg_class x ON x.oid = i.indexrelid JOIN pg_class c ON \
             c.oid = i.indrelid {condition} AND obj_description(x.oid, 'pg_class') IS NOT NULL \
             ORDER BY x.oid",
            select_list(
                "'comment on index'",
                "x.oid::regclass::text",
                "c.oid",
                &[&index],
                ""
            )
        ),
        format!(
            "SELECT {} FROM pg_constraint k JOIN pg_class c ON c.oid = k.conrelid {condition} AND \
             obj_description(k.oid, 'pg_constraint') IS NOT NULL ORDER BY k.oid",
            select_list(
                "'comment on constraint'",
                "format('%I on %s', k.conname, c.oid::regclass)",
                "c.oid",
                &[&constraint],
                ""
            )
        ),
    ]
}
