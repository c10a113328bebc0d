//! The Sterna worker, which does all database work: it keeps a session with the leader and runs the
//! assigned work units through the connectors.
//!
//! A worker runs in its own process (`sterna worker`) or inside `sterna clone`. The caller handles
//! signals and installs the log subscriber.

#![warn(unreachable_pub)]

pub mod connector;
pub mod databases;
mod http_client;
pub mod policy;
pub mod preflight;
pub mod replication_slot_admin;
mod runtime;
mod stored_tables;
pub mod task;
mod throttle;
mod timers;

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use common::base::id::{JobUid, WorkerId};
use common::base::limits;
use common::plan::Plan;
use common::protocol::messages::WorkerHello;
use connector_base::shared::connection::secrets::Secrets;
use connector_base::shared::fault_injection;
use connector_base::shared::lease_validity::LeaseValidity;
use proto::discovery::KnownCoordinators;
use proto::tls::ClusterTls;
use tokio::sync::{Mutex, watch};
use tokio::task::JoinHandle;

use self::policy::{PolicyFile, WorkerPolicy};
use self::runtime::connection_monitor::ConnectionMonitor;
use self::runtime::job_cache::JobContextCache;
use self::runtime::leader_session::{LeaderSession, SessionParts};
use self::runtime::metrics::{self, WorkerMetrics};
use self::runtime::saved_row_store::SavedRowStore;
use self::runtime::slot_in_use_session::SourcePresence;
use self::runtime::work_unit_context::WorkerServices;
use self::runtime::work_unit_runner::{RunUnit, UnitRunner};
use self::runtime::{credential_sync, leader_discovery, snapshot_registry};
use self::throttle::load_monitor::LoadMonitor;
use self::throttle::rate_limiter::JobThrottles;

/// Internal codecs, exported for benchmarks.
pub mod bench {
    pub use connector_mysql::load::infile_encoder;
    pub use connector_postgres::connection::copy_format::column_codec::CopyCodec;
    pub use connector_postgres::connection::copy_format::text_copy::{
        CopyField, TextCopyEncoder, decode_row,
    };
}

/// The configuration of a worker.
#[derive(Clone)]
pub struct WorkerConfig {
    /// The worker's name, unique in the cluster. A second worker with the same name replaces the
    /// first.
    pub name: String,
    /// `host:port` of at least one coordinator.
    pub coordinators: Vec<String>,
    /// Maximum number of concurrent work units.
    pub slots: u32,
    pub secrets: Secrets,
    /// Time in milliseconds that running work units get to finish when the worker is drained.
    pub drain_ms: u64,
    pub asks: WorkerPermissions,
}

/// The certificates and policy of a worker. The default has neither.
#[derive(Default)]
pub struct WorkerSecurity {
    pub tls: Option<ClusterTls>,
    pub policy: Option<PolicyFile>,
}

/// The optional actions that this worker may perform for jobs.
#[derive(Clone, Copy, Debug)]
pub struct WorkerPermissions {
    /// Whether to measure the latency of small reads on sources, for automatic throttling.
    pub reads: bool,
    /// Whether to run throttle commands and hook programs specified by jobs. If true, anyone who
    /// can submit a job can run programs on this host.
    pub commands: bool,
}

impl Default for WorkerPermissions {
    fn default() -> WorkerPermissions {
        WorkerPermissions {
            reads: true,
            commands: false,
        }
    }
}

impl WorkerConfig {
    /// Creates a configuration with default values for all other settings.
    pub fn new(name: impl Into<String>, coordinators: Vec<String>, slots: u32) -> WorkerConfig {
        WorkerConfig {
            name: name.into(),
            coordinators,
            slots,
            secrets: Secrets::default(),
            drain_ms: limits::DRAIN_MS,
            asks: WorkerPermissions::default(),
        }
    }
}

