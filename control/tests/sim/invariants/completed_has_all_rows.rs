//! Invariant `completed_has_all_rows`: if a job reports Completed, the target contains every row exactly once.

use control::state::Phase;

use super::rows_copied_once;
use crate::event_loop::Simulation;

pub fn check(world: &Simulation) -> Option<String> {
    let (_, job) = world.cluster.state.jobs().next()?;
    if job.phase() != Phase::Completed {
        return None;
    }
    rows_copied_once::wrong_rows(world)
        .map(|wrong| format!("completed_has_all_rows: Completed, and {wrong}"))
}
