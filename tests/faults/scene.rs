//! Fixture for bulk-copy fault tests: two servers, a cluster, a job paused in a chosen phase, and
//! the final assertions. The caller injects the fault.

use std::time::{Duration, Instant, SystemTime};

use super::judge;
use super::phase::Phase;
pub use super::pool::{Engine, Servers};
use super::props::{self, Props, Wanted};
use super::{dataset, pool};
use crate::harness::asks::Question;
use crate::harness::cluster::Cluster;
use crate::harness::hold::Hold;
use crate::harness::lab::Database;
use crate::harness::process::{Sterna, read};
use crate::harness::proxy::Proxy;
use crate::harness::wait::{secs, until};

/// The job's name.
pub const JOB: &str = "shop";
/// A short lease, which makes thousands of runs feasible. Tests that count or measure use the
/// default lease.
const LEASE_MS: &str = "2000";
/// Time allowed for a job to end after its submission or after the fault.
const DONE: Duration = Duration::from_secs(600);

/// Builder for a [`Scene`].
#[derive(Clone)]
pub struct Builder {
    engine: Engine,
    coordinators: usize,
    workers: usize,
    hold: Option<(Phase, u64)>,
    stands: Option<Stands>,
    patient: bool,
    nth: u32,
    armed: Vec<(String, String)>,
    proxies: bool,
    wanted: Wanted,
    archive: Option<Archive>,
}

/// A function that builds a hold's `STERNA_FAULT` entry: [`Hold::at`] or [`Hold::at_each`].
type Stands = fn(&Hold, &str) -> String;

/// The endpoint of the job that is an archive instead of a database.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Archive {
    /// The job restores an archive that was created from the source beforehand.
    Source,
    /// The job writes an archive, which is then restored to the target for comparison.
    Target,
}

/// A running copy job with its cluster and databases.
pub struct Scene {
    /// Network and disks. Declared first, so that disks are unmounted before the cluster's
    /// directory is removed.
    pub props: Props,
    pub engine: Engine,
    /// The job's name.
    pub job: String,
    pub cluster: Cluster,
    /// The source database, addressed directly rather than through a proxy.
    pub source: Database,
    pub target: Database,
    /// Source and target URLs as given to the job.
    urls: (String, String),
    pub servers: Servers,
    /// Proxy between the workers and the source, if requested.
    pub to_source: Option<Proxy>,
    pub to_target: Option<Proxy>,
    pub phase: Option<Phase>,
    held: Option<Hold>,
    content: String,
    started: Instant,
    struck_ms: Option<u64>,
    /// Whether to discard the servers instead of returning them to the pool.
    own_target: bool,
    archive: Option<Archive>,
}

/// Measurements of one fault test.
#[derive(Clone, Debug)]
pub struct Report {
    pub redone: u64,
    pub partitions: u64,
    pub wall: Duration,
    /// Time from the fault until all work units then in flight were finished or reassigned.
    pub recovery: Option<Duration>,
}

impl Builder {
    /// Sets the number of coordinators: 1 or 3.
    pub fn coordinators(mut self, count: usize) -> Builder {
        self.coordinators = count;
        self
    }

    pub fn workers(mut self, count: usize) -> Builder {
        self.workers = count;
        self
    }

    /// Makes every worker pause once for `ms` milliseconds at each fault point of `phase`.
    pub fn hold(mut self, phase: Phase, ms: u64) -> Builder {
        self.hold = Some((phase, ms));
        self
    }

    /// Pauses until [`Scene::go_on`] instead of for a fixed time. `stands` selects the first pass
    /// or every pass.
    pub fn until_let_go(mut self, stands: Stands) -> Builder {
        self.stands = Some(stands);
        self
    }

    /// Uses the default lease, so that no worker is declared lost because the machine is busy.
    pub fn patient(mut self) -> Builder {
        self.patient = true;
        self
    }

