//! The commands that change the replicated state. They are never stored: the Raft log holds their
//! effects.

use serde::{Deserialize, Serialize};

use common::access::Token;
use common::base::error_code::{ErrorClass, Failure};
use common::base::id::{JobId, JobUid, Millis, PartitionNo, TaskNo, WorkerId};
use common::cdc::Position;
use common::cutover::Side;
use common::plan::pagination::CatalogPage;
use common::plan::{LoadSummary, Plan};
use common::protocol::lease::{Decision, Epoch, Lease};
use common::protocol::messages::WorkerHello;
use common::protocol::table_sync::SyncRequest;
use common::protocol::task::TaskResult;
use common::schema::Catalog;
use common::spec::job::{JobSpec, NotifyEvent, RewriteOverrides};
use common::throttle::{ThrottleReason, ThrottleSettings};

/// The commands whose effects are logged together. The timestamp is the state's only source of time.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Entry {
    pub at: Millis,
    pub commands: Vec<Command>,
}

/// The user's requested state for a job, independent of its phase.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Intent {
    #[default]
    Run,
    /// Assign no new work, and let running work finish.
    Pause,
    /// Roll back undecided transactions and remove Sterna's metadata from the target. Copied rows
    /// are kept.
    Cancel,
}

/// A change to the replicated state. Every command either takes effect or is rejected without
/// changing anything.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Command {
    SubmitJob {
        uid: JobUid,
        spec: Box<JobSpec>,
    },
    SetIntent {
        job: JobId,
        intent: Intent,
    },
    /// Change the options of an existing job.
    AmendJob {
        job: JobId,
        spec: Box<JobSpec>,
        /// The specification that the job must still have; `None` to replace it unconditionally.
        #[serde(default)]
        before: Option<Box<JobSpec>>,
    },
    /// Record the reasons for sustained throttling of a job. An empty list means that throttling
    /// has ended.
    NoteThrottled {
        job: JobId,
        reasons: Vec<ThrottleReason>,
    },
    /// Record that the job's webhook has received `event`, as observed at time `at`. Without `at`,
    /// record that the condition has ended, so that the next occurrence is sent.
    RecordNotified {
        job: JobId,
        event: NotifyEvent,
        at: Option<Millis>,
    },
    /// Complete a CDC job: apply the remaining changes, verify the target, and release resources on
    /// the source.
    Complete {
        job: JobId,
        /// After a cutover, whether to also remove the write block from the inactive side.
        #[serde(default)]
        lift: bool,
    },
    /// Start a cutover, or only run its checks.
    Switch(SwitchRequest),
    /// Record the user's confirmation that writes to the source were stopped manually.
    StoppedByHand {
        job: JobId,
    },
    /// Pause clients and block writes, now that the new side has caught up. The write downtime
    /// starts here.
    StopWrites {
        job: JobId,
        round: u32,
    },
    /// Switch the active side. This is **the commit point of a cutover**, and is logged before the
    /// new side accepts writes.
    SwitchAuthority {
        job: JobId,
        round: u32,
    },
    /// Roll back a cutover before its commit point. If `round` is `None`, the current attempt is
    /// aborted.
    AbortCutover {
        job: JobId,
        round: Option<u32>,
        failure: Failure,
    },
    /// Reload the tables of a CDC job that match these patterns.
    Reload {
        job: JobId,
        tables: Vec<String>,
    },
    /// Start CDC again from a new position, and rewrite the target's rows that differ.
    Resync {
        job: JobId,
        overrides: RewriteOverrides,
    },
    SyncTables {
        job: JobId,
        request: SyncRequest,
    },
    /// Start a group, or change the members and patterns of an unfinished one. Existing members keep
    /// their options.
    SubmitGroup {
        members: Vec<(JobUid, JobSpec)>,
    },
    /// Pause, resume or cancel all unfinished members of a group.
    SetGroupIntent {
        name: String,
        intent: Intent,
    },
    /// Give all unfinished members these settings. The first one must still have those of `before`.
    SetGroupThrottle {
        name: String,
        throttle: Box<ThrottleSettings>,
        before: Option<Box<ThrottleSettings>>,
    },
    ResyncGroup {
        name: String,
        overrides: RewriteOverrides,
    },
    ReloadGroup {
        name: String,
        tables: Vec<String>,
    },
    Operator(OperatorRequest),
    RegisterWorker(WorkerHello),
    /// Remove a worker and release all its leases.
    LoseWorker {
        worker: WorkerId,
        reason: String,
    },
    /// Start or stop draining a worker. A draining worker finishes its work units and gets no new
    /// ones.
    DrainWorker {
        worker: WorkerId,
        drain: bool,
    },

    /// Lease a partition to a worker with a new epoch. This aborts undecided transactions of older
    /// epochs.
    AssignPartition {
        job: JobId,
        partition: PartitionNo,
        worker: WorkerId,
    },
    /// Split a partition that has not started. It keeps its first `kept` buckets, and the rest
    /// become a new partition.
    CutPartition {
        job: JobId,
        partition: PartitionNo,
        kept: u32,
    },
    AssignTask {
        job: JobId,
        task: TaskNo,
        worker: WorkerId,
    },

    /// Record that a partition's transaction is prepared on the target. It can be committed after
    /// any crash or, if it is only held open, while its session lasts.
    RecordPrepared {
        lease: Lease,
        /// One summary per table, in the order of the directive.
        loads: Vec<LoadSummary>,
        /// The latest source position that the rows may reflect.
        read_until: Option<Position>,
    },
    /// Record the decision for a prepared transaction. This is **the commit point**, and is logged
    /// before any worker is told to commit.
    Decide {
        job: JobId,
        partition: PartitionNo,
        epoch: Epoch,
        decision: Decision,
    },
    /// Record that a partition is committed. `committed` is the epoch in the ledger: the lease's
    /// own, or an older one whose decided commit this worker found or completed.
    RecordCommitted {
        lease: Lease,
        committed: Epoch,
    },
    /// Record that a work unit failed. `class` and the attempt count determine whether it is
    /// retried.
    RecordFailed {
        lease: Lease,
        class: ErrorClass,
        failure: Failure,
    },
    /// Return a work unit that could not reach a database, and make its job wait. This does not count
    /// as a failed attempt.
    RecordOutage {
        lease: Lease,
        failure: Failure,
    },
    /// Record that a work unit found another source server, and start a failover to it.
    RecordSourceChanged {
        lease: Lease,
        failure: Failure,
    },
    /// Return a work unit because its worker is draining or stopping. This does not count as a
    /// failed attempt.
    Release {
        lease: Lease,
    },

    RecordTask {
        lease: Lease,
        result: TaskResult,
    },
    AdoptPlan {
        job: JobId,
        plan: Box<Plan>,
    },
    /// Store one page of a large catalog. The result of the inspect task then holds only the header.
    StageCatalogPage {
        lease: Lease,
        index: u32,
        page: CatalogPage,
    },
    /// Record the checkpoint of a continuous CDC task that keeps running.
    RecordCheckpoint {
        lease: Lease,
        checkpoint: Box<common::cdc::Checkpoint>,
    },
    /// Fail a job because planning found errors. No database has been changed.
    RefusePlan {
        job: JobId,
        failure: Failure,
    },
}

