//! Fine-grained job stages, used to time faults and to measure fault coverage.

use common::epoch::Epoch;
use common::state::{Phase, Stage, State, Task, TaskStage};
use common::task::TaskKind;

/// A stage of a job, more detailed than its phase.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Moment {
    Checking,
    Planning,
    Creating,
    Copying,
    /// A transaction is prepared and awaits its decision.
    Prepared,
    /// A Commit decision is in the Raft log but has not been executed.
    Committing,
    /// A new owner is resolving the transactions of an older epoch.
    Recovering,
    Indexing,
    /// CDC is applying source changes.
    Following,
    Verifying,
    Ending,
}

impl Moment {
    pub const ALL: [Moment; 11] = [
        Moment::Checking,
        Moment::Planning,
        Moment::Creating,
        Moment::Copying,
        Moment::Prepared,
        Moment::Committing,
        Moment::Recovering,
        Moment::Indexing,
        Moment::Following,
        Moment::Verifying,
        Moment::Ending,
    ];

    /// Returns true if the stage is so short that a delayed fault would miss it.
    pub fn is_short(self) -> bool {
        matches!(
            self,
            Moment::Planning | Moment::Prepared | Moment::Recovering
        )
    }

    /// Returns all stages that the job is currently in.
    pub fn of(state: &State) -> Vec<Moment> {
        let Some((_, job)) = state.jobs().next() else {
            return Vec::new();
        };
        if job.ending.is_some() {
            return vec![Moment::Ending];
        }
        let mut moments = Vec::new();
        match job.phase {
            Phase::Checking => moments.push(Moment::Checking),
            Phase::Planning => moments.push(Moment::Planning),
            Phase::Creating => moments.push(Moment::Creating),
            Phase::Copying => moments.push(Moment::Copying),
            Phase::Indexing => moments.push(Moment::Indexing),
            Phase::Verifying => moments.push(Moment::Verifying),
            _ => {}
        }
        let follows = |task: &Task| {
            let open = !matches!(task.stage, TaskStage::Done | TaskStage::Dropped);
            open && matches!(task.kind, TaskKind::Follow { .. })
        };
        if job.tasks().any(|(_, task)| follows(task)) {
            moments.push(Moment::Following);
        }
        for partition in job.partitions() {
            match partition.stage {
                Stage::Prepared { .. } => moments.push(Moment::Prepared),
                Stage::Committing { .. } => moments.push(Moment::Committing),
                Stage::Leased { .. } if partition.epoch > Epoch(1) => {
                    moments.push(Moment::Recovering);
                }
                _ => {}
            }
        }
        moments.sort_unstable();
        moments.dedup();
        moments
    }
}
