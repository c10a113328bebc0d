//! The history of two-phase commit decisions in the Raft log, recorded for the invariant checkers.

use std::collections::BTreeMap;

use common::state::{Decision, EventKind, State};

use crate::target::Txn;

#[derive(Debug, Default)]
pub struct Memory {
    seen: u64,
    pub decided: BTreeMap<Txn, Decision>,
    /// Decisions of the newest entry, each with any previous decision for the same transaction.
    pub fresh: Vec<(Txn, Decision, Option<Decision>)>,
    /// Number of commits on the target that have been checked.
    pub commits: usize,
}

impl Memory {
    /// Records the decisions of the newest Raft log entry.
    pub fn take(&mut self, state: &State) {
        self.fresh.clear();
        for event in state.events_after(self.seen) {
            self.seen = event.seq;
            if let EventKind::Decided {
                partition,
                epoch,
                decision,
            } = event.kind
            {
                let txn = (partition, epoch);
                let before = self.decided.insert(txn, decision);
                self.fresh.push((txn, decision, before));
            }
        }
    }

    pub fn is_commit(&self, txn: Txn) -> bool {
        self.decided.get(&txn) == Some(&Decision::Commit)
    }
}
