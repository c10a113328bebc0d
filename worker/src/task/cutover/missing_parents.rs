//! Finds rows of a filtered job whose parent, in a table outside the job, is missing on the new side.
//! CDC does not enforce foreign keys, and verification does not read such tables.

use std::collections::BTreeMap;

use common::base::error_code::Code;
use common::cutover::Side;
use common::plan::naming;
use common::plan::preflight_result::Check;
use common::schema::{Engine, ForeignKey};
use connector_base::shared::preflight::check_result_builders::format_name_list;
use connector_base::{ReadRequest, Result};

use super::endpoint::CutoverEndpoint;
use crate::runtime::work_unit_context::TaskContext;

/// Returns a warning if there are such rows, or if they cannot be counted.
pub async fn check(ctx: &TaskContext, new: &CutoverEndpoint) -> Option<Check> {
    if !ctx.job.spec.has_filters() {
        return None;
    }
    let found = match violated_keys(ctx, new).await {
        Ok(keys) if keys.is_empty() => return None,
        Ok(keys) => format!(
            "rows lack a parent outside the job: {}",
            format_name_list(&keys)
        ),
        Err(error) => format!(
            "cannot look up parents outside the job: {}",
            error.failure.what
        ),
    };
    let check = Check::warning("missing-parents", new.side.end(), Code::CheckFound, found);
    Some(
        check
            .means("a row without its parent violates a foreign key, and joins omit it")
            .fix(format!(
                "-- copy the missing parent rows to the {}",
                new.side
            )),
    )
}

async fn violated_keys(ctx: &TaskContext, new: &CutoverEndpoint) -> Result<Vec<String>> {
    let (spec, plan) = (&ctx.job.spec, ctx.plan()?);
    let (default, engine) = match new.side {
        Side::Source => (naming::default_schema(&spec.source), plan.source.engine),
        Side::Target => (naming::default_schema(&spec.target), plan.target.engine),
    };
    let path = |schema: Option<&String>, name: &String| {
        let parts = schema.or(default.as_ref()).into_iter().chain([name]);
        Vec::from_iter(parts.map(|part| engine.facts().lexis.quoted(part))).join(".")
    };
    let (mut own, mut violated) = (BTreeMap::new(), Vec::new());
    for table in &new.work.tables {
        own.insert(
            path(table.schema.as_ref(), &table.name),
            new.scope.predicate(table),
        );
    }
    for table in new.connector.writable()?.definitions().await? {
        let Some(Some(rows)) = own.get(&path(table.schema.as_ref(), &table.name)) else {
            continue;
        };
        for key in &table.foreign_keys {
            let parent = path(key.references_schema.as_ref(), &key.references_table);
            if own.contains_key(&parent) {
                continue;
            }
            let condition = format!(
                "{} AND {}",
                rows.sql(None),
                lacks_parent_sql(key, &parent, engine)
            );
            let request = ReadRequest::all_rows(&table).matching(Some(condition));
            if let Some(count @ 1..) = new.connector.count_rows(request).await? {
                violated.push(format!(
                    "{count} in {} (parent {})",
                    table.full_name(),
                    key.references_table
                ));
            }
        }
    }
    Ok(violated)
}

/// Renames the parent's columns, so that the child's need no qualifier.
fn lacks_parent_sql(key: &ForeignKey, parent: &str, engine: Engine) -> String {
    let (mut terms, mut list, mut equal) = (Vec::new(), Vec::new(), Vec::new());
    for (at, (own, referenced)) in key.columns.iter().zip(&key.references_columns).enumerate() {
        let [own, referenced] = [own, referenced].map(|name| engine.facts().lexis.quoted(name));
        terms.push(format!("{own} IS NOT NULL"));
        list.push(format!("{referenced} AS sterna_k{at}"));
        equal.push(format!("sterna_k{at} = {own}"));
    }
    let (list, equal) = (list.join(", "), equal.join(" AND "));
    terms.push(format!(
        "NOT EXISTS (SELECT 1 FROM (SELECT {list} FROM {parent}) AS sterna_parent WHERE {equal})"
    ));
    terms.join(" AND ")
}
