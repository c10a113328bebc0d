//! Deterministic simulation of the control plane and two-phase commit.
//!
//! The seed determines the target dialect, the workers, the faults, their timing and all delays.
//! `SEEDS=n` runs n seeds (`just sim` runs 10,000), `SEED=n` replays one, and `TRACE=1` prints its
//! events.
//!
//! **Production code**: `State::apply`, `State::check`, `plan`, `schedule`, `decide`,
//! `intake`, `directives`, `reconcile`, the failure detector, the retry policy, partition ranges
//! and all limits.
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
//! Runs from seed [`FIRST_SEED`] on also have one to four source incidents: a switchover, a failover
//! that loses commits, a lost change log, an unusable log event, or a requested resync or repair. These
//! runs model the spool, a table without a key, a unique index, and the rows that CDC, the copy and
//! table syncs write.
//!
//! **Not modeled**: Raft, its log files and lagging followers (tested with the real openraft); SQL,
//! types and values (tested on real servers); a worker that pauses between checking its lease and
//! sending a statement; worker clock drift above 10% in lease timing; a target that loses committed
//! data; concurrent jobs.

mod coordinators;
mod databases;
mod decision_history;
mod event_loop;
mod fault_coverage;
mod faults;
#[path = "../support/fixtures.rs"]
mod fixtures;
mod injected_bugs;
mod invariants;
mod job_fixture;
mod job_stages;
mod message_delivery;
mod rng;
mod source_incidents;
mod workers;

use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};

use self::event_loop::Simulation;
use self::fault_coverage::FaultCoverage;
use self::injected_bugs::{BUG_CASES, BugSet, REDUNDANT_SAFEGUARDS};
use self::source_incidents::FIRST_SEED;

/// Default number of seeds, as run by CI. Debug builds run fewer.
const SEEDS: u64 = if cfg!(debug_assertions) { 500 } else { 3_000 };
/// Number of seeds that reliably covers every fault in every job stage.
const SEEDS_FOR_FULL_COVERAGE: u64 = 10_000;
/// Maximum number of seeds within which an injected bug must be detected.
const SEEDS_PER_BUG: u64 = 20_000;
/// Default and maximum number of seeds for testing a redundant safeguard. These runs are slow,
/// because the job may never finish.
const SEEDS_PER_LAYER: (u64, u64) = (40, 2_000);
/// Seeds that once revealed a bug. They always run first.
const REGRESSIONS: &str = include_str!("regressions.txt");

fn env_number(variable: &str) -> Option<u64> {
    std::env::var(variable).ok()?.parse().ok()
}

fn run_seed(
    seed: u64,
    bugs: BugSet,
    only: Option<&'static str>,
) -> (Result<(), event_loop::RunFailure>, FaultCoverage) {
    let mut world = Simulation::new(seed, bugs, only);
    let verdict = world.run();
    world.coverage.record_recoveries(&world.cluster.state);
    (verdict, world.coverage)
}

