//! The client side of the Raft protocol: gRPC channels to other coordinators, and the requests sent
//! over them.

use std::collections::BTreeMap;
use std::future::Future;
use std::sync::{Arc, Mutex, OnceLock, PoisonError, RwLock};
use std::time::Duration;

use common::base::limits::{MESSAGE_BYTES_MAX, SNAPSHOT_CHUNK_BYTES};
use openraft::error::{
    Fatal, NetworkError, RPCError, RaftError, ReplicationClosed, StreamingError, Unreachable,
};
use openraft::network::{Backoff, RPCOption};
use openraft::raft::{
    AppendEntriesRequest, AppendEntriesResponse, SnapshotResponse, VoteRequest, VoteResponse,
};
use openraft::{OptionalSend, RaftNetwork, RaftNetworkFactory};
use proto::transport::log_version_mismatch;
use proto::v1::raft_client::RaftClient;
use proto::v1::{IdentifyReply, IdentifyRequest, RaftMessage, SnapshotChunk};
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::sync::watch;
use tokio::time::Instant;
use tokio_util::task::AbortOnDropHandle;
use tonic::metadata::{MetadataMap, MetadataValue};
use tonic::transport::{Channel, Endpoint};
use tonic::{Code, Request, Status};

use super::injectable_io::IoHooks;
use super::storage::log_store::{CLUSTER_KEY, LogStore};
use super::storage::redb_file::DiskError;
use super::timeouts::{APPEND_DEADLINE, CONNECT_DEADLINE, IDENTIFY_DEADLINE, SNAPSHOT_DEADLINE};
use super::types_and_encoding::{
    LogId, Metrics, Peer, Snapshot, TypeConfig, Vote, decode, encode, node_id_from_name,
};

type RpcFailure = RPCError<u64, Peer, RaftError<u64>>;
type AppendResponse = AppendEntriesResponse<u64>;

/// The addresses of the voters: one set, or two during a membership change.
pub(crate) type VoterSets = Vec<Vec<String>>;

/// gRPC metadata key in which a leader sends its [`VoterSets`], as JSON.
const VOTERS_KEY: &str = "sterna-voters-bin";

/// Returns the voters that a leader's request names.
pub(crate) fn voters_in(metadata: &MetadataMap) -> VoterSets {
    let json = metadata
        .get_bin(VOTERS_KEY)
        .and_then(|value| value.to_bytes().ok());
    proto::from_json("voters", &json.unwrap_or_default()).unwrap_or_default()
}

/// This coordinator's identity and its channels to other coordinators. Clones share the same state.
#[derive(Clone)]
pub(crate) struct PeerNetwork {
    shared: Arc<PeerNetworkInner>,
}

struct PeerNetworkInner {
    local_peer: Peer,
    id: u64,
    log: LogStore,
    io_hooks: IoHooks,
    /// Cluster ID. Empty until this member belongs to a cluster.
    cluster: RwLock<String>,
    channels: Mutex<BTreeMap<String, Channel>>,
    /// Time of the last request or response received from each member.
    contacts: Mutex<BTreeMap<u64, Instant>>,
    /// Time at which a leader last sent entries, a heartbeat or part of a snapshot.
    last_append: Mutex<Option<Instant>>,
    /// Set once Raft has started.
    metrics: OnceLock<watch::Receiver<Metrics>>,
}

impl PeerNetwork {
    /// Loads the cluster ID from the log store. Blocks the thread, so it is used only during
    /// startup.
    pub(crate) fn new(
        me: Peer,
        log: LogStore,
        io_hooks: IoHooks,
    ) -> Result<PeerNetwork, DiskError> {
        let cluster: Option<String> = log.meta(CLUSTER_KEY)?;
        Ok(PeerNetwork {
            shared: Arc::new(PeerNetworkInner {
                id: node_id_from_name(&me.name),
                local_peer: me,
                log,
                io_hooks,
                cluster: RwLock::new(cluster.unwrap_or_default()),
                channels: Mutex::default(),
                contacts: Mutex::default(),
                last_append: Mutex::default(),
                metrics: OnceLock::new(),
            }),
        })
    }

