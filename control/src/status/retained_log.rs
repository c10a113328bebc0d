//! The size of the change log that a failed job retains on its source. Such a job has no task, so
//! the leader asks one worker to measure it.

use crate::scheduling::cluster_observations::ClusterView;
use crate::scheduling::failure_detector::WorkerHealth;
use crate::state::{Job, Phase, State};
use common::base::error_code::Code;
use common::base::id::{JobId, JobUid, WorkerId};
use common::spec::job::Endpoint;

/// Time that one worker has to answer. Its policy or secrets may not allow the source.
const TURN_MS: u64 = 30_000;

fn is_measured(job: &Job) -> bool {
    job.phase() == Phase::Failed
        && job.cdc.start.is_some()
        && { job.spec.source.engine() }.is_some_and(|engine| engine.facts().kept.is_some() && !engine.facts().is_file)
        // Repeated logins with a wrong password could lock the account.
        && job.failure().iter().all(|failure| failure.code != Code::AccessDenied)
}

fn live_workers(view: &ClusterView) -> impl Iterator<Item = WorkerId> {
    let live = { view.workers.iter() }.filter(|(_, worker)| worker.health == WorkerHealth::Live);
    live.map(|(worker, _)| *worker)
}

fn reported_size(view: &ClusterView, job: &Job) -> Option<(WorkerId, u64)> {
    live_workers(view).find_map(|worker| {
        let sizes = &view.observations().get(&worker)?.retained_logs;
        let (_, bytes) = sizes.iter().find(|(uid, _)| *uid == job.uid)?;
        Some((worker, *bytes))
    })
}

/// The workers take turns until one of them answers.
fn measuring_worker(view: &ClusterView, job: &Job) -> Option<WorkerId> {
    if let Some((worker, _)) = reported_size(view, job) {
        return Some(worker);
    }
    let turn = (view.now.since(job.phase_since) / TURN_MS) as usize;
    live_workers(view).nth(turn.checked_rem(live_workers(view).count())?)
}

/// Returns the failed jobs whose retained log this worker must measure, with their sources.
pub fn logs_to_measure(
    state: &State,
    view: &ClusterView,
    worker: WorkerId,
) -> Vec<(JobUid, Endpoint)> {
    state
        .jobs()
        .filter(|(_, job)| is_measured(job) && measuring_worker(view, job) == Some(worker))
        .map(|(_, job)| (job.uid.clone(), job.spec.source.clone()))
        .collect()
}

/// Returns the bytes that a failed job, or its failed reverse replication, retains. `None` if unknown.
pub fn retained_log_bytes(state: &State, view: &ClusterView, id: JobId) -> Option<u64> {
    let (_, job) = state.stream_of(id).filter(|(_, job)| is_measured(job))?;
    reported_size(view, job).map(|(_, bytes)| bytes)
}
