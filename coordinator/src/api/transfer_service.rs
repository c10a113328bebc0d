//! The gRPC service that carries catalogs, plans and job status in pages.
//!
//! A plan page is copied and encoded when the client is ready for it, outside the state lock.

use std::pin::Pin;

use common::base::id::{JobId, TableNo};
use common::base::limits::{MESSAGE_BYTES_MAX, PAGE_BYTES};
use common::plan::pagination::{all_pages, table_pages};
use common::protocol::lease::Lease;
use control::state::{Command, Job, State};
use futures::{Stream, stream};
use proto::v1::transfer_client::TransferClient;
use proto::{ConvertError, v1};
use tonic::transport::Channel;
use tonic::{Request, Response, Status};

use super::admin_service::AdminService;
use super::leader_forwarding::LeaderRouter;
use super::worker_service::job_header;
use crate::shared_context::{CoordinatorContext, no_such_job};

type PageStream = Pin<Box<dyn Stream<Item = Result<v1::Page, Status>> + Send>>;

/// Implements `sterna.v1.Transfer`.
pub(crate) struct TransferService {
    shared: CoordinatorContext,
    router: LeaderRouter,
    admin: AdminService,
}

impl TransferService {
    pub fn new(shared: CoordinatorContext) -> TransferService {
        TransferService {
            router: LeaderRouter::new(shared.clone()),
            admin: AdminService::new(shared.clone()),
            shared,
        }
    }

    /// Reads a job from the local state. Only a confirmed leader reports that it does not exist.
    async fn read_job<T>(
        &self,
        id: u64,
        uid: &str,
        read: fn(&State, &Job) -> T,
    ) -> Result<T, Status> {
        let find = |state: &State| {
            state
                .job(JobId(id))
                .filter(|job| job.uid.0 == uid)
                .map(|job| read(state, job))
        };
        if let Some(found) = self.shared.consensus.with_state(find) {
            return Ok(found);
        }
        self.shared.confirm_leadership().await?;
        self.shared
            .consensus
            .with_state(find)
            .ok_or_else(|| no_such_job(uid))
    }
}

#[tonic::async_trait]
impl v1::transfer_server::Transfer for TransferService {
    type FetchPlanStream = PageStream;
    type GetJobStatusStream = PageStream;

    async fn upload_catalog_page(
        &self,
        request: Request<v1::UploadCatalogPageRequest>,
    ) -> Result<Response<v1::Empty>, Status> {
        let request = request.into_inner();
        let lease = Lease::try_from(request.lease.ok_or(ConvertError::Missing("lease"))?)?;
        self.read_job(lease.job.0, &request.job_uid, |_, _| ())
            .await?;
        let (index, page) = (request.index, proto::from_json("page", &request.page)?);
        self.shared
            .propose(Command::StageCatalogPage { lease, index, page })
            .await?;
        Ok(Response::new(v1::Empty {}))
    }

    async fn fetch_job_header(
        &self,
        request: Request<v1::FetchJobRequest>,
    ) -> Result<Response<v1::FetchJobReply>, Status> {
        let request = request.into_inner();
        let (header, extension) = self
            .read_job(request.job, &request.job_uid, |state, job| {
                (job_header(job), state.context_extension(job))
            })
            .await?;
        Ok(Response::new(v1::FetchJobReply {
            context: proto::to_extended_json(&header, &extension),
        }))
    }

    async fn fetch_plan(
        &self,
        request: Request<v1::FetchPlanRequest>,
    ) -> Result<Response<PageStream>, Status> {
        let request = request.into_inner();
        let (revision, plan) = self
            .read_job(request.job, &request.job_uid, |_, job| {
                (job.revision, job.plan.clone())
            })
            .await?;
        let Some(plan) = plan.filter(|_| revision == request.revision) else {
            return Err(Status::aborted(format!(
                "the job has no plan of revision {}",
                request.revision
            )));
        };
        if request.tables.is_empty() {
            return Ok(page_stream(
                all_pages(plan).map(|page| proto::to_json(&page)),
            ));
        }
        let tables = request.tables.into_iter().map(TableNo).collect();
        Ok(page_stream(
            table_pages(plan, tables).map(|page| proto::to_json(&page)),
        ))
    }

    async fn get_job_status(
        &self,
        request: Request<v1::GetJobRequest>,
    ) -> Result<Response<PageStream>, Status> {
        let local = |message: v1::GetJobRequest| async move {
            let json = self.admin.show_job(message).await?.into_inner().json;
            let starts = (0..json.len()).step_by(PAGE_BYTES);
            Ok(page_stream(starts.map(move |at| {
                json[at..json.len().min(at + PAGE_BYTES)].to_vec()
            })))
        };
        let forward = |channel: Channel, request: Request<v1::GetJobRequest>| async move {
            let mut client =
                TransferClient::new(channel).max_decoding_message_size(MESSAGE_BYTES_MAX);
            let pages = client.get_job_status(request).await?;
            Ok(pages.map(|pages| Box::pin(pages) as PageStream))
        };
        self.router.dispatch(request, local, forward).await
    }
}

/// Streams `pages`, followed by the empty page that marks the end.
fn page_stream(pages: impl Iterator<Item = Vec<u8>> + Send + 'static) -> Response<PageStream> {
    let pages = pages.chain([Vec::new()]).map(|data| v1::Page { data });
    Response::new(Box::pin(stream::iter(pages.map(Ok::<_, Status>))))
}
