//! The size of the change log that a failed job retains on its source. Such a job has no task, so
//! the leader asks one worker to measure it.

use crate::base::error_code::Code;
use crate::base::id::{JobId, JobUid, WorkerId};
use crate::control::cluster_observations::ClusterView;
use crate::control::failure_detector::WorkerHealth;
use crate::spec::job::Endpoint;
use crate::state::{Job, Phase, State};

fn is_measured(job: &Job) -> bool {
    job.phase == Phase::Failed
        && job.secured.is_some()
        && { job.spec.source.engine() }.is_some_and(|it| it.facts().kept.is_some() && !it.facts().is_file)
        // Repeated logins with a wrong password could lock the account.
        && job.failure.iter().all(|it| it.code != Code::AccessDenied)
}

fn measuring_worker(state: &State, view: &ClusterView, id: JobId) -> Option<WorkerId> {
    state.workers().map(|(worker, _)| worker).find(|worker| {
        let seen = view.workers.get(worker);
        seen.is_some_and(|it| it.health == WorkerHealth::Live) && view.may_run(*worker, id)
    })
}

/// Returns the failed jobs whose retained log this worker must measure, with their sources.
pub fn logs_to_measure(
    state: &State,
    view: &ClusterView,
    worker: WorkerId,
) -> Vec<(JobUid, Endpoint)> {
    state
        .jobs()
        .filter(|(id, job)| is_measured(job) && measuring_worker(state, view, *id) == Some(worker))
        .map(|(_, job)| (job.uid.clone(), job.spec.source.clone()))
        .collect()
}

/// Returns the bytes that a failed job, or its failed reverse replication, retains. `None` if unknown.
pub fn retained_log_bytes(state: &State, view: &ClusterView, id: JobId) -> Option<u64> {
    let (id, job) = state.stream_of(id).filter(|(_, job)| is_measured(job))?;
    let worker = measuring_worker(state, view, id)?;
    let sizes = &view.report_extensions().get(&worker)?.retained_logs;
    sizes
        .iter()
        .find(|(uid, _)| *uid == job.uid)
        .map(|(_, bytes)| *bytes)
}
