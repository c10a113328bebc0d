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
    let mut new = ctx.job.spec.choose(plan.source.engine, &tables);
    let known: BTreeSet<String> = plans.iter().map(|table| table.source.full_name()).collect();
    let is_known = |name: &str| known.contains(name);
    new.retain(|name| !is_known(name) && !naming::is_helper(name, is_known));
    Ok(new)
}
