//! The gRPC admin API used by the CLI.
//!
//! Handlers translate requests into state reads and commands, and return the documented JSON. The
//! rules themselves are enforced by the replicated state. Any coordinator accepts requests;
//! [`LeaderRouter`] forwards them to the leader.

mod group_requests;
mod operator_requests;
mod reload_requests;
mod rewrite_requests;

use std::pin::Pin;

use common::base::error_code::{Code, Failure};
use common::base::failure_json::API_VERSION;
use common::base::fault_injection::Fault;
use common::base::id::{JobId, JobUid, WorkerId};
use common::base::limits::{MESSAGE_BYTES_MAX, PAGE_BYTES};
use common::plan::objects::omission_script::OmissionScript;
use common::spec::job::JobSpec;
use control::state::{Applied, Command, Intent, State, SwitchRequest};
use control::status::{self, PeerListEntry, PeersStatus};
use futures::{Stream, stream};
use proto::v1;
use proto::v1::admin_client::AdminClient;
use serde::Serialize;
use tonic::transport::Channel;
use tonic::{Code as Grpc, Request, Response, Status};

use self::operator_requests::{require_credentials, usage};
use super::event_stream::{EventReader, History};
use super::job_lookup::{jobs_named, unfinished_members};
use super::leader_forwarding::{LeaderRouter, caller_of, routed};
use super::request_validation::{self, PEER_TEXT_BYTES_MAX, invalid_request};
use crate::fault_injection;
use crate::raft::{Peer, ProposeError};
use crate::shared_context::{
    CoordinatorContext, internal_error, no_such_job, propose_error_status,
};
use crate::webhooks::admission;

pub(super) type Reply = Result<Response<v1::JsonReply>, Status>;
pub(super) type PageStream = Pin<Box<dyn Stream<Item = Result<v1::Page, Status>> + Send>>;
pub(super) type EventStream = Pin<Box<dyn Stream<Item = Result<v1::JsonReply, Status>> + Send>>;

/// Implements `sterna.cluster.v1.Admin`.
pub(crate) struct AdminService {
    pub(super) shared: CoordinatorContext,
    router: LeaderRouter,
}

impl AdminService {
    pub(crate) fn new(shared: CoordinatorContext) -> AdminService {
        AdminService {
            router: LeaderRouter::new(shared.clone()),
            shared,
        }
    }
}

fn leader_client(channel: Channel) -> AdminClient<Channel> {
    AdminClient::new(channel)
        .max_decoding_message_size(MESSAGE_BYTES_MAX)
        .max_encoding_message_size(MESSAGE_BYTES_MAX)
}

#[tonic::async_trait]
impl v1::admin_server::Admin for AdminService {
    type EventsStream = EventStream;
    type GetJobStream = PageStream;
    type ListAuditRecordsStream = EventStream;

    async fn submit_job(&self, request: Request<v1::SubmitJobRequest>) -> Reply {
        routed!(audited self, request, submit, submit_job)
    }

    async fn submit_group(&self, request: Request<v1::SubmitGroupRequest>) -> Reply {
        routed!(audited self, request, submit_members, submit_group)
    }

    async fn set_intent(&self, request: Request<v1::SetIntentRequest>) -> Reply {
        routed!(audited self, request, change_intent, set_intent)
    }

    async fn reload_tables(&self, request: Request<v1::ReloadTablesRequest>) -> Reply {
        routed!(audited self, request, reload, reload_tables)
    }

    async fn resync_job(&self, request: Request<v1::JobRequest>) -> Reply {
        routed!(audited self, request, resync, resync_job)
    }

    async fn get_resync_preview(&self, request: Request<v1::GetJobRequest>) -> Reply {
        routed!(self, request, preview, get_resync_preview)
    }

    async fn get_repair_owners(&self, request: Request<v1::JobRequest>) -> Reply {
        routed!(self, request, repair_owners, get_repair_owners)
    }

