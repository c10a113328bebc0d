//! Process faults for the matrix: workers and coordinators are killed, suspended, replaced, added
//! or drained while the job is paused at a fault point.

use futures::future::BoxFuture;
use serde_json::Value;
use test_support::wait::{secs, until};

use crate::faults::fixture::phase::Phase;
use crate::faults::fixture::server_pool::Engine;
use crate::faults::fixture::{Archive, FaultFixture, FaultReport};

type InjectProcessFault = for<'a> fn(&'a mut FaultFixture, &'a str) -> BoxFuture<'a, ()>;

/// A fault that affects worker or coordinator processes.
pub struct Process {
    pub name: &'static str,
    coordinators: usize,
    strike: InjectProcessFault,
}

/// Length of the pause at the fault point, enough to inject the fault even on a busy machine.
const HOLD_MS: u64 = 1_000;

macro_rules! processes {
    ($( $name:ident: $coordinators:literal; )*) => {
        pub const ALL: &[Process] = &[$( Process {
            name: stringify!($name),
            coordinators: $coordinators,
            strike: |scene, at| Box::pin($name(scene, at)),
        } ),*];
    };
}

processes! {
    worker_killed: 1;
    worker_killed_and_back: 1;
    workers_killed: 1;
    worker_killed_twice: 1;
    worker_frozen: 1;
    worker_drained: 1;
    worker_joins: 1;
    leader_killed: 3;
    leader_frozen: 3;
    follower_killed: 3;
    coordinators_killed: 3;
    lone_coordinator_killed: 1;
    coordinator_replaced: 3;
    worker_and_leader_killed: 3;
    all_killed: 3;
}

impl Process {
    /// Runs one cell: pauses the job in `phase`, injects the fault and checks that the job
    /// completes.
    pub async fn run(
        &self,
        (engine, archive): (Engine, Option<Archive>),
        phase: Phase,
        nth: u32,
    ) -> Option<FaultReport> {
        let mut builder = FaultFixture::builder(engine).coordinators(self.coordinators);
        if let Some(side) = archive {
            builder = builder.archive(side);
        }
        let builder = builder.hold(phase, HOLD_MS).nth(nth);
        let mut fixture = Box::pin(builder.start()).await?;
        let at = fixture.until_paused().await;
        fixture.record_fault_time();
        (self.strike)(&mut fixture, &at).await;
        Some(Box::pin(fixture.finish()).await)
    }
}

/// Kills the paused worker, so that the other worker takes over.
async fn worker_killed(fixture: &mut FaultFixture, at: &str) {
    fixture.cluster.worker(at).kill().await;
}

/// Kills the paused worker and restarts it under the same name before its lease expires.
async fn worker_killed_and_back(fixture: &mut FaultFixture, at: &str) {
    fixture.cluster.worker(at).kill().await;
    fixture.cluster.workers.retain(|worker| worker.name != at);
    fixture.cluster.start_worker(at, &[]);
}

/// Kills all workers and starts two new ones.
async fn workers_killed(fixture: &mut FaultFixture, _: &str) {
    for worker in &mut fixture.cluster.workers {
        worker.kill().await;
    }
    fixture.cluster.start_worker("w8", &[]);
    fixture.cluster.start_worker("w9", &[]);
}

/// Kills the paused worker, and then its successor at the same fault point.
async fn worker_killed_twice(fixture: &mut FaultFixture, at: &str) {
    fixture.cluster.worker(at).kill().await;
    if let Some(second) = fixture.until_other_paused(at).await {
        fixture.cluster.worker(&second).kill().await;
    }
    fixture.cluster.start_worker("w9", &[]);
}

/// Suspends the worker until the leader declares it lost, then lets it continue from the same
/// point.
async fn worker_frozen(fixture: &mut FaultFixture, at: &str) {
    fixture.cluster.worker(at).signal("STOP");
    let cluster = &fixture.cluster;
    until("the frozen worker to be lost", secs(60), || async {
        let finished = cluster.sterna(&["events", "-o", "json"]).run().await;
        let mut events = finished.stdout.lines();
        let lost = events.any(|line| {
            serde_json::from_str::<Value>(line)
                .is_ok_and(|event| event["event"] == "worker_lost" && event["name"] == at)
        });
        lost.then_some(())
    })
    .await;
    fixture.cluster.worker(at).signal("CONT");
}

