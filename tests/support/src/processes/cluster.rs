//! Runs a test cluster of coordinator and worker processes on loopback, and queries its state.

use std::time::{Duration, Instant};

use serde_json::Value;

use super::admin_client::{AdminQuery, query_admin};
use super::certificates::TestAuthority;
use super::sterna_command::{CommandOutput, Sterna, SternaProcess, TestDir};
use crate::network::ports::free_port;
use crate::wait::{MIN_TIMEOUT, secs, until};

/// A running cluster. Dropping it kills all its processes.
pub struct Cluster {
    pub dir: TestDir,
    pub coordinators: Vec<ClusterCoordinator>,
    pub workers: Vec<SternaProcess>,
    pub slots: u32,
    /// Additional arguments for every coordinator.
    pub coordinator_args: Vec<String>,
    /// Set if processes and commands that start from now on use TLS.
    authority: Option<TestAuthority>,
    env: Vec<(String, String)>,
    coordinator_env: Vec<(String, String)>,
}

/// A coordinator process and the settings needed to restart it.
pub struct ClusterCoordinator {
    pub name: String,
    pub address: String,
    pub http: String,
    /// The coordinator's network namespace, or `None` for the host's.
    pub netns: Option<String>,
    pub process: Option<SternaProcess>,
}

impl Cluster {
    /// Starts the given numbers of coordinators and workers, and waits for a leader.
    pub async fn start(coordinators: usize, workers: usize) -> Cluster {
        Cluster::with_env(coordinators, workers, &[]).await
    }

    /// Starts a cluster with additional environment variables for every process.
    pub async fn with_env(coordinators: usize, workers: usize, env: &[(&str, &str)]) -> Cluster {
        let mut cluster = Cluster::unstarted(coordinators);
        cluster.set_env(env);
        cluster.start_coordinators().await;
        for i in 1..=workers {
            cluster.start_worker(&format!("w{i}"), &[]);
        }
        cluster
    }

    /// Creates a cluster without starting any process.
    pub fn unstarted(coordinators: usize) -> Cluster {
        Cluster {
            dir: TestDir::new(),
            coordinators: (1..=coordinators).map(ClusterCoordinator::new).collect(),
            workers: Vec::new(),
            slots: 4,
            coordinator_args: Vec::new(),
            authority: None,
            env: Vec::new(),
            coordinator_env: Vec::new(),
        }
    }

    /// Like [`Cluster::unstarted`], with mutual TLS. The workers' policy allows the endpoints of every job file.
    pub fn unstarted_with_tls(coordinators: usize) -> Cluster {
        let mut cluster = Cluster::unstarted(coordinators);
        cluster.use_tls();
        cluster
    }

    pub fn use_tls(&mut self) {
        self.authority = Some(TestAuthority::create(self.dir.file("tls")));
    }

    pub fn authority(&self) -> &TestAuthority {
        self.authority.as_ref().expect("the cluster uses TLS")
    }

    /// Sets the environment variables of all processes that are started later.
    pub fn set_env(&mut self, env: &[(&str, &str)]) {
        self.env = to_owned_pairs(env);
    }

    /// Sets the environment variables of coordinators that are started later.
    pub fn set_coordinator_env(&mut self, env: &[(&str, &str)]) {
        self.coordinator_env = to_owned_pairs(env);
    }

    /// Starts the coordinators and waits for a leader.
    pub async fn start_coordinators(&mut self) {
        for i in 0..self.coordinators.len() {
            self.start_coordinator(i);
        }
        self.leader().await;
    }

    /// Returns the addresses of all coordinators in the format of `--join` and `-C`.
    pub fn addresses(&self) -> String {
        let addresses: Vec<_> = self
            .coordinators
            .iter()
            .map(|c| c.address.as_str())
            .collect();
        addresses.join(",")
    }

    fn process(&self, args: &[&str]) -> Sterna {
        Sterna::new(self.dir.path(), args)
    }

    /// Adds the arguments and environment variables that all coordinators share.
    fn with_coordinator_settings(&self, mut sterna: Sterna) -> Sterna {
        for arg in &self.coordinator_args {
            sterna = sterna.args(&[arg]);
        }
        for (key, value) in &self.coordinator_env {
            sterna = sterna.env(key, value);
        }
        self.with_cluster_env(sterna)
    }

