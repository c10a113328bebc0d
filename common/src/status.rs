//! What `status`, `jobs`, `node list` and the API answer: stable JSON, made from state and view.

use serde::{Deserialize, Serialize};

mod cutover;
mod event;
pub(crate) mod following;
mod held_up;
mod proof;
mod proving;
mod throttle;

pub use self::cutover::{CutoverStatus, ReverseStatus, StepTook, cutover_status};
pub use self::event::event_line;
pub use self::following::{FollowStage, FollowStatus, follow_status};
pub use self::held_up::NO_WORKER;
pub use self::proof::TableProof;
pub use self::proving::{DifferingStatus, VerifyStatus};
pub use self::throttle::ThrottleStatus;
use crate::code::Failure;
use crate::cut::{AcceptedLoss, Cut, accepted};
use crate::cutover::Side;
use crate::detect::Health;
use crate::epoch::{Epoch, TxnId, Unit};
use crate::id::{JobId, Millis, PartitionNo, TableNo, WorkerId};
use crate::job::JobSpec;
use crate::state::{Intent, Job, Phase, RetiredJob, SourceProof, Stage, State, TaskStage};
use crate::throttle::Throttle;
use crate::view::ClusterView;

/// Version of every JSON answer; fields are added, never changed or removed, within one version.
pub const API_VERSION: &str = "v1";

/// One job as people and scripts see it.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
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
    /// Time of this answer, by the answering coordinator's state.
    pub now_ms: Millis,
    pub tables: Vec<TableStatus>,
    pub partitions: PartitionCounts,
    pub tasks: TaskCounts,
    pub rows_copied: u64,
    pub bytes_copied: u64,
    /// Rows of partitions in flight, not committed yet.
    pub rows_in_flight: u64,
    pub rows_estimated: u64,
    pub bytes_estimated: u64,
    /// Every row of the target was read back and was equal, except in [`TableStatus::uncompared_columns`].
    pub verified: bool,
    pub source_proof: SourceProof,
    /// Of a job whose source's changes are applied.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub follow: Option<Box<FollowStatus>>,
    /// Where applications write, of a job that follows.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub authority: Option<Side>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cutover: Option<Box<CutoverStatus>>,
    /// Of a job that compares or repairs.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub verify: Option<Box<VerifyStatus>>,
    /// How it is held to its limits; None = it has none, and goes at full speed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub throttle: Option<Box<ThrottleStatus>>,
    /// What holds the job up most, in one sentence; None = nothing to say.
    pub limited_by: Option<String>,
    /// Whom it can't go on without: a session that holds a lock, a transaction that is open.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub waits_for: Option<String>,
    pub notes: Vec<String>,
    pub failure: Option<Failure>,
    /// The exit status `clone` and `wait` end with.
    pub exit_code: u8,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct TableStatus {
    pub name: String,
    /// What it is called in the target.
    #[serde(default)]
    pub target: String,
    /// How it was cut into partitions; None = an older coordinator answers.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cut: Option<Cut>,
    /// Losses the user accepted for its columns.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub accepted: Vec<AcceptedLoss>,
    pub rows_estimated: u64,
    pub bytes_estimated: u64,
    pub rows_copied: u64,
    pub bytes_copied: u64,
    /// Of partitions in flight.
    pub rows_in_flight: u64,
    pub partitions: u32,
    pub partitions_committed: u32,
    pub indexed: bool,
    pub verified: bool,
    /// Not verified, because the source was written to beyond what the target stands for.
    #[serde(default)]
    pub written_since: bool,
    /// What its rows were compared with.
    #[serde(default)]
    pub proof: TableProof,
    /// The source has no such table any more; the target's stays as it was.
    #[serde(default)]
    pub gone: bool,
    /// So it is dropped at the target too, when the job is completed.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub goes: bool,
    /// `count:sum` of what was copied.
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
    /// Handed out again after a loss or failure, and copied again.
    pub redone: u64,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TaskCounts {
    pub total: u32,
    pub done: u32,
}

/// One worker in `node list`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct WorkerStatus {
    pub id: WorkerId,
    pub name: String,
    pub version: String,
    /// `live`, `suspect`, `lost`, `unknown` (no leader's view).
    pub health: String,
    pub draining: bool,
    pub slots: u32,
    pub slots_busy: u32,
    pub memory_bytes: u64,
    pub joined_at_ms: Millis,
}

/// Answer of `node list`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct WorkersStatus {
    pub api_version: String,
    pub workers: Vec<WorkerStatus>,
}

