//! The storm: from one seed a schema, rows, and everything that can happen to them, at the source, before,
//! while and after a job copies it; then a judgement by the engines' own tools. See CONTRIBUTING.md.
//!
//!     SEEDS=1000 FROM=1 just storm
//!     SEED=7      one seed                    PAIR=mariadb-postgres-follow    only such (or a part of it)
//!     SCRIPT=…    a run that was kept         SHRINK=1                        and make it shorter
//!     JOBS=4      so many at once             KEEP=…                          where failed runs are kept
//!     RESTORE=1   every run goes through an archive, when all has happened
//!     PLAIN=1     draws no environment        PAIR=+standby               only runs in such an environment
//!     KNOWN=1     meets known faults too (`known/*.storm`)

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

/// Seeds that the tests of every change play.
const USUAL: u64 = 100;
/// Those that they play through an archive: one for each pair.
const RESTORED: Range<u64> = 112..128;
/// Seeds in a row that have each way of each pair once.
const WAYS: u64 = 48;

/// The seed at a place of an order in which a few in a row have all engines and all ways.
fn spread(place: u64) -> u64 {
    let (round, place) = (place / WAYS, place % WAYS);
    let (pair, way) = (place / 3, place % 3);
    1 + round * WAYS + way * 16 + (pair + way * 5) % 16
}

/// Of all tests here; they go with the process.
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

/// Runs at once.
fn jobs() -> usize {
    number("JOBS").unwrap_or(4) as usize
}

fn kept() -> PathBuf {
    match std::env::var_os("KEEP") {
        Some(dir) => PathBuf::from(dir),
        None => Path::new(env!("CARGO_TARGET_TMPDIR")).join("storm"),
    }
}

/// Of a run's databases, and of its folder when it is kept. A seed may be played through an archive too.
fn name(script: &Script) -> String {
    match script.way {
        Way::Restore => format!("restored{}", script.seed),
        _ => format!("seed{}", script.seed),
    }
}

/// One run in a folder of its own, which is kept if it went wrong. Runs at once have different names.
async fn one(script: Script, name: String) -> Option<Verdict> {
    // In memory, if that is where temporary files are: every step of a job waits until its log is on the disk.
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

/// Some at once, in their order; each is told as it ends.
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
    // Told whatever becomes of a test's output.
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

/// One run, and shorter ones while they go wrong as it does.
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
