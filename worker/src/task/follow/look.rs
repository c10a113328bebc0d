//! Finds source tables that were created after the job was planned.

use std::collections::BTreeSet;

use common::naming;
use common::plan::TablePlan;
use common::schema::TableSchema;

use crate::connector::Result;
use crate::unit::TaskContext;

/// Returns the source tables that match the job's patterns but are not in its plan.
pub fn among(
    ctx: &TaskContext,
    tables: Vec<TableSchema>,
    plans: &[TablePlan],
) -> Result<BTreeSet<String>> {
    let plan = ctx.plan()?;
    let tables = naming::candidates(tables, plan.source.engine, plan.target.engine);
    let mut new = ctx.job.spec.choose(plan.source.engine, &tables);
    let known: BTreeSet<String> = plans.iter().map(|table| table.source.full_name()).collect();
    let is_known = |name: &str| known.contains(name);
    new.retain(|name| !is_known(name) && !naming::is_helper(name, is_known));
    Ok(new)
}
