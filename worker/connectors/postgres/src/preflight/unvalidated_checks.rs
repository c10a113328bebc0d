//! Refuses to truncate a table that could not take its own rows again, because they violate a `NOT VALID`
//! constraint. The rows of an earlier copy stand for the source's.

use common::base::error_code::Code;
use common::plan::preflight_result::Check;
use common::spec::job::TargetMode;
use connector_base::Result;
use connector_base::shared::preflight::check_result_builders::format_name_list;

use super::check_context::PostgresChecker;

pub(super) const NAME: &str = "unvalidated-checks";

/// Returns `None` unless a table that the job truncates has such a row.
pub(super) async fn check(checker: &mut PostgresChecker<'_>) -> Result<Option<Check>> {
    let spec = &checker.request.spec;
    let truncates = spec.is_destructive() && spec.target_mode == TargetMode::Truncate;
    let Some(tables) = checker.table_names_array().filter(|_| truncates) else {
        return Ok(None);
    };
    let sql = format!(
        "SELECT conrelid::regclass::text, quote_ident(conname), pg_get_expr(conbin, conrelid) FROM \
         pg_catalog.pg_constraint WHERE contype = 'c' AND NOT convalidated AND conrelid IN (SELECT \
         to_regclass(name) FROM unnest({tables}) name) AND has_table_privilege(conrelid, 'SELECT') \
         ORDER BY 1, 2"
    );
    let (mut violated, mut drops) = (Vec::new(), Vec::new());
    for row in checker.query_rows(&sql).await? {
        let [table, name, condition] = row.as_slice() else {
            continue;
        };
        let query = format!("SELECT (EXISTS (SELECT FROM {table} WHERE NOT ({condition})))::text");
        if checker.query_row(&query).await?.is_true(0) {
            violated.push(format!("{name} on {table}"));
            drops.push(format!("ALTER TABLE {table} DROP CONSTRAINT {name};"));
        }
    }
    let found = format!(
        "rows violate the NOT VALID constraint {}",
        format_name_list(&violated)
    );
    let check = checker.failed(NAME, Code::CheckFound, found);
    let check =
        check.means("the job would empty the tables, and then stop at such a row of the source");
    Ok((!violated.is_empty()).then(|| {
        drops.into_iter().fold(check, Check::fix).fix(
            "-- add it again as NOT VALID after the job; or use --target-mode recreate; or delete these \
             rows if the source lacks them",
        )
    }))
}
