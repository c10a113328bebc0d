//! State shared by all components of a coordinator: the Raft handle, the cluster view, counters,
//! the clock and the stop signal. Also converts proposal errors to gRPC statuses.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, RwLock};
use std::time::{Duration, Instant};

use common::access::AuditedCall;
use common::base::error_code::{Code, Failure};
use common::base::id::Millis;
use common::base::limits::Limits;
use control::scheduling::cluster_observations::ClusterView;
use control::state::{Applied, Command, Entry, Rejected, State};
use prometheus_client::metrics::histogram::{Histogram, exponential_buckets};
use proto::tls::ClusterTls;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tonic::{Code as Grpc, Status};

use crate::raft::{Consensus, ProposeError, RaftRole};

/// Maximum time that a client request waits for the quorum. It is half the proposal timeout, so a
/// request that times out may still be applied.
const RESPONSE_DEADLINE: Duration = Duration::from_secs(5);

/// Handles that the coordinator's services and its leader loop share. Cheap to clone.
#[derive(Clone)]
pub(crate) struct CoordinatorContext {
    pub consensus: Consensus,
    pub limits: Limits,
    pub tls: Option<ClusterTls>,
    /// See [`crate::AccessConfig::allowed_webhooks`].
    pub allowed_webhooks: Option<Arc<[String]>>,
    /// The leader's view of the workers, written only by the leader loop. Always lock the
    /// replicated state before the view.
    pub view: Arc<RwLock<ClusterView>>,
    pub counters: Arc<CoordinatorCounters>,
    pub clock: LogClock,
    pub stop: CancellationToken,
    /// Owns every task that serves a session.
    pub tasks: TaskTracker,
}

/// Counters of this coordinator process, exported as metrics.
#[derive(Debug)]
pub(crate) struct CoordinatorCounters {
    /// Seconds that the leader spent computing commands, with one observation per tick.
    pub ticks: Histogram,
    /// True if the last proposal failed because the disk is full.
    pub storage_full: AtomicBool,
    /// Number of workers whose leases expired because they stopped reporting.
    pub lease_expirations: AtomicU64,
    pub commands_applied: AtomicU64,
    pub commands_rejected: AtomicU64,
}

impl CoordinatorContext {
    /// Runs `read` on the leader's view of the workers.
    pub(crate) fn with_view<T>(&self, read: impl FnOnce(&ClusterView) -> T) -> T {
        read(&self.view.read().unwrap_or_else(PoisonError::into_inner))
    }

    pub(crate) fn with_view_mut<T>(&self, write: impl FnOnce(&mut ClusterView) -> T) -> T {
        write(&mut self.view.write().unwrap_or_else(PoisonError::into_inner))
    }

    pub(crate) fn role(&self) -> RaftRole {
        self.consensus.role().borrow().clone()
    }

    /// Confirms leadership, so that a following read of the state sees all acknowledged writes.
    /// Fails if this coordinator is not the leader.
    pub(crate) async fn confirm_leadership(&self) -> Result<(), Status> {
        self.consensus
            .confirm_leadership()
            .await
            .map_err(propose_error_status)
    }

    /// Proposes one command for a client and waits until it is applied here.
    pub(crate) async fn propose(&self, command: Command) -> Result<Applied, Status> {
        let results = self.change_state(move |state, at| {
            let commands = vec![command.clone()];
            state.apply_entry(Entry { at, commands })
        });
        results
            .await?
            .remove(0)
            .map_err(|rejected| rejection_status(&rejected))
    }

    /// Records a call in the audit log. A call that cannot be recorded must not run.
    pub(crate) async fn audit(&self, call: &AuditedCall) -> Result<(), Status> {
        let recorded = call.clone();
        self.change_state(move |state, at| state.record_call(at, recorded.clone()))
            .await?;
        let AuditedCall {
            caller,
            method,
            job,
            arguments,
        } = call;
        tracing::info!(target: "audit", user = caller.name, credential = caller.credential, from = caller.address, job, arguments, "{method}");
        Ok(())
    }

    /// Loads the state of a snapshot file into the replicated state.
    pub(crate) async fn restore(&self, saved: State) -> Result<Applied, Status> {
        let result = self.change_state(move |state, at| state.restore(saved.clone(), at));
        result
            .await?
            .map_err(|rejected| rejection_status(&rejected))
    }

