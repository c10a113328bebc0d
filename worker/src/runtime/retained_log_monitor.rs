//! Measures the change log that failed jobs retain, one source at a time.

use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use common::base::id::JobUid;
use common::spec::job::Endpoint;
use connector_base::shared::connection::connection_limit::is_scarce;
use connector_base::shared::connection::secrets::Secrets;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use crate::connector;

/// Delay before each round, so that a job that is resumed or cancelled at once costs no connection.
const START_DELAY: Duration = Duration::from_secs(5);
const ROUND_INTERVAL: Duration = Duration::from_secs(55);
const QUERY_TIMEOUT: Duration = Duration::from_secs(10);

type Sizes = Vec<(JobUid, u64)>;

#[derive(Default)]
pub(crate) struct RetainedLogMonitor(Mutex<Option<Measuring>>);

struct Measuring {
    jobs: Vec<(JobUid, Endpoint)>,
    sizes: watch::Receiver<Sizes>,
    _task: JoinSet<()>,
}

impl RetainedLogMonitor {
    /// Measures exactly these jobs from now on.
    pub(crate) fn set_jobs(&self, jobs: &[(JobUid, Endpoint)], secrets: &Secrets) {
        let mut known = self.sizes();
        known.retain(|(uid, _)| jobs.iter().any(|(job, _)| job == uid));
        let mut current = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if jobs.is_empty() {
            *current = None;
        } else if current
            .as_ref()
            .is_none_or(|measuring| measuring.jobs != jobs)
        {
            let (sender, sizes) = watch::channel(known);
            let mut task = JoinSet::new();
            task.spawn(measure_repeatedly(jobs.to_vec(), secrets.clone(), sender));
            *current = Some(Measuring {
                jobs: jobs.to_vec(),
                sizes,
                _task: task,
            });
        }
    }

    /// Returns the sizes in bytes from the last round, without the jobs that it could not measure.
    pub(crate) fn sizes(&self) -> Sizes {
        let current = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        current
            .as_ref()
            .map(|measuring| measuring.sizes.borrow().clone())
            .unwrap_or_default()
    }
}

async fn measure_repeatedly(
    jobs: Vec<(JobUid, Endpoint)>,
    secrets: Secrets,
    sender: watch::Sender<Sizes>,
) {
    while !sender.is_closed() {
        sleep(START_DELAY).await;
        let mut sizes = Sizes::new();
        for (job, source) in &jobs {
            if let Ok(Some(bytes)) = timeout(QUERY_TIMEOUT, measure(job, source, &secrets)).await {
                sizes.push((job.clone(), bytes));
            }
        }
        sender.send_replace(sizes);
        sleep(ROUND_INTERVAL).await;
    }
}

async fn measure(job: &JobUid, source: &Endpoint, secrets: &Secrets) -> Option<u64> {
    if is_scarce(&source.url) {
        return None;
    }
    let source = connector::open(source, secrets).ok()?;
    let resources = source
        .change_log()
        .ok()?
        .publications()
        .list_slots()
        .await
        .ok()?;
    resources
        .iter()
        .find(|slot| slot.job == *job)
        .map(|slot| slot.bytes)
}
