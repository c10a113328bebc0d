//! Whoever looks after a source must see whether what it keeps for a job is still needed, also while the job
//! copies or makes indexes and nobody reads the log. While this worker has units of such a job, it attends.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use common::change::FollowMode;
use common::directive::JobContext;
use common::id::{JobId, JobUid};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use crate::connector::{Connector, Result};

/// Before a source that couldn't be reached is attended again.
const AGAIN: Duration = Duration::from_secs(2);

/// Between two tasks a job has no unit here for a moment, and to begin anew costs its source a session.
const KEPT: Duration = Duration::from_secs(1);

type Jobs = BTreeMap<(JobId, JobUid), Attended>;

/// The session at a job's source, and when a unit of the job was last here.
struct Attended {
    _session: JoinSet<()>,
    needed: Instant,
}

/// What is dropped ends its session at the source.
#[derive(Default)]
pub struct Attending(Mutex<Jobs>);

impl Attending {
    /// From the first unit of a job on whose source keeps something.
    pub fn begin(
        &self,
        no: JobId,
        job: &JobContext,
        open: impl FnOnce() -> Result<Box<dyn Connector>>,
    ) {
        let off = FollowMode::Off;
        if !job.plan.as_ref().is_some_and(|plan| plan.follow != off) {
            return;
        }
        let Ok(source) = open() else { return };
        let mut jobs = self.jobs();
        jobs.entry((no, job.uid.clone())).or_insert_with(|| {
            let mut attending = JoinSet::new();
            attending.spawn(attend(source, job.keeper().clone()));
            Attended {
                _session: attending,
                needed: Instant::now(),
            }
        });
    }

    /// Leaves those of which no unit has been here for a while.
    pub fn keep_only(&self, jobs: &BTreeSet<JobId>) {
        self.jobs().retain(|(job, _), attended| {
            if jobs.contains(job) {
                attended.needed = Instant::now();
            }
            attended.needed.elapsed() < KEPT
        });
    }

    fn jobs(&self) -> MutexGuard<'_, Jobs> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

async fn attend(source: Box<dyn Connector>, job: JobUid) {
    let Ok(log) = source.followable() else { return };
    while let Err(error) = log.attend(&job).await {
        tracing::debug!(%job, %error, "lost the source session that marks the job as active; reconnecting");
        sleep(AGAIN).await;
    }
}
