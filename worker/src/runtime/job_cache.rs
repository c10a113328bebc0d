//! Caches jobs and their plans. A job's header is fetched from the leader when a work unit first
//! needs it, and is evicted some time after the job's last work unit. The whole plan is fetched
//! only if it is small or a task needs it; other work units fetch just their own tables.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::Duration;

use common::base::id::{JobId, JobUid, TableNo};
use common::base::limits::LARGE_PLAN_TABLES;
use common::plan::Plan;
use common::protocol::job_context::JobContext;
use connector_base::Result;
use tokio::sync::{OnceCell, watch};
use tokio::time::Instant;
use tonic::Status;
use tonic::transport::Channel;

use super::loaded_job::{LoadedJob, PlanScope, TablePlans};
use super::server_instance_pins::ServerPins;
use super::transfer_client::{Retry, RpcResult, TransferClient};

/// Time for which an unused context stays cached, to bridge the gaps between a job's work units.
const IDLE_TIMEOUT: Duration = Duration::from_secs(30);
/// A plan of at most this many tables is fetched whole, which saves a round trip per work unit.
const SMALL_PLAN_TABLES: usize = 128;

/// Looks up a plan, by job and revision, in a coordinator that runs in the same process.
pub(crate) type LocalPlans = Box<dyn Fn(&JobUid, u32) -> Option<Arc<Plan>> + Send + Sync>;

/// One revision of a job, and the time at which this worker last had a work unit of the job.
#[derive(Clone)]
struct CachedJob {
    header: LoadedJob,
    whole_plan: Arc<OnceCell<Arc<Plan>>>,
    last_used: Instant,
    /// The pinned servers, shared by the job's work units so that all of them learn of a server
    /// restart.
    pins: ServerPins,
}

/// A cache of job contexts. The worker's session supplies the channel to the current leader.
pub struct JobContextCache {
    cache: Mutex<BTreeMap<(JobId, JobUid), CachedJob>>,
    /// Lock held while a header is fetched, so that concurrent work units cause only one request.
    fetching: tokio::sync::Mutex<()>,
    pub transfer: TransferClient,
    pub local_plans: OnceLock<LocalPlans>,
}

impl JobContextCache {
    pub fn new(leader: watch::Receiver<Option<Channel>>) -> JobContextCache {
        JobContextCache {
            cache: Mutex::new(BTreeMap::new()),
            fetching: tokio::sync::Mutex::new(()),
            transfer: TransferClient::new(leader),
            local_plans: OnceLock::new(),
        }
    }

    /// Returns the job at `revision` or later, with at least the part of its plan in `scope`.
    pub async fn get(
        &self,
        job: JobId,
        uid: &JobUid,
        revision: u32,
        scope: &PlanScope,
    ) -> Result<Arc<LoadedJob>> {
        let mut retry = Retry::new("fetch the plan of", job);
        let required = (revision, *scope != PlanScope::Unplanned);
        let mut refresh = false;
        loop {
            let loaded = match Box::pin(self.header(job, uid, required, refresh)).await {
                Ok(known) => Box::pin(self.load(job, &known, scope)).await,
                Err(status) => Err(status),
            };
            match loaded {
                Ok(loaded) => return Ok(Arc::new(loaded)),
                Err(status) => retry.wait_after(status).await?,
            }
            // The job may have a new revision, or the cluster a new leader.
            refresh = true;
        }
    }

    async fn header(
        &self,
        job: JobId,
        uid: &JobUid,
        required: (u32, bool),
        refresh: bool,
    ) -> RpcResult<CachedJob> {
        let cached = || self.get_cached(job, uid, required).filter(|_| !refresh);
        if let Some(known) = cached() {
            return Ok(known);
        }
        let _guard = self.fetching.lock().await;
        if let Some(known) = cached() {
            return Ok(known);
        }
        let context = self.transfer.fetch_header(job, uid).await?;
        let is_known = self
            .get_cached(job, uid, (context.revision, context.plan.is_some()))
            .is_some();
        if !is_known {
            let fetched = CachedJob {
                pins: pins_of(&context),
                header: LoadedJob::from_header(context),
                whole_plan: Arc::default(),
                last_used: Instant::now(),
            };
            self.cache().insert((job, uid.clone()), fetched);
        }
        self.get_cached(job, uid, required)
            .ok_or_else(older_revision)
    }

