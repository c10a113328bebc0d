//! The `live` suite: migrates scratch databases under the drill's own write load, with faults during
//! CDC, cutover and failback.
//!
//! Each scenario has its own cluster and databases. No job and no writer receives the URL of a user's
//! database, and writes are blocked only with triggers, which affect no other database of a server.

mod faults;
mod history;
mod layout;
mod migration;
mod report;
pub mod scenario;
pub mod scratch;
mod write_load;

use std::path::Path;

use cli::{DrillRunArgs, Result, Signals, io_failure, new_uid};
use common::base::error_code::{Code, Failure};
use common::base::id::JobUid;
use common::cutover::Side;

use self::layout::Layout;
use self::migration::Migration;
use self::report::LiveReport;
use self::scenario::{LiveFaults, LiveScenario};
use self::scratch::Scratch;
use super::databases::Databases;
use super::local_cluster::LocalCluster;
use super::runner::{DrillOutcome, create_private_dir, keep_dir, sample_databases};
use super::{DIR_PREFIX, StepLog, SuiteRun};

const SIDES: [Side; 2] = [Side::Source, Side::Target];

struct LiveDrill {
    servers: Databases,
    layout: Layout,
    seed: u32,
    log: StepLog,
    cleanup_failure: Option<Failure>,
}

/// Runs the scenarios until one does not pass or a signal arrives, and cleans up.
pub(super) async fn run_suite(
    scenarios: &[LiveScenario],
    args: &DrillRunArgs,
    seed: u32,
    quiet: bool,
    signals: &mut Signals,
) -> Result<SuiteRun<LiveReport>> {
    if args.tables.len() + args.exclude.len() + args.accept.len() + args.casts.len() > 0 {
        let what = "a live drill creates its own tables, so --table, --exclude, --accept and --cast \
                    do not apply";
        return Err(Failure::new(Code::Usage, what));
    }
    let (dir, log) = (create_private_dir(DIR_PREFIX)?, StepLog::new(quiet));
    let servers = match (&args.source, &args.target) {
        (Some(source), Some(target)) => Databases::from_urls(source, target)?,
        _ => sample_databases(dir.path())?,
    };
    let layout = Layout::from_args(args, &servers)?;
    let applies =
        |scenario: &&LiveScenario| scenario.faults != LiveFaults::Outage || layout != Layout::Job;
    let scenarios = Vec::from_iter(scenarios.iter().filter(applies));
    if scenarios.is_empty() {
        let what = format!("{} needs --databases or --shards", args.scenario);
        return Err(Failure::new(Code::Usage, what));
    }
    log.step(&format!("seed {seed}"));
    let mut drill = LiveDrill {
        servers,
        layout,
        seed,
        log,
        cleanup_failure: None,
    };
    let outcome = Box::pin(drill.run(&scenarios, dir.path(), signals)).await;
    let has_failed = match &outcome {
        Ok(DrillOutcome::Finished(reports)) => reports.iter().any(|report| !report.passed),
        Ok(DrillOutcome::Stopped(_)) => false,
        Err(_) => true,
    };
    if args.keep || has_failed {
        keep_dir(dir, "logs");
    }
    Ok(SuiteRun {
        names: Vec::from_iter(scenarios.iter().map(|scenario| scenario.name)),
        spec: drill.servers.spec,
        log,
        outcome,
        has_failed,
        cleanup_failure: drill.cleanup_failure,
    })
}

impl LiveDrill {
    async fn run(
        &mut self,
        scenarios: &[&LiveScenario],
        dir: &Path,
        signals: &mut Signals,
    ) -> Result<DrillOutcome<LiveReport>> {
        match scratch::remove_abandoned(&self.servers).await {
            Ok(names) if names.is_empty() => {}
            Ok(names) => self.log.step(&format!(
                "dropped after an earlier drill: {}",
                names.join(", ")
            )),
            Err(failure) => self
                .log
                .step(&format!("cannot clean up after earlier drills: {failure}")),
        }
        let mut reports = Vec::new();
        for (number, scenario) in (1..).zip(scenarios) {
            let (count, name) = (scenarios.len(), scenario.name);
            self.log
                .step(&format!("scenario {number} of {count}: {name}"));
            let (dir, job) = (dir.join(name), JobUid(new_uid()));
            std::fs::create_dir(&dir).map_err(|e| io_failure(Code::Internal, dir.display(), &e))?;
            let mut cluster = LocalCluster::new(&dir).await?;
            // A signal interrupts neither the creation of the databases nor their removal.
            let mut scratch = Scratch::new(&self.servers);
            let created = scratch.create(&job, self.layout, &dir).await;
            let running = Box::pin(async {
                let databases = created?;
                let starting = Migration::start(
                    scenario,
                    &databases,
                    &mut cluster,
                    &job,
                    self.seed,
                    self.log,
                );
                let migration = Box::pin(starting).await?;
                Box::pin(migration.run()).await
            });
            let ended = tokio::select! {
                biased;
                stop = signals.wait_for_stop() => Err(stop),
                report = running => Ok(report),
            };
            self.log
                .step("ending all processes and dropping the scratch databases");
            let killed = cluster.kill(|_| true).await;
            self.cleanup_failure = scratch.remove().await.and(killed).err();
            let report: LiveReport = match ended {
                Ok(report) => report?,
                Err(stop) => return Ok(DrillOutcome::Stopped(stop)),
            };
            let continues = report.passed && self.cleanup_failure.is_none();
            reports.push(report);
            if !continues {
                break;
            }
        }
        Ok(DrillOutcome::Finished(reports))
    }
}