    async fn sync_tables(&self, request: Request<v1::JobRequest>) -> Reply {
        routed!(audited self, request, sync, sync_tables)
    }

    async fn cut_over(&self, request: Request<v1::CutOverRequest>) -> Reply {
        routed!(audited self, request, handle_cutover, cut_over)
    }

    async fn amend_job(&self, request: Request<v1::AmendJobRequest>) -> Reply {
        routed!(audited self, request, amend, amend_job)
    }

    async fn get_job(
        &self,
        request: Request<v1::GetJobRequest>,
    ) -> Result<Response<PageStream>, Status> {
        let local = |message| async {
            let json = self.show_job(message).await?.into_inner().json;
            let starts = (0..json.len()).step_by(PAGE_BYTES);
            Ok(page_stream(starts.map(move |at| {
                json[at..json.len().min(at + PAGE_BYTES)].to_vec()
            })))
        };
        let forward = |channel, request| async move {
            let pages = leader_client(channel).get_job(request).await?;
            Ok(pages.map(|pages| Box::pin(pages) as PageStream))
        };
        self.router.dispatch(request, local, forward).await
    }

    async fn get_spec(&self, request: Request<v1::GetJobRequest>) -> Reply {
        routed!(self, request, show_spec, get_spec)
    }

    async fn get_omissions(&self, request: Request<v1::GetJobRequest>) -> Reply {
        routed!(self, request, show_omissions, get_omissions)
    }

    async fn list_jobs(&self, request: Request<v1::Empty>) -> Reply {
        routed!(self, request, show_jobs, list_jobs)
    }

    async fn events(
        &self,
        request: Request<v1::EventsRequest>,
    ) -> Result<Response<EventStream>, Status> {
        // Every coordinator has the same events, so a continuous stream is served locally as
        // entries are applied.
        if request.get_ref().follow {
            return self.stream_events(request.into_inner());
        }
        let local = |message| async {
            self.shared.confirm_leadership().await?;
            self.stream_events(message)
        };
        let forward = |channel, request| async move {
            let events = leader_client(channel).events(request).await?;
            Ok(events.map(|events| Box::pin(events) as EventStream))
        };
        self.router.dispatch(request, local, forward).await
    }

    async fn list_workers(&self, request: Request<v1::Empty>) -> Reply {
        routed!(self, request, show_workers, list_workers)
    }

    async fn drain_worker(&self, request: Request<v1::DrainWorkerRequest>) -> Reply {
        routed!(audited self, request, drain, drain_worker)
    }

    async fn list_transactions(&self, request: Request<v1::Empty>) -> Reply {
        routed!(self, request, show_transactions, list_transactions)
    }

    async fn list_peers(&self, request: Request<v1::Empty>) -> Reply {
        let answer = routed!(self, request, show_peers, list_peers);
        match answer {
            // Without a leader, return this coordinator's own view, which the operator needs for
            // diagnosis.
            Err(status) if status.code() == Grpc::Unavailable => {
                self.show_peers(v1::Empty {}).await
            }
            answer => answer,
        }
    }

    async fn add_peer(&self, request: Request<v1::AddPeerRequest>) -> Reply {
        routed!(audited self, request, add_member, add_peer)
    }

    async fn remove_peer(&self, request: Request<v1::PeerRequest>) -> Reply {
        routed!(audited self, request, remove_member, remove_peer)
    }

    async fn transfer_leader(&self, request: Request<v1::PeerRequest>) -> Reply {
        routed!(audited self, request, transfer_leadership, transfer_leader)
    }

    async fn revoke_user(&self, request: Request<v1::UserRequest>) -> Reply {
        require_credentials(&request)?;
        if caller_of(&request).name == request.get_ref().name {
            return Err(usage(
                "you cannot revoke your own name; use another admin's certificate",
            ));
        }
        routed!(audited self, request, remove_user, revoke_user)
    }

