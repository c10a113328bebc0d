//! Catalog queries for the objects that are created before the tables: schemas, extensions, types,
//! sequences, functions, operators and others.
//!
//! Each query returns the columns "kind", "name", "relation" (the owning table), "statements" and
//! "undo". Queries for views add "own" (the view's OID) and "needs" (the relations that it reads).
//! The server generates the DDL, so its own quoting and expression formatting apply throughout.

use crate::catalog::table_queries::{USER_SCHEMAS, not_in_extension};

/// Returns an SQL expression that removes the schema name after the prefix `start` from a DDL
/// statement, if it is the default schema.
pub(crate) fn strip_default_schema(text: &str, start: &str, schema: &str) -> String {
    let prefix = format!("'{start}' || quote_ident({schema}) || '.'");
    format!(
        "CASE WHEN {schema} = current_schema() AND starts_with({text}, {prefix}) THEN '{start}' || \
         substr({text}, length({prefix}) + 1) ELSE {text} END"
    )
}

/// Returns an SQL expression for an object's COMMENT ON statement, which is NULL if the object has
/// no comment.
pub(crate) fn comment_sql(on: &str, name: &str, description: &str) -> String {
    format!(
        "CASE WHEN {description} IS NOT NULL THEN format('COMMENT ON {on} %s IS %L', {name}, \
         {description}) END"
    )
}

/// Returns the standard select list of a schema object query.
pub(crate) fn select_list(
    kind: &str,
    name: &str,
    relation: &str,
    statements: &[&str],
    undo: &str,
) -> String {
    let statements = statements.join(", ");
    let undo = match undo {
        "" => "'{}'::text[]".to_owned(),
        undo => format!("ARRAY[{undo}]"),
    };
    format!(
        "{kind} AS kind, {name} AS name, {relation}::int8 AS relation, array_remove(ARRAY[\
         {statements}]::text[], NULL) AS statements, {undo} AS undo"
    )
}

pub(crate) fn user_object_filter(class: &str, alias: &str, namespace: &str) -> String {
    let own = not_in_extension(class, &format!("{alias}.oid"));
    format!("JOIN pg_namespace n ON n.oid = {alias}.{namespace} WHERE {USER_SCHEMAS} AND {own}")
}

/// Returns the name of the object whose columns start with `prefix`, without the default schema.
pub(crate) fn local_name(prefix: &str) -> String {
    format!(
        "concat(nullif({prefix}namespace::regnamespace::text, quote_ident(current_schema())) || \
         '.', quote_ident({prefix}name))"
    )
}

/// Returns a list of expressions: each label followed by its function, or NULL if there is none.
pub(crate) fn function_options(options: &[(&str, &str)]) -> String {
    let option =
        |(label, column): &(&str, &str)| format!("'{label} ' || nullif({column}::oid, 0)::regproc");
    Vec::from_iter(options.iter().map(option)).join(", ")
}

/// Returns the statements that create the shell of the type `oid` and the user's `functions` that
/// its definition names, which in turn name the type. NULL if there are no such functions.
pub(crate) fn shell_type_sql(oid: &str, functions: &str) -> String {
    format!(
        "(SELECT 'CREATE TYPE ' || format_type({oid}, NULL) || string_agg(E';\\n' || {}, '' ORDER BY \
         f.proname) FROM pg_proc f JOIN pg_namespace fn ON fn.oid = f.pronamespace WHERE f.oid >= \
         {FIRST_USER_OID} AND f.oid = ANY (ARRAY[{functions}]::oid[]))",
        strip_default_schema(
            "pg_get_functiondef(f.oid)",
            "CREATE OR REPLACE FUNCTION ",
            "fn.nspname"
        )
    )
}

/// A schema object query with a cheap precheck. Planning one such query takes the server longer
/// than running all prechecks, so queries that cannot return rows are skipped.
pub(super) struct ObjectQuery {
    /// A catalog name with an optional WHERE clause that matches a row whenever the full query
    /// would return one.
    pub precheck: String,
    pub sql: String,
}

