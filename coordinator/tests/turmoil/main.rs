//! Tests the Raft layer under faults. The real consensus code, redb and tonic run on turmoil hosts
//! with simulated time, network and disks. Clients propose and read continuously. After each run,
//! no acknowledged entry may be missing, duplicated or reordered, and all members must have the
//! same state.
//!
//! `SEEDS=500 cargo test --workspace --test turmoil` runs more seeds than CI, and `SEED=17` replays
//! one. A seed determines the faults, the message delays and which unsynced writes survive a crash.
//! Runs are not fully deterministic, because the consensus library randomizes its election timeouts
//! and blocking disk I/O uses real threads. A failing seed usually fails again, but not always.

mod client;
mod fault_scenarios;
mod raft_invariants;
mod raft_member;
mod rng;
mod simulated_disk;
mod simulation;

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use common::base::fault_injection::Fault;

use self::fault_scenarios::{FAULT_POINTS, Scenario};
use self::raft_member::lock;
use self::simulation::RaftSimulation;

/// The default seeds, chosen so that every scenario runs at least once.
const DEFAULT_SEEDS: [u64; 9] = [0, 1, 4, 8, 9, 11, 13, 14, 20];
const THREADS: usize = 2;

#[derive(Default)]
struct RunTotals {
    runs: BTreeMap<Scenario, u64>,
    points_reached: BTreeMap<Fault, u64>,
    faults_injected: BTreeMap<String, u64>,
    acks: u64,
    violations: Vec<String>,
}

fn env_number(name: &str) -> Option<u64> {
    std::env::var(name).ok()?.parse().ok()
}

/// Runs the two scenarios of a seed. The second may start before the cluster has recovered from the
/// first.
fn run_seed(seed: u64, total: &Mutex<RunTotals>) {
    let started = Instant::now();
    let mut run = RaftSimulation::new(seed);
    let first = Scenario::ALL[seed as usize % Scenario::ALL.len()];
    let second = *run.rng.pick(Scenario::ALL).expect("there are scenarios");
    run.leader();
    run.advance(Duration::from_millis(500));
    first.play(&mut run);
    second.play(&mut run);
    run.recover_and_check();
    let acks = lock(&run.history.acks).len() as u64;
    let wrong = lock(&run.world.violations).clone();
    println!(
        "seed {seed}: {first:?}, {second:?}: {acks} acknowledged, {} unanswered, {} reads, \
         {} terms with a leader, {} restarts, {:.1} s in {:.1} s",
        run.history.unanswered.load(Ordering::Relaxed),
        run.history.reads.load(Ordering::Relaxed),
        run.terms_with_leader(),
        run.restarts,
        run.now().as_secs_f64(),
        started.elapsed().as_secs_f64(),
    );
    let mut total = lock(total);
    for scenario in [first, second] {
        *total.runs.entry(scenario).or_default() += 1;
    }
    for (fault, times) in lock(&run.world.points_reached).iter() {
        *total.points_reached.entry(*fault).or_default() += times;
    }
    for (fault, trap) in lock(&run.world.faults_injected).iter() {
        let trap = format!("{trap:?}");
        let trap = trap.split('(').next().unwrap_or_default();
        *total
            .faults_injected
            .entry(format!("{fault} {trap}"))
            .or_default() += 1;
    }
    total.acks += acks;
    for what in wrong.iter().take(10) {
        total
            .violations
            .push(format!("SEED={seed} ({first:?}, {second:?}): {what}"));
    }
}

#[test]
fn nothing_acknowledged_is_lost_and_all_members_agree() {
    let seeds: Vec<u64> = match (env_number("SEED"), env_number("SEEDS")) {
        (Some(seed), _) => vec![seed],
        (None, Some(count)) => (0..count).collect(),
        (None, None) => DEFAULT_SEEDS.to_vec(),
    };
    let next = AtomicUsize::new(0);
    let total = Mutex::new(RunTotals::default());
    std::thread::scope(|scope| {
        for _ in 0..THREADS {
            scope.spawn(|| {
                while let Some(seed) = seeds.get(next.fetch_add(1, Ordering::Relaxed)) {
                    run_seed(*seed, &total);
                }
            });
        }
    });
    let total = lock(&total);
    println!("runs: {:?}", total.runs);
    println!("points passed: {:?}", total.points_reached);
    println!("points struck: {:?}", total.faults_injected);
    println!("{} entries were acknowledged", total.acks);
    assert!(
        total.violations.is_empty(),
        "{}",
        total.violations.join("\n")
    );
    if seeds == DEFAULT_SEEDS {
        let played = total.runs.len();
        assert_eq!(played, Scenario::ALL.len(), "some scenarios did not run");
    }
    if seeds.len() > 1 {
        for point in FAULT_POINTS {
            assert!(
                total.points_reached.contains_key(&point),
                "fault point {point} was never reached"
            );
        }
    }
}
