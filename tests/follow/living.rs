//! Fixture for CDC tests: two private servers, a write workload on the source, a cluster with a CDC
//! job, an auditor on the target, and the final assertions. The caller injects any faults.

use std::time::{Duration, Instant};

use serde_json::Value;

use super::ends;
pub use super::seen::Seen;
use crate::faults::pool::{Engine, Server};
use crate::harness::asks::Question;
use crate::harness::cluster::Cluster;
use crate::harness::disk::Disk;
use crate::harness::lab::{Database, Kind};
use crate::harness::oracle::values;
use crate::harness::process::{Finished, Running};
use crate::harness::proxy::Proxy;
use crate::harness::wait::{self, secs};
use crate::harness::workload::audit::{Auditor, Findings};
use crate::harness::workload::{Options, Tally, Workload, fill, until_arrived};

/// The job's name.
pub const JOB: &str = "living";
const CHUNKS: &str = "[chunk]\npartition_bytes = \"128KiB\"\nbucket_bytes = \"32KiB\"\n";
/// Timeout of each wait.
pub const DONE: Duration = Duration::from_secs(300);
const ENDS: [&str; 3] = ["Failed", "Completed", "Cancelled"];

/// Builder for a [`Living`].
#[derive(Clone)]
pub struct Set {
    from: Engine,
    to: Engine,
    coordinators: usize,
    workers: usize,
    armed: Vec<(String, String)>,
    proxies: bool,
    target_disk: bool,
    drift: &'static str,
    options: Options,
    before: fn(&Database) -> Vec<&'static str>,
    durable: bool,
    lease_ms: Option<&'static str>,
}

/// A CDC job with its cluster, databases, workload and auditor.
pub struct Living {
    pub cluster: Cluster,
    pub from: Engine,
    pub to: Engine,
    pub source_server: Option<Server>,
    pub target_server: Option<Server>,
    pub source: Database,
    pub target: Database,
    pub to_source: Option<Proxy>,
    pub to_target: Option<Proxy>,
    pub disk: Option<Disk>,
    workload: Option<Workload>,
    auditor: Option<Auditor>,
    started: Instant,
    /// Whether to discard the servers instead of returning them to the pool.
    spoilt: bool,
}

impl Set {
    pub fn new(from: Engine, to: Engine) -> Set {
        Set {
            from,
            to,
            coordinators: 1,
            workers: 2,
            armed: Vec::new(),
            proxies: false,
            target_disk: false,
            drift: "stop",
            options: Options::new(1),
            before: |_| Vec::new(),
            durable: false,
            lease_ms: None,
        }
    }

    /// Shortens the lease, so that dead workers are detected sooner and many runs are feasible. On
    /// a busy machine a healthy worker may also be declared lost.
    pub fn impatient(mut self) -> Set {
        self.lease_ms = Some("2000");
        self
    }

    pub fn coordinators(mut self, count: usize) -> Set {
        self.coordinators = count;
        self
    }

    pub fn workers(mut self, count: usize) -> Set {
        self.workers = count;
        self
    }

    pub fn seed(mut self, seed: u64) -> Set {
        self.options.seed = seed;
        self
    }

    pub fn drift(mut self, drift: &'static str) -> Set {
        self.drift = drift;
        self
    }

    /// Adds a fault to one worker, in `STERNA_FAULT` syntax.
    pub fn armed(mut self, worker: &str, fault: &str) -> Set {
        self.armed.push((worker.to_owned(), fault.to_owned()));
        self
    }

    pub fn through_proxies(mut self) -> Set {
        self.proxies = true;
        self
    }

    /// Puts the target on a size-limited disk.
    pub fn target_disk(mut self) -> Set {
        self.target_disk = true;
        self
    }

    /// Uses dedicated servers that flush every commit to disk.
    pub fn durable(mut self) -> Set {
        self.durable = true;
        self
    }

    /// Sets statements to run on the source before the workload and the job start.
    pub fn before(mut self, statements: fn(&Database) -> Vec<&'static str>) -> Set {
        self.before = statements;
        self
    }