impl ObjectQuery {
    /// Creates a query that runs only if `catalogue` contains a user-created object.
    pub(super) fn new(catalogue: &str, sql: String) -> ObjectQuery {
        ObjectQuery::filtered(catalogue, "true", sql)
    }

    /// Creates a query that runs only if `catalogue` contains a user-created object that meets
    /// `condition`.
    pub(super) fn filtered(catalogue: &str, condition: &str, sql: String) -> ObjectQuery {
        let if_any = format!("{catalogue} WHERE oid >= {FIRST_USER_OID} AND {condition}");
        ObjectQuery {
            precheck: if_any,
            sql,
        }
    }
}

/// The lowest OID that the server assigns to user-created objects.
pub(crate) const FIRST_USER_OID: u32 = 16_384;

/// Returns the queries for objects on which tables may depend, as groups in creation order. Within
/// a group, objects are created in OID order, as they were on the source.
pub(crate) fn pre_data_queries() -> Vec<Vec<ObjectQuery>> {
    let [enums, composites, ranges] = type_queries();
    let definitions = vec![
        ObjectQuery::filtered("pg_type", "typtype = 'e'", enums),
        ObjectQuery::filtered("pg_class", "relkind = 'c'", composites),
        ObjectQuery::filtered("pg_type", "typtype = 'r'", ranges),
        ObjectQuery::filtered("pg_type", "typtype = 'd'", domains_query()),
        ObjectQuery::filtered("pg_class", "relkind = 'S'", sequences_query()),
        ObjectQuery::new("pg_proc", functions_query()),
        ObjectQuery::filtered("pg_proc", "prokind = 'a'", aggregates_query()),
    ];
    // No OID filter: the built-in `public` schema may have been renamed.
    let schemas = ObjectQuery {
        precheck: "pg_namespace".to_owned(),
        sql: schemas_query(),
    };
    vec![
        vec![schemas],
        vec![ObjectQuery::new("pg_extension", extensions_query())],
        vec![ObjectQuery::new("pg_collation", collations_query())],
        vec![ObjectQuery::new("pg_ts_dict", dictionaries_query())],
        vec![ObjectQuery::new(
            "pg_ts_config",
            text_search_configs_query(),
        )],
        definitions,
    ]
}

/// Returns the query for text search dictionaries. Their files must already be installed on the
/// target host.
fn dictionaries_query() -> String {
    let name = "d.oid::regdictionary::text";
    let create = format!(
        "format('CREATE TEXT SEARCH DICTIONARY %s (TEMPLATE = %I.%I%s)', {name}, tn.nspname, \
         t.tmplname, ', ' || d.dictinitoption)"
    );
    let comment = comment_sql(
        "TEXT SEARCH DICTIONARY",
        name,
        "obj_description(d.oid, 'pg_ts_dict')",
    );
    let undo = format!("'DROP TEXT SEARCH DICTIONARY IF EXISTS ' || {name}");
    format!(
        "SELECT {}, d.oid::int8 AS at FROM pg_ts_dict d JOIN pg_ts_template t ON t.oid = \
         d.dicttemplate JOIN pg_namespace tn ON tn.oid = t.tmplnamespace {} ORDER BY d.oid",
        select_list(
            "'text search dictionary'",
            name,
            "NULL",
            &[&create, &comment],
            &undo
        ),
        user_object_filter("pg_ts_dict", "d", "dictnamespace")
    )
}

