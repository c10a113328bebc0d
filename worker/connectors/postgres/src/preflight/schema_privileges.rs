//! Checks that the job's user can create objects in the target schemas. Only schemas that the job
//! uses are tested, because since PostgreSQL 15 most users lack CREATE on `public`.

use std::collections::{BTreeMap, BTreeSet};

use common::base::error_code::Code;
use common::plan::preflight_result::Check;
use common::schema::{Engine, SchemaObject};
use connector_base::Result;
use connector_base::shared::preflight::check_result_builders::{format_name_list, with_fixes};

use super::check_context::PostgresChecker;
use crate::connection::quote::{ident, qualified, quote_literal};
use crate::ddl::create_objects::{object_key, read_existing_objects};
use crate::ddl::required_types;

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

pub(crate) async fn check_schema_privileges(checker: &mut PostgresChecker<'_>) -> Result<Check> {
    if !checker.request.writes() || checker.session.server.in_recovery {
        return Ok(checker.passed(CHECK_NAME, "the job creates nothing on the target"));
    }
    let sql = "SELECT nspname::text, (has_schema_privilege(oid, 'CREATE') AND has_schema_privilege(oid, \
               'USAGE'))::text FROM pg_catalog.pg_namespace";
    let rows = checker.query_rows(sql).await?.into_iter();
    let is_writable: BTreeMap<String, bool> =
        rows.map(|row| (row[0].clone(), row[1] == "true")).collect();
    let mut needed = table_schemas(checker).await?;
    needed.extend(unwritable_object_schemas(checker, &is_writable).await?);
    // Test only one of the writable schemas, and one of the missing schemas.
    let first = |state| needed.iter().find(|name| is_writable.get(*name) == state);
    let denied = needed
        .iter()
        .filter(|name| is_writable.get(*name) == Some(&false));
    let user = ident(&checker.host.options.user);
    let (mut found, mut fixes) = (Vec::new(), Vec::new());
    for schema in denied.chain(first(Some(&true))).chain(first(None)) {
        let (create, privilege) = if is_writable.contains_key(schema) {
            let create = format!("CREATE TABLE {} (x int)", qualified(schema, PROBE_TABLE));
            (create, format!("CREATE, USAGE ON SCHEMA {}", ident(schema)))
        } else {
            let privilege = format!("CREATE ON DATABASE {}", ident(&checker.host.database));
            (format!("CREATE SCHEMA {}", ident(schema)), privilege)
        };
        if let Some(why) = privilege_error(checker, &create).await? {
            found.push(why);
            fixes.push(format!("GRANT {privilege} TO {user}"));
        }
    }
    if !found.is_empty() {
        let check = checker.failed(CHECK_NAME, Code::Privileges, format_name_list(&found));
        let check = check.means("the job must create tables or other objects in these schemas");
        return Ok(with_fixes(check, fixes));
    }
    let found = match format_name_list(&Vec::from_iter(needed)) {
        none if none.is_empty() => "the job creates no tables on the target".to_owned(),
        some => format!("tables can be created in schema {some} (tested and rolled back)"),
    };
    Ok(checker.passed(CHECK_NAME, found))
}

/// Runs a statement and rolls it back. Returns the server's error message if a privilege is
/// missing.
async fn privilege_error(
    checker: &mut PostgresChecker<'_>,
    create: &str,
) -> Result<Option<String>> {
    // A separate check reports `default_transaction_read_only`.
    checker.session.run("BEGIN READ WRITE").await?;
    let result = checker.session.run(create).await;
    checker.session.run("ROLLBACK").await?;
    match result {
        Ok(_) => Ok(None),
        Err(failed) if failed.error.failure.code == Code::Privileges => {
            Ok(Some(failed.error.failure.what))
        }
        Err(failed) => Err(failed.into()),
    }
}

/// Returns the schemas in which the job creates tables and their types, or the default schema if no
/// tables are known.
async fn table_schemas(checker: &mut PostgresChecker<'_>) -> Result<BTreeSet<String>> {
    let (request, host) = (checker.request, checker.host);
    let mut filled = BTreeSet::new();
    if request.fills() {
        let sql = "SELECT n.nspname::text, c.relname::text FROM pg_catalog.pg_class c JOIN \
                   pg_catalog.pg_namespace n ON n.oid = c.relnamespace WHERE c.relkind IN ('r', 'p', 'f')";
        filled.extend(checker.query_rows(sql).await?);
    }
    let other = request.other.as_ref();
    let is_translated = other.is_some_and(|facts| facts.engine != Engine::Postgres);
    let mut schemas = BTreeSet::new();
    for table in &request.tables {
        let schema = host.schema_of(table.schema.as_deref()).to_owned();
        if !filled.contains(&vec![schema.clone(), table.name.clone()]) {
            schemas.insert(schema);
            if is_translated && required_types::needs_enum_type(table, &request.spec) {
                schemas.insert(host.schema.clone());
            }
        }
    }
    if request.tables.is_empty() {
        schemas.insert(host.schema.clone());
    }
    Ok(schemas)
}

/// Returns the schemas in which the job must create a non-table object but lacks privileges. Some
/// objects are created after the copy, so the error would otherwise appear late.
async fn unwritable_object_schemas(
    checker: &mut PostgresChecker<'_>,
    is_writable: &BTreeMap<String, bool>,
) -> Result<Vec<String>> {
    let has_schema = |planned: &&SchemaObject| {
        !planned.optional && SCHEMA_QUALIFIED_KINDS.contains(&planned.kind.as_str())
    };
    let objects: Vec<&SchemaObject> = checker.request.objects.iter().filter(has_schema).collect();
    let names: Vec<String> = objects
        .iter()
        .map(|planned| quote_literal(&planned.name))
        .collect();
    let sql = format!(
        "SELECT CASE cardinality(p) WHEN 1 THEN {} ELSE p[1] END FROM unnest(ARRAY[{}]::text[]) WITH ORDINALITY \
         AS o (name, at), pg_catalog.parse_ident(name, false) p ORDER BY at",
        quote_literal(&checker.host.schema),
        names.join(", ")
    );
    let schemas = checker.query_rows(&sql).await?.into_iter().flatten();
    let mut denied: Vec<_> = objects.into_iter().zip(schemas).collect();
    denied.retain(|(_, schema)| is_writable.get(schema) == Some(&false));
    if !denied.is_empty() {
        let existing =
            read_existing_objects(&mut checker.session, &checker.request.objects).await?;
        denied.retain(|(object, _)| !existing.contains_key(&object_key(object)));
    }
    Ok(denied.into_iter().map(|(_, schema)| schema).collect())
}
