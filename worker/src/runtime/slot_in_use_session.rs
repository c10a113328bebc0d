//! Keeps one session open on the source of each CDC job that has work units on this worker.
//!
//! The session shows administrators that the job's replication slot is still needed, even while the
//! job copies rows or builds indexes and does not read the change log.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use common::base::id::{JobId, JobUid};
use common::cdc::FollowMode;
use common::protocol::task::TaskKind;
use connector_base::{Connector, Result};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use super::loaded_job::LoadedJob;

/// Delay before reconnecting to an unreachable source.
const RECONNECT_DELAY: Duration = Duration::from_secs(2);

/// Time for which a session stays open after the job's last work unit, so that the short gap
/// between two tasks does not cause a reconnect.
const IDLE_TIMEOUT: Duration = Duration::from_secs(1);

/// Delay before the tasks of a cutover open the session. Most end sooner, and writes may be blocked.
const CUTOVER_DELAY: Duration = Duration::from_secs(5);

type SessionsByJob = BTreeMap<(JobId, JobUid), PresenceSession>;

/// A session on a job's source, and the time at which this worker last had a work unit of the job.
struct PresenceSession {
    _session: JoinSet<()>,
    /// The job's revision. A later one may have another source server.
    revision: u32,
    last_used: Instant,
}

/// The source sessions that mark this worker's CDC jobs as active. Dropping an entry closes its
/// session.
#[derive(Default)]
pub struct SourcePresence(Mutex<SessionsByJob>);

impl SourcePresence {
    /// Opens a session on the job's source, if the job uses CDC and has no such session yet.
    pub(crate) fn ensure_session(
        &self,
        no: JobId,
        job: &LoadedJob,
        task: Option<&TaskKind>,
        open: impl FnOnce() -> Result<Box<dyn Connector>>,
    ) {
        let off = FollowMode::Off;
        if !job.plan.as_ref().is_some_and(|plan| plan.follow != off) {
            return;
        }
        let Ok(source) = open() else { return };
        let mut jobs = self.jobs();
        let key = (no, job.uid.clone());
        if jobs
            .get(&key)
            .is_none_or(|known| known.revision < job.revision)
        {
            let mut session = JoinSet::new();
            let is_delayed = matches!(
                task,
                Some(
                    TaskKind::Cutover(_)
                        | TaskKind::Drain(_)
                        | TaskKind::Compare { still: true, .. }
                )
            );
            session.spawn(maintain_session(source, job.keeper().clone(), is_delayed));
            let session = PresenceSession {
                _session: session,
                revision: job.revision,
                last_used: Instant::now(),
            };
            jobs.insert(key, session);
        }
    }

    /// Closes the sessions of jobs that have been absent from `jobs` for longer than the idle
    /// timeout.
    pub(crate) fn keep_only(&self, jobs: &BTreeSet<JobId>) {
        self.jobs().retain(|(job, _), held| {
            if jobs.contains(job) {
                held.last_used = Instant::now();
            }
            held.last_used.elapsed() < IDLE_TIMEOUT
        });
    }

    fn jobs(&self) -> MutexGuard<'_, SessionsByJob> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

async fn maintain_session(source: Box<dyn Connector>, job: JobUid, is_delayed: bool) {
    if is_delayed {
        sleep(CUTOVER_DELAY).await;
    }
    let Ok(log) = source.change_log() else { return };
    while let Err(error) = log.publications().hold_liveness_lock(&job).await {
        tracing::debug!(%job, %error, "lost the source session that marks the job as active; reconnecting");
        sleep(RECONNECT_DELAY).await;
    }
}
