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

fn target_proxy(fixture: &FaultFixture) -> &Proxy {
    fixture.to_target.as_ref().expect("the fixture has proxies")
}

fn source_proxy(fixture: &FaultFixture) -> &Proxy {
    fixture.to_source.as_ref().expect("the fixture has proxies")
}

pub async fn target_cut(fixture: &mut FaultFixture) {
    target_proxy(fixture).disconnect_all();
}

pub async fn source_cut(fixture: &mut FaultFixture) {
    source_proxy(fixture).disconnect_all();
}

/// Makes the target unreachable for a few seconds.
pub async fn target_unreachable(fixture: &mut FaultFixture) {
    target_proxy(fixture).take_down();
    wait_duration(FAULT_DURATION).await;
    target_proxy(fixture).refuse(0);
}

pub async fn source_unreachable(fixture: &mut FaultFixture) {
    source_proxy(fixture).take_down();
    wait_duration(FAULT_DURATION).await;
    source_proxy(fixture).refuse(0);
}

/// Cuts the target connections and also the first attempts to reconnect.
pub async fn target_cut_twice(fixture: &mut FaultFixture) {
    target_proxy(fixture).refuse(2);
    target_proxy(fixture).disconnect_all();
}

async fn half_open(proxy: &Proxy, direction: Direction) {
    proxy.hold(direction);
    wait_duration(FAULT_DURATION).await;
    proxy.release();
}

/// Delays requests to the target, so that statements arrive even from workers that have already
/// aborted.
pub async fn target_requests_delayed(fixture: &mut FaultFixture) {
    half_open(target_proxy(fixture), Direction::ToServer).await;
}

pub async fn target_responses_delayed(fixture: &mut FaultFixture) {
    half_open(target_proxy(fixture), Direction::ToClient).await;
}

pub async fn source_responses_delayed(fixture: &mut FaultFixture) {
    half_open(source_proxy(fixture), Direction::Both).await;
}

/// Holds target traffic in both directions, then cuts the connections and discards that traffic.
pub async fn target_held_then_cut(fixture: &mut FaultFixture) {
    let proxy = target_proxy(fixture);
    proxy.hold(Direction::Both);
    wait_duration(FAULT_DURATION).await;
    proxy.disconnect_all();
    proxy.release();
}

pub async fn target_slow(fixture: &mut FaultFixture) {
    target_proxy(fixture).delay(SLOW_ROUND_TRIP);
    wait_duration(FAULT_DURATION).await;
    target_proxy(fixture).delay(Duration::ZERO);
}

