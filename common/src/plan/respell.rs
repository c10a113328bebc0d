//! Definitions in the source's own words, for a target of a version that reads some of them otherwise.

use super::Plan;

/// See [`crate::engine::Dialect::respell`].
pub(super) fn for_target(mut plan: Plan) -> Plan {
    let tables = plan.tables.iter_mut().map(|table| &mut table.target);
    let dialect = plan.target.engine.dialect();
    dialect.respell(&plan.target.version, tables.collect(), &mut plan.objects);
    plan
}