/// Sends SIGTERM, so that the worker finishes its current work and exits.
async fn worker_drained(fixture: &mut FaultFixture, at: &str) {
    fixture.cluster.worker(at).signal("TERM");
    let worker = std::sync::Mutex::new(fixture.cluster.worker(at));
    until("the drained worker to exit", secs(60), || async {
        let exited = !worker.lock().expect("one task").is_running();
        exited.then_some(())
    })
    .await;
}

async fn worker_joins(fixture: &mut FaultFixture, _: &str) {
    fixture.cluster.start_worker("w3", &[]);
    fixture.cluster.wait_workers(3).await;
}

/// Kills the leader without restarting it.
async fn leader_killed(fixture: &mut FaultFixture, _: &str) {
    fixture.cluster.kill_leader().await;
}

/// Suspends the leader until another is elected, then resumes it as a stale leader.
async fn leader_frozen(fixture: &mut FaultFixture, _: &str) {
    let old = fixture.cluster.leader().await;
    let frozen = fixture
        .cluster
        .index_of(&old)
        .expect("the leader is a known coordinator");
    signal_coordinator(fixture, frozen, "STOP");
    let cluster = &fixture.cluster;
    let old = old.as_str();
    until("another leader", secs(60), || async move {
        for (i, coordinator) in cluster.coordinators.iter().enumerate() {
            if i != frozen
                && let Some(leader) = cluster.leader_known_to(&coordinator.address).await
                && leader != old
            {
                return Some(());
            }
        }
        None
    })
    .await;
    signal_coordinator(fixture, frozen, "CONT");
}

fn signal_coordinator(fixture: &FaultFixture, coordinator: usize, name: &str) {
    let process = fixture.cluster.coordinators[coordinator].process.as_ref();
    process.expect("the process runs").signal(name);
}

async fn kill_coordinator(fixture: &mut FaultFixture, index: usize) {
    let process = fixture.cluster.coordinators[index].process.take();
    process.expect("the process runs").kill().await;
}

/// Returns the index of a coordinator that is not the leader.
async fn follower_index(fixture: &FaultFixture) -> usize {
    let leader = fixture.cluster.leader().await;
    let others = fixture.cluster.coordinators.iter();
    let mut others = others.enumerate().filter(|(_, c)| c.name != leader);
    others.next().expect("the cluster has a follower").0
}

async fn follower_killed(fixture: &mut FaultFixture, _: &str) {
    let index = follower_index(fixture).await;
    kill_coordinator(fixture, index).await;
    fixture.cluster.start_coordinator(index);
}

/// Kills all coordinators and restarts them on their existing state.
async fn coordinators_killed(fixture: &mut FaultFixture, _: &str) {
    for index in 0..fixture.cluster.coordinators.len() {
        kill_coordinator(fixture, index).await;
    }
    for index in 0..fixture.cluster.coordinators.len() {
        fixture.cluster.start_coordinator(index);
    }
}

async fn lone_coordinator_killed(fixture: &mut FaultFixture, at: &str) {
    coordinators_killed(fixture, at).await;
}

/// Deletes a follower's state, removes it from the cluster and adds a new coordinator.
async fn coordinator_replaced(fixture: &mut FaultFixture, _: &str) {
    let index = follower_index(fixture).await;
    let name = fixture.cluster.coordinators[index].name.clone();
    kill_coordinator(fixture, index).await;
    let data = fixture.cluster.dir.file(&name);
    std::fs::remove_dir_all(data).expect("the state directory exists");
    let address = fixture.cluster.add_coordinator().await;
    let cluster = &fixture.cluster;
    for change in [
        &["operator", "raft", "remove-peer", name.as_str()][..],
        &["operator", "raft", "add-peer", "c4", &address],
    ] {
        cluster.sterna(change).ok().await;
    }
    let votes = |peers: &[Value]| {
        peers
            .iter()
            .any(|p| p["name"] == "c4" && p["voter"] == true)
    };
    cluster.wait_peers("c4 to vote", votes).await;
}

async fn worker_and_leader_killed(fixture: &mut FaultFixture, at: &str) {
    fixture.cluster.worker(at).kill().await;
    fixture.cluster.kill_leader().await;
}

/// Simulates a power failure: kills every process, then restarts the coordinators on their state
/// and starts new workers.
async fn all_killed(fixture: &mut FaultFixture, at: &str) {
    for worker in &mut fixture.cluster.workers {
        worker.kill().await;
    }
    coordinators_killed(fixture, at).await;
    fixture.cluster.start_worker("w8", &[]);
    fixture.cluster.start_worker("w9", &[]);
}
