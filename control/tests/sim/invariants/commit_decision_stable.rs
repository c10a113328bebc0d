//! Invariant `decision_stable`: the Raft log never records both Commit and Abort for a transaction,
//! and no prepared transaction is both committed and rolled back. On targets with durable prepare,
//! Commit is decided only for a prepared transaction, and no other epoch commits in its place.

use common::protocol::lease::Decision;

use crate::databases::target_model::{BranchState, Txn};
use crate::event_loop::Simulation;

/// Checks the decisions of the newest Raft log entry.
pub fn check(world: &Simulation) -> Vec<String> {
    let mut broken = Vec::new();
    for (txn, decision, before) in &world.history.latest {
        if before.is_some_and(|before| before != *decision) {
            broken.push(format_violation(
                *txn,
                "has both a Commit and an Abort decision",
            ));
        }
        if *decision == Decision::Commit
            && world.target.dialect.is_durable()
            && !is_prepared(world, *txn)
        {
            broken.push(format_violation(
                *txn,
                "has a Commit decision but is not prepared",
            ));
        }
    }
    broken
}

fn is_prepared(world: &Simulation, txn: Txn) -> bool {
    let branch = world.target.branches.get(&txn);
    branch.is_some_and(|branch| branch.state == BranchState::Prepared)
        || world.target.commits.contains(&txn)
}

/// Checks the transactions committed since the last step.
pub fn check_commits(world: &Simulation, new: &[Txn]) -> Vec<String> {
    let mut broken = Vec::new();
    for txn in new {
        if world.target.aborted.contains(txn) {
            broken.push(format_violation(*txn, "was rolled back and committed"));
        }
        let other = |(other, decision): (&Txn, &Decision)| {
            other.0 == txn.0 && other.1 != txn.1 && *decision == Decision::Commit
        };
        if world.target.dialect.is_durable() && world.history.decided.iter().any(other) {
            broken.push(format_violation(
                *txn,
                "is committed, but Commit was decided for another epoch",
            ));
        }
    }
    broken
}

/// Checks all rollbacks at the end of a run.
pub fn check_rollbacks(world: &Simulation) -> Vec<String> {
    let aborted = world.target.aborted.iter();
    let wrong = aborted.filter(|txn| {
        world.target.dialect.is_durable() && world.history.is_commit(**txn)
            || world.target.commits.contains(txn)
    });
    wrong
        .map(|txn| format_violation(*txn, "was rolled back despite a Commit decision"))
        .collect()
}

fn format_violation(txn: Txn, what: &str) -> String {
    format!("decision_stable: {}/{} {what}", txn.0, txn.1)
}
