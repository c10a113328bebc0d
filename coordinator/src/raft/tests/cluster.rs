//! Tests of elections, crashes and membership changes in a Raft cluster.

use std::time::{Duration, Instant};

use common::base::id::{Millis, WorkerId};
use control::state::Command;
use tempfile::TempDir;

use super::{
    TestNode, register_worker, start_cluster, start_extra_node, submit_command,
    transfer_leadership, wait_for_leader, wait_until,
};
use crate::raft::ProposeError;

async fn wait_for_replication(nodes: &[TestNode], workers: usize) {
    wait_until("all members have every entry", async || {
        nodes
            .iter()
            .all(|node| node.worker_count() == workers)
            .then_some(())
    })
    .await;
}

fn lose_worker(worker: u32) -> Command {
    Command::LoseWorker {
        worker: WorkerId(worker),
        reason: "gone".to_owned(),
    }
}

async fn kill_all(nodes: Vec<TestNode>) {
    for node in nodes {
        node.kill().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_killed_leader_is_replaced_and_nothing_acknowledged_is_lost() {
    let dir = TempDir::new().expect("temp dir");
    let mut nodes = start_cluster(&dir, 3, 5_000).await;
    for no in 0..10 {
        register_worker(&nodes, no).await;
    }
    let mut fastest = Duration::MAX;
    for round in 0..3 {
        let old = nodes.remove(wait_for_leader(&nodes).await);
        let old = old.kill().await;
        let started = Instant::now();
        let new = wait_for_leader(&nodes).await;
        let took = started.elapsed();
        println!("round {round}: {} leads after {took:?}", nodes[new].name());
        fastest = fastest.min(took);
        nodes[new]
            .consensus
            .confirm_leadership()
            .await
            .expect("confirmed");
        assert_eq!(
            nodes[new].worker_count(),
            10 + round,
            "an acknowledged entry is missing"
        );
        register_worker(&nodes, 100 + round).await;
        nodes.push(TestNode::restart(old).await);
        wait_for_replication(&nodes, 11 + round).await;
    }
    // Use the fastest of three rounds, because a busy machine can delay any one of them.
    assert!(fastest < Duration::from_secs(3), "{fastest:?}");
    let mut configs = Vec::new();
    for node in nodes {
        configs.push(node.kill().await);
    }
    let mut nodes = Vec::new();
    for config in configs {
        nodes.push(TestNode::restart(config).await);
    }
    let leading = wait_for_leader(&nodes).await;
    assert_eq!(
        nodes[leading].worker_count(),
        13,
        "the leader lacks acknowledged entries"
    );
    kill_all(nodes).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn single_member_cluster_recovers_after_restart() {
    let dir = TempDir::new().expect("temp dir");
    let mut nodes = start_cluster(&dir, 1, 20).await;
    for no in 0..90 {
        register_worker(&nodes, no).await;
    }
    // Snapshots are taken in the background.
    wait_until("a snapshot exists and the log is compacted", async || {
        let figures = nodes[0].consensus.figures();
        let cut = figures.snapshot_bytes > 0 && figures.log_entries < 60;
        (figures.is_leader && cut).then_some(())
    })
    .await;
    let answers = nodes[0]
        .consensus
        .propose(vec![submit_command("shop"), lose_worker(999)], Millis(1))
        .await;
    let answers = answers.expect("proposed");
    assert!(answers[0].is_ok() && answers[1].is_err(), "{answers:?}");
    let config = nodes.remove(0).kill().await;
    let nodes = vec![TestNode::restart(config).await];
    wait_for_leader(&nodes).await;
    assert_eq!(nodes[0].worker_count(), 90);
    assert_eq!(
        nodes[0].consensus.with_state(|state| state.jobs().count()),
        1
    );
    kill_all(nodes).await;
}

/// Regression test (turmoil seeds 7 and 11): a leader that restarted within its lease resumed its
/// old term with a stale commit index, and served reads that lacked acknowledged entries.
#[tokio::test(flavor = "multi_thread")]
async fn restarted_leader_reads_all_acknowledged_entries() {
    let dir = TempDir::new().expect("temp dir");
    let mut nodes = start_cluster(&dir, 3, 5_000).await;
    let mut acknowledged = 0;
    for _ in 0..3 {
        for _ in 0..10 {
            register_worker(&nodes, acknowledged).await;
            acknowledged += 1;
        }
        let config = nodes.remove(wait_for_leader(&nodes).await).kill().await;
        nodes.push(TestNode::restart(config).await);
        wait_until("a read is confirmed", async || {
            let mut confirmed = None;
            for node in nodes.iter().rev() {
                if node.consensus.confirm_leadership().await.is_ok() {
                    assert_eq!(node.worker_count(), acknowledged);
                    confirmed = Some(());
                }
            }
            confirmed
        })
        .await;
    }
    kill_all(nodes).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn members_are_added_promoted_and_removed() {
    let dir = TempDir::new().expect("temp dir");
    let mut nodes = start_cluster(&dir, 3, 20).await;
    for no in 0..60 {
        register_worker(&nodes, no).await;
    }
    let leading = wait_for_leader(&nodes).await;
    let fourth = start_extra_node(dir.path(), "c4", &nodes).await;
    let lead = nodes[leading].consensus.clone();
    lead.add_peer(fourth.peer(), true).await.expect("added");
    nodes.push(fourth);
    // The leader has purged the early entries, so the new member needs a snapshot.
    wait_for_replication(&nodes, 60).await;
    let voters = async || {
        let peers = lead.peers().await;
        peers
            .into_iter()
            .filter(|peer| peer.voter)
            .map(|peer| peer.name)
            .collect::<Vec<_>>()
    };
    assert_eq!(voters().await, ["c1", "c2", "c3"]);
    lead.add_peer(nodes[3].peer(), false)
        .await
        .expect("promoted");
    assert_eq!(voters().await, ["c1", "c2", "c3", "c4"]);
    let removed = (0..3).find(|no| *no != leading).expect("a follower");
    let name = nodes[removed].name().to_owned();
    lead.remove_peer(&name).await.expect("removed");
    assert!(!voters().await.contains(&name));
    assert!(matches!(
        lead.remove_peer("nobody").await,
        Err(ProposeError::Refused(_))
    ));
    let follower = nodes
        .iter()
        .find(|node| !node.is_leader() && node.name() != name);
    let follower = follower.expect("a follower").consensus.clone();
    assert!(matches!(
        follower.remove_peer("c4").await,
        Err(ProposeError::NotLeader(Some(_)))
    ));
    let states: Vec<_> = follower
        .peers()
        .await
        .into_iter()
        .map(|peer| peer.state)
        .collect();
    assert_eq!(
        states.iter().filter(|state| *state == "leader").count(),
        1,
        "{states:?}"
    );
    kill_all(nodes).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn leadership_is_transferred() {
    let dir = TempDir::new().expect("temp dir");
    let mut nodes = start_cluster(&dir, 3, 5_000).await;
    register_worker(&nodes, 1).await;
    let old = wait_for_leader(&nodes).await;
    let target = (old + 1) % 3;
    let name = nodes[target].name().to_owned();
    let started = Instant::now();
    transfer_leadership(&nodes, Some(&name)).await;
    wait_until("the named member is the leader", async || {
        nodes[target].is_leader().then_some(())
    })
    .await;
    println!("transferred in {:?}", started.elapsed());
    wait_until("the old leader has stepped down", async || {
        (!nodes[old].is_leader()).then_some(())
    })
    .await;
    register_worker(&nodes, 2).await;

    // Use the fastest of several attempts, because a busy machine can delay any one of them.
    let mut fastest = Duration::MAX;
    for _ in 0..5 {
        let started = Instant::now();
        let config = nodes.remove(wait_for_leader(&nodes).await).shutdown().await;
        println!("shut down in {:?}", started.elapsed());
        wait_for_leader(&nodes).await;
        fastest = fastest.min(started.elapsed());
        println!("successor elected after {:?}", started.elapsed());
        nodes.push(TestNode::restart(config).await);
        wait_for_replication(&nodes, 2).await;
        if fastest < Duration::from_secs(2) {
            break;
        }
    }
    assert!(fastest < Duration::from_secs(2), "{fastest:?}");
    kill_all(nodes).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn member_with_wiped_disk_is_resynchronized() {
    let dir = TempDir::new().expect("temp dir");
    let mut nodes = start_cluster(&dir, 3, 20).await;
    for no in 0..60 {
        register_worker(&nodes, no).await;
    }
    let follower = nodes
        .iter()
        .position(|node| !node.is_leader())
        .expect("a follower");
    let config = nodes.remove(follower).kill().await;
    std::fs::remove_dir_all(&config.data_dir).expect("wiped");
    let wiped = TestNode::restart(config).await;
    assert!(
        !wiped.consensus.inner.eligibility.may_vote(),
        "a wiped member must not vote before it has caught up"
    );
    nodes.push(wiped);
    wait_for_replication(&nodes, 60).await;
    wait_until("the wiped member may vote again", async || {
        nodes[2]
            .consensus
            .inner
            .eligibility
            .may_vote()
            .then_some(())
    })
    .await;
    let old = nodes.remove(wait_for_leader(&nodes).await);
    old.kill().await;
    let new = wait_for_leader(&nodes).await;
    assert_eq!(nodes[new].worker_count(), 60);
    kill_all(nodes).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn messages_of_another_cluster_are_refused() {
    let (dir, other_dir) = (
        TempDir::new().expect("temp dir"),
        TempDir::new().expect("temp dir"),
    );
    let local = start_cluster(&dir, 1, 100).await;
    let foreign = start_cluster(&other_dir, 1, 100).await;
    wait_for_leader(&local).await;
    wait_for_leader(&foreign).await;
    let network = &foreign[0].consensus.inner.network;
    let mut client = network.client(&local[0].config.advertise).expect("client");
    let status = client
        .vote(network.message(network.id(), &()))
        .await
        .expect_err("refused");
    assert!(status.message().contains("cluster"), "{status}");
    kill_all(local).await;
    kill_all(foreign).await;
}

/// openraft allows an AppendEntries request one heartbeat (150 ms). Sending, decoding and storing
/// the plan of a large job takes longer.
#[tokio::test(flavor = "multi_thread")]
async fn entry_that_takes_longer_than_a_heartbeat_is_replicated() {
    let dir = TempDir::new().expect("temp dir");
    let nodes = start_cluster(&dir, 3, 5_000).await;
    let Command::SubmitJob { uid, mut spec } = submit_command("shop") else {
        panic!("expected a SubmitJob command");
    };
    spec.include = (0..40_000)
        .map(|no| format!("a_table_with_a_name_{no}"))
        .collect();
    let command = Command::SubmitJob { uid, spec };
    wait_until("a leader accepts the entry", async || {
        let node = nodes.iter().find(|node| node.is_leader())?;
        let proposed = node
            .consensus
            .propose(vec![command.clone()], Millis(1))
            .await;
        proposed.ok().map(|answers| assert!(answers[0].is_ok()))
    })
    .await;
    wait_until("all members have applied the entry", async || {
        let has = |node: &TestNode| node.consensus.with_state(|state| state.jobs().count()) == 1;
        nodes.iter().all(has).then_some(())
    })
    .await;
    kill_all(nodes).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn leader_steps_down_without_a_quorum() {
    let dir = TempDir::new().expect("temp dir");
    let mut nodes = start_cluster(&dir, 3, 5_000).await;
    register_worker(&nodes, 1).await;
    let node = nodes.remove(wait_for_leader(&nodes).await);
    let mut configs = Vec::new();
    for other in nodes {
        configs.push(other.kill().await);
    }
    wait_until("the leader has stepped down", async || {
        (!node.is_leader()).then_some(())
    })
    .await;
    let confirmed = node.consensus.confirm_leadership().await;
    assert!(
        matches!(confirmed, Err(ProposeError::NotLeader(_))),
        "{confirmed:?}"
    );
    let mut nodes = vec![node, TestNode::restart(configs.remove(0)).await];
    register_worker(&nodes, 2).await;
    nodes.push(TestNode::restart(configs.remove(0)).await);
    wait_for_replication(&nodes, 2).await;
    kill_all(nodes).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn five_members_transfer_leadership_and_survive_two_failures() {
    let dir = TempDir::new().expect("temp dir");
    let mut nodes = start_cluster(&dir, 5, 5_000).await;
    register_worker(&nodes, 1).await;
    let started = Instant::now();
    transfer_leadership(&nodes, None).await;
    println!("five: transferred in {:?}", started.elapsed());
    for no in 2..4 {
        let old = nodes.remove(wait_for_leader(&nodes).await);
        old.kill().await;
        let started = Instant::now();
        wait_for_leader(&nodes).await;
        println!("five: a successor after {:?}", started.elapsed());
        register_worker(&nodes, no).await;
    }
    wait_for_replication(&nodes, 3).await;
    kill_all(nodes).await;
}

/// Measures the time from killing the leader to the next commit, which should be under two seconds.
#[tokio::test(flavor = "multi_thread")]
async fn failover_takes_less_than_two_seconds() {
    let dir = TempDir::new().expect("temp dir");
    let mut nodes = start_cluster(&dir, 3, 5_000).await;
    let (mut times, mut number) = (Vec::new(), 0);
    for _ in 0..8 {
        register_worker(&nodes, number).await;
        let old = nodes.remove(wait_for_leader(&nodes).await);
        let killed = Instant::now();
        old.server.abort();
        let halted = tokio::spawn(old.kill());
        register_worker(&nodes, number + 1).await;
        times.push(killed.elapsed());
        number += 2;
        nodes.push(TestNode::restart(halted.await.expect("halted")).await);
        wait_for_replication(&nodes, number).await;
    }
    times.sort();
    println!("from kill to commit: {times:?}");
    // Allow for a slow or busy machine: the fastest runs must meet the limit, and the median three
    // times the limit.
    let (best, median) = (times[1], times[times.len() / 2]);
    let in_time = best < Duration::from_secs(2) && median < Duration::from_secs(6);
    assert!(in_time, "{times:?}");
    kill_all(nodes).await;
}

/// A member that starts with another cluster's state directory stops with an error instead of
/// waiting forever.
#[tokio::test(flavor = "multi_thread")]
async fn state_directory_of_another_cluster_is_reported() {
    let (dir, other_dir) = (
        TempDir::new().expect("temp dir"),
        TempDir::new().expect("temp dir"),
    );
    let mut local = start_cluster(&dir, 3, 100).await;
    let foreign = start_cluster(&other_dir, 3, 100).await;
    register_worker(&local, 1).await;
    register_worker(&foreign, 1).await;
    wait_for_replication(&foreign, 1).await;
    kill_all(foreign).await;
    let config = local.remove(1).kill().await;
    for file in ["log.redb", "snapshot.redb"] {
        let from = other_dir.path().join("c2").join(file);
        std::fs::copy(from, config.data_dir.join(file)).expect("copied");
    }
    let misplaced = TestNode::restart(config).await;
    wait_until("the member reports the wrong cluster", async || {
        let stopped = misplaced.consensus.check_running().err()?;
        assert!(stopped.to_string().contains("another cluster"), "{stopped}");
        Some(())
    })
    .await;
    register_worker(&local, 2).await;
    assert!(
        local
            .iter()
            .all(|node| node.consensus.check_running().is_ok())
    );
    kill_all(local).await;
    misplaced.kill().await;
}