/// Returns the query for text search configurations and their token mappings.
fn text_search_configs_query() -> String {
    let name = "c.oid::regconfig::text";
    let create = format!(
        "format('CREATE TEXT SEARCH CONFIGURATION %s (PARSER = %I.%I)', {name}, pn.nspname, \
         p.prsname)"
    );
    let comment = comment_sql(
        "TEXT SEARCH CONFIGURATION",
        name,
        "obj_description(c.oid, 'pg_ts_config')",
    );
    let mappings = format!(
        "(SELECT string_agg(format('ALTER TEXT SEARCH CONFIGURATION %s ADD MAPPING FOR %I WITH %s', \
         {name}, k.alias, m.dictionaries), E';\\n' ORDER BY k.tokid) FROM (SELECT maptokentype, \
         string_agg(mapdict::regdictionary::text, ', ' ORDER BY mapseqno) AS dictionaries FROM \
         pg_ts_config_map WHERE mapcfg = c.oid GROUP BY maptokentype) m JOIN \
         ts_token_type(c.cfgparser) k ON k.tokid = m.maptokentype)"
    );
    let undo = format!("'DROP TEXT SEARCH CONFIGURATION IF EXISTS ' || {name}");
    format!(
        "SELECT {}, c.oid::int8 AS at FROM pg_ts_config c JOIN pg_ts_parser p ON p.oid = c.cfgparser \
         JOIN pg_namespace pn ON pn.oid = p.prsnamespace {} ORDER BY c.oid",
        select_list(
            "'text search configuration'",
            name,
            "NULL",
            &[&create, &mappings, &comment],
            &undo
        ),
        user_object_filter("pg_ts_config", "c", "cfgnamespace")
    )
}

fn schemas_query() -> String {
    let name = "quote_ident(n.nspname)";
    let create = format!("'CREATE SCHEMA IF NOT EXISTS ' || {name}");
    let comment = comment_sql("SCHEMA", name, "obj_description(n.oid, 'pg_namespace')");
    format!(
        "SELECT {}, n.oid::int8 AS at FROM pg_namespace n WHERE {USER_SCHEMAS} AND n.nspname <> 'public' AND n.nspname IS \
         DISTINCT FROM current_schema() AND {} ORDER BY n.oid",
        select_list("'schema'", name, "NULL", &[&create, &comment], ""),
        not_in_extension("pg_namespace", "n.oid")
    )
}

fn extensions_query() -> String {
    let create = "'CREATE EXTENSION IF NOT EXISTS ' || quote_ident(x.extname) || CASE WHEN \
         n.nspname = current_schema() OR n.nspname = 'pg_catalog' THEN '' ELSE ' WITH SCHEMA ' || \
         quote_ident(n.nspname) END";
    format!(
        "SELECT {}, x.oid::int8 AS at FROM pg_extension x JOIN pg_namespace n ON n.oid = x.extnamespace WHERE \
         x.extname <> 'plpgsql' ORDER BY x.oid",
        select_list("'extension'", "x.extname::text", "NULL", &[create], "")
    )
}

fn collations_query() -> String {
    let name = "regcollation(c.oid)::text";
    let locale = "coalesce(to_jsonb(c) ->> 'colllocale', to_jsonb(c) ->> 'colliculocale', \
                  c.collcollate)";
    let create = format!(
        "format('CREATE COLLATION %s (provider = %s, %s, deterministic = %s%s)', {name}, CASE \
         c.collprovider WHEN 'i' THEN 'icu' WHEN 'b' THEN 'builtin' ELSE 'libc' END, CASE WHEN \
         c.collprovider = 'c' AND c.collcollate <> c.collctype THEN format('lc_collate = %L, \
         lc_ctype = %L', c.collcollate, c.collctype) ELSE format('locale = %L', {locale}) END, \
         c.collisdeterministic::text, ', rules = ' || quote_literal(to_jsonb(c) ->> \
         'collicurules'))"
    );
    let comment = comment_sql("COLLATION", name, "obj_description(c.oid, 'pg_collation')");
    let undo = format!("'DROP COLLATION IF EXISTS ' || {name}");
    format!(
        "SELECT {}, c.oid::int8 AS at FROM pg_collation c {} ORDER BY c.oid",
        select_list("'collation'", name, "NULL", &[&create, &comment], &undo),
        user_object_filter("pg_collation", "c", "collnamespace")
    )
}

