//! Exhaustive model checking of two-phase commit with few workers and partitions.
//!
//! The production `apply`, `intake`, `decide`, `schedule`, `directives` and `reconcile` run against
//! models of a worker's work units and of a target. The search is breadth first, so counterexamples
//! have minimal length. The safety invariants must hold in every state, every state must be able to
//! reach a valid final state without another fault, and, if sessions can be killed, there must be
//! no livelock.
//!
//! Not modeled: time (any wait may expire immediately, and a live worker may be declared lost),
//! batches within a load, tasks other than Resolve (they complete immediately), Raft, slow
//! rollbacks, and a job that stops after its eighth consecutive failure.
//!
//! Bounds with all 12 fault kinds, in an optimized build on one core (38 s of CPU time in total):
//!
//! | workers x partitions | faults | targets | states | transitions | depth | epochs |
//! |---|---|---|---|---|---|---|
//! | 2 x 1 | 2 | MariaDB | 743,918 | 2,474,307 | 60 | 5 |
//! | 2 x 1 | 1 | the other three | 7,000 to 8,000 each | 17,000 to 22,000 | 43 | 3 |
//! | 1 x 1 | 2 | all four | 117,000 to 137,000 each | 307,000 to 358,000 | 60 | 5 |
//! | 1 x 1 | 3 (zombie, cut, late) | MariaDB | 1,873,910 | 6,745,174 | 62 | 4 |
//! | 2 x 2 | 1 | MariaDB and held sessions (`large`: all four) | 210,000 to 338,000 each | 653,000 to 1,076,000 | 66 | 3 |
//! | 2 x 1, no KILL privilege | 1 | all four | 6,000 to 7,000 each | 16,000 to 19,000 | 43 | 3 |
//!
//! `EXPLORE=large` raises these bounds. 2 x 1 with two faults passes on every target, with 0.68 to
//! 0.97 million states each; the additional runs with three faults have not been measured. A debug
//! build uses smaller bounds.
//!
//! The checker found two bugs, both fixed and kept as injected bugs: a revoked lease was started
//! again (`LeaseTwice`), and a late resolve task ended a newer owner's transaction
//! (`ResolveNewer`).

mod bug_detection;
mod control_plane;
#[path = "../support/fixtures.rs"]
mod fixtures;
mod global_state;
mod injected_bugs;
mod invariants;
mod job_fixture;
mod resolve_task;
mod state_search;
mod target_model;
mod trace_format;
mod work_unit;
mod worker_model;

use self::global_state::{FaultKind, Scenario};
use self::state_search::{Exploration, explore};
use self::target_model::{ServerConfig, TargetDialect};

/// The size of the state space to explore. A debug build is ten times slower.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum SearchSize {
    Debug,
    Usual,
    Large,
}

fn search_size() -> SearchSize {
    match std::env::var("EXPLORE").as_deref() {
        Ok("large") => SearchSize::Large,
        _ if cfg!(debug_assertions) => SearchSize::Debug,
        _ => SearchSize::Usual,
    }
}

/// All target dialects. The first has durable prepared transactions, and the second holds
/// transactions open instead.
const DIALECTS: [TargetDialect; 4] = [
    TargetDialect::Mariadb,
    TargetDialect::Held,
    TargetDialect::Mysql,
    TargetDialect::Postgres,
];

fn new_scenario(dialect: TargetDialect, workers: u8, partitions: u8, budget: u8) -> Scenario {
    Scenario {
        server: ServerConfig {
            dialect,
            may_kill: true,
            bugs: &[],
        },
        workers,
        partitions,
        faults: &FaultKind::ALL,
        budget,
    }
}

/// Asserts that no state violates an invariant and that every state can reach a valid final state.
fn assert_safe_and_live(scenario: &Scenario) -> Exploration {
    let explored = explore(scenario);
    let Scenario {
        server,
        workers,
        partitions,
        budget,
        ..
    } = scenario;
    let kill = if server.may_kill {
        ""
    } else {
        ", no KILL privilege"
    };
    let name = format!(
        "{:?}{kill}, {workers} workers, {partitions} partitions, {budget} of {} faults",
        server.dialect,
        scenario.faults.len()
    );
    println!("{name}: {explored}");
    if let Some(found) = &explored.counterexample {
        panic!("{name}: {found}");
    }
    assert!(
        explored.final_states > 0,
        "{name}: no valid final state is reachable"
    );
    explored
}

#[test]
fn invariants_hold_with_two_workers_and_any_fault() {
    for dialect in DIALECTS {
        let budget = match (search_size(), dialect) {
            (SearchSize::Large, _) | (SearchSize::Usual, TargetDialect::Mariadb) => 2,
            _ => 1,
        };
        let explored = assert_safe_and_live(&new_scenario(dialect, 2, 1, budget));
        assert_eq!(explored.cyclic_states, 0, "a livelock is possible");
    }
}

#[test]
fn invariants_hold_when_a_worker_races_its_own_stale_units() {
    for dialect in DIALECTS {
        let budget = match search_size() {
            SearchSize::Debug => 1,
            SearchSize::Usual => 2,
            SearchSize::Large => 3,
        };
        let explored = assert_safe_and_live(&new_scenario(dialect, 1, 1, budget));
        assert_eq!(explored.cyclic_states, 0, "a livelock is possible");
    }
}

#[test]
fn two_partitions_do_not_interfere() {
    let dialects = match search_size() {
        SearchSize::Debug => &DIALECTS[..1],
        SearchSize::Usual => &DIALECTS[..2],
        SearchSize::Large => &DIALECTS[..],
    };
    for dialect in dialects {
        let workers = match search_size() {
            SearchSize::Debug => 1,
            SearchSize::Usual | SearchSize::Large => 2,
        };
        assert_safe_and_live(&new_scenario(*dialect, workers, 2, 1));
    }
}

/// Sessions of another user cannot be killed, so the fence alone must ensure safety.
#[test]
fn fence_is_sufficient_without_the_kill_privilege() {
    for dialect in DIALECTS {
        let mut scenario = new_scenario(dialect, 2, 1, 1);
        scenario.server.may_kill = false;
        if search_size() == SearchSize::Large {
            scenario.budget = 2;
        }
        assert_safe_and_live(&scenario);
    }
}

/// The deepest search: three faults of the kinds that revoke a lease or hide the outcome of a
/// statement.
#[test]
fn invariants_hold_with_three_lease_and_connection_faults() {
    let workers = match search_size() {
        SearchSize::Debug | SearchSize::Usual => 1,
        SearchSize::Large => 2,
    };
    let mut scenario = new_scenario(TargetDialect::Mariadb, workers, 1, 3);
    scenario.faults = &[FaultKind::Zombie, FaultKind::Cut, FaultKind::Late];
    if search_size() == SearchSize::Debug {
        scenario.budget = 2;
    }
    assert_safe_and_live(&scenario);
}
