//! Catalog queries for the objects that extend the server without belonging to an extension: base
//! types, languages, access methods, operator classes and others. Tables may depend on them.

use super::pre_data_queries::{
    FIRST_USER_OID, ObjectQuery, comment_sql, function_options, local_name, select_list,
    shell_type_sql,
};
use crate::catalog::table_queries::{USER_SCHEMAS, not_in_extension};

/// A kind of object whose statements have the form `VERB keyword name`. The SQL expressions refer
/// to the catalog's row as `x`.
pub(super) struct ObjectKind<'a> {
    pub kind: &'a str,
    pub catalog: &'a str,
    pub name: &'a str,
    pub condition: &'a str,
}

impl ObjectKind<'_> {
    /// Returns the query that creates an object by `statements`, followed by its comment.
    pub(super) fn query(&self, statements: &[&str]) -> ObjectQuery {
        let ObjectKind {
            kind,
            catalog,
            name,
            condition,
        } = *self;
        let keyword = kind.replace("foreign server", "server").to_uppercase();
        let comment = comment_sql(
            &keyword,
            name,
            &format!("obj_description(x.oid, '{catalog}')"),
        );
        let statements = [statements, &[comment.as_str()]].concat();
        let undo = format!("'DROP {keyword} IF EXISTS ' || {name}");
        let sql = format!(
            "SELECT {}, x.oid::int8 AS at FROM {catalog} x WHERE x.oid >= {FIRST_USER_OID} AND \
             {condition} AND {} ORDER BY x.oid",
            select_list(&format!("'{kind}'"), name, "NULL", &statements, &undo),
            not_in_extension(catalog, "x.oid")
        );
        ObjectQuery::new(catalog, sql)
    }

    /// Like [`Self::query`], but skipped unless a row of the catalog meets `precheck`.
    pub(super) fn filtered(&self, precheck: &str, statements: &[&str]) -> ObjectQuery {
        ObjectQuery::filtered(self.catalog, precheck, self.query(statements).sql)
    }
}

pub(crate) fn in_user_schema(prefix: &str) -> String {
    format!("{prefix}namespace IN (SELECT n.oid FROM pg_namespace n WHERE {USER_SCHEMAS})")
}

pub(super) fn queries() -> Vec<ObjectQuery> {
    vec![
        languages(),
        access_methods(),
        base_types(),
        operator_families(),
        operator_classes(),
        conversions(),
        transforms(),
    ]
}

fn languages() -> ObjectQuery {
    let create = format!(
        "concat_ws(' ', 'CREATE', CASE WHEN x.lanpltrusted THEN 'TRUSTED' END, 'LANGUAGE', \
         quote_ident(x.lanname), {})",
        function_options(&[
            ("HANDLER", "x.lanplcallfoid"),
            ("INLINE", "x.laninline"),
            ("VALIDATOR", "x.lanvalidator")
        ])
    );
    ObjectKind {
        kind: "language",
        catalog: "pg_language",
        name: "quote_ident(x.lanname)",
        condition: "true",
    }
    .query(&[&create])
}

fn access_methods() -> ObjectQuery {
    let create = "format('CREATE ACCESS METHOD %I TYPE %s HANDLER %s', x.amname, CASE x.amtype WHEN \
                  'i' THEN 'INDEX' ELSE 'TABLE' END, x.amhandler)";
    ObjectKind {
        kind: "access method",
        catalog: "pg_am",
        name: "quote_ident(x.amname)",
        condition: "true",
    }
    .query(&[create])
}

fn base_types() -> ObjectQuery {
    let shell = shell_type_sql("x.oid", "x.typinput, x.typoutput, x.typreceive, x.typsend");
    let create = format!(
        "format('CREATE TYPE %s (%s)', format_type(x.oid, NULL), concat_ws(', ', {}, 'SUBSCRIPT = ' || \
         nullif(to_jsonb(x) ->> 'typsubscript', '-'), 'INTERNALLENGTH = ' || x.typlen, 'DEFAULT = ' || \
         quote_literal(x.typdefault), 'ELEMENT = ' || format_type(nullif(x.typelem, 0), NULL), \
         format('CATEGORY = %L, PREFERRED = %s, DELIMITER = %L, COLLATABLE = %s', x.typcategory, \
         x.typispreferred::text, x.typdelim, (x.typcollation <> 0)::text), 'ALIGNMENT = ' || CASE \
         x.typalign WHEN 'c' THEN 'char' WHEN 's' THEN 'int2' WHEN 'i' THEN 'int4' ELSE 'double' END, \
         'STORAGE = ' || CASE x.typstorage WHEN 'p' THEN 'plain' WHEN 'e' THEN 'external' WHEN 'x' THEN \
         'extended' ELSE 'main' END, CASE WHEN x.typbyval THEN 'PASSEDBYVALUE' END))",
        function_options(&[
            ("INPUT =", "x.typinput"),
            ("OUTPUT =", "x.typoutput"),
            ("RECEIVE =", "x.typreceive"),
            ("SEND =", "x.typsend"),
            ("TYPMOD_IN =", "x.typmodin"),
            ("TYPMOD_OUT =", "x.typmodout"),
            ("ANALYZE =", "x.typanalyze")
        ])
    );
    let is_base = "typtype = 'b' AND typarray <> 0";
    ObjectKind {
        kind: "type",
        catalog: "pg_type",
        name: "format_type(x.oid, NULL)",
        condition: &format!("{is_base} AND {}", in_user_schema("x.typ")),
    }
    .filtered(is_base, &[&shell, &create])
}

