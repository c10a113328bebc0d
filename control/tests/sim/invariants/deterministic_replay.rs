//! Invariant `replay`: applying the Raft log from the beginning reproduces the current state.

use control::state::State;

use crate::event_loop::Simulation;

pub fn check(world: &Simulation) -> Option<String> {
    let mut state = State::default();
    for (at, commands) in &world.cluster.log {
        state.apply_entry(control::state::Entry {
            at: *at,
            commands: commands.clone(),
        });
    }
    (state != world.cluster.state)
        .then(|| "replay: replaying the Raft log produces a different state".to_owned())
}
