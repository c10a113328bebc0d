//! JSON responses of `sterna status`, `sterna jobs`, `sterna node list` and the admin API.
//!
//! Each response is computed from the replicated state and the leader's view of the workers. The
//! JSON format is stable within one [`API_VERSION`].

mod admission;
mod bottleneck;
pub(crate) mod cdc;
pub mod completion;
mod cutover;
mod downtime_estimate;
mod event_json;
mod group;
mod observed;
pub mod progress;
mod resync;
mod retained_log;
mod stall;
mod table_states;
mod throttle;
pub mod verification_job;
mod verification_method_and_notes;
mod verify_results_and_exit_code;

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

pub use self::admission::{
    AwaitedResource, OvercommitStatus, QueueStatus, overcommit_status, queue_status, queue_statuses,
};
pub use self::bottleneck::{NO_FREE_SLOT, NO_WORKER};
pub use self::cdc::{
    FollowStage, FollowStatus, estimated_lag_ms, follow_status, replication_status,
};
pub use self::cutover::{
    CutoverStatus, ReverseStatus, StepDuration, cutover_status, is_reverse_replication_stopped,
};
pub use self::downtime_estimate::estimate_downtime_ms;
pub use self::event_json::{event_details, event_to_json, event_unit};
pub use self::group::{
    group_status, member_statuses, merge_member_lists, merge_replication, merge_statuses,
};
pub use self::resync::ResyncProgress;
pub use self::retained_log::{logs_to_measure, retained_log_bytes};
pub use self::stall::{Stall, stall, unfinished_cutover};
pub use self::table_states::{AppliedChanges, TableStateStatus, table_states};
pub use self::throttle::ThrottleStatus;
pub use self::verification_method_and_notes::VerificationBasis;
pub use self::verify_results_and_exit_code::{DifferingRangeStatus, VerifyStatus, has_differences};
use crate::scheduling::cluster_observations::ClusterView;
use crate::scheduling::failure_detector::WorkerHealth;
pub use crate::scheduling::step_progress::{RunningStep, StepKind, StepProgress, step_progress};
use crate::state::{
    CopyConsistency, Intent, Job, PartitionStage, Phase, RetiredJob, State, TableChangeCounts,
    TablePhase, TaskStage,
};
use common::base::error_code::Failure;
use common::base::failure_json::API_VERSION;
use common::base::id::{JobId, Millis, PartitionNo, TableNo, WorkerId};
use common::cutover::Side;
use common::plan::split_and_loss_summary::{AcceptedLoss, SplitSummary, accepted_losses};
use common::protocol::lease::{Epoch, TxnId, WorkUnit};
use common::schema::inventory::Inventory;
use common::schema::ported_object::{ObjectStatus, PortedObject};
use common::spec::job::JobSpec;
use common::throttle::ThrottleSettings;

