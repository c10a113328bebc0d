//! Decides whether this member may vote. With an empty directory in an existing cluster, or with a copy of its
//! directory, it may have lost votes and acknowledged entries. It then does not vote until it has caught up.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, Ordering};

use futures::future::join_all;
use proto::v1::IdentifyReply;
use tokio::sync::Mutex;
use tonic::Status;

use super::rpc_client::PeerNetwork;
use super::rpc_server::stopped_status;
use super::storage::log_store::{FILE_IDENTITY_KEY, LogStore, REJOINING_KEY, VOTE_KEY};
use super::storage::redb_file::DiskError;
use super::types_and_encoding::Vote;

/// Tracks whether this member may vote in Raft elections.
pub(crate) struct VoteEligibility {
    log: LogStore,
    /// True while it is unknown whether the empty state directory means a new cluster or lost data.
    undetermined: AtomicBool,
    rejoining: AtomicBool,
    /// True from the start with a copied state directory until this member has caught up.
    is_copy: AtomicBool,
    /// Addresses of the other members, and the number of them that must respond before this member
    /// rejoins.
    peers: Vec<String>,
    quorum: usize,
    /// The lowest leader term that this member accepts while rejoining. `None` until a quorum has
    /// responded.
    min_term: Mutex<Option<u64>>,
}

impl VoteEligibility {
    /// Loads the rejoining flag. Blocks the thread, so it is used only during startup.
    ///
    /// `empty` is true if no vote or entry was ever written. `join` lists the addresses of all
    /// members, and `own` is this member's address.
    pub(crate) fn new(
        log: LogStore,
        empty: bool,
        join: &[String],
        own: &str,
    ) -> Result<VoteEligibility, DiskError> {
        let rejoining: Option<bool> = log.meta(REJOINING_KEY)?;
        let all: BTreeSet<&String> = join.iter().collect();
        let others = all.iter().filter(|address| **address != own);
        let others: Vec<String> = others.map(|address| (**address).clone()).collect();
        Ok(VoteEligibility {
            quorum: others.len().min(all.len() / 2 + 1),
            peers: others,
            min_term: Mutex::default(),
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
    /// Anything decided with this member's lost votes or acknowledgements is also known to a
    /// majority that excludes this member. While rejoining, the member therefore rejects leaders
    /// older than the highest term in such a majority. Otherwise a partitioned, deposed leader
    /// could form a quorum with it (test scenario WipeUnderOldLeader). This requires `--join` to
    /// list all members.
    pub(super) async fn check_leader_term(
        &self,
        term: u64,
        network: &PeerNetwork,
    ) -> Result<(), Status> {
        if self.may_vote() {
            return Ok(());
        }
        self.mark_rejoining().await.map_err(stopped_status)?;
        let mut floor = self.min_term.lock().await;
        if floor.is_none() {
            let requests = self.peers.iter().map(|address| network.identify(address));
            let cluster = network.cluster_id();
            let is_member = |reply: &IdentifyReply| reply.cluster == cluster && reply.term > 0;
            let replies = join_all(requests).await.into_iter().flatten();
            let terms: Vec<u64> = replies.filter(is_member).map(|reply| reply.term).collect();
            let (count, quorum) = (terms.len(), self.quorum);
            if count < quorum {
                tracing::warn!(
                    count,
                    quorum,
                    "cannot rejoin the cluster yet: too few other coordinators respond"
                );
                return Err(Status::unavailable(
                    "this coordinator lost its state directory and is waiting for a majority \
                     of the other coordinators to respond",
                ));
            }
            *floor = terms.into_iter().max().or(Some(0));
        }
        match *floor {
            Some(floor) if term < floor => Err(Status::unavailable(format!(
                "this coordinator lost its state directory and rejects leaders older than \
                 term {floor}"
            ))),
            _ => Ok(()),
        }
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