    fn with_cluster_env(&self, mut sterna: Sterna) -> Sterna {
        for (key, value) in &self.env {
            sterna = sterna.env(key, value);
        }
        self.with_tls(sterna)
    }

    fn with_tls(&self, sterna: Sterna) -> Sterna {
        match &self.authority {
            Some(authority) => sterna.env("STERNA_TLS_DIR", &authority.dir),
            None => sterna,
        }
    }

    /// Starts the coordinator at `index`, reusing its data directory if it exists.
    pub fn start_coordinator(&mut self, index: usize) {
        let all = self.addresses();
        let expect = self.coordinators.len().to_string();
        let coordinator = &self.coordinators[index];
        let data = self.dir.file(&coordinator.name);
        let sterna = match &coordinator.netns {
            Some(netns) => Sterna::in_netns(
                netns,
                self.dir.path(),
                &["coordinator", "--allow-plaintext"],
            ),
            None => self.process(&["coordinator"]),
        };
        let sterna = sterna
            .args(&["--name", &coordinator.name, "--data-dir", &data])
            .args(&[
                "--listen",
                &coordinator.address,
                "--http",
                &coordinator.http,
            ])
            .args(&["--join", &all, "--bootstrap-expect", &expect])
            .named(&coordinator.name);
        let process = self.with_coordinator_settings(sterna).spawn();
        self.coordinators[index].process = Some(process);
    }

    /// Starts another coordinator, which waits to be added to the cluster. Returns its address.
    pub async fn add_coordinator(&mut self) -> String {
        let index = self.coordinators.len();
        let new = ClusterCoordinator::new(index + 1);
        let (data, all) = (self.dir.file(&new.name), self.addresses());
        let sterna = self
            .process(&["coordinator"])
            .args(&["--name", &new.name, "--data-dir", &data])
            .args(&["--listen", &new.address, "--http", &new.http])
            .args(&["--join", &all, "--bootstrap-expect", "0"])
            .named(&new.name);
        let process = self.with_coordinator_settings(sterna).spawn();
        self.coordinators.push(new);
        self.coordinators[index].process = Some(process);
        let http = &self.coordinators[index].http;
        until("the new coordinator to listen", secs(20), || {
            http_get(http, "/healthz")
        })
        .await;
        self.coordinators[index].address.clone()
    }

    /// Starts a worker. `env` applies to this worker only.
    pub fn start_worker(&mut self, name: &str, env: &[(&str, &str)]) {
        let slots = self.slots.to_string();
        let all = self.addresses();
        let args = ["worker", "--name", name, "--join", &all, "--slots", &slots];
        let mut sterna = self.with_cluster_env(self.process(&args).named(name));
        for (key, value) in env {
            sterna = sterna.env(key, value);
        }
        self.workers.push(sterna.spawn());
    }

    /// Returns the worker process with the given name.
    pub fn worker(&mut self, name: &str) -> &mut SternaProcess {
        let found = self.workers.iter_mut().find(|worker| worker.name == name);
        found.unwrap_or_else(|| panic!("there is no worker {name}"))
    }

    /// Builds a `sterna` command with `-C` set to all coordinators.
    pub fn sterna(&self, args: &[&str]) -> Sterna {
        self.sterna_at(&self.addresses(), args)
    }

    /// Builds a `sterna` command with `-C` set to `address`.
    pub fn sterna_at(&self, address: &str, args: &[&str]) -> Sterna {
        self.with_tls(self.process(args)).args(&["-C", address])
    }

    /// Queries the admin API directly. Returns `None` if no coordinator responds.
    pub async fn query(&self, question: AdminQuery<'_>) -> Option<Value> {
        let coordinators = self.coordinators.iter();
        let addresses: Vec<&str> = coordinators.map(|c| c.address.as_str()).collect();
        self.query_at(&addresses, question).await
    }