pub(crate) fn enums_query() -> String {
    let [enums, ..] = type_queries();
    enums
}

/// Returns the queries for enum, composite and range types.
fn type_queries() -> [String; 3] {
    let name = "format_type(t.oid, NULL)";
    let comment = comment_sql("TYPE", name, "obj_description(t.oid, 'pg_type')");
    let undo = format!("'DROP TYPE IF EXISTS ' || {name}");
    let labels = format!(
        "format('CREATE TYPE %s AS ENUM (%s)', {name}, (SELECT string_agg(quote_literal(\
         e.enumlabel), ', ' ORDER BY e.enumsortorder) FROM pg_enum e WHERE e.enumtypid = t.oid))"
    );
    let fields = format!(
        "format('CREATE TYPE %s AS (%s)', {name}, (SELECT string_agg(format('%I %s', a.attname, \
         format_type(a.atttypid, a.atttypmod)) || CASE WHEN a.attcollation <> u.typcollation AND \
         a.attcollation <> 0 THEN ' COLLATE ' || regcollation(a.attcollation) ELSE '' END, ', ' \
         ORDER BY a.attnum) FROM pg_attribute a JOIN pg_type u ON u.oid = a.atttypid WHERE \
         a.attrelid = t.typrelid AND a.attnum > 0 AND NOT a.attisdropped))"
    );
    let field_comments = format!(
        "(SELECT string_agg(format('COMMENT ON COLUMN %s.%I IS %L', {name}, a.attname, \
         col_description(t.typrelid, a.attnum)), E';\\n' ORDER BY a.attnum) FROM pg_attribute a WHERE \
         a.attrelid = t.typrelid AND col_description(t.typrelid, a.attnum) IS NOT NULL)"
    );
    let range = format!(
        "format('CREATE TYPE %s AS RANGE (%s)', {name}, concat_ws(', ', 'subtype = ' || \
         format_type(r.rngsubtype, NULL), CASE WHEN NOT o.opcdefault THEN format('subtype_opclass \
         = %I.%I', oc.nspname, o.opcname) END, CASE WHEN r.rngcollation <> 0 AND r.rngcollation <> \
         u.typcollation THEN 'collation = ' || regcollation(r.rngcollation) END, CASE WHEN \
         r.rngsubdiff <> 0 THEN 'subtype_diff = ' || r.rngsubdiff::regproc END, \
         'canonical = ' || nullif(r.rngcanonical::oid, 0)::regproc, \
         'multirange_type_name = ' || format_type(r.rngmultitypid, NULL)))"
    );
    let condition = user_object_filter("pg_type", "t", "typnamespace");
    let query = |statements: &[&str], from: &str, which: &str| {
        format!(
            "SELECT {}, t.oid::int8 AS at FROM pg_type t {from} {condition} AND {which} ORDER BY t.oid",
            select_list("'type'", name, "NULL", statements, &undo)
        )
    };
    [
        query(&[&labels, &comment], "", "t.typtype = 'e'"),
        query(
            &[&fields, &comment, &field_comments],
            "JOIN pg_class c ON c.oid = t.typrelid AND c.relkind = 'c'",
            "t.typtype = 'c'",
        ),
        query(
            &[&shell_type_sql("t.oid", "r.rngcanonical"), &range, &comment],
            "JOIN pg_range r ON r.rngtypid = t.oid JOIN pg_type u ON u.oid = r.rngsubtype JOIN \
             pg_opclass o ON o.oid = r.rngsubopc JOIN pg_namespace oc ON oc.oid = o.opcnamespace",
            "t.typtype = 'r'",
        ),
    ]
}

