//! The cluster of a drill: three coordinators and their workers, as child processes on the loopback
//! interface.
//!
//! Each coordinator advertises the address of a relay. The drill can thus cut or slow the
//! connections to it, and its address survives a restart. The drill's own client connects directly.

use std::path::{Path, PathBuf};
use std::time::Duration;

use cli::{AdminStub, ClusterClient, Result, io_failure};
use common::base::error_code::{Code, Failure};
use control::status::{PeersStatus, WorkerStatus, WorkersStatus};
use proto::v1;
use rustix::process::Signal;
use secrecy::{ExposeSecret, SecretString};
use tokio::time::{Instant, sleep, timeout};

use super::child_process::ChildProcess;
use super::relay::{LinkState, Relay};

const COORDINATORS: [&str; 3] = ["c1", "c2", "c3"];
/// The coordinator that serves the dashboard. It hands over the leadership before a leader is killed.
const DASHBOARD_HOST: &str = "c3";
pub const WORKERS: [&str; 3] = ["w1", "w2", "w3"];
pub const WORKER_SLOTS: u32 = 2;
pub const POLL_INTERVAL: Duration = Duration::from_millis(40);
/// Maximum wait for an election, or for workers to join or leave.
pub const SETTLE_DEADLINE: Duration = Duration::from_secs(120);
const VERIFY_DEADLINE: Duration = Duration::from_secs(900);
/// Time that an idle worker gets to exit after SIGTERM.
const STOP_GRACE: Duration = Duration::from_secs(15);

/// The settings that all workers of one job share.
#[derive(Clone, Default)]
pub struct WorkerSetup {
    /// The directory for their logs.
    pub dir: PathBuf,
    /// The policy file that restricts them to the job's databases.
    pub policy: PathBuf,
    /// Environment variables with passwords, which other users cannot read, unlike a command line.
    pub passwords: Vec<(String, SecretString)>,
    /// The number of task slots of each worker.
    pub slots: u32,
}

pub struct LocalCluster {
    pub dir: PathBuf,
    /// The advertised address of each coordinator, by name.
    pub relays: Vec<(&'static str, Relay)>,
    pub client: ClusterClient,
    pub worker_setup: WorkerSetup,
    pub workers: Vec<ChildProcess>,
    coordinators: Vec<ChildProcess>,
    dashboard_address: String,
    dashboard_token: String,
}

impl LocalCluster {
    /// Creates a cluster with its state and logs in `dir`, without starting a process.
    pub async fn new(dir: &Path) -> Result<LocalCluster> {
        let mut relays = Vec::new();
        for name in COORDINATORS {
            relays.push((name, Relay::start(None).await?));
        }
        Ok(LocalCluster {
            dir: dir.to_owned(),
            relays,
            client: ClusterClient::new(&[])?,
            worker_setup: WorkerSetup::default(),
            workers: Vec::new(),
            coordinators: Vec::new(),
            dashboard_address: "127.0.0.1:0".to_owned(),
            dashboard_token: proto::tls::authority::new_token_secret(),
        })
    }

    pub fn dashboard_url(&self) -> String {
        let (address, token) = (&self.dashboard_address, &self.dashboard_token);
        format!("http://{address}/#token={token}")
    }

    /// Returns the advertised addresses, separated by commas.
    pub fn addresses(&self) -> String {
        let relays = self.relays.iter();
        Vec::from_iter(relays.map(|(_, relay)| relay.address.to_string())).join(",")
    }