/// Status of one job, as returned by `sterna status`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct JobStatus {
    pub api_version: String,
    pub job: String,
    pub id: JobId,
    pub uid: String,
    pub phase: Phase,
    pub intent: Intent,
    pub source: String,
    pub target: String,
    pub submitted_at_ms: Millis,
    pub phase_since_ms: Millis,
    pub ended_at_ms: Option<Millis>,
    /// Time at which the coordinator computed this status.
    pub now_ms: Millis,
    pub tables: Vec<TableStatus>,
    pub partitions: PartitionCounts,
    pub tasks: TaskCounts,
    pub rows_copied: u64,
    pub bytes_copied: u64,
    /// Rows copied by running partitions that have not committed yet.
    pub rows_in_flight: u64,
    pub rows_estimated: u64,
    pub bytes_estimated: u64,
    /// Every row of the target was read back and was equal, except in [`TableStatus::uncompared_columns`].
    pub verified: bool,
    pub source_proof: CopyConsistency,
    /// CDC status. `None` if the job does not replicate changes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub follow: Option<Box<FollowStatus>>,
    /// The active side, to which applications write. Set only for CDC jobs, and only if known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub authority: Option<Side>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cutover: Option<Box<CutoverStatus>>,
    /// Comparison results. Set only for `verify` and `repair` jobs.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub verify: Option<Box<VerifyStatus>>,
    /// Throttling status. `None` if the job has ended, or has default settings and is not being
    /// throttled.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub throttle: Option<Box<ThrottleStatus>>,
    /// The job's main bottleneck in one sentence, if one is known.
    pub limited_by: Option<String>,
    /// Description of the blocker that the job is waiting for, such as a session that holds a lock
    /// or an open transaction.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub waits_for: Option<String>,
    /// Set while the job has work but has made no progress for its `stall_after` time.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub stalled: Option<Stall>,
    /// The state of each view, trigger and routine of a job between two engines or flavors.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub objects: Vec<ObjectStatus>,
    pub notes: Vec<String>,
    /// The `notes` that warn about harm to data or applications.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub hazards: Vec<String>,
    pub failure: Option<Failure>,
    /// Exit status of `sterna clone` and `sterna wait` for this job.
    pub exit_code: u8,
    // The remaining fields are costly, so only `JobStatus::with_details` and `group_status` set them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub queued: Option<QueueStatus>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub overcommitted: Option<OvercommitStatus>,
    /// By the table's name on the active side. Empty unless the job is a migration.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub table_states: BTreeMap<String, TableStateStatus>,
    /// Includes the job's reverse replication.
    #[serde(default, skip_serializing_if = "TableChangeCounts::is_zero")]
    pub table_changes: TableChangeCounts,
    #[serde(default, skip_serializing_if = "Inventory::is_empty")]
    pub inventory: Inventory,
    /// Whether the source is the active side again, after a failback with replication to the target.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_failed_back: bool,
    /// The running index builds and verification.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub steps: Vec<StepProgress>,
    /// The measured size of the change log that the job or its reverse replication retains after a
    /// failure.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub retained_log_bytes: Option<u64>,
    /// The applied row changes that the `changes` of no table include.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub unattributed_changes: Option<u64>,
    /// The applied row changes of all CDC tasks since the job started or last switched sides.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub total_changes: Option<u64>,
    /// The group of this job, or of the job that it serves.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub group: Option<String>,
    /// For a group, its members without their tables, objects and notes.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub members: Vec<JobStatus>,
    /// The DDL that the job or its reverse replication waits for.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub awaited_ddl: Option<String>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct TableStatus {
    pub name: String,
    /// Name of the table on the target.
    #[serde(default)]
    pub target: String,
    /// The method used to split the table into partitions.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cut: Option<SplitSummary>,
    /// Lossy conversions that the user accepted for the table's columns.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub accepted: Vec<AcceptedLoss>,
    pub rows_estimated: u64,
    pub bytes_estimated: u64,
    pub rows_copied: u64,
    pub bytes_copied: u64,
    /// Rows copied by running partitions that have not committed yet.
    pub rows_in_flight: u64,
    pub partitions: u32,
    pub partitions_committed: u32,
    pub indexed: bool,
    pub verified: bool,
    /// True if the table could not be verified because it was written to on the source after the
    /// target's replication position.
    #[serde(default)]
    pub written_since: bool,
    /// The data against which the target's rows were verified.
    #[serde(default)]
    pub proof: VerificationBasis,
    /// True if the table no longer exists on the source. The target table is left unchanged.
    #[serde(default)]
    pub gone: bool,
    /// True if the table no longer exists on the source and will be dropped on the target when the
    /// job completes.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub goes: bool,
    /// Digest of the copied rows, formatted as `count:sum`.
    pub digest: String,
    /// Columns whose values verification does not compare, because an accepted cast may change them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub uncompared_columns: Vec<String>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PartitionCounts {
    pub total: u32,
    pub in_flight: u32,
    pub committed: u32,
    /// Number of partitions that were reassigned and copied again after a worker loss or failure.
    pub redone: u64,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TaskCounts {
    pub total: u32,
    pub done: u32,
}

/// One worker in the output of `sterna node list`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct WorkerStatus {
    pub id: WorkerId,
    pub name: String,
    pub version: String,
    /// `live`, `suspect`, `lost`, or `unknown` if the leader's view of the worker is unavailable.
    pub health: String,
    pub draining: bool,
    pub slots: u32,
    pub slots_busy: u32,
    pub memory_bytes: u64,
    pub joined_at_ms: Millis,
}

/// Response of `sterna node list`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct WorkersStatus {
    pub api_version: String,
    pub workers: Vec<WorkerStatus>,
}