fn domains_query() -> String {
    let name = "format_type(t.oid, NULL)";
    let create = format!(
        "concat_ws(' ', 'CREATE DOMAIN ' || {name}, 'AS ' || format_type(t.typbasetype, \
         t.typtypmod), CASE WHEN t.typcollation <> u.typcollation AND t.typcollation <> 0 THEN \
         'COLLATE ' || regcollation(t.typcollation) END, 'DEFAULT ' || pg_get_expr(\
         t.typdefaultbin, 0), CASE WHEN t.typnotnull THEN 'NOT NULL' END, (SELECT string_agg(\
         format('CONSTRAINT %I %s', k.conname, pg_get_constraintdef(k.oid)), ' ' ORDER BY \
         k.conname) FROM pg_constraint k WHERE k.contypid = t.oid AND k.contype = 'c' AND \
         k.convalidated))"
    );
    let comment = comment_sql("DOMAIN", name, "obj_description(t.oid, 'pg_type')");
    let undo = format!("'DROP DOMAIN IF EXISTS ' || {name}");
    format!(
        "SELECT {}, t.oid::int8 AS at FROM pg_type t JOIN pg_type u ON u.oid = t.typbasetype {} AND t.typtype = 'd' \
         ORDER BY t.oid",
        select_list("'domain'", name, "NULL", &[&create, &comment], &undo),
        user_object_filter("pg_type", "t", "typnamespace")
    )
}

/// Returns the query for sequences, except those of identity columns, which are created with their
/// tables.
fn sequences_query() -> String {
    let name = "c.oid::regclass::text";
    let create = format!(
        "format('CREATE %sSEQUENCE %s AS %s START WITH %s INCREMENT BY %s MINVALUE %s MAXVALUE %s \
         CACHE %s%s', CASE c.relpersistence WHEN 'u' THEN 'UNLOGGED ' ELSE '' END, {name}, \
         format_type(s.seqtypid, NULL), s.seqstart, s.seqincrement, s.seqmin, s.seqmax, \
         s.seqcache, CASE WHEN s.seqcycle THEN ' CYCLE' ELSE '' END)"
    );
    let comment = comment_sql("SEQUENCE", name, "obj_description(c.oid, 'pg_class')");
    let undo = format!("'DROP SEQUENCE IF EXISTS ' || {name}");
    format!(
        "SELECT {}, c.oid::int8 AS at FROM pg_sequence s JOIN pg_class c ON c.oid = s.seqrelid {} AND NOT EXISTS \
         (SELECT FROM pg_depend i WHERE i.classid = 'pg_class'::regclass AND i.objid = c.oid AND \
         i.deptype = 'i') ORDER BY c.oid",
        select_list("'sequence'", name, "NULL", &[&create, &comment], &undo),
        user_object_filter("pg_class", "c", "relnamespace")
    )
}

/// Returns the query for functions and procedures, except range constructors, which are created
/// with their types.
fn functions_query() -> String {
    let name = "p.oid::regprocedure::text";
    let word = "CASE p.prokind WHEN 'p' THEN 'PROCEDURE' ELSE 'FUNCTION' END";
    let function = strip_default_schema(
        "pg_get_functiondef(p.oid)",
        "CREATE OR REPLACE FUNCTION ",
        "n.nspname",
    );
    let procedure = strip_default_schema(
        "pg_get_functiondef(p.oid)",
        "CREATE OR REPLACE PROCEDURE ",
        "n.nspname",
    );
    let create =
        format!("rtrim(CASE p.prokind WHEN 'p' THEN {procedure} ELSE {function} END, E'\\n')");
    let comment = format!(
        "CASE WHEN obj_description(p.oid, 'pg_proc') IS NOT NULL THEN format('COMMENT ON %s %s IS \
         %L', {word}, {name}, obj_description(p.oid, 'pg_proc')) END"
    );
    let undo = format!("format('DROP %s IF EXISTS %s', {word}, {name})");
    format!(
        "SELECT {}, p.oid::int8 AS at FROM pg_proc p {} AND p.prokind IN ('f', 'p', 'w') AND p.proname !~ \
         '^sterna_gate_' AND NOT EXISTS (SELECT \
         FROM pg_depend i WHERE i.classid = 'pg_proc'::regclass AND i.objid = p.oid AND i.deptype \
         = 'i') ORDER BY p.oid",
        select_list(
            "CASE p.prokind WHEN 'p' THEN 'procedure' ELSE 'function' END",
            name,
            "NULL",
            &[&create, &comment],
            &undo
        ),
        user_object_filter("pg_proc", "p", "pronamespace")
    )
}

