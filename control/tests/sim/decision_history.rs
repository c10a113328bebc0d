//! The history of two-phase commit decisions in the Raft log, recorded for the invariant checkers.

use std::collections::BTreeMap;

use common::protocol::lease::Decision;
use control::state::{EventKind, State};

use crate::databases::target_model::Txn;

#[derive(Debug, Default)]
pub struct DecisionHistory {
    last_event: u64,
    pub decided: BTreeMap<Txn, Decision>,
    /// Decisions of the newest entry, each with any previous decision for the same transaction.
    pub latest: Vec<(Txn, Decision, Option<Decision>)>,
    /// Number of commits on the target that have been checked.
    pub checked_commits: usize,
}

impl DecisionHistory {
    /// Records the decisions of the newest Raft log entry.
    pub fn record(&mut self, state: &State) {
        self.latest.clear();
        for event in state.events_after(self.last_event) {
            self.last_event = event.seq;
            if let EventKind::Decided {
                partition,
                epoch,
                decision,
            } = event.kind
            {
                let txn = (partition, epoch);
                let before = self.decided.insert(txn, decision);
                self.latest.push((txn, decision, before));
            }
        }
    }

    pub fn is_commit(&self, txn: Txn) -> bool {
        self.decided.get(&txn) == Some(&Decision::Commit)
    }
}
