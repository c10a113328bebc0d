//! Tests that the model checker detects each injected bug within its bounds, through the expected
//! invariant.
//!
//! If two safeguards are redundant, removing the first must cause no violation and removing both
//! must cause one. A shortest trace to each violation is printed.

use crate::graph::explore;
use crate::plant::Bug;
use crate::scene;
use crate::target::Dialect::{self, Held, Mariadb, Mysql, Postgres};
use crate::world::Fault;

/// A test case: injected bugs, target dialect, whether sessions can be killed, number of workers,
/// faults per run, and the invariant that must be violated ("" if another safeguard prevents a
/// violation).
type Planted = (&'static [Bug], Dialect, bool, u8, u8, &'static str);

const PLANTED: &[Planted] = &[
    (&[Bug::NoFence], Mariadb, true, 2, 1, "single_owner"),
    (&[Bug::NoFence], Mariadb, false, 2, 1, "single_owner"),
    (&[Bug::NoFence], Postgres, true, 2, 1, "single_owner"),
    (&[Bug::NoFence], Held, true, 2, 1, "single_owner"),
    // MySQL keeps a shared lock after XA PREPARE, but MariaDB does not (measured).
    (&[Bug::ShareLock], Mariadb, true, 2, 1, "single_owner"),
    (&[Bug::ShareLock], Mysql, true, 2, 1, ""),
    (
        &[Bug::CommitUndecided],
        Mariadb,
        true,
        2,
        0,
        "no_commit_without_decision",
    ),
    (
        &[Bug::CommitUndecided],
        Held,
        true,
        2,
        0,
        "no_commit_without_decision",
    ),
    (
        &[Bug::DecisionNotLogged],
        Mysql,
        true,
        2,
        0,
        "no_commit_without_decision",
    ),
    // XAER_NOTA is accurate if the transaction's session was killed first, and always on MySQL.
    (&[Bug::NotaIsDone], Mariadb, true, 2, 1, ""),
    (&[Bug::NotaIsDone], Mariadb, false, 2, 1, "exactly_once"),
    // The ledger's unique key rejects the second copy on every retry.
    (&[Bug::LedgerNotReread], Mariadb, true, 2, 1, "heals"),
    (
        &[Bug::LedgerNotReread, Bug::NoLedgerKey],
        Mariadb,
        true,
        2,
        1,
        "exactly_once",
    ),
    (
        &[Bug::LedgerNotReread, Bug::NoLedgerKey],
        Held,
        true,
        2,
        1,
        "exactly_once",
    ),
    // The row count check also detects the incomplete load.
    (&[Bug::NoPoison], Mariadb, true, 2, 1, ""),
    (
        &[Bug::NoPoison, Bug::NoRowCheck],
        Mariadb,
        true,
        2,
        1,
        "exactly_once",
    ),
    // PostgreSQL does not prepare a failed transaction. The list of prepared transactions reveals
    // this, and so does the "does not exist" error at commit.
    (
        &[Bug::NoPoison, Bug::NoRowCheck, Bug::NoTagCheck],
        Postgres,
        true,
        2,
        1,
        "",
    ),
    (
        &[
            Bug::NoPoison,
            Bug::NoRowCheck,
            Bug::NoTagCheck,
            Bug::NotaIsDone,
        ],
        Postgres,
        true,
        2,
        1,
        "exactly_once",
    ),
    (
        &[Bug::RollBackDecided],
        Mariadb,
        true,
        2,
        1,
        "decision_stable",
    ),
    // Regression: delayed directives made a worker copy again under a lease that it had already
    // prepared, reported and left.
    (&[Bug::LeaseTwice], Mysql, true, 2, 1, "decision_stable"),
    (&[Bug::NoResolve], Mysql, true, 2, 1, "heals"),
    // Regression: the resolve task of a failed job ran late, after the job was resumed.
    (&[Bug::ResolveNewer], Mysql, true, 2, 1, ""),
    (&[Bug::ResolveNewer], Mysql, true, 2, 2, "decision_stable"),
    (&[Bug::NoRecovery], Mariadb, true, 2, 1, "heals"),
    (
        &[Bug::DecisionIgnored],
        Mariadb,
        true,
        2,
        1,
        "decision_stable",
    ),
    (&[Bug::EpochIgnored], Mariadb, true, 1, 1, "decision_stable"),
];

#[test]
fn every_planted_bug_is_found() {
    let mut wrong = Vec::new();
    for (bugs, dialect, may_kill, workers, budget, finds) in PLANTED {
        let mut scene = scene(*dialect, *workers, 1, *budget);
        scene.server.may_kill = *may_kill;
        scene.server.bugs = bugs;
        if *budget > 1 {
            scene.faults = &[Fault::Permanent, Fault::Zombie];
        }
        let explored = explore(&scene);
        let found = explored.found.as_ref().map_or("", |found| found.invariant);
        let states = explored.states;
        println!("{bugs:?} at {dialect:?}, {budget} faults, {states} states: {found:?}");
        if let Some(found) = &explored.found {
            println!("{found}");
        }
        if found != *finds {
            wrong.push(format!("{bugs:?} at {dialect:?}: {found:?}, not {finds:?}"));
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}