pub async fn source_slow(fixture: &mut FaultFixture) {
    source_proxy(fixture).delay(SLOW_ROUND_TRIP);
    wait_duration(FAULT_DURATION).await;
    source_proxy(fixture).delay(Duration::ZERO);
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

async fn trap_prepare(fixture: &mut FaultFixture, trap: ProxyFault) {
    let proxy = target_proxy(fixture);
    proxy.arm_fault(prepare_pattern(fixture.engine), trap);
    proxy.arm_fault(prepare_pattern(fixture.engine), trap);
    fixture.release_hold();
    until_traps_triggered(target_proxy(fixture), 2).await;
}

async fn trap_commit(fixture: &mut FaultFixture, trap: ProxyFault) {
    let (proxy, (after, pattern)) = (target_proxy(fixture), commit_pattern(fixture.engine));
    proxy.arm_fault_after(after, pattern, trap);
    proxy.arm_fault_after(after, pattern, trap);
    fixture.release_hold();
    until_traps_triggered(target_proxy(fixture), 2).await;
}

/// Lets the target prepare the transaction, but cuts the connection before the response.
pub async fn prepare_unanswered(fixture: &mut FaultFixture) {
    trap_prepare(fixture, ProxyFault::LoseAnswer).await;
}

pub async fn prepare_request_lost(fixture: &mut FaultFixture) {
    trap_prepare(fixture, ProxyFault::LoseRequest).await;
}

pub async fn commit_unanswered(fixture: &mut FaultFixture) {
    trap_commit(fixture, ProxyFault::LoseAnswer).await;
}

pub async fn commit_request_lost(fixture: &mut FaultFixture) {
    trap_commit(fixture, ProxyFault::LoseRequest).await;
}

/// Withholds the response to a commit with the connection open, then cuts the connection.
pub async fn commit_silent(fixture: &mut FaultFixture) {
    trap_commit(fixture, ProxyFault::Silence).await;
    wait_duration(FAULT_DURATION).await;
    target_proxy(fixture).disconnect_all();
}

fn lan(fixture: &FaultFixture) -> &VirtualLan {
    fixture
        .environment
        .lan
        .as_ref()
        .expect("the fixture has a virtual network")
}

/// Returns the index of the leader and the indexes of the other coordinators.
async fn leader_and_followers(fixture: &FaultFixture) -> (usize, Vec<usize>) {
    let name = fixture.cluster.leader().await;
    let leader = fixture
        .cluster
        .index_of(&name)
        .expect("the leader is a known coordinator");
    let all = 0..fixture.cluster.coordinators.len();
    (leader, all.filter(|i| *i != leader).collect())
}

async fn partition_then_heal(fixture: &FaultFixture, links: &[(LanNode, LanNode)]) {
    for (from, to) in links {
        lan(fixture).block(*from, *to);
    }
    wait_duration(FAULT_DURATION).await;
    lan(fixture).unblock_all();
}

fn coordinators(indexes: &[usize]) -> Vec<LanNode> {
    indexes.iter().map(|i| LanNode::Coordinator(*i)).collect()
}

/// Drops traffic from the leader to the other coordinators, in that direction only.
pub async fn leader_outbound_dropped(fixture: &mut FaultFixture) {
    let (leader, others) = leader_and_followers(fixture).await;
    let leader = LanNode::Coordinator(leader);
    let links: Vec<_> = { coordinators(&others).into_iter() }
        .map(|other| (leader, other))
        .collect();
    partition_then_heal(fixture, &links).await;
}

/// Drops traffic from the other coordinators to the leader, in that direction only.
pub async fn leader_inbound_dropped(fixture: &mut FaultFixture) {
    let (leader, others) = leader_and_followers(fixture).await;
    let leader = LanNode::Coordinator(leader);
    let links: Vec<_> = { coordinators(&others).into_iter() }
        .map(|other| (other, leader))
        .collect();
    partition_then_heal(fixture, &links).await;
}

/// Isolates the leader from the other coordinators. Workers still reach every coordinator.
pub async fn leader_isolated(fixture: &mut FaultFixture) {
    let (leader, others) = leader_and_followers(fixture).await;
    let leader = LanNode::Coordinator(leader);
    let links: Vec<_> = { coordinators(&others).into_iter() }
        .flat_map(|other| [(leader, other), (other, leader)])
        .collect();
    partition_then_heal(fixture, &links).await;
}

/// Drops traffic from the leader to the workers, in that direction only.
pub async fn workers_inbound_dropped(fixture: &mut FaultFixture) {
    let leader = LanNode::Coordinator(leader_and_followers(fixture).await.0);
    partition_then_heal(fixture, &[(leader, LanNode::Machine)]).await;
}

/// Drops traffic from the workers to the leader, in that direction only.
pub async fn workers_outbound_dropped(fixture: &mut FaultFixture) {
    let leader = LanNode::Coordinator(leader_and_followers(fixture).await.0);
    partition_then_heal(fixture, &[(LanNode::Machine, leader)]).await;
}

/// Isolates the workers from the leader. The coordinators still reach each other.
pub async fn workers_isolated(fixture: &mut FaultFixture) {
    let leader = LanNode::Coordinator(leader_and_followers(fixture).await.0);
    let links = [(LanNode::Machine, leader), (leader, LanNode::Machine)];
    partition_then_heal(fixture, &links).await;
}
