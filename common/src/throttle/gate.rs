//! What a job may do now, for those who hand out its work.

use crate::task::TaskKind;

/// See the module. The default is everything.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Gate {
    /// How much of its time work may take, in thousandths; 0 = none is begun.
    pub open: u32,
    /// The same for following.
    pub follow: u32,
    /// Partitions and tasks at a time.
    pub streams: u32,
    /// Bytes a second that a rate leaves to each of them.
    pub pace: Option<u64>,
}

impl Default for Gate {
    fn default() -> Gate {
        Gate {
            open: 1_000,
            follow: 1_000,
            streams: u32::MAX,
            pace: None,
        }
    }
}

impl Gate {
    pub fn is_free(&self) -> bool {
        (self.open, self.follow) == (1_000, 1_000)
    }

    pub fn lets(&self, kind: &TaskKind) -> bool {
        match obeys(kind) {
            Obeys::AsWork => self.open > 0,
            Obeys::AsFollowing => self.follow > 0,
            Obeys::Never => true,
        }
    }
}

/// By which limits a unit goes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Obeys {
    /// Copying, comparing, repairing, making indexes, and what comes after them.
    AsWork,
    /// It is held back last: a target that falls behind is a harm of its own.
    AsFollowing,
    /// Short, or needed to let go of something.
    Never,
}

pub fn obeys(kind: &TaskKind) -> Obeys {
    match kind {
        TaskKind::Key { .. }
        | TaskKind::Index { .. }
        | TaskKind::ForeignKeys { .. }
        | TaskKind::Objects
        | TaskKind::TakeBack
        | TaskKind::LargeObjects { .. }
        | TaskKind::Verify { .. }
        | TaskKind::Compare { .. }
        | TaskKind::CountRows(_)
        | TaskKind::Examine { .. }
        | TaskKind::Repair { .. } => Obeys::AsWork,
        TaskKind::Snapshot(task) if task.reads_rows() || !kind.is_at_source() => Obeys::AsWork,
        TaskKind::Follow { .. } | TaskKind::Join(_) => Obeys::AsFollowing,
        TaskKind::Inspect { .. }
        | TaskKind::Cutover(_)
        | TaskKind::Drain(_)
        | TaskKind::Create
        | TaskKind::Secure
        | TaskKind::Release
        | TaskKind::Snapshot(_)
        | TaskKind::Settle { .. }
        | TaskKind::Drop { .. }
        | TaskKind::Catalogue { .. }
        | TaskKind::Resolve { .. } => Obeys::Never,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::id::TableNo;

    #[test]
    fn indexes_and_repairs_wait_where_work_does() {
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
        let paused = Gate {
            open: 0,
            ..Gate::default()
        };
        for kind in waits {
            assert!(Gate::default().lets(&kind) && !paused.lets(&kind));
        }
        assert!(paused.lets(&TaskKind::Release));
    }
}
