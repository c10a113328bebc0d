//! The server side of the Raft protocol: handles requests from other coordinators.
//!
//! Requests for another cluster or member are rejected.

use openraft::LogIdOptionExt;
use openraft::raft::{AppendEntriesRequest, AppendEntriesResponse, VoteRequest};
use proto::v1::raft_server::Raft as RaftRpc;
use proto::v1::{IdentifyReply, IdentifyRequest, RaftMessage, SnapshotChunk};
use serde::de::DeserializeOwned;
use tonic::{Request, Response, Status, Streaming};

use super::membership::{state_text, wait_for_leadership};
use super::rpc_client::PeerNetwork;
use super::timeouts::{TAKE_LEAD_ATTEMPTS, TAKE_LEAD_WAIT};
use super::types_and_encoding::{
    LogId, Raft, Snapshot, SnapshotMeta, TypeConfig, Vote, decode, encode, stopped_status,
};
use super::vote_eligibility::VoteEligibility;

/// The gRPC service that handles Raft requests from other coordinators.
pub struct RaftService {
    pub(crate) raft: Raft,
    pub(crate) network: PeerNetwork,
    pub(crate) eligibility: std::sync::Arc<VoteEligibility>,
}

fn decode_request<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, Status> {
    decode(bytes)
        .map_err(|error| Status::invalid_argument(format!("cannot decode Raft request: {error}")))
}

impl RaftService {
    /// Rejects a request addressed to another member or cluster. Adopts the request's cluster ID if
    /// this member has none yet.
    async fn check_recipient(&self, cluster: &str, target: u64) -> Result<(), Status> {
        if target != self.network.id() {
            let name = &self.network.local_peer().name;
            return Err(Status::failed_precondition(format!(
                "coordinator {name} received a request addressed to a different coordinator"
            )));
        }
        let own_cluster = self.network.cluster_id();
        if cluster.is_empty() || (!own_cluster.is_empty() && own_cluster != cluster) {
            return Err(Status::failed_precondition(format!(
                "this coordinator belongs to cluster {own_cluster:?}, but the request is for cluster \
                 {cluster:?}"
            )));
        }
        if own_cluster.is_empty() {
            self.network
                .join_cluster(cluster)
                .await
                .map_err(stopped_status)?;
        }
        Ok(())
    }

    fn reply<T: serde::Serialize>(&self, body: &T) -> Response<RaftMessage> {
        Response::new(RaftMessage {
            payload: encode(body),
            cluster: self.network.cluster_id(),
            target: 0,
        })
    }

    fn record_leader_contact(&self, vote: &Vote) {
        self.network.record_append();
        if let Some(leader) = vote.leader_id().voted_for() {
            self.network.record_contact(leader);
        }
    }
}

#[tonic::async_trait]
impl RaftRpc for RaftService {
    async fn append(&self, request: Request<RaftMessage>) -> Result<Response<RaftMessage>, Status> {
        let (metadata, _, message) = request.into_parts();
        self.check_recipient(&message.cluster, message.target)
            .await?;
        let request: AppendEntriesRequest<TypeConfig> = decode_request(&message.payload)?;
        let vote = request.vote;
        // Record the contact on arrival as well, because writing the entries can take longer than
        // the election timeout.
        self.record_leader_contact(&vote);
        let term = vote.leader_id().get_term();
        self.eligibility
            .check_leader_term(term, &metadata, &self.network)
            .await?;
        let last = request
            .entries
            .last()
            .map(|entry| entry.log_id)
            .or(request.prev_log_id);
        let committed = request.leader_commit;
        let answer = self
            .raft
            .append_entries(request)
            .await
            .map_err(stopped_status)?;
        if answer == AppendEntriesResponse::Success {
            self.record_leader_contact(&vote);
            if committed.is_some() && last >= committed {
                self.eligibility
                    .mark_caught_up()
                    .await
                    .map_err(stopped_status)?;
            }
        }
        Ok(self.reply(&answer))
    }

