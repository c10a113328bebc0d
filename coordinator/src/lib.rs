//! The coordinator: a member of the Raft group that assigns work to workers while it is the leader.
//!
//! This crate provides networking, timers and storage around the pure decision logic in `common`. A
//! coordinator never connects to a source or target database and never receives a password.

#![warn(unreachable_pub)]

mod api;
mod dashboard;
mod fault_injection;
mod leader;
pub mod metrics;
pub mod raft;
mod shared_context;
mod webhooks;

use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use common::base::error_code::{Code, Failure};
use common::base::id::JobUid;
use common::base::limits::{Limits, MESSAGE_BYTES_MAX, REPORT_INBOX_MAX};
use common::plan::Plan;
use control::state::State;
use proto::tls::ClusterTls;
use proto::transport::{self, Listener};
use proto::v1::admin_server::AdminServer;
use proto::v1::worker_server::WorkerServer;
use tokio::net::TcpListener;
use tokio::sync::mpsc;
use tokio::task::JoinHandle;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tonic::service::Routes;
use tonic::transport::Server;

pub use self::api::local_user_auth::is_same_user_or_root;
use self::api::{
    admin_service, http_monitoring, local_user_auth, member_discovery, worker_service,
};
use self::dashboard::Dashboard;
use self::leader::worker_sessions;
use self::raft::{Consensus, RaftConfig, RaftRole};
use self::shared_context::{CoordinatorContext, LogClock};

/// Maximum time to wait for each component during shutdown.
const STOP_DEADLINE: Duration = Duration::from_secs(3);
/// HTTP/2 keepalive interval and timeout. It detects a dead peer well within one lease period.
const KEEPALIVE: Duration = Duration::from_secs(2);

/// Configuration of one coordinator.
#[derive(Clone, Debug)]
pub struct CoordinatorConfig {
    pub name: String,
    pub data_dir: PathBuf,
    /// `HOST:PORT` for gRPC. Port 0 selects a free port.
    pub listen: String,
    /// Address at which other nodes reach this coordinator. Required if `listen` is a wildcard
    /// address.
    pub advertise: Option<String>,
    /// `HOST:PORT` for the dashboard, metrics and health endpoints. `None` disables HTTP.
    pub http: Option<String>,
    /// Addresses of all coordinators, including this one.
    pub join: Vec<String>,
    pub bootstrap_expect: usize,
    pub limits: Limits,
    /// Accept requests only from processes of the same operating system user or root, whatever the
    /// [`AccessConfig`] allows, and require the dashboard's token for the metrics.
    pub owner_only: bool,
    /// Number of Raft log entries between snapshots.
    pub snapshot_every: u64,
}

/// Who may use a coordinator, and which addresses it may call.
#[derive(Clone, Default)]
pub struct AccessConfig {
    /// Encrypts and authenticates all connections.
    pub tls: Option<ClusterTls>,
    /// Without TLS, serve every user and listen on any address. Otherwise a coordinator without TLS
    /// serves only its own operating system user and root, on loopback.
    pub allows_plaintext: bool,
    /// The token that grants the role `operate` on the dashboard of a coordinator without TLS.
    pub dashboard_token: Option<String>,
    /// Host names, besides its own, under which the dashboard is served without TLS.
    pub http_hosts: Vec<String>,
    /// URL prefixes of the webhooks that jobs may notify. `None` allows every URL.
    pub allowed_webhooks: Option<Vec<String>>,
}

/// An error that prevents a coordinator from starting.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    #[error("cannot listen on {address}: {source}")]
    Listen {
        address: String,
        source: std::io::Error,
    },
    #[error(
        "other nodes cannot connect to the wildcard address {0}: specify --advertise HOST:PORT"
    )]
    NoAdvertise(String),
    #[error(
        "{0} is not a loopback address, and without TLS anyone who reaches it could control the cluster"
    )]
    Unprotected(String),
    #[error(transparent)]
    Raft(#[from] raft::StartError),
}

