//! The job phases in which the matrix injects faults, and the fault points that pause a job in
//! each.

use common::fault::Fault;

use super::pool::Engine;

/// The stage of a job at which a fault is injected.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Phase {
    /// The source has been inspected, but not the target.
    Inspect,
    /// Some tables have been created.
    Create,
    /// Some rows of a partition are loaded.
    Load,
    /// The partition's transaction is prepared, and the worker has not reported it.
    Prepared,
    /// The leader knows that the transaction is prepared, and the worker has not received the
    /// decision.
    Acked,
    /// The partition's transaction is committed, and the worker has not reported it.
    Commit,
    Index,
    ForeignKeys,
    Objects,
    Verify,
    /// Some transactions are resolved, and the metadata tables still exist.
    Resolve,
}

impl Phase {
    pub const ALL: [Phase; 11] = [
        Phase::Inspect,
        Phase::Create,
        Phase::Load,
        Phase::Prepared,
        Phase::Acked,
        Phase::Commit,
        Phase::Index,
        Phase::ForeignKeys,
        Phase::Objects,
        Phase::Verify,
        Phase::Resolve,
    ];

    /// Returns the fault points that pause a job in this phase.
    pub fn points(self) -> &'static [Fault] {
        match self {
            Phase::Inspect => &[Fault::InspectMidway],
            Phase::Create => &[Fault::CreateMidway],
            Phase::Load => &[Fault::WorkerMidLoad],
            Phase::Prepared => &[Fault::WorkerAfterPrepare],
            Phase::Acked => &[Fault::WorkerAfterAck],
            Phase::Commit => &[Fault::WorkerAfterCommit, Fault::TargetInDoubt],
            Phase::Index => &[Fault::IndexMidway],
            Phase::ForeignKeys => &[Fault::ForeignKeysMidway],
            Phase::Objects => &[Fault::ObjectsMidway],
            Phase::Verify => &[Fault::VerifyMidway],
            Phase::Resolve => &[Fault::ResolveMidway],
        }
    }

    /// Returns whether a job on `engine` passes through this phase.
    pub fn exists_in(self, engine: Engine) -> bool {
        match self {
            // Constraints of a SQLite table are part of its definition.
            Phase::ForeignKeys => engine != Engine::Sqlite,
            _ => true,
        }
    }

    /// Returns whether the phase's fault point is passed once per partition.
    pub fn is_copying(self) -> bool {
        matches!(
            self,
            Phase::Load | Phase::Prepared | Phase::Acked | Phase::Commit
        )
    }

    pub fn name(self) -> String {
        format!("{self:?}").to_lowercase()
    }
}
