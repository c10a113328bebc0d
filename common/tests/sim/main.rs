//! Deterministic simulation of the control plane and two-phase commit.
//!
//! The seed determines the target dialect, the workers, the faults, their timing and all delays.
//! `SEEDS=n` runs n seeds (`just sim` runs 10,000), `SEED=n` replays one, and `TRACE=1` prints its
//! events.
//!
//! **Production code**: `State::apply`, `State::check`, `plan`, `schedule`, `decide`, `intake`,
//! `directives`, `reconcile`, the failure detector, the retry policy, partition ranges and all
//! limits.
//!
//! **Modeled**, one statement at a time: workers (processes, work units, signals, numbered reports
//! and their acknowledgement, revoked leases); each direction of the links between workers and
//! coordinators and among coordinators; leaders that are unaware of being deposed, proposals with
//! unknown outcome, membership changes and snapshots; the target's sessions, transactions, locks,
//! fence, ledger and rows in five dialects measured on real servers.
//!
//! A run has a safety phase with one to five faults, often concurrent, and then a fault-free phase
//! in which the job must finish. Invariant checkers observe the system after every step and every
//! Raft log entry. Injected bugs test the checkers themselves.
//!
//! **Not modeled**: Raft, its log files and lagging followers (tested with the real openraft); SQL,
//! types and values (tested on real servers); a worker that pauses between checking its lease and
//! sending a statement; worker clock drift above 10% in lease timing; a target that loses committed
//! data; concurrent jobs. For CDC, the change log, start position, checkpoints and fence are
//! modeled, but rows and keys are not.

mod changes;
mod chase;
mod checkers;
mod cluster;
mod coverage;
mod delivery;
mod dialect;
mod errand;
mod faults;
mod leader;
mod log;
mod members;
mod memory;
mod moment;
mod plant;
mod process;
mod rng;
mod rows;
mod scene;
mod target;
mod unit;
mod wire;
mod work;
mod world;

use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};

use coverage::Coverage;
use plant::{Bugs, LAYERS, PLANTS};
use world::World;

/// Default number of seeds, as run by CI. Debug builds run fewer.
const SEEDS: u64 = if cfg!(debug_assertions) { 500 } else { 3_000 };
/// Number of seeds that reliably covers every fault in every job stage.
const SEEDS_FOR_ALL_CELLS: u64 = 10_000;
/// Maximum number of seeds within which an injected bug must be detected.
const SEEDS_PER_BUG: u64 = 20_000;
/// Default and maximum number of seeds for testing a redundant safeguard. These runs are slow,
/// because the job may never finish.
const SEEDS_PER_LAYER: (u64, u64) = (40, 2_000);
/// Seeds that once revealed a bug. They always run first.
const REGRESSIONS: &str = include_str!("regressions.txt");

fn number(variable: &str) -> Option<u64> {
    std::env::var(variable).ok()?.parse().ok()
}

fn run(seed: u64, bugs: Bugs, only: Option<&'static str>) -> (Result<(), world::Wrong>, Coverage) {
    let mut world = World::new(seed, bugs, only);
    let verdict = world.run();
    (verdict, world.coverage)
}

/// Runs `seeds` on all cores. Returns the fault coverage and the smallest failing seed, if any.
fn sweep(
    seeds: std::ops::Range<u64>,
    bugs: Bugs,
    only: Option<&'static str>,
) -> (Coverage, Option<(u64, world::Wrong)>) {
    let next = AtomicU64::new(seeds.start);
    let found: Mutex<(Coverage, Option<(u64, world::Wrong)>)> = Mutex::default();
    let threads = std::thread::available_parallelism().map_or(2, usize::from);
    std::thread::scope(|scope| {
        for _ in 0..threads {
            scope.spawn(|| {
                loop {
                    let seed = next.fetch_add(1, Ordering::Relaxed);
                    let over = found
                        .lock()
                        .expect("not poisoned")
                        .1
                        .as_ref()
                        .is_some_and(|(wrong, _)| *wrong < seed);
                    if seed >= seeds.end || over {
                        return;
                    }
                    let (verdict, coverage) = run(seed, bugs, only);
                    let mut found = found.lock().expect("not poisoned");
                    found.0.add(&coverage);
                    if let Err(wrong) = verdict
                        && found.1.as_ref().is_none_or(|(known, _)| seed < *known)
                    {
                        found.1 = Some((seed, wrong));
                    }
                }
            });
        }
    });
    found.into_inner().expect("not poisoned")
}

