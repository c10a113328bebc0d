//! From version 17 on, `search_path` is `pg_catalog` alone while an index or a materialized view is filled. A function
//! that names others without their schema then fails at the first row, and a rehearsal has none: so it is called.

use common::plan::{Plan, TablePlan};
use serde::Deserialize;

use super::super::inspect_sql::ask;
use super::super::quote::text;
use super::Target;
use crate::connector::{Refused, Result};

/// For a function that doesn't expect NULL, and goes round for ever.
const CALL_MS_MAX: u32 = 1_000;

/// Of a function, by an index or a materialized view.
#[derive(Debug, Deserialize)]
struct Call {
    /// As a plan has it.
    function: String,
    /// With NULL for each argument, and every name with its schema.
    sql: String,
    /// The title of the materialized view; None = the index of a table calls it.
    view: Option<String>,
    /// Where that view is, or the table of the index.
    schema: String,
    table: String,
}

impl Call {
    /// See [`Refused::name`]: without the function alone, what calls it would be refused next.
    fn caller(&self, plan: &Plan, home: &str) -> String {
        let is_it = |one: &&TablePlan| {
            let schema = one.target.schema.as_deref().unwrap_or(home);
            schema == self.schema && one.target.name == self.table
        };
        match plan.tables.iter().find(is_it) {
            Some(table) => table.source.full_name(),
            None => self.view.as_ref().unwrap_or(&self.table).clone(),
        }
    }
}

/// What of the plan calls one of the functions that were just `made`, if that can't run so. In a transaction that is to
/// be rolled back.
pub async fn refused(at: &mut Target, plan: &Plan, made: &[&str]) -> Result<Vec<Refused>> {
    let made = Vec::from_iter(made.iter().map(|name| text(name))).join(", ");
    // A volatile one may do what no rollback takes back.
    let sql = format!(
        "SELECT DISTINCT p.oid::regprocedure::text AS function, format('%s.%I(%s)', p.pronamespace::regnamespace, \
         p.proname, (SELECT string_agg(format('NULL::%s.%I', t.typnamespace::regnamespace, t.typname), ', ' ORDER BY \
         a.at) FROM unnest(p.proargtypes::oid[]) WITH ORDINALITY AS a (oid, at) JOIN pg_type t USING (oid))) AS sql, \
         CASE c.relkind WHEN 'm' THEN 'materialized view ' || c.oid::regclass END AS view, n.nspname AS \
         schema, c.relname AS table FROM pg_proc p JOIN pg_depend d ON d.refclassid = 'pg_proc'::regclass AND \
         d.refobjid = p.oid LEFT JOIN pg_rewrite r ON \
         d.classid = 'pg_rewrite'::regclass AND r.oid = d.objid LEFT JOIN pg_index i ON d.classid = \
         'pg_class'::regclass AND i.indexrelid = d.objid JOIN pg_class c ON c.oid = coalesce(i.indrelid, r.ev_class) \
         JOIN pg_namespace n ON n.oid = c.relnamespace WHERE current_setting('server_version_num')::int >= 170000 \
         AND p.provolatile <> 'v' AND p.oid::regprocedure::text = ANY (ARRAY[{made}]::text[]) AND (c.relkind = 'm' \
         OR i.indrelid IS NOT NULL) ORDER BY 1, 4, 5"
    );
    let mut refused = Vec::new();
    for call in ask::<Call>(&mut at.session, &sql).await? {
        let function = &call.function;
        let prepare = format!(
            "SAVEPOINT called; ALTER FUNCTION {function} CALLED ON NULL INPUT; SET LOCAL search_path = pg_catalog, \
             pg_temp; SET LOCAL statement_timeout = {CALL_MS_MAX}"
        );
        at.session.run(&prepare).await?;
        match at.session.run(&format!("SELECT {}", call.sql)).await {
            Err(failed) if failed.is_fatal() => return Err(failed.into()),
            Err(failed) if failed.lacks_path() => {
                let caller = call.caller(plan, &at.schema);
                let about = format!("function {function}, used by {caller}");
                refused.push(Refused::new(caller, &about, failed.error));
            }
            // What it makes of NULL is its own business.
            _ => {}
        }
        at.session.run("ROLLBACK TO called; RELEASE called").await?;
    }
    Ok(refused)
}