    pub(crate) fn local_peer(&self) -> &Peer {
        &self.shared.local_peer
    }

    pub(crate) fn id(&self) -> u64 {
        self.shared.id
    }

    pub(crate) fn cluster_id(&self) -> String {
        self.shared
            .cluster
            .read()
            .unwrap_or_else(PoisonError::into_inner)
            .clone()
    }

    /// Durably records the ID of the cluster to which this member belongs.
    pub(crate) async fn join_cluster(&self, cluster: &str) -> Result<(), DiskError> {
        self.shared.log.set_meta(CLUSTER_KEY, &cluster).await?;
        let mut stored = self
            .shared
            .cluster
            .write()
            .unwrap_or_else(PoisonError::into_inner);
        cluster.clone_into(&mut stored);
        Ok(())
    }

    pub(crate) fn record_contact(&self, id: u64) {
        let mut contacts = self
            .shared
            .contacts
            .lock()
            .unwrap_or_else(PoisonError::into_inner);
        contacts.insert(id, Instant::now());
    }

    /// Returns the time since the last request or response from member `id`.
    pub(crate) fn since_last_contact(&self, id: u64) -> Option<Duration> {
        let contacts = self
            .shared
            .contacts
            .lock()
            .unwrap_or_else(PoisonError::into_inner);
        contacts.get(&id).map(Instant::elapsed)
    }

    pub(crate) fn record_append(&self) {
        let last = self.shared.last_append.lock();
        *last.unwrap_or_else(PoisonError::into_inner) = Some(Instant::now());
    }

    pub(crate) fn since_last_append(&self) -> Option<Duration> {
        let last = self.shared.last_append.lock();
        last.unwrap_or_else(PoisonError::into_inner)
            .map(|at| at.elapsed())
    }

    pub(crate) fn watch_membership(&self, metrics: watch::Receiver<Metrics>) {
        self.shared.metrics.get_or_init(|| metrics);
    }

    /// Builds a leader's request. It names the voters, which a member without state cannot know.
    fn leader_request<T>(&self, message: T) -> Request<T> {
        let mut voters = VoterSets::new();
        if let Some(metrics) = self.shared.metrics.get() {
            let stored = Arc::clone(&metrics.borrow().membership_config);
            let membership = stored.membership();
            for ids in membership.get_joint_config() {
                let peers = ids.iter().filter_map(|id| membership.get_node(id));
                voters.push(peers.map(|peer| peer.address.clone()).collect());
            }
        }
        let mut request = Request::new(message);
        let value = MetadataValue::from_bytes(&proto::to_json(&voters));
        request.metadata_mut().insert_bin(VOTERS_KEY, value);
        request
    }

    /// Returns a client for `address` that connects on first use and reconnects automatically.
    pub(crate) fn client(&self, address: &str) -> Result<RaftClient<Channel>, Status> {
        let mut channels = self
            .shared
            .channels
            .lock()
            .unwrap_or_else(PoisonError::into_inner);
        let channel = match channels.get(address) {
            Some(channel) => channel.clone(),
            None => {
                let channel = self.shared.io_hooks.connect(&endpoint(address)?);
                channels.insert(address.to_owned(), channel.clone());
                channel
            }
        };
        Ok(RaftClient::new(channel)
            .max_decoding_message_size(MESSAGE_BYTES_MAX)
            .max_encoding_message_size(MESSAGE_BYTES_MAX))
    }

    /// Returns the identity and Raft status of the coordinator at `address`, or `None` if it does
    /// not respond.
    pub(crate) async fn identify(&self, address: &str) -> Option<IdentifyReply> {
        let reply = self.request_identity(address).await.ok()?;
        (reply.id == node_id_from_name(&reply.name)).then_some(reply)
    }

