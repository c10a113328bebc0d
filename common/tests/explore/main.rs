//! Every reachable state of two-phase commit with few actors: the product's own `apply`, `intake`,
//! `decide`, `schedule`, `directives` and `reconcile`, around them models of a worker's units and of
//! a target. Breadth first, so a counterexample is a shortest one. In every state the invariants of
//! `check.rs` must hold; from every state a good end must be within reach without another fault, and
//! (where sessions may be killed) nothing may go round in circles for ever.
//!
//! What is left out: time (every wait may be over at once; "lost" may be said of a living worker),
//! batches within a load, tasks other than resolve (answered at once), Raft itself, rollbacks that
//! take long, a job that stops because of its eighth failure in a row.
//!
//! Bounds, with 12 kinds of faults (`world::Fault`), optimized build, one core, 38 s of CPU in all:
//!
//! | workers x partitions | faults | targets | states | transitions | depth | epochs |
//! |---|---|---|---|---|---|---|
//! | 2 x 1 | 2 | MariaDB | 743,918 | 2,474,307 | 60 | 5 |
//! | 2 x 1 | 1 | the other three | 7,000 to 8,000 each | 17,000 to 22,000 | 43 | 3 |
//! | 1 x 1 | 2 | all four | 117,000 to 137,000 each | 307,000 to 358,000 | 60 | 5 |
//! | 1 x 1 | 3 (zombie, cut, late) | MariaDB | 1,873,910 | 6,745,174 | 62 | 4 |
//! | 2 x 2 | 1 | MariaDB and held sessions (`large`: all four) | 210,000 to 338,000 each | 653,000 to 1,076,000 | 66 | 3 |
//! | 2 x 1, no right to KILL | 1 | all four | 6,000 to 7,000 each | 16,000 to 19,000 | 43 | 3 |
//!
//! `EXPLORE=large` raises these (2 x 1 to two faults at every target: 0.68 to 0.97 million states
//! each, holds, measured; three faults elsewhere: not measured yet). A debug build explores less.
//!
//! Found this way, both mended: a lease that was taken away and begun again, and a late resolve task
//! that ended a newer owner's transaction (`planted.rs` keeps them as `LeaseTwice`, `ResolveNewer`).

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

/// How far a run goes. A debug build is ten times slower.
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

/// First one whose prepared transactions last, and one that holds them open.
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

/// Nothing is broken anywhere, and a good end is within reach from everywhere.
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

/// A session of another user can't be killed: the fence alone must hold.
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

/// The deepest: three faults of the kinds that take a unit from its owner and hide what it did.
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