impl StartError {
    /// Converts the error to a user-facing [`Failure`] with an error code.
    pub fn failure(&self) -> Failure {
        let code = match self {
            StartError::Listen { .. } | StartError::NoAdvertise(_) => Code::Usage,
            StartError::Unprotected(_) => {
                return Failure::new(Code::Usage, self.to_string())
                    .fix("create certificates with `sterna tls init`, and set --tls-dir")
                    .fix("if you trust every user of the network, add --allow-plaintext");
            }
            StartError::Raft(raft::StartError::DirBusy(_)) => Code::StateDirBusy,
            StartError::Raft(raft::StartError::Another { owner, .. }) => {
                let fix = format!(
                    "start the coordinator with --name {owner}, or with a different --data-dir"
                );
                return Failure::new(Code::StateDirOther, self.to_string()).fix(fix);
            }
            StartError::Raft(raft::StartError::NewerFormat(..)) => {
                let fix = "run the version of Sterna that last used the directory, or a newer one";
                return Failure::new(Code::StateDirOther, self.to_string()).fix(fix);
            }
            StartError::Raft(raft::StartError::Full(_)) => Code::StateDirFull,
            StartError::Raft(raft::StartError::Damaged(_) | raft::StartError::Io(_)) => {
                Code::StateDirDamaged
            }
        };
        Failure::new(code, self.to_string())
    }
}

/// A running coordinator. Dropping it without [`Coordinator::shutdown`] leaves its tasks running.
pub struct Coordinator {
    shared: CoordinatorContext,
    grpc_address: SocketAddr,
    http_address: Option<SocketAddr>,
    leader: JoinHandle<()>,
    servers: Vec<JoinHandle<()>>,
    /// Stops the gRPC and HTTP servers. Cancelled after the sessions and streams that they serve
    /// have been stopped.
    stop_servers: CancellationToken,
}

/// Starts a coordinator. It accepts requests immediately; [`Coordinator::role`] reports when a
/// leader is elected.
pub async fn start(
    config: CoordinatorConfig,
    access: AccessConfig,
) -> Result<Coordinator, StartError> {
    let tls = access.tls.clone();
    let owner_only = config.owner_only || (tls.is_none() && !access.allows_plaintext);
    let grpc = bind_listener(&config.listen, owner_only, |socket| {
        Listener::for_grpc(socket, tls.clone())
    })
    .await?;
    let grpc_address = grpc.address();
    let http = match &config.http {
        Some(address) => Some(
            bind_listener(address, owner_only, |socket| {
                Listener::for_http(socket, tls.clone())
            })
            .await?,
        ),
        None => None,
    };
    let advertise = advertise_address(&config, grpc_address)?;
    let consensus = Consensus::start(RaftConfig {
        name: config.name,
        data_dir: config.data_dir,
        advertise: advertise.clone(),
        join: config.join,
        bootstrap_expect: config.bootstrap_expect,
        snapshot_every: config.snapshot_every,
        ground: peer_connections(tls.clone()),
    })
    .await?;
    let shared = CoordinatorContext {
        consensus,
        limits: config.limits,
        tls,
        allowed_webhooks: access.allowed_webhooks.clone().map(Arc::from),
        view: Arc::default(),
        counters: Arc::default(),
        clock: LogClock::default(),
        stop: CancellationToken::new(),
        tasks: TaskTracker::new(),
    };
    shared.publish_credentials();
    shared.tasks.spawn(maintain_tls(shared.clone()));
    shared.tasks.spawn(webhooks::run(shared.clone()));
    let close = CancellationToken::new();
    let (inbox, reports) = mpsc::channel(REPORT_INBOX_MAX);
    let leader = tokio::spawn(leader::LeaderLoop::new(shared.clone(), reports).run());
    let mut servers = vec![tokio::spawn(serve_grpc(
        shared.clone(),
        grpc,
        (inbox, owner_only),
        close.clone(),
    ))];
    let http_address = http.as_ref().map(Listener::address);
    if let Some((listener, address)) = http.zip(config.http) {
        let dashboard = Dashboard::start(&shared, &access, [&advertise, &address]);
        let router = http_router(&shared, dashboard, config.owner_only);
        servers.push(tokio::spawn(serve_http(router, listener, close.clone())));
    }
    Ok(Coordinator {
        shared,
        grpc_address,
        http_address,
        leader,
        servers,
        stop_servers: close,
    })
}

