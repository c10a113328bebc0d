//! Invariant `decision_stable`: the Raft log never records both Commit and Abort for a transaction,
//! and no prepared transaction is both committed and rolled back. On targets with durable prepare,
//! Commit is decided only for a prepared transaction, and no other epoch commits in its place.

use common::state::Decision;

use crate::target::{State, Txn};
use crate::world::World;

/// Checks the decisions of the newest Raft log entry.
pub fn check(world: &World) -> Vec<String> {
    let mut broken = Vec::new();
    for (txn, decision, before) in &world.memory.fresh {
        if before.is_some_and(|before| before != *decision) {
            broken.push(line(*txn, "has both a Commit and an Abort decision"));
        }
        if *decision == Decision::Commit
            && world.target.dialect.is_durable()
            && !is_prepared(world, *txn)
        {
            broken.push(line(*txn, "has a Commit decision but is not prepared"));
        }
    }
    broken
}

fn is_prepared(world: &World, txn: Txn) -> bool {
    let branch = world.target.branches.get(&txn);
    branch.is_some_and(|branch| branch.state == State::Prepared)
        || world.target.commits.contains(&txn)
}

/// Checks the transactions committed since the last step.
pub fn commits(world: &World, new: &[Txn]) -> Vec<String> {
    let mut broken = Vec::new();
    for txn in new {
        if world.target.aborted.contains(txn) {
            broken.push(line(*txn, "was rolled back and committed"));
        }
        let other = |(other, decision): (&Txn, &Decision)| {
            other.0 == txn.0 && other.1 != txn.1 && *decision == Decision::Commit
        };
        if world.target.dialect.is_durable() && world.memory.decided.iter().any(other) {
            broken.push(line(*txn, "is committed, but Commit was decided for another epoch"));
        }
    }
    broken
}

/// Checks all rollbacks at the end of a run.
pub fn rollbacks(world: &World) -> Vec<String> {
    let aborted = world.target.aborted.iter();
    let wrong = aborted.filter(|txn| {
        world.target.dialect.is_durable() && world.memory.is_commit(**txn)
            || world.target.commits.contains(txn)
    });
    wrong
        .map(|txn| line(*txn, "was rolled back despite a Commit decision"))
        .collect()
}

fn line(txn: Txn, what: &str) -> String {
    format!("decision_stable: {}/{} {what}", txn.0, txn.1)
}
