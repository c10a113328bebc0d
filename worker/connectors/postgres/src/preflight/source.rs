//! Preflight checks that the source can be read completely: standby status, SELECT privileges,
//! row-level security and invalid indexes.

use common::base::error_code::{Code, Failure};
use common::plan::preflight_result::Check;
use connector_base::Result;
use connector_base::shared::connection::query_batch::QueryBatch;
use connector_base::shared::preflight::cdc_problem_collector::CdcBlockers;
use connector_base::shared::preflight::check_result_builders::{format_name_list, with_fixes};

use super::check_context::{PostgresChecker, WalRequirement};
use crate::cdc::prerequisites::{self, CaptureOptions};
use crate::cdc::standby;
use crate::connection::quote::{ident, idents, quote_literal};

pub(crate) async fn run_source_checks(checker: &mut PostgresChecker<'_>) -> Vec<Check> {
    let result = check_standby(checker).await;
    let mut checks = vec![checker.finish_check("read-only", result).await];
    let access = test_read_access(checker).await;
    let (privileges, rows) = match access {
        Ok(access) => (
            check_privileges(checker, &access).await,
            Ok(check_row_security(checker, &access)),
        ),
        Err(error) => (Err(error.clone()), Err(error)),
    };
    checks.push(checker.finish_check("privileges", privileges).await);
    checks.push(checker.finish_check("row-security", rows).await);
    let result = check_invalid_indexes(checker).await;
    checks.push(checker.finish_check("indexes", result).await);
    checks
}

/// Reports a source that is a standby, and whether it can be used for CDC.
async fn check_standby(checker: &mut PostgresChecker<'_>) -> Result<Check> {
    let name = "read-only";
    if !checker.session.server.in_recovery {
        return Ok(checker.passed(name, "the server is a primary"));
    }
    let found = "the server is a standby";
    let fix = "-- use the primary server in the source URL";
    if checker.wal_requirement() == WalRequirement::Unused {
        let check = checker.warning(name, Code::CheckFound, found);
        let impact = "a recovery conflict on the standby can cancel long-running reads";
        return Ok(check.means(impact).fix(fix));
    }
    let options = CaptureOptions::from_spec(&checker.request.spec);
    if let Some(why) = prerequisites::standby_refusal(&checker.session, options) {
        return Ok(checker.cdc_unavailable(name, found, why).fix(fix));
    }
    let mut blockers = CdcBlockers::default();
    standby::check_settings(&mut checker.session, &mut blockers).await?;
    if let Some(failure) = blockers.into_failure() {
        let why = "CDC from a standby needs hot_standby_feedback";
        let check = checker.cdc_unavailable(name, failure.what, why);
        return Ok(with_fixes(check, failure.fixes));
    }
    let impact = "CDC starts only after the primary logs its running transactions, which an idle \
         primary does not do; the job cannot cut over";
    let check = checker.warning(name, Code::CheckFound, found);
    Ok(check.means(impact).fix(standby::IDLE_PRIMARY_REMEDY))
}

/// The result of testing read access to the job's tables.
struct ReadAccess {
    denied: Vec<DeniedTable>,
    table_count: usize,
}

struct DeniedTable {
    schema: String,
    /// The quoted, schema-qualified table name.
    table: String,
    message: String,
    row_security: bool,
}

/// Runs `SELECT … LIMIT 0` on every table, which requires the same privileges as reading all rows.
async fn test_read_access(checker: &mut PostgresChecker<'_>) -> Result<ReadAccess> {
    let tables: Vec<(String, String, String)> = checker
        .request
        .tables
        .iter()
        .map(|table| {
            let columns = idents(table.copied_columns().map(|column| column.name.as_str()));
            let schema = checker.host.schema_of(table.schema.as_deref()).to_owned();
            let sql = checker.qualified_name(table);
            (
                schema,
                sql.clone(),
                format!("SELECT {columns} FROM ONLY {sql} LIMIT 0"),
            )
        })
        .collect();
    let mut denied = Vec::new();
    let mut probes = QueryBatch::new(tables.iter().map(|(_, _, sql)| sql.clone()));
    for (schema, table, _) in &tables {
        let failed = match probes.next_rows(&mut checker.session).await {
            Ok(_) => continue,
            Err(failed) => failed,
        };
        let Failure { code, what, .. } = &failed.error.failure;
        if *code != Code::Privileges {
            return Err(failed.into());
        }
        // Row security and a missing privilege share one SQLSTATE.
        let rls_sql = format!(
            "SELECT CASE WHEN has_schema_privilege({}, 'USAGE') THEN row_security_active({}::text) END::text",
            quote_literal(schema),
            quote_literal(table)
        );
        denied.push(DeniedTable {
            schema: schema.clone(),
            table: table.clone(),
            row_security: checker.query_row(&rls_sql).await?.is_true(0),
            message: what.clone(),
        });
    }
    Ok(ReadAccess {
        denied,
        table_count: tables.len(),
    })
}