fn peer_connections(tls: Option<ClusterTls>) -> raft::IoHooks {
    raft::IoHooks {
        connect: Some(Arc::new(move |endpoint| {
            transport::connect_lazy(endpoint, tls.as_ref())
        })),
        ..raft::IoHooks::default()
    }
}

/// Keeps the enforced tokens and revocations current, and warns of expiring certificates.
async fn maintain_tls(shared: CoordinatorContext) {
    let Some(tls) = &shared.tls else { return };
    let mut applied = shared.consensus.applied();
    let publishing = async {
        shared.publish_credentials();
        while applied.changed().await.is_ok() {
            shared.publish_credentials();
        }
    };
    tokio::select! {
        () = shared.stop.cancelled() => {}
        () = publishing => {}
        () = tls.log_expiry_warnings() => {}
    }
}

async fn bind_listener(
    address: &str,
    loopback_only: bool,
    listen: impl FnOnce(TcpListener) -> std::io::Result<Listener>,
) -> Result<Listener, StartError> {
    let failed = |source| StartError::Listen {
        address: address.to_owned(),
        source,
    };
    let resolved = Vec::from_iter(tokio::net::lookup_host(address).await.map_err(failed)?);
    if loopback_only && !resolved.iter().all(|socket| socket.ip().is_loopback()) {
        return Err(StartError::Unprotected(address.to_owned()));
    }
    let socket = TcpListener::bind(resolved.as_slice()).await;
    socket.and_then(listen).map_err(failed)
}

/// Returns the configured advertise address, or else the listen host with the port that was
/// actually bound.
fn advertise_address(config: &CoordinatorConfig, bound: SocketAddr) -> Result<String, StartError> {
    if let Some(advertise) = &config.advertise {
        return Ok(advertise.clone());
    }
    if bound.ip().is_unspecified() {
        return Err(StartError::NoAdvertise(config.listen.clone()));
    }
    let host = config.listen.rsplit_once(':').map_or("", |(host, _)| host);
    Ok(format!("{host}:{}", bound.port()))
}

async fn serve_grpc(
    shared: CoordinatorContext,
    listener: Listener,
    (inbox, owner_only): (mpsc::Sender<worker_sessions::SessionEvent>, bool),
    close: CancellationToken,
) {
    macro_rules! limited {
        ($server:expr) => {
            $server
                .max_decoding_message_size(MESSAGE_BYTES_MAX)
                .max_encoding_message_size(MESSAGE_BYTES_MAX)
        };
    }
    let routes = Routes::new(shared.consensus.service())
        .add_service(limited!(WorkerServer::new(
            worker_service::WorkerService::new(shared.clone(), inbox)
        )))
        .add_service(limited!(AdminServer::new(
            admin_service::AdminService::new(shared.clone())
        )));
    let routes = routes
        .into_axum_router()
        .layer(axum::middleware::from_fn_with_state(
            shared.consensus.clone(),
            member_discovery::announce_members,
        ));
    let mut routes = transport::authorized(routes, shared.tls.clone());
    if owner_only {
        routes = routes.layer(axum::middleware::from_fn(local_user_auth::admit_owner_only));
    }
    let router = Server::builder()
        .http2_keepalive_interval(Some(KEEPALIVE))
        .http2_keepalive_timeout(Some(KEEPALIVE))
        .add_routes(routes.into());
    if let Err(error) = router
        .serve_with_incoming_shutdown(listener, close.cancelled_owned())
        .await
    {
        tracing::error!(%error, "gRPC server failed");
    }
}

