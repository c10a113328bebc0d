//! The throttling limits that the scheduler applies when it assigns a job's work, and the task
//! kinds to which each limit applies.

use crate::protocol::task::TaskKind;

/// The class that determines which throttling limits apply to a work unit.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum ThrottleClass {
    /// Bulk work: copying, verifying, repairing, and creating indexes, constraints and schema
    /// objects.
    AsWork,
    /// CDC, which is throttled last because replication lag is harmful in itself.
    AsFollowing,
    /// Never throttled, because the task is short or releases resources.
    Never,
}

pub fn throttle_class(kind: &TaskKind) -> ThrottleClass {
    match kind {
        TaskKind::Key { .. }
        | TaskKind::Index { .. }
        | TaskKind::EarlyIndexes { .. }
        | TaskKind::Analyze { .. }
        | TaskKind::Batch(_)
        | TaskKind::ForeignKeys { .. }
        | TaskKind::Objects
        | TaskKind::CompareViews { .. }
        | TaskKind::TakeBack
        | TaskKind::LargeObjects { .. }
        | TaskKind::Verify { .. }
        | TaskKind::Compare { .. }
        | TaskKind::CountRows(_)
        | TaskKind::Examine { .. }
        | TaskKind::Repair { .. } => ThrottleClass::AsWork,
        TaskKind::Snapshot(task) if task.reads_rows() || !kind.is_at_source() => {
            ThrottleClass::AsWork
        }
        TaskKind::Resync(task) if task.part().is_some() => ThrottleClass::AsWork,
        TaskKind::Follow { .. } | TaskKind::Join(_) => ThrottleClass::AsFollowing,
        TaskKind::Inspect { .. }
        | TaskKind::Cutover(_)
        | TaskKind::Drain(_)
        | TaskKind::Create
        | TaskKind::Secure
        | TaskKind::RetainLog(_)
        | TaskKind::FailOver(_)
        | TaskKind::Resync(_)
        | TaskKind::Release
        | TaskKind::Reconcile
        | TaskKind::Snapshot(_)
        | TaskKind::Settle { .. }
        | TaskKind::ProbeWrites { .. }
        | TaskKind::Drop { .. }
        | TaskKind::Catalogue { .. }
        | TaskKind::Resolve { .. } => ThrottleClass::Never,
    }
}
