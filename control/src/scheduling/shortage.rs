//! The reasons for which admission queues a job.

use crate::throttle::connection_ledger::{ConnectionShortage, ScarceResource};

/// The reason why a job is queued.
#[derive(Clone, Debug)]
pub(crate) enum Shortage {
    /// CDC jobs have reserved every slot of the workers that may run the job.
    WorkerSlot,
    /// The workers lack a slot for each of this many members of a group.
    GroupSlots(usize),
    /// A server lacks room for a CDC job's reservation, or for any job's checks and bulk work.
    Server(ConnectionShortage),
    /// Whether the job fits depends on which workers may run it, which they have yet to report.
    PolicyReports,
    /// The named member of the job's group must make progress first.
    OtherMember(String),
}

impl Shortage {
    /// Returns whether the job waits only for the workers' reports, or for its turn in a group.
    pub(crate) fn is_undecided(&self) -> bool {
        match self {
            Shortage::WorkerSlot | Shortage::GroupSlots(_) => false,
            Shortage::Server(shortage) => shortage.resource == ScarceResource::Unmeasured,
            Shortage::PolicyReports | Shortage::OtherMember(_) => true,
        }
    }
}
