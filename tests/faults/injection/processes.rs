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
        if let Some(end) = archive {
            builder = builder.archive(end);
        }
        let builder = builder.hold(phase, HOLD_MS).nth(nth);
        let mut scene = Box::pin(builder.start()).await?;
        let at = scene.until_paused().await;
        scene.record_fault_time();
        (self.strike)(&mut scene, &at).await;
        Some(Box::pin(scene.finish()).await)
    }
}

/// Kills the paused worker, so that the other worker takes over.
async fn worker_killed(scene: &mut FaultFixture, at: &str) {
    scene.cluster.worker(at).kill().await;
}

/// Kills the paused worker and restarts it under the same name before its lease expires.
async fn worker_killed_and_back(scene: &mut FaultFixture, at: &str) {
    scene.cluster.worker(at).kill().await;
    scene.cluster.workers.retain(|worker| worker.name != at);
    scene.cluster.start_worker(at, &[]);
}

/// Kills all workers and starts two new ones.
async fn workers_killed(scene: &mut FaultFixture, _: &str) {
    for worker in &mut scene.cluster.workers {
        worker.kill().await;
    }
    scene.cluster.start_worker("w8", &[]);
    scene.cluster.start_worker("w9", &[]);
}

/// Kills the paused worker, and then its successor at the same fault point.
async fn worker_killed_twice(scene: &mut FaultFixture, at: &str) {
    scene.cluster.worker(at).kill().await;
    if let Some(second) = scene.until_other_paused(at).await {
        scene.cluster.worker(&second).kill().await;
    }
    scene.cluster.start_worker("w9", &[]);
}

/// Suspends the worker until the leader declares it lost, then lets it continue from the same
/// point.
async fn worker_frozen(scene: &mut FaultFixture, at: &str) {
    scene.cluster.worker(at).signal("STOP");
    let cluster = &scene.cluster;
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
    scene.cluster.worker(at).signal("CONT");
}

/// Sends SIGTERM, so that the worker finishes its current work and exits.
async fn worker_drained(scene: &mut FaultFixture, at: &str) {
    scene.cluster.worker(at).signal("TERM");
    let worker = std::sync::Mutex::new(scene.cluster.worker(at));
    until("the drained worker to exit", secs(60), || async {
        let gone = !worker.lock().expect("one task").is_running();
        gone.then_some(())
    })
    .await;
}

async fn worker_joins(scene: &mut FaultFixture, _: &str) {
    scene.cluster.start_worker("w3", &[]);
    scene.cluster.wait_workers(3).await;
}

/// Kills the leader without restarting it.
async fn leader_killed(scene: &mut FaultFixture, _: &str) {
    scene.cluster.kill_leader().await;
}

/// Suspends the leader until another is elected, then resumes it as a stale leader.
async fn leader_frozen(scene: &mut FaultFixture, _: &str) {
    let old = scene.cluster.leader().await;
    let frozen = scene
        .cluster
        .index_of(&old)
        .expect("the leader is a known coordinator");
    signal_coordinator(scene, frozen, "STOP");
    let cluster = &scene.cluster;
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
    signal_coordinator(scene, frozen, "CONT");
}

fn signal_coordinator(scene: &FaultFixture, coordinator: usize, name: &str) {
    let process = scene.cluster.coordinators[coordinator].process.as_ref();
    process.expect("the process runs").signal(name);
}

async fn kill_coordinator(scene: &mut FaultFixture, index: usize) {
    let process = scene.cluster.coordinators[index].process.take();
    process.expect("the process runs").kill().await;
}

/// Returns the index of a coordinator that is not the leader.
async fn follower_index(scene: &FaultFixture) -> usize {
    let leader = scene.cluster.leader().await;
    let others = scene.cluster.coordinators.iter();
    let mut others = others.enumerate().filter(|(_, c)| c.name != leader);
    others.next().expect("the cluster has a follower").0
}

async fn follower_killed(scene: &mut FaultFixture, _: &str) {
    let index = follower_index(scene).await;
    kill_coordinator(scene, index).await;
    scene.cluster.start_coordinator(index);
}

/// Kills all coordinators and restarts them on their existing state.
async fn coordinators_killed(scene: &mut FaultFixture, _: &str) {
    for index in 0..scene.cluster.coordinators.len() {
        kill_coordinator(scene, index).await;
    }
    for index in 0..scene.cluster.coordinators.len() {
        scene.cluster.start_coordinator(index);
    }
}

async fn lone_coordinator_killed(scene: &mut FaultFixture, at: &str) {
    coordinators_killed(scene, at).await;
}

/// Deletes a follower's state, removes it from the cluster and adds a new coordinator.
async fn coordinator_replaced(scene: &mut FaultFixture, _: &str) {
    let index = follower_index(scene).await;
    let name = scene.cluster.coordinators[index].name.clone();
    kill_coordinator(scene, index).await;
    let data = scene.cluster.dir.file(&name);
    std::fs::remove_dir_all(data).expect("the state directory exists");
    let address = scene.cluster.add_coordinator().await;
    let cluster = &scene.cluster;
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

async fn worker_and_leader_killed(scene: &mut FaultFixture, at: &str) {
    scene.cluster.worker(at).kill().await;
    scene.cluster.kill_leader().await;
}

/// Simulates a power failure: kills every process, then restarts the coordinators on their state
/// and starts new workers.
async fn all_killed(scene: &mut FaultFixture, at: &str) {
    for worker in &mut scene.cluster.workers {
        worker.kill().await;
    }
    coordinators_killed(scene, at).await;
    scene.cluster.start_worker("w8", &[]);
    scene.cluster.start_worker("w9", &[]);
}
