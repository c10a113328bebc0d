//! Test support: runs a Raft cluster in one process, over real loopback connections.

mod cluster;
mod storage;

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use common::base::id::{JobUid, Millis};
use common::protocol::messages::WorkerHello;
use common::spec::job::{Endpoint, JobSpec};
use control::state::Command;
use tempfile::TempDir;
use tokio::net::TcpListener;
use tokio::task::JoinHandle;
use tokio_stream::wrappers::TcpListenerStream;
use tokio_util::sync::CancellationToken;

use super::{Consensus, IoHooks, Peer, ProposeError, RaftConfig};

/// A Raft member and its gRPC server.
struct TestNode {
    consensus: Consensus,
    config: RaftConfig,
    stop: CancellationToken,
    server: JoinHandle<()>,
}

impl TestNode {
    async fn start(config: RaftConfig, listener: TcpListener) -> TestNode {
        let consensus = Consensus::start(config.clone()).await.expect("start");
        let stop = CancellationToken::new();
        let (service, stopped) = (consensus.service(), stop.clone());
        let server = tokio::spawn(async move {
            tonic::transport::Server::builder()
                .add_service(service)
                .serve_with_incoming_shutdown(TcpListenerStream::new(listener), stopped.cancelled())
                .await
                .expect("serve");
        });
        TestNode {
            consensus,
            config,
            stop,
            server,
        }
    }

    fn name(&self) -> &str {
        &self.config.name
    }

    fn is_leader(&self) -> bool {
        self.consensus.role().borrow().leading
    }

    /// Simulates a crash: stops the member without notifying the others.
    async fn kill(self) -> RaftConfig {
        self.server.abort();
        self.consensus.halt().await;
        self.config
    }

    async fn shutdown(self) -> RaftConfig {
        self.consensus.shutdown().await;
        self.stop.cancel();
        self.server.abort();
        self.config
    }

    async fn restart(config: RaftConfig) -> TestNode {
        let address = config.advertise.clone();
        let bound = wait_until("the port is free", async || {
            TcpListener::bind(&address).await.ok()
        });
        TestNode::start(config, bound.await).await
    }

    fn worker_count(&self) -> usize {
        self.consensus.with_state(|state| state.workers().count())
    }
}

/// Polls until the closure returns a value. Panics after four minutes, which allows for a busy
/// machine.
async fn wait_until<T>(what: &str, mut poll: impl AsyncFnMut() -> Option<T>) -> T {
    let started = Instant::now();
    loop {
        if let Some(found) = poll().await {
            return found;
        }
        assert!(
            started.elapsed() < Duration::from_secs(240),
            "never: {what}"
        );
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
}

/// Starts a new cluster of `count` members, each with a state directory under `dir`.
async fn start_cluster(dir: &TempDir, count: usize, snapshot_every: u64) -> Vec<TestNode> {
    let mut listeners = Vec::new();
    for _ in 0..count {
        listeners.push(TcpListener::bind("127.0.0.1:0").await.expect("bind"));
    }
    let address = |listener: &TcpListener| listener.local_addr().expect("address").to_string();
    let join: Vec<String> = listeners.iter().map(address).collect();
    let mut nodes = Vec::new();
    for (no, listener) in listeners.into_iter().enumerate() {
        let config = RaftConfig {
            name: format!("c{}", no + 1),
            data_dir: dir.path().join(format!("c{}", no + 1)),
            advertise: join[no].clone(),
            join: join.clone(),
            bootstrap_expect: count,
            snapshot_every,
            ground: IoHooks::default(),
        };
        nodes.push(TestNode::start(config, listener).await);
    }
    nodes
}

/// Starts an additional member that finds the existing cluster and waits to be added.
async fn start_extra_node(dir: &Path, name: &str, others: &[TestNode]) -> TestNode {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("bind");
    let config = RaftConfig {
        name: name.to_owned(),
        data_dir: dir.join(name),
        advertise: listener.local_addr().expect("address").to_string(),
        join: others
            .iter()
            .map(|node| node.config.advertise.clone())
            .collect(),
        bootstrap_expect: others.len(),
        snapshot_every: others[0].config.snapshot_every,
        ground: IoHooks::default(),
    };
    TestNode::start(config, listener).await
}

impl TestNode {
    fn peer(&self) -> Peer {
        Peer {
            name: self.config.name.clone(),
            address: self.config.advertise.clone(),
        }
    }
}

async fn wait_for_leader(nodes: &[TestNode]) -> usize {
    wait_until("a leader", async || {
        nodes.iter().position(TestNode::is_leader)
    })
    .await
}

fn register_command(no: usize) -> Command {
    Command::RegisterWorker(WorkerHello {
        name: format!("w{no}"),
        incarnation: no as u64,
        slots: 4,
        version: "1".to_owned(),
    })
}

/// Transfers leadership, retrying because the successor can time out on a busy machine.
async fn transfer_leadership(nodes: &[TestNode], to: Option<&str>) {
    wait_until("leadership is transferred", async || {
        let leader = nodes.iter().find(|node| node.is_leader())?;
        leader.consensus.transfer_leader(to).await.ok()
    })
    .await;
}

/// Proposes the registration of a worker to the current leader, retrying until it is accepted.
async fn register_worker(nodes: &[TestNode], no: usize) {
    wait_until("a proposal is accepted", async || {
        for node in nodes.iter().filter(|node| node.is_leader()) {
            match node
                .consensus
                .propose(vec![register_command(no)], Millis(no as u64))
                .await
            {
                Ok(answers) => {
                    answers[0].as_ref().expect("registered");
                    return Some(());
                }
                Err(ProposeError::NotLeader(_)) => {}
                Err(error) => panic!("{error}"),
            }
        }
        None
    })
    .await;
}

fn submit_command(name: &str) -> Command {
    Command::SubmitJob {
        uid: JobUid("0123456789abcdef0123456789abcdef".to_owned()),
        spec: Box::new(JobSpec::new(
            name,
            Endpoint::new("sqlite:a.db"),
            Endpoint::new("mysql://u@h/b"),
        )),
    }
}

fn log_file(dir: &Path) -> PathBuf {
    dir.join("log.redb")
}