/// Runs `seeds` on all cores. Returns the fault coverage and the smallest failing seed, if any.
fn run_seeds(
    seeds: std::ops::Range<u64>,
    bugs: BugSet,
    only: Option<&'static str>,
) -> (FaultCoverage, Option<(u64, event_loop::RunFailure)>) {
    let next = AtomicU64::new(seeds.start);
    let found: Mutex<(FaultCoverage, Option<(u64, event_loop::RunFailure)>)> = Mutex::default();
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
                    let (verdict, coverage) = run_seed(seed, bugs, only);
                    let mut found = found.lock().expect("not poisoned");
                    found.0.merge(&coverage);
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

fn describe_failure(seed: u64, wrong: &event_loop::RunFailure) -> String {
    format!(
        "seed {seed} failed at {} ms: {:#?}\nreplay with: SEED={seed} cargo test --release \
         --workspace --test sim seeds",
        wrong.at, wrong.violations
    )
}

#[test]
fn seeds() {
    if let Some(seed) = env_number("SEED") {
        let (verdict, _) = run_seed(seed, BugSet::default(), None);
        if let Err(wrong) = verdict {
            panic!("{}", describe_failure(seed, &wrong));
        }
        return;
    }
    for line in REGRESSIONS.lines() {
        let seed = line
            .split_whitespace()
            .next()
            .and_then(|word| word.parse().ok());
        let Some(seed) = seed else { continue };
        if let (Err(wrong), _) = run_seed(seed, BugSet::default(), None) {
            panic!("{line}: {}", describe_failure(seed, &wrong));
        }
    }
    let count = env_number("SEEDS").unwrap_or(SEEDS);
    let (coverage, wrong) = run_seeds(0..count, BugSet::default(), None);
    println!("{coverage}");
    if let Some((seed, wrong)) = wrong {
        panic!("{}", describe_failure(seed, &wrong));
    }
    if count >= SEEDS_FOR_FULL_COVERAGE {
        assert_eq!(
            coverage.uncovered(),
            Vec::<String>::new(),
            "combinations of fault and job stage that no seed reached"
        );
    }
}

#[test]
fn seeds_with_source_incidents() {
    if env_number("SEED").is_some() {
        return;
    }
    let count = env_number("SEEDS").unwrap_or(SEEDS).div_ceil(4);
    let (coverage, wrong) = run_seeds(FIRST_SEED..FIRST_SEED + count, BugSet::default(), None);
    println!("{}", coverage.describe_incidents());
    if let Some((seed, wrong)) = wrong {
        panic!("{}", describe_failure(seed, &wrong));
    }
    assert!(count < 100 || (coverage.failed_over > 0 && coverage.resynced > 0));
}

#[test]
fn same_seed_reproduces_the_same_run() {
    for seed in (0..5).chain(FIRST_SEED..FIRST_SEED + 5) {
        let (mut first, mut second) = (
            Simulation::new(seed, BugSet::default(), None),
            Simulation::new(seed, BugSet::default(), None),
        );
        assert_eq!(first.run().is_ok(), second.run().is_ok());
        assert_eq!(
            (first.steps, first.now, &first.cluster.log),
            (second.steps, second.now, &second.cluster.log)
        );
    }
}

#[test]
fn every_injected_bug_is_detected() {
    let mut unnoticed = Vec::new();
    // `PLANT=KeepsLog` selects the cases whose bug names contain that text.
    let filter = std::env::var("PLANT").unwrap_or_default();
    for case in BUG_CASES {
        let bugs = format!("{:?}", case.bugs);
        if !bugs.contains(&filter) {
            continue;
        }
        for (checker, known) in case.detected_by {
            let noticed = |seeds| run_seeds(seeds, BugSet::from_slice(case.bugs), Some(checker)).1;
            // Search other seeds only if a model change has made the recorded seed pass.
            let first = if *known < FIRST_SEED { 0 } else { FIRST_SEED };
            match noticed(*known..known + 1).or_else(|| noticed(first..first + SEEDS_PER_BUG)) {
                Some((seed, wrong)) => {
                    let what = wrong.violations.first().map_or("", |what| what.as_str());
                    let what: String = what.chars().take(100).collect();
                    println!("{bugs:50} seed {seed:4}: {what}");
                }
                None => unnoticed.push(format!("{bugs} by {checker}")),
            }
        }
    }
    assert_eq!(
        unnoticed,
        Vec::<String>::new(),
        "injected bugs that were not detected"
    );
}

/// Each of several redundant safeguards must prevent violations on its own.
#[test]
fn each_redundant_safeguard_is_sufficient_alone() {
    let (few, max) = SEEDS_PER_LAYER;
    let count = env_number("SEEDS").map_or(few, |seeds| (seeds / 5).min(max));
    let mut noticed = Vec::new();
    for layer in REDUNDANT_SAFEGUARDS {
        let checker = Some(layer.asked).filter(|checker| !checker.is_empty());
        let (_, wrong) = run_seeds(0..count, BugSet::from_slice(layer.without), checker);
        let without = format!("{:?}", layer.without);
        println!("without {without:45} covered by {}", layer.covered_by);
        if let Some((seed, wrong)) = wrong {
            noticed.push(format!("{without}, seed {seed}: {:?}", wrong.violations));
        }
    }
    assert_eq!(
        noticed,
        Vec::<String>::new(),
        "safeguards that are not sufficient alone"
    );
}