    /// Starts the servers and the cluster, but no workload or job. Returns `None`, after reporting
    /// a skip, if the setup is unavailable on this machine.
    pub async fn stage(&self) -> Option<Living> {
        let mut cluster = Cluster::planned(self.coordinators);
        let disk = if self.target_disk {
            Some(Disk::mount(&cluster.dir.path().join("disk"))?)
        } else {
            None
        };
        let source_server = if self.durable {
            ends::durable(self.from, true).await
        } else {
            ends::lend(self.from).await?
        };
        let target_server = match (&disk, self.durable) {
            (Some(disk), _) => ends::on_disk(self.to, disk).await,
            (None, true) => ends::durable(self.to, false).await,
            (None, false) => ends::lend(self.to).await?,
        };
        let dir = &cluster.dir;
        let source = ends::database(self.from, source_server.as_ref(), dir, "source", None).await;
        let target = ends::database(
            self.to,
            target_server.as_ref(),
            dir,
            "target",
            disk.as_ref(),
        )
        .await;
        fill(&source, self.options).await;
        let before = (self.before)(&source);
        if !before.is_empty() {
            source.exec(&before).await;
        }
        if let Some(lease_ms) = self.lease_ms {
            cluster.coordinator_args = ["--lease-ms", lease_ms].map(str::to_owned).to_vec();
        }
        cluster.begin().await;
        for i in 1..=self.workers {
            let name = format!("w{i}");
            let own = self.armed.iter().filter(|(worker, _)| *worker == name);
            let faults: Vec<&str> = own.map(|(_, fault)| fault.as_str()).collect();
            cluster.start_worker(&name, &[("STERNA_FAULT", &faults.join(","))]);
        }
        cluster.until_workers(self.workers).await;
        let mut living = Living {
            cluster,
            from: self.from,
            to: self.to,
            source_server,
            target_server,
            source,
            target,
            to_source: None,
            to_target: None,
            spoilt: self.target_disk || self.durable,
            disk,
            workload: None,
            auditor: None,
            started: Instant::now(),
        };
        if self.proxies {
            living.to_source = ends::proxy(living.source_server.as_ref()).await;
            living.to_target = ends::proxy(living.target_server.as_ref()).await;
        }
        Some(living)
    }

    /// Builds the fixture, starts the workload, and then submits the job.
    pub async fn start(&self) -> Option<Living> {
        let mut living = self.stage().await?;
        let workload = Workload::start(&living.source, self.options).await;
        workload.until_more(40).await;
        living.workload = Some(workload);
        living.apply(self.drift).await.expect_ok();
        Some(living)
    }

    /// Submits the job without a workload or auditor and waits until it has caught up.
    pub async fn caught_up_quietly(&self) -> Option<Living> {
        let living = self.stage().await?;
        living.apply(self.drift).await.expect_ok();
        living.until_following().await;
        Some(living)
    }

    /// Starts the workload and the job, waits until the job has caught up, and starts the auditor.
    pub async fn caught_up(&self) -> Option<Living> {
        let mut living = self.start().await?;
        living.until_caught_up().await;
        Some(living)
    }
}

impl Living {
    /// Submits the job.
    pub async fn apply(&self, drift: &str) -> Finished {
        let (mut source, mut target) = (self.source.url.clone(), self.target.url.clone());
        let swap = |url: &mut String, server: &Option<Server>, proxy: &Option<Proxy>| {
            if let (Some(server), Some(proxy)) = (server, proxy) {
                *url = url.replace(&server.port().to_string(), &proxy.port.to_string());
            }
        };
        swap(&mut source, &self.source_server, &self.to_source);
        swap(&mut target, &self.target_server, &self.to_target);
        let more = format!("[follow]\nmode = \"live\"\ndrift = \"{drift}\"\n{CHUNKS}");
        self.cluster.apply(JOB, &source, &target, &more).await
    }

    pub fn workload(&self) -> &Workload {
        self.workload.as_ref().expect("it runs")
    }

    pub fn worker(&mut self, name: &str) -> &mut Running {
        self.cluster.worker(name)
    }

    pub fn source_server(&mut self) -> &mut Server {
        self.source_server
            .as_mut()
            .expect("an engine with a server")
    }

    pub fn target_server(&mut self) -> &mut Server {
        self.target_server
            .as_mut()
            .expect("an engine with a server")
    }

