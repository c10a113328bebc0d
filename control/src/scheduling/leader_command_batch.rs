//! Builds the batch of commands that the leader proposes in one tick. Disk syncs of the Raft log
//! dominate a short job, so a task's completion, the resulting decisions and the next assignments
//! share one entry.
//!
//! Follow-up commands are found by applying the batch to a copy of the state. Correctness does not
//! depend on that copy, because the proposal applies each command again, to the latest state. If
//! another request changes the task numbers first, a different waiting task is assigned, which is
//! always safe.

use super::cluster_observations::ClusterView;
use super::scheduler::schedule;
use super::two_phase_commit::decide_commits_and_plans;
use crate::state::{Command, Entry, State};
use common::base::limits::Limits;
use common::protocol::task::TaskResult;

/// Maximum number of look-ahead steps per tick.
const LOOKAHEAD_STEPS_MAX: usize = 4;
/// Batch size above which an entry justifies its disk sync without any look-ahead.
const COMMANDS_MAX: usize = 64;

/// Returns the commands from worker reports (`received`), all commands that are due, and their
/// follow-ups. `seed` is fresh entropy.
pub fn build_proposal(
    state: &State,
    view: &ClusterView,
    limits: &Limits,
    seed: u64,
    received: Vec<Command>,
) -> Vec<Command> {
    let mut commands = received;
    commands.extend(due_commands(state, view, limits, seed));
    if commands.is_empty()
        || commands.len() > COMMANDS_MAX
        || !commands.iter().all(allows_lookahead)
    {
        return commands;
    }
    let mut ahead = state.clone();
    let mut applied = 0;
    for _ in 0..LOOKAHEAD_STEPS_MAX {
        ahead.apply_entry(Entry {
            at: view.now,
            commands: commands[applied..].to_vec(),
        });
        applied = commands.len();
        let next = due_commands(&ahead, view, limits, seed);
        if next.is_empty() || next.len() > COMMANDS_MAX || !next.iter().all(allows_lookahead) {
            break;
        }
        commands.extend(next);
    }
    commands
}

/// Returns the commit decisions, cutover steps and assignments that are due for the current state
/// and workers.
pub fn due_commands(state: &State, view: &ClusterView, limits: &Limits, seed: u64) -> Vec<Command> {
    let mut commands = decide_commits_and_plans(state, seed);
    commands.extend(crate::scheduling::cutover_decisions::decide_cutovers(
        state, view,
    ));
    commands.extend(schedule(state, view, limits));
    commands
}

/// Returns whether a command is routine progress that allows look-ahead. Other commands, including
/// large catalogs and plans, do not.
fn allows_lookahead(command: &Command) -> bool {
    match command {
        Command::AssignTask { .. }
        | Command::AssignPartition { .. }
        | Command::CutPartition { .. }
        | Command::RecordPrepared { .. }
        | Command::Decide { .. }
        | Command::RecordCommitted { .. } => true,
        Command::RecordTask { result, .. } => !matches!(result, TaskResult::Inspected(_)),
        _ => false,
    }
}
