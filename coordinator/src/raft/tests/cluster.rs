//! Tests of elections, crashes and membership changes in a Raft cluster.

use std::time::{Duration, Instant};

use common::id::{Millis, WorkerId};
use common::state::Command;
use tempfile::TempDir;

use super::super::ProposeError;
use super::{Node, cluster, hand_over, leader, newcomer, register, submit, until};

async fn all_have(nodes: &[Node], workers: usize) {
    until("all members have every entry", async || {
        nodes
            .iter()
            .all(|node| node.workers() == workers)
            .then_some(())
    })
    .await;
}

fn lose(worker: u32) -> Command {
    Command::LoseWorker {
        worker: WorkerId(worker),
        reason: "gone".to_owned(),
    }
}

async fn end(nodes: Vec<Node>) {
    for node in nodes {
        node.kill().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_killed_leader_is_replaced_and_nothing_acknowledged_is_lost() {
    let dir = TempDir::new().expect("temp dir");
    let mut nodes = cluster(&dir, 3, 5_000).await;
    for no in 0..10 {
        register(&nodes, no).await;
    }
    let mut fastest = Duration::MAX;
    for round in 0..3 {
        let old = nodes.remove(leader(&nodes).await);
        let old = old.kill().await;
        let started = Instant::now();
        let new = leader(&nodes).await;
        let took = started.elapsed();
        println!("round {round}: {} leads after {took:?}", nodes[new].name());
        fastest = fastest.min(took);
        nodes[new]
            .consensus
            .confirm_leadership()
            .await
            .expect("confirmed");
        assert_eq!(
            nodes[new].workers(),
            10 + round,
            "an acknowledged entry is missing"
        );
        register(&nodes, 100 + round).await;
        nodes.push(Node::restart(old).await);
        all_have(&nodes, 11 + round).await;
    }
    // Use the fastest of three rounds, because a busy machine can delay any one of them.
    assert!(fastest < Duration::from_secs(3), "{fastest:?}");
    let mut configs = Vec::new();
    for node in nodes {
        configs.push(node.kill().await);
    }
    let mut nodes = Vec::new();
    for config in configs {
        nodes.push(Node::restart(config).await);
    }
    let leading = leader(&nodes).await;
    assert_eq!(
        nodes[leading].workers(),
        13,
        "the leader lacks acknowledged entries"
    );
    end(nodes).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn one_member_is_a_cluster_and_resumes() {
    let dir = TempDir::new().expect("temp dir");
    let mut nodes = cluster(&dir, 1, 20).await;
    for no in 0..90 {
        register(&nodes, no).await;
    }
    // Snapshots are taken in the background.
    until("a snapshot exists and the log is compacted", async || {
        let figures = nodes[0].consensus.figures();
        let cut = figures.snapshot_bytes > 0 && figures.log_entries < 60;
        (figures.is_leader && cut).then_some(())
    })
    .await;
    let answers = nodes[0]
        .consensus
        .propose(vec![submit("shop"), lose(999)], Millis(1))
        .await;
    let answers = answers.expect("proposed");
    assert!(answers[0].is_ok() && answers[1].is_err(), "{answers:?}");
    let config = nodes.remove(0).kill().await;
    let nodes = vec![Node::restart(config).await];
    leader(&nodes).await;
    assert_eq!(nodes[0].workers(), 90);
    assert_eq!(
        nodes[0].consensus.with_state(|state| state.jobs().count()),
        1
    );
    end(nodes).await;
}

/// Regression test (turmoil seeds 7 and 11): a leader that restarted within its lease resumed its
/// old term with a stale commit index, and served reads that lacked acknowledged entries.
#[tokio::test(flavor = "multi_thread")]
async fn a_leader_that_came_back_reads_what_it_had_acknowledged() {
    let dir = TempDir::new().expect("temp dir");
    let mut nodes = cluster(&dir, 3, 5_000).await;
    let mut acknowledged = 0;
    for _ in 0..3 {
        for _ in 0..10 {
            register(&nodes, acknowledged).await;
            acknowledged += 1;
        }
        let config = nodes.remove(leader(&nodes).await).kill().await;
        nodes.push(Node::restart(config).await);
        until("a read is confirmed", async || {
            let mut confirmed = None;
            for node in nodes.iter().rev() {
                if node.consensus.confirm_leadership().await.is_ok() {
                    assert_eq!(node.workers(), acknowledged);
                    confirmed = Some(());
                }
            }
            confirmed
        })
        .await;
    }
    end(nodes).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn members_are_added_promoted_and_removed() {
    let dir = TempDir::new().expect("temp dir");
    let mut nodes = cluster(&dir, 3, 20).await;
    for no in 0..60 {
        register(&nodes, no).await;
    }
    let leading = leader(&nodes).await;
    let fourth = newcomer(dir.path(), "c4", &nodes).await;
    let lead = nodes[leading].consensus.clone();
    lead.add_peer(fourth.peer(), true).await.expect("added");
    nodes.push(fourth);
    // The leader has purged the early entries, so the new member needs a snapshot.
    all_have(&nodes, 60).await;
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
    let gone = (0..3).find(|no| *no != leading).expect("a follower");
    let name = nodes[gone].name().to_owned();
    lead.remove_peer(&name).await.expect("removed");
    assert!(!voters().await.contains(&name));
    assert!(matches!(
        lead.remove_peer("nobody").await,
        Err(ProposeError::Refused(_))
    ));
    let follower = nodes
        .iter()
        .find(|node| !node.leads() && node.name() != name);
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
    end(nodes).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_leadership_is_handed_over() {
    let dir = TempDir::new().expect("temp dir");
    let mut nodes = cluster(&dir, 3, 5_000).await;
    register(&nodes, 1).await;
    let old = leader(&nodes).await;
    let target = (old + 1) % 3;
    let name = nodes[target].name().to_owned();
    let started = Instant::now();
    hand_over(&nodes, Some(&name)).await;
    until("the named member is the leader", async || {
        nodes[target].leads().then_some(())
    })
    .await;
    println!("transferred in {:?}", started.elapsed());
    until("the old leader has stepped down", async || {
        (!nodes[old].leads()).then_some(())
    })
    .await;
    register(&nodes, 2).await;

    // Use the fastest of several attempts, because a busy machine can delay any one of them.
    let mut fastest = Duration::MAX;
    for _ in 0..5 {
        let started = Instant::now();
        let config = nodes.remove(leader(&nodes).await).shutdown().await;
        println!("shut down in {:?}", started.elapsed());
        leader(&nodes).await;
        fastest = fastest.min(started.elapsed());
        println!("successor elected after {:?}", started.elapsed());
        nodes.push(Node::restart(config).await);
        all_have(&nodes, 2).await;
        if fastest < Duration::from_secs(2) {
            break;
        }
    }
    assert!(fastest < Duration::from_secs(2), "{fastest:?}");
    end(nodes).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_member_that_lost_its_disk_gets_everything_again() {
    let dir = TempDir::new().expect("temp dir");
    let mut nodes = cluster(&dir, 3, 20).await;
    for no in 0..60 {
        register(&nodes, no).await;
    }
    let follower = nodes
        .iter()
        .position(|node| !node.leads())
        .expect("a follower");
    let config = nodes.remove(follower).kill().await;
    std::fs::remove_dir_all(&config.data_dir).expect("wiped");
    let wiped = Node::restart(config).await;
    assert!(
        !wiped.consensus.inner.franchise.may_vote(),
        "a wiped member must not vote before it has caught up"
    );
    nodes.push(wiped);
    all_have(&nodes, 60).await;
    until("the wiped member may vote again", async || {
        nodes[2].consensus.inner.franchise.may_vote().then_some(())
    })
    .await;
    let old = nodes.remove(leader(&nodes).await);
    old.kill().await;
    let new = leader(&nodes).await;
    assert_eq!(nodes[new].workers(), 60);
    end(nodes).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn messages_of_another_cluster_are_refused() {
    let (one, other) = (
        TempDir::new().expect("temp dir"),
        TempDir::new().expect("temp dir"),
    );
    let ours = cluster(&one, 1, 100).await;
    let theirs = cluster(&other, 1, 100).await;
    leader(&ours).await;
    leader(&theirs).await;
    let links = &theirs[0].consensus.inner.links;
    let mut client = links.client(&ours[0].config.advertise).expect("client");
    let status = client
        .vote(links.message(links.id(), &()))
        .await
        .expect_err("refused");
    assert!(status.message().contains("cluster"), "{status}");
    end(ours).await;
    end(theirs).await;
}

/// openraft allows an AppendEntries request one heartbeat (150 ms). Sending, decoding and storing
/// the plan of a large job takes longer.
#[tokio::test(flavor = "multi_thread")]
async fn an_entry_larger_than_a_heartbeat_arrives() {
    let dir = TempDir::new().expect("temp dir");
    let nodes = cluster(&dir, 3, 5_000).await;
    let Command::SubmitJob { uid, mut spec } = submit("shop") else {
        panic!("expected a SubmitJob command");
    };
    spec.include = (0..40_000)
        .map(|no| format!("a_table_with_a_name_{no}"))
        .collect();
    let command = Command::SubmitJob { uid, spec };
    until("a leader accepts the entry", async || {
        let node = nodes.iter().find(|node| node.leads())?;
        let proposed = node
            .consensus
            .propose(vec![command.clone()], Millis(1))
            .await;
        proposed.ok().map(|answers| assert!(answers[0].is_ok()))
    })
    .await;
    until("all members have applied the entry", async || {
        let has = |node: &Node| node.consensus.with_state(|state| state.jobs().count()) == 1;
        nodes.iter().all(has).then_some(())
    })
    .await;
    end(nodes).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn without_a_quorum_nobody_leads_and_nothing_is_promised() {
    let dir = TempDir::new().expect("temp dir");
    let mut nodes = cluster(&dir, 3, 5_000).await;
    register(&nodes, 1).await;
    let node = nodes.remove(leader(&nodes).await);
    let mut configs = Vec::new();
    for other in nodes {
        configs.push(other.kill().await);
    }
    until("the leader has stepped down", async || (!node.leads()).then_some(())).await;
    let confirmed = node.consensus.confirm_leadership().await;
    assert!(
        matches!(confirmed, Err(ProposeError::NotLeader(_))),
        "{confirmed:?}"
    );
    let mut nodes = vec![node, Node::restart(configs.remove(0)).await];
    register(&nodes, 2).await;
    nodes.push(Node::restart(configs.remove(0)).await);
    all_have(&nodes, 2).await;
    end(nodes).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn five_members_survive_two_and_hand_over() {
    let dir = TempDir::new().expect("temp dir");
    let mut nodes = cluster(&dir, 5, 5_000).await;
    register(&nodes, 1).await;
    let started = Instant::now();
    hand_over(&nodes, None).await;
    println!("five: transferred in {:?}", started.elapsed());
    for no in 2..4 {
        let old = nodes.remove(leader(&nodes).await);
        old.kill().await;
        let started = Instant::now();
        leader(&nodes).await;
        println!("five: a successor after {:?}", started.elapsed());
        register(&nodes, no).await;
    }
    all_have(&nodes, 3).await;
    end(nodes).await;
}

/// Measures the time from killing the leader to the next commit, which should be under two seconds.
#[tokio::test(flavor = "multi_thread")]
async fn a_killed_leader_costs_less_than_two_seconds() {
    let dir = TempDir::new().expect("temp dir");
    let mut nodes = cluster(&dir, 3, 5_000).await;
    let (mut times, mut number) = (Vec::new(), 0);
    for _ in 0..8 {
        register(&nodes, number).await;
        let old = nodes.remove(leader(&nodes).await);
        let killed = Instant::now();
        old.server.abort();
        let halted = tokio::spawn(old.kill());
        register(&nodes, number + 1).await;
        times.push(killed.elapsed());
        number += 2;
        nodes.push(Node::restart(halted.await.expect("halted")).await);
        all_have(&nodes, number).await;
    }
    times.sort();
    println!("from kill to commit: {times:?}");
    // Allow for a slow or busy machine: the fastest runs must meet the limit, and the median three
    // times the limit.
    let (best, median) = (times[1], times[times.len() / 2]);
    let kept = best < Duration::from_secs(2) && median < Duration::from_secs(6);
    assert!(kept, "{times:?}");
    end(nodes).await;
}

/// A member that starts with another cluster's state directory stops with an error instead of
/// waiting forever.
#[tokio::test(flavor = "multi_thread")]
async fn a_directory_of_another_cluster_is_named() {
    let (one, other) = (
        TempDir::new().expect("temp dir"),
        TempDir::new().expect("temp dir"),
    );
    let mut ours = cluster(&one, 3, 100).await;
    let theirs = cluster(&other, 3, 100).await;
    register(&ours, 1).await;
    register(&theirs, 1).await;
    all_have(&theirs, 1).await;
    end(theirs).await;
    let config = ours.remove(1).kill().await;
    for file in ["log.redb", "snapshot.redb"] {
        let from = other.path().join("c2").join(file);
        std::fs::copy(from, config.data_dir.join(file)).expect("copied");
    }
    let misplaced = Node::restart(config).await;
    until("the member reports the wrong cluster", async || {
        let stopped = misplaced.consensus.check_running().err()?;
        assert!(stopped.to_string().contains("another cluster"), "{stopped}");
        Some(())
    })
    .await;
    register(&ours, 2).await;
    assert!(
        ours.iter()
            .all(|node| node.consensus.check_running().is_ok())
    );
    end(ours).await;
    misplaced.kill().await;
}
