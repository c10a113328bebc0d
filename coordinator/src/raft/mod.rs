//! Raft consensus: orders entries, applies them to the replicated state, and tracks the leader.
//!
//! An entry that `propose` has acknowledged survives any crash that a quorum survives. A
//! coordinator whose disk fails stops responding rather than acknowledge data that may not be
//! durable. This is the only module that uses openraft, and it contains no job logic.

mod background_tasks;
mod bootstrap;
mod error;
mod injectable_io;
mod membership;
mod proposals;
mod rpc_client;
mod rpc_server;
pub mod snapshot_file;
mod storage;
#[cfg(test)]
mod tests;
mod timeouts;
mod types_and_encoding;
mod vote_eligibility;

use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use common::base::limits::MESSAGE_BYTES_MAX;
use control::state::State;
use openraft::StorageHelper;
use openraft::error::{CheckIsLeaderError, ClientWriteError, RaftError};
use proto::v1::raft_server::RaftServer;
use tokio::sync::{Mutex, watch};
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

use self::error::start_error;
pub use self::error::{ProposeError, StartError};
pub use self::injectable_io::{ConnectHook, FaultHook, IoHooks, OpenFileHook};
pub use self::membership::PeerStatus;
use self::rpc_client::PeerNetwork;
pub use self::rpc_server::RaftService;
use self::storage::log_store::{self, LogStore};
use self::storage::redb_file::{self, DiskError, FatalDiskError};
use self::storage::state_machine::StateMachine;
pub use self::types_and_encoding::Peer;
use self::types_and_encoding::{Metrics, Raft};
use self::vote_eligibility::VoteEligibility;

/// Metadata key for the name of the coordinator that owns the state directory.
const NAME_KEY: &str = "name";
const LOG_FILE: &str = "log.redb";

/// Configuration of one Raft member.
#[derive(Clone, Debug)]
pub struct RaftConfig {
    /// Name of the member. It must be unique in the cluster and can never change for a given state
    /// directory.
    pub name: String,
    pub data_dir: PathBuf,
    /// `host:port` at which other coordinators reach this one.
    pub advertise: String,
    /// Addresses of the coordinators that form a new cluster, or of any members of an existing one.
    pub join: Vec<String>,
    /// Number of coordinators that form a new cluster.
    pub bootstrap_expect: usize,
    /// Number of entries between snapshots, which bounds the size of the log.
    pub snapshot_every: u64,
    /// I/O overrides for tests. Production uses the default.
    pub ground: IoHooks,
}

/// The current leader and term, as known to this coordinator.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct RaftRole {
    pub term: u64,
    /// True if this coordinator is the leader, has recently reached a quorum, and has applied every
    /// entry that may have been acknowledged by earlier leaders or before its own restart.
    pub leading: bool,
    pub leader: Option<Peer>,
}

/// Raft statistics exported as metrics.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct RaftStats {
    pub term: u64,
    pub is_leader: bool,
    pub commit_index: u64,
    pub applied_index: u64,
    pub log_entries: u64,
    /// Size of the Raft log file.
    pub log_bytes: u64,
    pub snapshot_bytes: u64,
    pub leader_changes: u64,
    pub fsync_count: u64,
    pub fsync_seconds_sum: f64,
    pub fsync_seconds_max: f64,
}

/// Handle to a running Raft member. Clones share the same member.
#[derive(Clone)]
pub struct Consensus {
    inner: Arc<ConsensusInner>,
}

struct ConsensusInner {
    raft: Raft,
    network: PeerNetwork,
    log: LogStore,
    machine: StateMachine,
    eligibility: Arc<VoteEligibility>,
    fatal_error: FatalDiskError,
    role: watch::Sender<RaftRole>,
    leader_changes: AtomicU64,
    transferring: AtomicBool,
    /// Held while a change is computed and appended, so that each builds on the previous one.
    proposing: Mutex<()>,
    /// Index of the last entry on disk when this process started. Any entry up to it may have been
    /// acknowledged.
    last_at_start: u64,
    stop: CancellationToken,
    tasks: Mutex<JoinSet<()>>,
}