/// Answer of `jobs`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct JobsStatus {
    pub api_version: String,
    pub jobs: Vec<JobLine>,
}

/// One job in `jobs`, newest last.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct JobLine {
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

/// Answer of `operator raft list-peers`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct PeersStatus {
    pub api_version: String,
    pub peers: Vec<PeerLine>,
}

/// One coordinator.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct PeerLine {
    pub name: String,
    pub address: String,
    /// `leader`, `follower`, `learner`, `unreachable`.
    pub state: String,
    pub voter: bool,
    pub term: u64,
    pub last_log: Option<u64>,
    pub applied: Option<u64>,
    pub last_contact_ms: Option<u64>,
    pub version: String,
}

/// Answer of `operator txn list`: transactions that are, or may be, prepared in a target.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct TransactionsStatus {
    pub api_version: String,
    pub transactions: Vec<TransactionLine>,
}

/// One transaction T.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct TransactionLine {
    pub job: String,
    /// T's name in the target.
    pub t: String,
    pub partition: PartitionNo,
    pub epoch: Epoch,
    /// `prepared` (no decision yet), `committing` (the decision is Commit, its owner finishes it),
    /// `recovering` (the decision is Commit, a later owner looks for it).
    pub state: String,
    pub worker: Option<WorkerId>,
    pub rows: u64,
}

/// Every job the cluster remembers.
pub fn jobs_status(state: &State) -> JobsStatus {
    let line = |(id, job): (JobId, &Job)| JobLine {
        job: job.spec.name.clone(),
        id,
        phase: job.phase,
        intent: job.intent,
        source: job.spec.source.url.clone(),
        target: job.spec.target.url.clone(),
        submitted_at_ms: job.submitted_at,
        ended_at_ms: job.ended_at,
        partitions: partition_counts(job),
        rows_copied: job.totals.iter().map(|totals| totals.digest.rows).sum(),
        rows_estimated: job.plan.as_ref().map_or(0, |plan| {
            plan.tables.iter().map(|t| t.source.rows_estimate).sum()
        }),
        exit_code: exit_code(job),
    };
    JobsStatus {
        api_version: API_VERSION.to_owned(),
        jobs: state.jobs().map(line).collect(),
    }
}

