//! Reports the tables that a CDC job syncs when writes stop, and what that costs.

use common::plan::preflight_result::Check;
use common::schema::{Engine, TableSchema};
use common::spec::job::JobSpec;

use crate::task::inspect::planned_catalog::PlannedCatalog;

/// Returns whether the job may sync any of the `tables` of its `source` when writes stop.
pub(crate) fn is_required<'a>(
    spec: &JobSpec,
    source: Engine,
    mut tables: impl Iterator<Item = &'a TableSchema>,
    may_miss_cascades: bool,
) -> bool {
    spec.moves_rows()
        && spec.may_defer_tables()
        && (!spec.is_reload() || spec.shares_tables())
        && !spec.is_reverse()
        && !spec.target.is_archive()
        && (may_miss_cascades || tables.any(|table| source.dialect().log_gap(table).is_some()))
}

/// `planned` must have the job's claims.
pub(crate) fn check(spec: &JobSpec, planned: &PlannedCatalog<'_>) -> Option<Check> {
    let catalog = planned.catalog();
    let tables = catalog.tables.iter().map(|table| &table.schema);
    if !is_required(
        spec,
        catalog.source.engine,
        tables,
        catalog.findings.untraced_children.is_some(),
    ) {
        return None;
    }
    let plan = planned.plan()?;
    plan.check_deferred_ownership(spec)
        .or_else(|| plan.check_final_sync(spec, &plan.final_sync_tables()))
}
