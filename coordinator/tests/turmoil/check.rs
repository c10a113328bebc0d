//! Raft safety checks. Some run continuously, and the others run after all faults are cleared.

use std::collections::BTreeMap;

use common::id::WorkerId;
use common::state::{EventKind, State};

use crate::client::{Ack, History};
use crate::member::{Member, World, lock};

#[derive(Default)]
pub struct Checker {
    /// The leader of each term.
    terms: BTreeMap<u64, String>,
    /// The first state digest seen at each applied index, and the member that had it.
    digests: BTreeMap<u64, (u64, String)>,
    /// The last applied index of each member since its last start.
    applied: BTreeMap<String, u64>,
}

impl Checker {
    /// Checks that each term has at most one leader and that applied indexes never decrease.
    pub fn look(&mut self, world: &World) {
        for (name, member) in world.members() {
            let role = member.consensus.role().borrow().clone();
            if role.leading {
                let first = self.terms.entry(role.term).or_insert_with(|| name.clone());
                if *first != name {
                    let term = role.term;
                    world.violation(format!("{first} and {name} are both leaders in term {term}"));
                }
            }
            let now = *member.consensus.applied().borrow();
            let before = self.applied.insert(name.clone(), now).unwrap_or(0);
            if now < before {
                world.violation(format!("the applied index of {name} decreased from {before} to {now}"));
            }
        }
    }

    /// Checks that members have identical states at the same applied index.
    pub fn compare(&mut self, world: &World) {
        for (name, member) in world.members() {
            let (index, digest) = member.consensus.state_digest();
            let held = self.digests.entry(index);
            let (first, at) = held.or_insert_with(|| (digest, name.clone()));
            if *first != digest {
                world.violation(format!("{name} and {at} differ at index {index}"));
            }
        }
    }

    /// Resets the applied index of a crashed member, which may reapply the entries after its
    /// snapshot.
    pub fn forget(&mut self, name: &str) {
        self.applied.remove(name);
    }

    pub fn leaders(&self) -> usize {
        self.terms.len()
    }
}

/// Returns the registered workers in apply order. Fails if an entry was applied twice or partially.
fn order(state: &State) -> Result<Vec<(String, WorkerId)>, String> {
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
pub fn acknowledged(who: &str, state: &State, acks: &[Ack]) -> Vec<String> {
    let order = match order(state) {
        Ok(order) => order,
        Err(error) => return vec![format!("{who}: {error}")],
    };
    let mut wrong = Vec::new();
    let mut places = BTreeMap::new();
    for (place, (name, worker)) in order.iter().enumerate() {
        if places.insert(name, (place, *worker)).is_some() {
            wrong.push(format!("{who}: {name} was applied twice"));
        }
    }
    for ack in acks {
        match places.get(&ack.name) {
            None => wrong.push(format!("{who}: the acknowledged {} is lost", ack.name)),
            Some((_, worker)) if *worker != ack.worker => wrong.push(format!(
                "{who}: {} was acknowledged as {:?}, but the state has {worker:?}",
                ack.name, ack.worker
            )),
            Some(_) => {}
        }
    }
    let mut by_answer: Vec<&Ack> = acks.iter().collect();
    by_answer.sort_by_key(|ack| ack.answered);
    let place = |ack: &Ack| places.get(&ack.name).map(|(place, _)| *place);
    for later in acks {
        let done = by_answer.partition_point(|ack| ack.answered < later.asked);
        let before = by_answer[..done].iter().max_by_key(|ack| place(ack));
        if let Some(before) = before.filter(|before| place(before) > place(later)) {
            let (a, b) = (&before.name, &later.name);
            wrong.push(format!(
                "{who}: {b} was proposed after {a} was acknowledged, but was applied earlier"
            ));
        }
    }
    wrong
}

/// Returns true if all members have the same state and at least as many entries as were
/// acknowledged.
pub fn converged(members: &[(String, Member)], history: &History) -> bool {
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