    async fn create_token(&self, request: Request<v1::CreateTokenRequest>) -> Reply {
        require_credentials(&request)?;
        routed!(audited self, request, add_token, create_token)
    }

    async fn list_tokens(&self, request: Request<v1::Empty>) -> Reply {
        routed!(self, request, show_tokens, list_tokens)
    }

    async fn revoke_token(&self, request: Request<v1::RevokeTokenRequest>) -> Reply {
        require_credentials(&request)?;
        routed!(audited self, request, remove_token, revoke_token)
    }

    async fn revoke_certificate(&self, request: Request<v1::RevokeCertificateRequest>) -> Reply {
        require_credentials(&request)?;
        routed!(audited self, request, add_revocation, revoke_certificate)
    }

    async fn fetch_credentials(&self, _: Request<v1::Empty>) -> Reply {
        Ok(self
            .shared
            .consensus
            .with_state(|state| json_reply(state.credentials())))
    }

    async fn list_audit_records(
        &self,
        request: Request<v1::EventsRequest>,
    ) -> Result<Response<EventStream>, Status> {
        let stream = |request: v1::EventsRequest| {
            let history = History::Audit(Some(request.job).filter(|job| !job.is_empty()));
            let reader =
                EventReader::new(self.shared.clone(), request.after, history, request.follow);
            Response::new(Box::pin(reader.into_stream()) as EventStream)
        };
        if request.get_ref().follow {
            return Ok(stream(request.into_inner()));
        }
        let local = |message| async {
            self.shared
                .confirm_leadership()
                .await
                .map(|()| stream(message))
        };
        let forward = |channel, request| async move {
            let records = leader_client(channel).list_audit_records(request).await?;
            Ok(records.map(|records| Box::pin(records) as EventStream))
        };
        self.router.dispatch(request, local, forward).await
    }

    async fn save_snapshot(
        &self,
        request: Request<v1::Empty>,
    ) -> Result<Response<v1::ClusterSnapshot>, Status> {
        routed!(audited self, request, export_state, save_snapshot)
    }

    async fn restore_snapshot(&self, request: Request<v1::ClusterSnapshot>) -> Reply {
        let caller = caller_of(&request).name;
        let local = |message| self.import_state(message, caller.clone());
        let forward = |channel, request| async move {
            leader_client(channel).restore_snapshot(request).await
        };
        self.router
            .dispatch_audited("restore_snapshot", request, local, forward)
            .await
    }

    async fn delete_job(&self, request: Request<v1::DeleteJobRequest>) -> Reply {
        routed!(audited self, request, forget_job, delete_job)
    }

    async fn read_dashboard(&self, request: Request<v1::DashboardQuery>) -> Reply {
        routed!(self, request, answer_query, read_dashboard)
    }
}

/// Request handlers that run on the leader.
impl AdminService {
    async fn submit(&self, request: v1::SubmitJobRequest) -> Reply {
        let (uid, spec) = self.admit_job(&request)?;
        let submit = Command::SubmitJob { uid, spec };
        let applied = self.shared.propose(submit).await?;
        if fault_injection::inject(Fault::AdminAfterSubmit).await {
            // Simulate a broken connection. A retry with the same uid returns the same job.
            return Err(Status::unavailable(
                "the response was lost (injected fault)",
            ));
        }
        match applied {
            Applied::Job(id) => self.job_status_reply(id),
            other => Err(internal_error(&format!(
                "unexpected result of submitting a job: {other:?}"
            ))),
        }
    }

    pub(super) fn admit_job(
        &self,
        request: &v1::SubmitJobRequest,
    ) -> Result<(JobUid, Box<JobSpec>), Status> {
        let spec = self.admit_spec(&request.spec)?;
        request_validation::admit_submission(&spec)?;
        let uid = JobUid::parse(&request.uid).ok_or_else(|| {
            invalid_request(
                Code::Usage,
                "the job uid must consist of 32 hexadecimal digits".to_owned(),
            )
        })?;
        Ok((uid, spec))
    }