    /// Excludes the servers from reuse after a permanent change to them.
    pub fn spoil(&mut self) {
        self.spoilt = true;
    }

    pub async fn status(&self) -> Option<Value> {
        self.cluster.asked(Question::Job(JOB)).await
    }

    /// Polls the job status until it satisfies `condition`. Panics if the job ends first.
    pub async fn until(&self, what: &str, condition: impl Fn(&Value) -> bool) -> Value {
        let started = Instant::now();
        let mut last = Value::Null;
        while started.elapsed() < DONE {
            if let Some(status) = self.status().await {
                if condition(&status) {
                    return status;
                }
                last = status;
                let ended = ENDS.iter().any(|end| last["phase"] == *end);
                assert!(!ended, "the job ended while waiting for {what}: {last:#}");
            }
            crate::harness::wait::pause(Duration::from_millis(100)).await;
        }
        panic!("timed out after {DONE:?} waiting for {what}: {last:#}");
    }

    /// Polls the job status until it satisfies `condition`, even if the job has ended.
    pub async fn status_when(&self, what: &str, condition: impl Fn(&Value) -> bool) -> Value {
        let condition = &condition;
        wait::until(what, DONE, || async {
            self.status().await.filter(|status| condition(status))
        })
        .await
    }

    /// Waits for catch-up and starts the auditor, since the target must then show only whole
    /// transactions.
    pub async fn until_caught_up(&mut self) {
        self.until_following().await;
        self.auditor = Some(Auditor::start(&self.target));
    }

    pub async fn until_following(&self) {
        self.until("catch-up", |status| {
            status["phase"] == "Following" && status["follow"]["caught_up"] == true
        })
        .await;
    }

    /// Returns the name of the worker that runs the CDC task.
    pub async fn follower(&self) -> String {
        wait::until("a worker to run the CDC task", secs(60), || async {
            let events = self.cluster.events(JOB).await;
            let given =
                |event: &&Value| event["event"] == "task_assigned" && event["kind"] == "follow";
            let last = events.iter().rev().find(given)?;
            let list = self.cluster.asked(Question::Workers).await?;
            let mut workers = list["workers"].as_array()?.iter();
            let worker = workers.find(|worker| worker["id"] == last["worker"])?;
            worker["name"].as_str().map(str::to_owned)
        })
        .await
    }

    /// Waits until the workload has run `transactions` more transactions.
    pub async fn live_on(&self, transactions: u64) {
        self.workload().until_more(transactions).await;
    }

    /// Stops the workload and waits until its last transactions reach the target. Returns the
    /// commits per session, the workload's statistics and the time waited.
    pub async fn rest(&mut self) -> (Vec<u64>, Tally, Duration) {
        let workload = self.workload.take().expect("it runs");
        let (acknowledged, tally) = workload.stop().await;
        let stopped = Instant::now();
        let arriving = until_arrived(&self.target, &acknowledged, DONE);
        self.or_end(arriving).await;
        (acknowledged, tally, stopped.elapsed())
    }

    /// Stops the workload, waits for zero lag, asserts that the target equals the source, and
    /// returns statistics.
    pub async fn settle(&mut self) -> (Seen, Tally) {
        let (acknowledged, tally, until_arrived) = self.rest().await;
        // Every session's last commit has arrived. Later uncounted transactions either left no
        // trace (rollbacks) or show up as lag (the test's own writes).
        self.until("no lag", |status| status["follow"]["lag_ms"] == 0)
            .await;
        self.assert_same().await;
        let found = match self.auditor.take() {
            Some(auditor) => auditor.assert_clean(3).await,
            None => Findings::default(),
        };
        let seen = Seen {
            committed: acknowledged.iter().sum(),
            looks: found.looks,
            unanswered: found.unanswered,
            until_arrived,
            wall: self.started.elapsed(),
        };
        (seen, tally)
    }

    /// Awaits `what`, and panics if the job ends first.
    async fn or_end(&self, what: impl Future<Output = ()>) {
        let ended = self.until("", |status| ENDS.iter().any(|end| status["phase"] == *end));
        tokio::select! {
            () = what => {}
            status = ended => panic!("the job ended: {status:#}"),
        }
    }