/// The components that are loaded from the state directory.
struct RaftStores {
    log: LogStore,
    machine: StateMachine,
    network: PeerNetwork,
    fatal_error: FatalDiskError,
}

fn open_files(
    dir: &Path,
    io_hooks: &IoHooks,
) -> Result<(LogStore, StateMachine, FatalDiskError), DiskError> {
    let fatal_error = FatalDiskError::default();
    let log = LogStore::open(&dir.join(LOG_FILE), fatal_error.clone(), io_hooks)?;
    let machine = StateMachine::open(&dir.join("snapshot.redb"), fatal_error.clone(), io_hooks)?;
    log_store::check_integrity(&log, machine.last_applied())?;
    Ok((log, machine, fatal_error))
}

fn open_stores(config: &RaftConfig) -> Result<RaftStores, DiskError> {
    let created = std::fs::DirBuilder::new()
        .recursive(true)
        .mode(0o700)
        .create(&config.data_dir);
    created.map_err(redb::Error::Io)?;
    let io_hooks = &config.ground;
    let (log, machine, fatal_error) = open_files(&config.data_dir, io_hooks)?;
    let me = Peer {
        name: config.name.clone(),
        address: config.advertise.clone(),
    };
    log.keep_until_covered(machine.snapshot_index());
    let network = PeerNetwork::new(me, log.clone(), io_hooks.clone())?;
    Ok(RaftStores {
        log,
        machine,
        network,
        fatal_error,
    })
}

impl Consensus {
    /// Opens the state directory and starts the Raft member. Bootstrapping or joining a cluster
    /// continues in the background.
    pub async fn start(config: RaftConfig) -> Result<Consensus, StartError> {
        let opened = config.clone();
        let stores = redb_file::run_blocking(move || open_stores(&opened)).await;
        let mut stores = stores.map_err(|error| start_error(&config, error))?;
        let poison = stores.fatal_error.clone();
        let started = Box::pin(Consensus::start_node(&config, &mut stores)).await;
        let inner = started.map_err(|error| {
            stores.log.disk().close();
            stores.machine.disk().close();
            // Prefer the recorded disk error: openraft's error does not distinguish a full disk
            // from corruption.
            start_error(&config, poison.get().cloned().unwrap_or(error))
        })?;
        let consensus = Consensus {
            inner: Arc::new(inner),
        };
        consensus.spawn_background_tasks(config).await;
        Ok(consensus)
    }

    async fn start_node(
        config: &RaftConfig,
        stores: &mut RaftStores,
    ) -> Result<ConsensusInner, DiskError> {
        let name: Option<String> = stores.log.meta(NAME_KEY)?;
        match name {
            None => stores.log.set_meta(NAME_KEY, &config.name).await?,
            Some(name) if name != config.name => {
                return Err(DiskError::WrongOwner(name));
            }
            Some(_) => {}
        }
        let library = |error: types_and_encoding::StorageError| DiskError::Io(error.to_string());
        let mut helper = StorageHelper::new(&mut stores.log, &mut stores.machine);
        let known = helper.get_initial_state().await.map_err(library)?;
        // Fails now if stored state of an older format cannot be converted.
        stores.machine.draft()?;
        storage::format_marker::mark(&stores.log)?;
        let last = stores.log.last_log_id()?;
        let empty = last.is_none() && *known.vote_ref() == types_and_encoding::Vote::default();
        let membership = known.membership_state.effective().membership().clone();
        let names = membership.nodes().map(|(_, peer)| peer.name.as_str());
        let rank = if empty {
            timeouts::rank(&config.advertise, config.join.iter().map(String::as_str))
        } else {
            timeouts::rank(&config.name, names)
        };
        let franchise = Arc::new(VoteEligibility::new(stores.log.clone(), empty)?);
        franchise
            .detect_copy(membership.voter_ids().count())
            .await?;
        let mut settings = timeouts::openraft_config(rank, config.snapshot_every);
        settings.enable_elect = franchise.may_vote();
        let raft = Raft::new(
            stores.network.id(),
            Arc::new(settings),
            stores.network.clone(),
            stores.log.clone(),
            stores.machine.clone(),
        );
        let raft = raft
            .await
            .map_err(|error| DiskError::Io(error.to_string()))?;
        stores.network.watch_membership(raft.metrics());
        Ok(ConsensusInner {
            raft,
            network: stores.network.clone(),
            log: stores.log.clone(),
            machine: stores.machine.clone(),
            eligibility: franchise,
            fatal_error: stores.fatal_error.clone(),
            role: watch::Sender::new(RaftRole::default()),
            leader_changes: AtomicU64::new(0),
            transferring: AtomicBool::new(false),
            proposing: Mutex::default(),
            last_at_start: last.map_or(0, |id| id.index),
            stop: CancellationToken::new(),
            tasks: Mutex::default(),
        })
    }

