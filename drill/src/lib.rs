//! `sterna drill`: migrates a database on a local cluster while injecting faults, and reports whether
//! every row arrived exactly once. `sterna demo` runs one scenario with the same code.

mod child_process;
mod comparison;
mod databases;
mod demo;
mod injection;
mod job_watch;
mod live;
mod local_cluster;
mod relay;
mod report;
mod runner;
mod scenario;
mod target_cleanup;

use std::hash::{BuildHasher, RandomState};

use cli::{DrillCommand, DrillRunArgs, GlobalArgs, Result, Signals, html};
use common::base::error_code::{Code, Failure};
use common::base::failure_json::API_VERSION;
use common::spec::job::JobSpec;
use serde_json::json;
use tokio::time::Instant;

use self::databases::Databases;
use self::live::scenario::{LIVE, LIVE_SCENARIOS};
use self::report::{DrillReport, ScenarioReport, SuiteReport};
use self::runner::{Drill, DrillData, DrillOutcome};
use self::scenario::{SCENARIOS, STANDARD};

/// The commands that this crate implements.
pub const COMMANDS: cli::DrillCommands = cli::DrillCommands {
    demo: |args, global, signals| Box::pin(demo::run(args, global, signals)),
    drill: |command, global, signals| Box::pin(run(command, global, signals)),
};

/// Exit status when a scenario does not pass.
const EXIT_FAILED: u8 = 22;
/// Seeds that are chosen at random are below this, so that they are easy to type.
const RANDOM_SEEDS: u64 = 1_000_000;
const DIR_PREFIX: &str = "sterna-drill-";

/// A suite that has ended and cleaned up.
struct SuiteRun<Report> {
    /// The selected scenarios.
    names: Vec<&'static str>,
    spec: JobSpec,
    log: StepLog,
    outcome: Result<DrillOutcome<Report>>,
    has_failed: bool,
    cleanup_failure: Option<Failure>,
}

/// Prints the steps of a drill on stderr, each with the time since the start.
#[derive(Clone, Copy)]
struct StepLog {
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
        cli::print_note(self.quiet, &format!("{at:6.1} s  {text}"));
    }
}

async fn run(command: DrillCommand, global: &GlobalArgs, signals: Signals) -> Result<u8> {
    match command {
        DrillCommand::List => list_scenarios(global).map(|()| 0),
        DrillCommand::Clean { source, target } => Box::pin(clean(&source, &target, global)).await,
        DrillCommand::Run(args) => Box::pin(run_drill(&args, global, signals)).await,
    }
}

fn list_scenarios(global: &GlobalArgs) -> Result<()> {
    let scenarios = SCENARIOS.iter().map(|s| (s.name, s.summary));
    let mut all = vec![(STANDARD, "Run the following scenarios of the bulk copy")];
    all.extend(scenarios);
    all.push((LIVE, "Run the following scenarios under a write load"));
    all.extend(LIVE_SCENARIOS.iter().map(|s| (s.name, s.summary)));
    let entry = |(name, summary): &(&str, &str)| json!({"name": name, "summary": summary});
    let entries = Vec::from_iter(all.iter().map(entry));
    let row = |(name, summary): (&str, &str)| vec![name.to_owned(), summary.to_owned()];
    let rows = all.into_iter().map(row).collect();
    let json = json!({"api_version": API_VERSION, "scenarios": entries});
    cli::print_result(global, &json, &cli::render_table(&["NAME", "FAULT"], rows))
}

async fn clean(source: &str, target: &str, global: &GlobalArgs) -> Result<u8> {
    let servers = Databases::from_urls(source, target)?;
    let dropped = live::scratch::remove_abandoned(&servers).await?;
    let mut lines = Vec::from_iter(
        dropped
            .iter()
            .map(|name| format!("database/{name} dropped")),
    );
    if lines.is_empty() {
        lines.push("no drill has left a scratch database behind".to_owned());
    }
    let json = json!({"api_version": API_VERSION, "dropped": dropped});
    cli::print_result(global, &json, &lines.join("\n")).map(|()| 0)
}

