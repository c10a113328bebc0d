//! Checks that the job's user can create objects in the target schemas. Only schemas that the job
//! uses are tested, because since PostgreSQL 15 most users lack CREATE on `public`.

use std::collections::{BTreeMap, BTreeSet};

use common::base::error_code::Code;
use common::plan::preflight_result::Check;
use common::schema::SchemaObject;
use connector_base::Result;
use connector_base::shared::preflight::check_results::{format_name_list, with_fixes};

use super::check_context::PostgresChecker;
use crate::connection::quote::{ident, qualified, quote_literal};
use crate::ddl::create_objects::{object_key, read_existing_objects};

const CHECK_NAME: &str = "privileges";
/// Name of the test table, which is created only in transactions that are rolled back.
const PROBE_TABLE: &str = "sterna_check_probe";
/// Object kinds whose names are schema-qualified, except in the default schema.
const SCHEMA_QUALIFIED_KINDS: [&str; 8] = [
    "type",
    "domain",
    "sequence",
    "function",
    "procedure",
    "aggregate",
    "view",
    "materialized view",
];

pub async fn check_schema_privileges(ask: &mut PostgresChecker<'_>) -> Result<Check> {
    if !ask.request.writes() || ask.session.server.in_recovery {
        return Ok(ask.passed(CHECK_NAME, "the job creates nothing on the target"));
    }
    let sql = "SELECT nspname::text, (has_schema_privilege(oid, 'CREATE') AND has_schema_privilege(oid, \
               'USAGE'))::text FROM pg_catalog.pg_namespace";
    let rows = ask.query_rows(sql).await?.into_iter();
    let is_open: BTreeMap<String, bool> =
        rows.map(|row| (row[0].clone(), row[1] == "true")).collect();
    let mut wanted = table_schemas(ask).await?;
    wanted.extend(unwritable_object_schemas(ask, &is_open).await?);
    // Test only one of the writable schemas, and one of the missing schemas.
    let first = |state| wanted.iter().find(|one| is_open.get(*one) == state);
    let closed = wanted
        .iter()
        .filter(|one| is_open.get(*one) == Some(&false));
    let user = ident(&ask.host.options.user);
    let (mut found, mut fixes) = (Vec::new(), Vec::new());
    for schema in closed.chain(first(Some(&true))).chain(first(None)) {
        let (make, right) = if is_open.contains_key(schema) {
            let make = format!("CREATE TABLE {} (x int)", qualified(schema, PROBE_TABLE));
            (make, format!("CREATE, USAGE ON SCHEMA {}", ident(schema)))
        } else {
            let right = format!("CREATE ON DATABASE {}", ident(&ask.host.database));
            (format!("CREATE SCHEMA {}", ident(schema)), right)
        };
        if let Some(why) = privilege_error(ask, &make).await? {
            found.push(why);
            fixes.push(format!("GRANT {right} TO {user}"));
        }
    }
    if !found.is_empty() {
        let check = ask.failed(CHECK_NAME, Code::Privileges, format_name_list(&found));
        let check = check.means("the job must create tables or other objects in these schemas");
        return Ok(with_fixes(check, fixes));
    }
    let found = match format_name_list(&Vec::from_iter(wanted)) {
        none if none.is_empty() => "the job creates no tables on the target".to_owned(),
        some => format!("tables can be created in schema {some} (tested and rolled back)"),
    };
    Ok(ask.passed(CHECK_NAME, found))
}

/// Runs a statement and rolls it back. Returns the server's error message if a privilege is
/// missing.
async fn privilege_error(ask: &mut PostgresChecker<'_>, make: &str) -> Result<Option<String>> {
    // A separate check reports `default_transaction_read_only`.
    ask.session.run("BEGIN READ WRITE").await?;
    let made = ask.session.run(make).await;
    ask.session.run("ROLLBACK").await?;
    match made {
        Ok(_) => Ok(None),
        Err(failed) if failed.error.failure.code == Code::Privileges => {
            Ok(Some(failed.error.failure.what))
        }
        Err(failed) => Err(failed.into()),
    }
}

/// Returns the schemas in which the job creates tables, or the default schema if no tables are
/// known.
async fn table_schemas(ask: &mut PostgresChecker<'_>) -> Result<BTreeSet<String>> {
    let (request, host) = (ask.request, ask.host);
    let mut filled = BTreeSet::new();
    if request.fills() {
        let sql = "SELECT n.nspname::text, c.relname::text FROM pg_catalog.pg_class c JOIN \
                   pg_catalog.pg_namespace n ON n.oid = c.relnamespace WHERE c.relkind IN ('r', 'p', 'f')";
        filled.extend(ask.query_rows(sql).await?);
    }
    let places = request.tables.iter().map(|table| {
        let schema = host.schema_of(table.schema.as_deref());
        vec![schema.to_owned(), table.name.clone()]
    });
    let made = places.filter(|place| !filled.contains(place));
    let mut schemas: BTreeSet<String> = made.map(|place| place[0].clone()).collect();
    if request.tables.is_empty() {
        schemas.insert(host.schema.clone());
    }
    Ok(schemas)
}

/// Returns the schemas in which the job must create a non-table object but lacks privileges. Some
/// objects are created after the copy, so the error would otherwise appear late.
async fn unwritable_object_schemas(
    ask: &mut PostgresChecker<'_>,
    is_open: &BTreeMap<String, bool>,
) -> Result<Vec<String>> {
    let is_placed =
        |one: &&SchemaObject| !one.optional && SCHEMA_QUALIFIED_KINDS.contains(&one.kind.as_str());
    let objects: Vec<&SchemaObject> = ask.request.objects.iter().filter(is_placed).collect();
    let names: Vec<String> = objects.iter().map(|one| quote_literal(&one.name)).collect();
    let sql = format!(
        "SELECT CASE cardinality(p) WHEN 1 THEN {} ELSE p[1] END FROM unnest(ARRAY[{}]::text[]) WITH ORDINALITY \
         AS o (name, at), pg_catalog.parse_ident(name, false) p ORDER BY at",
        quote_literal(&ask.host.schema),
        names.join(", ")
    );
    let schemas = ask.query_rows(&sql).await?.into_iter().flatten();
    let mut closed: Vec<_> = objects.into_iter().zip(schemas).collect();
    closed.retain(|(_, schema)| is_open.get(schema) == Some(&false));
    if !closed.is_empty() {
        let there = read_existing_objects(&mut ask.session, &ask.request.objects).await?;
        closed.retain(|(object, _)| !there.contains_key(&object_key(object)));
    }
    Ok(closed.into_iter().map(|(_, schema)| schema).collect())
}
