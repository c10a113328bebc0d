//! Checks regularly which of the cluster's jobs this worker can run, without connecting anywhere or
//! reading a secret. The leader places work by the results.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use common::base::id::JobId;
use common::cutover::HookRun;
use common::protocol::job_resources::{JobResources, Obstacle, Refusal};
use common::spec::job::SecretRef;
use rustix::fs::{Access, access};
use tokio::task::{JoinHandle, spawn_blocking};
use tokio::time::timeout;

use super::program_lookup::find_executable;
use super::rule::local_path;
use super::{WorkerPolicy, all_needs, data_needs, data_secrets};
use crate::runtime::progress_meter::lock_unpoisoned;

const CHECK_INTERVAL: Duration = Duration::from_secs(1);
const RECHECK_TIMEOUT: Duration = Duration::from_secs(3);

/// The latest check of each active job.
#[derive(Default)]
pub(super) struct JobChecks {
    /// Held during a check, so that an older result never replaces a newer one.
    checking: Mutex<()>,
    state: Mutex<CheckState>,
}

#[derive(Default)]
struct CheckState {
    jobs: BTreeMap<JobId, JobResources>,
    started: Option<(Instant, JoinHandle<()>)>,
    refusals: BTreeMap<JobId, Refusal>,
    newly_denied: BTreeSet<JobId>,
}

impl WorkerPolicy {
    /// Starts a check of `jobs` if one is due, on another thread because a file system can hang.
    /// Returns the jobs that have lost a rule since the last call, whose work must stop.
    pub(crate) fn track_jobs(
        self: &Arc<Self>,
        jobs: &BTreeMap<JobId, JobResources>,
    ) -> BTreeSet<JobId> {
        let mut state = lock_unpoisoned(&self.job_checks.state);
        let is_due = { state.started.as_ref() }
            .is_none_or(|(at, check)| check.is_finished() && at.elapsed() >= CHECK_INTERVAL);
        if is_due || state.jobs != *jobs {
            state.jobs.clone_from(jobs);
            let policy = Arc::clone(self);
            state.started = Some((Instant::now(), spawn_blocking(move || policy.check_jobs())));
        }
        std::mem::take(&mut state.newly_denied)
    }

    /// Checks the jobs at once, so that the report of a failure includes the obstacle behind it.
    pub(crate) async fn recheck_jobs(self: &Arc<Self>) {
        let policy = Arc::clone(self);
        // After a panic or timeout, the previous results remain.
        let _ = timeout(RECHECK_TIMEOUT, spawn_blocking(move || policy.check_jobs())).await;
    }

    pub(crate) fn refused_jobs(&self) -> BTreeMap<JobId, Refusal> {
        lock_unpoisoned(&self.job_checks.state).refusals.clone()
    }

    /// Returns whether the last check found that this worker cannot read or write the job's rows.
    pub(crate) fn lacks_data(&self, job: JobId) -> bool {
        let state = lock_unpoisoned(&self.job_checks.state);
        state
            .refusals
            .get(&job)
            .is_some_and(|found| found.obstacle >= Obstacle::MissingData)
    }

    fn check_jobs(&self) {
        let _turn = lock_unpoisoned(&self.job_checks.checking);
        let jobs = lock_unpoisoned(&self.job_checks.state).jobs.clone();
        if let Some(file) = &self.file {
            let blocking = jobs.values().filter(|job| job.blocks_writes);
            file.retain_for_cutovers(
                blocking
                    .filter_map(|job| all_needs(job).ok())
                    .flatten()
                    .collect(),
            );
            file.reload();
        }
        let refusals = jobs
            .iter()
            .filter_map(|(id, job)| Some((*id, self.find_refusal(job)?)));
        let refusals = BTreeMap::from_iter(refusals);
        let mut state = lock_unpoisoned(&self.job_checks.state);
        for (id, refusal) in &refusals {
            if state.refusals.get(id) != Some(refusal) {
                tracing::info!(job = %id, "this worker lacks a resource of a job: {}", refusal.reason);
                if refusal.obstacle == Obstacle::DeniedData {
                    state.newly_denied.insert(*id);
                }
            }
        }
        state.refusals = refusals;
    }

    fn find_refusal(&self, job: &JobResources) -> Option<Refusal> {
        let file = self.file.as_ref().filter(|file| file.is_enforced);
        let found = |obstacle, reason: Option<String>| Some(Refusal::new(obstacle, reason?));
        // The policy comes first, so that a job cannot probe for files that it may not use.
        found(
            Obstacle::DeniedData,
            file.and_then(|file| file.refusal(data_needs(job), job.is_new)),
        )
        .or_else(|| found(Obstacle::MissingData, self.missing_data(job)))
        .or_else(|| found(Obstacle::DeniedAction, file?.refusal(all_needs(job), false)))
        .or_else(|| {
            let missing = job.actions.iter().find_map(|action| match action {
                HookRun::Exec(argv) => self.missing_program(argv),
                HookRun::Http(_) => None,
            });
            found(Obstacle::MissingProgram, missing)
        })
    }

    fn missing_data(&self, job: &JobResources) -> Option<String> {
        let secret = data_secrets(job).find_map(|secret| match secret {
            SecretRef::Env(name) if std::env::var_os(&name).is_none() => {
                Some(format!("environment variable {name} is not set"))
            }
            SecretRef::File(path) if access(path.as_str(), Access::READ_OK).is_err() => {
                Some(format!("the secret file {path} is not readable"))
            }
            SecretRef::Command { argv, .. } => self.missing_program(&argv),
            _ => None,
        });
        // A job creates its target file, and all directories of an archive.
        let target = local_path(&job.target.url)
            .filter(|_| !job.target.is_archive())
            .and_then(|file| Some(file.parent()?.to_owned()));
        let mut paths = local_path(&job.source.url).into_iter().chain(target);
        let missing = paths.find(|path| !path.exists());
        secret.or(missing.map(|path| format!("{} does not exist", path.display())))
    }

    fn missing_program(&self, argv: &[String]) -> Option<String> {
        let program = argv.first()?;
        if !self.may_run_programs() {
            return Some(format!("{program} needs a policy file or --allow-commands"));
        }
        find_executable(program)
            .err()
            .map(|error| error.to_string())
    }
}
