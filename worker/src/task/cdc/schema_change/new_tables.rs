//! Finds source tables that were created after the job was planned.

use std::collections::BTreeSet;

use common::plan::{TablePlan, naming};
use common::schema::TableSchema;
use connector_base::Result;

use crate::runtime::work_unit_context::TaskContext;

/// Returns the source tables that match the job's patterns but are not in its plan.
pub fn find_new_tables(
    ctx: &TaskContext,
    tables: Vec<TableSchema>,
    plans: &[&TablePlan],
) -> Result<BTreeSet<String>> {
    let plan = ctx.plan()?;
    let tables = naming::selectable_tables(tables, plan.source.engine, plan.target.engine);
    let mut new = ctx.job.spec.choose(plan.source.engine, &tables);
    let known: BTreeSet<String> = plans.iter().map(|table| table.source.full_name()).collect();
    let is_known = |name: &str| known.contains(name);
    new.retain(|name| !is_known(name) && !naming::is_shadow_table(name, is_known));
    Ok(new)
}