/// Every registered worker; `view` is what the leader sees of them.
pub fn workers_status(state: &State, view: Option<&ClusterView>) -> WorkersStatus {
    let line = |(id, worker): (WorkerId, &crate::state::Worker)| {
        let seen = view.and_then(|view| view.workers.get(&id));
        let health = match seen.map(|seen| seen.health) {
            Some(Health::Live) => "live",
            Some(Health::Suspect) => "suspect",
            Some(Health::Lost) => "lost",
            None => "unknown",
        };
        let held =
            |job: &Job| job.partitions_of_worker(id).count() + job.tasks_in_slots(id).count();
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

/// Every transaction whose end isn't recorded. Walks all partitions: asked for by people only.
pub fn transactions_status(state: &State) -> TransactionsStatus {
    let mut transactions = Vec::new();
    for (_, job) in state.active_jobs() {
        for (no, partition) in (0u32..).map(PartitionNo).zip(job.partitions()) {
            let (epoch, state, loaded) = match &partition.stage {
                Stage::Prepared { loaded, .. } => (partition.epoch, "prepared", loaded),
                Stage::Committing { decided, .. } => (decided.txn, "committing", &decided.loaded),
                Stage::Leased {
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
            transactions.push(TransactionLine {
                job: job.spec.name.clone(),
                t: t.to_string(),
                partition: no,
                epoch,
                state: state.to_owned(),
                worker: partition.stage.worker(),
                rows: loaded.digest.rows,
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
        total: job.partitions().len() as u32,
        in_flight: job.in_flight(),
        committed: job.committed(),
        redone: job.redone,
    }
}

fn task_counts(job: &Job) -> TaskCounts {
    let done = job.tasks().filter(|(_, t)| t.stage == TaskStage::Done);
    TaskCounts {
        total: job.tasks().count() as u32,
        done: done.count() as u32,
    }
}

/// The status of one job; `view` adds what only the leader sees.
pub fn job_status(state: &State, id: JobId, job: &Job, view: Option<&ClusterView>) -> JobStatus {
    let mut tables = tables_of(job);
    let mut busy = crate::directive::Busy::default();
    for progress in view
        .into_iter()
        .flat_map(|v| v.workers.values())
        .flat_map(|w| &w.progress)
    {
        let (lease, progress) = progress;
        if lease.job != id {
            continue;
        }
        busy.source_ms += progress.busy.source_ms;
        busy.target_ms += progress.busy.target_ms;
        busy.decision_ms += progress.busy.decision_ms;
        if let Unit::Partition(no) = lease.unit
            && job
                .partition(no)
                .is_some_and(|p| p.epoch == lease.epoch && p.stage.worker().is_some())
            && let Some(table) = job.table_of(no)
        {
            tables[table.0 as usize].rows_in_flight += progress.rows;
        }
    }
    let follow = follow_status(id, job, view).map(Box::new);
    let sum = |field: fn(&TableStatus) -> u64| tables.iter().map(field).sum();
    // The log's time stands still while nothing is decided.
    let now = view.map_or(state.now(), |view| view.now.max(state.now()));
    let throttle = throttle::throttle_status(state, id, job, view).map(Box::new);
    JobStatus {
        api_version: API_VERSION.to_owned(),
        job: job.spec.name.clone(),
        id,
        uid: job.uid.to_string(),
        phase: job.phase,
        intent: job.intent,
        source: job.spec.source.url.clone(),
        target: job.spec.target.url.clone(),
        submitted_at_ms: job.submitted_at,
        phase_since_ms: job.phase_since,
        ended_at_ms: job.ended_at,
        now_ms: now,
        partitions: partition_counts(job),
        tasks: task_counts(job),
        rows_copied: sum(|t| t.rows_copied),
        bytes_copied: sum(|t| t.bytes_copied),
        rows_in_flight: sum(|t| t.rows_in_flight),
        rows_estimated: sum(|t| t.rows_estimated),
        bytes_estimated: sum(|t| t.bytes_estimated),
        verified: job.phase == Phase::Completed && tables.iter().all(|t| t.verified || t.gone),
        source_proof: job.source_proof,
        limited_by: throttle::held_back(state, job, throttle.as_deref(), now)
            .or_else(|| following::limited_by(job, follow.as_deref()))
            .or_else(|| held_up::limited_by(job, follow.as_deref(), &busy, state)),
        throttle,
        waits_for: held_up::waits_for(id, job, view),
        notes: proof::notes(job),
        authority: follow.as_ref().map(|_| job.authority),
        cutover: cutover_status(state, id, job, view).map(Box::new),
        follow,
        verify: proving::verify_status(job).map(Box::new),
        exit_code: exit_code(job),
        failure: job.failure.clone(),
        tables,
    }
}

/// The status of a job of which only a summary is left.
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

/// The answer to `GetSpec`. It also deserializes as a plain [`JobSpec`].
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct SpecStatus {
    /// The options in effect.
    #[serde(flatten)]
    pub spec: JobSpec,
    /// See [`Job::declared_throttle`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub declared_throttle: Option<Box<Throttle>>,
}

fn tables_of(job: &Job) -> Vec<TableStatus> {
    let Some(plan) = &job.plan else {
        return Vec::new();
    };
    let pairs = (0u32..)
        .map(TableNo)
        .zip(plan.tables.iter().zip(&job.totals));
    let goes = job.to_drop();
    let gone = |no: TableNo| { job.apart.aside.get(&no) }.is_some_and(|aside| aside.gone);
    let status = pairs.map(|(no, (table, totals))| TableStatus {
        name: table.source.full_name(),
        target: table.target.full_name(),
        cut: Some(Cut::of(table, &job.spec)),
        accepted: accepted(&table.columns),
        rows_estimated: table.source.rows_estimate,
        bytes_estimated: table.source.bytes_estimate,
        rows_copied: totals.digest.rows,
        bytes_copied: totals.bytes,
        rows_in_flight: 0,
        partitions: totals.partitions,
        partitions_committed: totals.committed,
        indexed: totals.indexed,
        verified: totals.verified,
        written_since: totals.written_since,
        proof: proof::of(job, no, totals),
        gone: gone(no),
        goes: goes.contains(&no),
        digest: totals.digest.to_string(),
        uncompared_columns: proof::uncompared_columns(table),
    });
    status.collect()
}

/// What `clone` and `wait` exit with for a job in this state.
pub fn exit_code(job: &Job) -> u8 {
    match (job.phase, &job.failure) {
        (Phase::Failed, Some(failure)) => failure.code.exit(),
        (Phase::Failed, None) => 1,
        (Phase::Cancelled, _) => 7,
        (Phase::Completed, _) => proving::exit_code(job),
        _ => 0,
    }
}
