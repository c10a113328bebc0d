//! The throttling limits that the scheduler applies when it assigns a job's work, and the task
//! kinds to which each limit applies.

use crate::protocol::task::TaskKind;

/// Current limits on scheduling a job's work. The default imposes no limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SchedulingLimits {
    /// Fraction of the time that bulk work may run, in thousandths. At 0, no bulk work is started.
    pub open: u32,
    /// Fraction of the time that CDC may run, in thousandths.
    pub follow: u32,
    /// Maximum number of concurrent partitions and tasks.
    pub streams: u32,
    /// Bytes per second that the rate limit allows each concurrent partition or task.
    pub pace: Option<u64>,
}

impl Default for SchedulingLimits {
    fn default() -> SchedulingLimits {
        SchedulingLimits {
            open: 1_000,
            follow: 1_000,
            streams: u32::MAX,
            pace: None,
        }
    }
}

impl SchedulingLimits {
    pub fn is_free(&self) -> bool {
        (self.open, self.follow) == (1_000, 1_000)
    }

    pub fn lets(&self, kind: &TaskKind) -> bool {
        match throttle_class(kind) {
            ThrottleClass::AsWork => self.open > 0,
            ThrottleClass::AsFollowing => self.follow > 0,
            ThrottleClass::Never => true,
        }
    }
}

/// The class that determines which throttling limits apply to a work unit.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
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
        TaskKind::RetainLog(task) if task.runs_bypass => ThrottleClass::AsFollowing,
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::id::TableNo;

    #[test]
    fn pausing_bulk_work_also_pauses_indexes_and_repairs() {
        let table = TableNo(0);
        let repair = TaskKind::Repair {
            range: 0,
            spec: None,
        };
        let waits = [
            TaskKind::Index { table },
            TaskKind::ForeignKeys { table },
            TaskKind::Objects,
            repair,
        ];
        let paused = SchedulingLimits {
            open: 0,
            ..SchedulingLimits::default()
        };
        for kind in waits {
            assert!(SchedulingLimits::default().lets(&kind) && !paused.lets(&kind));
        }
        assert!(paused.lets(&TaskKind::Release));
    }
}