    async fn amend(&self, request: v1::AmendJobRequest) -> Reply {
        let spec = self.admit_spec(&request.spec)?;
        let before = if request.before.is_empty() || *request.before == *b"null" {
            None
        } else {
            Some(request_validation::decode_spec("before", &request.before)?)
        };
        self.shared.confirm_leadership().await?;
        if self.is_group(&request.job) {
            let command = Command::SetGroupThrottle {
                name: request.job.clone(),
                throttle: spec.throttle,
                before: before.map(|spec| spec.throttle),
            };
            return self.propose_to_group(&request.job, command).await;
        }
        let job = self.find_job(&request.job)?;
        let amend = Command::AmendJob { job, spec, before };
        self.shared.propose(amend).await?;
        self.job_status_reply(job)
    }

    async fn change_intent(&self, request: v1::SetIntentRequest) -> Reply {
        let set = |intent| move |job| Command::SetIntent { job, intent };
        let command: Box<dyn Fn(JobId) -> Command + Send> = match request.intent.as_str() {
            "run" => Box::new(set(Intent::Run)),
            "pause" => Box::new(set(Intent::Pause)),
            "cancel" => Box::new(set(Intent::Cancel)),
            "complete" => Box::new(|job| Command::Complete { job, lift: false }),
            "lift" => Box::new(|job| Command::Complete { job, lift: true }),
            other => {
                return Err(invalid_request(
                    Code::Usage,
                    format!(
                        "unknown intent {other:?}; expected run, pause, cancel, complete or lift"
                    ),
                ));
            }
        };
        self.shared.confirm_leadership().await?;
        let job = self.find_job_or_primary(&request.job)?;
        let command = match command(job) {
            Command::SetIntent { intent, .. } if self.is_group(&request.job) => {
                Command::SetGroupIntent {
                    name: request.job.clone(),
                    intent,
                }
            }
            complete @ Command::Complete { .. } => {
                self.refuse_member(&request.job, job, "complete")?;
                complete
            }
            other => other,
        };
        self.shared.propose(command).await?;
        self.job_or_group_reply(&request.job, job)
    }

    async fn handle_cutover(&self, request: v1::CutOverRequest) -> Reply {
        self.shared.confirm_leadership().await?;
        let job = self.find_job_or_primary(&request.job)?;
        let engine = |state: &State| Some(state.job(job)?.plan.as_ref()?.source.engine);
        if let Some(engine) = self.shared.consensus.with_state(engine)
            && !engine.facts().is_cut_over
        {
            let what = format!("a cutover from {}", engine.title());
            return Err(invalid_request(Code::NotBuilt, what));
        }
        let command = match (request.action.as_str(), request.to.parse()) {
            ("abort", _) => Command::AbortCutover {
                job,
                round: None,
                failure: Failure::new(Code::CutoverAborted, "aborted by the user"),
            },
            ("stopped", _) => Command::StoppedByHand { job },
            (action @ ("begin" | "look"), Ok(to)) => Command::Switch(SwitchRequest {
                job,
                to,
                dry_run: action == "look",
                without_reverse: request.without_reverse,
            }),
            (action, _) => {
                let what = format!(
                    "invalid cutover request: action {action:?}, destination {:?}",
                    request.to
                );
                return Err(invalid_request(Code::Usage, what));
            }
        };
        if let Command::Switch(switch) = &command {
            self.refuse_member(&request.job, job, switch.to.switch_command())?;
        }
        self.shared.propose(command).await?;
        self.job_or_group_reply(&request.job, job)
    }

    fn job_or_group_reply(&self, name: &str, job: JobId) -> Reply {
        if self.is_group(name) {
            self.group_reply(name)
        } else {
            self.job_status_reply(job)
        }
    }

