//! Caches job contexts (specification and plan). A context is fetched from the leader when a work
//! unit first needs it, and is evicted some time after the job's last work unit. Fetching waits
//! through a leader change, up to a deadline.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use common::code::Code;
use common::directive::JobContext;
use common::id::{JobId, JobUid};
use common::limits;
use proto::v1;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout, timeout_at};
use tonic::transport::Channel;

use crate::connector::{Error, Result};
use crate::dial;
use crate::pins::ServerPins;

const ATTEMPT: Duration = Duration::from_secs(5);
const PAUSE: Duration = Duration::from_millis(100);
/// Time for which an unused context stays cached, to bridge the gaps between a job's work units.
/// Refetching a plan with thousands of small tables took longer than copying their rows.
const KEPT: Duration = Duration::from_secs(30);

/// A cached job context, and the time at which this worker last had a work unit of the job.
struct Known {
    context: Arc<JobContext>,
    needed: Instant,
    /// The pinned servers, shared by the job's work units so that all of them learn of a server
    /// restart.
    pins: ServerPins,
}

/// A cache of job contexts. The worker's session supplies the channel to the current leader.
pub struct Contexts {
    cache: Mutex<BTreeMap<(JobId, JobUid), Known>>,
    /// Lock held during a fetch, so that concurrent work units of a new job cause only one request.
    fetching: tokio::sync::Mutex<()>,
    leader: watch::Receiver<Option<Channel>>,
}

impl Contexts {
    pub fn new(leader: watch::Receiver<Option<Channel>>) -> Contexts {
        Contexts {
            cache: Mutex::new(BTreeMap::new()),
            fetching: tokio::sync::Mutex::new(()),
            leader,
        }
    }

    /// Returns the job's context at `revision` or later. If `planned` is true, waits for a context
    /// that includes the plan.
    pub async fn get(
        &self,
        job: JobId,
        uid: &JobUid,
        (revision, planned): (u32, bool),
    ) -> Result<Arc<JobContext>> {
        let deadline = Instant::now() + Duration::from_millis(limits::CONTEXT_DEADLINE_MS);
        let late = |_| {
            let what = format!("timed out fetching job {job} from the coordinator");
            Error::transient(Code::NoLeader, what)
        };
        if let Some(known) = self.known(job, uid, (revision, planned)) {
            return Ok(known);
        }
        let turn = timeout_at(deadline, self.fetching.lock());
        let _turn = turn.await.map_err(late)?;
        if let Some(known) = self.known(job, uid, (revision, planned)) {
            return Ok(known);
        }
        let fetched = timeout_at(deadline, self.fetch(job, uid, (revision, planned)));
        let context = Arc::new(fetched.await.map_err(late)??);
        let known = Known {
            context: Arc::clone(&context),
            needed: Instant::now(),
            pins: pins_of(&context),
        };
        self.cache().insert((job, uid.clone()), known);
        Ok(context)
    }

    /// Returns the server instances that the job's connections must reach.
    pub fn pins(&self, job: JobId, context: &JobContext) -> ServerPins {
        let cache = self.cache();
        let known = cache.get(&(job, context.uid.clone()));
        known.map_or_else(|| pins_of(context), |known| known.pins.clone())
    }

    /// Returns the number of partitions of a job whose copy is complete. Refetches the context if
    /// it predates the end of the copy.
    pub async fn committed_partitions(
        &self,
        job: JobId,
        context: &JobContext,
    ) -> Result<Option<u32>> {
        if context.committed_partitions.is_some() {
            return Ok(context.committed_partitions);
        }
        let deadline = Duration::from_millis(limits::CONTEXT_DEADLINE_MS);
        let fetching = self.fetch(job, &context.uid, (context.revision, true));
        let late = |_| {
            Error::transient(
                Code::NoLeader,
                format!("timed out fetching job {job} from the coordinator"),
            )
        };
        let committed = timeout(deadline, fetching)
            .await
            .map_err(late)??
            .committed_partitions;
        if let Some(known) = self.cache().get_mut(&(job, context.uid.clone())) {
            Arc::make_mut(&mut known.context).committed_partitions = committed;
        }
        Ok(committed)
    }

    /// Returns the job's target URL, which names the resource in two-phase commit acknowledgements.
    /// Empty if the job is not cached.
    pub fn resource(&self, job: JobId, uid: &JobUid) -> String {
        let known = self.known(job, uid, (0, false));
        known
            .map(|context| context.spec.target.url.clone())
            .unwrap_or_default()
    }

