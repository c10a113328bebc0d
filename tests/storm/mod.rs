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

mod advice;
mod ddl;
mod dump;
mod environment;
mod generate;
mod known;
mod model;
mod notes;
mod own;
mod place;
mod play;
mod run;
mod script;
mod servers;
mod shrink;
mod tally;
mod types;
mod writes;

use std::collections::BTreeSet;
use std::io::Write;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::OnceLock;
use std::time::Instant;

use tokio::runtime::Handle;
use tokio::task::JoinSet;

use environment::Environment;
use run::Verdict;
use script::{Script, Way};
use servers::Servers;
use tally::Tally;

/// The number of seeds that the regular test suite runs.
const USUAL: u64 = 100;
/// The seeds that the regular test suite runs through an archive, one per engine pair.
const RESTORED: Range<u64> = 112..128;
/// The number of consecutive seeds that cover each combination of engine pair and job mode once.
const WAYS: u64 = 48;

/// Returns the seed at the given index of an ordering in which a few consecutive entries cover all
/// engines and job modes.
fn spread(place: u64) -> u64 {
    let (round, place) = (place / WAYS, place % WAYS);
    let (pair, way) = (place / 3, place % 3);
    1 + round * WAYS + way * 16 + (pair + way * 5) % 16
}

/// Returns the server pool that all randomized runs share. The servers stop when the process exits.
fn servers() -> &'static Servers {
    static SERVERS: OnceLock<Servers> = OnceLock::new();
    SERVERS.get_or_init(Servers::default)
}

fn number(name: &str) -> Option<u64> {
    let text = std::env::var(name).ok()?;
    match text.parse() {
        Ok(number) => Some(number),
        Err(_) => panic!("{name}={text} is not a number"),
    }
}

fn with_environment(mut script: Script) -> Script {
    if std::env::var_os("PLAIN").is_none() {
        script.environment = Environment::draw(&script);
    }
    script
}

/// Returns the number of concurrent runs.
fn jobs() -> usize {
    number("JOBS").unwrap_or(4) as usize
}

fn kept() -> PathBuf {
    match std::env::var_os("KEEP") {
        Some(dir) => PathBuf::from(dir),
        None => Path::new(env!("CARGO_TARGET_TMPDIR")).join("storm"),
    }
}

/// Returns the name used for a run's databases and saved directory. Restore runs have their own
/// prefix, because the same seed may also run without an archive.
fn name(script: &Script) -> String {
    match script.way {
        Way::Restore => format!("restored{}", script.seed),
        _ => format!("seed{}", script.seed),
    }
}

/// Executes one run in its own directory, which is saved on failure. Concurrent runs must have
/// different names.
async fn one(script: Script, name: String) -> Option<Verdict> {
    // Use the temporary directory, which may be in memory, because every step of a job waits for
    // the Raft log to be flushed.
    let played = tempfile::Builder::new().prefix("sterna-storm-").tempdir();
    let played = played.expect("writable");
    let dir = played.path().join(&name);
    let (at, called) = (dir.clone(), name.clone());
    let ran = tokio::task::spawn_blocking(move || {
        let run = Box::pin(run::run(&script, servers(), &at, &called));
        Handle::current().block_on(run)
    });
    let verdict = match ran.await {
        Ok(verdict) => verdict?,
        Err(error) => Verdict::Wrong("judge".to_owned(), error.to_string()),
    };
    if let Verdict::Wrong(what, told) = &verdict {
        std::fs::write(dir.join("verdict"), format!("{what}\n{told}")).expect("writable");
    }
    if matches!(verdict, Verdict::Wrong(..)) || std::env::var_os("KEEP_ALL").is_some() {
        keep(&dir, &kept().join(&name)).await;
    }
    Some(verdict)
}

async fn keep(dir: &Path, to: &Path) {
    let _ = std::fs::remove_dir_all(to);
    std::fs::create_dir_all(kept()).expect("writable");
    let mut copy = tokio::process::Command::new("cp");
    let copied = copy.arg("-r").args([dir, to]).status().await;
    let copied = copied.expect("cp runs");
    assert!(copied.success(), "{} can't be kept", dir.display());
}

