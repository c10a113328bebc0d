//! Lists, adds and removes Raft members, and transfers leadership.

use std::collections::BTreeSet;
use std::sync::atomic::Ordering;
use std::time::Duration;

use common::protocol::messages::ClusterMembers;
use futures::future::join_all;
use openraft::{ChangeMembers, ServerState};
use proto::transport::version_mismatch;
use proto::v1::IdentifyReply;
use serde::{Deserialize, Serialize};

use super::rpc_client::with_deadline;
use super::timeouts::{CATCH_UP_DEADLINE, MEMBERSHIP_DEADLINE, TRANSFER_DEADLINE};
use super::types_and_encoding::{Metrics, Peer, Raft, node_id_from_name};
use super::{Consensus, ProposeError};

/// Maximum number of entries by which a new member may lag when it is promoted to voter.
const PROMOTE_LAG_MAX: u64 = 50;
/// Interval between checks while waiting for a member to catch up.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// A member of the cluster, as `sterna operator raft list-peers` shows it.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct PeerStatus {
    pub name: String,
    pub address: String,
    /// Raft role of the member: `leader`, `follower`, `learner`, `unreachable` or `stopped`.
    pub state: String,
    pub voter: bool,
    pub term: u64,
    pub last_log: u64,
    /// Index of the last entry that the leader has replicated to the member or, if that is unknown,
    /// that the member has applied.
    pub matched: Option<u64>,
    pub last_contact_ms: Option<u64>,
    pub version: String,
}

pub(crate) fn state_text(state: ServerState) -> &'static str {
    match state {
        ServerState::Leader => "leader",
        ServerState::Follower | ServerState::Candidate => "follower",
        ServerState::Learner => "learner",
        ServerState::Shutdown => "stopped",
    }
}

/// Waits up to `time` for this member to become the leader. Returns true if it does.
pub(crate) async fn wait_for_leadership(raft: &Raft, time: Duration) -> bool {
    let leads = |metrics: &Metrics| metrics.state == ServerState::Leader;
    raft.wait(Some(time))
        .metrics(leads, "leading")
        .await
        .is_ok()
}

fn refused(why: impl Into<String>) -> ProposeError {
    ProposeError::Refused(why.into())
}

impl Consensus {
    /// Returns the addresses at which workers and clients reach this cluster.
    pub(crate) fn members(&self) -> ClusterMembers {
        let mut members = ClusterMembers {
            cluster: self.inner.network.cluster_id(),
            ..ClusterMembers::default()
        };
        let has_leader = self.inner.role.borrow().leader.is_some();
        if has_leader {
            let stored = self.metrics().membership_config;
            members.revision = stored.log_id().map_or(0, |id| id.index + 1);
            let nodes = stored.membership().nodes();
            members.addresses = nodes.map(|(_, peer)| peer.address.clone()).collect();
        }
        members
    }

    /// Returns false while this member, having started without its state, withholds its vote.
    pub(crate) fn is_caught_up(&self) -> bool {
        self.inner.eligibility.may_vote()
    }

    /// Queries all members concurrently and returns their status. Before the cluster is
    /// initialized, returns only this member.
    pub async fn peers(&self) -> Vec<PeerStatus> {
        let metrics = self.metrics();
        let membership = metrics.membership_config.membership().clone();
        let voters: BTreeSet<u64> = membership.voter_ids().collect();
        let mut members: Vec<(u64, Peer)> = membership
            .nodes()
            .map(|(id, peer)| (*id, peer.clone()))
            .collect();
        if members.is_empty() {
            members.push((
                self.inner.network.id(),
                self.inner.network.local_peer().clone(),
            ));
        }
        members.sort_by(|(_, a), (_, b)| a.name.cmp(&b.name));
        let requests = members.into_iter().map(|(id, peer)| {
            let (metrics, voter) = (&metrics, voters.contains(&id));
            async move {
                if id == self.inner.network.id() {
                    self.own_status(peer, voter, metrics)
                } else {
                    self.query_status(id, peer, voter, metrics).await
                }
            }
        });
        join_all(requests).await
    }

    fn own_status(&self, peer: Peer, voter: bool, metrics: &Metrics) -> PeerStatus {
        PeerStatus {
            name: peer.name,
            address: peer.address,
            state: state_text(metrics.state).to_owned(),
            voter,
            term: metrics.current_term,
            last_log: metrics.last_log_index.unwrap_or(0),
            matched: metrics.last_applied.map(|id| id.index),
            last_contact_ms: Some(0),
            version: env!("CARGO_PKG_VERSION").to_owned(),
        }
    }

