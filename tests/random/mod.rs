//! Randomized migration tests. A seed determines a schema, its rows, and the changes made to the
//! source before, during and after the copy. The result is checked with the engines' own tools. See
//! CONTRIBUTING.md.
//!
//! Run many seeds with `SEEDS=1000 FROM=1 just storm`. Other environment variables:
//!
//! - `SEED=7` runs one seed.
//! - `PAIR=mariadb-postgres-follow` or `PAIR=+standby` selects runs whose label contains the text.
//! - `SCRIPT=FILE` replays a saved run.
//! - `SHRINK=1` minimizes a failing seed or script.
//! - `JOBS=4` sets the number of concurrent runs.
//! - `KEEP=DIR` sets the directory in which failed runs are saved.
//! - `RESTORE=1` makes every run a backup and restore of the final state.
//! - `PLAIN=1` uses the default environment instead of a random one.
//! - `KNOWN=1` allows statements that trigger known bugs (`known/*.storm`).

mod environment;
mod generate;
mod known_bugs;
mod run;
mod run_summary;
mod script;
mod server_pool;
mod shrink;

use std::collections::BTreeSet;
use std::io::Write;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::OnceLock;
use std::time::Instant;

use tokio::runtime::Handle;
use tokio::task::JoinSet;

use self::environment::RunEnvironment;
use self::run::RunOutcome;
use self::run_summary::RunSummary;
use self::script::{RunMode, RunScript};
use self::server_pool::RunServerPool;

/// The number of seeds that the regular test suite runs.
const DEFAULT_SEED_COUNT: u64 = 100;
/// The seeds that the regular test suite runs through an archive, one per engine pair.
const RESTORE_SEEDS: Range<u64> = 112..128;
/// The number of consecutive seeds that cover each combination of engine pair and job mode once.
const SEEDS_PER_CYCLE: u64 = 48;

/// Returns the seed at the given index of an ordering in which a few consecutive entries cover all
/// engines and job modes.
fn seed_at(index: u64) -> u64 {
    let (round, index) = (index / SEEDS_PER_CYCLE, index % SEEDS_PER_CYCLE);
    let (pair, mode) = (index / 3, index % 3);
    1 + round * SEEDS_PER_CYCLE + mode * 16 + (pair + mode * 5) % 16
}

/// Returns the server pool that all randomized runs share. The servers stop when the process exits.
fn server_pool() -> &'static RunServerPool {
    static SERVERS: OnceLock<RunServerPool> = OnceLock::new();
    SERVERS.get_or_init(RunServerPool::default)
}

fn env_number(name: &str) -> Option<u64> {
    let text = std::env::var(name).ok()?;
    match text.parse() {
        Ok(number) => Some(number),
        Err(_) => panic!("{name}={text} is not a number"),
    }
}

fn with_environment(mut script: RunScript) -> RunScript {
    if std::env::var_os("PLAIN").is_none() {
        script.environment = RunEnvironment::draw(&script);
    }
    script
}

/// Returns the number of concurrent runs.
fn concurrency() -> usize {
    env_number("JOBS").unwrap_or(4) as usize
}

fn saved_runs_dir() -> PathBuf {
    match std::env::var_os("KEEP") {
        Some(dir) => PathBuf::from(dir),
        None => Path::new(env!("CARGO_TARGET_TMPDIR")).join("storm"),
    }
}

/// Returns the name used for a run's databases and saved directory. Restore runs have their own
/// prefix, because the same seed may also run without an archive.
fn run_name(script: &RunScript) -> String {
    match script.mode {
        RunMode::Restore => format!("restored{}", script.seed),
        _ => format!("seed{}", script.seed),
    }
}

/// Executes one run in its own directory, which is saved on failure. Concurrent runs must have
/// different names.
async fn run_one(script: RunScript, name: String) -> Option<RunOutcome> {
    // Use the temporary directory, which may be in memory, because every step of a job waits for
    // the Raft log to be flushed.
    let scratch = tempfile::Builder::new().prefix("sterna-storm-").tempdir();
    let scratch = scratch.expect("writable");
    let dir = scratch.path().join(&name);
    let (at, called) = (dir.clone(), name.clone());
    let ran = tokio::task::spawn_blocking(move || {
        let run = Box::pin(run::run_script(&script, server_pool(), &at, &called));
        Handle::current().block_on(run)
    });
    let verdict = match ran.await {
        Ok(verdict) => verdict?,
        Err(error) => RunOutcome::Wrong("judge".to_owned(), error.to_string()),
    };
    if let RunOutcome::Wrong(what, details) = &verdict {
        std::fs::write(dir.join("verdict"), format!("{what}\n{details}")).expect("writable");
    }
    if matches!(verdict, RunOutcome::Wrong(..)) || std::env::var_os("KEEP_ALL").is_some() {
        save_run_dir(&dir, &saved_runs_dir().join(&name)).await;
    }
    Some(verdict)
}

async fn save_run_dir(dir: &Path, to: &Path) {
    let _ = std::fs::remove_dir_all(to);
    std::fs::create_dir_all(saved_runs_dir()).expect("writable");
    let mut copy = tokio::process::Command::new("cp");
    let copied = copy.arg("-r").args([dir, to]).status().await;
    let copied = copied.expect("cp runs");
    assert!(copied.success(), "{} can't be kept", dir.display());
}

