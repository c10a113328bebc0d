//! Runs scenarios one after another on one local cluster, for `sterna drill run` and `sterna demo`.
//!
//! Each scenario is a job of its own, with new workers and an empty target. Whatever the result,
//! [`Drill::finish`] ends all processes and cleans the target.

use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use cli::{Result, Signals, StopSignal, format_count, io_failure, new_uid};
use common::base::error_code::{Code, Failure};
use common::base::id::JobUid;
use common::plan::Plan;
use connector_sqlite::demo_database::create_sample_database;
use control::state::Phase;
use tempfile::TempDir;
use tokio::time::Instant;

use super::StepLog;
use super::comparison::{self, source_changed_failure};
use super::databases::Databases;
use super::injection::{Holds, Injector};
use super::job_watch::JobWatch;
use super::local_cluster::{LocalCluster, WORKERS};
use super::report::{JobOutcome, ScenarioReport};
use super::scenario::Scenario;
use super::target_cleanup::TargetCleanup;

/// The data that a drill copies.
pub enum DrillData {
    Sample { rows: u32 },
    Staging(Box<Databases>),
}

pub enum DrillOutcome<Report = ScenarioReport> {
    /// The reports of the scenarios, up to the first that did not pass.
    Finished(Vec<Report>),
    Stopped(StopSignal),
}

pub struct Drill {
    pub databases: Databases,
    pub cluster: LocalCluster,
    pub log: StepLog,
    sample_rows: Option<u32>,
    seed: u32,
    cleanup: Option<TargetCleanup>,
    dir: TempDir,
}

impl Drill {
    /// Creates the drill's private directory, whose name starts with `prefix`.
    pub async fn new(prefix: &str, data: DrillData, seed: u32, quiet: bool) -> Result<Drill> {
        let dir = create_private_dir(prefix)?;
        let (databases, sample_rows) = match data {
            DrillData::Staging(databases) => (*databases, None),
            DrillData::Sample { rows } => (sample_databases(dir.path())?, Some(rows)),
        };
        Ok(Drill {
            databases,
            cluster: LocalCluster::new(dir.path()).await?,
            log: StepLog::new(quiet),
            sample_rows,
            seed,
            cleanup: None,
            dir,
        })
    }

    /// Runs the scenarios until one does not pass or a signal arrives.
    pub async fn run(
        &mut self,
        scenarios: &[Scenario],
        signals: &mut Signals,
    ) -> Result<DrillOutcome> {
        let mut reports: Vec<ScenarioReport> = Vec::new();
        for (number, scenario) in (1..).zip(scenarios) {
            // A signal does not interrupt the cleanup.
            self.clean_target().await?;
            let running = Box::pin(async {
                if number == 1 {
                    self.start().await?;
                }
                if scenarios.len() > 1 {
                    let (count, name) = (scenarios.len(), scenario.name);
                    self.log
                        .step(&format!("scenario {number} of {count}: {name}"));
                }
                self.run_scenario(scenario).await
            });
            let report = tokio::select! {
                biased;
                stop = signals.wait_for_stop() => return Ok(DrillOutcome::Stopped(stop)),
                report = running => report?,
            };
            let has_passed = report.passed;
            reports.push(report);
            if !has_passed {
                break;
            }
        }
        Ok(DrillOutcome::Finished(reports))
    }

    async fn start(&mut self) -> Result<()> {
        if let Some(rows) = self.sample_rows {
            let count = format_count(rows.into());
            self.log
                .step(&format!("generating {count} rows of sample data"));
            let path = self.dir.path().join("source.db");
            let created = create_sample_database(&path, rows, self.seed).await;
            created.map_err(|error| error.failure)?;
        }
        let plan = self.databases.plan().await?;
        self.databases.size_partitions(&plan);
        self.log
            .step("starting 3 coordinator and 3 worker processes");
        let leader = self.cluster.start_coordinators().await?;
        self.log.step(&format!("{leader} is the leader"));
        let url = self.cluster.dashboard_url();
        cli::print_note(self.log.quiet, &format!("dashboard: {url}"));
        Ok(())
    }

    async fn run_scenario(&mut self, scenario: &Scenario) -> Result<ScenarioReport> {
        let started = Instant::now();
        let plan = self.databases.plan().await?;
        let baseline = comparison::read_baseline(&self.databases, &plan).await?;
        if baseline.iter().all(|table| table.rows == 0) {
            let what = "the source has no rows, so a drill could not lose any";
            return Err(Failure::new(Code::NothingToCopy, what));
        }
        let mut job = Box::pin(self.run_job(scenario, &plan)).await?;
        // A stale worker gets its last chance to write before the comparison.
        self.cluster.stop_workers().await;
        if let Some(cleanup) = &self.cleanup {
            let prepared = cleanup.prepared_transactions().await;
            job.prepared_left = prepared.map_err(|error| error.failure)?.len() as u64;
        }
        self.log
            .step("comparing both databases independently of the job");
        let tables = comparison::compare(&self.databases, &plan, &baseline).await?;
        Ok(ScenarioReport::new(
            scenario,
            job,
            tables,
            started.elapsed(),
        ))
    }

