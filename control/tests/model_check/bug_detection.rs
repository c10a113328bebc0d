//! Tests that the model checker detects each injected bug within its bounds, through the expected
//! invariant.
//!
//! If two safeguards are redundant, removing the first must cause no violation and removing both
//! must cause one. A shortest trace to each violation is printed.

use crate::global_state::FaultKind;
use crate::injected_bugs::InjectedBug;
use crate::new_scenario;
use crate::state_search::explore;
use crate::target_model::TargetDialect::{self, Held, Mariadb, Mysql, Postgres};

/// A test case: injected bugs, target dialect, whether sessions can be killed, number of workers,
/// faults per run, and the invariant that must be violated ("" if another safeguard prevents a
/// violation).
type BugCase = (
    &'static [InjectedBug],
    TargetDialect,
    bool,
    u8,
    u8,
    &'static str,
);

const BUG_CASES: &[BugCase] = &[
    (&[InjectedBug::NoFence], Mariadb, true, 2, 1, "single_owner"),
    (
        &[InjectedBug::NoFence],
        Mariadb,
        false,
        2,
        1,
        "single_owner",
    ),
    (
        &[InjectedBug::NoFence],
        Postgres,
        true,
        2,
        1,
        "single_owner",
    ),
    (&[InjectedBug::NoFence], Held, true, 2, 1, "single_owner"),
    // MySQL keeps a shared lock after XA PREPARE, but MariaDB does not (measured).
    (
        &[InjectedBug::ShareLock],
        Mariadb,
        true,
        2,
        1,
        "single_owner",
    ),
    (&[InjectedBug::ShareLock], Mysql, true, 2, 1, ""),
    (
        &[InjectedBug::CommitUndecided],
        Mariadb,
        true,
        2,
        0,
        "no_commit_without_decision",
    ),
    (
        &[InjectedBug::CommitUndecided],
        Held,
        true,
        2,
        0,
        "no_commit_without_decision",
    ),
    (
        &[InjectedBug::DecisionNotLogged],
        Mysql,
        true,
        2,
        0,
        "no_commit_without_decision",
    ),
    // XAER_NOTA is accurate if the transaction's session was killed first, and always on MySQL.
    (&[InjectedBug::NotaIsDone], Mariadb, true, 2, 1, ""),
    (
        &[InjectedBug::NotaIsDone],
        Mariadb,
        false,
        2,
        1,
        "exactly_once",
    ),
    // The ledger's unique key rejects the second copy on every retry.
    (
        &[InjectedBug::LedgerNotReread],
        Mariadb,
        true,
        2,
        1,
        "liveness",
    ),
    (
        &[InjectedBug::LedgerNotReread, InjectedBug::NoLedgerKey],
        Mariadb,
        true,
        2,
        1,
        "exactly_once",
    ),
    (
        &[InjectedBug::LedgerNotReread, InjectedBug::NoLedgerKey],
        Held,
        true,
        2,
        1,
        "exactly_once",
    ),
    // The row count check also detects the incomplete load.
    (&[InjectedBug::NoPoison], Mariadb, true, 2, 1, ""),
    (
        &[InjectedBug::NoPoison, InjectedBug::NoRowCheck],
        Mariadb,
        true,
        2,
        1,
        "exactly_once",
    ),
    // PostgreSQL does not prepare a failed transaction. The list of prepared transactions reveals
    // this, and so does the "does not exist" error at commit.
    (
        &[
            InjectedBug::NoPoison,
            InjectedBug::NoRowCheck,
            InjectedBug::NoTagCheck,
        ],
        Postgres,
        true,
        2,
        1,
        "",
    ),
    (
        &[
            InjectedBug::NoPoison,
            InjectedBug::NoRowCheck,
            InjectedBug::NoTagCheck,
            InjectedBug::NotaIsDone,
        ],
        Postgres,
        true,
        2,
        1,
        "exactly_once",
    ),
    (
        &[InjectedBug::RollBackDecided],
        Mariadb,
        true,
        2,
        1,
        "decision_stable",
    ),
    // Regression: delayed directives made a worker copy again under a lease that it had already
    // prepared, reported and left.
    (
        &[InjectedBug::LeaseTwice],
        Mysql,
        true,
        2,
        1,
        "decision_stable",
    ),
    (&[InjectedBug::NoResolve], Mysql, true, 2, 1, "liveness"),
    // Regression: the resolve task of a failed job ran late, after the job was resumed.
    (&[InjectedBug::ResolveNewer], Mysql, true, 2, 1, ""),
    (
        &[InjectedBug::ResolveNewer],
        Mysql,
        true,
        2,
        2,
        "decision_stable",
    ),
    (&[InjectedBug::NoRecovery], Mariadb, true, 2, 1, "liveness"),
    (
        &[InjectedBug::DecisionIgnored],
        Mariadb,
        true,
        2,
        1,
        "decision_stable",
    ),
    (
        &[InjectedBug::EpochIgnored],
        Mariadb,
        true,
        1,
        1,
        "decision_stable",
    ),
];

#[test]
fn every_injected_bug_is_detected() {
    let mut wrong = Vec::new();
    for (bugs, dialect, may_kill, workers, budget, finds) in BUG_CASES {
        let mut scenario = new_scenario(*dialect, *workers, 1, *budget);
        scenario.server.may_kill = *may_kill;
        scenario.server.bugs = bugs;
        if *budget > 1 {
            scenario.faults = &[FaultKind::Permanent, FaultKind::Zombie];
        }
        let explored = explore(&scenario);
        let found = explored
            .counterexample
            .as_ref()
            .map_or("", |found| found.invariant);
        let states = explored.states;
        println!("{bugs:?} at {dialect:?}, {budget} faults, {states} states: {found:?}");
        if let Some(found) = &explored.counterexample {
            println!("{found}");
        }
        if found != *finds {
            wrong.push(format!("{bugs:?} at {dialect:?}: {found:?}, not {finds:?}"));
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}
