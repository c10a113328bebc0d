//! Catalog queries for user-defined operators and casts. The result columns are the same as for
//! other pre-data objects.

use super::inspect_sql::own;
use super::objects_sql::{comment, namespaced, object};

/// Condition on `pg_cast x` for casts that only a superuser can create: binary-coercible casts, and
/// casts between built-in or extension types.
pub const OF_OTHERS: &str = "(SELECT bool_and(t.oid < 16384 OR EXISTS (SELECT FROM pg_depend e WHERE e.classid = \
     'pg_type'::regclass AND e.objid = t.oid AND e.deptype = 'e')) FROM pg_type t WHERE t.oid IN (x.castsource, \
     x.casttarget)) OR x.castmethod = 'b'";

/// Returns the query for user-defined operators, except shell operators that are only named as a
/// commutator or negator.
pub fn operators() -> String {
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
    let comment = comment("OPERATOR", name, "obj_description(x.oid, 'pg_operator')");
    let undo = format!("'DROP OPERATOR IF EXISTS ' || {name}");
    format!(
        "SELECT {}, x.oid::int8 AS at FROM pg_operator x {} AND x.oprcode::oid <> 0 ORDER BY x.oid",
        object("'operator'", name, "NULL", &[&create, &comment], &undo),
        namespaced("pg_operator", "x", "oprnamespace")
    )
}

/// Returns the query for user-defined casts, except those that require a superuser ([`OF_OTHERS`])
/// or are created with a range type.
pub fn casts() -> String {
    let name =
        "format('(%s AS %s)', format_type(x.castsource, NULL), format_type(x.casttarget, NULL))";
    let create = format!(
        "format('CREATE CAST %s %s%s', {name}, CASE x.castmethod WHEN 'i' THEN 'WITH INOUT' ELSE 'WITH FUNCTION ' || \
         x.castfunc::regprocedure END, CASE x.castcontext WHEN 'a' THEN ' AS ASSIGNMENT' WHEN 'i' THEN ' AS IMPLICIT' \
         END)"
    );
    let comment = comment("CAST", name, "obj_description(x.oid, 'pg_cast')");
    let undo = format!("'DROP CAST IF EXISTS ' || {name}");
    format!(
        "SELECT {}, x.oid::int8 AS at FROM pg_cast x WHERE x.oid >= 16384 AND {} AND NOT ({OF_OTHERS}) AND NOT EXISTS \
         (SELECT FROM pg_depend i WHERE i.classid = 'pg_cast'::regclass AND i.objid = x.oid AND i.deptype = 'i') ORDER \
         BY x.oid",
        object("'cast'", name, "NULL", &[&create, &comment], &undo),
        own("pg_cast", "x.oid")
    )
}
