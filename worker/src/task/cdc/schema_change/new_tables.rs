//! Finds source tables that were created after the job was planned.

use std::collections::BTreeSet;

use common::base::error_code::Code;
use common::base::id::TableNo;
use common::base::remedy::{Remedy, StepKind};
use common::plan::{TablePlan, naming};
use common::schema::{PartitionRole, TableSchema};
use common::spec::job::exact_pattern;
use connector_base::{Error, Result};

use crate::runtime::work_unit_context::TaskContext;
use crate::task::cdc::{ApplyBuffer, CdcTask};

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

impl CdcTask<'_> {
    /// Returns the new ones among the source's `tables`, except the `renamed` tables of the job. Fails
    /// if one may be a table whose rule hides data, after a rename that no trace has followed.
    pub(super) fn new_tables(
        &self,
        buffer: &ApplyBuffer<'_>,
        tables: Vec<TableSchema>,
        renamed: &BTreeSet<String>,
    ) -> Result<BTreeSet<String>> {
        let (spec, pending) = (&self.ctx.job.spec, buffer.pending());
        let listed = BTreeSet::from_iter(tables.iter().map(TableSchema::full_name));
        let mut suspects = Vec::new();
        for (no, planned) in (0u32..).map(TableNo).zip(buffer.plans()) {
            let planned = pending.altered.get(&no).unwrap_or(planned);
            let (old, name) = (&planned.source, planned.source.full_name());
            if self.applies_drift()
                && planned.hides_data()
                && (pending.apart.aside.contains_key(&no) || !listed.contains(&name))
            {
                let similar = tables.iter().filter(|now| {
                    let shared = old
                        .columns
                        .iter()
                        .filter(|it| now.column(&it.name).is_some());
                    // A table partition inherits the filter of its parent.
                    2 * shared.count() > old.columns.len()
                        && now.member != Some(PartitionRole::Leaf)
                        && spec.rule_of(now).is_none()
                });
                suspects.extend(similar.map(|now| (now.full_name(), name.clone())));
            }
        }
        let new = &find_new_tables(self.ctx, tables, &buffer.existing_plans())? - renamed;
        suspects
            .retain(|(name, _)| new.contains(name) && !spec.include.contains(&exact_pattern(name)));
        let Some((name, old)) = suspects.first() else {
            return Ok(new);
        };
        let what = format!(
            "new table {name} may be {old} under another name, and would be copied without its rule"
        );
        let pattern = naming::shell_word(&exact_pattern(name));
        let exclude =
            format!("-x {pattern} (`exclude` in the job file): continues without this table");
        let mut error = Error::permanent(Code::SchemaDrift, what);
        error.failure = error
            .failure
            .remedy(Remedy::new(StepKind::ExcludeTable, exclude))
            .fix("or rename the table back on the source, and resume the job");
        Err(error)
    }
}