/// Response of `sterna jobs`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct JobsStatus {
    pub api_version: String,
    pub jobs: Vec<JobListEntry>,
}

/// One job in the output of `sterna jobs`, which lists the newest job last.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct JobListEntry {
    pub job: String,
    pub id: JobId,
    pub phase: Phase,
    pub intent: Intent,
    pub source: String,
    pub target: String,
    pub submitted_at_ms: Millis,
    pub ended_at_ms: Option<Millis>,
    pub partitions: PartitionCounts,
    pub rows_copied: u64,
    pub rows_estimated: u64,
    pub exit_code: u8,
}

/// Response of `sterna operator raft list-peers`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct PeersStatus {
    pub api_version: String,
    pub peers: Vec<PeerListEntry>,
}

/// One coordinator in the output of `sterna operator raft list-peers`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct PeerListEntry {
    pub name: String,
    pub address: String,
    /// Raft role of the coordinator: `leader`, `follower`, `learner` or `unreachable`.
    pub state: String,
    pub voter: bool,
    pub term: u64,
    pub last_log: Option<u64>,
    pub applied: Option<u64>,
    pub last_contact_ms: Option<u64>,
    pub version: String,
}

/// Response of `sterna operator txn list`: the transactions that are, or may be, prepared on a
/// target.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct TransactionsStatus {
    pub api_version: String,
    pub transactions: Vec<TransactionListEntry>,
}

/// One unfinished two-phase transaction, which loads one partition.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct TransactionListEntry {
    pub job: String,
    /// Transaction identifier on the target.
    pub t: String,
    pub partition: PartitionNo,
    pub epoch: Epoch,
    /// Two-phase commit state:
    ///
    /// - `prepared`: no decision has been recorded yet.
    /// - `committing`: the decision is to commit, and the worker that prepared the transaction is
    ///   committing it.
    /// - `recovering`: the decision is to commit, and a later lease holder is recovering the
    ///   transaction.
    pub state: String,
    pub worker: Option<WorkerId>,
    pub rows: u64,
}

/// Lists all jobs in the cluster state.
pub fn jobs_status(state: &State) -> JobsStatus {
    let line = |(id, job): (JobId, &Job)| JobListEntry {
        job: job.spec.name.clone(),
        id,
        phase: job.phase(),
        intent: job.intent,
        source: job.spec.source.url.clone(),
        target: job.spec.target.url.clone(),
        submitted_at_ms: job.submitted_at,
        ended_at_ms: job.ended_at(),
        partitions: partition_counts(job),
        rows_copied: job.totals.iter().map(|totals| totals.digest.rows).sum(),
        rows_estimated: job.plan.as_ref().map_or(0, |plan| {
            plan.tables
                .iter()
                .map(|t| t.source.rows_estimate / plan.shards_of(&job.spec, t))
                .sum()
        }),
        exit_code: exit_code(job),
    };
    JobsStatus {
        api_version: API_VERSION.to_owned(),
        jobs: state.jobs().map(line).collect(),
    }
}

/// Lists all registered workers. Health and memory usage come from the leader's `view`.
pub fn workers_status(state: &State, view: Option<&ClusterView>) -> WorkersStatus {
    let line = |(id, worker): (WorkerId, &crate::state::Worker)| {
        let seen = view.and_then(|view| view.workers.get(&id));
        let health = match seen.map(|seen| seen.health) {
            Some(WorkerHealth::Live) => "live",
            Some(WorkerHealth::Suspect) => "suspect",
            Some(WorkerHealth::Lost) => "lost",
            None => "unknown",
        };
        let held = |job: &Job| {
            job.units.partitions_of_worker(id).count() + job.units.tasks_in_slots(id).count()
        };
        WorkerStatus {
            id,
            name: worker.hello.name.clone(),
            version: worker.hello.version.clone(),
            health: health.to_owned(),
            draining: worker.draining,
            slots: worker.hello.slots,
            slots_busy: state.active_jobs().map(|(_, job)| held(job)).sum::<usize>() as u32,
            memory_bytes: seen.map_or(0, |seen| seen.memory_bytes),
            joined_at_ms: worker.joined_at,
        }
    };
    WorkersStatus {
        api_version: API_VERSION.to_owned(),
        workers: state.workers().map(line).collect(),
    }
}

