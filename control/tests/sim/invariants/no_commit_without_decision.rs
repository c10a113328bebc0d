//! Invariant `no_commit_without_decision`: a transaction commits on the target only after its
//! Commit decision is in the Raft log.

use crate::databases::target_model::Txn;
use crate::event_loop::Simulation;

pub fn check_commits(world: &Simulation, new: &[Txn]) -> Vec<String> {
    let undecided = new.iter().filter(|txn| !world.history.is_commit(**txn));
    undecided
        .map(|(no, epoch)| format!("no_commit_without_decision: {no}/{epoch} is committed"))
        .collect()
}
