//! Caches job contexts (specification and plan). A context is fetched from the leader when a work
//! unit first needs it, and is evicted some time after the job's last work unit. Fetching waits
//! through a leader change, up to a deadline.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use common::base::error_code::Code;
use common::base::id::{JobId, JobUid};
use common::base::limits;
use common::protocol::messages::JobContext;
use connector_base::{Error, Result};
use proto::v1;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout, timeout_at};
use tonic::transport::Channel;

use super::leader_discovery;
use super::server_instance_pins::ServerPins;

const FETCH_TIMEOUT: Duration = Duration::from_secs(5);
const RETRY_DELAY: Duration = Duration::from_millis(100);
/// Time for which an unused context stays cached, to bridge the gaps between a job's work units.
/// Refetching a plan with thousands of small tables took longer than copying their rows.
const IDLE_TIMEOUT: Duration = Duration::from_secs(30);

/// A cached job context, and the time at which this worker last had a work unit of the job.
struct CachedJob {
    context: Arc<JobContext>,
    last_used: Instant,
    /// The pinned servers, shared by the job's work units so that all of them learn of a server
    /// restart.
    pins: ServerPins,
}

/// A cache of job contexts. The worker's session supplies the channel to the current leader.
pub struct JobContextCache {
    cache: Mutex<BTreeMap<(JobId, JobUid), CachedJob>>,
    /// Lock held during a fetch, so that concurrent work units of a new job cause only one request.
    fetching: tokio::sync::Mutex<()>,
    leader: watch::Receiver<Option<Channel>>,
}

impl JobContextCache {
    pub fn new(leader: watch::Receiver<Option<Channel>>) -> JobContextCache {
        JobContextCache {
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
        let timed_out = |_| {
            let what = format!("timed out fetching job {job} from the coordinator");
            Error::transient(Code::NoLeader, what)
        };
        if let Some(known) = self.get_cached(job, uid, (revision, planned)) {
            return Ok(known);
        }
        let lock = timeout_at(deadline, self.fetching.lock());
        let _guard = lock.await.map_err(timed_out)?;
        if let Some(known) = self.get_cached(job, uid, (revision, planned)) {
            return Ok(known);
        }
        let fetched = timeout_at(deadline, self.fetch(job, uid, (revision, planned)));
        let context = Arc::new(fetched.await.map_err(timed_out)??);
        let known = CachedJob {
            context: Arc::clone(&context),
            last_used: Instant::now(),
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
    pub fn target_url(&self, job: JobId, uid: &JobUid) -> String {
        let known = self.get_cached(job, uid, (0, false));
        known
            .map(|context| context.spec.target.url.clone())
            .unwrap_or_default()
    }

    /// Evicts the contexts of jobs that have been absent from `jobs` for longer than the idle
    /// timeout.
    pub fn keep_only(&self, jobs: &BTreeSet<JobId>) {
        self.evict_idle(Instant::now(), jobs);
    }

    fn evict_idle(&self, now: Instant, jobs: &BTreeSet<JobId>) {
        self.cache().retain(|(job, _), known| {
            if jobs.contains(job) {
                known.last_used = now;
            }
            now.duration_since(known.last_used) < IDLE_TIMEOUT
        });
    }

    fn get_cached(
        &self,
        job: JobId,
        uid: &JobUid,
        required: (u32, bool),
    ) -> Option<Arc<JobContext>> {
        let cache = self.cache();
        let known = &cache.get(&(job, uid.clone()))?.context;
        is_recent_enough(known, required).then(|| Arc::clone(known))
    }

    fn cache(&self) -> MutexGuard<'_, BTreeMap<(JobId, JobUid), CachedJob>> {
        self.cache.lock().unwrap_or_else(PoisonError::into_inner)
    }

    async fn fetch(&self, job: JobId, uid: &JobUid, required: (u32, bool)) -> Result<JobContext> {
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
            let answer = timeout(
                FETCH_TIMEOUT,
                leader_discovery::client(channel).fetch_job(request),
            )
            .await;
            match answer {
                Ok(Ok(reply)) => {
                    let bytes = reply.into_inner().context;
                    let context: JobContext = proto::from_json("context", &bytes)
                        .map_err(|error| Error::permanent(Code::Internal, error.to_string()))?;
                    let context = context.as_planned();
                    // A lagging coordinator may return an older revision of the job.
                    if is_recent_enough(&context, required) {
                        return Ok(context);
                    }
                }
                Ok(Err(status)) if status.code() == tonic::Code::NotFound => {
                    let what = format!("job {job} does not exist on the leader");
                    return Err(Error::transient(Code::NoSuchJob, what));
                }
                Ok(Err(status)) => {
                    tracing::debug!(%job, %status, "cannot fetch the job context; retrying")
                }
                Err(_) => tracing::debug!(%job, "timed out fetching the job context; retrying"),
            }
            sleep(RETRY_DELAY).await;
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

fn is_recent_enough(context: &JobContext, (revision, planned): (u32, bool)) -> bool {
    context.revision >= revision && (context.plan.is_some() || !planned)
}

#[cfg(test)]
mod tests {
    use common::spec::job::{Endpoint, JobSpec};

    use super::*;

    #[test]
    fn context_is_cached_between_work_units_and_evicted_when_idle() {
        let contexts = JobContextCache::new(watch::channel(None).1);
        let uid = JobUid::parse("0123456789abcdef0123456789abcdef").expect("32 hex digits");
        let (job, started) = (JobId(1), Instant::now());
        let endpoint = |file: &str| Endpoint {
            url: format!("sqlite:{file}"),
            password: None,
        };
        let context = JobContext {
            uid: uid.clone(),
            revision: 0,
            spec: JobSpec::new("small", endpoint("a"), endpoint("b")),
            plan: None,
            partitions: Vec::new(),
            servers: None,
            committed_partitions: None,
        };
        let known = CachedJob {
            context: Arc::new(context),
            last_used: started,
            pins: ServerPins::default(),
        };
        contexts.cache().insert((job, uid.clone()), known);
        let is_known = || contexts.get_cached(job, &uid, (0, false)).is_some();
        let ended = started + IDLE_TIMEOUT * 2;
        contexts.evict_idle(ended, &BTreeSet::from([job]));
        contexts.evict_idle(ended + IDLE_TIMEOUT / 2, &BTreeSet::new());
        assert!(is_known(), "the context was evicted between two work units");
        contexts.evict_idle(ended + IDLE_TIMEOUT, &BTreeSet::new());
        assert!(!is_known(), "the idle context was not evicted");
    }
}
