//! Bootstraps a new Raft cluster.
//!
//! When all initial members respond and none belongs to a cluster, the member with the lowest name
//! writes the first entry. A coordinator that finds an existing cluster waits to be added to it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use futures::future::join_all;
use openraft::error::{InitializeError, RaftError};
use proto::v1::IdentifyReply;

use super::rpc_client::PeerNetwork;
use super::storage::redb_file::{DiskError, FatalDiskError};
use super::timeouts::IDENTIFY_INTERVAL;
use super::types_and_encoding::{Peer, Raft, node_id_from_name};
use super::vote_eligibility::VoteEligibility;

/// Number of discovery attempts between log messages, about five seconds.
const ATTEMPTS_PER_LOG_LINE: u32 = 20;

pub(crate) struct Bootstrap {
    pub(crate) raft: Raft,
    pub(crate) network: PeerNetwork,
    pub(crate) eligibility: Arc<VoteEligibility>,
    pub(crate) join: Vec<String>,
    pub(crate) expect: usize,
    pub(crate) fatal_error: FatalDiskError,
}

/// The result of contacting the coordinators listed in `--join`.
enum PeerDiscovery {
    /// At least one coordinator already belongs to a cluster.
    ExistingCluster,
    /// All initial members responded, and none belongs to a cluster.
    InitialMembers(BTreeMap<u64, Peer>),
    /// Some initial members did not respond, or this coordinator is not one of them. Contains the
    /// number of coordinators seen.
    Incomplete(usize),
}

impl Bootstrap {
    /// Runs until this member has the first Raft log entry, written locally or received from a
    /// leader.
    pub(crate) async fn run(self) {
        // Use the state on disk: openraft does not report its log right after startup, and a member
        // that is wrongly assumed to have lost its directory could not vote.
        if !self.eligibility.is_undetermined() {
            return self.verify_cluster_id().await;
        }
        let mut founding = false;
        for attempt in 0u32.. {
            if self.is_initialized() {
                return;
            }
            let done = match self.discover_peers().await {
                PeerDiscovery::ExistingCluster if !founding => {
                    self.eligibility.mark_rejoining().await
                }
                PeerDiscovery::InitialMembers(founders) => {
                    founding = true;
                    self.initialize_cluster(founders).await
                }
                PeerDiscovery::Incomplete(seen) if attempt % ATTEMPTS_PER_LOG_LINE == 0 => {
                    let expected = self.expect;
                    tracing::info!(seen, expected, "waiting for the other coordinators");
                    Ok(())
                }
                PeerDiscovery::ExistingCluster | PeerDiscovery::Incomplete(_) => Ok(()),
            };
            if let Err(error) = done {
                tracing::error!(%error, "cluster bootstrap failed");
                return;
            }
            tokio::time::sleep(IDENTIFY_INTERVAL).await;
        }
    }

    /// Waits until another member of the same cluster responds. Stops this coordinator if most
    /// `--join` peers belong to a different cluster, which means that it has the wrong state
    /// directory. A directory that lists this coordinator at its address supplies the peers itself,
    /// because those of `--join` may have been replaced since.
    async fn verify_cluster_id(self) {
        let me = self.network.local_peer();
        let stored = self.raft.with_raft_state(|state| {
            let nodes = state.membership_state.effective().membership().nodes();
            Vec::from_iter(nodes.map(|(_, peer)| peer.clone()))
        });
        let stored = stored.await.unwrap_or_default();
        let mut others = BTreeSet::from_iter(&self.join);
        if stored.len() > 1 && stored.contains(me) {
            others = stored.iter().map(|peer| &peer.address).collect();
        }
        others.remove(&me.address);
        while others.len() > 1 {
            let requests = others.iter().map(|address| self.network.identify(address));
            let replies = join_all(requests).await.into_iter().flatten();
            let own = self.network.cluster_id();
            let (matching, foreign): (Vec<_>, Vec<_>) = replies
                .filter(|reply| !reply.cluster.is_empty())
                .partition(|reply| reply.cluster == own);
            if !matching.is_empty() {
                return;
            }
            if foreign.len() > others.len().div_ceil(2) {
                let names: Vec<&str> = foreign.iter().map(|reply| reply.name.as_str()).collect();
                self.fatal_error.set(&DiskError::Damaged(format!(
                    "the state directory belongs to cluster {own}, but coordinators {} belong \
                     to another cluster",
                    names.join(", ")
                )));
                return;
            }
            tokio::time::sleep(IDENTIFY_INTERVAL).await;
        }
    }

    fn is_initialized(&self) -> bool {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow();
        metrics.last_log_index.is_some() || metrics.running_state.is_err()
    }

    /// Contacts all `--join` addresses. The initial members are the first `expect` addresses in
    /// sorted order, so all coordinators derive the same list regardless of response order.
    async fn discover_peers(&self) -> PeerDiscovery {
        let me = self.network.local_peer();
        let others: BTreeSet<&String> = self.join.iter().filter(|a| **a != me.address).collect();
        let requests = others
            .iter()
            .map(|address| async move { (address.as_str(), self.network.identify(address).await) });
        let mut replies = BTreeMap::from_iter(join_all(requests).await);
        replies.retain(|_, reply| reply.as_ref().is_none_or(|reply| reply.name != me.name));
        if replies.values().flatten().any(|reply| reply.initialized) {
            return PeerDiscovery::ExistingCluster;
        }
        let seen = 1 + replies.values().flatten().count();
        replies.insert(&me.address, None);
        let first = replies.into_iter().take(self.expect);
        let founders = first.filter_map(|(address, reply)| match reply {
            _ if address == me.address => Some((self.network.id(), me.clone())),
            Some(reply) => {
                let IdentifyReply { name, address, .. } = reply;
                Some((node_id_from_name(&name), Peer { name, address }))
            }
            None => None,
        });
        let founders: BTreeMap<u64, Peer> = founders.collect();
        if founders.len() == self.expect && founders.contains_key(&self.network.id()) {
            PeerDiscovery::InitialMembers(founders)
        } else {
            PeerDiscovery::Incomplete(seen)
        }
    }

    async fn initialize_cluster(&self, founders: BTreeMap<u64, Peer>) -> Result<(), DiskError> {
        self.eligibility.mark_determined();
        let me = self.network.local_peer();
        if founders.values().any(|founder| founder.name < me.name) {
            return Ok(());
        }
        if self.network.cluster_id().is_empty() {
            let cluster = uuid::Uuid::now_v7().simple().to_string();
            self.network.join_cluster(&cluster).await?;
        }
        let members = founders.len();
        match self.raft.initialize(founders).await {
            Ok(()) => tracing::info!(
                members,
                cluster = self.network.cluster_id(),
                "cluster initialized"
            ),
            // The cluster was initialized concurrently.
            Err(RaftError::APIError(InitializeError::NotAllowed(_))) => {}
            Err(error) => return Err(DiskError::Io(error.to_string())),
        }
        Ok(())
    }
}
