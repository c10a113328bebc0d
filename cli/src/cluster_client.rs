//! Client for the coordinators' admin API.
//!
//! Tries each coordinator in turn until one responds or a deadline passes. Retrying a request that
//! may have been received is safe because all admin requests are idempotent.
//! The configured addresses come first, then those [learned](proto::discovery) from the cluster.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use common::access::hash_token;
use common::base::error_code::{Code, Failure};
use common::base::limits::{CONNECT_DEADLINE_MS, MESSAGE_BYTES_MAX};
use common::plan::objects::omission_script::OmissionScript;
use common::protocol::table_sync::SyncRequest;
use common::spec::job::{JobSpec, RewriteOverrides};
use common::verify::RewritePreview;
use control::state::RepairOwner;
use control::status::{JobStatus, JobsStatus, SpecStatus};
use proto::discovery::{KnownCoordinators, members_in};
use proto::tls::ClusterTls;
use proto::v1::admin_client::AdminClient;
use proto::{transport, v1};
use serde::de::DeserializeOwned;
use tokio::time::{Instant, sleep, timeout};
use tonic::metadata::{AsciiMetadataValue, MetadataMap};
use tonic::service::Interceptor;
use tonic::service::interceptor::InterceptedService;
use tonic::transport::{Channel, Endpoint};
use tonic::{Request, Response, Status, Streaming};

use crate::cli::GlobalArgs;
use crate::config::cluster_security;
use crate::embedded::state_dir;
use crate::output;
use crate::output::error::Result;

/// gRPC client for one coordinator's admin service.
pub type AdminStub = AdminClient<InterceptedService<Channel, RequestHeaders>>;

/// Adds the client's token, if any, and the expected cluster to each request.
#[derive(Clone)]
pub struct RequestHeaders {
    token: Option<AsciiMetadataValue>,
    known: KnownCoordinators,
    address: Arc<str>,
}

impl Interceptor for RequestHeaders {
    fn call(&mut self, mut request: Request<()>) -> std::result::Result<Request<()>, Status> {
        self.known
            .name_cluster(&self.address, request.metadata_mut());
        if let Some(header) = &self.token {
            request
                .metadata_mut()
                .insert("authorization", header.clone());
        }
        Ok(request)
    }
}

/// Maximum time to retry while coordinators respond but have no leader, as during a failover.
const NO_LEADER_DEADLINE: Duration = Duration::from_secs(15);
/// Maximum time to retry while no coordinator is reachable. It is short because the address is
/// probably wrong.
const UNREACHABLE_DEADLINE: Duration = Duration::from_secs(4);
/// Maximum time to retry with rejected credentials. A new token takes a moment to reach the followers.
const REJECTED_DEADLINE: Duration = Duration::from_millis(500);
const REQUEST_DEADLINE: Duration = Duration::from_millis(CONNECT_DEADLINE_MS);
const POLL_DELAY_PER_TABLE: Duration = Duration::from_micros(250);
const RETRY_DELAY: Duration = Duration::from_millis(150);

/// An admin API client that fails over between the coordinators of one cluster.
pub struct ClusterClient {
    known: KnownCoordinators,
    connections: Box<Mutex<Connections>>,
    request_deadline: Duration,
    quiet: bool,
}

#[derive(Default)]
struct Connections {
    tls: Option<ClusterTls>,
    token: Option<AsciiMetadataValue>,
    links: BTreeMap<String, AdminStub>,
    /// The address that served the last request. It is tried first.
    preferred: Option<String>,
}

/// A failed request, classified by whether it can be retried.
enum RequestError {
    /// The request may succeed later or on another coordinator.
    Retryable(Failure),
    Permanent(Failure),
}

