//! Election timeouts and RPC deadlines of the Raft cluster.
//!
//! openraft picks its election timeout once. While a leader is known, it adds the leader lease,
//! which is the upper end of the timeout range, and a voter rejects candidates during its own
//! lease. Each member therefore gets its own range by rank. The ranges do not overlap, which avoids
//! split votes, and are close enough that every lease expires before the first member starts an
//! election. With three members, an election starts 0.95 to 1.4 s after the leader's last message.

use std::collections::BTreeSet;
use std::time::Duration;

use common::base::limits::REPORT_INTERVAL_MS;
use openraft::{Config, SnapshotPolicy};

use super::types_and_encoding::Metrics;

/// Raft heartbeat interval. openraft's timer ticks at 1.5 times this interval.
const HEARTBEAT_MS: u64 = 150;
const ELECTION_TIMEOUT_MS: u64 = 450;
const ELECTION_RANGE_MS: u64 = 40;
const ELECTION_SPACING_MS: u64 = 90;
/// Number of distinct election timeout ranges. In larger clusters, members share ranges.
const RANKS: u64 = 7;

/// Timeout for connecting to another coordinator.
pub(crate) const CONNECT_DEADLINE: Duration = Duration::from_millis(500);
/// Timeout for an Identify request to another coordinator.
pub(crate) const IDENTIFY_DEADLINE: Duration = Duration::from_millis(500);
/// Timeout for an AppendEntries request. openraft retries after one heartbeat, but the original
/// request continues, or a large one would never arrive.
pub(crate) const APPEND_DEADLINE: Duration = Duration::from_secs(20);
/// Timeout for sending and installing a snapshot.
pub(crate) const SNAPSHOT_DEADLINE: Duration = Duration::from_secs(120);
/// Timeout for a proposal to be committed and applied.
pub(crate) const PROPOSE_DEADLINE: Duration = Duration::from_secs(10);
/// Timeout for a quorum to confirm the leader.
pub(crate) const CONFIRM_DEADLINE: Duration = Duration::from_secs(2);
/// Delay between attempts to confirm leadership.
pub(crate) const CONFIRM_PAUSE: Duration = Duration::from_millis(30);
/// Timeout for a membership change to be applied.
pub(crate) const MEMBERSHIP_DEADLINE: Duration = Duration::from_secs(10);
/// Timeout for a new member to catch up with the leader's log. It is shorter than the timeout of a
/// forwarded request, so that the client learns the outcome.
pub(crate) const CATCH_UP_DEADLINE: Duration = Duration::from_secs(15);
/// Timeout for a leadership transfer.
pub(crate) const TRANSFER_DEADLINE: Duration = Duration::from_secs(3);
/// Number of elections that the successor starts in a leadership transfer. An established leader
/// votes for it at once; the leases of a newly elected leader and of the other members expire by
/// the last attempt.
pub(crate) const TAKE_LEAD_ATTEMPTS: u32 = 9;
pub(crate) const TAKE_LEAD_WAIT: Duration = Duration::from_millis(250);
/// Interval between attempts to contact the `--join` addresses.
pub(crate) const IDENTIFY_INTERVAL: Duration = Duration::from_millis(REPORT_INTERVAL_MS);
/// Time in which the members whose directories are not copies elect a leader, if they are a majority.
pub(crate) const MOVED_CLUSTER_WAIT: Duration = Duration::from_secs(10);
/// Elections are suppressed for this long after any contact from the leader, even if its last entry
/// is still being written.
pub(crate) const LEADER_CONTACT_GRACE: Duration = Duration::from_millis(600);
/// A leader that has not reached a quorum for this long stops acting as leader.
const QUORUM_SILENCE_MS: u64 = 1_500;
/// The leader logs a member as unreachable after this long without contact.
pub(crate) const MEMBER_LOST_AFTER: Duration = Duration::from_millis(3_000);
/// After this long without a leader, the watchdog starts an election regardless of openraft's
/// timers.
pub(crate) const WATCHDOG_AFTER: Duration = Duration::from_millis(3_000);
/// Maximum random delay before the watchdog starts an election, so that two members do not start
/// one at once.
pub(crate) const WATCHDOG_JITTER_MS: u64 = 800;
/// Interval between watchdog checks.
pub(crate) const WATCHDOG_INTERVAL: Duration = Duration::from_millis(150);

/// The log is compacted after this many bytes have been appended, regardless of the number of
/// entries.
pub(crate) const LOG_BYTES_MAX: u64 = 128 << 20;
/// Maximum number of entries retained after a snapshot, so that slightly lagging members can catch
/// up from the log.
const RETAINED_ENTRIES_MAX: u64 = 500;

/// Returns the openraft configuration for the member with the given rank.
pub(crate) fn openraft_config(rank: u64, snapshot_every: u64) -> Config {
    let every = snapshot_every.max(1);
    let election_timeout_min = ELECTION_TIMEOUT_MS + ELECTION_SPACING_MS * (rank % RANKS);
    Config {
        cluster_name: "sterna".to_owned(),
        heartbeat_interval: HEARTBEAT_MS,
        election_timeout_min,
        election_timeout_max: election_timeout_min + ELECTION_RANGE_MS,
        install_snapshot_timeout: SNAPSHOT_DEADLINE.as_millis() as u64,
        snapshot_policy: SnapshotPolicy::LogsSinceLast(every),
        max_in_snapshot_log_to_keep: (every / 4).min(RETAINED_ENTRIES_MAX),
        replication_lag_threshold: every.saturating_mul(2),
        purge_batch_size: 1,
        ..Config::default()
    }
}

/// Returns the position of `own` in the sorted list `all`. Callers pass member names or, before
/// those are known, `--join` addresses.
pub(crate) fn rank<'a>(own: &str, all: impl Iterator<Item = &'a str>) -> u64 {
    let before: BTreeSet<&str> = all.filter(|other| *other < own).collect();
    before.len() as u64
}

/// Returns a random number less than `below`.
pub(crate) fn random_below(below: u64) -> u64 {
    let (_, low) = uuid::Uuid::now_v7().as_u64_pair();
    low % below.max(1)
}

/// Returns true if this node is the Raft leader and has recently reached a quorum.
pub(crate) fn is_leading(metrics: &Metrics) -> bool {
    metrics.running_state.is_ok()
        && metrics.state == openraft::ServerState::Leader
        && metrics
            .millis_since_quorum_ack
            .is_some_and(|ms| ms < QUORUM_SILENCE_MS)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn election_ranges_are_disjoint_and_leases_expire_first() {
        let bands: Vec<_> = (0..5).map(|rank| openraft_config(rank, 5_000)).collect();
        for pair in bands.windows(2) {
            assert!(pair[0].election_timeout_max < pair[1].election_timeout_min);
        }
        let first = bands[0].election_timeout_max + bands[0].election_timeout_min;
        assert!(bands.iter().all(|band| band.election_timeout_max < first));
        for band in bands {
            band.validate().expect("a valid configuration");
        }
    }

    #[test]
    fn ranks_follow_the_names() {
        let members = ["c3", "c1", "c2"];
        let ranks: Vec<_> = members
            .iter()
            .map(|name| rank(name, members.into_iter()))
            .collect();
        assert_eq!(ranks, [2, 0, 1]);
        assert_eq!(rank("c1", [].into_iter()), 0);
    }
}
