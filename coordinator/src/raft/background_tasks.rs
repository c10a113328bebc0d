//! Background tasks of a Raft member. They publish the current role, start an election when there
//! is no leader, log unreachable members, and trigger log compaction. All end when the member
//! stops.

use std::collections::BTreeSet;
use std::sync::atomic::Ordering;
use std::time::Duration;

use openraft::ServerState;
use tokio::time::Instant;

use super::bootstrap::Bootstrap;
use super::timeouts::{
    IDENTIFY_INTERVAL, LEADER_CONTACT_GRACE, LOG_BYTES_MAX, MEMBER_LOST_AFTER, MOVED_CLUSTER_WAIT,
    WATCHDOG_AFTER, WATCHDOG_INTERVAL, WATCHDOG_JITTER_MS, is_leading, random_below,
};
use super::types_and_encoding::Metrics;
use super::{Consensus, RaftConfig, RaftRole};

/// The members that the leader currently considers unreachable.
#[derive(Default)]
struct PeerReachability {
    leader_since: Option<Instant>,
    unreachable: BTreeSet<u64>,
}

impl Consensus {
    /// Spawns the bootstrap, role tracking and watchdog tasks.
    pub(super) async fn spawn_background_tasks(&self, config: RaftConfig) {
        let mut tasks = self.inner.tasks.lock().await;
        let bootstrap = Bootstrap {
            raft: self.inner.raft.clone(),
            network: self.inner.network.clone(),
            eligibility: self.inner.eligibility.clone(),
            join: config.join,
            expect: config.bootstrap_expect,
            fatal_error: self.inner.fatal_error.clone(),
        };
        let stop = self.inner.stop.clone();
        tasks.spawn(async move {
            stop.run_until_cancelled(Box::pin(bootstrap.run())).await;
        });
        let (stop, this) = (self.inner.stop.clone(), self.clone());
        tasks.spawn(async move {
            stop.run_until_cancelled(this.watch_role()).await;
        });
        let (stop, this) = (self.inner.stop.clone(), self.clone());
        tasks.spawn(async move {
            stop.run_until_cancelled(this.run_watchdog()).await;
        });
        let (stop, this) = (self.inner.stop.clone(), self.clone());
        tasks.spawn(async move {
            stop.run_until_cancelled(this.accept_moved_cluster()).await;
        });
    }

    /// Lets a member with a copied directory vote if all members respond for a while and still elect no leader. Then a
    /// majority of the directories was moved or restored, and no member could catch up.
    async fn accept_moved_cluster(&self) {
        let mut leaderless_since = Instant::now();
        while self.inner.eligibility.is_copy() {
            tokio::time::sleep(IDENTIFY_INTERVAL).await;
            let peers = self.peers().await;
            if peers
                .iter()
                .any(|peer| peer.voter && peer.state != "follower")
            {
                leaderless_since = Instant::now();
            } else if leaderless_since.elapsed() > MOVED_CLUSTER_WAIT
                && self.inner.eligibility.mark_caught_up().await.is_err()
            {
                return;
            }
        }
    }

    /// Keeps the published role up to date. openraft updates its metrics on every tick, so a lost
    /// quorum is detected even when the cluster is idle.
    async fn watch_role(&self) {
        let mut metrics = self.inner.raft.metrics();
        loop {
            let now = metrics.borrow_and_update().clone();
            let ended = now.running_state.is_err();
            let role = self.role_from_metrics(&now);
            self.inner.role.send_if_modified(|held| {
                if held.leader != role.leader && role.leader.is_some() {
                    self.inner.leader_changes.fetch_add(1, Ordering::Relaxed);
                }
                let changed = *held != role;
                *held = role;
                changed
            });
            if ended || metrics.changed().await.is_err() {
                break;
            }
        }
        // openraft has stopped with an error or a panic, so this member cannot be the leader.
        self.inner.role.send_modify(|role| {
            role.leading = false;
            role.leader = None;
        });
    }

