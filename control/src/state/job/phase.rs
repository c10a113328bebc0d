//! The stages of a job in order, and the phases that its status shows.

use std::fmt;

use serde::{Deserialize, Serialize};

/// The work that a job does, or did when it stopped.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Stage {
    /// Preflight checks and catalog inspection. Ends with the result of the inspect task.
    Checking,
    /// The leader builds the plan. Ends with `AdoptPlan` or `RefusePlan`.
    Planning,
    /// The fence, ledger and target tables are created, and any CDC start position is established.
    /// This is the first phase that changes the target.
    Creating,
    /// Partitions are copied with two-phase commit. Concurrent changes are then replayed or,
    /// without CDC, the source is checked for writes.
    Copying,
    /// Secondary indexes are built, then foreign keys.
    Indexing,
    /// Source changes are replicated continuously, until the job is completed or cut over.
    Following,
    /// The target is read back and checked. A verification job reads both source and target.
    Verifying,
    /// Ranges of the target are made equal to the source's.
    Repairing,
    /// A cutover has occurred, and `Job::active_side` is the active side. A separate job replicates
    /// to the other side. Ends with `Complete`.
    CutOver,
}

/// What users see of a job: its [`Stage`] until it has ended, and then how it has ended.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
pub enum Phase {
    #[default]
    Checking,
    Planning,
    Creating,
    Copying,
    Indexing,
    Following,
    Verifying,
    Repairing,
    CutOver,
    Completed,
    /// Stopped by an error. `SetIntent(Run)` resumes the job where it stopped.
    Failed,
    Cancelled,
}

impl Phase {
    pub const ALL: [Phase; 12] = [
        Phase::Checking,
        Phase::Planning,
        Phase::Creating,
        Phase::Copying,
        Phase::Indexing,
        Phase::Following,
        Phase::Verifying,
        Phase::Repairing,
        Phase::CutOver,
        Phase::Completed,
        Phase::Failed,
        Phase::Cancelled,
    ];

    /// Returns whether the phase implies that every row has been copied.
    pub(crate) fn is_past_copying(self) -> bool {
        self > Phase::Copying && !matches!(self, Phase::Failed | Phase::Cancelled)
    }

    /// Returns whether the job is completed, failed or cancelled.
    pub fn is_ended(self) -> bool {
        matches!(self, Phase::Completed | Phase::Failed | Phase::Cancelled)
    }
}

impl fmt::Display for Phase {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(self, f)
    }
}

impl std::str::FromStr for Phase {
    type Err = ();
    fn from_str(text: &str) -> Result<Phase, ()> {
        let found = Phase::ALL
            .iter()
            .find(|phase| phase.to_string().eq_ignore_ascii_case(text));
        found.copied().ok_or(())
    }
}

/// The way in which a job ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Ending {
    Completed,
    Failed,
    Cancelled,
}

impl From<Stage> for Phase {
    fn from(stage: Stage) -> Phase {
        match stage {
            Stage::Checking => Phase::Checking,
            Stage::Planning => Phase::Planning,
            Stage::Creating => Phase::Creating,
            Stage::Copying => Phase::Copying,
            Stage::Indexing => Phase::Indexing,
            Stage::Following => Phase::Following,
            Stage::Verifying => Phase::Verifying,
            Stage::Repairing => Phase::Repairing,
            Stage::CutOver => Phase::CutOver,
        }
    }
}

impl From<Ending> for Phase {
    fn from(ending: Ending) -> Phase {
        match ending {
            Ending::Completed => Phase::Completed,
            Ending::Failed => Phase::Failed,
            Ending::Cancelled => Phase::Cancelled,
        }
    }
}