    async fn vote(&self, request: Request<RaftMessage>) -> Result<Response<RaftMessage>, Status> {
        let message = request.into_inner();
        if !self.eligibility.may_vote() {
            return Err(Status::unavailable(
                "this coordinator cannot vote until it has caught up with the leader",
            ));
        }
        self.check_recipient(&message.cluster, message.target)
            .await?;
        let request: VoteRequest<u64> = decode_request(&message.payload)?;
        let answer = self.raft.vote(request).await.map_err(stopped_status)?;
        Ok(self.reply(&answer))
    }

    async fn install_snapshot(
        &self,
        request: Request<Streaming<SnapshotChunk>>,
    ) -> Result<Response<RaftMessage>, Status> {
        let (metadata, _, mut chunks) = request.into_parts();
        let missing =
            || Status::invalid_argument("the snapshot stream ended before its first chunk");
        let first = chunks.message().await?.ok_or_else(missing)?;
        self.check_recipient(&first.cluster, first.target).await?;
        let (vote, meta): (Vote, SnapshotMeta) = decode_request(&first.vote_and_meta)?;
        let term = vote.leader_id().get_term();
        self.eligibility
            .check_leader_term(term, &metadata, &self.network)
            .await?;
        let mut data = first.data;
        while let Some(chunk) = chunks.message().await? {
            self.record_leader_contact(&vote);
            data.extend_from_slice(&chunk.data);
        }
        let snapshot = Snapshot {
            meta,
            snapshot: Box::new(data),
        };
        let answer = self
            .raft
            .install_full_snapshot(vote, snapshot)
            .await
            .map_err(stopped_status)?;
        self.record_leader_contact(&vote);
        Ok(self.reply(&answer))
    }

    async fn identify(
        &self,
        _request: Request<IdentifyRequest>,
    ) -> Result<Response<IdentifyReply>, Status> {
        let metrics = self.raft.metrics().borrow().clone();
        metrics.running_state.as_ref().map_err(stopped_status)?;
        let leader = metrics.current_leader;
        let node = leader.and_then(|id| {
            metrics
                .membership_config
                .membership()
                .get_node(&id)
                .cloned()
        });
        let me = self.network.local_peer();
        Ok(Response::new(IdentifyReply {
            name: me.name.clone(),
            id: self.network.id(),
            address: me.address.clone(),
            // Entry 0 is the initial membership. Only an elected leader writes the next entry.
            initialized: metrics.last_log_index.is_some_and(|index| index > 0)
                || metrics.last_applied.index().is_some_and(|index| index > 0),
            cluster: self.network.cluster_id(),
            leader: leader.unwrap_or(0),
            leader_address: node.map(|node| node.address).unwrap_or_default(),
            term: metrics.current_term,
            last_log: metrics.last_log_index.unwrap_or(0),
            applied: metrics.last_applied.map_or(0, |id: LogId| id.index),
            version: env!("CARGO_PKG_VERSION").to_owned(),
            state: state_text(metrics.state).to_owned(),
        }))
    }

    async fn take_lead(
        &self,
        request: Request<RaftMessage>,
    ) -> Result<Response<RaftMessage>, Status> {
        let message = request.into_inner();
        self.check_recipient(&message.cluster, message.target)
            .await?;
        if !self.eligibility.may_vote() {
            return Ok(self.reply(&false));
        }
        // The old leader votes for this member and thereby steps down. In a larger cluster, the
        // leader lease must first expire on the other members.
        for _ in 0..TAKE_LEAD_ATTEMPTS {
            self.raft.trigger().elect().await.map_err(stopped_status)?;
            if wait_for_leadership(&self.raft, TAKE_LEAD_WAIT).await {
                return Ok(self.reply(&true));
            }
        }
        Ok(self.reply(&false))
    }
}