/// An error that prevents a worker from starting.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    #[error("no coordinator address was specified")]
    NoCoordinator,
    #[error("invalid coordinator address {address:?}: use HOST:PORT")]
    BadAddress { address: String },
    #[error("a worker needs at least one slot")]
    NoSlots,
    #[error("invalid value in STERNA_FAULT: {reason}")]
    BadFault { reason: String },
}

/// A worker's current connection state and statistics.
#[derive(Clone, Debug, Default)]
pub struct WorkerStats {
    /// The id assigned by the leader, or `None` before registration.
    pub worker: Option<WorkerId>,
    /// Address of the leader to which the worker is connected.
    pub leader: Option<String>,
    /// The highest Raft term seen.
    pub term: u64,
    /// Number of running work units.
    pub running: u32,
    /// Rows loaded into targets since the start, committed or not.
    pub rows_written: u64,
    /// Resident memory of the process.
    pub memory_bytes: u64,
    started: bool,
}

/// The state requested through the worker's handle. It only advances, from running to draining to
/// stopped.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum RequestedState {
    Run,
    Drain,
    Stop,
}

/// A running worker. Dropping the handle stops it without waiting.
pub struct WorkerHandle {
    name: String,
    coordinators: KnownCoordinators,
    requested: watch::Sender<RequestedState>,
    stats: watch::Receiver<WorkerStats>,
    shared: Arc<WorkerServices>,
    session: Mutex<Option<JoinHandle<()>>>,
}

/// Starts a worker. Returns once its main loop is running, without waiting for a connection to the
/// leader.
pub async fn start(
    config: WorkerConfig,
    security: WorkerSecurity,
) -> Result<WorkerHandle, StartError> {
    start_with(config, security, task::run).await
}

async fn start_with(
    config: WorkerConfig,
    security: WorkerSecurity,
    run: RunUnit,
) -> Result<WorkerHandle, StartError> {
    validate_config(&config)?;
    fault_injection::enable_from_environment().map_err(|reason| StartError::BadFault { reason })?;
    let (leader, leader_rx) = watch::channel(None);
    let (requested, requested_rx) = watch::channel(RequestedState::Run);
    let (stats, mut stats_rx) = watch::channel(WorkerStats::default());
    if let Some(tls) = &security.tls {
        tokio::spawn(credential_sync::run(tls.clone(), leader_rx.clone()));
    }
    let policy = Arc::new(WorkerPolicy::new(security.policy, config.asks.commands));
    let guard = Arc::clone(&policy);
    let shared = Arc::new(WorkerServices {
        name: config.name.clone(),
        contexts: JobContextCache::new(leader_rx),
        secrets: config
            .secrets
            .with_guard(move |endpoint| guard.check_endpoint(endpoint)),
        metrics: WorkerMetrics::new(),
        lease_validity: LeaseValidity::new(),
        saved_rows: SavedRowStore::default(),
        presence: SourcePresence::default(),
        snapshots: snapshot_registry::SnapshotRegistry::default(),
        active_side_checks: Default::default(),
        deferred_checkpoints: watch::Sender::new(Default::default()),
        retained_logs: runtime::retained_log_monitor::RetainedLogMonitor::default(),
        downtimes: Default::default(),
        lock_yields: runtime::lock_yields::LockYields::default(),
        throttles: JobThrottles::default(),
        connection_monitor: ConnectionMonitor::default(),
        load_monitor: LoadMonitor::new(config.asks.reads, Arc::clone(&policy)),
        policy,
        tls: security.tls,
    });
    let coordinators = KnownCoordinators::new(config.coordinators);
    let session = LeaderSession::new(SessionParts {
        hello: WorkerHello {
            name: config.name.clone(),
            incarnation: incarnation(),
            slots: config.slots,
            version: env!("CARGO_PKG_VERSION").to_owned(),
        },
        coordinators: coordinators.clone(),
        runner: UnitRunner::new(Arc::clone(&shared), run),
        shared: Arc::clone(&shared),
        leader,
        requested: requested_rx,
        stats,
        drain_timeout: Duration::from_millis(config.drain_ms),
    });
    let session = tokio::spawn(session.run());
    // An error means that the worker has already stopped, which `finished` reports.
    let _ = stats_rx.wait_for(|stats| stats.started).await;
    Ok(WorkerHandle {
        name: config.name,
        coordinators,
        requested,
        stats: stats_rx,
        shared,
        session: Mutex::new(Some(session)),
    })
}

