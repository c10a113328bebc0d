//! Network faults between workers and databases and within the cluster: cut, half-open and slow
//! connections, one-way partitions, and lost messages during two-phase commit. The job must recover
//! automatically.

use std::time::Duration;

use test_support::network::fault_proxy::{Direction, Proxy, ProxyFault};
use test_support::network::virtual_lan::{LanNode, VirtualLan};
use test_support::wait::{secs, until};

use crate::faults::fixture::FaultFixture;
use crate::faults::fixture::server_control::wait_duration;
use crate::faults::fixture::server_pool::Engine;

/// Duration of a fault, longer than the fixture's lease and the election timeout.
const FAULT_DURATION: Duration = Duration::from_secs(4);
/// Round-trip time of a slow network.
const SLOW_ROUND_TRIP: Duration = Duration::from_millis(300);

fn target_proxy(scene: &FaultFixture) -> &Proxy {
    scene.to_target.as_ref().expect("the fixture has proxies")
}

fn source_proxy(scene: &FaultFixture) -> &Proxy {
    scene.to_source.as_ref().expect("the fixture has proxies")
}

pub async fn target_cut(scene: &mut FaultFixture) {
    target_proxy(scene).disconnect_all();
}

pub async fn source_cut(scene: &mut FaultFixture) {
    source_proxy(scene).disconnect_all();
}

/// Makes the target unreachable for a few seconds.
pub async fn target_unreachable(scene: &mut FaultFixture) {
    target_proxy(scene).take_down();
    wait_duration(FAULT_DURATION).await;
    target_proxy(scene).refuse(0);
}

pub async fn source_unreachable(scene: &mut FaultFixture) {
    source_proxy(scene).take_down();
    wait_duration(FAULT_DURATION).await;
    source_proxy(scene).refuse(0);
}

/// Cuts the target connections and also the first attempts to reconnect.
pub async fn target_cut_twice(scene: &mut FaultFixture) {
    target_proxy(scene).refuse(2);
    target_proxy(scene).disconnect_all();
}

async fn half_open(proxy: &Proxy, way: Direction) {
    proxy.hold(way);
    wait_duration(FAULT_DURATION).await;
    proxy.release();
}

/// Delays requests to the target, so that statements arrive even from workers that have already
/// aborted.
pub async fn target_requests_delayed(scene: &mut FaultFixture) {
    half_open(target_proxy(scene), Direction::ToServer).await;
}

pub async fn target_responses_delayed(scene: &mut FaultFixture) {
    half_open(target_proxy(scene), Direction::ToClient).await;
}

pub async fn source_responses_delayed(scene: &mut FaultFixture) {
    half_open(source_proxy(scene), Direction::Both).await;
}

/// Holds target traffic in both directions, then cuts the connections and discards that traffic.
pub async fn target_held_then_cut(scene: &mut FaultFixture) {
    let proxy = target_proxy(scene);
    proxy.hold(Direction::Both);
    wait_duration(FAULT_DURATION).await;
    proxy.disconnect_all();
    proxy.release();
}

pub async fn target_slow(scene: &mut FaultFixture) {
    target_proxy(scene).delay(SLOW_ROUND_TRIP);
    wait_duration(FAULT_DURATION).await;
    target_proxy(scene).delay(Duration::ZERO);
}

pub async fn source_slow(scene: &mut FaultFixture) {
    source_proxy(scene).delay(SLOW_ROUND_TRIP);
    wait_duration(FAULT_DURATION).await;
    source_proxy(scene).delay(Duration::ZERO);
}

/// Returns the statement prefix that prepares a transaction on `engine`.
fn prepare_pattern(engine: Engine) -> &'static [u8] {
    match engine {
        Engine::Mariadb | Engine::Mysql9 => b"XA PREPARE",
        _ => b"PREPARE TRANSACTION",
    }
}

fn commit_pattern(engine: Engine) -> (Option<&'static [u8]>, &'static [u8]) {
    match engine {
        Engine::Mariadb | Engine::Mysql9 => (None, b"XA COMMIT"),
        Engine::PostgresPrepared => (None, b"COMMIT PREPARED"),
        // Match only the COMMIT that follows a ledger insert.
        _ => (Some(b"row_count, byte_count, digest"), b"COMMIT\0"),
    }
}

async fn until_traps_triggered(proxy: &Proxy, times: u64) {
    until("the proxy traps to trigger", secs(60), || async {
        (proxy.triggered() >= times).then_some(())
    })
    .await;
}

async fn trap_prepare(scene: &mut FaultFixture, trap: ProxyFault) {
    let proxy = target_proxy(scene);
    proxy.arm_fault(prepare_pattern(scene.engine), trap);
    proxy.arm_fault(prepare_pattern(scene.engine), trap);
    scene.release_hold();
    until_traps_triggered(target_proxy(scene), 2).await;
}