    async fn query_status(
        &self,
        id: u64,
        peer: Peer,
        voter: bool,
        metrics: &Metrics,
    ) -> PeerStatus {
        let reply = self
            .inner
            .network
            .identify(&peer.address)
            .await
            .filter(|reply| reply.id == id);
        if reply.is_some() {
            self.inner.network.record_contact(id);
        }
        let replicated = metrics
            .replication
            .as_ref()
            .and_then(|matched| *matched.get(&id)?);
        let silence = self.inner.network.since_last_contact(id);
        let matched = replicated
            .map(|id| id.index)
            .or(reply.as_ref().map(|reply| reply.applied));
        let reply = reply.unwrap_or_else(|| IdentifyReply {
            state: "unreachable".to_owned(),
            ..IdentifyReply::default()
        });
        PeerStatus {
            name: peer.name,
            address: peer.address,
            state: reply.state,
            voter,
            term: reply.term,
            last_log: reply.last_log,
            matched,
            last_contact_ms: silence.and_then(|time| u64::try_from(time.as_millis()).ok()),
            version: reply.version,
        }
    }

    /// Adds a member and, unless `learner` is set, promotes it to voter once it has caught up.
    /// Adding an existing member has no effect. One that is slow to catch up remains a learner.
    pub async fn add_peer(&self, peer: Peer, learner: bool) -> Result<(), ProposeError> {
        self.require_leader()?;
        let id = node_id_from_name(&peer.name);
        let metrics = self.metrics();
        let membership = metrics.membership_config.membership();
        let voter = membership.voter_ids().any(|voter| voter == id);
        match membership.get_node(&id) {
            Some(held) if held.address != peer.address => {
                return Err(refused(format!(
                    "coordinator {held} is already a member with a different address; remove \
                     it first"
                )));
            }
            Some(_) if voter && learner => {
                return Err(refused(format!(
                    "coordinator {peer} is already a voter; remove it before adding it as a \
                     learner"
                )));
            }
            Some(_) if voter && membership.get_joint_config().len() == 1 => return Ok(()),
            // An interrupted promotion leaves a joint configuration, which a repetition completes.
            _ => {}
        }
        self.check_candidate(&peer).await?;
        self.inner.network.record_contact(id);
        if membership.get_node(&id).is_none() {
            self.change_membership(ChangeMembers::AddNodes([(id, peer.clone())].into()))
                .await?;
        }
        if learner {
            return Ok(());
        }
        match self
            .wait_for_catch_up(id, PROMOTE_LAG_MAX, CATCH_UP_DEADLINE)
            .await
        {
            Err(ProposeError::Refused(_)) => {
                return Err(refused(format!(
                    "coordinator {peer} did not catch up within {CATCH_UP_DEADLINE:?} and remains \
                     a non-voting learner; check in its log that it reaches the other \
                     coordinators, and repeat the command"
                )));
            }
            other => other?,
        }
        self.change_membership(ChangeMembers::AddVoterIds([id].into()))
            .await
    }

    /// Checks that the coordinator at the address of `peer` can join this cluster under that name.
    async fn check_candidate(&self, peer: &Peer) -> Result<(), ProposeError> {
        let reply = self.inner.network.request_identity(&peer.address).await;
        let reply = reply.map_err(|status| match version_mismatch(&status) {
            Some(failure) => refused(format!("coordinator {peer} cannot join: {failure}")),
            None => refused(format!("coordinator {peer} does not respond")),
        })?;
        if reply.name != peer.name {
            return Err(refused(format!(
                "the coordinator at {} is named {}, which is not the specified name",
                peer.address, reply.name
            )));
        }
        if !reply.cluster.is_empty() && reply.cluster != self.inner.network.cluster_id() {
            return Err(refused(format!(
                "coordinator {peer} belongs to another cluster; a new coordinator needs an empty \
                 data directory and --bootstrap-expect 0"
            )));
        }
        Ok(())
    }

    /// Removes a member. To remove itself, the leader transfers leadership and returns `NotLeader`,
    /// so that the request is retried on its successor.
    pub async fn remove_peer(&self, name: &str) -> Result<(), ProposeError> {
        self.require_leader()?;
        let id = node_id_from_name(name);
        let metrics = self.metrics();
        let membership = metrics.membership_config.membership();
        if membership.get_node(&id).is_none() {
            return Err(refused(format!(
                "coordinator {name:?} is not a member of this cluster"
            )));
        }
        let voters: BTreeSet<u64> = membership.voter_ids().collect();
        if !voters.contains(&id) {
            return self
                .change_membership(ChangeMembers::RemoveNodes([id].into()))
                .await;
        }
        if voters.len() == 1 {
            return Err(refused(format!(
                "cannot remove coordinator {name}: it is the only voter"
            )));
        }
        self.check_quorum_without(name).await?;
        if id == self.inner.network.id() {
            let transferred = self.transfer_leader(None).await;
            // Any successor will do, even if the chosen one lost the election.
            self.require_leader()?;
            transferred?;
            return Err(ProposeError::NotLeader(self.role().borrow().leader.clone()));
        }
        self.change_membership(ChangeMembers::RemoveVoters([id].into()))
            .await
    }