fn validate_config(config: &WorkerConfig) -> Result<(), StartError> {
    if config.coordinators.is_empty() {
        return Err(StartError::NoCoordinator);
    }
    if let Some(address) = config
        .coordinators
        .iter()
        .find(|address| !leader_discovery::is_address(address))
    {
        return Err(StartError::BadAddress {
            address: address.clone(),
        });
    }
    match config.slots {
        0 => Err(StartError::NoSlots),
        _ => Ok(()),
    }
}

/// Returns a number that distinguishes restarts of a worker with the same name: nanoseconds of Unix
/// time, which fit in 64 bits for 500 years.
fn incarnation() -> u64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH);
    since.map_or(0, |since| since.as_nanos() as u64)
}

impl WorkerHandle {
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Returns the id assigned by the leader, or `None` before registration.
    pub fn id(&self) -> Option<WorkerId> {
        self.stats.borrow().worker
    }

    /// Lets the worker share large plans with a coordinator in the same process, instead of holding
    /// a second copy. `find` returns the plan of a job at the given revision.
    pub fn share_plans(
        &self,
        find: impl Fn(&JobUid, u32) -> Option<Arc<Plan>> + Send + Sync + 'static,
    ) {
        self.shared
            .contexts
            .local_plans
            .get_or_init(|| Box::new(find));
    }

    /// Keeps the coordinators' addresses in `directory`, so that the worker finds its cluster after a
    /// restart even if the configured coordinators have been replaced.
    pub fn remember_coordinators_in(&self, directory: &Path) {
        self.coordinators.remember_in(directory);
    }

    /// Sets the directory for the rows that resyncs and repairs remove, unless
    /// `STERNA_SAVED_ROWS_DIR` is set. Only the first call has an effect. Logs a warning if the
    /// directory is unsuitable.
    pub fn save_rows_in(&self, directory: PathBuf) {
        self.shared
            .saved_rows
            .default_directory
            .get_or_init(|| directory);
        if let Some(check) = self.shared.saved_rows.check() {
            tracing::warn!("{}; see docs/guides/saved-rows.md", check.found);
        }
    }

    pub fn figures(&self) -> WorkerStats {
        WorkerStats {
            rows_written: self.shared.metrics.rows_written(),
            memory_bytes: metrics::resident_bytes(),
            ..self.stats.borrow().clone()
        }
    }

    /// Returns the worker's metrics in OpenMetrics text format.
    pub fn metrics_text(&self) -> String {
        self.shared.metrics.text(self.shared.tls.as_ref())
    }

    /// Stops accepting work, waits for running work units, and shuts down. Units that still run
    /// after `drain_ms` are released. [`WorkerHandle::stop`] may be called meanwhile.
    pub async fn drain(&self) {
        self.request_state(RequestedState::Drain);
        self.finished().await;
    }

    /// Shuts down immediately: rolls back undecided transactions, releases all work units, and
    /// waits for the leader's acknowledgement.
    pub async fn stop(&self) {
        self.request_state(RequestedState::Stop);
        self.finished().await;
    }

    /// Waits until the worker has ended, for whatever reason.
    pub async fn finished(&self) {
        let mut figures = self.stats.clone();
        while figures.changed().await.is_ok() {}
        if let Some(session) = self.session.lock().await.take()
            && session.await.is_err()
        {
            tracing::error!(
                worker = self.name,
                "the worker's main loop panicked or was cancelled"
            );
        }
    }

    fn request_state(&self, state: RequestedState) {
        self.requested.send_if_modified(|current| {
            let grows = state > *current;
            *current = state.max(*current);
            grows
        });
    }
}
