//! The invariants of the simulation, one per module. Each checker observes the system from outside,
//! through the Raft log and the target's rows and transactions.

pub(crate) mod changes_accepted;
mod changes_applied_once;
mod commit_decision_stable;
mod completed_has_all_rows;
mod deterministic_replay;
mod ledger_matches;
mod liveness;
mod no_commit_without_decision;
mod no_leftovers;
mod one_commit_per_partition;
mod one_source_history;
mod partitions_cover_keys;
mod rows_copied_once;
mod schedule_stable;
mod unlogged_changes_detected;
mod worker_slot_limit;

pub use self::liveness::describe_stuck_job;
use crate::event_loop::Simulation;

pub fn check_after_step(world: &mut Simulation) -> Vec<String> {
    let mut broken = std::mem::take(&mut world.target.violations);
    broken.extend(worker_slot_limit::check(world));
    broken.extend(changes_applied_once::check(world));
    let seen = std::mem::replace(
        &mut world.history.checked_commits,
        world.target.commits.len(),
    );
    let new = &world.target.commits[seen..];
    if !new.is_empty() {
        broken.extend(one_commit_per_partition::check(world));
        broken.extend(no_commit_without_decision::check_commits(world, new));
        broken.extend(commit_decision_stable::check_commits(world, new));
        broken.extend(rows_copied_once::check_commits(world, new));
    }
    broken
}

pub fn check_after_entry(world: &Simulation) -> Vec<String> {
    let mut broken = Vec::new();
    broken.extend(unlogged_changes_detected::check(world));
    broken.extend(one_source_history::check(world));
    broken.extend(completed_has_all_rows::check(world));
    broken.extend(commit_decision_stable::check(world));
    broken.extend(ledger_matches::check(world));
    broken.extend(schedule_stable::check(world));
    broken.extend(partitions_cover_keys::check(world));
    broken
}

pub fn check_final(world: &Simulation) -> Vec<String> {
    let mut broken = check_after_entry(world);
    broken.extend(commit_decision_stable::check_rollbacks(world));
    if !world.cancelled {
        broken.extend(rows_copied_once::check(world));
    }
    broken.extend(changes_applied_once::check_final(world));
    broken.extend(no_leftovers::check(world));
    broken.extend(deterministic_replay::check(world));
    broken
}
