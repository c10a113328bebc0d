//! Decides which workers may run a job, from the obstacles that the workers report.
//!
//! A job goes to the available workers with the least severe obstacle, usually none. If no worker
//! can run it, one still tries, and the job fails with that worker's error. The job waits instead
//! while a worker that might run it is draining or restarting.

use std::collections::BTreeMap;

use super::cluster_observations::ClusterView;
use super::worker_slots::available_workers;
use crate::state::{Command, EventKind, Job, State, TaskStage};
use common::base::error_code::{Code, ErrorClass};
use common::base::id::{JobId, Millis, WorkerId};
use common::protocol::job_resources::{JobResources, Obstacle, Refusal};
use common::protocol::lease::{Lease, WorkUnit};

/// Time for which a lost worker is expected back.
const RESTART_GRACE_MS: u64 = 180_000;
/// Time in which every worker notices and reports a change of its policy.
const RECHECK_MS: u64 = 3_000;

/// Returns the resources of the active jobs, which every worker checks.
pub fn job_resources(state: &State) -> BTreeMap<JobId, JobResources> {
    let entry = |(id, job): (JobId, &Job)| {
        let mut resources = JobResources::from_spec(&job.spec);
        resources.is_new &= job.plan.is_none();
        resources.blocks_writes = state.is_waited_for(id);
        (id, resources)
    };
    state.active_jobs().map(entry).collect()
}

impl ClusterView {
    /// Returns whether the worker may be given work of the job.
    pub fn may_run(&self, worker: WorkerId, job: JobId) -> bool {
        self.throttles.may_run(worker, job)
    }

    /// Describes the worker for which the job waits, because no available one can run it.
    pub(crate) fn placement_wait(&self, job: JobId) -> Option<&str> {
        self.throttles.placement_waits.get(&job).map(String::as_str)
    }

    /// Recomputes [`ClusterView::may_run`] from the workers' latest reports.
    pub fn update_placement(&mut self, state: &State) {
        self.throttles.excluded.clear();
        self.throttles.placement_waits.clear();
        let refused = std::mem::take(&mut self.throttles.refused_since);
        if self
            .observations()
            .values()
            .any(|report| !report.refused_jobs.is_empty())
        {
            for (id, job) in state.active_jobs() {
                let since = refused.get(&id).copied().unwrap_or(self.now);
                self.place_job(state, id, job, since.max(job.phase_since));
            }
        }
    }

    fn refusal(&self, worker: WorkerId, job: JobId) -> Option<&Refusal> {
        self.observations().get(&worker)?.refused_jobs.get(&job)
    }

    /// `since` is the time since which all available workers have refused the job, if they do.
    fn place_job(&mut self, state: &State, id: JobId, job: &Job, since: Millis) {
        // Only the initial checks and a cutover need the hooks.
        let fatal = if job.plan.is_none() {
            Obstacle::DeniedAction
        } else {
            Obstacle::MissingData
        };
        let refusal = |worker: WorkerId| {
            self.refusal(worker, id)
                .filter(|found| found.obstacle >= fatal || job.is_cutting_over())
        };
        let obstacle = |worker: WorkerId| refusal(worker).map(|found| found.obstacle);
        let Some((best, record)) =
            available_workers(state, self).min_by_key(|(worker, _)| obstacle(*worker))
        else {
            return;
        };
        let refused = refusal(best).filter(|found| found.obstacle >= fatal);
        let refused_since = refused.map(|_| (id, since));
        let is_recent = state.workers().count() > 1 && self.now.since(since) < RECHECK_MS;
        let wait = refused.and_then(|found| {
            let able = state
                .workers()
                .find(|(worker, _)| obstacle(*worker) < Some(fatal));
            let able = able.map(|(_, unavailable)| unavailable.hello.name.as_str());
            let awaited = match able.or_else(|| restarting_worker(state, self.now)) {
                Some(name) => format!("worker {name}, because no other can run the job"),
                None if is_recent => "a worker that can run the job".to_owned(),
                None => return None,
            };
            let (name, reason) = (&record.hello.name, found.reason.replace('\n', " "));
            Some(format!("{awaited}; on {name}: {reason}"))
        });
        let excluded = state
            .workers()
            .map(|(worker, _)| (id, worker))
            .filter(|(_, worker)| {
                obstacle(*worker) > obstacle(best)
                    || (wait.is_some() && obstacle(*worker) >= Some(fatal))
            });
        let excluded = Vec::from_iter(excluded);
        self.throttles.excluded.extend(excluded);
        self.throttles.refused_since.extend(refused_since);
        self.throttles
            .placement_waits
            .extend(wait.map(|wait| (id, wait)));
    }

