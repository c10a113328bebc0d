//! JSON output of `sterna plan`. Within one `api_version`, keys may be added but are never removed.

use common::base::failure_json::API_VERSION;
use common::plan::data_loss::ColumnVerdict;
use common::plan::split_and_loss_summary::SplitSummary;
use common::plan::{Plan, TablePlan};
use common::schema::EndpointFacts;
use common::spec::job::{Endpoint, JobSpec};
use serde_json::{Value, json};

use super::capability_output::shown_capabilities;
use super::estimate::JobEstimate;
use super::plan_and_blockers::{PlanReport, source_column_names};
use super::scope_output::scope_json;

pub fn render_json(outcome: &PlanReport, spec: &JobSpec) -> Value {
    let plan = outcome.plan.as_ref();
    let facts = |side: fn(&Plan) -> &EndpointFacts| plan.map(side);
    let tables = plan.iter().flat_map(|plan| &plan.tables);
    let tables = (0u32..).zip(tables);
    let mut tables: Vec<Value> = tables
        .filter_map(|(no, table)| Some(table_json(plan?, no, table, spec)))
        .collect();
    let capabilities = plan.iter().flat_map(|plan| shown_capabilities(plan, spec));
    for (table, capabilities) in tables.iter_mut().zip(capabilities) {
        table["capabilities"] = json!(capabilities);
    }
    let ported = plan.iter().flat_map(|plan| &plan.ported);
    let mut value = json!({
        "api_version": API_VERSION,
        "job": spec.name,
        "source": endpoint_json(&spec.source, facts(|plan| &plan.source)),
        "target": endpoint_json(&spec.target, facts(|plan| &plan.target)),
        "tables": tables,
        "snapshot": plan.and_then(Plan::snapshot_cost),
        "unplanned": outcome.unplanned,
        "objects": Vec::from_iter(ported.map(|object| object.status())),
        "not_carried": outcome.not_migrated,
        "inventory": outcome.inventory,
        "notes": outcome.notes(),
        "warnings": outcome.warnings,
        "way_back": outcome.failback_check,
        "ddl": outcome.ddl,
        "estimate": plan.map(|plan| estimate_json(&JobEstimate::from_plan(plan))),
        "problems": outcome.problems.iter().map(|problem| json!({
            "code": problem.code.as_str(),
            "title": problem.code.title(),
            "what": problem.what,
            "do": problem.fixes,
        })).collect::<Vec<_>>(),
        "exit_code": 0,
    });
    if let Some(failure) = outcome.combined_failure() {
        let exit = failure.code.exit();
        value["error"] =
            common::base::failure_json::failure_to_json(&failure, exit)["error"].take();
        value["exit_code"] = exit.into();
    }
    value
}

fn endpoint_json(endpoint: &Endpoint, facts: Option<&EndpointFacts>) -> Value {
    json!({
        "url": endpoint.url,
        "engine": facts.map(|facts| facts.engine),
        "version": facts.map(|facts| &facts.version),
        "durable_prepare": facts.map(|facts| facts.durable_prepare),
        "writers_max": facts.map(|facts| facts.writers_max),
    })
}

fn table_json(plan: &Plan, no: u32, table: &TablePlan, spec: &JobSpec) -> Value {
    let name = table.source.full_name();
    let columns = table.columns.iter().zip(source_column_names(table));
    json!({
        "name": name,
        "target": table.target.full_name(),
        "rows_estimate": table.source.rows_estimate,
        "bytes_estimate": table.source.bytes_estimate,
        "partitions": table.split.classes(no).len(),
        "split": SplitSummary::of(table, spec),
        "form": table.form,
        "scope": scope_json(plan, spec, table),
        "columns": columns.map(|(one, source)| column_json(one, &name, &source)).collect::<Vec<_>>(),
    })
}

fn column_json(column: &ColumnVerdict, table: &str, source: &str) -> Value {
    let losses = column.losses.iter().map(|possible| {
        json!({
            "code": possible.loss.code(),
            "values": possible.loss.title(),
            "accepted": possible.accepted,
            "once_accepted": possible.loss.accepted(),
            "accept": format!("{}:{table}.{source}", possible.loss),
        })
    });
    json!({
        "column": column.column,
        "from": column.from,
        "to": column.to,
        "verdict": column.verdict,
        "losses": losses.collect::<Vec<_>>(),
        "why": column.why,
    })
}

fn estimate_json(estimate: &JobEstimate) -> Value {
    json!({
        "rows": estimate.rows,
        "bytes": estimate.bytes,
        "partitions": estimate.partitions,
        "seconds_min": estimate.fastest.as_secs_f64(),
        "seconds_max": estimate.slowest.as_secs_f64(),
        "assumption": JobEstimate::assumption(),
    })
}
