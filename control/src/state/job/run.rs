//! Whether a job works, cleans up or has ended.
//!
//! A job keeps its [`Stage`] when it stops, so a failed job resumes where it was.
//!
//! ```text
//! Active ──▶ Ending(outcome) ──▶ Ended(outcome)
//!   ▲              ▲                │ if it failed
//!   │              └──── cancel ────┤
//!   └─────────────────── resume ────┘
//! ```
//!
//! A job that has changed no database skips `Ending`. A job that is restored from a cluster snapshot
//! starts as `Reconciling`, and then resumes or fails.

use serde::{Deserialize, Serialize};

use super::phase::{Ending, Phase, Stage};
use common::base::error_code::Failure;
use common::base::id::{Millis, TableNo};

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) enum Run {
    Active,
    /// The job comes from a cluster snapshot, and only compares its state with its databases.
    Reconciling {
        /// Why the job had stopped when the snapshot was saved.
        cause: Option<StopCause>,
        unfinished: Option<Ending>,
    },
    /// Only the tasks that clean up run.
    Ending(Outcome),
    Ended {
        outcome: Outcome,
        at: Millis,
    },
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) enum Outcome {
    Completed,
    Failed {
        cause: StopCause,
        /// An ending whose cleanup failed. Some metadata may already be gone, so the job can only
        /// retry that ending.
        unfinished: Option<Ending>,
    },
    /// A job that had failed keeps its cause.
    Cancelled {
        cause: Option<StopCause>,
    },
}

/// The error that stopped a job.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct StopCause {
    pub failure: Failure,
    /// The table whose work unit failed.
    pub table: Option<TableNo>,
}

impl Outcome {
    pub(crate) fn ending(&self) -> Ending {
        match self {
            Outcome::Completed => Ending::Completed,
            Outcome::Failed { .. } => Ending::Failed,
            Outcome::Cancelled { .. } => Ending::Cancelled,
        }
    }
}

impl Run {
    /// Returns what users see of a job in this state and `stage`.
    pub(super) fn phase(&self, stage: Stage) -> Phase {
        match self {
            Run::Ended { outcome, .. } => outcome.ending().into(),
            _ => stage.into(),
        }
    }

    /// Returns the outcome for which the job cleans up. A reconciliation holds back all other work,
    /// like the cleanup after a failure.
    pub(super) fn ending(&self) -> Option<Ending> {
        match self {
            Run::Ending(outcome) => Some(outcome.ending()),
            Run::Reconciling { .. } => Some(Ending::Failed),
            Run::Active | Run::Ended { .. } => None,
        }
    }

    pub(crate) fn cause(&self) -> Option<&StopCause> {
        match self {
            Run::Active => None,
            Run::Reconciling { cause, .. } => cause.as_ref(),
            Run::Ending(outcome) | Run::Ended { outcome, .. } => match outcome {
                Outcome::Completed => None,
                Outcome::Failed { cause, .. } => Some(cause),
                Outcome::Cancelled { cause } => cause.as_ref(),
            },
        }
    }

    /// Returns the completion or cancellation whose cleanup has begun but not ended.
    pub(crate) fn unfinished(&self) -> Option<Ending> {
        match self {
            Run::Reconciling { unfinished, .. }
            | Run::Ending(Outcome::Failed { unfinished, .. })
            | Run::Ended {
                outcome: Outcome::Failed { unfinished, .. },
                ..
            } => *unfinished,
            Run::Ending(outcome) => Some(outcome.ending()),
            Run::Active | Run::Ended { .. } => None,
        }
    }
}