    /// Selects the pass at which to pause, for fault points that are passed once per partition.
    pub fn nth(mut self, nth: u32) -> Builder {
        self.nth = nth;
        self
    }

    /// Adds a fault to one worker, in `STERNA_FAULT` syntax.
    pub fn worker_env(mut self, worker: &str, fault: &str) -> Builder {
        self.armed.push((worker.to_owned(), fault.to_owned()));
        self
    }

    /// Sets whether workers connect to the databases through proxies.
    pub fn through_proxies(mut self, yes: bool) -> Builder {
        self.proxies = yes;
        self
    }

    /// Requests optional disks, a virtual network or a dedicated user.
    pub fn with(mut self, wanted: Wanted) -> Builder {
        self.wanted = wanted;
        self
    }

    /// Makes one endpoint an archive.
    pub fn archive(mut self, end: Archive) -> Builder {
        self.archive = Some(end);
        self
    }

    /// Starts the servers and the cluster and submits the job. Returns `None` if the engine or the
    /// requested environment is unavailable.
    pub async fn start(self) -> Option<Scene> {
        let mut cluster = Cluster::planned(self.coordinators);
        let props = Props::make(self.wanted, &mut cluster)?;
        let mut lent = pool::lend(self.engine, cluster.dir.path()).await?;
        let own_target = props.swap_target(self.engine, &mut lent).await;
        let target = match self.engine {
            Engine::Sqlite => {
                let path = match &props.target_disk {
                    Some(disk) => disk.path().join("target.db").display().to_string(),
                    None => cluster.dir.file("target.db"),
                };
                Database {
                    kind: self.engine.kind(),
                    url: format!("sqlite:{path}"),
                    name: path,
                }
            }
            _ => lent.target(&pool::fresh_name()).await,
        };
        if !self.patient {
            let limits = ["--lease-ms", LEASE_MS];
            cluster.coordinator_args = limits.map(str::to_owned).to_vec();
        }
        cluster.begin().await;
        let held = Hold::new();
        for i in 1..=self.workers {
            let name = format!("w{i}");
            let fault = self.faults_of(&name, &held);
            cluster.start_worker(&name, &[("STERNA_FAULT", &fault)]);
        }
        cluster.until_workers(self.workers).await;
        let mut scene = Scene {
            engine: self.engine,
            job: JOB.to_owned(),
            urls: (String::new(), String::new()),
            cluster,
            source: lent.source,
            target,
            to_source: None,
            to_target: None,
            phase: self.hold.map(|(phase, _)| phase),
            held: Some(held),
            content: lent.content,
            started: Instant::now(),
            struck_ms: None,
            own_target,
            props,
            servers: lent.servers,
            archive: self.archive,
        };
        self.submit(&mut scene).await;
        Some(scene)
    }

    async fn submit(&self, scene: &mut Scene) {
        let (mut source, mut target) = (scene.source.url.clone(), scene.target.url.clone());
        if self.proxies
            && let (Some(from), Some(to)) = (&scene.servers.source, &scene.servers.target)
        {
            let (a, b) = (Proxy::to(from.port()).await, Proxy::to(to.port()).await);
            source = source.replace(&from.port().to_string(), &a.port.to_string());
            target = target.replace(&to.port().to_string(), &b.port.to_string());
            (scene.to_source, scene.to_target) = (Some(a), Some(b));
        }
        if self.wanted.user
            && let (Some(from), Some(to)) = (&scene.servers.source, &scene.servers.target)
        {
            props::make_user((from, &scene.source), (to, &scene.target)).await;
            source = props::as_user(&source, &scene.cluster);
            target = props::as_user(&target, &scene.cluster);
        }
        match self.archive {
            Some(Archive::Source) => {
                let archive = scene.archive_url();
                scene.copy(&source, &archive).await;
                source = archive;
            }
            Some(Archive::Target) => target = scene.archive_url(),
            None => {}
        }
        scene.urls = (source, target);
        scene.started = Instant::now();
        scene.apply(None).await;
    }

