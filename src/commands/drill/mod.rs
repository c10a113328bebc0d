//! `sterna drill`: copies a database on a local cluster while injecting faults, and reports whether
//! every row arrived exactly once. `sterna demo` runs one scenario with the same code.

mod child_process;
pub(super) mod comparison;
mod databases;
mod injection;
mod job_watch;
pub(super) mod local_cluster;
mod relay;
pub(super) mod report;
pub(super) mod runner;
pub(super) mod scenario;
mod target_cleanup;

use std::hash::{BuildHasher, RandomState};

use common::spec::job::JobSpec;
use common::status::API_VERSION;
use serde_json::json;
use tokio::time::Instant;

use self::databases::Databases;
use self::report::DrillReport;
use self::runner::{Drill, DrillData, DrillOutcome};
use self::scenario::{SCENARIOS, STANDARD};
use crate::cli::{DrillCommand, DrillRunArgs, GlobalArgs};
use crate::config::{endpoint_url, job_builder};
use crate::output::error::{self, Result};
use crate::output::{self, html};
use crate::signals::Signals;

/// Exit status when a scenario does not pass.
pub(super) const EXIT_FAILED: u8 = 22;
/// Seeds that are chosen at random are below this, so that they are easy to type.
const RANDOM_SEEDS: u64 = 1_000_000;

/// Prints the steps of a drill on stderr, each with the time since the start.
#[derive(Clone, Copy)]
pub(super) struct StepLog {
    started: Instant,
    quiet: bool,
}

impl StepLog {
    fn new(quiet: bool) -> StepLog {
        let started = Instant::now();
        StepLog { started, quiet }
    }

    pub fn step(self, text: &str) {
        let at = self.started.elapsed().as_secs_f64();
        output::print_note(self.quiet, &format!("{at:6.1} s  {text}"));
    }
}

pub async fn run(command: DrillCommand, global: &GlobalArgs, signals: Signals) -> Result<u8> {
    match command {
        DrillCommand::List => list_scenarios(global).map(|()| 0),
        DrillCommand::Run(args) => Box::pin(run_drill(&args, global, signals)).await,
    }
}

fn list_scenarios(global: &GlobalArgs) -> Result<()> {
    let scenarios = SCENARIOS.iter().map(|s| (s.name, s.summary));
    let all = [(STANDARD, "Run all of the following scenarios")].into_iter();
    let all = Vec::from_iter(all.chain(scenarios));
    let entry = |(name, summary): &(&str, &str)| json!({"name": name, "summary": summary});
    let entries = Vec::from_iter(all.iter().map(entry));
    let row = |(name, summary): (&str, &str)| vec![name.to_owned(), summary.to_owned()];
    let rows = all.into_iter().map(row).collect();
    let json = json!({"api_version": API_VERSION, "scenarios": entries});
    output::print_result(
        global,
        &json,
        &output::render_table(&["NAME", "FAULT"], rows),
    )
}

async fn run_drill(args: &DrillRunArgs, global: &GlobalArgs, mut signals: Signals) -> Result<u8> {
    let scenarios = scenario::select(&args.scenario)?;
    args.html.as_deref().map_or(Ok(()), html::check_writable)?;
    let random_seed = || (RandomState::new().hash_one(0) % RANDOM_SEEDS) as u32;
    let seed = args.seed.unwrap_or_else(random_seed);
    let mut drill = Drill::new("sterna-drill-", select_data(args)?, seed, global.quiet).await?;
    let (log, spec) = (drill.log, drill.databases.spec.clone());
    let staging = args.source.is_some().then_some(&spec);
    log.step(&format!("seed {seed}"));
    let outcome = drill.run(scenarios, &mut signals).await;
    let has_failed = match &outcome {
        Ok(DrillOutcome::Finished(reports)) => reports.iter().any(|report| !report.passed),
        Ok(DrillOutcome::Stopped(_)) => {
            log.step("stopping: ending all processes and cleaning the target");
            false
        }
        Err(_) => true,
    };
    let cleanup_failure = drill.finish(args.keep, has_failed).await.err();
    if let Some(failure) = &cleanup_failure {
        error::print_to_stderr(failure, crate::logging::use_color(global));
    }
    let reports = match outcome? {
        DrillOutcome::Finished(reports) => reports,
        DrillOutcome::Stopped(stop) => return Ok(stop.exit_code()),
    };
    let report = DrillReport {
        api_version: API_VERSION,
        passed: !has_failed,
        seed,
        source: staging.map(|spec| spec.source.url.clone()),
        target: staging.map(|spec| spec.target.url.clone()),
        replay: replay_command(args, staging, seed),
        duration_ms: log.started.elapsed().as_millis() as u64,
        not_run: Vec::from_iter(scenarios[reports.len()..].iter().map(|s| s.name)),
        scenarios: reports,
        exit_code: match cleanup_failure {
            _ if has_failed => EXIT_FAILED,
            Some(failure) => failure.code.exit(),
            None => 0,
        },
    };
    if let Some(path) = &args.html {
        html::write_atomically(path, &report.render_html())?;
    }
    output::print_result(global, &report, &report.render_text())?;
    Ok(report.exit_code)
}

fn select_data(args: &DrillRunArgs) -> Result<DrillData> {
    let (Some(source), Some(target)) = (&args.source, &args.target) else {
        return Ok(DrillData::Sample { rows: args.rows });
    };
    let mut databases = Databases::from_urls(source, target)?;
    let spec = &mut databases.spec;
    spec.include.clone_from(&args.tables);
    spec.exclude.clone_from(&args.exclude);
    spec.accept.clone_from(&args.accept);
    spec.casts.clone_from(&args.casts);
    job_builder::validate_job(spec)?;
    Ok(DrillData::Staging(Box::new(databases)))
}

/// Returns the command that repeats the drill. Its URLs contain no passwords.
fn replay_command(args: &DrillRunArgs, staging: Option<&JobSpec>, seed: u32) -> String {
    let mut words = vec![args.scenario.clone()];
    match staging {
        Some(spec) => words.extend([spec.source.url.clone(), spec.target.url.clone()]),
        None => words.extend(["--rows".to_owned(), args.rows.to_string()]),
    }
    let mut option = |name: &str, value: String| words.extend([format!("--{name}"), value]);
    for table in &args.tables {
        option("table", table.clone());
    }
    for table in &args.exclude {
        option("exclude", table.clone());
    }
    for accepted in &args.accept {
        option("accept", accepted.to_string());
    }
    for cast in &args.casts {
        option("cast", format!("{}={}", cast.from, cast.to));
    }
    option("seed", seed.to_string());
    let words = Vec::from_iter(words.iter().map(|word| endpoint_url::quote(word)));
    format!("sterna drill run {}", words.join(" "))
}