    async fn show_job(&self, request: v1::GetJobRequest) -> Reply {
        self.shared.confirm_leadership().await?;
        if let Ok(reply) = self.group_reply(&request.job) {
            return Ok(reply);
        }
        let retired = |state: &State| {
            let job = state.retired_job(&request.job)?;
            Some(json_reply(&status::retired_job_status(state, job)))
        };
        if let Some(reply) = self.shared.consensus.with_state(retired) {
            return Ok(reply);
        }
        let id = self.find_job(&request.job)?;
        let read = |state: &State| {
            let job = state.job(id)?;
            Some(self.shared.with_view(|view| {
                status::job_status(state, id, job, Some(view)).with_details(state, view)
            }))
        };
        let found = self.shared.consensus.with_state(read);
        Ok(json_reply(&found.ok_or_else(|| no_such_job(&request.job))?))
    }

    async fn show_spec(&self, request: v1::GetJobRequest) -> Reply {
        self.shared.confirm_leadership().await?;
        let read = |state: &State| {
            let member = unfinished_members(state, &request.job)
                .first()
                .map(|(id, _)| *id);
            let primary = state.retired_members(&request.job).first().copied();
            let retired = primary.or(state.retired_job(&request.job));
            if let Some(retired) = retired.filter(|_| member.is_none()) {
                return Some(json_reply(&retired.spec.redacted()));
            }
            let job = state.job(member.or_else(|| find_job_id(state, &request.job))?)?;
            let comparison = job.plan.iter().filter(|_| !job.spec.moves_rows());
            let shared = comparison.flat_map(|plan| &plan.strategy.shared_tables);
            Some(json_reply(&status::SpecStatus {
                spec: job.spec.inherited().redacted(),
                declared_throttle: job.declared_throttle.clone(),
                found_shared_tables: shared.cloned().collect(),
            }))
        };
        let spec = self.shared.consensus.with_state(read);
        spec.ok_or_else(|| no_such_job(&request.job))
    }

    async fn show_omissions(&self, request: v1::GetJobRequest) -> Reply {
        self.shared.confirm_leadership().await?;
        let read = |state: &State| match state.retired_job(&request.job) {
            Some(_) => Some(None),
            None => Some(state.job(find_job_id(state, &request.job)?)?.plan.clone()),
        };
        let plan = self.shared.consensus.with_state(read);
        let plan = plan.ok_or_else(|| no_such_job(&request.job))?;
        Ok(json_reply(&plan.as_deref().map(OmissionScript::from_plan)))
    }

    async fn show_jobs(&self, _: v1::Empty) -> Reply {
        self.shared.confirm_leadership().await?;
        let list = |state: &State| {
            self.shared
                .with_view(|view| group_requests::list_jobs(state, view))
        };
        Ok(json_reply(&self.shared.consensus.with_state(list)))
    }

    async fn show_workers(&self, _: v1::Empty) -> Reply {
        self.shared.confirm_leadership().await?;
        self.workers_reply()
    }

    async fn drain(&self, request: v1::DrainWorkerRequest) -> Reply {
        self.shared.confirm_leadership().await?;
        let found = self
            .shared
            .consensus
            .with_state(|state| find_worker(state, &request.worker));
        let Some(worker) = found else {
            let what = format!("worker {:?} does not exist", request.worker);
            let failure = Failure::new(Code::WrongState, what).fix("sterna node list");
            return Err(proto::failure_to_status(Grpc::NotFound, &failure));
        };
        let drain = request.drain;
        self.shared
            .propose(Command::DrainWorker { worker, drain })
            .await?;
        self.workers_reply()
    }

    async fn show_transactions(&self, _: v1::Empty) -> Reply {
        self.shared.confirm_leadership().await?;
        let read = status::transactions_status;
        Ok(json_reply(&self.shared.consensus.with_state(read)))
    }