/// Starts the scripts in order with bounded concurrency, and calls `ended` as each finishes.
async fn run_all(
    scripts: impl Iterator<Item = (String, RunScript)>,
    mut ended: impl FnMut(&str, &RunScript, Option<RunOutcome>),
) {
    let mut running = JoinSet::new();
    for (name, script) in scripts {
        while running.len() >= concurrency()
            && let Some(result) = running.join_next().await
        {
            let (name, script, verdict): (String, RunScript, _) =
                result.expect("a run should not panic");
            ended(&name, &script, verdict);
        }
        running.spawn(async move {
            let verdict = run_one(script.clone(), name.clone()).await;
            (name, script, verdict)
        });
    }
    while let Some(result) = running.join_next().await {
        let (name, script, verdict) = result.expect("a run should not panic");
        ended(&name, &script, verdict);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn random_migrations_match_the_source() {
    if let Some(path) = std::env::var_os("SCRIPT") {
        return Box::pin(reproduce(RunScript::read(Path::new(&path)))).await;
    }
    let known = match std::env::var_os("KNOWN") {
        Some(_) => Vec::new(),
        None => known_bugs::load_known_bugs(),
    };
    let restored = |seed| {
        with_environment(RunScript {
            mode: RunMode::Restore,
            ..generate::generate_script(seed, &known)
        })
    };
    let script = |seed| match std::env::var_os("RESTORE") {
        Some(_) => restored(seed),
        None => with_environment(generate::generate_script(seed, &known)),
    };
    if let Some(seed) = env_number("SEED") {
        return Box::pin(reproduce(script(seed))).await;
    }
    let (started, only) = (Instant::now(), std::env::var("PAIR").unwrap_or_default());
    let (seeds, archived): (Vec<u64>, _) = match env_number("SEEDS") {
        Some(count) => {
            let seeds = env_number("FROM").unwrap_or(1)..;
            (seeds.take(count as usize).collect(), 0..0)
        }
        None => (
            (0..DEFAULT_SEED_COUNT).map(seed_at).collect(),
            RESTORE_SEEDS,
        ),
    };
    let scripts = seeds.into_iter().map(script).chain(archived.map(restored));
    let scripts = scripts.filter(|script| script.label().contains(&only));
    let scripts = scripts.map(|script| (run_name(&script), script));
    let mut tally = RunSummary::default();
    let ended = |_: &str, script: &RunScript, verdict| tally.add(script, verdict);
    Box::pin(run_all(scripts, ended)).await;
    tally.print();
    println!("failed runs are saved in {}", saved_runs_dir().display());
    // Write to stderr directly, so that the test runner does not capture this line.
    let took = started.elapsed().as_secs();
    let _ = writeln!(
        std::io::stderr(),
        "storm: {} seeds in {took} s",
        tally.count()
    );
    let wrong = &tally.failures;
    assert!(
        wrong.is_empty(),
        "{} went wrong:\n{}",
        wrong.len(),
        wrong.join("\n")
    );
}

/// Runs one script. If it fails and `SHRINK` is set, searches for a shorter script that fails in
/// the same way.
async fn reproduce(script: RunScript) {
    let name = run_name(&script);
    let verdict = run_one(script.clone(), name.clone()).await;
    println!("{} {}: {verdict:#?}", script.seed, script.label());
    let Some(wrong @ RunOutcome::Wrong(..)) = verdict else {
        return;
    };
    if env_number("SHRINK").is_some() {
        let short = Box::pin(shrink_script(script, &wrong, &name)).await;
        let path = saved_runs_dir().join(format!("{name}.storm"));
        short.write(&path);
        println!("{} statements: {}", short.steps.len(), path.display());
        for step in &short.steps {
            let (when, session, what) = (step.when, step.session, &step.what);
            println!("{when:?} {session} {what}: {}", step.sql);
        }
    }
    panic!(
        "the run failed; its files are saved in {}",
        saved_runs_dir().display()
    );
}

async fn shrink_script(script: RunScript, failure: &RunOutcome, name: &str) -> RunScript {
    let mut reducer = shrink::ScriptShrinker::new(script);
    loop {
        let next = reducer.next_candidates(concurrency());
        if next.is_empty() {
            return reducer.script;
        }
        let mut same = None;
        let named = |(i, script): (usize, &RunScript)| (format!("{name}try{i}"), script.clone());
        let ended = |name: &str, _: &RunScript, outcome: Option<RunOutcome>| {
            let _ = std::fs::remove_dir_all(saved_runs_dir().join(name));
            let (_, i) = name
                .rsplit_once("try")
                .expect("the name has the expected form");
            let i: usize = i.parse().expect("the name has the expected form");
            if outcome.is_some_and(|outcome| shrink::is_same_failure(failure, &outcome)) {
                same = Some(same.map_or(i, |first: usize| first.min(i)));
            }
        };
        run_all(next.iter().enumerate().map(named), ended).await;
        reducer.record_result(next, same);
    }
}

#[test]
fn seed_order_covers_all_engines_and_job_modes() {
    let all: BTreeSet<u64> = (0..2 * SEEDS_PER_CYCLE).map(seed_at).collect();
    assert!(all.into_iter().eq(1..=2 * SEEDS_PER_CYCLE));
    for first in 0..SEEDS_PER_CYCLE {
        let scripts =
            (first..first + 12).map(|index| generate::generate_script(seed_at(index), &[]));
        let scripts: Vec<RunScript> = scripts.collect();
        let modes: BTreeSet<_> = scripts.iter().map(|script| script.mode).collect();
        let froms: BTreeSet<_> = scripts
            .iter()
            .map(|script| script::engine_name(script.from))
            .collect();
        let tos: BTreeSet<_> = scripts
            .iter()
            .map(|script| script::engine_name(script.to))
            .collect();
        assert_eq!(
            (modes.len(), froms.len(), tos.len()),
            (3, 4, 4),
            "from {first} on"
        );
    }
}