fn report(seed: u64, wrong: &world::Wrong) -> String {
    format!(
        "seed {seed} failed at {} ms: {:#?}\nreplay with: SEED={seed} cargo test --release \
         --workspace --test sim seeds",
        wrong.at, wrong.what
    )
}

#[test]
fn seeds() {
    if let Some(seed) = number("SEED") {
        let (verdict, _) = run(seed, Bugs::default(), None);
        if let Err(wrong) = verdict {
            panic!("{}", report(seed, &wrong));
        }
        return;
    }
    for line in REGRESSIONS.lines() {
        let seed = line
            .split_whitespace()
            .next()
            .and_then(|word| word.parse().ok());
        let Some(seed) = seed else { continue };
        if let (Err(wrong), _) = run(seed, Bugs::default(), None) {
            panic!("{line}: {}", report(seed, &wrong));
        }
    }
    let count = number("SEEDS").unwrap_or(SEEDS);
    let (coverage, wrong) = sweep(0..count, Bugs::default(), None);
    println!("{coverage}");
    if let Some((seed, wrong)) = wrong {
        panic!("{}", report(seed, &wrong));
    }
    if count >= SEEDS_FOR_ALL_CELLS {
        assert_eq!(
            coverage.empty(),
            Vec::<String>::new(),
            "combinations of fault and job stage that no seed reached"
        );
    }
}

#[test]
fn a_seed_repeats_itself() {
    for seed in 0..5 {
        let (mut first, mut second) = (
            World::new(seed, Bugs::default(), None),
            World::new(seed, Bugs::default(), None),
        );
        assert_eq!(first.run().is_ok(), second.run().is_ok());
        assert_eq!(
            (first.steps, first.now, &first.cluster.log),
            (second.steps, second.now, &second.cluster.log)
        );
    }
}

#[test]
fn every_planted_bug_is_found() {
    let mut unnoticed = Vec::new();
    // `PLANT=KeepsLog` selects the cases whose bug names contain that text.
    let wanted = std::env::var("PLANT").unwrap_or_default();
    for plant in PLANTS {
        let bugs = format!("{:?}", plant.bugs);
        if !bugs.contains(&wanted) {
            continue;
        }
        for (checker, known) in plant.noticed_by {
            let noticed = |seeds| sweep(seeds, Bugs::of(plant.bugs), Some(checker)).1;
            // Search other seeds only if a model change has made the recorded seed pass.
            match noticed(*known..known + 1).or_else(|| noticed(0..SEEDS_PER_BUG)) {
                Some((seed, wrong)) => {
                    let what = wrong.what.first().map_or("", |what| what.as_str());
                    let what: String = what.chars().take(100).collect();
                    println!("{bugs:50} seed {seed:4}: {what}");
                }
                None => unnoticed.push(format!("{bugs} by {checker}")),
            }
        }
    }
    assert_eq!(unnoticed, Vec::<String>::new(), "injected bugs that were not detected");
}

/// Each of several redundant safeguards must prevent violations on its own.
#[test]
fn what_is_covered_by_another_layer_is_not_noticed() {
    let (few, most) = SEEDS_PER_LAYER;
    let count = number("SEEDS").map_or(few, |seeds| (seeds / 5).min(most));
    let mut noticed = Vec::new();
    for layer in LAYERS {
        let asked = Some(layer.asked).filter(|asked| !asked.is_empty());
        let (_, wrong) = sweep(0..count, Bugs::of(layer.without), asked);
        let without = format!("{:?}", layer.without);
        println!("without {without:45} covered by {}", layer.covered_by);
        if let Some((seed, wrong)) = wrong {
            noticed.push(format!("{without}, seed {seed}: {:?}", wrong.what));
        }
    }
    assert_eq!(
        noticed,
        Vec::<String>::new(),
        "safeguards that are not sufficient alone"
    );
}
