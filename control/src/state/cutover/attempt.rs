//! The stored state of a cutover attempt and the steps that it passes through.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use common::base::error_code::Failure;
use common::base::id::{JobId, Millis, TableNo};
use common::cdc::Position;
use common::cutover::{CutoverOperation, Side};
use common::plan::preflight_result::Check;

/// The current step of a cutover attempt. The steps are in order; the last four are the rollback
/// path.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum CutoverStep {
    /// Preflight checks run on both sides. A dry run ends after this step.
    Checking,
    /// Indexes and foreign keys added on the old side are created. Replication pauses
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
    /// The remaining changes from the old side are applied to the new side, and the deferred tables
    /// are synced.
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

impl CutoverStep {
    pub fn is_over(self) -> bool {
        matches!(self, CutoverStep::Done | CutoverStep::Undone)
    }

    pub fn is_before_commit(self) -> bool {
        self <= CutoverStep::Ready
    }

    /// Returns whether writes may be blocked in this step and the commit point has not been
    /// reached.
    pub(crate) fn stops_writes(self) -> bool {
        (CutoverStep::Holding..=CutoverStep::Ready).contains(&self)
    }

    /// Returns the step's label while it runs.
    pub fn activity(self) -> &'static str {
        match self {
            CutoverStep::Checking => "running the checks",
            CutoverStep::Defining => "creating indexes and keys",
            CutoverStep::Arming => "installing write blocks",
            CutoverStep::Nearing => "waiting for replication to catch up",
            CutoverStep::Holding => "pausing clients",
            CutoverStep::Closing => "blocking writes",
            CutoverStep::Draining => "applying the last changes",
            CutoverStep::Proving => "verifying rows",
            CutoverStep::Sealing => "stopping replication",
            CutoverStep::Settling => "advancing sequences",
            CutoverStep::Looking => "checking for late writes",
            CutoverStep::Ready => "recording the commit point",
            CutoverStep::Opening => "enabling writes on the new side",
            CutoverStep::Switching => "switching traffic",
            CutoverStep::Undoing => "enabling writes on the old side",
            CutoverStep::Disarming => "removing write blocks",
            CutoverStep::Releasing | CutoverStep::Resuming => "resuming clients",
            CutoverStep::Done | CutoverStep::Undone => self.title(),
        }
    }

    /// Returns the step's label once it has succeeded.
    pub fn title(self) -> &'static str {
        match self {
            CutoverStep::Checking => "checks",
            CutoverStep::Defining => "indexes and keys created",
            CutoverStep::Arming => "write blocks installed",
            CutoverStep::Nearing => "replication caught up",
            CutoverStep::Holding => "clients paused",
            CutoverStep::Closing => "writes blocked",
            CutoverStep::Draining => "last changes applied",
            CutoverStep::Proving => "rows verified",
            CutoverStep::Sealing => "replication stopped",
            CutoverStep::Settling => "sequences advanced",
            CutoverStep::Looking => "checked for late writes",
            CutoverStep::Ready => "commit point",
            CutoverStep::Opening => "writes enabled on new side",
            CutoverStep::Switching => "traffic switched",
            CutoverStep::Releasing => "clients resumed",
            CutoverStep::Done => "done",
            CutoverStep::Undoing => "writes enabled on old side",
            CutoverStep::Resuming => "clients resumed",
            CutoverStep::Disarming => "write blocks removed",
            CutoverStep::Undone => "rolled back",
        }
    }
}

/// The state of a job's most recent cutover or failback attempt.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CutoverAttempt {
    /// The attempt number, starting at 1.
    pub round: u32,
    /// The side that is to become active.
    pub to: Side,
    /// Whether only the checks were requested.
    #[serde(default)]
    pub dry_run: bool,
    /// Whether the user has confirmed that writers were stopped manually; see
    /// `WriteBlockMethod::ByHand`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub stopped_by_hand: bool,
    pub step: CutoverStep,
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
    pub took: Vec<(CutoverStep, u64)>,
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
    pub once_more: Vec<(CutoverOperation, Millis)>,
    /// For a dry run, the most recent real attempt.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last: Option<Box<CutoverAttempt>>,
    pub switch: SwitchProgress,
}

/// The options and intermediate results of an attempt.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SwitchProgress {
    pub without_reverse: bool,
    /// Whether the job that replicates to the new side also replicates schema changes.
    pub mirrored: bool,
    /// The time for which applications were blocked before the write downtime began.
    pub blocked_ms: u64,
    pub unrelated: common::cutover::UnrelatedObjects,
    /// Whether the new side has its write block and objects, so that reverse replication is planned.
    pub is_armed: bool,
}

impl CutoverAttempt {
    pub(super) fn new(round: u32, to: Side, stream: JobId, now: Millis) -> CutoverAttempt {
        CutoverAttempt {
            round,
            to,
            dry_run: false,
            stopped_by_hand: false,
            step: CutoverStep::Checking,
            asked_at: now,
            step_since: now,
            stopped_at: None,
            stood_ms: None,
            took: Vec::new(),
            found: Vec::new(),
            dropped: BTreeSet::new(),
            stream,
            reverse: None,
            settled: None,
            failure: None,
            once_more: Vec::new(),
            last: None,
            switch: SwitchProgress::default(),
        }
    }
}