    /// Changes the state at the current time, and waits until the change is applied here.
    async fn change_state<T: Send + 'static>(
        &self,
        change: impl Fn(&mut State, Millis) -> T + Send + 'static,
    ) -> Result<T, Status> {
        let at = self.clock.now();
        let changing = self.consensus.change_state(move |state| change(state, at));
        match tokio::time::timeout(RESPONSE_DEADLINE, changing).await {
            Ok(result) => result.map_err(propose_error_status),
            Err(_) => Err(no_leader(
                "a quorum of coordinators did not respond in time",
            )),
        }
    }

    /// Makes this process enforce the tokens and revocations of the locally applied state.
    pub(crate) fn publish_credentials(&self) {
        if let Some(tls) = &self.tls {
            self.consensus.with_state(|state| {
                tls.set_credentials(state.credentials());
            });
        }
    }
}

/// The monotonic clock that timestamps a leader's log entries.
///
/// Each term starts at the later of the wall clock and the last entry's time. Otherwise, after the
/// system clock was set an hour ahead and back again, a retry due in one second would wait for an
/// hour.
#[derive(Clone, Default)]
pub(crate) struct LogClock(Arc<Mutex<Option<(Millis, Instant)>>>);

impl LogClock {
    /// Starts the clock for a new term. `log` is the timestamp of the newest entry.
    pub(crate) fn start_term(&self, log: Millis) {
        *self.base() = Some((proto::tls::now().max(log), Instant::now()));
    }

    /// Returns the current time. Uses the wall clock until this coordinator first becomes the
    /// leader.
    pub(crate) fn now(&self) -> Millis {
        match *self.base() {
            Some((base, since)) => base.plus(since.elapsed().as_millis() as u64),
            None => proto::tls::now(),
        }
    }

    fn base(&self) -> MutexGuard<'_, Option<(Millis, Instant)>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

pub(crate) fn no_leader(what: &str) -> Status {
    proto::failure_to_status(Grpc::Unavailable, &Failure::new(Code::NoLeader, what))
}

pub(crate) fn internal_error(what: &str) -> Status {
    proto::failure_to_status(Grpc::Internal, &Failure::new(Code::Internal, what))
}

pub(crate) fn no_such_job(name: &str) -> Status {
    let what = format!("no job named {name:?}");
    proto::failure_to_status(Grpc::NotFound, &Failure::new(Code::NoSuchJob, what))
}

/// Converts a failed Raft proposal to a gRPC status.
pub(crate) fn propose_error_status(error: ProposeError) -> Status {
    match error {
        ProposeError::NotLeader(Some(_)) => no_leader("this coordinator is not the leader"),
        ProposeError::NotLeader(None) => {
            no_leader("a quorum of coordinators did not respond in time")
        }
        ProposeError::StorageFull(what) => proto::failure_to_status(
            Grpc::ResourceExhausted,
            &Failure::new(Code::StateDirFull, what),
        ),
        ProposeError::Stopped(what) => no_leader(&what),
        ProposeError::Internal(what) => {
            proto::failure_to_status(Grpc::Internal, &Failure::new(Code::Internal, what))
        }
        ProposeError::Refused(what) => proto::failure_to_status(
            Grpc::FailedPrecondition,
            &Failure::new(Code::WrongState, what),
        ),
    }
}

/// Converts the state machine's rejection of a command to a gRPC status.
pub(crate) fn rejection_status(rejected: &Rejected) -> Status {
    let (grpc, code) = match rejected {
        Rejected::JobExists(_) => (Grpc::AlreadyExists, Code::JobExists),
        Rejected::UnknownJob(_) => (Grpc::NotFound, Code::NoSuchJob),
        Rejected::Refused(failure) => {
            return proto::failure_to_status(Grpc::FailedPrecondition, failure);
        }
        _ => (Grpc::FailedPrecondition, Code::WrongState),
    };
    proto::failure_to_status(grpc, &Failure::new(code, rejected.to_string()))
}

impl Default for CoordinatorCounters {
    fn default() -> CoordinatorCounters {
        CoordinatorCounters {
            // 0.1 ms to 0.8 s.
            ticks: Histogram::new(exponential_buckets(1e-4, 1.5, 22)),
            storage_full: AtomicBool::default(),
            lease_expirations: AtomicU64::default(),
            commands_applied: AtomicU64::default(),
            commands_rejected: AtomicU64::default(),
        }
    }
}

impl CoordinatorCounters {
    pub(crate) fn is_storage_full(&self) -> bool {
        self.storage_full.load(Ordering::Relaxed)
    }
}
