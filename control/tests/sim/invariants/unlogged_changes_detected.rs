//! Invariant: a verified table matches the source as of the time when the source was checked, even
//! if a change is missing from the change log.

use common::base::id::{PartitionNo, TableNo};
use common::protocol::lease::{Lease, WorkUnit};
use common::protocol::task::TaskKind;
use control::state::Phase;

use crate::event_loop::Simulation;

pub fn check(world: &Simulation) -> Option<String> {
    let (id, job) = world.cluster.state.jobs().next()?;
    if job.phase() != Phase::Completed || !job.is_followed() || !job.totals.get(0)?.verified {
        return None;
    }
    let is_check = |kind: &TaskKind| match kind {
        TaskKind::Catalogue { .. } => true,
        TaskKind::Compare { table, .. } => *table == TableNo(0),
        _ => false,
    };
    let (no, task) = job
        .units
        .tasks()
        .filter(|(_, task)| is_check(&task.kind))
        .last()?;
    let lease = Lease {
        job: id,
        unit: WorkUnit::Task(no),
        epoch: task.epoch,
    };
    let read_at = world.target.read_at.get(&PartitionNo(0)).copied();
    let checked_at = world.log.checked_at.get(&lease).copied();
    let checked_at = checked_at.unwrap_or(world.now);
    let stale = world.log.is_stale(read_at, checked_at);
    stale.then(|| {
        let at = world.log.unlogged_write_at;
        format!(
            "unlogged_changes_detected: a row changed at {at:?}, but its copy from {read_at:?} passed \
             verification"
        )
    })
}