async fn trap_commit(scene: &mut FaultFixture, trap: ProxyFault) {
    let (proxy, (after, pattern)) = (target_proxy(scene), commit_pattern(scene.engine));
    proxy.arm_fault_after(after, pattern, trap);
    proxy.arm_fault_after(after, pattern, trap);
    scene.release_hold();
    until_traps_triggered(target_proxy(scene), 2).await;
}

/// Lets the target prepare the transaction, but cuts the connection before the response.
pub async fn prepare_unanswered(scene: &mut FaultFixture) {
    trap_prepare(scene, ProxyFault::LoseAnswer).await;
}

pub async fn prepare_request_lost(scene: &mut FaultFixture) {
    trap_prepare(scene, ProxyFault::LoseRequest).await;
}

pub async fn commit_unanswered(scene: &mut FaultFixture) {
    trap_commit(scene, ProxyFault::LoseAnswer).await;
}

pub async fn commit_request_lost(scene: &mut FaultFixture) {
    trap_commit(scene, ProxyFault::LoseRequest).await;
}

/// Withholds the response to a commit with the connection open, then cuts the connection.
pub async fn commit_silent(scene: &mut FaultFixture) {
    trap_commit(scene, ProxyFault::Silence).await;
    wait_duration(FAULT_DURATION).await;
    target_proxy(scene).disconnect_all();
}

fn lan(scene: &FaultFixture) -> &VirtualLan {
    scene
        .environment
        .lan
        .as_ref()
        .expect("the fixture has a virtual network")
}

/// Returns the index of the leader and the indexes of the other coordinators.
async fn leader_and_followers(scene: &FaultFixture) -> (usize, Vec<usize>) {
    let name = scene.cluster.leader().await;
    let leader = scene
        .cluster
        .index_of(&name)
        .expect("the leader is a known coordinator");
    let all = 0..scene.cluster.coordinators.len();
    (leader, all.filter(|i| *i != leader).collect())
}

async fn partition_then_heal(scene: &FaultFixture, ways: &[(LanNode, LanNode)]) {
    for (from, to) in ways {
        lan(scene).block(*from, *to);
    }
    wait_duration(FAULT_DURATION).await;
    lan(scene).unblock_all();
}

fn coordinators(of: &[usize]) -> Vec<LanNode> {
    of.iter().map(|i| LanNode::Coordinator(*i)).collect()
}

/// Drops traffic from the leader to the other coordinators, in that direction only.
pub async fn leader_outbound_dropped(scene: &mut FaultFixture) {
    let (leader, others) = leader_and_followers(scene).await;
    let leader = LanNode::Coordinator(leader);
    let ways: Vec<_> = { coordinators(&others).into_iter() }
        .map(|other| (leader, other))
        .collect();
    partition_then_heal(scene, &ways).await;
}

/// Drops traffic from the other coordinators to the leader, in that direction only.
pub async fn leader_inbound_dropped(scene: &mut FaultFixture) {
    let (leader, others) = leader_and_followers(scene).await;
    let leader = LanNode::Coordinator(leader);
    let ways: Vec<_> = { coordinators(&others).into_iter() }
        .map(|other| (other, leader))
        .collect();
    partition_then_heal(scene, &ways).await;
}

/// Isolates the leader from the other coordinators. Workers still reach every coordinator.
pub async fn leader_isolated(scene: &mut FaultFixture) {
    let (leader, others) = leader_and_followers(scene).await;
    let leader = LanNode::Coordinator(leader);
    let ways: Vec<_> = { coordinators(&others).into_iter() }
        .flat_map(|other| [(leader, other), (other, leader)])
        .collect();
    partition_then_heal(scene, &ways).await;
}

/// Drops traffic from the leader to the workers, in that direction only.
pub async fn workers_inbound_dropped(scene: &mut FaultFixture) {
    let leader = LanNode::Coordinator(leader_and_followers(scene).await.0);
    partition_then_heal(scene, &[(leader, LanNode::Machine)]).await;
}

/// Drops traffic from the workers to the leader, in that direction only.
pub async fn workers_outbound_dropped(scene: &mut FaultFixture) {
    let leader = LanNode::Coordinator(leader_and_followers(scene).await.0);
    partition_then_heal(scene, &[(LanNode::Machine, leader)]).await;
}

/// Isolates the workers from the leader. The coordinators still reach each other.
pub async fn workers_isolated(scene: &mut FaultFixture) {
    let leader = LanNode::Coordinator(leader_and_followers(scene).await.0);
    let ways = [(LanNode::Machine, leader), (leader, LanNode::Machine)];
    partition_then_heal(scene, &ways).await;
}