    async fn load(&self, job: JobId, known: &CachedJob, scope: &PlanScope) -> RpcResult<LoadedJob> {
        let header = &known.header;
        let Some(plan) = header
            .plan
            .as_deref()
            .filter(|_| *scope != PlanScope::Unplanned)
        else {
            return Ok(header.clone());
        };
        let tables: Vec<TableNo> = match scope {
            // The staging tables of a reload are derived from its whole plan.
            PlanScope::Tables(tables) if !header.spec.is_reload() => {
                tables.iter().copied().collect()
            }
            _ => return Ok(header.with_whole_plan(self.whole_plan(job, known, plan).await?)),
        };
        let own: TablePlans = if tables.is_empty() {
            TablePlans::new()
        } else if known.whole_plan.initialized() || header.partitions.len() <= SMALL_PLAN_TABLES {
            let whole = self.whole_plan(job, known, plan).await?;
            let copy = |no: TableNo| Some((no, whole.tables.get(no.0 as usize)?.without_bounds()));
            tables.into_iter().filter_map(copy).collect()
        } else {
            let fetched = self.transfer.fetch_tables(job, header, &tables).await?;
            tables.into_iter().zip(fetched).collect()
        };
        Ok(header.with_tables(own))
    }

    async fn whole_plan(
        &self,
        job: JobId,
        known: &CachedJob,
        plan_header: &Plan,
    ) -> RpcResult<Arc<Plan>> {
        let header = &known.header;
        let fetch = || async move {
            let local = self
                .local_plans
                .get()
                .and_then(|find| find(&header.uid, header.revision));
            // The coordinator's plan includes the key bounds, which can outweigh a few tables.
            match local.filter(|plan| plan.tables.len() > LARGE_PLAN_TABLES) {
                Some(plan) => Ok(plan),
                None => self
                    .transfer
                    .fetch_plan(job, header, plan_header.clone())
                    .await
                    .map(Arc::new),
            }
        };
        known.whole_plan.get_or_try_init(fetch).await.cloned()
    }

    /// Returns the server instances that the job's connections must reach.
    pub(crate) fn pins(&self, job: JobId, context: &JobContext) -> ServerPins {
        let cache = self.cache();
        let known = cache.get(&(job, context.uid.clone()));
        known.map_or_else(|| pins_of(context), |known| known.pins.clone())
    }

    /// Returns the number of partitions of a job whose copy is complete. Refetches the context if
    /// it predates the end of the copy.
    pub(crate) async fn committed_partitions(
        &self,
        job: JobId,
        context: &JobContext,
    ) -> Result<Option<u32>> {
        if context.committed_partitions.is_some() {
            return Ok(context.committed_partitions);
        }
        let committed = self.fetch_current(job, context).await?.committed_partitions;
        if let Some(known) = self.cache().get_mut(&(job, context.uid.clone())) {
            known.header.set_committed_partitions(committed);
        }
        Ok(committed)
    }

    /// Fetches a planned job's header again, for the data that changes without a new revision.
    pub(crate) async fn fetch_current(
        &self,
        job: JobId,
        context: &JobContext,
    ) -> Result<JobContext> {
        let mut retry = Retry::new("fetch the progress of", job);
        loop {
            let status = match Box::pin(self.transfer.fetch_header(job, &context.uid)).await {
                Ok(now) if now.revision >= context.revision && now.plan.is_some() => {
                    return Ok(now);
                }
                Ok(_) => older_revision(),
                Err(status) => status,
            };
            retry.wait_after(status).await?;
        }
    }

    /// Returns the job's target URL, which names the resource in two-phase commit acknowledgements.
    /// Empty if the job is not cached.
    pub fn target_url(&self, job: JobId, uid: &JobUid) -> String {
        let known = self.get_cached(job, uid, (0, false));
        known
            .map(|known| known.header.spec.target.url.clone())
            .unwrap_or_default()
    }

    /// Evicts the contexts of jobs that have been absent from `jobs` for longer than the idle
    /// timeout.
    pub(crate) fn keep_only(&self, jobs: &BTreeSet<JobId>) {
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
        (revision, planned): (u32, bool),
    ) -> Option<CachedJob> {
        let cache = self.cache();
        let known = cache.get(&(job, uid.clone()))?;
        let header = &known.header;
        (header.revision >= revision && (header.plan.is_some() || !planned)).then(|| known.clone())
    }

    fn cache(&self) -> MutexGuard<'_, BTreeMap<(JobId, JobUid), CachedJob>> {
        self.cache.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn pins_of(context: &JobContext) -> ServerPins {
    context
        .servers
        .clone()
        .map(ServerPins::new)
        .unwrap_or_default()
}

fn older_revision() -> Status {
    Status::aborted("the coordinator has only an older revision of the job")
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
        let spec = JobSpec::new("small", endpoint("a"), endpoint("b"));
        let context = JobContext::new(uid.clone(), spec);
        let known = CachedJob {
            header: LoadedJob::from_header(context),
            whole_plan: Arc::default(),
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
