//! Builds the batch of commands that the leader proposes in one tick. Disk syncs of the Raft log
//! dominate a short job, so a task's completion, the resulting decisions and the next assignments
//! share one entry.
//!
//! Follow-up commands are found by applying the batch to a copy of the state. Correctness does not
//! depend on that copy, because the real state validates each command. If another request changes
//! the task numbers first, a different waiting task is assigned, which is always safe.

use crate::cutover;
use crate::limits::Limits;
use crate::schedule::schedule;
use crate::state::{Command, Entry, State};
use crate::task::TaskResult;
use crate::two_phase::decide;
use crate::view::ClusterView;

/// Maximum number of look-ahead steps per tick.
const STEPS_MAX: usize = 4;
/// Batch size above which an entry justifies its disk sync without any look-ahead.
const COMMANDS_MAX: usize = 64;

/// Returns the commands from worker reports (`heard`), all commands that are due, and their
/// follow-ups. `seed` is fresh entropy.
pub fn turn(
    state: &State,
    view: &ClusterView,
    limits: &Limits,
    seed: u64,
    heard: Vec<Command>,
) -> Vec<Command> {
    let mut commands = heard;
    commands.extend(due(state, view, limits, seed));
    if commands.is_empty() || commands.len() > COMMANDS_MAX || !commands.iter().all(is_step) {
        return commands;
    }
    let Some(mut ahead) = state.draft() else {
        return commands;
    };
    let mut applied = 0;
    for _ in 0..STEPS_MAX {
        ahead.apply_entry(Entry {
            at: view.now,
            commands: commands[applied..].to_vec(),
        });
        applied = commands.len();
        let next = due(&ahead, view, limits, seed);
        if next.is_empty() || next.len() > COMMANDS_MAX || !next.iter().all(is_step) {
            break;
        }
        commands.extend(next);
    }
    commands
}

/// Returns the commit decisions, cutover steps and assignments that are due for the current state
/// and workers.
pub fn due(state: &State, view: &ClusterView, limits: &Limits, seed: u64) -> Vec<Command> {
    let mut commands = decide(state, seed);
    commands.extend(cutover::decide(state, view));
    commands.extend(schedule(state, view, limits));
    commands
}

/// Returns whether a command is routine progress that allows look-ahead. Other commands, including
/// large catalogs and plans, do not.
fn is_step(command: &Command) -> bool {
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
