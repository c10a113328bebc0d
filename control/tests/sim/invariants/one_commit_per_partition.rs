//! Invariant `single_owner`: at most one epoch of a partition is ever committed.

use crate::event_loop::Simulation;

pub fn check(world: &Simulation) -> Option<String> {
    let (no, loads) = world
        .target
        .data
        .iter()
        .find(|(_, loads)| loads.len() > 1)?;
    Some(format!("single_owner: {no} was committed by {loads:?}"))
}
