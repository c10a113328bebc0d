//! Property "liveness": the job finishes once faults have stopped.

use crate::event_loop::Simulation;

pub fn describe_stuck_job(world: &Simulation) -> Option<String> {
    let (_, job) = world.cluster.state.jobs().next()?;
    let stages: Vec<_> = job
        .units
        .partitions()
        .iter()
        .map(|partition| format!("{} {:?}", partition.epoch, partition.stage))
        .collect();
    Some(format!(
        "liveness: the job is {} {:?} with {stages:?}, failure {:?}",
        job.phase(),
        job.intent,
        job.failure()
    ))
}
