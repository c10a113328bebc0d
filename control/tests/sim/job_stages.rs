//! Fine-grained job stages, used to time faults and to measure fault coverage.

use common::protocol::lease::Epoch;
use common::protocol::task::TaskKind;
use control::state::{PartitionStage, Phase, State, Task, TaskStage};

/// A stage of a job, more detailed than its phase.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum JobStage {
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

impl JobStage {
    pub const ALL: [JobStage; 11] = [
        JobStage::Checking,
        JobStage::Planning,
        JobStage::Creating,
        JobStage::Copying,
        JobStage::Prepared,
        JobStage::Committing,
        JobStage::Recovering,
        JobStage::Indexing,
        JobStage::Following,
        JobStage::Verifying,
        JobStage::Ending,
    ];

    /// Returns true if the stage is so short that a delayed fault would miss it.
    pub fn is_short(self) -> bool {
        matches!(
            self,
            JobStage::Planning | JobStage::Prepared | JobStage::Recovering
        )
    }

    /// Returns all stages that the job is currently in.
    pub fn current(state: &State) -> Vec<JobStage> {
        let Some((_, job)) = state.jobs().next() else {
            return Vec::new();
        };
        if job.ending().is_some() {
            return vec![JobStage::Ending];
        }
        let mut moments = Vec::new();
        match job.phase() {
            Phase::Checking => moments.push(JobStage::Checking),
            Phase::Planning => moments.push(JobStage::Planning),
            Phase::Creating => moments.push(JobStage::Creating),
            Phase::Copying => moments.push(JobStage::Copying),
            Phase::Indexing => moments.push(JobStage::Indexing),
            Phase::Verifying => moments.push(JobStage::Verifying),
            _ => {}
        }
        let follows = |task: &Task| {
            let open = !matches!(task.stage, TaskStage::Done | TaskStage::Dropped);
            open && matches!(task.kind, TaskKind::Follow { .. })
        };
        if job.units.tasks().any(|(_, task)| follows(task)) {
            moments.push(JobStage::Following);
        }
        for partition in job.units.partitions() {
            match partition.stage {
                PartitionStage::Prepared { .. } => moments.push(JobStage::Prepared),
                PartitionStage::Committing { .. } => moments.push(JobStage::Committing),
                PartitionStage::Leased { .. } if partition.epoch > Epoch(1) => {
                    moments.push(JobStage::Recovering);
                }
                _ => {}
            }
        }
        moments.sort_unstable();
        moments.dedup();
        moments
    }
}