fn aggregates_query() -> String {
    let full = "p.oid::regprocedure::text";
    let start = format!(
        "CASE WHEN p.pronargs = 0 THEN replace({full}, '()', '(*)') WHEN g.aggkind = 'n' AND \
         p.provariadic = 0 THEN {full} ELSE format('%s(%s)', {}, \
         pg_get_function_identity_arguments(p.oid)) END",
        local_name("p.pro")
    );
    let moving = format!(
        "{}, 'MSTYPE = ' || format_type(nullif(g.aggmtranstype, 0), NULL), 'MSSPACE = ' || \
         nullif(g.aggmtransspace, 0), 'MINITCOND = ' || quote_literal(g.aggminitval), CASE WHEN \
         g.aggmfinalextra THEN 'MFINALFUNC_EXTRA' END, CASE to_jsonb(g) ->> 'aggmfinalmodify' WHEN 's' \
         THEN 'MFINALFUNC_MODIFY = SHAREABLE' WHEN 'w' THEN 'MFINALFUNC_MODIFY = READ_WRITE' END",
        function_options(&[
            ("MSFUNC =", "g.aggmtransfn"),
            ("MINVFUNC =", "g.aggminvtransfn"),
            ("MFINALFUNC =", "g.aggmfinalfn")
        ])
    );
    let ordered = "'SORTOP = OPERATOR(' || nullif(g.aggsortop, 0)::regoper || ')', CASE g.aggkind WHEN \
         'h' THEN 'HYPOTHETICAL' END, CASE WHEN g.aggkind <> 'n' AND to_jsonb(g) ->> 'aggfinalmodify' = \
         'r' THEN 'FINALFUNC_MODIFY = READ_ONLY' END";
    let proc = |word: &str, column: &str| {
        format!("CASE WHEN g.{column} <> 0 THEN '{word} = ' || g.{column}::regproc END")
    };
    let create = format!(
        "format('CREATE AGGREGATE %s (%s)', {start}, concat_ws(', ', 'SFUNC = ' || \
         g.aggtransfn::regproc, 'STYPE = ' || format_type(g.aggtranstype, NULL), CASE WHEN \
         g.aggtransspace <> 0 THEN 'SSPACE = ' || g.aggtransspace END, {}, CASE WHEN \
         g.aggfinalextra THEN 'FINALFUNC_EXTRA' END, CASE g.aggfinalmodify WHEN 's' THEN \
         'FINALFUNC_MODIFY = SHAREABLE' WHEN 'w' THEN 'FINALFUNC_MODIFY = READ_WRITE' END, {}, {}, \
         {}, 'INITCOND = ' || quote_literal(g.agginitval), CASE p.proparallel WHEN 's' THEN \
         'PARALLEL = SAFE' WHEN 'r' THEN 'PARALLEL = RESTRICTED' END, {moving}, {ordered}))",
        proc("FINALFUNC", "aggfinalfn"),
        proc("COMBINEFUNC", "aggcombinefn"),
        proc("SERIALFUNC", "aggserialfn"),
        proc("DESERIALFUNC", "aggdeserialfn"),
    );
    let comment = comment_sql("AGGREGATE", &start, "obj_description(p.oid, 'pg_proc')");
    let undo = format!("'DROP AGGREGATE IF EXISTS ' || {start}");
    format!(
        "SELECT {}, p.oid::int8 AS at FROM pg_proc p JOIN pg_aggregate g ON g.aggfnoid = p.oid {} \
         ORDER BY p.oid",
        select_list("'aggregate'", full, "NULL", &[&create, &comment], &undo),
        user_object_filter("pg_proc", "p", "pronamespace")
    )
}