    async fn query_at(&self, addresses: &[&str], question: AdminQuery<'_>) -> Option<Value> {
        let tls = self.authority.as_ref().map(TestAuthority::admin);
        query_admin(addresses, tls.as_ref(), question).await
    }

    /// Runs a command with `-o json` and returns its parsed output.
    pub async fn json(&self, args: &[&str]) -> Value {
        let finished = self.sterna(args).args(&["-o", "json"]).ok().await;
        finished.json()
    }

    /// Returns the leader's name according to the coordinator at `address`.
    pub async fn leader_known_to(&self, address: &str) -> Option<String> {
        let peers = self.query_at(&[address], AdminQuery::Peers).await?;
        let peers = peers["peers"].as_array()?;
        let leader = peers.iter().find(|peer| peer["state"] == "leader")?;
        leader["name"].as_str().map(str::to_owned)
    }

    /// Returns the first running leader that any running coordinator reports, without waiting.
    pub async fn current_leader(&self) -> Option<String> {
        for coordinator in self.coordinators.iter().filter(|c| c.process.is_some()) {
            if let Some(name) = self.leader_known_to(&coordinator.address).await
                && self
                    .index_of(&name)
                    .is_some_and(|i| self.coordinators[i].process.is_some())
            {
                return Some(name);
            }
        }
        None
    }

    /// Waits for a leader and returns its name.
    pub async fn leader(&self) -> String {
        until("a leader", secs(30), || self.current_leader()).await
    }

    pub fn index_of(&self, name: &str) -> Option<usize> {
        self.coordinators.iter().position(|c| c.name == name)
    }

    /// Kills the leader with SIGKILL. Returns its name and the time until the peer list showed a
    /// new leader.
    pub async fn kill_leader(&mut self) -> (String, Duration) {
        let old = self.leader().await;
        let index = self
            .index_of(&old)
            .expect("the leader belongs to this cluster");
        let mut process = self.coordinators[index]
            .process
            .take()
            .expect("the process runs");
        let killed = Instant::now();
        process.kill().await;
        let this = &*self;
        let old_name = old.as_str();
        until("a new leader", secs(30), || async move {
            this.current_leader().await.filter(|name| name != old_name)
        })
        .await;
        (old, killed.elapsed())
    }

    /// Waits until at least `count` workers are live.
    pub async fn wait_workers(&self, count: usize) {
        until("the workers to join", secs(30), || async {
            let list = self.query(AdminQuery::Workers).await?;
            let workers = list["workers"].as_array()?;
            let live = workers.iter().filter(|worker| worker["health"] == "live");
            (live.count() >= count).then_some(())
        })
        .await;
    }

    /// Waits until the peer list satisfies `condition`.
    pub async fn wait_peers(&self, what: &str, condition: impl Fn(&[Value]) -> bool) {
        let condition = &condition;
        until(what, secs(30), || async move {
            let list = self.query(AdminQuery::Peers).await?;
            condition(list["peers"].as_array()?).then_some(())
        })
        .await;
    }

    /// Writes a job file and submits it.
    pub async fn apply(&self, name: &str, source: &str, target: &str, more: &str) -> CommandOutput {
        let file = self.job_file(name, source, target, more);
        self.sterna(&["apply", "-f", &file]).run().await
    }

    /// Writes a job file for the endpoints, with `more` appended as TOML. Returns its path.
    pub fn job_file(&self, name: &str, source: &str, target: &str, more: &str) -> String {
        let path = self.dir.file(&format!("{name}.toml"));
        let text = format!(
            "version = 1\nname = \"{name}\"\n[source]\nurl = \"{source}\"\n[target]\nurl = \"{target}\"\n{more}\n"
        );
        std::fs::write(&path, text).expect("writable");
        if let Some(authority) = &self.authority {
            for url in [source, target]
                .iter()
                .filter_map(|text| text.split('"').next())
            {
                authority.allow_endpoint(url, &self.dir.file("password"));
            }
        }
        path
    }

    pub async fn status(&self, job: &str) -> Value {
        self.json(&["status", "-j", job]).await
    }