    /// Returns the gRPC service for other coordinators, which must be served on the advertised
    /// address.
    pub fn service(&self) -> RaftServer<RaftService> {
        let service = RaftService {
            raft: self.inner.raft.clone(),
            network: self.inner.network.clone(),
            eligibility: self.inner.eligibility.clone(),
        };
        RaftServer::new(service)
            .max_decoding_message_size(MESSAGE_BYTES_MAX)
            .max_encoding_message_size(MESSAGE_BYTES_MAX)
    }

    /// Runs `read` on the applied state. New entries cannot be applied meanwhile, so `read` must be
    /// fast.
    pub fn with_state<T>(&self, read: impl FnOnce(&State) -> T) -> T {
        self.inner.machine.with_state(read)
    }

    /// Returns the last applied index and a digest of the state. Members at the same index must
    /// have the same digest.
    pub fn state_digest(&self) -> (u64, u64) {
        self.inner.machine.digest()
    }

    /// Subscribes to the index of the last applied entry.
    pub fn applied(&self) -> watch::Receiver<u64> {
        self.inner.machine.applied()
    }

    pub fn role(&self) -> watch::Receiver<RaftRole> {
        self.inner.role.subscribe()
    }

    /// Confirms with a quorum that this coordinator is the leader, and waits until its state
    /// includes everything acknowledged before the call.
    pub async fn confirm_leadership(&self) -> Result<(), ProposeError> {
        let confirm = async {
            loop {
                match self.inner.raft.ensure_linearizable().await {
                    Ok(_) => return self.wait_for_replay().await,
                    Err(RaftError::APIError(CheckIsLeaderError::ForwardToLeader(to))) => {
                        return Err(ProposeError::NotLeader(to.leader_node));
                    }
                    // On a busy machine, a response can take longer than one heartbeat.
                    Err(RaftError::APIError(CheckIsLeaderError::QuorumNotEnough(_))) => {
                        tokio::time::sleep(timeouts::CONFIRM_PAUSE).await;
                    }
                    Err(RaftError::Fatal(error)) => return Err(self.map_fatal_error(&error)),
                }
            }
        };
        self.check_running()?;
        let confirmed = tokio::time::timeout(timeouts::CONFIRM_DEADLINE, Box::pin(confirm)).await;
        confirmed.unwrap_or(Err(ProposeError::NotLeader(None)))
    }

    /// Waits until all entries that were on disk at startup are applied. A leader that restarts
    /// within its lease resumes its old term, but the stored commit index lags, so it cannot know
    /// which entries it acknowledged.
    async fn wait_for_replay(&self) -> Result<(), ProposeError> {
        let mut applied = self.applied();
        let enough = applied.wait_for(|index| *index >= self.inner.last_at_start);
        match enough.await {
            Ok(_) => Ok(()),
            Err(_) => Err(ProposeError::NotLeader(None)),
        }
    }

