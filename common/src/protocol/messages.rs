//! The messages between leader and workers. The leader derives each worker's desired work units
//! from the replicated state, and the worker starts and stops units to match. Both sides send their
//! complete state, so a lost message only costs one tick.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use serde::{Deserialize, Serialize};

use super::job_resources::JobResources;
use super::lease::{Epoch, Lease};
use super::observations::WorkerObservations;
use super::server_capacity::ServerSharing;
use super::task::{TaskKind, TaskResult};
use crate::base::error_code::{ErrorClass, Failure};
use crate::base::id::{JobId, JobUid, WorkerId};
use crate::cdc::{FollowProgress, Position};
use crate::plan::{LoadSummary, PartitionSpec};
use crate::spec::job::Endpoint;
use crate::throttle::{ThrottleDirectives, ThrottleReport};

/// One work unit that a worker should be running.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Directive {
    pub lease: Lease,
    /// The job's unique id, as recorded on the target. Together with `lease.job` it identifies the
    /// cached [`JobContext`](super::job_context::JobContext).
    pub uid: JobUid,
    /// The job's revision. A cached context with a lower revision is stale.
    pub revision: u32,
    pub order: WorkOrder,
}

/// The action that a worker must perform for a work unit.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum WorkOrder {
    /// Resolve the partition's older transactions, load its rows and prepare the transaction.
    /// `decided` is the only older epoch to commit; all others are aborted.
    Prepare {
        spec: PartitionSpec,
        decided: Option<Epoch>,
    },
    /// Like `Prepare`, for small tables that share one transaction. The lease is that of the first.
    PrepareGroup {
        specs: Vec<PartitionSpec>,
        decided: Option<Epoch>,
    },
    /// Commit the prepared transaction. The decision is already in the Raft log.
    Commit,
    /// Run a task.
    Run { task: TaskKind },
}

/// A worker's acknowledgment of a work unit's outcome. It is repeated in every report until the
/// directives change.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Ack {
    pub lease: Lease,
    pub outcome: WorkUnitOutcome,
}

/// The outcome of a work unit.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum WorkUnitOutcome {
    /// The partition is loaded and its transaction is prepared.
    Prepared(LoadSummary),
    /// The tables of a `PrepareGroup` order are loaded and their transaction is prepared.
    PreparedGroup(Vec<LoadSummary>),
    /// Like the two above, in a job that can continue after a source failover. The position is the
    /// end of the source's change log after the rows were read.
    PreparedAt(Vec<LoadSummary>, Position),
    /// The partition is committed; its ledger row has this epoch.
    Committed(Epoch),
    Task(TaskResult),
    Failed {
        class: ErrorClass,
        failure: Failure,
    },
    /// The worker returned the unit without an error, because it is draining or stopping.
    Released,
}

impl WorkUnitOutcome {
    /// Returns the outcome of a prepared transaction, with one summary per table.
    pub fn prepared(loads: Vec<LoadSummary>, source_position: Option<Position>) -> WorkUnitOutcome {
        match (source_position, &loads[..]) {
            (Some(position), _) => WorkUnitOutcome::PreparedAt(loads, position),
            (None, [loaded]) => WorkUnitOutcome::Prepared(*loaded),
            (None, _) => WorkUnitOutcome::PreparedGroup(loads),
        }
    }

    pub fn is_prepared(&self) -> bool {
        matches!(
            self,
            Self::Prepared(_) | Self::PreparedGroup(_) | Self::PreparedAt(..)
        )
    }
}

/// The progress of a running work unit. It is shown in the status but never stored in the
/// replicated state.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct UnitProgress {
    pub lease: Lease,
    pub rows: u64,
    pub bytes: u64,
    /// The time that the unit has spent waiting, by cause.
    pub busy: WaitTimes,
    /// Replication progress, if the unit is a CDC task.
    pub follow: Option<Box<FollowProgress>>,
    /// A description of the session that holds a lock for which the unit is waiting.
    pub waits_for: Option<String>,
}

