//! Network faults between workers and databases and within the cluster: cut, half-open and slow
//! connections, one-way partitions, and lost messages during two-phase commit. The job must recover
//! automatically.

use std::time::Duration;

use super::hands::pass;
use super::pool::Engine;
use super::scene::Scene;
use crate::harness::lan::{Lan, Party};
use crate::harness::proxy::{Proxy, Trap, Way};
use crate::harness::wait::{secs, until};

/// Duration of a fault, longer than the fixture's lease and the election timeout.
const LONG: Duration = Duration::from_secs(4);
/// Round-trip time of a slow network.
const SLOW: Duration = Duration::from_millis(300);

fn to_target(scene: &Scene) -> &Proxy {
    scene.to_target.as_ref().expect("the fixture has proxies")
}

fn to_source(scene: &Scene) -> &Proxy {
    scene.to_source.as_ref().expect("the fixture has proxies")
}

pub async fn target_cut(scene: &mut Scene) {
    to_target(scene).cut();
}

pub async fn source_cut(scene: &mut Scene) {
    to_source(scene).cut();
}

/// Makes the target unreachable for a few seconds.
pub async fn target_away(scene: &mut Scene) {
    to_target(scene).down();
    pass(LONG).await;
    to_target(scene).refuse(0);
}

pub async fn source_away(scene: &mut Scene) {
    to_source(scene).down();
    pass(LONG).await;
    to_source(scene).refuse(0);
}

/// Cuts the target connections and also the first attempts to reconnect.
pub async fn target_cut_twice(scene: &mut Scene) {
    to_target(scene).refuse(2);
    to_target(scene).cut();
}

async fn half_open(proxy: &Proxy, way: Way) {
    proxy.hold(way);
    pass(LONG).await;
    proxy.release();
}

/// Delays requests to the target, so that statements arrive even from workers that have already
/// aborted.
pub async fn target_hears_late(scene: &mut Scene) {
    half_open(to_target(scene), Way::ToServer).await;
}

pub async fn target_heard_late(scene: &mut Scene) {
    half_open(to_target(scene), Way::ToClient).await;
}

pub async fn source_heard_late(scene: &mut Scene) {
    half_open(to_source(scene), Way::Both).await;
}

/// Holds target traffic in both directions, then cuts the connections and discards that traffic.
pub async fn target_held_then_cut(scene: &mut Scene) {
    let proxy = to_target(scene);
    proxy.hold(Way::Both);
    pass(LONG).await;
    proxy.cut();
    proxy.release();
}

pub async fn target_slow(scene: &mut Scene) {
    to_target(scene).delay(SLOW);
    pass(LONG).await;
    to_target(scene).delay(Duration::ZERO);
}

pub async fn source_slow(scene: &mut Scene) {
    to_source(scene).delay(SLOW);
    pass(LONG).await;
    to_source(scene).delay(Duration::ZERO);
}

/// Returns the statement prefix that prepares a transaction on `engine`.
fn prepare(engine: Engine) -> &'static [u8] {
    match engine {
        Engine::Mariadb | Engine::Mysql9 => b"XA PREPARE",
        _ => b"PREPARE TRANSACTION",
    }
}

fn commit(engine: Engine) -> (Option<&'static [u8]>, &'static [u8]) {
    match engine {
        Engine::Mariadb | Engine::Mysql9 => (None, b"XA COMMIT"),
        Engine::PostgresPrepared => (None, b"COMMIT PREPARED"),
        // Match only the COMMIT that follows a ledger insert.
        _ => (Some(b"row_count, byte_count, digest"), b"COMMIT\0"),
    }
}

async fn sprung(proxy: &Proxy, times: u64) {
    until("the proxy traps to trigger", secs(60), || async {
        (proxy.sprung() >= times).then_some(())
    })
    .await;
}

async fn trapped_prepare(scene: &mut Scene, trap: Trap) {
    let proxy = to_target(scene);
    proxy.trap(prepare(scene.engine), trap);
    proxy.trap(prepare(scene.engine), trap);
    scene.go_on();
    sprung(to_target(scene), 2).await;
}

