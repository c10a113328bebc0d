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

mod check;
mod control;
mod graph;
mod job;
mod plant;
mod planted;
mod process;
mod resolve;
mod target;
mod tell;
mod unit;
mod world;

use graph::{Explored, explore};
use target::{Dialect, Server};
use world::{Fault, Scene};

/// The size of the state space to explore. A debug build is ten times slower.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Size {
    Debug,
    Usual,
    Large,
}

fn size() -> Size {
    match std::env::var("EXPLORE").as_deref() {
        Ok("large") => Size::Large,
        _ if cfg!(debug_assertions) => Size::Debug,
        _ => Size::Usual,
    }
}

/// All target dialects. The first has durable prepared transactions, and the second holds
/// transactions open instead.
const DIALECTS: [Dialect; 4] = [
    Dialect::Mariadb,
    Dialect::Held,
    Dialect::Mysql,
    Dialect::Postgres,
];

fn scene(dialect: Dialect, workers: u8, partitions: u8, budget: u8) -> Scene {
    Scene {
        server: Server {
            dialect,
            may_kill: true,
            bugs: &[],
        },
        workers,
        partitions,
        faults: &Fault::ALL,
        budget,
    }
}

/// Asserts that no state violates an invariant and that every state can reach a valid final state.
fn holds(scene: &Scene) -> Explored {
    let explored = explore(scene);
    let Scene {
        server,
        workers,
        partitions,
        budget,
        ..
    } = scene;
    let kill = if server.may_kill {
        ""
    } else {
        ", no KILL privilege"
    };
    let name = format!(
        "{:?}{kill}, {workers} workers, {partitions} partitions, {budget} of {} faults",
        server.dialect,
        scene.faults.len()
    );
    println!("{name}: {explored}");
    if let Some(found) = &explored.found {
        panic!("{name}: {found}");
    }
    assert!(explored.good_ends > 0, "{name}: no valid final state is reachable");
    explored
}

#[test]
fn two_workers_and_any_faults() {
    for dialect in DIALECTS {
        let budget = match (size(), dialect) {
            (Size::Large, _) | (Size::Usual, Dialect::Mariadb) => 2,
            _ => 1,
        };
        let explored = holds(&scene(dialect, 2, 1, budget));
        assert_eq!(explored.circling, 0, "a livelock is possible");
    }
}

#[test]
fn one_worker_is_its_own_zombie() {
    for dialect in DIALECTS {
        let budget = match size() {
            Size::Debug => 1,
            Size::Usual => 2,
            Size::Large => 3,
        };
        let explored = holds(&scene(dialect, 1, 1, budget));
        assert_eq!(explored.circling, 0, "a livelock is possible");
    }
}

#[test]
fn two_partitions_do_not_disturb_each_other() {
    let dialects = match size() {
        Size::Debug => &DIALECTS[..1],
        Size::Usual => &DIALECTS[..2],
        Size::Large => &DIALECTS[..],
    };
    for dialect in dialects {
        let workers = match size() {
            Size::Debug => 1,
            Size::Usual | Size::Large => 2,
        };
        holds(&scene(*dialect, workers, 2, 1));
    }
}

/// Sessions of another user cannot be killed, so the fence alone must ensure safety.
#[test]
fn without_the_right_to_kill_the_fence_holds() {
    for dialect in DIALECTS {
        let mut scene = scene(dialect, 2, 1, 1);
        scene.server.may_kill = false;
        if size() == Size::Large {
            scene.budget = 2;
        }
        holds(&scene);
    }
}

/// The deepest search: three faults of the kinds that revoke a lease or hide the outcome of a
/// statement.
#[test]
fn three_faults_of_the_worst_kinds() {
    let workers = match size() {
        Size::Debug | Size::Usual => 1,
        Size::Large => 2,
    };
    let mut scene = scene(Dialect::Mariadb, workers, 1, 3);
    scene.faults = &[Fault::Zombie, Fault::Cut, Fault::Late];
    if size() == Size::Debug {
        scene.budget = 2;
    }
    holds(&scene);
}
