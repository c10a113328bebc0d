//! Checks that the target can provide `citext`, and that applications will find its operators.

use common::base::error_code::Code;
use common::plan::mapping::case_insensitive;
use common::plan::preflight_result::Check;
use common::schema::{CanonicalType, Engine, TableSchema};
use connector_base::Result;

use super::check_context::PostgresChecker;
use crate::connection::quote::{ident, quote_literal};
use crate::ddl::required_types::CREATE_CITEXT;

pub(super) const NAME: &str = "case-insensitive";
const OPT_OUT: &str = "-- or pass --case-insensitive off, which makes these columns case-sensitive";

/// Returns whether the job creates columns of the type.
pub(super) async fn applies(checker: &mut PostgresChecker<'_>) -> Result<bool> {
    let (request, spec) = (checker.request, &checker.request.spec);
    if !request.writes() || !spec.keeps_case_insensitivity() {
        return Ok(false);
    }
    let from = request.other.as_ref().map(|facts| facts.engine);
    let from = from.filter(|engine| *engine != Engine::Postgres);
    let ignores_case = |table: &&TableSchema| {
        table.columns.iter().any(|column| {
            matches!(column.canonical, CanonicalType::Text { .. })
                && from.is_some_and(|from| from.dialect().case_folding(table, column).is_some())
        })
    };
    let tables = request.tables.iter().filter(ignores_case);
    let names = Vec::from_iter(tables.map(|table| quote_literal(&checker.qualified_name(table))));
    if names.is_empty() || spec.makes_tables() || spec.case_insensitive_type().is_some() {
        return Ok(!names.is_empty() || spec.case_insensitive_type().is_some());
    }
    // Inspection matches an existing table whose name is in another letter case.
    let is_missing = format!(
        "SELECT bool_or(coalesce(to_regclass(name), to_regclass(lower(name))) IS NULL)::text FROM \
         unnest(ARRAY[{}]) name",
        names.join(", ")
    );
    Ok(checker.query_row(&is_missing).await?.is_true(0))
}

pub(super) async fn check(checker: &mut PostgresChecker<'_>) -> Result<Check> {
    // A missing extension is created in the job's schema.
    let sql = format!(
        "SELECT quote_ident(home), has_schema_privilege(n.oid, 'USAGE')::text, (home IN (SELECT \
         replace(btrim(part, ' \"'), '$user', current_user) FROM unnest(string_to_array(reset_val, ',')) \
         part))::text, (datctype IN ('C', 'POSIX') AND coalesce(to_jsonb(d) ->> 'datlocprovider', 'c') = \
         'c')::text, reset_val, (n.oid IS NULL)::text FROM pg_settings s, pg_database d LEFT JOIN \
         pg_extension x ON extname = 'citext' LEFT JOIN pg_namespace n ON n.oid = x.extnamespace, \
         coalesce(n.nspname::text, {}) home WHERE datname = current_database() AND s.name = 'search_path'",
        quote_literal(&checker.host.schema)
    );
    let row = checker.query_row(&sql).await?;
    let (schema, is_usable, is_on_path) = (row.text(0), row.is_true(1), row.is_true(2));
    let (search_path, is_missing) = (row.text(4), row.is_true(5));
    if is_missing {
        if let Some(refused) = try_creation(checker).await? {
            return Ok(refused);
        }
    } else if !is_usable {
        let found = format!("citext is in the schema {schema}, which the role may not use");
        let user = ident(&checker.host.options.user);
        let check = checker.failed(NAME, Code::Privileges, found);
        return Ok(check
            .means("the case-insensitive columns cannot be created")
            .fix(format!("GRANT USAGE ON SCHEMA {schema} TO {user};"))
            .fix(OPT_OUT));
    }
    if !is_on_path {
        let found = format!("the schema of citext, {schema}, is not in search_path");
        let database = ident(&checker.host.database);
        let effect = "lookups are case-sensitive in a session whose search_path lacks this schema";
        let fix = format!("ALTER DATABASE {database} SET search_path = {search_path}, {schema};");
        let item = case_insensitive::item(format!("{found}, so {effect}: run {fix}"));
        let check = checker.warning(NAME, Code::CheckFound, found);
        return Ok(check.means(effect).fix(fix).with_items([item]));
    }
    if row.is_true(3) {
        let check = checker.warning(NAME, Code::CheckFound, "the database has the locale C");
        return Ok(check
            .means("citext ignores the case of ASCII letters only")
            .fix("-- for other letters, create the database with an LC_CTYPE such as C.UTF-8"));
    }
    Ok(checker.passed(NAME, "the extension citext is available"))
}

/// Creates the extension and rolls back. Returns the failed check if the server refuses.
async fn try_creation(checker: &mut PostgresChecker<'_>) -> Result<Option<Check>> {
    let create = format!("{CREATE_CITEXT} SCHEMA {}", ident(&checker.host.schema));
    let schema = checker
        .session
        .scalar("SELECT current_schema()::text")
        .await?;
    let script = match schema {
        Some(_) => create,
        None => format!("CREATE SCHEMA {}; {create}", ident(&checker.host.schema)),
    };
    let tried = checker
        .session
        .run(&format!("BEGIN READ WRITE; {script}"))
        .await;
    checker.session.run("ROLLBACK").await?;
    let Err(failed) = tried else {
        return Ok(None);
    };
    let failure = failed.error.failure;
    let (code, fix) = match failure.code {
        Code::Privileges => (
            Code::Privileges,
            format!(
                "{CREATE_CITEXT}; -- run as a superuser in database {}",
                checker.host.database
            ),
        ),
        _ => (
            Code::CheckFound,
            "-- install PostgreSQL's contrib modules on the target host".to_owned(),
        ),
    };
    let check = checker.failed(NAME, code, failure.what);
    Ok(Some(
        check
            .means("the columns that ignore case on the source need the extension citext")
            .fix(fix)
            .fix(OPT_OUT),
    ))
}