impl ClusterClient {
    /// Creates a client for the cluster that the global options name, without connecting. An unreachable
    /// address is reported by the first request.
    pub fn for_cluster(global: &GlobalArgs) -> Result<ClusterClient> {
        let (tls, token) = cluster_security::for_client(global)?;
        for warning in tls.iter().flat_map(ClusterTls::expiry_warnings) {
            output::print_note(global.quiet, &format!("warning: {warning}"));
        }
        let mut client = ClusterClient::with_credentials(&global.cluster(), tls, token)?;
        client.quiet = global.quiet;
        // The default address leads to different clusters over time, for example through tunnels.
        if global.specified_cluster().is_some()
            && let Some(dir) = state_dir::coordinators_dir()
        {
            client.known.remember_in(&dir);
        }
        Ok(client)
    }

    /// Creates a client for a local cluster that this process has started.
    pub fn new(addresses: &[String]) -> Result<ClusterClient> {
        ClusterClient::with_credentials(addresses, None, None)
    }

    fn with_credentials(
        addresses: &[String],
        tls: Option<ClusterTls>,
        token: Option<AsciiMetadataValue>,
    ) -> Result<ClusterClient> {
        let client = ClusterClient {
            known: KnownCoordinators::new(addresses.to_vec()),
            connections: Box::new(Mutex::new(Connections {
                tls,
                token,
                ..Connections::default()
            })),
            request_deadline: REQUEST_DEADLINE,
            quiet: true,
        };
        for address in addresses {
            client.link(address)?;
        }
        Ok(client)
    }

    /// Sets the time that one coordinator gets to respond.
    #[must_use]
    pub fn with_request_deadline(mut self, deadline: Duration) -> ClusterClient {
        self.request_deadline = deadline;
        self
    }

    fn connections(&self) -> MutexGuard<'_, Connections> {
        self.connections
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the connection to `address`, which is opened on first use.
    fn link(&self, address: &str) -> Result<AdminStub> {
        let mut connections = self.connections();
        if let Some(link) = connections.links.get(address) {
            return Ok(link.clone());
        }
        let tls = connections.tls.as_ref();
        let url = match address.strip_prefix("https://") {
            // The transport adds TLS itself.
            Some(host) if tls.is_some() => format!("http://{host}"),
            _ if address.contains("://") => address.to_owned(),
            _ => format!("http://{address}"),
        };
        let endpoint = Endpoint::from_shared(url).map_err(|error| {
            let what =
                format!("invalid coordinator address {address:?}, expected HOST:PORT: {error}");
            Failure::new(Code::Usage, what)
        })?;
        let channel =
            transport::connect_lazy(&endpoint.connect_timeout(Duration::from_secs(2)), tls);
        let headers = RequestHeaders {
            token: connections.token.clone(),
            known: self.known.clone(),
            address: address.into(),
        };
        let link = AdminClient::with_interceptor(channel, headers)
            .max_decoding_message_size(MESSAGE_BYTES_MAX);
        connections.links.insert(address.to_owned(), link.clone());
        Ok(link)
    }

    /// Returns the next address to try. Each response can change the learned addresses.
    fn next_address(&self, tried: &[String]) -> Option<String> {
        let preferred = self.connections().preferred.clone();
        let all = preferred.into_iter().chain(self.known.configured());
        all.chain(self.known.learned())
            .find(|address| !tried.contains(address))
    }

    fn prefer(&self, address: &str, is_learned: bool) {
        let is_first = self
            .connections()
            .preferred
            .replace(address.to_owned())
            .is_none();
        if is_first && is_learned {
            let configured = self.known.configured().join(",");
            let note = format!(
                "warning: {configured} is unavailable; using {address}, a coordinator of the \
                 cluster that was last reached there"
            );
            output::print_note(self.quiet, &note);
        }
    }

    /// Learns the members from a response. Returns true if the coordinator knows no leader.
    fn learn_from(&self, metadata: &MetadataMap) -> bool {
        members_in(metadata).is_some_and(|members| {
            self.known.learn(&members);
            members.addresses.is_empty()
        })
    }

    /// Sends a request to each coordinator in turn until one responds, and decodes the JSON
    /// response.
    pub async fn call<T: DeserializeOwned>(
        &self,
        request: impl AsyncFn(AdminStub) -> std::result::Result<Response<v1::JsonReply>, Status>,
    ) -> Result<T> {
        decode_reply(&self.call_raw(request).await?)
    }

