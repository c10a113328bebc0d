//! Decides whether this member may vote. With an empty directory in an existing cluster, or with a copy of its
//! directory, it may have lost votes and acknowledged entries. It then does not vote until it has caught up.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, Ordering};

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use tokio::sync::Mutex;
use tonic::Status;
use tonic::metadata::MetadataMap;

use super::rpc_client::{PeerNetwork, voters_in};
use super::storage::log_store::{FILE_IDENTITY_KEY, LogStore, REJOINING_KEY, VOTE_KEY};
use super::storage::redb_file::DiskError;
use super::types_and_encoding::{Vote, stopped_status};

/// Tracks whether this member may vote in Raft elections.
pub(crate) struct VoteEligibility {
    log: LogStore,
    /// True while it is unknown whether the empty state directory means a new cluster or lost data.
    undetermined: AtomicBool,
    rejoining: AtomicBool,
    /// True from the start with a copied state directory until this member has caught up.
    is_copy: AtomicBool,
    /// The term of the leader that this member has accepted while rejoining.
    accepted_term: Mutex<Option<u64>>,
}

impl VoteEligibility {
    /// Loads the rejoining flag. Blocks the thread, so it is used only during startup.
    ///
    /// `empty` is true if no vote or entry was ever written.
    pub(crate) fn new(log: LogStore, empty: bool) -> Result<VoteEligibility, DiskError> {
        let rejoining: Option<bool> = log.meta(REJOINING_KEY)?;
        Ok(VoteEligibility {
            accepted_term: Mutex::default(),
            undetermined: AtomicBool::new(empty),
            rejoining: AtomicBool::new(rejoining == Some(true)),
            is_copy: AtomicBool::new(false),
            log,
        })
    }

    /// Withholds this member's vote if its directory is a copy, which may be out of date. Must run before Raft starts.
    pub(crate) async fn detect_copy(&self, voters: usize) -> Result<(), DiskError> {
        let stored: Option<String> = self.log.meta(FILE_IDENTITY_KEY)?;
        if stored == self.log.disk().identity() {
            return Ok(());
        }
        if stored.is_none() || voters < 2 {
            return self.record_file_identity().await;
        }
        tracing::warn!(
            "the state directory is a copy; this coordinator does not vote until it has caught up"
        );
        self.is_copy.store(true, Ordering::Release);
        self.rejoining.store(true, Ordering::Release);
        // A former leader would otherwise resume its term, and could replace entries that it wrote in that term.
        match self.log.meta::<Vote>(VOTE_KEY)? {
            Some(vote) => {
                self.log
                    .set_meta(
                        VOTE_KEY,
                        &Vote {
                            committed: false,
                            ..vote
                        },
                    )
                    .await
            }
            None => Ok(()),
        }
    }

    async fn record_file_identity(&self) -> Result<(), DiskError> {
        match self.log.disk().identity() {
            Some(identity) => self.log.set_meta(FILE_IDENTITY_KEY, &identity).await,
            None => Ok(()),
        }
    }

    pub(crate) fn is_copy(&self) -> bool {
        self.is_copy.load(Ordering::Acquire)
    }

    pub(crate) fn may_vote(&self) -> bool {
        !self.undetermined.load(Ordering::Acquire) && !self.rejoining.load(Ordering::Acquire)
    }

    /// Returns true if this member started with an empty directory and does not know yet whether
    /// the cluster already exists.
    pub(crate) fn is_undetermined(&self) -> bool {
        self.undetermined.load(Ordering::Acquire)
    }

    /// Clears the undetermined state. Called when all initial members are empty, so that this
    /// member cannot have lost any data.
    pub(crate) fn mark_determined(&self) {
        self.undetermined.store(false, Ordering::Release);
    }

    /// Durably records that this member joins an existing cluster with an empty directory and must
    /// not vote yet.
    pub(crate) async fn mark_rejoining(&self) -> Result<(), DiskError> {
        if !self.rejoining.swap(true, Ordering::AcqRel) {
            self.log.set_meta(REJOINING_KEY, &true).await?;
        }
        self.mark_determined();
        Ok(())
    }

    /// Checks whether this member may accept a leader of `term`.
    ///
    /// A partitioned, deposed leader could form a quorum with a member that has lost its votes and
    /// acknowledgements (test scenario WipeUnderOldLeader). Its successor was elected by a majority
    /// of its voters, so while rejoining, this member first asks those voters for their terms.
    pub(super) async fn check_leader_term(
        &self,
        term: u64,
        request: &MetadataMap,
        network: &PeerNetwork,
    ) -> Result<(), Status> {
        if self.may_vote() {
            return Ok(());
        }
        self.mark_rejoining().await.map_err(stopped_status)?;
        let mut accepted = self.accepted_term.lock().await;
        if *accepted == Some(term) {
            return Ok(());
        }
        let voter_sets = voters_in(request);
        if voter_sets.is_empty() {
            return Err(Status::unavailable("the leader is still starting"));
        }
        for voters in &voter_sets {
            confirm_term(term, voters, network).await?;
        }
        *accepted = Some(term);
        Ok(())
    }

    /// Allows voting again, once this member has every entry that the leader reported as committed.
    pub(super) async fn mark_caught_up(&self) -> Result<(), DiskError> {
        if self.rejoining.load(Ordering::Acquire) {
            self.log.set_meta(REJOINING_KEY, &false).await?;
            self.record_file_identity().await?;
            self.is_copy.store(false, Ordering::Release);
            self.rejoining.store(false, Ordering::Release);
        }
        self.mark_determined();
        Ok(())
    }
}

/// Checks that every majority of `voters` has another member than this one whose term is at most
/// `term`. Does not wait for further voters, because a leader abandons a slow heartbeat.
async fn confirm_term(term: u64, voters: &[String], network: &PeerNetwork) -> Result<(), Status> {
    let mut replies = FuturesUnordered::new();
    for address in voters {
        if *address != network.local_peer().address {
            replies.push(network.identify(address));
        }
    }
    let needed = voters.len().div_ceil(2).min(replies.len());
    let cluster = network.cluster_id();
    let mut confirming = BTreeSet::new();
    while confirming.len() < needed {
        let Some(reply) = replies.next().await else {
            let what = "cannot join the cluster yet: too few other coordinators confirm its leader";
            tracing::warn!(?voters, count = confirming.len(), needed, "{what}");
            return Err(Status::unavailable(what));
        };
        if let Some(reply) = reply
            && reply.cluster == cluster
            && reply.id != network.id()
            && (1..=term).contains(&reply.term)
        {
            confirming.insert(reply.id);
        }
    }
    Ok(())
}
