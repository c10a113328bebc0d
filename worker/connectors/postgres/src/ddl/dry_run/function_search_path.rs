//! Detects functions that fail under a restricted `search_path`.
//!
//! Since PostgreSQL 17, `search_path` is limited to `pg_catalog` while an index or materialized
//! view is built, so a function that uses unqualified names fails on the first row. The DDL dry run
//! has no rows, so this module calls such functions directly.

use common::plan::{Plan, TablePlan};
use connector_base::{RejectedDefinition, Result};
use serde::Deserialize;

use crate::catalog::table_queries::query_as;
use crate::connection::quote::quote_literal;
use crate::ddl::DdlSession;

/// Timeout of a test call, in case the function loops forever on NULL arguments.
const CALL_TIMEOUT_MS: u32 = 1_000;

/// A use of a function by an index or materialized view.
#[derive(Debug, Deserialize)]
struct FunctionUse {
    /// The function signature, as named in the plan.
    function: String,
    /// A fully qualified call of the function, with NULL for each argument.
    sql: String,
    /// The kind and name of the calling materialized view, or `None` if an index calls the
    /// function.
    view: Option<String>,
    /// The schema of the materialized view or indexed table.
    schema: String,
    table: String,
}

impl FunctionUse {
    /// Returns the name of the table or materialized view that uses the function. The user must
    /// exclude that object, because it would fail if only the function were excluded.
    fn caller(&self, plan: &Plan, default_schema: &str) -> String {
        let is_caller = |planned: &&TablePlan| {
            let schema = planned.target.schema.as_deref().unwrap_or(default_schema);
            schema == self.schema && planned.target.name == self.table
        };
        match plan.tables.iter().find(is_caller) {
            Some(table) => table.source.full_name(),
            None => self.view.as_ref().unwrap_or(&self.table).clone(),
        }
    }
}

/// Calls the newly created functions (`functions`) under the restricted `search_path`, and returns
/// the planned objects whose function fails. Must run in a transaction that will be rolled back.
pub(crate) async fn find_search_path_failures(
    ddl: &mut DdlSession,
    plan: &Plan,
    functions: &[&str],
) -> Result<Vec<RejectedDefinition>> {
    let functions = Vec::from_iter(functions.iter().map(|name| quote_literal(name))).join(", ");
    // Skip volatile functions, whose side effects may survive a rollback.
    let sql = format!(
        "SELECT DISTINCT p.oid::regprocedure::text AS function, format('%s.%I(%s)', p.pronamespace::regnamespace, \
         p.proname, (SELECT string_agg(format('NULL::%s.%I', t.typnamespace::regnamespace, t.typname), ', ' ORDER BY \
         a.at) FROM unnest(p.proargtypes::oid[]) WITH ORDINALITY AS a (oid, at) JOIN pg_type t ON t.oid = a.oid)) AS sql, \
         CASE c.relkind WHEN 'm' THEN 'materialized view ' || c.oid::regclass END AS view, n.nspname AS \
         schema, c.relname AS table FROM pg_proc p JOIN pg_depend d ON d.refclassid = 'pg_proc'::regclass AND \
         d.refobjid = p.oid LEFT JOIN pg_rewrite r ON \
         d.classid = 'pg_rewrite'::regclass AND r.oid = d.objid LEFT JOIN pg_index i ON d.classid = \
         'pg_class'::regclass AND i.indexrelid = d.objid JOIN pg_class c ON c.oid = coalesce(i.indrelid, r.ev_class) \
         JOIN pg_namespace n ON n.oid = c.relnamespace WHERE current_setting('server_version_num')::int >= 170000 \
         AND p.provolatile <> 'v' AND p.oid::regprocedure::text = ANY (ARRAY[{functions}]::text[]) AND (c.relkind = 'm' \
         OR i.indrelid IS NOT NULL) ORDER BY 1, 4, 5"
    );
    let mut refused = Vec::new();
    for call in query_as::<FunctionUse>(&mut ddl.session, &sql).await? {
        let function = &call.function;
        let prepare = format!(
            "SAVEPOINT called; ALTER FUNCTION {function} CALLED ON NULL INPUT; SET LOCAL search_path = pg_catalog, \
             pg_temp; SET LOCAL statement_timeout = {CALL_TIMEOUT_MS}"
        );
        ddl.session.run(&prepare).await?;
        match ddl.session.run(&format!("SELECT {}", call.sql)).await {
            Err(failed) if failed.is_fatal() => return Err(failed.into()),
            Err(failed) if failed.is_search_path_error() => {
                let caller = call.caller(plan, &ddl.schema);
                let about = format!("function {function}, used by {caller}");
                refused.push(RejectedDefinition::new(caller, &about, failed.error));
            }
            // Ignore other errors, which the NULL arguments may have caused.
            _ => {}
        }
        ddl.session
            .run("ROLLBACK TO called; RELEASE called")
            .await?;
    }
    Ok(refused)
}