    /// Starts the coordinators that are not running, and returns the name of the leader.
    pub async fn start_coordinators(&mut self) -> Result<String> {
        let join = self.addresses();
        let stopped = self.relays.iter();
        for (name, relay) in stopped.filter(|(_, relay)| relay.server().is_none()) {
            let mut command = ChildProcess::command("coordinator", name)?;
            command.arg("--data-dir").arg(self.dir.join(name));
            command.args(["--listen", "127.0.0.1:0", "--bootstrap-expect", "3"]);
            command.arg("--owner-only");
            command.args(["--advertise", &relay.address.to_string(), "--join", &join]);
            if *name == DASHBOARD_HOST {
                command.args(["--http", &self.dashboard_address]);
                command.env("STERNA_DASHBOARD_TOKEN", &self.dashboard_token);
            }
            let mut process = ChildProcess::spawn(name, &mut command, &self.dir)?;
            let line = process.read_startup_line().await?;
            let address = |key| {
                line.split_whitespace()
                    .find_map(|word| word.strip_prefix(key))
            };
            relay.set_server(address("grpc=").map(str::to_owned));
            if let Some(http) = address("http=") {
                http.clone_into(&mut self.dashboard_address);
            }
            self.coordinators.push(process);
        }
        self.connect()?;
        self.wait_for_leader().await
    }

    fn connect(&mut self) -> Result<()> {
        let running = self.relays.iter().filter_map(|(_, relay)| relay.server());
        self.client = ClusterClient::new(&Vec::from_iter(running))?;
        Ok(())
    }

    /// Starts workers without waiting for them. `faults` is their `STERNA_FAULT`.
    pub fn spawn_workers(&mut self, names: &[&str], faults: &str) -> Result<()> {
        let setup = &self.worker_setup;
        for name in names {
            let mut command = ChildProcess::command("worker", name)?;
            command.args(["--join", &self.addresses()]);
            command.args(["--slots", &setup.slots.to_string()]);
            command.arg("--policy").arg(&setup.policy);
            command.env("STERNA_FAULT", faults);
            for (variable, password) in &setup.passwords {
                command.env(variable, password.expose_secret());
            }
            let process = ChildProcess::spawn(name, &mut command, &setup.dir)?;
            self.workers.push(process);
        }
        Ok(())
    }

    /// Starts workers and waits until they have joined.
    pub async fn start_workers(&mut self, names: &[&str], faults: &str) -> Result<()> {
        let (known, first) = (self.list_workers().await?, self.workers.len());
        self.spawn_workers(names, faults)?;
        for worker in &mut self.workers[first..] {
            worker.read_startup_line().await?;
        }
        // A killed worker of the same name may still be listed, under its old id.
        let is_new = |worker: &&WorkerStatus| known.iter().all(|old| old.id != worker.id);
        wait_until("the workers to join", async || {
            let listed = self.list_workers().await?;
            let has_joined = |name: &&str| listed.iter().filter(is_new).any(|w| w.name == *name);
            Ok(names.iter().all(has_joined).then_some(()))
        })
        .await
    }

    /// Runs `sterna verify` on a job or group, and fails unless both sides are equal.
    pub async fn verify(&self, job: &str) -> Result<()> {
        let mut command = ChildProcess::sterna(&["verify", "-j", job, "-C", &self.addresses()])?;
        command.process_group(0).kill_on_drop(true);
        let output = timeout(VERIFY_DEADLINE, command.output()).await;
        let output = output.map_err(|_| timeout_failure("the verification"))?;
        let output = output.map_err(|error| io_failure(Code::Internal, "sterna verify", &error))?;
        if output.status.success() {
            return Ok(());
        }
        let printed = [output.stdout, output.stderr].concat();
        let what = format!(
            "the verification failed:\n{}",
            String::from_utf8_lossy(&printed)
        );
        Err(Failure::new(Code::CutoverRefused, what))
    }

    /// Returns the workers that the leader has not declared lost.
    pub async fn list_workers(&self) -> Result<Vec<WorkerStatus>> {
        let request = async |mut admin: AdminStub| admin.list_workers(v1::Empty {}).await;
        let WorkersStatus { workers, .. } = Box::pin(self.client.call(request)).await?;
        Ok(workers)
    }

