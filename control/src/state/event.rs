//! The event log shown to users. Events are produced while commands are applied, so every
//! coordinator has the same list.

use serde::{Deserialize, Serialize};

use super::{CutoverStep, Intent, Phase};
use common::base::error_code::Failure;
use common::base::id::{JobId, Millis, PartitionNo, TaskNo, WorkerId};
use common::cutover::Side;
use common::protocol::lease::Decision;
use common::protocol::lease::Epoch;
use common::protocol::recovery_task::RewrittenRows;
use common::row::digest::Digest;
use common::throttle::Kind;

/// One entry of the event log.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Event {
    /// The event's sequence number. A gap means that older events were dropped.
    pub seq: u64,
    pub at: Millis,
    pub job: Option<JobId>,
    pub kind: EventKind,
}

/// The kind and details of an event.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum EventKind {
    JobSubmitted {
        name: String,
    },
    PhaseChanged {
        from: Phase,
        to: Phase,
    },
    IntentChanged {
        intent: Intent,
    },
    /// The job's options changed. They are listed by job file key.
    OptionsChanged {
        options: Vec<String>,
    },
    /// The job is being throttled.
    Throttled {
        reason: Kind,
        what: String,
        /// Whether work is paused completely rather than slowed.
        pauses: bool,
    },
    /// Throttling of the job has ended.
    Unthrottled,
    /// The user requested completion of a CDC job.
    CompletionAsked,
    /// The CDC start position was established; the source retains its change log from there.
    Secured {
        position: String,
    },
    /// The target has all changes up to this position.
    Followed {
        position: String,
        transactions: u64,
        rows: u64,
    },
    /// CDC continues on another source server, which has every change that the job had read.
    SourceFailedOver {
        cause: String,
    },
    /// A resync has started. An automatic one names the error that caused it.
    ResyncStarted {
        failure: Option<Failure>,
    },
    /// A resync has repaired these numbers of rows and replayed the changes made meanwhile.
    ResyncFinished(RewrittenRows),
    CutoverAsked {
        round: u32,
        to: Side,
        dry_run: bool,
    },
    CutoverStep {
        round: u32,
        step: CutoverStep,
    },
    /// A cutover reached its commit point and switched the active side.
    AuthorityChanged {
        round: u32,
        authority: Side,
    },
    /// A cutover was aborted before its commit point. The active side is unchanged.
    CutoverUndone {
        round: u32,
        failure: Failure,
    },
    JobFailed {
        failure: Failure,
    },
    /// A reload job started copying these tables, while replication of the others continues.
    Reloading {
        by: String,
        tables: Vec<String>,
    },
    /// The reloaded tables have replaced the old ones and are being replicated.
    Reloaded {
        by: String,
    },
    NotReloaded {
        by: String,
        failure: Failure,
    },
    WorkerJoined {
        worker: WorkerId,
        name: String,
        slots: u32,
    },
    WorkerLost {
        worker: WorkerId,
        name: String,
        reason: String,
        leases: u32,
    },
    WorkerDraining {
        worker: WorkerId,
        drain: bool,
    },
    TaskAssigned {
        task: TaskNo,
        kind: String,
        epoch: Epoch,
        worker: WorkerId,
    },
    TaskDone {
        task: TaskNo,
        kind: String,
        epoch: Epoch,
    },
    /// A partition was assigned to a worker. Nothing has been written yet.
    Assigned {
        partition: PartitionNo,
        epoch: Epoch,
        worker: WorkerId,
    },
    Prepared {
        partition: PartitionNo,
        epoch: Epoch,
        rows: u64,
        digest: Digest,
    },
    Decided {
        partition: PartitionNo,
        epoch: Epoch,
        decision: Decision,
    },
    Committed {
        partition: PartitionNo,
        epoch: Epoch,
        by: Epoch,
    },
    /// A large partition was split; its remaining buckets form partition `new`.
    Cut {
        partition: PartitionNo,
        new: PartitionNo,
    },
    Released {
        unit: String,
        epoch: Epoch,
    },
    Retry {
        unit: String,
        epoch: Epoch,
        attempt: u16,
        failure: Failure,
    },
}