    pub(crate) async fn request_identity(&self, address: &str) -> Result<IdentifyReply, Status> {
        let request = IdentifyRequest {
            name: self.local_peer().name.clone(),
            address: self.local_peer().address.clone(),
        };
        let mut client = self.client(address)?;
        let reply = with_deadline(IDENTIFY_DEADLINE, client.identify(request)).await;
        Ok(reply
            .inspect_err(|status| log_version_mismatch(address, status))?
            .into_inner())
    }

    pub(crate) fn message<T: Serialize>(&self, target: u64, body: &T) -> RaftMessage {
        RaftMessage {
            payload: encode(body),
            cluster: self.cluster_id(),
            target,
        }
    }
}

fn endpoint(address: &str) -> Result<Endpoint, Status> {
    let endpoint = Endpoint::from_shared(format!("http://{address}"))
        .map_err(|error| Status::invalid_argument(format!("{address:?}: {error}")))?;
    Ok(endpoint
        .connect_timeout(CONNECT_DEADLINE)
        .tcp_nodelay(true)
        .http2_keep_alive_interval(Duration::from_secs(2))
        .keep_alive_timeout(Duration::from_secs(2))
        .keep_alive_while_idle(true))
}

/// Converts a gRPC error for openraft, which retries a timeout immediately and backs off from an
/// unreachable member.
fn to_rpc_error(address: &str, status: &Status) -> RpcFailure {
    log_version_mismatch(address, status);
    match status.code() {
        Code::DeadlineExceeded => RPCError::Network(NetworkError::new(status)),
        _ => RPCError::Unreachable(Unreachable::new(status)),
    }
}

fn decode_response<T: DeserializeOwned>(message: &RaftMessage) -> Result<T, Status> {
    decode(&message.payload)
        .map_err(|error| Status::data_loss(format!("cannot decode Raft response: {error}")))
}

/// Awaits an RPC, and returns `DeadlineExceeded` if it takes longer than `deadline`.
pub(crate) async fn with_deadline<T>(
    deadline: Duration,
    call: impl Future<Output = Result<T, Status>>,
) -> Result<T, Status> {
    match tokio::time::timeout(deadline, call).await {
        Ok(done) => done,
        Err(_) => Err(Status::deadline_exceeded(format!(
            "no response within {deadline:?}"
        ))),
    }
}

impl RaftNetworkFactory<TypeConfig> for PeerNetwork {
    type Network = PeerConnection;

    async fn new_client(&mut self, target: u64, node: &Peer) -> PeerConnection {
        PeerConnection {
            network: self.clone(),
            target,
            address: node.address.clone(),
            in_flight: None,
        }
    }
}

/// The Raft client for one other member.
pub(crate) struct PeerConnection {
    network: PeerNetwork,
    target: u64,
    address: String,
    in_flight: Option<InFlightAppend>,
}

/// An AppendEntries request in flight. It outlives openraft's timeout of one heartbeat: a retry of
/// the same entries waits for this response instead of sending them again.
struct InFlightAppend {
    vote: Vote,
    prev: Option<LogId>,
    last: LogId,
    response: AbortOnDropHandle<Result<AppendResponse, Status>>,
}

impl PeerConnection {
    fn append(
        &self,
        request: &AppendEntriesRequest<TypeConfig>,
        deadline: Duration,
    ) -> Result<impl Future<Output = Result<AppendResponse, Status>> + use<>, Status> {
        let mut client = self.network.client(&self.address)?;
        let message = self.network.message(self.target, request);
        let message = self.network.leader_request(message);
        let (links, target) = (self.network.clone(), self.target);
        Ok(async move {
            let answer = with_deadline(deadline, client.append(message)).await?;
            links.record_contact(target);
            decode_response(answer.get_ref())
        })
    }

