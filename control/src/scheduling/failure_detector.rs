//! Derives worker health from heartbeat times. The detector only decides when work is reassigned;
//! the fence makes reassignment safe.

use std::collections::BTreeMap;

use common::base::id::{Millis, WorkerId};
use common::base::limits::Limits;

/// A worker's health as seen by the leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WorkerHealth {
    Live,
    /// Silent for half a lease, or recently disconnected. The worker gets no new work.
    Suspect,
    /// Considered dead. The worker loses its leases.
    Lost,
}

/// The last heartbeat of each worker, by the current leader's clock.
#[derive(Clone, Debug, Default)]
pub struct FailureDetector {
    heartbeats: BTreeMap<WorkerId, Heartbeat>,
}

#[derive(Clone, Copy, Debug)]
struct Heartbeat {
    at: Millis,
    disconnected_at: Option<Millis>,
}

impl FailureDetector {
    /// Records that a report arrived from `worker`.
    pub fn heard(&mut self, worker: WorkerId, now: Millis) {
        self.heartbeats.insert(
            worker,
            Heartbeat {
                at: now,
                disconnected_at: None,
            },
        );
    }

    /// Records that the worker's connection closed unexpectedly.
    pub fn disconnected(&mut self, worker: WorkerId, now: Millis) {
        if let Some(heartbeat) = self.heartbeats.get_mut(&worker) {
            heartbeat.disconnected_at.get_or_insert(now);
        }
    }

    pub fn forget(&mut self, worker: WorkerId) {
        self.heartbeats.remove(&worker);
    }

    /// Returns the worker's health. After a leader change, a worker that has not reported yet gets
    /// a full lease period from now.
    pub fn health(&mut self, worker: WorkerId, now: Millis, limits: &Limits) -> WorkerHealth {
        let heartbeat = self.heartbeats.entry(worker).or_insert(Heartbeat {
            at: now,
            disconnected_at: None,
        });
        let silent_ms = now.since(heartbeat.at);
        let offline_ms = heartbeat.disconnected_at.map(|at| now.since(at));
        if silent_ms >= limits.lease_ms || offline_ms.is_some_and(|ms| ms >= limits.reconnect_ms) {
            WorkerHealth::Lost
        } else if silent_ms * 2 >= limits.lease_ms || offline_ms.is_some() {
            WorkerHealth::Suspect
        } else {
            WorkerHealth::Live
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const W: WorkerId = WorkerId(1);

    #[test]
    fn silent_worker_becomes_suspect_then_lost() {
        let limits = Limits::default();
        let mut detector = FailureDetector::default();
        detector.heard(W, Millis(1_000));
        let mut at = |ms: u64| detector.health(W, Millis(1_000 + ms), &limits);
        assert_eq!(at(limits.lease_ms / 2 - 1), WorkerHealth::Live);
        assert_eq!(at(limits.lease_ms / 2), WorkerHealth::Suspect);
        assert_eq!(at(limits.lease_ms), WorkerHealth::Lost);
    }

    #[test]
    fn disconnect_shortens_the_timeout_until_the_next_report() {
        let limits = Limits::default();
        let mut detector = FailureDetector::default();
        detector.heard(W, Millis(0));
        detector.disconnected(W, Millis(10));
        assert_eq!(
            detector.health(W, Millis(20), &limits),
            WorkerHealth::Suspect
        );
        detector.heard(W, Millis(30));
        assert_eq!(detector.health(W, Millis(40), &limits), WorkerHealth::Live);
        detector.disconnected(W, Millis(50));
        assert_eq!(
            detector.health(W, Millis(50 + limits.reconnect_ms), &limits),
            WorkerHealth::Lost
        );
    }

    #[test]
    fn new_leader_grants_a_full_lease_and_tolerates_clock_jumps() {
        let limits = Limits::default();
        let mut detector = FailureDetector::default();
        assert_eq!(
            detector.health(W, Millis(1_000_000), &limits),
            WorkerHealth::Live
        );
        assert_eq!(detector.health(W, Millis(5), &limits), WorkerHealth::Live);
        let later = Millis(1_000_000 + limits.lease_ms);
        assert_eq!(detector.health(W, later, &limits), WorkerHealth::Lost);
    }
}