    async fn show_peers(&self, _: v1::Empty) -> Reply {
        let peers = self.shared.consensus.peers().await.into_iter();
        let peers = peers.map(|peer| PeerListEntry {
            name: peer.name,
            address: peer.address,
            state: peer.state,
            voter: peer.voter,
            term: peer.term,
            last_log: Some(peer.last_log),
            applied: peer.matched,
            last_contact_ms: peer.last_contact_ms,
            version: peer.version,
        });
        Ok(json_reply(&PeersStatus {
            api_version: API_VERSION.to_owned(),
            peers: peers.collect(),
        }))
    }

    async fn add_member(&self, request: v1::AddPeerRequest) -> Reply {
        let fits = |text: &str| (1..=PEER_TEXT_BYTES_MAX).contains(&text.len());
        if !fits(&request.name) || !fits(&request.address) {
            let what = format!(
                "a coordinator needs a name and an address of at most {PEER_TEXT_BYTES_MAX} bytes"
            );
            return Err(invalid_request(Code::Usage, what));
        }
        let peer = Peer {
            name: request.name,
            address: request.address,
        };
        let revision = self.shared.consensus.members().revision;
        let added = self.shared.consensus.add_peer(peer, request.learner).await;
        // The code of other refusals says that nothing was changed.
        if let Err(ProposeError::Refused(what)) = &added
            && self.shared.consensus.members().revision > revision
        {
            let failure =
                Failure::new(Code::TimedOut, what.clone()).fix("sterna operator raft list-peers");
            return Err(proto::failure_to_status(Grpc::FailedPrecondition, &failure));
        }
        added.map_err(membership_error_status)?;
        self.show_peers(v1::Empty {}).await
    }

    async fn remove_member(&self, request: v1::PeerRequest) -> Reply {
        self.require_peer(&request.name).await?;
        let removed = self.shared.consensus.remove_peer(&request.name).await;
        removed.map_err(membership_error_status)?;
        self.show_peers(v1::Empty {}).await
    }

    async fn transfer_leadership(&self, request: v1::PeerRequest) -> Reply {
        let to = Some(request.name.as_str()).filter(|name| !name.is_empty());
        if let Some(name) = to {
            self.require_peer(name).await?;
        }
        let transferred = self.shared.consensus.transfer_leader(to).await;
        transferred.map_err(membership_error_status)?;
        self.show_peers(v1::Empty {}).await
    }

    async fn require_peer(&self, name: &str) -> Result<(), Status> {
        let peers = self.shared.consensus.peers().await;
        if peers.iter().any(|peer| peer.name == name) {
            return Ok(());
        }
        let what = format!("coordinator {name:?} is not a member of this cluster");
        let failure = Failure::new(Code::WrongState, what).fix("sterna operator raft list-peers");
        Err(proto::failure_to_status(Grpc::NotFound, &failure))
    }

    /// Validates a job that is submitted or amended, including its webhook.
    fn admit_spec(&self, json: &[u8]) -> Result<Box<JobSpec>, Status> {
        let mut spec = request_validation::admit_spec(json)?;
        let allowed = self.shared.allowed_webhooks.as_deref();
        let admit = |state: &State| admission::admit(&mut spec, state, allowed);
        match self.shared.consensus.with_state(admit) {
            Ok(()) => Ok(spec),
            Err(failure) => Err(proto::failure_to_status(Grpc::InvalidArgument, &failure)),
        }
    }

    fn workers_reply(&self) -> Reply {
        let read = |state: &State| {
            self.shared.with_view(|view| {
                let mut listed = serde_json::json!(status::workers_status(state, Some(view)));
                for (at, (worker, _)) in state.workers().enumerate() {
                    let report = view.observations().get(&worker);
                    if let Some(error) = report.and_then(|report| report.policy_error.as_deref()) {
                        listed["workers"][at]["policy_error"] = error.into();
                    }
                    for (id, refusal) in report.iter().flat_map(|report| &report.refused_jobs) {
                        if let Some(job) = state.job(*id) {
                            listed["workers"][at]["refused_jobs"][&job.spec.name] =
                                serde_json::json!(refusal);
                        }
                    }
                }
                listed
            })
        };
        Ok(json_reply(&self.shared.consensus.with_state(read)))
    }