    /// Like [`ClusterClient::call`], but returns the undecoded response.
    pub async fn call_raw<R>(
        &self,
        request: impl AsyncFn(AdminStub) -> std::result::Result<Response<R>, Status>,
    ) -> Result<R> {
        self.try_each(&request).await.map(Response::into_inner)
    }

    async fn try_each<R>(
        &self,
        request: &impl AsyncFn(AdminStub) -> std::result::Result<Response<R>, Status>,
    ) -> Result<Response<R>> {
        let started = Instant::now();
        loop {
            let mut last =
                Failure::new(Code::NoCoordinator, "no coordinator address was specified");
            let (mut tried, mut outdated, mut is_rejected) = (Vec::new(), None, false);
            while let Some(address) = self.next_address(&tried) {
                tried.push(address.clone());
                let is_learned = !self.known.configured().contains(&address);
                // The configured address may lead to another cluster than the remembered one.
                if is_learned && is_rejected {
                    continue;
                }
                let Ok(link) = self.link(&address) else {
                    continue;
                };
                let status = match timeout(self.request_deadline, Box::pin(request(link))).await {
                    // Even a removed coordinator lists peers and follows events.
                    Ok(Ok(response)) if self.learn_from(response.metadata()) => {
                        outdated = outdated.or(Some(Box::new(Ok(response))));
                        continue;
                    }
                    Ok(Ok(response)) => {
                        self.prefer(&address, is_learned);
                        return Ok(response);
                    }
                    Ok(Err(status)) => status,
                    Err(_) => Status::deadline_exceeded("the request timed out"),
                };
                let is_outdated = self.learn_from(status.metadata());
                match classify_status(&address, &status) {
                    RequestError::Permanent(failure) if is_outdated => {
                        outdated = outdated.or(Some(Box::new(Err(failure))));
                    }
                    // The request may have taken effect the first time.
                    RequestError::Permanent(_) if matches!(outdated.as_deref(), Some(Ok(_))) => {
                        break;
                    }
                    RequestError::Permanent(failure) => {
                        self.prefer(&address, is_learned);
                        return Err(failure);
                    }
                    // A connection failure names a configured address.
                    RequestError::Retryable(failure)
                        if is_learned && failure.code == Code::NoCoordinator => {}
                    // The response of a live coordinator is more informative than a connection failure.
                    RequestError::Retryable(failure)
                        if last.code == Code::NoCoordinator || failure.code == Code::NoLeader =>
                    {
                        last = failure
                    }
                    RequestError::Retryable(_) => {}
                }
                is_rejected |= !is_learned && last.code == Code::NotAuthenticated;
            }
            if let Some(response) = outdated {
                return *response;
            }
            if started.elapsed() >= retry_deadline(last.code) {
                return Err(last);
            }
            sleep(RETRY_DELAY).await;
        }
    }

    pub async fn job_status(&self, name: &str) -> Result<JobStatus> {
        self.call(async |admin: AdminStub| Box::pin(fetch_status(admin, name)).await)
            .await
    }

    /// Revokes all certificates and the token of a user.
    pub async fn revoke_user(&self, name: &str) -> Result<serde_json::Value> {
        let request = v1::UserRequest {
            name: name.to_owned(),
        };
        self.call(async |mut admin: AdminStub| admin.revoke_user(request.clone()).await)
            .await
    }

    /// Returns the job's current options and its group.
    pub async fn spec(&self, name: &str) -> Result<JobSpec> {
        Ok(self.spec_status(name).await?.spec)
    }

    /// Returns the job's options, and the job file's throttling settings if `sterna set` has
    /// overridden them.
    pub async fn spec_status(&self, name: &str) -> Result<SpecStatus> {
        let request = v1::GetJobRequest {
            job: name.to_owned(),
        };
        self.call(async |mut admin: AdminStub| admin.get_spec(request.clone()).await)
            .await
    }