/// With `owner_only`, the metrics need the dashboard's token too.
fn http_router(shared: &CoordinatorContext, dashboard: Arc<Dashboard>, owner_only: bool) -> Router {
    let metrics = http_monitoring::metrics(shared.clone());
    let routes = match owner_only {
        true => dashboard.router(metrics),
        false => dashboard.router(Router::new()).merge(metrics),
    };
    let routes = routes.merge(http_monitoring::probes(shared.clone()));
    transport::authorized(routes, shared.tls.clone())
}

async fn serve_http(router: Router, listener: Listener, close: CancellationToken) {
    if let Err(error) = listener.serve_http(router, close.cancelled_owned()).await {
        tracing::error!(%error, "HTTP server failed");
    }
}

impl Coordinator {
    /// Returns the address of the gRPC server, with the port that was actually bound.
    pub fn grpc_address(&self) -> SocketAddr {
        self.grpc_address
    }

    pub fn http_address(&self) -> Option<SocketAddr> {
        self.http_address
    }

    /// Subscribes to this coordinator's view of the current leader and term.
    pub fn role(&self) -> tokio::sync::watch::Receiver<RaftRole> {
        self.shared.consensus.role()
    }

    /// Waits until the locally applied state shows that the newest job with this name has ended.
    pub async fn ended(&self, name: &str) {
        let consensus = &self.shared.consensus;
        let mut applied = consensus.applied();
        let is_ended = |state: &State| {
            let job = state.job_named(name);
            job.is_some_and(|(_, job)| job.phase().is_ended())
        };
        while !consensus.with_state(is_ended) {
            if applied.changed().await.is_err() {
                return;
            }
        }
    }

    /// Returns a function that finds the plan of a job at a given revision, for workers that run in
    /// the same process.
    pub fn plan_lookup(&self) -> impl Fn(&JobUid, u32) -> Option<Arc<Plan>> + use<> {
        let consensus = self.shared.consensus.clone();
        move |uid, revision| {
            consensus.with_state(|state| {
                let (_, job) = state.jobs().find(|(_, job)| job.uid == *uid)?;
                job.plan.clone().filter(|_| job.revision == revision)
            })
        }
    }

    /// Returns the storage failure that stopped this coordinator, if any. Recovery requires a
    /// restart.
    pub fn failure(&self) -> Option<Failure> {
        let (code, what) = match self.shared.consensus.check_running() {
            Err(raft::ProposeError::StorageFull(what)) => (Code::StateDirFull, what),
            Err(raft::ProposeError::Stopped(what)) => (Code::StateDirDamaged, what),
            _ => return None,
        };
        Some(Failure::new(code, what))
    }

    /// Transfers leadership, closes all streams and stops the coordinator. Killing the process
    /// instead also loses no data.
    pub async fn shutdown(self) {
        if self.shared.role().leading {
            let transfer = self.shared.consensus.transfer_leader(None);
            match timeout(STOP_DEADLINE, transfer).await {
                Ok(Ok(())) => tracing::info!("leadership transferred"),
                other => tracing::debug!(?other, "leadership was not transferred"),
            }
        }
        self.shared.stop.cancel();
        join_or_abort("the leader loop", self.leader).await;
        self.shared.tasks.close();
        if timeout(STOP_DEADLINE, self.shared.tasks.wait())
            .await
            .is_err()
        {
            tracing::warn!("timed out waiting for worker sessions to close");
        }
        self.stop_servers.cancel();
        for server in self.servers {
            join_or_abort("a gRPC or HTTP server", server).await;
        }
        self.shared.consensus.shutdown().await;
    }
}

/// Waits for a task to finish, and aborts it after [`STOP_DEADLINE`].
async fn join_or_abort(what: &str, mut task: JoinHandle<()>) {
    match timeout(STOP_DEADLINE, &mut task).await {
        Ok(Ok(())) => {}
        Ok(Err(error)) => tracing::error!(%error, "{what} failed"),
        Err(_) => {
            tracing::warn!("timed out waiting for {what} to stop");
            task.abort();
        }
    }
}