/// Lists the prepared transactions whose completion has not been recorded. Scans all partitions, so
/// it is intended for operator requests only.
pub fn transactions_status(state: &State) -> TransactionsStatus {
    let mut transactions = Vec::new();
    for (_, job) in state.active_jobs() {
        for (no, partition) in (0u32..).map(PartitionNo).zip(job.units.partitions()) {
            let (epoch, state, loaded) = match &partition.stage {
                PartitionStage::Prepared { loaded, .. } => (partition.epoch, "prepared", loaded),
                PartitionStage::Committing { decided, .. } => {
                    (decided.txn, "committing", &decided.loaded)
                }
                PartitionStage::Leased {
                    decided: Some(decided),
                    ..
                } => (decided.txn, "recovering", &decided.loaded),
                _ => continue,
            };
            let t = TxnId {
                job: job.uid.clone(),
                partition: no,
                epoch,
            };
            let loads = job.group_loads(no, *loaded);
            transactions.push(TransactionListEntry {
                job: job.spec.name.clone(),
                t: t.to_string(),
                partition: no,
                epoch,
                state: state.to_owned(),
                worker: partition.stage.worker(),
                rows: loads.iter().map(|(_, loaded)| loaded.digest.rows).sum(),
            });
        }
    }
    TransactionsStatus {
        api_version: API_VERSION.to_owned(),
        transactions,
    }
}

fn partition_counts(job: &Job) -> PartitionCounts {
    PartitionCounts {
        total: job.units.partitions().len() as u32,
        in_flight: job.units.in_flight(),
        committed: job.units.committed(),
        redone: job.units.redone(),
    }
}

fn task_counts(job: &Job) -> TaskCounts {
    let done = job
        .units
        .tasks()
        .filter(|(_, t)| t.stage == TaskStage::Done);
    TaskCounts {
        // A restore fills unused task numbers with dropped reconcile tasks.
        total: job
            .units
            .tasks()
            .filter(|(_, t)| t.kind != common::protocol::task::TaskKind::Reconcile)
            .filter(|(_, t)| !t.kind.is_background())
            .count() as u32,
        done: done.count() as u32,
    }
}

/// Returns the status of one job. `view` adds the live progress that only the leader knows.
pub fn job_status(state: &State, id: JobId, job: &Job, view: Option<&ClusterView>) -> JobStatus {
    let mut tables = table_statuses(job);
    let mut busy = common::protocol::messages::WaitTimes::default();
    let workers = view.into_iter().flat_map(|view| view.workers.values());
    for (lease, progress) in workers.flat_map(|worker| &worker.progress) {
        if lease.job != id {
            continue;
        }
        busy.source_ms += progress.busy.source_ms;
        busy.target_ms += progress.busy.target_ms;
        busy.decision_ms += progress.busy.decision_ms;
        if let WorkUnit::Partition(no) = lease.unit
            && job.units.check_lease(*lease).is_ok()
            && let Some(table) = job.units.table_of(no)
        {
            tables[table.0 as usize].rows_in_flight += progress.rows;
        }
    }
    let follow = replication_status(state, id, view).map(Box::new);
    let sum = |field: fn(&TableStatus) -> u64| tables.iter().map(field).sum();
    // The state's clock advances only when a Raft entry is applied.
    let now = view.map_or(state.now(), |view| view.now.max(state.now()));
    let throttle = throttle::throttle_status(state, id, job, view).map(Box::new);
    JobStatus {
        api_version: API_VERSION.to_owned(),
        job: job.spec.name.clone(),
        id,
        uid: job.uid.to_string(),
        phase: job.phase(),
        intent: job.intent,
        source: job.spec.source.url.clone(),
        target: job.spec.target.url.clone(),
        submitted_at_ms: job.submitted_at,
        phase_since_ms: job.phase_since,
        ended_at_ms: job.ended_at(),
        now_ms: now,
        partitions: partition_counts(job),
        tasks: task_counts(job),
        rows_copied: sum(|t| t.rows_copied),
        bytes_copied: sum(|t| t.bytes_copied),
        rows_in_flight: sum(|t| t.rows_in_flight),
        rows_estimated: sum(|t| t.rows_estimated),
        bytes_estimated: sum(|t| t.bytes_estimated),
        verified: job.phase() == Phase::Completed && tables.iter().all(|t| t.verified || t.gone),
        source_proof: job.copy.consistency,
        limited_by: throttle::describe_throttling(state, job, throttle.as_deref(), now)
            .or_else(|| bottleneck::describe_queued_work(state, id, view?))
            .or_else(|| cdc::cdc_bottleneck(state, (id, job), follow.as_deref()))
            .or_else(|| {
                bottleneck::describe_bottleneck((id, job), follow.as_deref(), &busy, state, view)
            }),
        throttle,
        waits_for: bottleneck::describe_blockers(id, job, view)
            .or_else(|| cutover::describe_wait(state, job, view)),
        stalled: view.and_then(|view| stall(state, id, job, view)),
        objects: job.ported_objects().map(PortedObject::status).collect(),
        notes: verification_method_and_notes::job_notes(state, job),
        hazards: verification_method_and_notes::hazards(job),
        authority: follow.as_ref().and(job.known_active_side()),
        cutover: cutover_status(state, id, job, view).map(Box::new),
        follow,
        verify: verify_results_and_exit_code::verify_status(job).map(Box::new),
        exit_code: exit_code(job),
        failure: job.failure().cloned(),
        tables,
        ..JobStatus::default()
    }
}