    /// Returns the tables of unknown ownership that a verification has compared.
    pub async fn shared_tables(&self, job: &JobStatus) -> Result<Vec<String>> {
        if job.verify.is_none() {
            return Ok(Vec::new());
        }
        Ok(self.spec_status(&job.job).await?.found_shared_tables)
    }

    /// Returns the job names of a group's members, or none if `name` is a job.
    pub async fn member_names(&self, name: &str) -> Result<Vec<String>> {
        let status = Box::pin(self.job_status(name)).await?;
        Ok(status
            .members
            .into_iter()
            .map(|member| member.job)
            .collect())
    }

    /// Returns the definitions that the job has not migrated so far.
    pub async fn omissions(&self, name: &str) -> Result<OmissionScript> {
        let job = name.to_owned();
        let request = async |mut admin: AdminStub| {
            let job = job.clone();
            admin.get_omissions(v1::GetJobRequest { job }).await
        };
        let script: Option<OmissionScript> = self.call(request).await?;
        script.ok_or_else(|| {
            let what =
                format!("job {name} has not been planned, or its plan is no longer retained");
            Failure::new(Code::WrongState, what).fix("use `sterna plan --not-migrated FILE`")
        })
    }

    pub async fn jobs(&self) -> Result<JobsStatus> {
        self.call(async |mut admin: AdminStub| admin.list_jobs(v1::Empty {}).await)
            .await
    }

    /// Returns the status of the job with this name, or `None` if there is no such job.
    pub async fn find_job(&self, name: &str) -> Result<Option<JobStatus>> {
        match self.job_status(name).await {
            Ok(status) => Ok(Some(status)),
            Err(failure) if failure.code == Code::NoSuchJob => Ok(None),
            Err(failure) => Err(failure),
        }
    }

    /// Submits a job. Repeating the request with the same `uid` does not create a second job.
    pub async fn submit(&self, spec: &JobSpec, uid: &str) -> Result<serde_json::Value> {
        let request = v1::SubmitJobRequest {
            spec: proto::to_json(spec),
            uid: uid.to_owned(),
        };
        self.call(async |mut admin: AdminStub| admin.submit_job(request.clone()).await)
            .await
    }

    /// Submits all members of a group, or none. Their uids derive from `uid` and their names.
    pub async fn submit_group(&self, members: &[JobSpec], uid: &str) -> Result<()> {
        let group = members.first().and_then(|spec| spec.group.as_ref());
        let member = |spec: &JobSpec| v1::SubmitJobRequest {
            spec: proto::to_json(spec),
            uid: member_uid(uid, &spec.name),
        };
        let request = v1::SubmitGroupRequest {
            group: group.map(|group| group.name.clone()).unwrap_or_default(),
            members: members.iter().map(member).collect(),
        };
        let submit = async |mut admin: AdminStub| admin.submit_group(request.clone()).await;
        self.call_raw(submit).await.map(drop)
    }

    /// Changes the options of a job that has not ended.
    pub async fn amend(&self, job: &str, spec: &JobSpec) -> Result<JobStatus> {
        self.amend_if(job, spec, None).await
    }

    /// Changes a job's options. If `before` is given, fails unless the current options still equal
    /// it.
    pub async fn amend_if(
        &self,
        job: &str,
        spec: &JobSpec,
        before: Option<&JobSpec>,
    ) -> Result<JobStatus> {
        let request = v1::AmendJobRequest {
            job: job.to_owned(),
            spec: proto::to_json(spec),
            before: before.map(proto::to_json).unwrap_or_default(),
        };
        self.call(async |mut admin: AdminStub| admin.amend_job(request.clone()).await)
            .await
    }

    pub async fn set_intent(&self, job: &str, intent: &str) -> Result<serde_json::Value> {
        let request = v1::SetIntentRequest {
            job: job.to_owned(),
            intent: intent.to_owned(),
        };
        self.call(async |mut admin: AdminStub| admin.set_intent(request.clone()).await)
            .await
    }