/// Starts the scripts in order with bounded concurrency, and calls `ended` as each finishes.
async fn all(
    scripts: impl Iterator<Item = (String, Script)>,
    mut ended: impl FnMut(&str, &Script, Option<Verdict>),
) {
    let mut running = JoinSet::new();
    for (name, script) in scripts {
        while running.len() >= jobs()
            && let Some(result) = running.join_next().await
        {
            let (name, script, verdict): (String, Script, _) = result.expect("a run should not panic");
            ended(&name, &script, verdict);
        }
        running.spawn(async move {
            let verdict = one(script.clone(), name.clone()).await;
            (name, script, verdict)
        });
    }
    while let Some(result) = running.join_next().await {
        let (name, script, verdict) = result.expect("a run should not panic");
        ended(&name, &script, verdict);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn storm() {
    if let Some(path) = std::env::var_os("SCRIPT") {
        return Box::pin(again(Script::read(Path::new(&path)))).await;
    }
    let known = match std::env::var_os("KNOWN") {
        Some(_) => Vec::new(),
        None => known::all(),
    };
    let restored = |seed| {
        with_environment(Script {
            way: Way::Restore,
            ..generate::script(seed, &known)
        })
    };
    let script = |seed| match std::env::var_os("RESTORE") {
        Some(_) => restored(seed),
        None => with_environment(generate::script(seed, &known)),
    };
    if let Some(seed) = number("SEED") {
        return Box::pin(again(script(seed))).await;
    }
    let (started, only) = (Instant::now(), std::env::var("PAIR").unwrap_or_default());
    let (seeds, archived): (Vec<u64>, _) = match number("SEEDS") {
        Some(count) => {
            let seeds = number("FROM").unwrap_or(1)..;
            (seeds.take(count as usize).collect(), 0..0)
        }
        None => ((0..USUAL).map(spread).collect(), RESTORED),
    };
    let scripts = seeds.into_iter().map(script).chain(archived.map(restored));
    let scripts = scripts.filter(|script| script.pair().contains(&only));
    let scripts = scripts.map(|script| (name(&script), script));
    let mut tally = Tally::default();
    let ended = |_: &str, script: &Script, verdict| tally.add(script, verdict);
    Box::pin(all(scripts, ended)).await;
    tally.print();
    println!("failed runs are saved in {}", kept().display());
    // Write to stderr directly, so that the test runner does not capture this line.
    let took = started.elapsed().as_secs();
    let _ = writeln!(
        std::io::stderr(),
        "storm: {} seeds in {took} s",
        tally.count()
    );
    let wrong = &tally.wrong;
    assert!(
        wrong.is_empty(),
        "{} went wrong:\n{}",
        wrong.len(),
        wrong.join("\n")
    );
}

/// Runs one script. If it fails and `SHRINK` is set, searches for a shorter script that fails in
/// the same way.
async fn again(script: Script) {
    let name = name(&script);
    let verdict = one(script.clone(), name.clone()).await;
    println!("{} {}: {verdict:#?}", script.seed, script.pair());
    let Some(wrong @ Verdict::Wrong(..)) = verdict else {
        return;
    };
    if number("SHRINK").is_some() {
        let short = Box::pin(shorter(script, &wrong, &name)).await;
        let path = kept().join(format!("{name}.storm"));
        short.write(&path);
        println!("{} statements: {}", short.steps.len(), path.display());
        for step in &short.steps {
            let (when, session, what) = (step.when, step.session, &step.what);
            println!("{when:?} {session} {what}: {}", step.sql);
        }
    }
    panic!("the run failed; its files are saved in {}", kept().display());
}

async fn shorter(script: Script, wrong: &Verdict, name: &str) -> Script {
    let mut reducer = shrink::Reducer::new(script);
    loop {
        let next = reducer.next(jobs());
        if next.is_empty() {
            return reducer.script;
        }
        let mut same = None;
        let named = |(i, script): (usize, &Script)| (format!("{name}try{i}"), script.clone());
        let ended = |name: &str, _: &Script, came: Option<Verdict>| {
            let _ = std::fs::remove_dir_all(kept().join(name));
            let (_, i) = name.rsplit_once("try").expect("named so");
            let i: usize = i.parse().expect("named so");
            if came.is_some_and(|came| shrink::is_same(wrong, &came)) {
                same = Some(same.map_or(i, |first: usize| first.min(i)));
            }
        };
        all(next.iter().enumerate().map(named), ended).await;
        reducer.came(next, same);
    }
}

#[test]
fn every_way_has_its_turn() {
    let all: BTreeSet<u64> = (0..2 * WAYS).map(spread).collect();
    assert!(all.into_iter().eq(1..=2 * WAYS));
    for first in 0..WAYS {
        let near = (first..first + 12).map(|place| generate::script(spread(place), &[]));
        let near: Vec<Script> = near.collect();
        let ways: BTreeSet<_> = near.iter().map(|script| script.way).collect();
        let froms: BTreeSet<_> = near
            .iter()
            .map(|script| script::name(script.from))
            .collect();
        let tos: BTreeSet<_> = near.iter().map(|script| script::name(script.to)).collect();
        assert_eq!(
            (ways.len(), froms.len(), tos.len()),
            (3, 4, 4),
            "from {first} on"
        );
    }
}
