//! Determines which sequences supply the values of a column, and reports those that supply none.

use connector_base::Result;

use super::table_queries::not_in_extension;
use crate::connection::quote::quote_literal;
use crate::connection::session::PgSession;

/// Matches a default that is a `nextval` call and casts only, and captures the sequence's name. `pg_depend` is not
/// enough: it has no entry for `nextval('name'::text)`, which schemas from before PostgreSQL 8.1 still use.
const NEXTVAL_DEFAULT: &str = "^[(]*nextval[(]+'((?:[^']|'')+)'[:a-z )]+$";

/// Returns an SQL expression for the OID of the sequence that the default `pg_attrdef d` reads.
pub fn default_sequence_sql() -> String {
    format!(
        "to_regclass(replace(substring(pg_get_expr(d.adbin, d.adrelid) FROM {}), '''''', ''''))::oid",
        quote_literal(NEXTVAL_DEFAULT)
    )
}

/// Returns a note for each sequence in `schemas` that no numeric column owns or has as its default.
/// Only the application knows which values such a sequence must exceed.
pub async fn unlinked_sequence_notes(
    session: &mut PgSession,
    schemas: &[String],
) -> Result<Vec<String>> {
    let sql = format!(
        "SELECT oid::regclass::text FROM (SELECT c.oid FROM pg_class c JOIN pg_namespace n ON \
         n.oid = c.relnamespace WHERE c.relkind = 'S' AND n.nspname IN ({}) AND {} \
         EXCEPT SELECT link.sequence FROM (SELECT objid, refobjid, refobjsubid FROM pg_depend WHERE \
         classid = 'pg_class'::regclass AND refclassid = classid AND deptype IN ('a', 'i') \
         UNION ALL SELECT {}, d.adrelid, d.adnum FROM pg_attrdef d JOIN pg_class t ON t.oid = d.adrelid \
         WHERE has_schema_privilege(t.relnamespace, 'USAGE') AND t.relpersistence <> 't') \
         link(sequence, relation, attnum) JOIN pg_attribute a ON a.attrelid = link.relation AND \
         a.attnum = link.attnum JOIN pg_type y ON y.oid = a.atttypid AND y.typcategory = 'N') s ORDER BY 1",
        Vec::from_iter(schemas.iter().map(|schema| quote_literal(schema))).join(", "),
        not_in_extension("pg_class", "c.oid"),
        default_sequence_sql()
    );
    let names = session.rows(&sql).await?.concat();
    let note = |name| {
        format!(
            "target sequence {name}: not advanced, because no numeric column owns it or has it as its \
             default; call setval() if the application takes keys from it"
        )
    };
    Ok(names.into_iter().flatten().map(note).collect())
}
