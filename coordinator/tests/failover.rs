//! Failover tests with three coordinators in one process. Any coordinator serves requests, and
//! losing the leader loses no work.

mod support;

use std::time::{Duration, Instant};

use common::base::limits::Limits;
use control::state::Phase;
use control::status::PeersStatus;
use coordinator::{Coordinator, CoordinatorConfig};
use proto::v1;
use test_support::network::ports;

use self::support::{
    DEADLINE, FakeWorker, FakeWorkerConfig, config, connect_admin, events, spec, submit, uid,
    wait_status,
};

struct InProcessCluster {
    _dir: tempfile::TempDir,
    members: Vec<Option<Coordinator>>,
    addresses: Vec<String>,
}

impl InProcessCluster {
    async fn start() -> InProcessCluster {
        let dir = tempfile::tempdir().expect("a directory");
        let addresses: Vec<String> = (0..3)
            .map(|_| format!("127.0.0.1:{}", ports::free_port()))
            .collect();
        let mut members = Vec::new();
        for (n, address) in addresses.iter().enumerate() {
            let name = format!("c{}", n + 1);
            let config = CoordinatorConfig {
                listen: address.clone(),
                join: addresses.clone(),
                bootstrap_expect: 3,
                // Use long timeouts, so that late reports never cause a worker to be declared lost.
                limits: Limits {
                    lease_ms: 10_000,
                    reconnect_ms: 10_000,
                    ..Limits::default()
                },
                ..config(&dir.path().join(&name))
            };
            let started =
                coordinator::start(CoordinatorConfig { name, ..config }, Default::default()).await;
            members.push(Some(started.expect("the coordinator starts")));
        }
        InProcessCluster {
            _dir: dir,
            members,
            addresses,
        }
    }

    fn running(&self) -> impl Iterator<Item = (usize, &Coordinator)> {
        let members = self.members.iter().enumerate();
        members.filter_map(|(n, member)| Some((n, member.as_ref()?)))
    }

    /// Waits until all running coordinators know a leader, and returns the leader's index.
    async fn leader(&self) -> usize {
        let deadline = Instant::now() + DEADLINE;
        loop {
            let known = |(_, c): (usize, &Coordinator)| c.role().borrow().leader.is_some();
            let leads = |(_, c): &(usize, &Coordinator)| c.role().borrow().leading;
            if self.running().all(known)
                && let Some((n, _)) = self.running().find(leads)
            {
                return n;
            }
            assert!(Instant::now() < deadline, "no leader was elected");
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    }

    fn follower(&self, leader: usize) -> &Coordinator {
        let other = self.running().find(|(n, _)| *n != leader);
        other.expect("a follower runs").1
    }

    async fn stop(mut self) {
        for member in self.members.iter_mut().filter_map(Option::take) {
            member.shutdown().await;
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leader_shutdown_loses_no_copied_partition() {
    let mut cluster = InProcessCluster::start().await;
    let leader = cluster.leader().await;
    let mut admin = connect_admin(cluster.follower(leader)).await;
    submit(&mut admin, &spec("shop"), &uid(1)).await;
    let config = FakeWorkerConfig {
        buckets: 400,
        ..FakeWorkerConfig::new("w1")
    };
    let _worker = FakeWorker::start_with_failover(cluster.addresses.clone(), config);
    wait_status(&mut admin, "shop", |s| s.partitions.committed > 20).await;

    let peers = admin.list_peers(v1::Empty {}).await.expect("peers");
    let peers: PeersStatus = proto::from_json("peers", &peers.into_inner().json).expect("peers");
    assert_eq!(peers.peers.len(), 3);
    assert_eq!(
        peers.peers.iter().filter(|p| p.state == "leader").count(),
        1
    );

    let old_leader = cluster.members[leader]
        .take()
        .expect("the coordinator is running");
    let stopping = Instant::now();
    old_leader.shutdown().await;
    let next = cluster.leader().await;
    println!("shutdown and failover took {:?}", stopping.elapsed());
    assert_ne!(next, leader);
    let mut admin = connect_admin(cluster.follower(next)).await;
    let done = wait_status(&mut admin, "shop", |s| s.phase.is_ended()).await;
    assert_eq!(done.phase, Phase::Completed, "{done:#?}");
    assert_eq!(done.partitions.redone, 0);
    assert_eq!(done.partitions.committed, done.partitions.total);

    let lines = events(&mut admin, "").await;
    let joined = lines.iter().filter(|line| line["event"] == "worker_joined");
    assert_eq!(
        joined.count(),
        1,
        "the worker must keep its registration under the new leader"
    );
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leadership_can_be_transferred_and_quorum_loss_is_reported() {
    let mut cluster = InProcessCluster::start().await;
    let leader = cluster.leader().await;
    let target = cluster
        .running()
        .find(|(n, _)| *n != leader)
        .expect("a follower")
        .0;
    let mut admin = connect_admin(cluster.follower(leader)).await;
    let request = v1::PeerRequest {
        name: format!("c{}", target + 1),
    };
    // Retry, because the transfer can fail on a busy machine.
    let deadline = Instant::now() + DEADLINE;
    while cluster.leader().await != target {
        let response = admin.transfer_leader(request.clone()).await;
        assert!(
            Instant::now() < deadline,
            "leadership was not transferred: {response:?}"
        );
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    let unknown = v1::PeerRequest {
        name: "c9".to_owned(),
    };
    let refused = admin.remove_peer(unknown).await.expect_err("no such peer");
    assert_eq!(refused.code(), tonic::Code::NotFound);

    let last = (target + 1) % 3;
    for n in (0..3).filter(|n| *n != last) {
        let member = cluster.members[n]
            .take()
            .expect("the coordinator is running");
        member.shutdown().await;
    }
    let mut alone = connect_admin(
        cluster.members[last]
            .as_ref()
            .expect("the coordinator is running"),
    )
    .await;
    let refused = alone.list_jobs(v1::Empty {}).await.expect_err("no quorum");
    let failure = proto::failure_from_status(&refused).expect("a failure");
    assert_eq!(failure.code, common::base::error_code::Code::NoLeader);
    alone
        .list_peers(v1::Empty {})
        .await
        .expect("listing peers does not need a quorum");
    cluster.stop().await;
}
