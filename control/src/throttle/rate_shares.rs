//! Divides a job's rate limit among its workers.
//!
//! Invariant: the shares never add up to more than the limit, even when workers join, leave or
//! crash. A share is reassigned only after its holder has acknowledged a smaller one or the share
//! has expired. A new leader rebuilds the allocation from worker reports.

use std::collections::BTreeMap;

use common::base::id::{JobId, Millis, WorkerId};
use common::throttle::{FULL_SHARE, HeldShare, SHARE_VALIDITY_MS};

/// Time after which the leader reclaims a silent worker's share: its validity plus 10% for clock
/// drift.
const SHARE_RECLAIM_MS: u64 = SHARE_VALIDITY_MS + SHARE_VALIDITY_MS / 10;

/// The job and worker to which a rate share is granted.
pub(crate) type ShareHolder = (JobId, WorkerId);

/// The rate share granted to one worker for one job.
#[derive(Clone, Copy, Debug)]
struct ShareGrant {
    granted: u32,
    /// Sequence number of the directive that granted the share.
    seq: u64,
    /// The largest share that the worker may still be using: the maximum since its last
    /// acknowledgement.
    max_in_use: u32,
    reported_at: Millis,
}

/// The allocation of one rate limit to workers.
#[derive(Clone, Debug, Default)]
pub(crate) struct RateShares {
    grants: BTreeMap<ShareHolder, ShareGrant>,
    last_seq: u64,
}

impl RateShares {
    /// Records the share that a worker reports using, if any. `term` is the current leader's term.
    pub(crate) fn hear(
        &mut self,
        holder: ShareHolder,
        at: Millis,
        held: Option<&HeldShare>,
        term: u64,
    ) {
        let Some(held) = held else {
            if let Some(grant) = self.grants.get_mut(&holder) {
                grant.reported_at = at.max(grant.reported_at);
            }
            return;
        };
        // A share from an earlier leader is granted again, as far as the limit allows.
        let grant = self.grants.entry(holder).or_insert(ShareGrant {
            granted: 0,
            seq: 0,
            max_in_use: held.share,
            reported_at: at,
        });
        grant.reported_at = at.max(grant.reported_at);
        grant.max_in_use = if (held.term, held.no) == (term, grant.seq) {
            grant.granted
        } else {
            grant.max_in_use.max(held.share)
        };
    }

    /// Divides the rate limit in proportion to `weights`. If `unknown` is true, workers may hold
    /// unreported shares, so no share is increased.
    pub(crate) fn deal(
        &mut self,
        now: Millis,
        weights: &BTreeMap<ShareHolder, u32>,
        unknown: bool,
    ) {
        let expired = |grant: &ShareGrant| now.since(grant.reported_at) >= SHARE_RECLAIM_MS;
        self.grants.retain(|holder, grant| {
            !expired(grant) && (weights.contains_key(holder) || grant.max_in_use > 0)
        });
        let total: u64 = weights.values().map(|weight| u64::from(*weight)).sum();
        let want = |holder: &ShareHolder| {
            let weight = weights.get(holder).copied().unwrap_or(0);
            (u64::from(FULL_SHARE) * u64::from(weight) / total.max(1)) as u32
        };
        for (holder, grant) in &mut self.grants {
            let want = want(holder);
            if want < grant.granted {
                self.last_seq += 1;
                (grant.granted, grant.seq) = (want, self.last_seq);
            }
        }
        let mut taken: u64 = self
            .grants
            .values()
            .map(|grant| u64::from(grant.max_in_use))
            .sum();
        for holder in weights.keys() {
            let fresh = ShareGrant {
                granted: 0,
                seq: 0,
                max_in_use: 0,
                reported_at: now,
            };
            let grant = self.grants.entry(*holder).or_insert(fresh);
            let others = u32::try_from(taken - u64::from(grant.max_in_use)).unwrap_or(FULL_SHARE);
            let available = if unknown {
                FULL_SHARE.saturating_sub(others).min(grant.max_in_use)
            } else {
                FULL_SHARE.saturating_sub(others)
            };
            let given = want(holder).min(available);
            // Skip tiny increases, which would only cause more messages.
            let is_more = given > grant.granted
                && (given == want(holder) || given - grant.granted > FULL_SHARE / 100);
            if is_more || grant.seq == 0 {
                taken += u64::from(given.saturating_sub(grant.max_in_use));
                self.last_seq += 1;
                (grant.granted, grant.seq) = (given, self.last_seq);
                grant.max_in_use = grant.max_in_use.max(given);
            }
        }
    }

    /// Returns the sequence number and size of the latest share granted to a worker.
    pub(crate) fn of(&self, holder: ShareHolder) -> Option<(u64, u32)> {
        self.grants
            .get(&holder)
            .map(|grant| (grant.seq, grant.granted))
    }

    /// Removes all shares. Called when the job has no rate limit.
    pub(crate) fn clear(&mut self) {
        self.grants.clear();
    }
}