    /// Controls the running cutover. `action` is "abort" or "stopped".
    pub async fn control_cutover(&self, job: &str, action: &str) -> Result<JobStatus> {
        self.cut_over(v1::CutOverRequest {
            job: job.to_owned(),
            action: action.to_owned(),
            ..v1::CutOverRequest::default()
        })
        .await
    }

    pub async fn cut_over(&self, request: v1::CutOverRequest) -> Result<JobStatus> {
        self.call(async |mut admin: AdminStub| admin.cut_over(request.clone()).await)
            .await
    }

    /// Returns the job's status, and those of `tables` that are not known to match a table.
    pub async fn reload(&self, job: &str, tables: &[String]) -> Result<(JobStatus, Vec<String>)> {
        #[derive(serde::Deserialize)]
        struct Unknown {
            #[serde(default)]
            unknown_patterns: Vec<String>,
        }
        let request = v1::ReloadTablesRequest {
            job: job.to_owned(),
            tables: tables.to_vec(),
        };
        let send = async |mut admin: AdminStub| admin.reload_tables(request.clone()).await;
        let reply = self.call_raw(send).await?;
        let unknown: Unknown = decode_reply(&reply)?;
        Ok((decode_reply(&reply)?, unknown.unknown_patterns))
    }

    /// Returns the options of the job that a request would resync, and what its dry run must check.
    pub async fn resync_preview(&self, job: &str) -> Result<(JobSpec, RewritePreview)> {
        let request = v1::GetJobRequest {
            job: job.to_owned(),
        };
        let get = async |mut admin: AdminStub| admin.get_resync_preview(request.clone()).await;
        self.call(get).await
    }

    pub async fn resync(&self, job: &str, overrides: RewriteOverrides) -> Result<JobStatus> {
        let request = v1::JobRequest {
            job: job.to_owned(),
            // The audit log shows the options.
            options: match overrides.is_default() {
                true => Vec::new(),
                false => proto::to_json(&overrides),
            },
        };
        self.call(async |mut admin: AdminStub| admin.resync_job(request.clone()).await)
            .await
    }

    /// Returns the CDC jobs that have the databases of `repair`, or the uid `verified`.
    pub async fn repair_owners(
        &self,
        repair: &JobSpec,
        verified: &str,
    ) -> Result<Vec<RepairOwner>> {
        let request = v1::JobRequest {
            job: verified.to_owned(),
            options: proto::to_json(repair),
        };
        let get = async |mut admin: AdminStub| admin.get_repair_owners(request.clone()).await;
        self.call(get).await
    }

    pub async fn sync_tables(&self, job: &str, request: &SyncRequest) -> Result<()> {
        let request = v1::JobRequest {
            job: job.to_owned(),
            options: proto::to_json(request),
        };
        let sync = async |mut admin: AdminStub| admin.sync_tables(request.clone()).await;
        self.call_raw(sync).await.map(drop)
    }

    /// Opens a stream of events, with one JSON object in each message.
    pub async fn events(&self, request: v1::EventsRequest) -> Result<Streaming<v1::JsonReply>> {
        self.call_raw(async |mut admin: AdminStub| admin.events(request.clone()).await)
            .await
    }
}

/// Returns the time for which a request that fails with `code` is retried.
fn retry_deadline(code: Code) -> Duration {
    match code {
        Code::NoLeader => NO_LEADER_DEADLINE,
        Code::NotAuthenticated => REJECTED_DEADLINE,
        Code::VersionMismatch => Duration::ZERO,
        _ => UNREACHABLE_DEADLINE,
    }
}

pub fn decode_reply<T: DeserializeOwned>(reply: &v1::JsonReply) -> Result<T> {
    proto::from_json("response", &reply.json)
        .map_err(|error| Failure::new(Code::Internal, error.to_string()))
}