    fn faults_of(&self, worker: &str, held: &Hold) -> String {
        let mut all = Vec::new();
        if let Some((phase, ms)) = self.hold {
            let points = phase.points().iter();
            all.extend(points.map(|point| match self.stands {
                Some(stands) => stands(held, point.as_str()),
                None => format!("{point}=stall:{ms}@{}", self.nth),
            }));
        }
        let own = self.armed.iter().filter(|(name, _)| name == worker);
        all.extend(own.map(|(_, fault)| fault.clone()));
        all.join(",")
    }
}

impl Scene {
    fn archive_url(&self) -> String {
        format!("file://{}", self.cluster.dir.file("archive"))
    }

    /// Runs `sterna clone` outside the cluster, without faults.
    async fn copy(&self, from: &str, to: &str) {
        let dir = self.cluster.dir.path();
        let args = ["clone", from, to, "--progress", "none", "--no-replay"];
        let copy = Sterna::new(dir, &args).args(&["--partition-size", dataset::PARTITION]);
        copy.ok().await;
    }

    /// Submits the job.
    async fn apply(&self, mode: Option<&str>) {
        let mode = match mode {
            Some(mode) => format!("mode = \"{mode}\"\n"),
            None => String::new(),
        };
        // The appended text continues the job file's `[target]` section. Replay is off because
        // these tests exercise the bulk copy, and writes to the source must be detected.
        let more = format!("{mode}[follow]\nmode = \"off\"\n{}", dataset::CHUNKS);
        let (source, target) = &self.urls;
        let applied = self.cluster.apply(&self.job, source, target, &more).await;
        applied.expect_ok();
    }

    /// Accepts a deliberate change to the source as its expected content. The servers will not be
    /// reused.
    pub async fn source_changed(&mut self) {
        self.content = pool::content(&self.source).await;
        self.own_target = true;
    }

    /// Cancels the job, as the error pages advise, and waits for it to end.
    pub async fn cancel(&self) {
        let job = self.job.as_str();
        self.cluster.sterna(&["cancel", "-j", job]).ok().await;
        let cancelled = |status: &serde_json::Value| status["phase"] == "Cancelled";
        self.cluster
            .until_status(job, "its end", DONE, cancelled)
            .await;
    }

    /// Submits a new job that recreates the target tables.
    pub async fn recreate(&mut self) {
        self.job = format!("{}-again", self.job);
        self.apply(Some("recreate")).await;
    }

    pub fn builder(engine: Engine) -> Builder {
        Builder {
            engine,
            coordinators: 3,
            workers: 2,
            hold: None,
            stands: None,
            patient: false,
            nth: 1,
            armed: Vec::new(),
            proxies: false,
            wanted: Wanted::default(),
            archive: None,
        }
    }

    /// Releases the pause requested with [`Builder::until_let_go`].
    pub fn go_on(&mut self) {
        if let Some(held) = self.held.take() {
            held.let_go();
        }
    }

    /// Waits until a worker pauses at the phase's fault point, and returns its name.
    pub async fn reached(&self) -> String {
        let points = self.phase.expect("the fixture pauses in a phase").points();
        let marks: Vec<String> = points.iter().map(ToString::to_string).collect();
        let marks: Vec<&str> = marks.iter().map(String::as_str).collect();
        self.reached_one_of(&marks, &[]).await
    }

    /// Waits until a process not listed in `but` logs one of `points`, and returns its name.
    pub async fn reached_one_of(&self, points: &[&str], but: &[&str]) -> String {
        let coordinators = self.cluster.coordinators.iter();
        let coordinators = coordinators.filter_map(|c| c.process.as_ref());
        let processes: Vec<_> = self.cluster.workers.iter().chain(coordinators).collect();
        until(&format!("a process at {points:?}"), secs(60), || async {
            let stands = |path| {
                let said = read(path);
                let mut lines = said.lines().filter(|line| line.contains("fault point"));
                lines.any(|line| points.iter().any(|point| line.contains(point)))
            };
            let others = processes.iter().filter(|p| !but.contains(&p.name.as_str()));
            let found = { others }.find(|p| stands(&p.stderr) || stands(&p.stdout));
            found.map(|process| process.name.clone())
        })
        .await
    }