    /// Asserts that source and target are equal, ignoring Sterna's own tables.
    pub async fn assert_same(&self) {
        let mut found = values::differences(&self.source, &self.target, &[]).await;
        found.retain(|line| !line.starts_with("sterna"));
        assert!(found.is_empty(), "{}", found.join("\n"));
    }

    /// Runs `sterna complete` and asserts that the copy is exact and that Sterna left nothing
    /// behind.
    pub async fn complete(self) {
        self.cluster.sterna(&["complete", "-j", JOB]).ok().await;
        let finished = self.cluster.wait_completed(JOB, DONE).await;
        if finished.code != 0 {
            panic!("{finished}\n{:#}", self.cluster.status(JOB).await);
        }
        let status = self.cluster.status(JOB).await;
        assert_eq!(status["phase"], "Completed", "{status:#}");
        assert_eq!(status["verified"], true, "{status:#}");
        values::assert_same(&self.source, &self.target, &[]).await;
        self.end().await;
    }

    /// Runs `sterna cancel` and asserts that none of Sterna's objects remain. The target keeps its
    /// rows.
    pub async fn cancel(self) {
        self.cluster.sterna(&["cancel", "-j", JOB]).ok().await;
        let cancelled = |status: &Value| status["phase"] == "Cancelled";
        self.until("the end", cancelled).await;
        self.end().await;
    }

    /// Tears down a fixture whose cluster ran no job, and checks that other commands left nothing
    /// behind.
    pub async fn discard(self) {
        self.end().await;
    }

    async fn end(mut self) {
        if let Some(workload) = self.workload.take() {
            workload.stop().await;
        }
        if let Some(auditor) = self.auditor.take() {
            auditor.assert_clean(0).await;
        }
        ends::clean(self.source_server.as_ref(), &self.source).await;
        ends::clean(self.target_server.as_ref(), &self.target).await;
        if self.spoilt {
            return;
        }
        let both = [
            (self.from, self.source_server.take(), &self.source),
            (self.to, self.target_server.take(), &self.target),
        ];
        // Stop the cluster first, because its sessions prevent dropping the databases.
        drop(self.cluster);
        for (engine, server, database) in both {
            ends::give_back(engine, server, database).await;
        }
    }

    /// Waits for the job to end and asserts that it failed with `code`.
    pub async fn until_stopped(&self, code: &str) -> Value {
        let stopped = |status: &Value| ENDS.iter().any(|end| status["phase"] == *end);
        let status = self.until("a stop", stopped).await;
        assert_eq!(status["phase"], "Failed", "{status:#}");
        assert_eq!(status["failure"]["code"], code, "{status:#}");
        status
    }

    /// Waits until a worker's log contains `word`.
    pub async fn until_says(&self, word: &str) {
        let workers = &self.cluster.workers;
        wait::until(word, secs(60), || async {
            let says = |text: String| text.contains(word);
            let mut said = workers.iter().map(|w| says(w.err()) || says(w.out()));
            said.any(|said| said).then_some(())
        })
        .await;
    }

    /// Prepares a source transaction that inserts into `branch`, and leaves it unresolved.
    pub async fn prepare(&self, name: &str, row: u32) {
        let insert = format!("INSERT INTO branch VALUES ({row}, '{name}')");
        let statements = match self.source.kind {
            Kind::Postgres => vec![
                "BEGIN".to_owned(),
                insert,
                format!("PREPARE TRANSACTION 'app-{name}'"),
            ],
            _ => vec![
                format!("XA START 'app-{name}'"),
                insert,
                format!("XA END 'app-{name}'"),
                format!("XA PREPARE 'app-{name}'"),
            ],
        };
        self.source.exec(&statements).await;
    }

    /// Resolves the prepared transaction `name`. `how` is `COMMIT` or `ROLLBACK`.
    pub async fn end_prepared(&self, how: &str, name: &str) {
        let statement = match self.source.kind {
            Kind::Postgres => format!("{how} PREPARED 'app-{name}'"),
            _ => format!("XA {how} 'app-{name}'"),
        };
        self.source.exec(&[statement]).await;
    }

    pub async fn resume(&self) {
        self.cluster.sterna(&["resume", "-j", JOB]).ok().await;
    }
}