async fn trapped_commit(scene: &mut Scene, trap: Trap) {
    let (proxy, (after, pattern)) = (to_target(scene), commit(scene.engine));
    proxy.trap_after(after, pattern, trap);
    proxy.trap_after(after, pattern, trap);
    scene.go_on();
    sprung(to_target(scene), 2).await;
}

/// Lets the target prepare the transaction, but cuts the connection before the response.
pub async fn prepare_unanswered(scene: &mut Scene) {
    trapped_prepare(scene, Trap::LoseAnswer).await;
}

pub async fn prepare_unheard(scene: &mut Scene) {
    trapped_prepare(scene, Trap::LoseRequest).await;
}

pub async fn commit_unanswered(scene: &mut Scene) {
    trapped_commit(scene, Trap::LoseAnswer).await;
}

pub async fn commit_unheard(scene: &mut Scene) {
    trapped_commit(scene, Trap::LoseRequest).await;
}

/// Withholds the response to a commit with the connection open, then cuts the connection.
pub async fn commit_silent(scene: &mut Scene) {
    trapped_commit(scene, Trap::Silence).await;
    pass(LONG).await;
    to_target(scene).cut();
}

fn lan(scene: &Scene) -> &Lan {
    scene.props.lan.as_ref().expect("the fixture has a virtual network")
}

/// Returns the index of the leader and the indexes of the other coordinators.
async fn places(scene: &Scene) -> (usize, Vec<usize>) {
    let name = scene.cluster.leader().await;
    let leader = scene.cluster.index_of(&name).expect("the leader is a known coordinator");
    let all = 0..scene.cluster.coordinators.len();
    (leader, all.filter(|i| *i != leader).collect())
}

async fn cut_for_long(scene: &Scene, ways: &[(Party, Party)]) {
    for (from, to) in ways {
        lan(scene).cut(*from, *to);
    }
    pass(LONG).await;
    lan(scene).heal();
}

fn coordinators(of: &[usize]) -> Vec<Party> {
    of.iter().map(|i| Party::Coordinator(*i)).collect()
}

/// Drops traffic from the leader to the other coordinators, in that direction only.
pub async fn leader_unheard(scene: &mut Scene) {
    let (leader, others) = places(scene).await;
    let leader = Party::Coordinator(leader);
    let ways: Vec<_> = { coordinators(&others).into_iter() }
        .map(|other| (leader, other))
        .collect();
    cut_for_long(scene, &ways).await;
}

/// Drops traffic from the other coordinators to the leader, in that direction only.
pub async fn leader_deaf(scene: &mut Scene) {
    let (leader, others) = places(scene).await;
    let leader = Party::Coordinator(leader);
    let ways: Vec<_> = { coordinators(&others).into_iter() }
        .map(|other| (other, leader))
        .collect();
    cut_for_long(scene, &ways).await;
}

/// Isolates the leader from the other coordinators. Workers still reach every coordinator.
pub async fn leader_apart(scene: &mut Scene) {
    let (leader, others) = places(scene).await;
    let leader = Party::Coordinator(leader);
    let ways: Vec<_> = { coordinators(&others).into_iter() }
        .flat_map(|other| [(leader, other), (other, leader)])
        .collect();
    cut_for_long(scene, &ways).await;
}

/// Drops traffic from the leader to the workers, in that direction only.
pub async fn workers_deaf(scene: &mut Scene) {
    let leader = Party::Coordinator(places(scene).await.0);
    cut_for_long(scene, &[(leader, Party::Machine)]).await;
}

/// Drops traffic from the workers to the leader, in that direction only.
pub async fn workers_unheard(scene: &mut Scene) {
    let leader = Party::Coordinator(places(scene).await.0);
    cut_for_long(scene, &[(Party::Machine, leader)]).await;
}

/// Isolates the workers from the leader. The coordinators still reach each other.
pub async fn workers_apart(scene: &mut Scene) {
    let leader = Party::Coordinator(places(scene).await.0);
    let ways = [(Party::Machine, leader), (leader, Party::Machine)];
    cut_for_long(scene, &ways).await;
}