    /// Waits until a worker other than `first` pauses at the fault point. Returns `None` if the job
    /// completes first.
    pub async fn reached_again(&self, first: &str) -> Option<String> {
        let points = self.phase.expect("the fixture pauses in a phase").points();
        until("another worker at the point", DONE, || async {
            let others = self.cluster.workers.iter().filter(|w| w.name != first);
            let stands = |said: String| {
                let mut lines = said.lines().filter(|line| line.contains("fault point"));
                lines.any(|line| points.iter().any(|point| line.contains(point.as_str())))
            };
            let found = { others }.find(|w| stands(w.err()) || stands(w.out()));
            if let Some(worker) = found {
                return Some(Some(worker.name.clone()));
            }
            let status = self.cluster.asked(Question::Job(&self.job)).await?;
            (status["phase"] == "Completed").then_some(None)
        })
        .await
    }

    /// Records the time of the fault, from which recovery is measured.
    pub fn mark_strike(&mut self) {
        let now = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH);
        let ms = now.expect("after 1970").as_millis();
        self.struck_ms = Some(u64::try_from(ms).unwrap_or(u64::MAX));
    }

    /// Waits for the job to complete and checks its status, events, data and cleanup.
    pub async fn finish(self) -> Report {
        let finished = self.cluster.wait_completed(&self.job, DONE).await;
        if finished.code != 0 {
            let status = self.cluster.status(&self.job).await;
            panic!("{finished}\n{status:#}");
        }
        let wall = self.started.elapsed();
        let status = self.cluster.status(&self.job).await;
        let events = self.cluster.events(&self.job).await;
        judge::status(&status);
        judge::same_everywhere(&self.cluster, &self.job).await;
        judge::events(&status, &events);
        if self.archive == Some(Archive::Target) {
            self.copy(&self.archive_url(), &self.target.url).await;
        }
        judge::databases(&self.source, &self.target).await;
        assert_eq!(
            pool::content(&self.source).await,
            self.content,
            "the source was changed"
        );
        pool::assert_clean(&self.servers, &self.source, &self.target).await;
        let report = Report {
            redone: status["partitions"]["redone"].as_u64().expect("a count"),
            partitions: status["partitions"]["total"].as_u64().expect("a count"),
            wall,
            recovery: self.struck_ms.and_then(|ms| judge::recovery(&events, ms)),
        };
        let lent = pool::Lent {
            servers: self.servers,
            source: self.source,
            content: self.content,
            engine: self.engine,
        };
        if self.own_target {
            drop(lent)
        } else {
            lent.give_back(&self.target).await
        }
        report
    }

    /// Waits until the job has completed, failed or been cancelled, and returns its status.
    pub async fn ended(&self) -> serde_json::Value {
        let ends = ["Failed", "Completed", "Cancelled"];
        let ended = |status: &serde_json::Value| ends.iter().any(|end| status["phase"] == *end);
        self.cluster
            .until_status(&self.job, "the job to stop", DONE, ended)
            .await
    }

    /// Waits for the job to end and asserts that it failed with `code`.
    pub async fn expect_stopped(&self, code: &str) -> serde_json::Value {
        let status = self.ended().await;
        assert_eq!(status["phase"], "Failed", "{status:#}");
        assert_eq!(status["failure"]["code"], code, "{status:#}");
        status
    }

    /// Runs `sterna resume` for the job.
    pub async fn resume(&self) {
        self.cluster.sterna(&["resume", "-j", &self.job]).ok().await;
    }
}