    async fn append_deduplicated(
        &mut self,
        request: AppendEntriesRequest<TypeConfig>,
        last: LogId,
    ) -> Result<AppendResponse, Status> {
        let same = |sending: &InFlightAppend| {
            let (vote, prev) = (sending.vote, sending.prev);
            vote == request.vote && prev == request.prev_log_id && sending.last <= last
        };
        if !self.in_flight.as_ref().is_some_and(same) {
            let answer = tokio::spawn(self.append(&request, APPEND_DEADLINE)?);
            self.in_flight = Some(InFlightAppend {
                vote: request.vote,
                prev: request.prev_log_id,
                last,
                response: AbortOnDropHandle::new(answer),
            });
        }
        let Some(sending) = self.in_flight.as_mut() else {
            return Err(Status::internal("no AppendEntries request is in flight"));
        };
        let sent = sending.last;
        let answer = (&mut sending.response).await;
        self.in_flight = None;
        match answer.map_err(|error| Status::internal(error.to_string()))?? {
            AppendEntriesResponse::Success if sent < last => {
                Ok(AppendEntriesResponse::PartialSuccess(Some(sent)))
            }
            answer => Ok(answer),
        }
    }

    async fn send_snapshot(
        &self,
        vote: Vote,
        snapshot: Snapshot,
    ) -> Result<SnapshotResponse<u64>, Status> {
        let mut client = self.network.client(&self.address)?;
        let (cluster, target) = (self.network.cluster_id(), self.target);
        let vote_and_meta = encode(&(vote, snapshot.meta));
        let data = *snapshot.snapshot;
        let count = data.len().div_ceil(SNAPSHOT_CHUNK_BYTES).max(1);
        let chunks = (0..count).map(move |no| {
            let from = no * SNAPSHOT_CHUNK_BYTES;
            let until = data.len().min(from + SNAPSHOT_CHUNK_BYTES);
            SnapshotChunk {
                vote_and_meta: if no == 0 {
                    vote_and_meta.clone()
                } else {
                    Vec::new()
                },
                data: data[from..until].to_vec(),
                cluster: cluster.clone(),
                target,
            }
        });
        let call = client.install_snapshot(self.network.leader_request(tokio_stream::iter(chunks)));
        let answer = with_deadline(SNAPSHOT_DEADLINE, call).await?;
        self.network.record_contact(self.target);
        decode_response(answer.get_ref())
    }
}

impl RaftNetwork<TypeConfig> for PeerConnection {
    async fn append_entries(
        &mut self,
        rpc: AppendEntriesRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<AppendResponse, RpcFailure> {
        let done = match rpc.entries.last().map(|entry| entry.log_id) {
            Some(last) => self.append_deduplicated(rpc, last).await,
            None => match self.append(&rpc, option.hard_ttl()) {
                Ok(call) => call.await,
                Err(status) => Err(status),
            },
        };
        done.map_err(|status| to_rpc_error(&self.address, &status))
    }

    async fn vote(
        &mut self,
        rpc: VoteRequest<u64>,
        option: RPCOption,
    ) -> Result<VoteResponse<u64>, RpcFailure> {
        let message = self.network.message(self.target, &rpc);
        let call = async {
            let mut client = self.network.client(&self.address)?;
            let answer = with_deadline(option.hard_ttl(), client.vote(message)).await?;
            self.network.record_contact(self.target);
            decode_response(answer.get_ref())
        };
        call.await
            .map_err(|status| to_rpc_error(&self.address, &status))
    }

    async fn full_snapshot(
        &mut self,
        vote: Vote,
        snapshot: Snapshot,
        cancel: impl Future<Output = ReplicationClosed> + OptionalSend + 'static,
        _option: RPCOption,
    ) -> Result<SnapshotResponse<u64>, StreamingError<TypeConfig, Fatal<u64>>> {
        tokio::select! {
            sent = self.send_snapshot(vote, snapshot) => {
                sent.map_err(|status| StreamingError::Unreachable(Unreachable::new(&status)))
            }
            closed = cancel => Err(StreamingError::Closed(closed)),
        }
    }

    fn backoff(&self) -> Backoff {
        Backoff::new(std::iter::repeat(Duration::from_millis(100)))
    }
}