    pub fn figures(&self) -> RaftStats {
        let metrics = self.metrics();
        let (fsync_count, fsync_seconds_sum, fsync_seconds_max) =
            self.inner.log.disk().fsyncs.totals();
        RaftStats {
            term: metrics.current_term,
            is_leader: self.inner.role.borrow().leading,
            commit_index: self.inner.log.commit_index(),
            applied_index: *self.applied().borrow(),
            log_entries: self.inner.log.entry_count(),
            log_bytes: self.inner.log.disk().file_bytes(),
            snapshot_bytes: self.inner.machine.snapshot_bytes(),
            leader_changes: self.inner.leader_changes.load(Ordering::Relaxed),
            fsync_count,
            fsync_seconds_sum,
            fsync_seconds_max,
        }
    }

    /// Transfers leadership if this member is the leader, then stops the member and closes its
    /// files.
    pub async fn shutdown(&self) {
        if self.metrics().state == openraft::ServerState::Leader {
            let handing = Box::pin(self.transfer_leader(None));
            match tokio::time::timeout(timeouts::TRANSFER_DEADLINE, handing).await {
                Ok(Ok(())) => tracing::info!("leadership transferred"),
                Ok(Err(error)) => {
                    tracing::info!(%error, "stopping without transferring leadership")
                }
                Err(_) => tracing::warn!(
                    "stopping without transferring leadership: no other coordinator responded \
                     in time"
                ),
            }
        }
        self.halt().await;
    }

    /// Stops immediately without transferring leadership, as in a crash.
    pub(crate) async fn halt(&self) {
        self.inner.stop.cancel();
        if self.inner.raft.shutdown().await.is_err() {
            tracing::error!("the Raft task panicked");
        }
        let mut tasks = self.inner.tasks.lock().await;
        while tasks.join_next().await.is_some() {}
        drop(tasks);
        self.inner.role.send_modify(|role| role.leading = false);
        let (log, machine) = (self.inner.log.clone(), self.inner.machine.clone());
        let closed = redb_file::run_blocking(move || {
            log.disk().close();
            machine.disk().close();
            Ok(())
        });
        if let Err(error) = closed.await {
            tracing::error!(%error, "could not close the state directory");
        }
    }

    fn metrics(&self) -> Metrics {
        self.inner.raft.metrics().borrow().clone()
    }

    fn current_leader(&self, metrics: &Metrics) -> Option<Peer> {
        let membership = metrics.membership_config.membership();
        membership.get_node(&metrics.current_leader?).cloned()
    }

    /// Returns an error if this member has stopped, which is permanent. A disk error counts
    /// immediately, even before openraft's task has exited.
    pub fn check_running(&self) -> Result<(), ProposeError> {
        match self.inner.fatal_error.get() {
            Some(DiskError::Full(what)) => Err(ProposeError::StorageFull(what.clone())),
            Some(error) => Err(ProposeError::Stopped(error.to_string())),
            None if self.inner.stop.is_cancelled() => {
                Err(ProposeError::Stopped("it was shut down".to_owned()))
            }
            None => self.check_raft_task(),
        }
    }

    fn check_raft_task(&self) -> Result<(), ProposeError> {
        let metrics = self.inner.raft.metrics();
        if let Err(error) = &metrics.borrow().running_state {
            return Err(ProposeError::Stopped(error.to_string()));
        }
        // The channel closes when openraft's task exits.
        metrics
            .has_changed()
            .map(drop)
            .map_err(|_| ProposeError::Stopped("the Raft task panicked".to_owned()))
    }

    fn map_fatal_error(&self, error: &openraft::error::Fatal<u64>) -> ProposeError {
        let stopped = || ProposeError::Stopped(error.to_string());
        self.check_running().err().unwrap_or_else(stopped)
    }

    fn map_write_error(&self, error: RaftError<u64, ClientWriteError<u64, Peer>>) -> ProposeError {
        match error {
            RaftError::APIError(ClientWriteError::ForwardToLeader(to)) => {
                ProposeError::NotLeader(to.leader_node)
            }
            RaftError::APIError(ClientWriteError::ChangeMembershipError(error)) => {
                ProposeError::Refused(error.to_string())
            }
            RaftError::Fatal(error) => self.map_fatal_error(&error),
        }
    }
}
