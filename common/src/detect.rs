//! Derives worker health from heartbeat times. The detector only decides when work is reassigned;
//! the fence makes reassignment safe.

use std::collections::BTreeMap;

use crate::id::{Millis, WorkerId};
use crate::limits::Limits;

/// A worker's health as seen by the leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Health {
    Live,
    /// Silent for half a lease, or recently disconnected. The worker gets no new work.
    Suspect,
    /// Considered dead. The worker loses its leases.
    Lost,
}

/// The last heartbeat of each worker, by the current leader's clock.
#[derive(Clone, Debug, Default)]
pub struct FailureDetector {
    heard: BTreeMap<WorkerId, Sign>,
}

#[derive(Clone, Copy, Debug)]
struct Sign {
    at: Millis,
    disconnected_at: Option<Millis>,
}

impl FailureDetector {
    /// Records that a report arrived from `worker`.
    pub fn heard(&mut self, worker: WorkerId, now: Millis) {
        self.heard.insert(
            worker,
            Sign {
                at: now,
                disconnected_at: None,
            },
        );
    }

    /// Records that the worker's connection closed unexpectedly.
    pub fn disconnected(&mut self, worker: WorkerId, now: Millis) {
        if let Some(sign) = self.heard.get_mut(&worker) {
            sign.disconnected_at.get_or_insert(now);
        }
    }

    pub fn forget(&mut self, worker: WorkerId) {
        self.heard.remove(&worker);
    }

    /// Returns the worker's health. After a leader change, a worker that has not reported yet gets
    /// a full lease period from now.
    pub fn health(&mut self, worker: WorkerId, now: Millis, limits: &Limits) -> Health {
        let sign = self.heard.entry(worker).or_insert(Sign {
            at: now,
            disconnected_at: None,
        });
        let silent_ms = now.since(sign.at);
        let gone_ms = sign.disconnected_at.map(|at| now.since(at));
        if silent_ms >= limits.lease_ms || gone_ms.is_some_and(|ms| ms >= limits.reconnect_ms) {
            Health::Lost
        } else if silent_ms * 2 >= limits.lease_ms || gone_ms.is_some() {
            Health::Suspect
        } else {
            Health::Live
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const W: WorkerId = WorkerId(1);

    #[test]
    fn silence_first_makes_suspect_then_lost() {
        let limits = Limits::default();
        let mut detector = FailureDetector::default();
        detector.heard(W, Millis(1_000));
        let mut at = |ms: u64| detector.health(W, Millis(1_000 + ms), &limits);
        assert_eq!(at(limits.lease_ms / 2 - 1), Health::Live);
        assert_eq!(at(limits.lease_ms / 2), Health::Suspect);
        assert_eq!(at(limits.lease_ms), Health::Lost);
    }

    #[test]
    fn a_broken_connection_shortens_the_wait_and_a_report_heals_it() {
        let limits = Limits::default();
        let mut detector = FailureDetector::default();
        detector.heard(W, Millis(0));
        detector.disconnected(W, Millis(10));
        assert_eq!(detector.health(W, Millis(20), &limits), Health::Suspect);
        detector.heard(W, Millis(30));
        assert_eq!(detector.health(W, Millis(40), &limits), Health::Live);
        detector.disconnected(W, Millis(50));
        assert_eq!(
            detector.health(W, Millis(50 + limits.reconnect_ms), &limits),
            Health::Lost
        );
    }

    #[test]
    fn a_new_leader_gives_every_worker_a_whole_lease_and_a_clock_may_jump_back() {
        let limits = Limits::default();
        let mut detector = FailureDetector::default();
        assert_eq!(detector.health(W, Millis(1_000_000), &limits), Health::Live);
        assert_eq!(detector.health(W, Millis(5), &limits), Health::Live);
        let later = Millis(1_000_000 + limits.lease_ms);
        assert_eq!(detector.health(W, later, &limits), Health::Lost);
    }
}