async fn run_drill(args: &DrillRunArgs, global: &GlobalArgs, mut signals: Signals) -> Result<u8> {
    args.html.as_deref().map_or(Ok(()), html::check_writable)?;
    let random_seed = || (RandomState::new().hash_one(0) % RANDOM_SEEDS) as u32;
    let seed = args.seed.unwrap_or_else(random_seed);
    if let Some(scenarios) = live::scenario::select(&args.scenario) {
        let running = live::run_suite(scenarios, args, seed, global.quiet, &mut signals);
        return print_report(Box::pin(running).await?, args, seed, global);
    }
    if args.databases.or(args.shards).is_some() {
        let what = "--databases and --shards apply only to live scenarios";
        return Err(Failure::new(Code::Usage, what));
    }
    let running = run_standard_suite(args, seed, global.quiet, &mut signals);
    print_report(Box::pin(running).await?, args, seed, global)
}

async fn run_standard_suite(
    args: &DrillRunArgs,
    seed: u32,
    quiet: bool,
    signals: &mut Signals,
) -> Result<SuiteRun<ScenarioReport>> {
    let scenarios = scenario::select(&args.scenario)?;
    let mut drill = Drill::new(DIR_PREFIX, select_data(args)?, seed, quiet).await?;
    let (log, spec) = (drill.log, drill.databases.spec.clone());
    log.step(&format!("seed {seed}"));
    let outcome = drill.run(scenarios, signals).await;
    let has_failed = match &outcome {
        Ok(DrillOutcome::Finished(reports)) => reports.iter().any(|report| !report.passed),
        Ok(DrillOutcome::Stopped(_)) => {
            log.step("stopping: ending all processes and cleaning the target");
            false
        }
        Err(_) => true,
    };
    let cleanup_failure = drill.finish(args.keep, has_failed).await.err();
    let names = Vec::from_iter(scenarios.iter().map(|scenario| scenario.name));
    Ok(SuiteRun {
        names,
        spec,
        log,
        outcome,
        has_failed,
        cleanup_failure,
    })
}

/// Prints the result of a suite, and returns the exit status.
fn print_report<Report>(
    run: SuiteRun<Report>,
    args: &DrillRunArgs,
    seed: u32,
    global: &GlobalArgs,
) -> Result<u8>
where
    DrillReport<Report>: SuiteReport,
{
    let staging = args.source.is_some().then_some(&run.spec);
    if let Some(failure) = &run.cleanup_failure {
        cli::print_to_stderr(failure, cli::use_color(global));
    }
    let reports = match run.outcome? {
        DrillOutcome::Finished(reports) => reports,
        DrillOutcome::Stopped(stop) => return Ok(stop.exit_code()),
    };
    let report = DrillReport {
        api_version: API_VERSION,
        passed: !run.has_failed,
        seed,
        source: staging.map(|spec| spec.source.url.clone()),
        target: staging.map(|spec| spec.target.url.clone()),
        replay: replay_command(args, staging, seed),
        duration_ms: run.log.started.elapsed().as_millis() as u64,
        not_run: run.names[reports.len()..].to_vec(),
        scenarios: reports,
        exit_code: match run.cleanup_failure {
            _ if run.has_failed => EXIT_FAILED,
            Some(failure) => failure.code.exit(),
            None => 0,
        },
    };
    if let Some(path) = &args.html {
        html::write_atomically(path, &report.render_html())?;
    }
    cli::print_result(global, &report, &report.render_text())?;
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
    cli::validate_job(spec)?;
    Ok(DrillData::Staging(Box::new(databases)))
}

/// Returns the command that repeats the drill. Its URLs contain no passwords.
fn replay_command(args: &DrillRunArgs, staging: Option<&JobSpec>, seed: u32) -> String {
    let mut words = vec![args.scenario.clone()];
    match staging {
        Some(spec) => words.extend([spec.source.url.clone(), spec.target.url.clone()]),
        None if live::scenario::select(&args.scenario).is_some() => {}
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
    for (name, count) in [("databases", args.databases), ("shards", args.shards)] {
        if let Some(count) = count {
            option(name, count.to_string());
        }
    }
    option("seed", seed.to_string());
    let words = Vec::from_iter(words.iter().map(|word| cli::quote(word)));
    format!("sterna drill run {}", words.join(" "))
}
