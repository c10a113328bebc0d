//! Determines which part of its job's plan a work unit receives.

use std::collections::BTreeSet;

use common::base::id::TableNo;
use common::protocol::messages::WorkOrder;
use common::protocol::snapshot_task::SnapshotTask;
use common::protocol::task::TaskKind;

use crate::runtime::loaded_job::PlanScope;

/// Returns the scope of a work unit. A unit with [`PlanScope::Tables`] that turns out to need other
/// tables calls `TaskContext::whole_plan`.
pub(crate) fn for_order(order: &WorkOrder) -> PlanScope {
    match order {
        WorkOrder::Prepare { spec, .. } => PlanScope::Tables([spec.table].into()),
        WorkOrder::PrepareGroup { specs, .. } => {
            PlanScope::Tables(specs.iter().map(|spec| spec.table).collect())
        }
        // This order starts a work unit only during recovery, and names no table.
        WorkOrder::Commit => PlanScope::Whole,
        // The plan decides whether this task reports lost commits.
        WorkOrder::Run {
            task:
                TaskKind::Resolve {
                    units,
                    drop_bookkeeping: false,
                    ..
                },
        } if units.iter().any(|unit| unit.decided.is_some()) => PlanScope::Tables(BTreeSet::new()),
        WorkOrder::Run {
            task:
                TaskKind::Inspect { .. }
                | TaskKind::Resolve { .. }
                | TaskKind::Release
                | TaskKind::Reconcile,
        } => PlanScope::Unplanned,
        WorkOrder::Run { task } => match task.snapshot() {
            Some(SnapshotTask::Hold(_)) => PlanScope::Tables(BTreeSet::new()),
            Some(SnapshotTask::Import(request)) => {
                PlanScope::Tables(request.protected.iter().copied().collect())
            }
            _ => {
                let tables: Option<BTreeSet<TableNo>> =
                    task.members().iter().map(own_table).collect();
                tables.map_or(PlanScope::Whole, PlanScope::Tables)
            }
        },
    }
}

fn own_table(task: &TaskKind) -> Option<TableNo> {
    match task {
        TaskKind::Examine { spec, .. } => spec.as_ref().map(|spec| spec.table),
        task => task.table(),
    }
}
