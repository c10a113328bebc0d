//! Invariants `changes_once` and `position_monotonic`: source transactions after the start position
//! are applied to the target in order and exactly once, and the checkpoint identifies the last one.

use control::state::Phase;

use crate::event_loop::Simulation;

pub fn check(world: &Simulation) -> Option<String> {
    let changes = &world.target.changes;
    let broken = changes.windows(2).find(|pair| pair[1] != pair[0] + 1);
    if let Some(pair) = broken {
        return Some(format!("changes_once: {} came after {}", pair[1], pair[0]));
    }
    if let (Some(start), Some(first)) = (world.target.resynced_at, changes.first())
        && *first != start + 1
    {
        return Some(format!(
            "changes_once: {first} came first after a resync at {start}"
        ));
    }
    if let (Some(checkpoint), Some(last)) = (world.target.checkpoint, changes.last())
        && checkpoint != *last
    {
        let what = format!("the checkpoint is {checkpoint}, but the last applied change is {last}");
        return Some(format!("position_monotonic: {what}"));
    }
    None
}

/// Checks that a completed job has applied exactly the changes between its start position and its
/// final checkpoint.
pub fn check_final(world: &Simulation) -> Option<String> {
    let (_, job) = world.cluster.state.jobs().next()?;
    if job.phase() != Phase::Completed || !job.is_followed() {
        return None;
    }
    let (Some(start), Some(followed)) = (&job.cdc.start, &job.cdc.checkpoint) else {
        return Some("changes_once: Completed without a position".to_owned());
    };
    let expected = start.position.order.1 + 1..=followed.position.order.1;
    let same = world.target.changes.iter().copied().eq(expected.clone());
    (!same).then(|| {
        let found = (world.target.changes.first(), world.target.changes.last());
        format!("changes_once: expected changes {expected:?}, found {found:?}")
    })
}
