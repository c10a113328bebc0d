//! Determines which sequences supply the values of a column.

use std::collections::BTreeMap;

use common::cutover::named_sequences::Sequence;
use common::schema::{Engine, TableSchema};
use connector_base::{Result, Role};

use super::sequence_privileges::IS_READABLE;
use super::table_queries::{USER_SCHEMAS, not_in_extension, query_as, query_listed};
use crate::connection::quote::quote_literal;
use crate::connection::session::{PgEndpoint, PgPurpose, PgSession};

/// Matches a default that is a `nextval` call and casts only, and captures the sequence's name. `pg_depend` is not
/// enough: it has no entry for `nextval('name'::text)`, which schemas from before PostgreSQL 8.1 still use.
const NEXTVAL_DEFAULT: &str = "^[(]*nextval[(]+'((?:[^']|'')+)'[:a-z )]+$";

/// Returns an SQL expression for the OID of the sequence that the default `pg_attrdef d` reads.
pub(crate) fn default_sequence_sql() -> String {
    format!(
        "to_regclass(replace(substring(pg_get_expr(d.adbin, d.adrelid) FROM {}), '''''', ''''))::oid",
        quote_literal(NEXTVAL_DEFAULT)
    )
}

/// Implements `ServerObjects::sequences`. A sequence is linked if a numeric column owns it or has it as its
/// default.
pub(crate) async fn list_sequences(
    host: &PgEndpoint,
    role: Role,
    finds_links: bool,
) -> Result<Vec<Sequence>> {
    let mut session = host.open(role, PgPurpose::Read).await?;
    session.set_search_path(&[&host.schema]).await?;
    let sql = format!(
        "SELECT json_build_object('schema', nullif(n.nspname::text, {}), 'name', c.relname) AS name, \
         {IS_READABLE} AS can_read, has_table_privilege(c.oid, 'UPDATE') AS can_update, \
         ({finds_links} AND c.oid IN (SELECT link.sequence FROM (SELECT objid, refobjid, refobjsubid FROM pg_depend WHERE \
         classid = 'pg_class'::regclass AND refclassid = classid AND deptype IN ('a', 'i') \
         UNION ALL SELECT {}, d.adrelid, d.adnum FROM pg_attrdef d JOIN pg_class t ON t.oid = d.adrelid \
         WHERE has_schema_privilege(t.relnamespace, 'USAGE') AND t.relpersistence <> 't') \
         link(sequence, relation, attnum) JOIN pg_attribute a ON a.attrelid = link.relation AND \
         a.attnum = link.attnum JOIN pg_type y ON y.oid = a.atttypid AND y.typcategory = 'N')) IS TRUE AS is_linked \
         FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace WHERE c.relkind = 'S' AND {USER_SCHEMAS} \
         AND {} ORDER BY n.nspname, c.relname",
        quote_literal(&host.schema),
        default_sequence_sql(),
        not_in_extension("pg_class", "c.oid")
    );
    query_as(&mut session, &sql).await
}

#[derive(serde::Deserialize)]
struct NextValueRow {
    name: String,
    next: String,
}

/// Returns for each table a value above those that its [`TableSchema::key_sequence`] has issued, if the
/// account can read that sequence.
pub(crate) async fn key_sequence_values(
    session: &mut PgSession,
    tables: &[&TableSchema],
) -> Result<Vec<Option<u64>>> {
    let names = Vec::from_iter(
        tables
            .iter()
            .map(|table| table.key_sequence(Engine::Postgres)),
    );
    let literals = Vec::from_iter(names.iter().flatten().map(|name| quote_literal(name)));
    let mut values: BTreeMap<String, String> = BTreeMap::new();
    for literals in literals.chunks(100) {
        let readable = format!(
            "SELECT c.oid::regclass::text FROM pg_class c WHERE CASE WHEN c.relkind = 'S' THEN \
             c.oid::regclass::text IN ({}) AND {IS_READABLE} END",
            literals.join(", ")
        );
        let readable = session.rows(&readable).await?.into_iter().flatten();
        let queries = Vec::from_iter(readable.flatten().map(|name| {
            let literal = quote_literal(&name);
            format!(
                "SELECT {literal}::text AS name, (last_value::numeric + is_called::int)::text AS next \
                 FROM {name}"
            )
        }));
        if queries.is_empty() {
            continue;
        }
        let rows: Vec<NextValueRow> = query_listed(session, &queries.join(" UNION ALL ")).await?;
        values.extend(rows.into_iter().map(|row| (row.name, row.next)));
    }
    let next = |name: Option<&str>| values.get(name?)?.parse().ok();
    Ok(names.into_iter().map(next).collect())
}