async fn check_privileges(checker: &mut PostgresChecker<'_>, access: &ReadAccess) -> Result<Check> {
    let name = "privileges";
    let refused: Vec<&DeniedTable> = access
        .denied
        .iter()
        .filter(|denied| !denied.row_security)
        .collect();
    let user = ident(&checker.host.options.user);
    if refused.is_empty() {
        let found = format!("all tables ({}) are readable", access.table_count);
        return Ok(checker.passed(name, found));
    }
    let mut fixes = Vec::new();
    for denied in &refused {
        let usage = format!(
            "SELECT has_schema_privilege({}, 'USAGE')::text",
            quote_literal(&denied.schema)
        );
        if !checker.query_row(&usage).await?.is_true(0) {
            let fix = format!("GRANT USAGE ON SCHEMA {} TO {user}", ident(&denied.schema));
            if !fixes.contains(&fix) {
                fixes.push(fix);
            }
        }
        // Table privileges cannot be tested without USAGE on the schema, so both grants are
        // suggested.
        fixes.push(format!("GRANT SELECT ON {} TO {user}", denied.table));
    }
    let names: Vec<String> = refused.iter().map(|denied| denied.table.clone()).collect();
    let message = refused.first().map_or("", |denied| denied.message.as_str());
    let check = checker
        .failed(
            name,
            Code::Privileges,
            format!(
                "role {user} cannot read {} ({message})",
                format_name_list(&names)
            ),
        )
        .means("these tables cannot be copied or verified");
    Ok(with_fixes(check, fixes))
}

/// Fails if row-level security applies to a job table. Sessions set `row_security = off`, so
/// reading such a table raises an error instead of omitting rows.
fn check_row_security(checker: &PostgresChecker<'_>, access: &ReadAccess) -> Check {
    let name = "row-security";
    let hidden = access.denied.iter().filter(|denied| denied.row_security);
    let names: Vec<String> = hidden.map(|denied| denied.table.clone()).collect();
    if names.is_empty() {
        return checker.passed(name, "row-level security hides no rows from this role");
    }
    let user = ident(&checker.host.options.user);
    checker
        .failed(
            name,
            Code::Privileges,
            format!(
                "row-level security policies hide rows of {} from role {user}",
                format_name_list(&names)
            ),
        )
        .means(
            "Sterna does not read these tables, because the hidden rows would be missing from the \
         copy",
        )
        .fix(format!("ALTER ROLE {user} BYPASSRLS"))
        .fix(
            "-- if BYPASSRLS cannot be granted, connect as the table owner or exclude the tables \
         with -x",
        )
}

async fn check_invalid_indexes(checker: &mut PostgresChecker<'_>) -> Result<Check> {
    let name = "indexes";
    let list: Vec<String> = checker
        .request
        .tables
        .iter()
        .map(|table| quote_literal(&checker.qualified_name(table)))
        .collect();
    if list.is_empty() {
        return Ok(checker.passed(name, "the job has no tables"));
    }
    let sql = format!(
        "SELECT i.indexrelid::regclass::text, format('REINDEX INDEX %s', \
         i.indexrelid::regclass) FROM pg_catalog.pg_index i WHERE NOT (i.indisvalid AND \
         i.indisready) AND i.indrelid = ANY (ARRAY(SELECT to_regclass(n) FROM \
         unnest(ARRAY[{}]::text[]) n)) ORDER BY 1",
        list.join(", ")
    );
    let rows = checker.query_rows(&sql).await?;
    if rows.is_empty() {
        return Ok(checker.passed(name, "every index is valid"));
    }
    let cell = |row: &[String], at: usize| row.get(at).cloned().unwrap_or_default();
    let names: Vec<String> = rows.iter().map(|row| cell(row, 0)).collect();
    let check = checker
        .warning(
            name,
            Code::CheckFound,
            format!("invalid indexes: {}", format_name_list(&names)),
        )
        .means(
            "an invalid index, usually left by a failed CREATE INDEX CONCURRENTLY, is not \
             migrated; rebuild it on the source if the target needs it",
        );
    Ok(with_fixes(check, rows.iter().map(|row| cell(row, 1))))
}
