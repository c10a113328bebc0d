//! Finds source tables that were created after the job was planned.

use std::collections::BTreeSet;

use common::plan::{TablePlan, naming};
use common::schema::TableSchema;
use connector_base::Result;

use super::hidden_data::{Presence, ensure_hidden};
use crate::runtime::work_unit_context::TaskContext;
use crate::task::cdc::{ApplyBuffer, CdcTask};
use crate::task::inspect::table_selection::ensure_partitions_included;

/// Returns the source tables that match the job's patterns but are not in its plan. Fails if the
/// job would read an excluded table partition.
pub(crate) fn find_new_tables(
    ctx: &TaskContext,
    tables: Vec<TableSchema>,
    plans: &[&TablePlan],
) -> Result<BTreeSet<String>> {
    let plan = ctx.plan()?;
    ensure_partitions_included(&ctx.job.spec, plan, &tables)?;
    let tables = naming::selectable_tables(tables, plan.source.engine, plan.target.engine);
    let mut new = ctx.job.spec.choose(plan.source.engine, &tables);
    let known: BTreeSet<String> = plans.iter().map(|table| table.source.full_name()).collect();
    let is_known = |name: &str| known.contains(name);
    new.retain(|name| !is_known(name) && !naming::is_shadow_in_job(&ctx.job.spec, name, is_known));
    Ok(new)
}

impl CdcTask<'_> {
    /// Returns the new ones among the source's `tables`, except the `renamed` tables of the job. Fails
    /// if one may be a stale table whose rule hides data. Its reload could not tell after the sync.
    pub(super) fn new_tables(
        &self,
        buffer: &ApplyBuffer<'_>,
        tables: Vec<TableSchema>,
        renamed: &BTreeSet<String>,
    ) -> Result<BTreeSet<String>> {
        let suspended = &buffer.pending().apart.aside;
        let listed = (self.applies_drift() && !suspended.is_empty()).then(|| tables.clone());
        let new = &find_new_tables(self.ctx, tables, &buffer.existing_plans())? - renamed;
        let read = Vec::from_iter(
            listed
                .iter()
                .flatten()
                .filter(|table| new.contains(&table.full_name())),
        );
        ensure_hidden(&self.ctx.job.spec, buffer.plans(), &read, |no| {
            suspended
                .get(&no)
                .is_some_and(|suspension| !suspension.is_gone())
                .then_some(Presence::Doubtful)
        })?;
        Ok(new)
    }
}