/// Fetches all pages of a job's status.
async fn fetch_status(
    mut admin: AdminStub,
    job: &str,
) -> std::result::Result<Response<v1::JsonReply>, Status> {
    let request = v1::GetJobRequest {
        job: job.to_owned(),
    };
    let (metadata, pages, extensions) = admin.get_job(request).await?.into_parts();
    let json = proto::read_pages(pages).await?;
    Ok(Response::from_parts(
        metadata,
        v1::JsonReply { json },
        extensions,
    ))
}

/// Returns the delay before a job's status is polled again: `usual`, or longer for a job with many
/// tables, so that polling takes a constant share of the CPU.
pub fn poll_interval(status: &JobStatus, usual: Duration) -> Duration {
    usual.max(POLL_DELAY_PER_TABLE * status.tables.len() as u32)
}

/// Generates a unique job uid of 32 hexadecimal digits.
pub fn new_uid() -> String {
    uuid::Uuid::now_v7().simple().to_string()
}

/// Derives a member's uid, so that a repeated submission has the same one.
pub fn member_uid(group_uid: &str, job: &str) -> String {
    let hash = hash_token(&format!("{group_uid}/{job}"));
    format!("{hash:.32}")
}

/// Converts a gRPC error from the coordinator at `address` to a user-facing failure.
pub fn rpc_failure(address: &str, status: &Status) -> Failure {
    match classify_status(address, status) {
        RequestError::Retryable(failure) | RequestError::Permanent(failure) => failure,
    }
}

fn classify_status(address: &str, status: &Status) -> RequestError {
    if let Some(mut failure) = transport::version_mismatch(status) {
        failure.what.insert_str(0, &format!("{address}: "));
        // Another coordinator may have this version.
        return RequestError::Retryable(failure);
    }
    if let Some(failure) =
        proto::failure_from_status(status).or_else(|| transport::connection_failure(status))
    {
        return match failure.code {
            Code::NoLeader | Code::NoCoordinator | Code::NotAuthenticated => {
                RequestError::Retryable(failure)
            }
            _ => RequestError::Permanent(failure),
        };
    }
    let what = format!("{address}: {}", status.message());
    // A status with a source error comes from a broken connection, not from the server, whatever
    // its code.
    let is_answer = std::error::Error::source(status).is_none();
    match status.code() {
        tonic::Code::Internal if !is_answer => {
            RequestError::Retryable(Failure::new(Code::NoCoordinator, what))
        }
        tonic::Code::Unavailable
        | tonic::Code::DeadlineExceeded
        | tonic::Code::Cancelled
        | tonic::Code::Unknown => RequestError::Retryable(Failure::new(Code::NoCoordinator, what)),
        tonic::Code::FailedPrecondition => {
            RequestError::Retryable(Failure::new(Code::NoLeader, what))
        }
        _ => RequestError::Permanent(Failure::new(Code::Internal, what)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn embedded_failure_takes_precedence_over_grpc_code() {
        let failure = Failure::new(Code::NoSuchJob, "no job \"x\"");
        let status = proto::failure_to_status(tonic::Code::NotFound, &failure);
        assert_eq!(rpc_failure("c1", &status), failure);
        let lost = rpc_failure("c1:1", &Status::unavailable("refused"));
        assert_eq!(lost.code, Code::NoCoordinator);
        let mut broken = Status::internal("h2 protocol error: http2 error");
        broken.set_source(std::sync::Arc::new(std::io::Error::other("reset")));
        assert_eq!(rpc_failure("c1:1", &broken).code, Code::NoCoordinator);
        let wrong = rpc_failure("c1:1", &Status::internal("a bug"));
        assert_eq!(wrong.code, Code::Internal);
    }

    #[tokio::test]
    async fn connection_error_names_the_address() {
        // No service listens on loopback port 1.
        let client = ClusterClient::new(&["127.0.0.1:1".to_owned()]).expect("an address");
        let failure = client.job_status("x").await.expect_err("nobody answers");
        assert_eq!(failure.code, Code::NoCoordinator);
        assert!(failure.what.contains("127.0.0.1:1"), "{failure}");
    }
}