/// An administrative change that involves no worker.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum OperatorRequest {
    CreateToken {
        name: String,
        token: Token,
    },
    RevokeToken {
        name: String,
    },
    RevokeUser {
        name: String,
    },
    RevokeCertificate {
        serial: String,
    },
    /// Forget every run of a job that is completed or cancelled or, with `force`, has failed.
    DeleteJob {
        name: String,
        force: bool,
    },
}

/// A request to make side `to` the active side of a job.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SwitchRequest {
    pub job: JobId,
    pub to: Side,
    /// Only run the checks.
    pub dry_run: bool,
    /// Skip reverse replication, whatever the job's options say.
    pub without_reverse: bool,
}

impl Command {
    /// Builds the command that records the prepared transaction of one table, for tests and scripts.
    pub fn prepared(lease: Lease, loaded: LoadSummary) -> Command {
        Command::RecordPrepared {
            lease,
            loads: vec![loaded],
            read_until: None,
        }
    }

    /// Builds the command that records a finished inspection, for tests and scripts.
    pub fn inspected(lease: Lease, catalog: Catalog) -> Command {
        Command::RecordTask {
            lease,
            result: TaskResult::Inspected(Box::new(catalog)),
        }
    }
}

/// The result of an accepted command, including any id that it assigned.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Applied {
    Done,
    Job(JobId),
    Worker(WorkerId),
    Lease(Lease),
}

/// The reason why a command was rejected. The state is unchanged.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum Rejected {
    #[error("stale epoch: the request has {presented}, but the current epoch is {held}")]
    StaleEpoch { held: Epoch, presented: Epoch },
    #[error("{0} does not exist")]
    UnknownJob(JobId),
    #[error("work unit {0} does not exist")]
    UnknownUnit(String),
    #[error("worker {0} is not registered")]
    UnknownWorker(WorkerId),
    #[error("a job named {0:?} already exists and has not been completed or cancelled")]
    JobExists(String),
    #[error("not possible now: {0}")]
    WrongState(String),
    #[error("{0}")]
    Refused(Failure),
}