fn using_method(prefix: &str) -> String {
    format!("(SELECT ' USING ' || quote_ident(amname) FROM pg_am WHERE oid = {prefix}method)")
}

fn family_name(oid: &str) -> String {
    format!(
        "(SELECT {} FROM pg_opfamily f WHERE f.oid = {oid})",
        local_name("f.opf")
    )
}

/// Returns the list of the operators and functions that belong to the class or family `x`.
fn members_sql() -> String {
    let belongs = "(m.tableoid, m.oid) IN (SELECT d.classid, d.objid FROM pg_depend d WHERE \
                   d.refclassid = x.tableoid AND d.refobjid = x.oid)";
    format!(
        "(SELECT string_agg(item, ', ' ORDER BY item COLLATE \"C\") FROM (SELECT format('OPERATOR %s \
         %s%s', m.amopstrategy, m.amopopr::regoperator, ' FOR ORDER BY ' || {}) FROM pg_amop m WHERE \
         {belongs} AND m.amopsortfamily <> x.oid UNION ALL SELECT format('FUNCTION %s (%s, %s) %s', \
         m.amprocnum, m.amproclefttype::regtype, m.amprocrighttype::regtype, m.amproc::regprocedure) \
         FROM pg_amproc m WHERE {belongs}) members(item))",
        family_name("m.amopsortfamily")
    )
}

fn operator_families() -> ObjectQuery {
    let name = format!("{} || {}", local_name("x.opf"), using_method("x.opf"));
    let create = format!("'CREATE OPERATOR FAMILY ' || {name}");
    let members = format!(
        "'ALTER OPERATOR FAMILY ' || {name} || ' ADD ' || {}",
        members_sql()
    );
    ObjectKind {
        kind: "operator family",
        catalog: "pg_opfamily",
        name: &name,
        condition: &in_user_schema("x.opf"),
    }
    .query(&[&create, &members])
}

fn operator_classes() -> ObjectQuery {
    let (name, method) = (local_name("x.opc"), using_method("x.opc"));
    // The list must not be empty, and STORAGE of the indexed type has no effect.
    let create = format!(
        "format('CREATE OPERATOR CLASS %s%s FOR TYPE %s%s FAMILY %s AS STORAGE %s%s', {name}, CASE WHEN \
         x.opcdefault THEN ' DEFAULT' END, x.opcintype::regtype, {method}, {}, coalesce(nullif(\
         x.opckeytype, 0), x.opcintype)::regtype, ', ' || {})",
        family_name("x.opcfamily"),
        members_sql()
    );
    ObjectKind {
        kind: "operator class",
        catalog: "pg_opclass",
        name: &format!("{name} || {method}"),
        condition: &in_user_schema("x.opc"),
    }
    .query(&[&create])
}

fn conversions() -> ObjectQuery {
    let name = local_name("x.con");
    let create = format!(
        "format('CREATE %sCONVERSION %s FOR %L TO %L FROM %s', CASE WHEN x.condefault THEN 'DEFAULT ' \
         END, {name}, pg_encoding_to_char(x.conforencoding), pg_encoding_to_char(x.contoencoding), \
         x.conproc)"
    );
    ObjectKind {
        kind: "conversion",
        catalog: "pg_conversion",
        name: &name,
        condition: &in_user_schema("x.con"),
    }
    .query(&[&create])
}

fn transforms() -> ObjectQuery {
    let name = "format('FOR %s LANGUAGE %I', x.trftype::regtype, (SELECT lanname FROM pg_language \
                WHERE oid = x.trflang))";
    let create = format!(
        "format('CREATE TRANSFORM %s (%s)', {name}, concat_ws(', ', 'FROM SQL WITH FUNCTION ' || \
         nullif(x.trffromsql::oid, 0)::regprocedure, 'TO SQL WITH FUNCTION ' || \
         nullif(x.trftosql::oid, 0)::regprocedure))"
    );
    ObjectKind {
        kind: "transform",
        catalog: "pg_transform",
        name,
        condition: "true",
    }
    .query(&[&create])
}

/// Returns the queries for text search parsers and templates.
pub(crate) fn text_search_queries() -> Vec<ObjectQuery> {
    let query = |kind: &str, catalog: &str, prefix: &str, functions: String| {
        let (keyword, name) = (kind.to_uppercase(), local_name(prefix));
        let create =
            format!("format('CREATE {keyword} %s (%s)', {name}, concat_ws(', ', {functions}))");
        ObjectKind {
            kind,
            catalog,
            name: &name,
            condition: &in_user_schema(prefix),
        }
        .query(&[&create])
    };
    let parser = function_options(&[
        ("START =", "x.prsstart"),
        ("GETTOKEN =", "x.prstoken"),
        ("END =", "x.prsend"),
        ("LEXTYPES =", "x.prslextype"),
        ("HEADLINE =", "x.prsheadline"),
    ]);
    let template = function_options(&[("INIT =", "x.tmplinit"), ("LEXIZE =", "x.tmpllexize")]);
    vec![
        query("text search parser", "pg_ts_parser", "x.prs", parser),
        query("text search template", "pg_ts_template", "x.tmpl", template),
    ]
}
