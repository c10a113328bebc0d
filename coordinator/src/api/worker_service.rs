//! The gRPC service for workers: receives their reports, streams directives back, and carries
//! catalogs and plans in pages.
//!
//! It only relays messages to and from the leader loop. Only the latest directives are kept, so a
//! slow worker causes no buffering. A plan page is copied and encoded when the worker is ready for
//! it, outside the state lock.

use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use common::base::id::{JobId, TableNo};
use common::plan::pagination::{all_pages, table_pages};
use common::protocol::lease::Lease;
use common::protocol::messages::WorkerReport;
use control::state::{Command, Job, State};
use futures::{Stream, stream};
use proto::{ConvertError, v1};
use tokio::sync::{mpsc, watch};
use tokio::time::timeout;
use tonic::metadata::MetadataValue;
use tonic::{Request, Response, Status, Streaming};

use super::admin_service::{PageStream, page_stream};
use crate::leader::worker_sessions::{SessionEvent, SessionId};
use crate::raft::RaftRole;
use crate::shared_context::{CoordinatorContext, no_leader, no_such_job};

/// Maximum wait for the leader loop to accept a session. A longer wait means that the loop is
/// blocked by an unresponsive quorum.
const ATTACH_DEADLINE: Duration = Duration::from_secs(3);

type DirectivesStream = Pin<Box<dyn Stream<Item = Result<v1::Directives, Status>> + Send>>;

/// Implements `sterna.cluster.v1.Worker`.
pub(crate) struct WorkerService {
    shared: CoordinatorContext,
    inbox: mpsc::Sender<SessionEvent>,
    next_session_no: AtomicU64,
}

impl WorkerService {
    pub(crate) fn new(
        shared: CoordinatorContext,
        inbox: mpsc::Sender<SessionEvent>,
    ) -> WorkerService {
        WorkerService {
            shared,
            inbox,
            next_session_no: AtomicU64::new(1),
        }
    }

    /// Reads a job from the local state. Only a confirmed leader reports that it does not exist.
    async fn read_job<T>(
        &self,
        id: u64,
        uid: &str,
        read: impl Fn(&State, &Job) -> T,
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
impl v1::worker_server::Worker for WorkerService {
    type ExchangeReportsStream = DirectivesStream;
    type FetchPlanStream = PageStream;

    async fn exchange_reports(
        &self,
        request: Request<Streaming<v1::Report>>,
    ) -> Result<Response<DirectivesStream>, Status> {
        let role = self.shared.role();
        if !role.leading || self.shared.stop.is_cancelled() {
            return Err(not_leader_status(&role));
        }
        let session = SessionId {
            term: role.term,
            no: self.next_session_no.fetch_add(1, Ordering::Relaxed),
        };
        let (directives, updates) = watch::channel(None);
        let attached = SessionEvent::Connected {
            session,
            directives,
        };
        match timeout(ATTACH_DEADLINE, self.inbox.send(attached)).await {
            Ok(Ok(())) => {}
            _ => return Err(not_leader_status(&role)),
        }
        let receiver = ReportReceiver {
            shared: self.shared.clone(),
            inbox: self.inbox.clone(),
            session,
        };
        self.shared
            .tasks
            .spawn(receiver.forward_reports(request.into_inner()));
        let stream = stream_directives(updates, self.shared.clone());
        Ok(Response::new(Box::pin(stream)))
    }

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

    async fn report_checkpoint(
        &self,
        request: Request<v1::ReportCheckpointRequest>,
    ) -> Result<Response<v1::ReportCheckpointReply>, Status> {
        let request = request.into_inner();
        let lease = Lease::try_from(request.lease.ok_or(ConvertError::Missing("lease"))?)?;
        let (id, uid) = (lease.job.0, &request.job_uid);
        self.read_job(id, uid, |_, _| ()).await?;
        let checkpoint = proto::from_json("checkpoint", &request.checkpoint)?;
        self.shared
            .propose(Command::RecordCheckpoint { lease, checkpoint })
            .await?;
        let reply = self.read_job(id, uid, |_, job| {
            Some(v1::ReportCheckpointReply {
                revision: job.revision,
                task: proto::to_json(&job.units.leased_task(lease)?.kind),
            })
        });
        let ended = || Status::aborted("the task has been replaced");
        reply.await?.map(Response::new).ok_or_else(ended)
    }

    async fn fetch_job(
        &self,
        request: Request<v1::FetchJobRequest>,
    ) -> Result<Response<v1::FetchJobReply>, Status> {
        let request = request.into_inner();
        let context = self
            .read_job(request.job, &request.job_uid, State::job_context)
            .await?;
        Ok(Response::new(v1::FetchJobReply {
            context: proto::to_json(&context),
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
}

/// Returns a "not the leader" error that carries the leader's address, if known.
fn not_leader_status(role: &RaftRole) -> Status {
    let mut status = Status::failed_precondition("this coordinator is not the leader");
    if let Some(leader) = role.leader.as_ref().filter(|_| !role.leading)
        && let Ok(address) = MetadataValue::try_from(leader.address.as_str())
    {
        status.metadata_mut().insert(proto::LEADER_KEY, address);
    }
    status
}

/// The inbound half of a worker session, which passes reports to the leader loop.
struct ReportReceiver {
    shared: CoordinatorContext,
    inbox: mpsc::Sender<SessionEvent>,
    session: SessionId,
}

impl ReportReceiver {
    /// Forwards reports until the worker disconnects, the term ends or the coordinator stops.
    async fn forward_reports(self, mut reports: Streaming<v1::Report>) {
        let session = self.session;
        let mut role = self.shared.consensus.role();
        loop {
            let message = tokio::select! {
                () = self.shared.stop.cancelled() => break,
                changed = role.changed() => {
                    let now = role.borrow_and_update().clone();
                    if changed.is_err() || !now.leading || now.term != session.term {
                        break;
                    }
                    continue;
                }
                message = reports.message() => message,
            };
            let report = match message.map(|message| message.map(WorkerReport::try_from)) {
                Ok(Some(Ok(report))) => Box::new(report),
                Ok(Some(Err(error))) => {
                    tracing::warn!(%error, "cannot decode a worker report");
                    break;
                }
                Ok(None) | Err(_) => break,
            };
            let event = SessionEvent::Report { session, report };
            tokio::select! {
                () = self.shared.stop.cancelled() => break,
                sent = self.inbox.send(event) => if sent.is_err() { break },
            }
        }
        tokio::select! {
            () = self.shared.stop.cancelled() => {}
            // A send error means that the leader loop has exited and dropped all sessions.
            _ = self.inbox.send(SessionEvent::Disconnected { session }) => {}
        }
    }
}

/// Returns the outbound half of a worker session: a stream of the latest directives, which ends
/// when the leader loop drops the session.
fn stream_directives(
    updates: watch::Receiver<Option<Arc<v1::Directives>>>,
    shared: CoordinatorContext,
) -> impl Stream<Item = Result<v1::Directives, Status>> + Send {
    stream::unfold(Some((updates, shared)), |state| async move {
        let (mut updates, shared) = state?;
        loop {
            let changed = tokio::select! {
                () = shared.stop.cancelled() => {
                    return Some((Err(no_leader("this coordinator is shutting down")), None));
                }
                changed = updates.changed() => changed,
            };
            if changed.is_err() {
                return Some((Err(not_leader_status(&shared.role())), None));
            }
            let newest = updates.borrow_and_update().clone();
            if let Some(newest) = newest {
                let message = v1::Directives::clone(&newest);
                return Some((Ok(message), Some((updates, shared))));
            }
        }
    })
}