/// Returns the status of a completed job of which only a summary is retained.
pub fn retired_job_status(state: &State, retired: &RetiredJob) -> JobStatus {
    let blank = Job::new(
        retired.uid.clone(),
        retired.spec.clone(),
        retired.submitted_at,
    );
    JobStatus {
        phase: Phase::Completed,
        phase_since_ms: retired.ended_at,
        ended_at_ms: Some(retired.ended_at),
        rows_copied: retired.rows_copied,
        bytes_copied: retired.bytes_copied,
        verified: retired.verified,
        source_proof: retired.source_proof,
        authority: retired.authority,
        limited_by: None,
        throttle: None,
        exit_code: 0,
        notes: vec!["the per-table details of this job are no longer retained".to_owned()],
        ..job_status(state, retired.id, &blank, None)
    }
}

/// Response of `GetSpec`. It also deserializes as a plain [`JobSpec`].
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct SpecStatus {
    /// The options in effect, and the group.
    #[serde(flatten)]
    pub spec: JobSpec,
    /// See [`Job::declared_throttle`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub declared_throttle: Option<Box<ThrottleSettings>>,
    /// For a comparison, the tables whose target rows its plan has found to be of unknown ownership.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub found_shared_tables: Vec<String>,
}

fn table_statuses(job: &Job) -> Vec<TableStatus> {
    let Some(plan) = &job.plan else {
        return Vec::new();
    };
    let pairs = (0u32..)
        .map(TableNo)
        .zip(plan.tables.iter().zip(&job.totals));
    let to_drop = job.to_drop();
    let is_dropped = |no: TableNo| {
        matches!(
            job.table_phase(no),
            TablePhase::Dropped | TablePhase::Excluded
        )
    };
    let status = pairs.map(|(no, (table, totals))| TableStatus {
        name: table.source.full_name(),
        target: table.target.full_name(),
        cut: Some(SplitSummary::of(table, &job.spec)),
        accepted: accepted_losses(&table.columns),
        rows_estimated: table.source.rows_estimate / plan.shards_of(&job.spec, table),
        bytes_estimated: table.source.bytes_estimate / plan.shards_of(&job.spec, table),
        rows_copied: totals.digest.rows,
        bytes_copied: totals.bytes,
        rows_in_flight: 0,
        partitions: totals.partitions,
        partitions_committed: totals.committed,
        indexed: totals.indexed,
        verified: totals.verified,
        written_since: totals.written_since,
        proof: verification_method_and_notes::verification_basis(job, no, totals),
        gone: is_dropped(no),
        goes: to_drop.contains(&no),
        digest: totals.digest.to_string(),
        uncompared_columns: verification_method_and_notes::uncompared_columns(job, table),
    });
    status.collect()
}

/// Returns the exit status of `sterna clone` and `sterna wait` for the job's current state.
pub fn exit_code(job: &Job) -> u8 {
    match (job.phase(), &job.failure()) {
        (Phase::Failed, Some(failure)) => failure.code.exit(),
        (Phase::Failed, None) => 1,
        (Phase::Cancelled, _) => 7,
        (Phase::Completed, _) => verify_results_and_exit_code::completed_exit_code(job),
        _ => 0,
    }
}
