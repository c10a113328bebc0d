//! Raft safety checks. Some run continuously, and the others run after all faults are cleared.

use std::collections::BTreeMap;

use common::base::id::WorkerId;
use control::state::{EventKind, State};

use crate::client::{AckedProposal, ClientHistory};
use crate::raft_member::{RaftMember, SharedState, lock};

#[derive(Default)]
pub struct SafetyChecker {
    /// The leader of each term.
    terms: BTreeMap<u64, String>,
    /// The first state digest seen at each applied index, and the member that had it.
    digests: BTreeMap<u64, (u64, String)>,
    /// The last applied index of each member since its last start.
    applied: BTreeMap<String, u64>,
}

impl SafetyChecker {
    /// Checks that each term has at most one leader and that applied indexes never decrease.
    pub fn check_progress(&mut self, world: &SharedState) {
        for (name, member) in world.members() {
            let role = member.consensus.role().borrow().clone();
            if role.leading {
                let first = self.terms.entry(role.term).or_insert_with(|| name.clone());
                if *first != name {
                    let term = role.term;
                    world.record_violation(format!(
                        "{first} and {name} are both leaders in term {term}"
                    ));
                }
            }
            let now = *member.consensus.applied().borrow();
            let before = self.applied.insert(name.clone(), now).unwrap_or(0);
            if now < before {
                world.record_violation(format!(
                    "the applied index of {name} decreased from {before} to {now}"
                ));
            }
        }
    }

    /// Checks that members have identical states at the same applied index.
    pub fn check_digests(&mut self, world: &SharedState) {
        for (name, member) in world.members() {
            let (index, digest) = member.consensus.state_digest();
            let held = self.digests.entry(index);
            let (first, at) = held.or_insert_with(|| (digest, name.clone()));
            if *first != digest {
                world.record_violation(format!("{name} and {at} differ at index {index}"));
            }
        }
    }

    /// Resets the applied index of a crashed member, which may reapply the entries after its
    /// snapshot.
    pub fn reset_member(&mut self, name: &str) {
        self.applied.remove(name);
    }

    pub fn terms_with_leader(&self) -> usize {
        self.terms.len()
    }
}

/// Returns the registered workers in apply order. Fails if an entry was applied twice or partially.
fn apply_order(state: &State) -> Result<Vec<(String, WorkerId)>, String> {
    let mut order: Vec<(String, WorkerId)> = Vec::new();
    let mut drained = 2;
    for event in state.events_after(0) {
        match &event.kind {
            EventKind::WorkerJoined { worker, name, .. } if drained == 2 => {
                order.push((name.clone(), *worker));
                drained = 0;
            }
            EventKind::WorkerDraining { .. } if drained < 2 => drained += 1,
            other => {
                let last = order.last();
                return Err(format!("event {}: {other:?} after {last:?}", event.seq));
            }
        }
    }
    Ok(order)
}

/// Checks that every acknowledged entry is in the state exactly once, with the acknowledged result
/// and in a linearizable order. Returns the violations.
pub fn check_acknowledged(node: &str, state: &State, acks: &[AckedProposal]) -> Vec<String> {
    let order = match apply_order(state) {
        Ok(order) => order,
        Err(error) => return vec![format!("{node}: {error}")],
    };
    let mut wrong = Vec::new();
    let mut positions = BTreeMap::new();
    for (position, (name, worker)) in order.iter().enumerate() {
        if positions.insert(name, (position, *worker)).is_some() {
            wrong.push(format!("{node}: {name} was applied twice"));
        }
    }
    for ack in acks {
        match positions.get(&ack.name) {
            None => wrong.push(format!("{node}: the acknowledged {} is lost", ack.name)),
            Some((_, worker)) if *worker != ack.worker => wrong.push(format!(
                "{node}: {} was acknowledged as {:?}, but the state has {worker:?}",
                ack.name, ack.worker
            )),
            Some(_) => {}
        }
    }
    let mut by_answer: Vec<&AckedProposal> = acks.iter().collect();
    by_answer.sort_by_key(|ack| ack.acked_at);
    let position = |ack: &AckedProposal| positions.get(&ack.name).map(|(position, _)| *position);
    for later in acks {
        let done = by_answer.partition_point(|ack| ack.acked_at < later.proposed_at);
        let before = by_answer[..done].iter().max_by_key(|ack| position(ack));
        if let Some(before) = before.filter(|before| position(before) > position(later)) {
            let (a, b) = (&before.name, &later.name);
            wrong.push(format!(
                "{node}: {b} was proposed after {a} was acknowledged, but was applied earlier"
            ));
        }
    }
    wrong
}

/// Returns true if all members have the same state and at least as many entries as were
/// acknowledged.
pub fn converged(members: &[(String, RaftMember)], history: &ClientHistory) -> bool {
    let digests = members
        .iter()
        .map(|(_, member)| member.consensus.state_digest());
    let mut digests: Vec<_> = digests.collect();
    digests.dedup();
    let acks = lock(&history.acks).len();
    digests.len() == 1
        && members
            .iter()
            .all(|(_, member)| member.consensus.with_state(|s| s.workers().count()) >= acks)
}