    /// Runs the scenario's job with its faults. A job that fails before the first fault is an error,
    /// because it shows nothing about recovery.
    async fn run_job(&mut self, scenario: &Scenario, plan: &Plan) -> Result<JobOutcome> {
        let dir = self.dir.path().join(scenario.name);
        std::fs::create_dir(&dir).map_err(|e| io_failure(Code::Internal, dir.display(), &e))?;
        let mut database_relays = Vec::new();
        if scenario.disturbs_network() {
            database_relays = self.databases.start_relays().await?;
        }
        let mut spec = self.databases.relayed_spec(&database_relays);
        let setup = self
            .databases
            .for_workers(vec![&mut spec], &dir, String::new())?;
        scenario.name.clone_into(&mut spec.name);
        let faults = scenario.plan(self.seed, count_transactions(plan));
        let holds = Holds {
            faults: &faults,
            dir: &dir,
        };
        self.cluster.worker_setup = setup;
        self.cluster.start_coordinators().await?;
        self.cluster
            .start_workers(&WORKERS, &holds.create()?)
            .await?;
        let uid = new_uid();
        let cleanup = TargetCleanup::before_job(&self.databases, plan, JobUid(uid.clone())).await;
        self.cleanup = Some(cleanup.map_err(|error| error.failure)?);
        self.cluster.client.submit(&spec, &uid).await?;
        let status = self.cluster.client.job_status(&spec.name).await?;
        let mut watch = JobWatch::new(status, self.log);
        let mut injector = Injector {
            cluster: &mut self.cluster,
            watch: &mut watch,
            database_relays: &database_relays,
            holds,
            log: self.log,
            injected: Vec::new(),
        };
        let (result, injected) = (injector.run().await, injector.injected);
        let status = &watch.status;
        if status.phase == Phase::Failed && status.tables.is_empty() {
            // The job was refused, so any tables on the target belong to another process.
            self.cleanup = None;
        }
        let completed = result.and_then(|()| cli::require_completed(status));
        match completed.err() {
            Some(failure) if matches!(failure.code, Code::SourceChanged | Code::SchemaDrift) => {
                Err(source_changed_failure(&failure.what))
            }
            Some(failure) if injected.is_empty() => Err(failure),
            failure => Ok(JobOutcome::new(&watch, injected, failure)),
        }
    }

    async fn clean_target(&mut self) -> Result<()> {
        let Some(cleanup) = self.cleanup.take() else {
            return Ok(());
        };
        let job = cleanup.job.clone();
        cleanup.run().await.map_err(|error| {
            let what = format!(
                "the drill could not clean the target: {}",
                error.failure.what
            );
            Failure::new(error.failure.code, what).fix(format!(
                "on the target, roll back the prepared transactions of job {job}, and drop the \
                 copied tables"
            ))
        })
    }

    /// Ends all processes and cleans the target. With `keep`, the last copy stays on the target. The
    /// logs and sample databases stay if `keep` or `has_failed` is set.
    pub async fn finish(mut self, keep: bool, has_failed: bool) -> Result<()> {
        self.cluster.kill(|_| true).await?;
        if let Some(cleanup) = &mut self.cleanup {
            cleanup.drops_schema = !keep;
        }
        let (cleaned, content) = match self.sample_rows {
            Some(_) => (Ok(()), "databases and logs"),
            None => (self.clean_target().await, "logs"),
        };
        if keep || has_failed {
            keep_dir(self.dir, content);
        }
        cleaned
    }
}

pub fn create_private_dir(prefix: &str) -> Result<TempDir> {
    // `STERNA_FAULT` cannot name a hold file whose path contains one of its separators.
    let is_usable = |dir: &PathBuf| !dir.to_string_lossy().contains([',', '@']);
    let parent = Some(std::env::temp_dir()).filter(is_usable);
    let parent = parent.unwrap_or_else(|| "/tmp".into());
    tempfile::Builder::new()
        .prefix(prefix)
        .permissions(PermissionsExt::from_mode(0o700))
        .tempdir_in(&parent)
        .map_err(|error| io_failure(Code::Internal, parent.display(), &error))
}

/// Keeps a drill's directory and prints its path, unless it is empty.
pub fn keep_dir(dir: TempDir, content: &str) {
    if !std::fs::read_dir(&dir).is_ok_and(|mut files| files.next().is_none()) {
        let dir = dir.keep();
        cli::print_note(false, &format!("{content} are in {}", dir.display()));
    }
}

/// Returns the databases of a drill without URLs, which are files in `dir`.
pub fn sample_databases(dir: &Path) -> Result<Databases> {
    let url = |name: &str| format!("sqlite:{}", dir.join(name).display());
    Databases::from_urls(&url("source.db"), &url("target.db"))
}

/// Returns the number of transactions in which the plan's partitions are copied.
fn count_transactions(plan: &Plan) -> u32 {
    let groups = plan.strategy.table_groups.iter();
    let grouped: usize = groups.map(|group| group.len() - 1).sum();
    (plan.partitions().len() - grouped) as u32
}
