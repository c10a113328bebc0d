//! Determines which part of its job's plan a work unit receives.

use common::protocol::messages::WorkOrder;
use common::protocol::task::TaskKind;

use crate::runtime::loaded_job::PlanScope;

pub fn for_order(order: &WorkOrder) -> PlanScope {
    match order {
        WorkOrder::Run {
            task: TaskKind::Inspect { .. } | TaskKind::Resolve { .. } | TaskKind::Release,
        } => PlanScope::Unplanned,
        WorkOrder::Prepare { spec, .. } => PlanScope::Tables([spec.table].into()),
        WorkOrder::PrepareGroup { specs, .. } => {
            PlanScope::Tables(specs.iter().map(|spec| spec.table).collect())
        }
        _ => PlanScope::Whole,
    }
}