/// The time that a work unit has spent waiting, by cause.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct WaitTimes {
    /// Milliseconds spent waiting for the source. The other fields cover the target and the commit
    /// decision.
    pub source_ms: u64,
    pub target_ms: u64,
    pub decision_ms: u64,
}

/// A worker's periodic report to the leader: its running work units, their progress and their
/// outcomes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct WorkerReport {
    pub hello: WorkerHello,
    /// Whether the worker is shutting down and accepts no new work.
    pub draining: bool,
    pub running: Vec<Lease>,
    pub acks: Vec<Ack>,
    pub progress: Vec<UnitProgress>,
    /// Resident memory of the worker process.
    pub memory_bytes: u64,
    /// The report's sequence number, starting at 1 in each worker process.
    pub seq: u64,
    pub throttle: ThrottleReport,
    pub observations: WorkerObservations,
}

/// The leader's message to a worker. It always contains the complete set of desired work units.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Directives {
    /// The leader's Raft term. Workers ignore directives from an older term.
    pub term: u64,
    pub worker: WorkerId,
    pub wanted: Vec<Directive>,
    /// Time without contact to a leader after which the worker stops its work.
    pub self_stop_ms: u64,
    /// The [`WorkerReport::seq`] of the last report that the leader processed from this worker; 0
    /// if none. The worker's leases are valid for `keep_ms` after it sent that report.
    pub heard: u64,
    /// Minimum time after a report during which the leader does not reassign the worker's units;
    /// see `Limits::keep_ms`.
    pub keep_ms: u64,
    pub throttle: ThrottleDirectives,
    /// What each active job needs on a worker.
    pub job_resources: BTreeMap<JobId, JobResources>,
    /// The failed jobs whose retained change log the worker must measure, with their sources.
    pub logs_to_measure: Vec<(JobUid, Endpoint)>,
    /// The endpoints whose servers several migrations use, by URL.
    pub shared_servers: BTreeMap<String, ServerSharing>,
    /// The jobs in a cutover that does not wait for their checkpoints yet.
    pub deferred_checkpoints: BTreeSet<JobId>,
    pub coordinators: ClusterMembers,
}

/// The coordinators of a cluster, according to one of them.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClusterMembers {
    /// The id of the cluster. Empty if the coordinator has not joined one.
    pub cluster: String,
    /// Increases with each change of the membership. 0 without addresses.
    pub revision: u64,
    /// Empty if the coordinator knows no leader, as after its removal, because its state may then be
    /// out of date.
    pub addresses: Vec<String>,
}

/// The difference between a worker's running and desired work units.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Reconciliation {
    pub start: Vec<Directive>,
    /// Running units that must now commit their transaction.
    pub commit: Vec<Lease>,
    /// Running units that are no longer assigned to this worker.
    pub stop: Vec<Lease>,
}

/// Computes which work units to start, commit and stop so that `running` matches `directives`.
pub fn reconcile(running: &BTreeMap<Lease, ()>, directives: &[Directive]) -> Reconciliation {
    let mut steps = Reconciliation::default();
    for directive in directives {
        match (&directive.order, running.contains_key(&directive.lease)) {
            (WorkOrder::Commit, true) => steps.commit.push(directive.lease),
            (_, true) => {}
            (_, false) => steps.start.push(directive.clone()),
        }
    }
    for lease in running.keys() {
        if !directives.iter().any(|directive| directive.lease == *lease) {
            steps.stop.push(*lease);
        }
    }
    steps
}

impl fmt::Display for Reconciliation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "start")?;
        for directive in &self.start {
            write!(f, " {}", directive.lease)?;
        }
        write!(f, "; commit")?;
        for lease in &self.commit {
            write!(f, " {lease}")?;
        }
        write!(f, "; stop")?;
        for lease in &self.stop {
            write!(f, " {lease}")?;
        }
        Ok(())
    }
}

/// The identity and capacity that a worker reports when it registers.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct WorkerHello {
    pub name: String,
    /// A random number chosen at process start, so that a restarted worker counts as a new one.
    pub incarnation: u64,
    pub slots: u32,
    pub version: String,
}
