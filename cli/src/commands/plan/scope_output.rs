//! Describes the rows and columns that a job owns, for `sterna plan`.

use common::plan::scope::RowScope;
use common::plan::{Plan, TablePlan};
use common::spec::job::JobSpec;
use serde_json::{Value, json};

pub fn scope_json(plan: &Plan, spec: &JobSpec, table: &TablePlan) -> Value {
    let scope = plan.scope(spec, table);
    let side = |rows: &RowScope| match rows.predicate() {
        Some(predicate) => json!({ "rows": "matching", "condition": predicate.sql(None) }),
        None if rows.is_all() => json!({ "rows": "all" }),
        None if *rows == RowScope::Evaluated => json!({ "rows": "matching" }),
        None => json!({ "rows": "unknown" }),
    };
    json!({ "source": side(&scope.source), "target": side(&scope.target), "columns": scope.columns })
}

/// Describes the scope of a table, or returns `None` if the job owns all rows on both sides.
pub fn describe_scope(plan: &Plan, spec: &JobSpec, table: &TablePlan) -> Option<String> {
    let scope = plan.scope(spec, table);
    let filter = table.rule.as_ref().and_then(|rule| rule.filter.as_ref());
    let source = match (filter, scope.source.predicate()) {
        (None, _) if scope.target.is_all() => return None,
        (None, _) => "all source rows".to_owned(),
        (Some(filter), Some(_)) if plan.source.archive.is_none() => {
            format!("source rows where {filter}, selected in SQL")
        }
        (Some(filter), _) => format!("source rows where {filter}, selected by workers"),
    };
    let target = match scope.target {
        RowScope::Matching(_) | RowScope::Evaluated => "the target rows that match this filter",
        RowScope::All => "all target rows, so no other writer may use the table",
        _ => "only the target rows that the job writes",
    };
    Some(format!("{}: {source}; {target}", table.source.full_name()))
}
