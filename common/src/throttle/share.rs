//! Divides a job's rate limit among its workers.
//!
//! Invariant: the shares never add up to more than the limit, even when workers join, leave or
//! crash. A share is reassigned only after its holder has acknowledged a smaller one or the share
//! has expired. A new leader rebuilds the allocation from worker reports.

use std::collections::BTreeMap;

use super::word::Held;
use crate::id::{JobId, Millis, WorkerId};

/// The entire rate limit, expressed as a share in millionths.
pub const WHOLE: u32 = 1_000_000;
/// Time for which a worker may use its rate share after sending a report that the leader
/// acknowledged. After that the worker waits. This is longer than a leader election takes.
pub const KEEP_MS: u64 = 5_000;
/// Time after which the leader reclaims a silent worker's share: its validity plus 10% for clock
/// drift.
const GONE_MS: u64 = KEEP_MS + KEEP_MS / 10;

/// The job and worker to which a rate share is granted.
pub type Place = (JobId, WorkerId);

/// The rate share granted to one worker for one job.
#[derive(Clone, Copy, Debug)]
struct Out {
    given: u32,
    /// Sequence number of the directive that granted the share.
    no: u64,
    /// The largest share that the worker may still be using: the maximum since its last
    /// acknowledgement.
    most: u32,
    heard: Millis,
}

/// The allocation of one rate limit to workers.
#[derive(Clone, Debug, Default)]
pub struct Shares {
    out: BTreeMap<Place, Out>,
    orders: u64,
}

impl Shares {
    /// Records the share that a worker reports using, if any. `term` is the current leader's term.
    pub fn hear(&mut self, place: Place, at: Millis, held: Option<&Held>, term: u64) {
        let Some(held) = held else {
            if let Some(out) = self.out.get_mut(&place) {
                out.heard = at.max(out.heard);
            }
            return;
        };
        // A share from an earlier leader is granted again, as far as the limit allows.
        let out = self.out.entry(place).or_insert(Out {
            given: 0,
            no: 0,
            most: held.share,
            heard: at,
        });
        out.heard = at.max(out.heard);
        out.most = if (held.term, held.no) == (term, out.no) {
            out.given
        } else {
            out.most.max(held.share)
        };
    }

    /// Divides the rate limit in proportion to `weights`. If `unknown` is true, workers may hold
    /// unreported shares, so no share is increased.
    pub fn deal(&mut self, now: Millis, weights: &BTreeMap<Place, u32>, unknown: bool) {
        let gone = |out: &Out| now.since(out.heard) >= GONE_MS;
        self.out
            .retain(|place, out| !gone(out) && (weights.contains_key(place) || out.most > 0));
        let total: u64 = weights.values().map(|weight| u64::from(*weight)).sum();
        let want = |place: &Place| {
            let weight = weights.get(place).copied().unwrap_or(0);
            (u64::from(WHOLE) * u64::from(weight) / total.max(1)) as u32
        };
        for (place, out) in &mut self.out {
            let want = want(place);
            if want < out.given {
                self.orders += 1;
                (out.given, out.no) = (want, self.orders);
            }
        }
        let mut taken: u64 = self.out.values().map(|out| u64::from(out.most)).sum();
        for place in weights.keys() {
            let fresh = Out {
                given: 0,
                no: 0,
                most: 0,
                heard: now,
            };
            let out = self.out.entry(*place).or_insert(fresh);
            let others = u32::try_from(taken - u64::from(out.most)).unwrap_or(WHOLE);
            let room = if unknown {
                WHOLE.saturating_sub(others).min(out.most)
            } else {
                WHOLE.saturating_sub(others)
            };
            let given = want(place).min(room);
            // Skip tiny increases, which would only cause more messages.
            let is_more =
                given > out.given && (given == want(place) || given - out.given > WHOLE / 100);
            if is_more || out.no == 0 {
                taken += u64::from(given.saturating_sub(out.most));
                self.orders += 1;
                (out.given, out.no) = (given, self.orders);
                out.most = out.most.max(given);
            }
        }
    }

    /// Returns the sequence number and size of the latest share granted to a worker.
    pub fn of(&self, place: Place) -> Option<(u64, u32)> {
        self.out.get(&place).map(|out| (out.no, out.given))
    }

    /// Removes all shares. Called when the job has no rate limit.
    pub fn clear(&mut self) {
        self.out.clear();
    }
}