    pub(super) fn find_job(&self, name: &str) -> Result<JobId, Status> {
        let found = self
            .shared
            .consensus
            .with_state(|state| find_job_id(state, name));
        found.ok_or_else(|| no_such_job(name))
    }

    /// Builds the response to a command. The command has taken effect, so the response omits the
    /// tables and notes rather than exceed the message size.
    pub(super) fn job_status_reply(&self, id: JobId) -> Reply {
        let mut status = self.job_status(id)?;
        let reply = json_reply(&status);
        if reply.get_ref().json.len() < MESSAGE_BYTES_MAX {
            return Ok(reply);
        }
        status.tables.clear();
        status.notes = vec!["run `sterna status` for the tables and notes of this job".to_owned()];
        Ok(json_reply(&status))
    }

    fn job_status(&self, id: JobId) -> Result<status::JobStatus, Status> {
        let read = |state: &State| {
            let job = state.job(id)?;
            let status = |view: &_| status::job_status(state, id, job, Some(view));
            Some(self.shared.with_view(status))
        };
        self.shared
            .consensus
            .with_state(read)
            .ok_or_else(|| no_such_job(&id.to_string()))
    }

    fn stream_events(&self, request: v1::EventsRequest) -> Result<Response<EventStream>, Status> {
        let jobs = match request.job.as_str() {
            "" => Vec::new(),
            name if self.is_group(name) => self
                .shared
                .consensus
                .with_state(|state| jobs_named(state, name)),
            name => vec![self.find_job(name)?],
        };
        let reader = EventReader::new(
            self.shared.clone(),
            request.after,
            History::Events(jobs),
            request.follow,
        );
        Ok(Response::new(Box::pin(reader.into_stream())))
    }
}

/// Replaces the default advice of a refusal, which concerns jobs.
fn membership_error_status(error: ProposeError) -> Status {
    match error {
        ProposeError::Refused(what) => {
            let failure =
                Failure::new(Code::WrongState, what).fix("sterna operator raft list-peers");
            proto::failure_to_status(Grpc::FailedPrecondition, &failure)
        }
        other => propose_error_status(other),
    }
}

/// Finds a job by name or, failing that, by uid.
fn find_job_id(state: &State, name: &str) -> Option<JobId> {
    let named = state.job_named(name).map(|(id, _)| id);
    let by_uid = || state.jobs().find(|(_, job)| job.uid.0 == name);
    named.or_else(|| by_uid().map(|(id, _)| id))
}

/// Finds a worker by name or, failing that, by ID (`w3` or `3`).
fn find_worker(state: &State, name: &str) -> Option<WorkerId> {
    let named = state.workers().find(|(_, w)| w.hello.name == name);
    let number = name.strip_prefix('w').unwrap_or(name).parse().ok();
    let by_id = number
        .map(WorkerId)
        .filter(|id| state.worker(*id).is_some());
    named.map(|(id, _)| id).or(by_id)
}

pub(super) fn json_reply(value: &impl Serialize) -> Response<v1::JsonReply> {
    Response::new(v1::JsonReply {
        json: proto::to_json(value),
    })
}

/// Streams `pages`, followed by the empty page that marks the end.
pub(super) fn page_stream(
    pages: impl Iterator<Item = Vec<u8>> + Send + 'static,
) -> Response<PageStream> {
    let pages = pages.chain([Vec::new()]).map(|data| v1::Page { data });
    Response::new(Box::pin(stream::iter(pages.map(Ok::<_, Status>))))
}
