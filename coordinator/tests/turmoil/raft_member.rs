//! Runs the real Raft layer of a coordinator on a simulated host, with simulated files and network.

use std::collections::BTreeMap;
use std::io;
use std::path::PathBuf;
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll};

use common::base::fault_injection::{Fault, FaultAction};
use coordinator::raft::{Consensus, IoHooks, RaftConfig};
use hyper_util::rt::TokioIo;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::runtime::Handle;
use tonic::transport::server::{Connected, TcpConnectInfo};
use tonic::transport::{Server, Uri};
use turmoil::net::{TcpListener, TcpStream};

use crate::simulated_disk::SimDisks;

pub const PORT: u16 = 7000;
/// Entries between snapshots. Small enough that every run compacts the Raft log many times.
const SNAPSHOT_EVERY: u64 = 25;
/// A stall that outlasts any run. The member is crashed during the stall.
const FOREVER_MS: u64 = 3_600_000;

/// The action to inject when a member reaches a fault point.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum MemberFault {
    Stall(u64),
    LoseAnswer,
    Crash,
}

/// A running member and its host's runtime, on which all calls to the member must run.
#[derive(Clone)]
pub struct RaftMember {
    pub consensus: Consensus,
    pub handle: Handle,
}

/// State shared between the members and the test driver.
pub struct SharedState {
    pub dir: PathBuf,
    pub initial_members: Vec<String>,
    pub disks: SimDisks,
    pub running: Mutex<BTreeMap<String, RaftMember>>,
    pub armed_faults: Mutex<Vec<(String, Fault, MemberFault)>>,
    /// Members that have reached a fault point at which they must crash.
    pub pending_crashes: Mutex<Vec<String>>,
    /// Number of times each fault point was reached, for coverage.
    pub points_reached: Mutex<BTreeMap<Fault, u64>>,
    pub faults_injected: Mutex<Vec<(Fault, MemberFault)>>,
    pub violations: Mutex<Vec<String>>,
}

pub fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl SharedState {
    pub fn dir(&self, name: &str) -> PathBuf {
        self.dir.join(name)
    }

    pub fn members(&self) -> Vec<(String, RaftMember)> {
        let running = lock(&self.running);
        let all = running.iter();
        all.map(|(name, member)| (name.clone(), member.clone()))
            .collect()
    }

    pub fn current_leader(&self) -> Option<(String, RaftMember)> {
        let mut members = self.members().into_iter();
        members.find(|(_, member)| member.consensus.role().borrow().leading)
    }

    pub fn record_violation(&self, what: String) {
        lock(&self.violations).push(what);
    }

    fn on_fault_point(&self, name: &str, fault: Fault) -> Option<FaultAction> {
        *lock(&self.points_reached).entry(fault).or_default() += 1;
        let mut traps = lock(&self.armed_faults);
        let at = traps
            .iter()
            .position(|(member, point, _)| member == name && *point == fault)?;
        let (_, _, trap) = traps.remove(at);
        lock(&self.faults_injected).push((fault, trap));
        Some(match trap {
            MemberFault::Stall(ms) => FaultAction::Stall(ms),
            MemberFault::LoseAnswer => FaultAction::LoseAnswer,
            MemberFault::Crash => {
                lock(&self.pending_crashes).push(name.to_owned());
                FaultAction::Stall(FOREVER_MS)
            }
        })
    }

    fn raft_environment(self: &Arc<Self>, name: &str) -> IoHooks {
        let (files, faults, name) = (self.clone(), self.clone(), name.to_owned());
        let to = |uri: Uri| async move {
            let host = uri.host().unwrap_or_default().to_owned();
            let port = uri.port_u16().unwrap_or(PORT);
            TcpStream::connect((host, port)).await.map(TokioIo::new)
        };
        IoHooks {
            connect: Some(Arc::new(move |endpoint| {
                endpoint.connect_with_connector_lazy(tower::service_fn(to))
            })),
            open_file: Some(Arc::new(move |path, builder| {
                files.disks.open(path, builder)
            })),
            strike: Some(Arc::new(move |fault| faults.on_fault_point(&name, fault))),
        }
    }
}

/// Runs a member on its host until the host crashes.
pub async fn run(world: Arc<SharedState>, name: String) -> turmoil::Result {
    let listener = TcpListener::bind(("0.0.0.0", PORT)).await?;
    let address = |name: &String| format!("{name}:{PORT}");
    let config = RaftConfig {
        name: name.clone(),
        data_dir: world.dir(&name),
        advertise: address(&name),
        join: world.initial_members.iter().map(address).collect(),
        bootstrap_expect: world.initial_members.len(),
        snapshot_every: SNAPSHOT_EVERY,
        ground: world.raft_environment(&name),
    };
    let consensus = match Box::pin(Consensus::start(config)).await {
        Ok(consensus) => consensus,
        Err(error) => {
            world.record_violation(format!("{name} failed to start: {error}"));
            return Ok(());
        }
    };
    let member = RaftMember {
        consensus: consensus.clone(),
        handle: Handle::current(),
    };
    lock(&world.running).insert(name, member);
    let incoming = futures::stream::unfold(listener, |listener| async move {
        let accepted = listener.accept().await;
        Some((accepted.map(|(stream, _)| AcceptedStream(stream)), listener))
    });
    let served = Server::builder()
        .add_service(consensus.service())
        .serve_with_incoming(incoming);
    served.await?;
    Ok(())
}

struct AcceptedStream(TcpStream);

impl Connected for AcceptedStream {
    type ConnectInfo = TcpConnectInfo;
    fn connect_info(&self) -> TcpConnectInfo {
        TcpConnectInfo {
            local_addr: self.0.local_addr().ok(),
            remote_addr: self.0.peer_addr().ok(),
        }
    }
}

impl AsyncRead for AcceptedStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_read(cx, buf)
    }
}

impl AsyncWrite for AcceptedStream {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        data: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.0).poll_write(cx, data)
    }
    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_flush(cx)
    }
    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_shutdown(cx)
    }
}
