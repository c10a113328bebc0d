//! Adapts native DDL to the target's server version.

use super::Plan;

/// Rewrites the plan's native DDL so that it keeps its meaning on the target's server version.
pub(super) fn for_target(mut plan: Plan) -> Plan {
    let tables = plan.tables.iter_mut().map(|table| &mut table.target);
    let dialect = plan.target.engine.dialect();
    dialect.respell(&plan.target.version, tables.collect(), &mut plan.objects);
    plan
}
