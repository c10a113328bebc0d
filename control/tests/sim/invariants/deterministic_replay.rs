//! Invariant `replay`: applying the Raft log from the beginning reproduces the current state.

use control::state::State;

use crate::event_loop::Simulation;

pub fn check(world: &Simulation) -> Option<String> {
    let mut state = State::default();
    for change in &world.cluster.log {
        state.apply_change(change.clone()).expect("the change fits");
    }
    (state != world.cluster.state)
        .then(|| "replay: replaying the Raft log produces a different state".to_owned())
}
