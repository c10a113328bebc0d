//! Which tables came to the source since the job was planned.

use std::collections::BTreeSet;

use common::naming;
use common::plan::TablePlan;
use common::schema::TableSchema;

use crate::connector::Result;
use crate::unit::TaskContext;

/// Those among the source's tables that the job's patterns choose and its plan hasn't.
pub fn among(
    ctx: &TaskContext,
    tables: Vec<TableSchema>,
    plans: &[TablePlan],
) -> Result<BTreeSet<String>> {
    let plan = ctx.plan()?;
    let tables = naming::candidates(tables, plan.source.engine, plan.target.engine);
    let names: Vec<String> = tables.iter().map(TableSchema::full_name).collect();
    let names: Vec<&str> = names.iter().map(String::as_str).collect();
    let (chosen, _) = ctx.job.spec.select(&names);
    let known: BTreeSet<String> = plans.iter().map(|table| table.source.full_name()).collect();
    let is_known = |name: &str| known.contains(name);
    let new =
        { chosen.into_iter() }.filter(|name| !is_known(name) && !naming::is_helper(name, is_known));
    Ok(new.map(str::to_owned).collect())
}