    /// Evicts the contexts of jobs that have been absent from `jobs` for longer than the idle
    /// timeout.
    pub fn keep_only(&self, jobs: &BTreeSet<JobId>) {
        self.keep_at(Instant::now(), jobs);
    }

    fn keep_at(&self, now: Instant, jobs: &BTreeSet<JobId>) {
        self.cache().retain(|(job, _), known| {
            if jobs.contains(job) {
                known.needed = now;
            }
            now.duration_since(known.needed) < KEPT
        });
    }

    fn known(&self, job: JobId, uid: &JobUid, wanted: (u32, bool)) -> Option<Arc<JobContext>> {
        let cache = self.cache();
        let known = &cache.get(&(job, uid.clone()))?.context;
        fits(known, wanted).then(|| Arc::clone(known))
    }

    fn cache(&self) -> MutexGuard<'_, BTreeMap<(JobId, JobUid), Known>> {
        self.cache.lock().unwrap_or_else(PoisonError::into_inner)
    }

    async fn fetch(&self, job: JobId, uid: &JobUid, wanted: (u32, bool)) -> Result<JobContext> {
        let mut leader = self.leader.clone();
        loop {
            let channel = match leader.wait_for(Option::is_some).await {
                Ok(channel) => channel.clone(),
                Err(_) => {
                    let what = "this worker is stopping";
                    return Err(Error::transient(Code::NoLeader, what));
                }
            };
            let Some(channel) = channel else { continue };
            let request = v1::FetchJobRequest {
                job: job.0,
                job_uid: uid.to_string(),
            };
            let answer = timeout(ATTEMPT, dial::client(channel).fetch_job(request)).await;
            match answer {
                Ok(Ok(reply)) => {
                    let bytes = reply.into_inner().context;
                    let context: JobContext = proto::from_json("context", &bytes)
                        .map_err(|error| Error::permanent(Code::Internal, error.to_string()))?;
                    let context = context.as_planned();
                    // A lagging coordinator may return an older revision of the job.
                    if fits(&context, wanted) {
                        return Ok(context);
                    }
                }
                Ok(Err(status)) if status.code() == tonic::Code::NotFound => {
                    let what = format!("job {job} does not exist on the leader");
                    return Err(Error::transient(Code::NoSuchJob, what));
                }
                Ok(Err(status)) => tracing::debug!(%job, %status, "cannot fetch the job context; retrying"),
                Err(_) => tracing::debug!(%job, "timed out fetching the job context; retrying"),
            }
            sleep(PAUSE).await;
        }
    }
}

fn pins_of(context: &JobContext) -> ServerPins {
    context
        .servers
        .clone()
        .map(ServerPins::new)
        .unwrap_or_default()
}

fn fits(context: &JobContext, (revision, planned): (u32, bool)) -> bool {
    context.revision >= revision && (context.plan.is_some() || !planned)
}

#[cfg(test)]
mod tests {
    use common::job::{Endpoint, JobSpec};

    use super::*;

    #[test]
    fn a_job_is_known_between_two_of_its_units_and_forgotten_after() {
        let contexts = Contexts::new(watch::channel(None).1);
        let uid = JobUid::parse("0123456789abcdef0123456789abcdef").expect("32 hex digits");
        let (job, began) = (JobId(1), Instant::now());
        let end = |file: &str| Endpoint {
            url: format!("sqlite:{file}"),
            password: None,
        };
        let context = JobContext {
            uid: uid.clone(),
            revision: 0,
            spec: JobSpec::new("small", end("a"), end("b")),
            plan: None,
            partitions: Vec::new(),
            servers: None,
            committed_partitions: None,
        };
        let known = Known {
            context: Arc::new(context),
            needed: began,
            pins: ServerPins::default(),
        };
        contexts.cache().insert((job, uid.clone()), known);
        let is_known = || contexts.known(job, &uid, (0, false)).is_some();
        let ended = began + KEPT * 2;
        contexts.keep_at(ended, &BTreeSet::from([job]));
        contexts.keep_at(ended + KEPT / 2, &BTreeSet::new());
        assert!(is_known(), "the context was evicted between two work units");
        contexts.keep_at(ended + KEPT, &BTreeSet::new());
        assert!(!is_known(), "the idle context was not evicted");
    }
}