    /// Polls the status until `condition` holds.
    pub async fn wait_status(
        &self,
        job: &str,
        what: &str,
        deadline: Duration,
        condition: impl Fn(&Value) -> bool,
    ) -> Value {
        let condition = &condition;
        until(what, deadline, || async move {
            let status = self.query(AdminQuery::Job(job)).await?;
            condition(&status).then_some(status)
        })
        .await
    }

    /// Runs `sterna wait -j JOB --for completed`, which returns as soon as the job ends in any
    /// phase. The timeout is at least [`MIN_TIMEOUT`].
    pub async fn wait_completed(&self, job: &str, deadline: Duration) -> CommandOutput {
        let timeout = format!("{}s", deadline.max(MIN_TIMEOUT).as_secs());
        let args = [
            "wait",
            "-j",
            job,
            "--for",
            "completed",
            "--timeout",
            &timeout,
        ];
        self.sterna(&args).run().await
    }

    /// Completes a job, lifts its write blocks, and asserts that it ends successfully.
    pub async fn complete(&self, job: &str) {
        self.sterna(&["complete", "-j", job, "--yes", "--lift"])
            .ok()
            .await;
        self.wait_completed(job, MIN_TIMEOUT).await.expect_ok();
    }

    /// Returns the events of a job, oldest first.
    pub async fn events(&self, job: &str) -> Vec<Value> {
        let finished = self.sterna(&["events", "-j", job, "-o", "json"]).ok().await;
        let parse = |line: &str| -> Value {
            serde_json::from_str(line).unwrap_or_else(|e| panic!("{e} in event {line}"))
        };
        finished
            .stdout
            .lines()
            .filter(|line| !line.is_empty())
            .map(parse)
            .collect()
    }

    /// Returns the path and content of every file in the cluster's directory, for checks that no
    /// secret leaked.
    pub fn all_written_files(&self) -> Vec<(String, Vec<u8>)> {
        let mut found = Vec::new();
        let mut dirs = vec![self.dir.path().to_owned()];
        while let Some(dir) = dirs.pop() {
            for entry in std::fs::read_dir(dir).expect("readable").flatten() {
                let path = entry.path();
                if path.is_dir() {
                    dirs.push(path);
                } else if let Ok(bytes) = std::fs::read(&path) {
                    found.push((path.display().to_string(), bytes));
                }
            }
        }
        found
    }
}

/// Number of fault point hits for which a stall is configured.
const STALL_COUNT: u32 = 1_500;

/// Returns a `STERNA_FAULT` value that delays every partition by `pause`, so that a small job runs
/// as long as a test needs.
pub fn slow_partitions(pause: Duration) -> String {
    let ms = pause.as_millis();
    let pauses = (1..=STALL_COUNT).map(|n| format!("worker-before-prepare=stall:{ms}@{n}"));
    pauses.collect::<Vec<_>>().join(",")
}

fn to_owned_pairs(env: &[(&str, &str)]) -> Vec<(String, String)> {
    let pairs = env.iter();
    pairs
        .map(|(key, value)| ((*key).to_owned(), (*value).to_owned()))
        .collect()
}

impl ClusterCoordinator {
    fn new(number: usize) -> ClusterCoordinator {
        ClusterCoordinator {
            name: format!("c{number}"),
            address: format!("127.0.0.1:{}", free_port()),
            http: format!("127.0.0.1:{}", free_port()),
            netns: None,
            process: None,
        }
    }
}

/// Sends a minimal HTTP GET request. Returns the status code and body, or `None` on failure.
pub async fn http_get(address: &str, path: &str) -> Option<(u16, String)> {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    let mut stream = tokio::net::TcpStream::connect(address).await.ok()?;
    let request = format!("GET {path} HTTP/1.1\r\nHost: {address}\r\nConnection: close\r\n\r\n");
    stream.write_all(request.as_bytes()).await.ok()?;
    let mut answer = Vec::new();
    stream.read_to_end(&mut answer).await.ok()?;
    let answer = String::from_utf8_lossy(&answer).into_owned();
    let status = answer.split_whitespace().nth(1)?.parse().ok()?;
    let body = answer
        .split_once("\r\n\r\n")
        .map(|(_, body)| body.to_owned());
    Some((status, body.unwrap_or_default()))
}
