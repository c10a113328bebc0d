//! Simulated clients that propose unique entries, perform linearizable reads and record all
//! acknowledgements.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use common::base::id::{Millis, WorkerId};
use common::protocol::messages::WorkerHello;
use control::state::{Applied, Command};

use crate::raft_member::{SharedState, lock};
use crate::rng::Rng;

/// An acknowledged proposal, which must never be lost.
#[derive(Clone, Debug)]
pub struct AckedProposal {
    pub name: String,
    pub worker: WorkerId,
    /// Simulated time of the request.
    pub proposed_at: Duration,
    pub acked_at: Duration,
}

#[derive(Default)]
pub struct ClientHistory {
    pub acks: Mutex<Vec<AckedProposal>>,
    next: AtomicU64,
    pub reads: AtomicU64,
    pub unanswered: AtomicU64,
    pub stop: AtomicBool,
}

/// Returns commands that register a uniquely named worker, then drain and undrain the first worker.
/// The two drain events recur on every application, which exposes duplicates.
fn unique_entry(name: &str) -> Vec<Command> {
    let drain = |drain| Command::DrainWorker {
        worker: WorkerId(1),
        drain,
    };
    let hello = WorkerHello {
        name: name.to_owned(),
        incarnation: 1,
        slots: 1,
        version: "1".to_owned(),
    };
    vec![Command::RegisterWorker(hello), drain(true), drain(false)]
}

/// Runs a client until it is stopped. It mostly proposes to the leader and occasionally reads from
/// a random member.
pub async fn run(world: Arc<SharedState>, history: Arc<ClientHistory>, mut rng: Rng) {
    while !history.stop.load(Ordering::Relaxed) {
        tokio::time::sleep(rng.ms(40, 160)).await;
        match rng.below(4) {
            0 => check_read(&world, &history, &mut rng).await,
            _ => propose(&world, &history).await,
        }
    }
}

async fn propose(world: &SharedState, history: &ClientHistory) {
    let Some((_, member)) = world.current_leader() else {
        return;
    };
    let number = history.next.fetch_add(1, Ordering::Relaxed);
    let name = format!("w{number}");
    let proposed_at = turmoil::elapsed();
    let (commands, consensus) = (unique_entry(&name), member.consensus.clone());
    let request = member
        .handle
        .spawn(async move { Box::pin(consensus.propose(commands, Millis(number))).await });
    drop(member);
    let answered = tokio::time::timeout(Duration::from_secs(15), request).await;
    let Ok(Ok(Ok(answers))) = answered else {
        history.unanswered.fetch_add(1, Ordering::Relaxed);
        return;
    };
    match answers.first() {
        Some(Ok(Applied::Worker(worker))) => lock(&history.acks).push(AckedProposal {
            name,
            worker: *worker,
            proposed_at,
            acked_at: turmoil::elapsed(),
        }),
        other => world.record_violation(format!("the proposal of {name} returned {other:?}")),
    }
}

/// Checks that a quorum-confirmed read contains every entry acknowledged before the read started.
async fn check_read(world: &SharedState, history: &ClientHistory, rng: &mut Rng) {
    let before: Vec<String> = {
        let acks = lock(&history.acks);
        acks.iter().map(|ack| ack.name.clone()).collect()
    };
    let members = world.members();
    let Some((node, member)) = rng.pick(&members).cloned() else {
        return;
    };
    drop(members);
    let consensus = member.consensus.clone();
    let reading = member.handle.spawn(async move {
        let confirmed = Box::pin(consensus.confirm_leadership()).await;
        confirmed.ok().map(|()| {
            consensus.with_state(|state| {
                let all = state.workers();
                all.map(|(_, worker)| worker.hello.name.clone())
                    .collect::<BTreeSet<_>>()
            })
        })
    });
    drop(member);
    let Ok(Ok(Some(seen))) = tokio::time::timeout(Duration::from_secs(15), reading).await else {
        return;
    };
    history.reads.fetch_add(1, Ordering::Relaxed);
    for name in before {
        if !seen.contains(&name) {
            world.record_violation(format!("{node} confirmed a read that lacks {name}"));
        }
    }
}
