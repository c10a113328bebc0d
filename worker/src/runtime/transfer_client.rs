//! Uploads catalogs to the leader and downloads plans from it, page by page.
//!
//! Timeouts apply to each page, so they do not limit the number of tables.

use std::time::Duration;

use common::base::error_code::{Code, Failure};
use common::base::id::{JobId, JobUid, TableNo};
use common::base::limits::CONTEXT_DEADLINE_MS;
use common::cdc::Checkpoint;
use common::plan::pagination::PlanPage;
use common::plan::{Plan, TablePlan};
use common::protocol::job_context::JobContext;
use common::protocol::lease::Lease;
use common::protocol::task::TaskKind;
use common::schema::Catalog;
use connector_base::{Error, Result};
use proto::v1;
use proto::v1::worker_client::WorkerClient;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};
use tonic::transport::Channel;
use tonic::{Code as Grpc, Status};

use super::leader_discovery;

const MESSAGE_TIMEOUT: Duration = Duration::from_secs(10);
const RETRY_DELAY: Duration = Duration::from_millis(100);

pub(crate) type RpcResult<T> = std::result::Result<T, Status>;

/// A client of the current leader. The worker's session supplies the channel.
pub struct TransferClient {
    leader: watch::Receiver<Option<Channel>>,
}

impl TransferClient {
    pub fn new(leader: watch::Receiver<Option<Channel>>) -> TransferClient {
        TransferClient { leader }
    }

    /// Uploads the pages of a large catalog, and reduces the catalog to its header.
    pub(crate) async fn upload_catalog(
        &self,
        lease: Lease,
        uid: &JobUid,
        catalog: &mut Catalog,
    ) -> Result<()> {
        for (index, page) in (0..).zip(catalog.take_pages()) {
            let request = v1::UploadCatalogPageRequest {
                lease: Some(lease.into()),
                job_uid: uid.to_string(),
                index,
                page: proto::to_json(&page),
            };
            let mut retry = Retry::new("upload the catalog of", lease.job);
            while let Err(status) = self.upload_page(request.clone()).await {
                retry.wait_after(status).await?;
            }
        }
        Ok(())
    }

    async fn upload_page(&self, request: v1::UploadCatalogPageRequest) -> RpcResult<()> {
        with_timeout(self.stub()?.upload_catalog_page(request))
            .await
            .map(drop)
    }

    /// Reports the checkpoint of a running CDC task. Returns the job's revision and the task after that,
    /// or an error if the task does not continue.
    pub(crate) async fn report_checkpoint(
        &self,
        lease: Lease,
        uid: &JobUid,
        checkpoint: &Checkpoint,
    ) -> RpcResult<(u32, TaskKind)> {
        let request = v1::ReportCheckpointRequest {
            lease: Some(lease.into()),
            job_uid: uid.to_string(),
            checkpoint: proto::to_json(checkpoint),
        };
        let reply = with_timeout(self.stub()?.report_checkpoint(request)).await?;
        let reply = reply.into_inner();
        Ok((reply.revision, proto::from_json("task", &reply.task)?))
    }

    /// Fetches a job with the header of its plan.
    pub(crate) async fn fetch_header(&self, job: JobId, uid: &JobUid) -> RpcResult<JobContext> {
        let request = v1::FetchJobRequest {
            job: job.0,
            job_uid: uid.to_string(),
        };
        let reply = with_timeout(self.stub()?.fetch_job(request)).await?;
        let context: JobContext = proto::from_json("context", &reply.get_ref().context)?;
        Ok(context.as_planned())
    }

    /// Fetches all pages of a job's plan and appends them to its header, `plan`.
    pub async fn fetch_plan(
        &self,
        job: JobId,
        context: &JobContext,
        mut plan: Plan,
    ) -> RpcResult<Plan> {
        for page in self.fetch_pages(job, context, &[]).await? {
            plan.append_page(page);
        }
        Ok(plan)
    }

    /// Fetches the plans of `tables`, which are in ascending order. Unknown tables are omitted.
    pub(crate) async fn fetch_tables(
        &self,
        job: JobId,
        context: &JobContext,
        tables: &[TableNo],
    ) -> RpcResult<Vec<TablePlan>> {
        let mut plans = Vec::new();
        for page in self.fetch_pages(job, context, tables).await? {
            if let PlanPage::Tables(tables) = page {
                plans.extend(tables);
            }
        }
        Ok(plans)
    }

    async fn fetch_pages(
        &self,
        job: JobId,
        context: &JobContext,
        tables: &[TableNo],
    ) -> RpcResult<Vec<PlanPage>> {
        let request = v1::FetchPlanRequest {
            job: job.0,
            job_uid: context.uid.to_string(),
            revision: context.revision,
            tables: tables.iter().map(|no| no.0).collect(),
        };
        let mut stream = with_timeout(self.stub()?.fetch_plan(request))
            .await?
            .into_inner();
        let mut pages = Vec::new();
        while let Some(json) = with_timeout(proto::next_page(&mut stream)).await? {
            let page: PlanPage = proto::from_json("page", &json)?;
            // A clone has no spare capacity, which is up to half of each decoded list.
            pages.push(page.clone());
        }
        Ok(pages)
    }

    fn stub(&self) -> RpcResult<WorkerClient<Channel>> {
        let channel = self.leader.borrow().clone();
        channel.map(leader_discovery::client).ok_or_else(|| {
            let failure = Failure::new(Code::NoLeader, "this worker is not connected to a leader");
            proto::failure_to_status(Grpc::Unavailable, &failure)
        })
    }
}

async fn with_timeout<T>(call: impl Future<Output = RpcResult<T>>) -> RpcResult<T> {
    timeout(MESSAGE_TIMEOUT, call).await.unwrap_or_else(|_| {
        Err(Status::deadline_exceeded(
            "the leader did not respond in time",
        ))
    })
}

/// Retries a request through a leader change, up to a deadline that starts at the first failure.
pub(crate) struct Retry {
    action: &'static str,
    job: JobId,
    failing_since: Option<Instant>,
}

impl Retry {
    pub(crate) fn new(action: &'static str, job: JobId) -> Retry {
        Retry {
            action,
            job,
            failing_since: None,
        }
    }

    /// Waits before the next attempt, or gives up with the reason in `status`.
    pub(crate) async fn wait_after(&mut self, status: Status) -> Result<()> {
        let failure = proto::failure_from_status(&status)
            .unwrap_or_else(|| Failure::new(Code::NoCoordinator, status.message()));
        let what = format!("cannot {} job {}: {}", self.action, self.job, failure.what);
        let failing = self
            .failing_since
            .get_or_insert_with(Instant::now)
            .elapsed();
        match status.code() {
            // The message cannot be decoded, or is too large.
            Grpc::InvalidArgument | Grpc::OutOfRange => Err(Error::permanent(Code::Internal, what)),
            Grpc::NotFound => Err(Error::transient(Code::NoSuchJob, what)),
            _ if failing >= Duration::from_millis(CONTEXT_DEADLINE_MS) => {
                Err(Error::transient(failure.code, what))
            }
            _ => {
                tracing::debug!(what, "retrying a request to the leader");
                sleep(RETRY_DELAY).await;
                Ok(())
            }
        }
    }
}
