//! Finds the tables whose unlogged foreign key cascades may not have been reproduced.

use std::collections::BTreeSet;

use common::base::id::TableNo;
use common::cdc::foreign_key_cascade::{Cascades, MissedCascades};
use common::cdc::{Checkpoint, StaleCause, TableSuspension};
use common::plan::{Plan, TablePlan};
use common::spec::job::JobSpec;
use connector_base::Result;

use super::cascade_tracker::{has_text_column, unlogged_cascades};
use crate::runtime::work_unit_context::TaskContext;

/// Returns the tables that can miss a cascade during replication. `tables` are the current plans.
pub(crate) fn exposed_tables(
    plan: &Plan,
    tables: &[TablePlan],
    cascades: &Cascades,
    suspended: impl Iterator<Item = TableNo>,
) -> BTreeSet<TableNo> {
    let (mut exposed, suspended) = (plan.untraced_tables(), BTreeSet::from_iter(suspended));
    for key in cascades.keys() {
        // Another engine may not find a child whose key differs from its parent's in case.
        let is_collated = plan.source.engine != plan.target.engine
            && has_text_column(&tables[key.child.0 as usize], key);
        if is_collated || suspended.contains(&key.parent) {
            cascades.reach(key.child, &mut exposed);
        }
    }
    exposed
}

/// Returns the cascades that can explain a difference that verification has found in table `no`.
pub(crate) async fn explain_difference(
    ctx: &TaskContext,
    plan: &Plan,
    no: TableNo,
) -> Result<Option<MissedCascades>> {
    let tables = &plan.tables;
    let cascades = &unlogged_cascades(ctx, tables).await?;
    if !plan.syncs_when_stale(&ctx.job.spec, plan.table(no)) {
        return Ok(cascades.missed(tables, no));
    }
    let mut below = exposed_tables(plan, tables, cascades, std::iter::empty());
    // A replay can attach grandchildren to the wrong version of a reinserted row.
    for key in cascades.keys() {
        below.extend(cascades.to(key.child).map(|(_, key)| key.child));
    }
    Ok(below
        .contains(&no)
        .then_some(MissedCascades { parent: no, below }))
}

/// Marks the `children` as stale. Returns those that the job cannot sync.
pub(crate) fn mark_stale(
    plan: &Plan,
    spec: &JobSpec,
    checkpoint: &mut Checkpoint,
    mut children: BTreeSet<TableNo>,
    detail: &str,
) -> BTreeSet<TableNo> {
    let suspension = || TableSuspension::stale(StaleCause::MissedCascade, detail);
    for no in children.extract_if(.., |no| plan.syncs_when_stale(spec, plan.table(*no))) {
        checkpoint.apart.aside.entry(no).or_insert_with(suspension);
    }
    children
}

/// Returns the tables that may have missed cascades during a reload. No action from another table
/// reached the new copies, and none passed through a table while it was suspended. A reload also
/// cannot sync the grandchildren of reused keys.
pub(crate) fn after_reload(cascades: &Cascades, reloaded: &[TableNo]) -> BTreeSet<TableNo> {
    let (reloaded, mut reached) = (BTreeSet::from_iter(reloaded), BTreeSet::new());
    let children = BTreeSet::from_iter(cascades.keys().iter().map(|key| key.child));
    for key in cascades.keys() {
        let is_reloaded = reloaded.contains(&key.parent);
        if is_reloaded != reloaded.contains(&key.child)
            || (is_reloaded && children.contains(&key.parent))
        {
            cascades.reach(key.child, &mut reached);
        }
    }
    reached
}