    /// Waits until a running coordinator is the leader, and returns its name.
    pub async fn wait_for_leader(&self) -> Result<String> {
        wait_until("a leader", async || {
            let request = async |mut admin: AdminStub| admin.list_peers(v1::Empty {}).await;
            let PeersStatus { peers, .. } = Box::pin(self.client.call(request)).await?;
            let leaders = peers.into_iter().filter(|peer| peer.state == "leader");
            let is_running = |name: &String| self.coordinators.iter().any(|c| c.name == *name);
            Ok(leaders.map(|peer| peer.name).find(is_running))
        })
        .await
    }

    /// Returns the name of a leader that can be killed without losing the dashboard.
    pub async fn expendable_leader(&self) -> Result<String> {
        wait_until("a leadership transfer", async || {
            let leader = self.wait_for_leader().await?;
            if leader != DASHBOARD_HOST {
                return Ok(Some(leader));
            }
            let to_any = v1::PeerRequest::default;
            let request = async |mut admin: AdminStub| admin.transfer_leader(to_any()).await;
            // A failed transfer is repeated.
            let _: Result<serde_json::Value> = Box::pin(self.client.call(request)).await;
            Ok(None)
        })
        .await
    }

    /// Sets the state of the connections to the leader and the databases, and opens all others.
    pub fn set_links(&self, leader: &str, databases: &[(&str, Relay)], state: LinkState) {
        for (name, relay) in &self.relays {
            relay.set_state(if *name == leader {
                state
            } else {
                LinkState::Open
            });
        }
        for (_, relay) in databases {
            relay.set_state(state);
        }
    }

    pub fn process_name(&self, id: u32) -> Option<String> {
        let mut processes = self.workers.iter().chain(&self.coordinators);
        let found = processes.find(|process| process.id() == Some(id));
        found.map(|process| process.name.clone())
    }

    pub fn signal_worker(&self, name: &str, signal: Signal) {
        let named = self.workers.iter().filter(|worker| worker.name == name);
        named.for_each(|worker| worker.signal(signal));
    }

    /// Kills the processes whose names match with SIGKILL, all at once, and waits for them to exit.
    pub async fn kill(&mut self, matches: impl Fn(&str) -> bool) -> Result<()> {
        let mut killed = Vec::new();
        for processes in [&mut self.workers, &mut self.coordinators] {
            killed.extend(processes.extract_if(.., |process| matches(&process.name)));
        }
        for process in &killed {
            process.signal(Signal::KILL);
        }
        for (_, relay) in self.relays.iter().filter(|(name, _)| matches(name)) {
            relay.set_server(None);
        }
        for process in killed {
            process.kill_after(Duration::ZERO).await;
        }
        self.connect()
    }

    /// Lets all workers finish their work and exit.
    pub async fn stop_workers(&mut self) {
        for worker in &self.workers {
            worker.signal(Signal::TERM);
            worker.signal(Signal::CONT);
        }
        let workers = self.workers.drain(..);
        futures::future::join_all(workers.map(|worker| worker.kill_after(STOP_GRACE))).await;
    }
}

/// Returns whether a request failed only because the coordinators are electing a leader.
pub fn is_unavailable(failure: &Failure) -> bool {
    matches!(failure.code, Code::NoLeader | Code::NoCoordinator)
}

pub fn timeout_failure(what: &str) -> Failure {
    Failure::new(Code::TimedOut, format!("timed out waiting for {what}"))
}

/// Polls `check` until it returns a value, for up to [`SETTLE_DEADLINE`].
async fn wait_until<T>(what: &str, check: impl AsyncFn() -> Result<Option<T>>) -> Result<T> {
    let deadline = Instant::now() + SETTLE_DEADLINE;
    while Instant::now() < deadline {
        match check().await {
            Ok(Some(value)) => return Ok(value),
            Err(failure) if !is_unavailable(&failure) => return Err(failure),
            _ => sleep(POLL_INTERVAL).await,
        }
    }
    Err(timeout_failure(what))
}
