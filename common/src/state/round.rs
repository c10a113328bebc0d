//! The stored state of a cutover attempt and the steps that it passes through.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::change::Position;
use crate::check::Check;
use crate::code::Failure;
use crate::cutover::{Act, Side};
use crate::id::{JobId, Millis, TableNo};

/// The current step of a cutover attempt. The steps are in order; the last four are the rollback
/// path.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Step {
    /// Preflight checks run on both sides. A dry run ends after this step.
    Checking,
    /// Indexes and foreign keys added on the source since the copy are created. Replication pauses
    /// meanwhile.
    Defining,
    /// The write blocks are installed and reverse replication is prepared, while applications keep
    /// writing.
    Arming,
    /// Waits for the new side to catch up. Ends with `Command::StopWrites`.
    Nearing,
    /// Client traffic is paused. The write downtime limit applies from here on.
    Holding,
    /// Writes are blocked on the old side.
    Closing,
    /// The remaining changes from the old side are applied to the new side.
    Draining,
    /// Rows are verified while neither side accepts writes.
    Proving,
    /// Changes that bypassed the write block are applied (some engines have no TRUNCATE trigger),
    /// and replication is then fenced off.
    Sealing,
    /// The new side's sequences are advanced, and its change log position is recorded as the start
    /// of reverse replication.
    Settling,
    /// Scans the old side's change log for late writes. Runs when the write block can be bypassed
    /// (read-only mode, hook, manual).
    Looking,
    /// Waits for `Command::SwitchAuthority`, which is the commit point.
    Ready,
    /// Writes are enabled on the new side.
    Opening,
    /// Client traffic is switched to the new side.
    Switching,
    /// Paused clients are resumed.
    Releasing,
    Done,
    /// Rollback: writes are enabled on the old side again.
    Undoing,
    /// Rollback: paused clients are resumed on the old side.
    Resuming,
    /// Rollback: the objects created for a first cutover are removed.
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

    /// Returns whether writes may be blocked in this step and the commit point has not been
    /// reached.
    pub fn stops_writes(self) -> bool {
        (Step::Holding..=Step::Ready).contains(&self)
    }

    /// Returns the step's label for progress output.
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

/// The state of a job's most recent cutover or failback attempt.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Cutover {
    /// The attempt number, starting at 1.
    pub round: u32,
    /// The side that is to become active.
    pub to: Side,
    /// Whether only the checks were requested.
    #[serde(default)]
    pub dry_run: bool,
    /// Whether the user has confirmed that writers were stopped manually; see `Stop::ByHand`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub stopped_by_hand: bool,
    pub step: Step,
    pub asked_at: Millis,
    pub step_since: Millis,
    /// The start of the write downtime.
    #[serde(default)]
    pub stopped_at: Option<Millis>,
    /// The duration of the write downtime, once it has ended.
    #[serde(default)]
    pub stood_ms: Option<u64>,
    /// The finished steps with their durations in milliseconds.
    #[serde(default)]
    pub took: Vec<(Step, u64)>,
    #[serde(default)]
    pub found: Vec<Check>,
    /// Planned tables that had been dropped on the source when the attempt started.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub dropped: BTreeSet<TableNo>,
    /// The job that replicates to the new side.
    pub stream: JobId,
    /// The job that will replicate to the old side after the commit point.
    #[serde(default)]
    pub reverse: Option<JobId>,
    /// The new side's change log position while both sides were write-blocked.
    #[serde(default)]
    pub settled: Option<Position>,
    /// The reason why the attempt was aborted.
    #[serde(default)]
    pub failure: Option<Failure>,
    /// Compensating actions to run at the end of the attempt, each with its earliest start time.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub once_more: Vec<(Act, Millis)>,
    /// For a dry run, the most recent real attempt.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last: Option<Box<Cutover>>,
}
