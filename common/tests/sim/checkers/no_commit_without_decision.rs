//! Invariant `no_commit_without_decision`: a transaction commits on the target only after its
//! Commit decision is in the Raft log.

use crate::target::Txn;
use crate::world::World;

pub fn commits(world: &World, new: &[Txn]) -> Vec<String> {
    let undecided = new.iter().filter(|txn| !world.memory.is_commit(**txn));
    undecided
        .map(|(no, epoch)| format!("no_commit_without_decision: {no}/{epoch} is committed"))
        .collect()
}
