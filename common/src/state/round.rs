//! What is kept of one round of a job's cutovers, and the steps that it has. Who takes them: `cutover.rs`.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::change::Position;
use crate::check::Check;
use crate::code::Failure;
use crate::cutover::{Act, Side};
use crate::id::{JobId, Millis, TableNo};

/// Where a round stands; in order, but for the last four, which lead out. Set by `apply` alone.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Step {
    /// Both ends are asked for what could be in the way. All that a dry run does.
    Checking,
    /// Indexes and foreign keys that came to the source since the copy are made. Nobody follows meanwhile.
    Defining,
    /// Gates and the reverse stream's log are made ready while the application works on.
    Arming,
    /// Until the new side is near enough. Left by [`super::Command::StopWrites`].
    Nearing,
    /// Clients are held. From here on the time limit runs.
    Holding,
    /// The old side takes no writes any more.
    Closing,
    /// The new side is brought to where the old one's log ended.
    Draining,
    /// Both stand still: rows are compared.
    Proving,
    /// What got past the gate meanwhile is applied too (some engines have no trigger for TRUNCATE), and
    /// then nobody can apply anything any more.
    Sealing,
    /// Counters of the new side are raised, and its log's place is noted: there the way back begins.
    Settling,
    /// Where whoever means to can get past what stops writers: the old side's log is asked whether anybody
    /// did since.
    Looking,
    /// Nothing is left to do. Left by [`super::Command::SwitchAuthority`], the commit point.
    Ready,
    /// The new side takes writes.
    Opening,
    /// Clients are led there.
    Switching,
    /// Held clients go on.
    Releasing,
    Done,
    /// The old side takes writes again.
    Undoing,
    /// Held clients go on, at the old side.
    Resuming,
    /// What was made for the first cutover is removed.
    Disarming,
    Undone,
}

impl Step {
    pub fn is_over(self) -> bool {
        matches!(self, Step::Done | Step::Undone)
    }

    pub fn is_before_commit(self) -> bool {
        self <= Step::Ready
    }

    /// Writers stand, or may stand, and the commit point isn't there.
    pub fn stops_writes(self) -> bool {
        (Step::Holding..=Step::Ready).contains(&self)
    }

    /// As people read it.
    pub fn title(self) -> &'static str {
        match self {
            Step::Checking => "checks",
            Step::Defining => "indexes and keys created",
            Step::Arming => "write blocks installed",
            Step::Nearing => "replication caught up",
            Step::Holding => "clients paused",
            Step::Closing => "writes blocked",
            Step::Draining => "last changes applied",
            Step::Proving => "rows verified",
            Step::Sealing => "replication stopped",
            Step::Settling => "sequences advanced",
            Step::Looking => "checked for late writes",
            Step::Ready => "commit point",
            Step::Opening => "writes enabled on new side",
            Step::Switching => "traffic switched",
            Step::Releasing => "clients resumed",
            Step::Done => "done",
            Step::Undoing => "writes enabled on old side",
            Step::Resuming => "clients resumed",
            Step::Disarming => "write blocks removed",
            Step::Undone => "rolled back",
        }
    }
}

/// One round, the last of its job.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Cutover {
    /// From 1.
    pub round: u32,
    /// The new side.
    pub to: Side,
    /// Only the checks were asked for.
    #[serde(default)]
    pub dry_run: bool,
    /// The user has said that writers are stopped, see [`crate::cutover::Stop::ByHand`].
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub stopped_by_hand: bool,
    pub step: Step,
    pub asked_at: Millis,
    pub step_since: Millis,
    /// Since when clients are held, or writes stopped.
    #[serde(default)]
    pub stopped_at: Option<Millis>,
    /// How long that took.
    #[serde(default)]
    pub stood_ms: Option<u64>,
    /// Steps that are over, and their milliseconds.
    #[serde(default)]
    pub took: Vec<(Step, u64)>,
    #[serde(default)]
    pub found: Vec<Check>,
    /// Tables of the plan that the source had dropped when it began.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub dropped: BTreeSet<TableNo>,
    /// The job that feeds the new side.
    pub stream: JobId,
    /// The job that is to feed the old side.
    #[serde(default)]
    pub reverse: Option<JobId>,
    /// Where the new side's log stood when both were closed.
    #[serde(default)]
    pub settled: Option<Position>,
    /// Why it was given up.
    #[serde(default)]
    pub failure: Option<Failure>,
    /// What is left to do at its end, and not before when, see `cutover/undo.rs`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub once_more: Vec<(Act, Millis)>,
    /// Of one that only looks: the last that did more.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last: Option<Box<Cutover>>,
}