    /// Adjusts the commands from the workers' reports to the placement. Also releases each snapshot
    /// that only unsuitable workers hold, because no other worker could read it.
    pub fn reroute(&self, state: &State, commands: &mut Vec<Command>) {
        for command in commands.iter_mut() {
            self.reroute_failure(state, command);
        }
        for &(id, worker) in &self.throttles.excluded {
            let Some(job) = state.job(id) else { continue };
            let is_stranded = job.snapshot_capacity().is_some_and(|holders| {
                holders.contains_key(&worker)
// A worker that has not reported to this leader yet may be suitable.
&& self.observations().contains_key(&worker)
                    && !holders.keys().any(|holder| self.may_run(*holder, id))
            });
            let tasks = job.units.tasks_of_worker(worker).filter(|_| is_stranded);
            commands.extend(tasks.map(|(no, epoch)| Command::Release {
                lease: Lease {
                    job: id,
                    unit: WorkUnit::Task(no),
                    epoch,
                },
            }));
        }
    }

    /// Turns a failure on an unsuitable worker into a release, because work can reach a worker
    /// before its obstacle is known. If no worker is suitable, adds their names to the failure.
    fn reroute_failure(&self, state: &State, command: &mut Command) {
        let Command::RecordFailed {
            lease,
            class,
            failure,
        } = command
        else {
            return;
        };
        let lease = *lease;
        let Some(worker) = replaceable_holder(state, lease) else {
            return;
        };
        if !self.may_run(worker, lease.job) {
            *command = Command::Release { lease };
            return;
        }
        let is_cause = self.refusal(worker, lease.job).is_some_and(|found| {
            failure.code == Code::PolicyDenied
                || (found.obstacle == Obstacle::MissingData && *class == ErrorClass::Permanent)
        });
        if is_cause && let Some(record) = state.worker(worker) {
            let refusing = state
                .workers()
                .filter(|(other, _)| self.refusal(*other, lease.job).is_some());
            let names = Vec::from_iter(refusing.map(|(id, other)| {
                let report = self.observations().get(&id).filter(|_| id != worker);
                match report.and_then(|report| report.policy_error.as_ref()) {
                    Some(error) => format!("{} cannot load its policy: {error}", other.hello.name),
                    None => other.hello.name.clone(),
                }
            }));
            failure.what = format!(
                "no worker can run the job ({}); on {}: {}",
                names.join(", "),
                record.hello.name,
                failure.what
            );
        }
    }
}

/// Returns the worker that holds a lease, unless no other worker could take it over.
fn replaceable_holder(state: &State, lease: Lease) -> Option<WorkerId> {
    let job = state.job(lease.job)?;
    let task = match lease.unit {
        WorkUnit::Partition(no) => return job.units.partition(no)?.stage.worker(),
        WorkUnit::Task(no) => job.units.task(no)?,
    };
    match task.stage {
        TaskStage::Leased { worker } if task.kind.takes_slot() || task.kind.is_background() => {
            Some(worker)
        }
        _ => None,
    }
}

/// Returns the name of a worker that was lost recently and has not registered again.
fn restarting_worker(state: &State, now: Millis) -> Option<&str> {
    let is_back = |name: &str| state.workers().any(|(_, worker)| worker.hello.name == name);
    let mut recent = state
        .newest_events()
        .take_while(|event| now.since(event.at) < RESTART_GRACE_MS);
    recent.find_map(|event| match &event.kind {
        EventKind::WorkerLost { name, .. } if !is_back(name) => Some(name.as_str()),
        _ => None,
    })
}