    /// Checks that the reachable voters still form a quorum after `name` is removed. Without a
    /// quorum, the unreachable members could never be removed.
    async fn check_quorum_without(&self, name: &str) -> Result<(), ProposeError> {
        let peers = self.peers().await.into_iter();
        let rest: Vec<PeerStatus> = peers
            .filter(|peer| peer.voter && peer.name != name)
            .collect();
        let away = |peer: &&PeerStatus| peer.state == "unreachable" || peer.state == "stopped";
        let lost: Vec<&str> = { rest.iter().filter(away) }
            .map(|peer| peer.name.as_str())
            .collect();
        if rest.len() - lost.len() > rest.len() / 2 {
            return Ok(());
        }
        let lost = lost.join(", ");
        Err(refused(format!(
            "removing {name} would leave no quorum; first start or remove the unreachable \
             coordinators: {lost}"
        )))
    }

    async fn change_membership(
        &self,
        change: ChangeMembers<u64, Peer>,
    ) -> Result<(), ProposeError> {
        let call = Box::pin(self.inner.raft.change_membership(change, false));
        match tokio::time::timeout(MEMBERSHIP_DEADLINE, call).await {
            Ok(done) => done.map(drop).map_err(|error| self.map_write_error(error)),
            // No quorum responded. The change may still be applied later.
            Err(_) => Err(ProposeError::NotLeader(None)),
        }
    }

    /// Waits until member `id` is at most `lag` entries behind this leader.
    async fn wait_for_catch_up(
        &self,
        id: u64,
        lag: u64,
        deadline: Duration,
    ) -> Result<(), ProposeError> {
        let until = tokio::time::Instant::now() + deadline;
        loop {
            let metrics = self.require_leader()?;
            let matched = metrics
                .replication
                .as_ref()
                .and_then(|matched| *matched.get(&id)?);
            let last = metrics.last_log_index.unwrap_or(0);
            if matched.is_some_and(|matched| matched.index + lag >= last) {
                return Ok(());
            }
            if tokio::time::Instant::now() > until {
                return Err(refused(
                    "timed out waiting for the coordinator to catch up with the leader's Raft \
                     log",
                ));
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Transfers leadership to the named voter or, by default, to the most up-to-date one.
    pub async fn transfer_leader(&self, to: Option<&str>) -> Result<(), ProposeError> {
        let metrics = self.require_leader()?;
        let (id, peer) = self.choose_successor(&metrics, to)?;
        if id == self.inner.network.id() {
            return Ok(());
        }
        if self.inner.transferring.swap(true, Ordering::AcqRel) {
            return Err(refused("a leadership transfer is already in progress"));
        }
        let done = self.transfer_to(id, &peer).await;
        self.inner.transferring.store(false, Ordering::Release);
        done
    }

    fn choose_successor(
        &self,
        metrics: &Metrics,
        to: Option<&str>,
    ) -> Result<(u64, Peer), ProposeError> {
        let membership = metrics.membership_config.membership();
        let me = self.inner.network.id();
        let matched = |id: &u64| metrics.replication.as_ref().and_then(|all| *all.get(id)?);
        let chosen = match to {
            Some(name) => membership
                .voter_ids()
                .find(|id| *id == node_id_from_name(name)),
            None => membership
                .voter_ids()
                .filter(|id| *id != me)
                .max_by_key(matched),
        };
        let found = chosen.and_then(|id| Some((id, membership.get_node(&id)?.clone())));
        found.ok_or_else(|| match to {
            Some(name) => refused(format!("coordinator {name:?} is not a voter")),
            None => refused("there is no other voter to transfer leadership to"),
        })
    }

    /// Waits for the successor to catch up while new proposals are refused, then asks it to start
    /// an election. No leader lease withholds this member's own vote, so the successor can win.
    async fn transfer_to(&self, id: u64, peer: &Peer) -> Result<(), ProposeError> {
        self.wait_for_catch_up(id, 0, TRANSFER_DEADLINE)
            .await
            .map_err(|error| match error {
                ProposeError::Refused(_) => refused(format!(
                    "coordinator {peer} did not catch up within {TRANSFER_DEADLINE:?}"
                )),
                other => other,
            })?;
        let mut client = self
            .inner
            .network
            .client(&peer.address)
            .map_err(|status| refused(status.message()))?;
        let message = self.inner.network.message(id, &());
        let response = with_deadline(TRANSFER_DEADLINE, client.take_lead(message)).await;
        let leads = |metrics: &Metrics| metrics.current_leader == Some(id);
        let wait = self.inner.raft.wait(Some(TRANSFER_DEADLINE));
        match response {
            Ok(_) if wait.metrics(leads, "leadership transfer").await.is_ok() => Ok(()),
            Ok(_) => Err(refused(format!(
                "coordinator {peer} did not become the leader in time"
            ))),
            Err(status) => Err(refused(format!("{peer}: {}", status.message()))),
        }
    }

    /// Returns the Raft metrics, or an error if this member is not the leader.
    fn require_leader(&self) -> Result<Metrics, ProposeError> {
        self.check_running()?;
        let metrics = self.metrics();
        match metrics.state {
            ServerState::Leader => Ok(metrics),
            _ => Err(ProposeError::NotLeader(self.current_leader(&metrics))),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn serialized_format_matches_golden_files() {
        test_support::golden::GoldenFiles::default()
            .json::<PeerStatus>("raft/peer_status")
            .verify();
    }
}