    fn role_from_metrics(&self, metrics: &Metrics) -> RaftRole {
        let own = metrics.current_leader == Some(self.inner.network.id());
        let quorum = is_leading(metrics) && self.inner.fatal_error.get().is_none();
        let applied = metrics.last_applied.is_some_and(|applied| {
            applied.leader_id == metrics.vote.leader_id && applied.index >= self.inner.last_at_start
        });
        // A removed member that starts no election would otherwise keep its last leader for good,
        // and forward requests on the strength of tokens that have since been revoked.
        let is_detached = metrics.state == ServerState::Learner
            && self
                .inner
                .network
                .since_last_append()
                .is_none_or(|silence| silence > WATCHDOG_AFTER);
        let leader = if metrics.running_state.is_err() || (own && !quorum) || is_detached {
            None
        } else {
            self.current_leader(metrics)
        };
        RaftRole {
            term: metrics.current_term,
            leading: quorum && applied && !self.inner.transferring.load(Ordering::Acquire),
            leader,
        }
    }

    async fn run_watchdog(&self) {
        let raft = &self.inner.raft;
        let mut led_at = Instant::now();
        let mut roll = PeerReachability::default();
        loop {
            tokio::time::sleep(WATCHDOG_INTERVAL).await;
            self.log_reachability(&mut roll);
            let handing_over = self.inner.transferring.load(Ordering::Acquire);
            let may_stand = self.inner.eligibility.may_vote() && !handing_over;
            // openraft measures the election timeout from the start of the last write, which may
            // have been slow.
            let near = self
                .since_leader_contact()
                .is_some_and(|silence| silence < LEADER_CONTACT_GRACE);
            raft.runtime_config().elect(may_stand && !near);
            if self.needs_no_election() {
                led_at = Instant::now();
            }
            let called = if may_stand && led_at.elapsed() > WATCHDOG_AFTER {
                led_at = Instant::now();
                tokio::time::sleep(Duration::from_millis(random_below(WATCHDOG_JITTER_MS))).await;
                if self.needs_no_election() {
                    Ok(())
                } else {
                    tracing::warn!("no leader; starting an election");
                    raft.trigger().elect().await
                }
            } else if self.inner.log.appended_bytes() > LOG_BYTES_MAX {
                self.inner.log.reset_appended_bytes();
                raft.trigger().snapshot().await
            } else {
                Ok(())
            };
            if called.is_err() {
                return;
            }
        }
    }

    /// On the leader, logs a message when a member becomes unreachable and when it responds again.
    fn log_reachability(&self, roll: &mut PeerReachability) {
        let metrics = self.metrics();
        if metrics.state != ServerState::Leader {
            *roll = PeerReachability::default();
            return;
        }
        let leads = roll.leader_since.get_or_insert_with(Instant::now).elapsed();
        let me = self.inner.network.id();
        let members = metrics.membership_config.membership().nodes();
        for (id, peer) in members.filter(|(id, _)| **id != me) {
            let silence = self
                .inner
                .network
                .since_last_contact(*id)
                .unwrap_or(leads)
                .min(leads);
            if silence > MEMBER_LOST_AFTER {
                if roll.unreachable.insert(*id) {
                    tracing::warn!(%peer, "coordinator is unreachable");
                }
            } else if roll.unreachable.remove(id) {
                tracing::info!(%peer, "coordinator is reachable again");
            }
        }
    }

    /// Returns true if this member is the leader, is not a voter, or had recent contact with the
    /// leader.
    fn needs_no_election(&self) -> bool {
        let metrics = self.metrics();
        let me = self.inner.network.id();
        let mut voters = metrics.membership_config.membership().voter_ids();
        metrics.state == ServerState::Leader
            || !voters.any(|voter| voter == me)
            || self
                .since_leader_contact()
                .is_some_and(|silence| silence < WATCHDOG_AFTER)
    }

    /// Returns the time since the last contact with the leader, or `None` if there is no leader.
    fn since_leader_contact(&self) -> Option<Duration> {
        let leader = self.metrics().current_leader?;
        self.inner.network.since_last_contact(leader)
    }
}
