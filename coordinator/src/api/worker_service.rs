//! The gRPC service for workers: receives their reports, streams directives back, and serves job
//! contexts.
//!
//! It only relays messages to and from the leader loop. Only the latest directives are kept, so a
//! slow worker causes no buffering.

use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use common::base::id::{JobId, JobUid, TableNo};
use common::base::limits::MESSAGE_BYTES_MAX;
use common::plan::Plan;
use common::protocol::messages::{JobContext, WorkerReport};
use control::state::Job;
use futures::{Stream, stream};
use proto::v1;
use proto::v1::worker_client::WorkerClient;
use tokio::sync::{mpsc, watch};
use tokio::time::timeout;
use tonic::metadata::MetadataValue;
use tonic::{Request, Response, Status, Streaming};

use super::leader_forwarding::LeaderRouter;
use crate::leader::worker_sessions::{SessionEvent, SessionId};
use crate::raft::RaftRole;
use crate::shared_context::{CoordinatorContext, no_leader, no_such_job};

/// Maximum wait for the leader loop to accept a session. A longer wait means that the loop is
/// blocked by an unresponsive quorum.
const ATTACH_DEADLINE: Duration = Duration::from_secs(3);

type DirectivesStream = Pin<Box<dyn Stream<Item = Result<v1::Directives, Status>> + Send>>;

/// Implements `sterna.v1.Worker`.
pub(crate) struct WorkerService {
    shared: CoordinatorContext,
    router: LeaderRouter,
    inbox: mpsc::Sender<SessionEvent>,
    next_session_no: AtomicU64,
}

impl WorkerService {
    pub fn new(shared: CoordinatorContext, inbox: mpsc::Sender<SessionEvent>) -> WorkerService {
        WorkerService {
            router: LeaderRouter::new(shared.clone()),
            shared,
            inbox,
            next_session_no: AtomicU64::new(1),
        }
    }
}

#[tonic::async_trait]
impl v1::worker_server::Worker for WorkerService {
    type AttendStream = DirectivesStream;

    async fn attend(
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

    async fn fetch_job(
        &self,
        request: Request<v1::FetchJobRequest>,
    ) -> Result<Response<v1::FetchJobReply>, Status> {
        // A plan does not change once it exists, so any coordinator that has it can respond.
        if let Some(context) = find_job_context(&self.shared, request.get_ref())
            && context.plan.is_some()
        {
            return Ok(job_context_reply(&context));
        }
        let local = |message: v1::FetchJobRequest| async move {
            if let Some(context) = find_job_context(&self.shared, &message) {
                return Ok(job_context_reply(&context));
            }
            self.shared.confirm_leadership().await?;
            find_job_context(&self.shared, &message)
                .map(|context| job_context_reply(&context))
                .ok_or_else(|| no_such_job(&message.job_uid))
        };
        let forward = |channel, request| async move {
            let client = WorkerClient::new(channel);
            let mut client = client
                .max_decoding_message_size(MESSAGE_BYTES_MAX)
                .max_encoding_message_size(MESSAGE_BYTES_MAX);
            client.fetch_job(request).await
        };
        self.router.dispatch(request, local, forward).await
    }
}

fn find_job_context(
    shared: &CoordinatorContext,
    request: &v1::FetchJobRequest,
) -> Option<JobContext> {
    let uid = JobUid::parse(&request.job_uid)?;
    let (mut context, plan) = shared.consensus.with_state(|state| {
        let job = state.job(JobId(request.job)).filter(|job| job.uid == uid)?;
        Some((job_header(job), job.plan.clone()))
    })?;
    context.plan = plan.as_deref().map(Plan::without_bounds);
    Some(context)
}

/// Returns the context of a job with only the header of its plan.
pub(super) fn job_header(job: &Job) -> JobContext {
    JobContext {
        uid: job.uid.clone(),
        revision: job.revision,
        spec: job.spec.redacted(),
        plan: job.plan.as_deref().map(Plan::header),
        partitions: (0..job.totals.len() as u32)
            .map(|table| {
                let (first, end) = job.planned_of(TableNo(table));
                end - first
            })
            .collect(),
        servers: job.expected_servers(),
        committed_partitions: (job.committed() as usize == job.partitions().len())
            .then(|| job.ledger_rows()),
    }
}

fn job_context_reply(context: &JobContext) -> Response<v1::FetchJobReply> {
    Response::new(v1::FetchJobReply {
        context: proto::to_json(context),
    })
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
            let read = |message: v1::Report| {
                let throttle = message.obeyed()?.zip(Some(Box::new(message.extension()?)));
                WorkerReport::try_from(message).map(|report| (Box::new(report), throttle))
            };
            let (report, throttle) = match message.map(|message| message.map(read)) {
                Ok(Some(Ok(read))) => read,
                Ok(Some(Err(error))) => {
                    tracing::warn!(%error, "cannot decode a worker report");
                    break;
                }
                Ok(None) | Err(_) => break,
            };
            let event = SessionEvent::Report {
                session,
                report,
                throttle,
            };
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