/// Returns the query for user-defined operators, except shell operators that are only named as a
/// commutator or negator.
pub(crate) fn operators_query() -> String {
    let name = "x.oid::regoperator::text";
    let part = |word: &str, column: &str, text: &str| {
        format!("CASE WHEN x.{column}::oid <> 0 THEN '{word} = ' || {text} END")
    };
    let other = |column: &str| {
        format!(
            "(SELECT format('OPERATOR(%s%s)', nullif(o.oprnamespace, to_regnamespace(quote_ident(current_schema())))\
             ::regnamespace || '.', o.oprname) FROM pg_operator o WHERE o.oid = x.{column})"
        )
    };
    let parts = [
        part("FUNCTION", "oprcode", "x.oprcode"),
        part("LEFTARG", "oprleft", "format_type(x.oprleft, NULL)"),
        part("RIGHTARG", "oprright", "format_type(x.oprright, NULL)"),
        part("COMMUTATOR", "oprcom", &other("oprcom")),
        part("NEGATOR", "oprnegate", &other("oprnegate")),
        part("RESTRICT", "oprrest", "x.oprrest"),
        part("JOIN", "oprjoin", "x.oprjoin"),
    ];
    let create = format!(
        "format('CREATE OPERATOR %s%s (%s)', quote_ident(nullif(n.nspname, current_schema())) || '.', x.oprname, \
         concat_ws(', ', {}, CASE WHEN x.oprcanhash THEN 'HASHES' END, CASE WHEN x.oprcanmerge THEN 'MERGES' END))",
        parts.join(", ")
    );
    let comment = comment_sql("OPERATOR", name, "obj_description(x.oid, 'pg_operator')");
    let undo = format!("'DROP OPERATOR IF EXISTS ' || {name}");
    format!(
        "SELECT {}, x.oid::int8 AS at FROM pg_operator x {} AND x.oprcode::oid <> 0 ORDER BY x.oid",
        select_list("'operator'", name, "NULL", &[&create, &comment], &undo),
        user_object_filter("pg_operator", "x", "oprnamespace")
    )
}

/// Returns the query for user-defined casts, except those that are created with a range type.
pub(crate) fn casts_query() -> String {
    let name =
        "format('(%s AS %s)', format_type(x.castsource, NULL), format_type(x.casttarget, NULL))";
    let create = format!(
        "format('CREATE CAST %s %s%s', {name}, CASE x.castmethod WHEN 'i' THEN 'WITH INOUT' WHEN 'b' THEN \
         'WITHOUT FUNCTION' ELSE 'WITH FUNCTION ' || \
         x.castfunc::regprocedure END, CASE x.castcontext WHEN 'a' THEN ' AS ASSIGNMENT' WHEN 'i' THEN ' AS IMPLICIT' \
         END)"
    );
    let comment = comment_sql("CAST", name, "obj_description(x.oid, 'pg_cast')");
    let undo = format!("'DROP CAST IF EXISTS ' || {name}");
    format!(
        "SELECT {}, x.oid::int8 AS at FROM pg_cast x WHERE x.oid >= 16384 AND {} AND NOT EXISTS \
         (SELECT FROM pg_depend i WHERE i.classid = 'pg_cast'::regclass AND i.objid = x.oid AND i.deptype = 'i') ORDER \
         BY x.oid",
        select_list("'cast'", name, "NULL", &[&create, &comment], &undo),
        not_in_extension("pg_cast", "x.oid")
    )
}
