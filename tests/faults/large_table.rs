//! Process failures while three coordinators and three workers copy a large MariaDB table. The copy
//! must be exact, leave nothing behind and repeat little work.

use std::time::Duration;

use serde_json::Value;
use test_support::data::dataset;
use test_support::oracle::{self, leftovers};
use test_support::processes::cluster::{Cluster, slow_partitions};
use test_support::servers::mariadb;
use test_support::wait::{secs, until};

use super::failover::{event_time_ms, now_ms, partitions_held_by, worker_id};

/// Limit for each of: electing a new leader, the first commit after the election, and reassigning a
/// dead worker's partitions. Each takes two seconds on an idle machine.
const FAILOVER_MAX: Duration = Duration::from_secs(15);
const JOB_TIMEOUT: Duration = Duration::from_secs(600);
/// Partitions small enough that many are in flight whenever a process is killed.
const CHUNKS: &str = "[chunk]\npartition_bytes = \"128KiB\"\nbucket_bytes = \"32KiB\"\n";
/// Lease duration. It is shorter than the default, and no measurement depends on it.
const LEASE: Duration = Duration::from_secs(2);
/// Delay per partition. Each slot copies several partitions in turn.
const PARTITION_DELAY: Duration = Duration::from_secs(1);

/// Returns the number of rows in the large table.
fn row_count() -> u64 {
    let set = std::env::var("STERNA_TEST_ROWS").ok();
    set.and_then(|text| text.parse().ok()).unwrap_or(80_000)
}

/// A cluster with a running copy job.
struct LargeCopy {
    server: mariadb::PooledMariadb,
    cluster: Cluster,
    source: String,
    target: String,
}

impl LargeCopy {
    /// Starts the cluster and the job, with a delay of `pause` in every partition.
    async fn with_delay(slots: u32, pause: Duration) -> LargeCopy {
        let pauses = slow_partitions(pause);
        let faults = ["w1", "w2", "w3"].map(|name| (name, pauses.as_str()));
        Box::pin(LargeCopy::new(row_count(), slots, &faults)).await
    }

    /// Starts the cluster and the job. `faults` maps worker names to `STERNA_FAULT` values.
    async fn new(rows: u64, slots: u32, faults: &[(&str, &str)]) -> LargeCopy {
        let server = mariadb::acquire().await;
        let source = dataset::narrow_table(&server, "big", rows).await;
        let target = server.create("copy").await;
        let mut cluster = Cluster::unstarted_with_tls(3);
        cluster.slots = slots;
        let lease = LEASE.as_millis().to_string();
        cluster.coordinator_args = vec!["--lease-ms".to_owned(), lease];
        cluster.start_coordinators().await;
        for name in ["w1", "w2", "w3"] {
            let armed = faults.iter().find(|(worker, _)| *worker == name);
            let env: Vec<_> = armed
                .iter()
                .map(|(_, fault)| ("STERNA_FAULT", *fault))
                .collect();
            cluster.start_worker(name, &env);
        }
        let run = LargeCopy {
            server,
            cluster,
            source,
            target,
        };
        run.cluster.wait_workers(3).await;
        run.cluster
            .apply("big", &run.source, &run.target, CHUNKS)
            .await
            .expect_ok();
        run
    }

    /// Waits until `committed` partitions are committed, and asserts that the job is still copying.
    async fn until_committed(&self, committed: u64) -> Value {
        let what = format!("{committed} committed partitions");
        let status = self
            .cluster
            .wait_status("big", &what, secs(60), |status| {
                status["partitions"]["committed"].as_u64() >= Some(committed)
            })
            .await;
        assert_eq!(
            status["phase"], "Copying",
            "copying finished before the fault could be injected: {status}"
        );
        status
    }

    /// Waits for the job to complete, checks the copy, and returns the final status.
    async fn assert_completes(&self) -> Value {
        let finished = self.cluster.wait_completed("big", JOB_TIMEOUT).await;
        if finished.code != 0 {
            let status = self.cluster.status("big").await;
            panic!("{finished}\n{status:#}");
        }
        let status = self.cluster.status("big").await;
        assert_eq!(status["verified"], true);
        oracle::assert_large_equal(&self.source, &self.target, "narrow", "id").await;
        leftovers::none_in_mariadb(&self.server).await;
        let redone = &status["partitions"]["redone"];
        println!("redone {redone} of {}", status["partitions"]["total"]);
        status
    }
}

/// Asserts that the number of repeated partitions is at most `more` plus the slots of all lost
/// workers. On a busy machine a worker may be declared lost without having been killed.
async fn assert_little_redone(run: &LargeCopy, status: &Value, more: u64) {
    let events = cluster_events(&run.cluster).await;
    let lost = { events.iter() }.filter(|event| event["event"] == "worker_lost");
    let limit = more + lost.count() as u64 * u64::from(run.cluster.slots);
    let redone = status["partitions"]["redone"].as_u64().expect("a count");
    assert!(redone <= limit, "at most {limit}: {status}");
}

#[tokio::test(flavor = "multi_thread")]
async fn copy_survives_a_killed_leader() {
    let mut run = Box::pin(LargeCopy::with_delay(4, PARTITION_DELAY)).await;
    run.until_committed(5).await;
    let (old, failover) = run.cluster.kill_leader().await;
    let led = now_ms();
    println!("failover from {old}: {failover:?}");
    let status = run.assert_completes().await;
    assert!(failover < FAILOVER_MAX, "failover took {failover:?}");
    let events = run.cluster.events("big").await;
    let mut commits = { events.iter() }.filter(|event| event["event"] == "committed");
    let next = commits.find(|event| event_time_ms(event) >= led);
    let next = Duration::from_millis(
        event_time_ms(next.expect("a partition is committed after the failover")) - led,
    );
    assert!(next < FAILOVER_MAX, "the next commit took {next:?}");
    // Workers keep working through a leader change; nothing needs to be copied again.
    assert_little_redone(&run, &status, 12).await;
    // The old leader restarts and rejoins as a follower.
    let index = run
        .cluster
        .index_of(&old)
        .expect("the leader is a known coordinator");
    run.cluster.start_coordinator(index);
    run.cluster
        .wait_peers("the old leader to rejoin", |peers| {
            peers
                .iter()
                .all(|peer| peer["state"] == "leader" || peer["state"] == "follower")
        })
        .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn copy_survives_a_killed_worker() {
    let mut run = Box::pin(LargeCopy::with_delay(4, PARTITION_DELAY)).await;
    run.until_committed(5).await;
    run.cluster.worker("w2").kill().await;
    let killed = now_ms();
    let status = run.assert_completes().await;
    let lost = |event: &Value| event["event"] == "worker_lost" && event["name"] == "w2";
    until("the worker_lost event", secs(30), || async {
        let events = cluster_events(&run.cluster).await;
        events.iter().any(lost).then_some(())
    })
    .await;
    assert_little_redone(&run, &status, 0).await;
    let dead = worker_id(&run.cluster, "w2", killed).await;
    let events = run.cluster.events("big").await;
    let held = partitions_held_by(&events, &dead, killed);
    assert!(!held.is_empty(), "w2 held nothing when it was killed");
    for partition in held.into_keys() {
        // The worker's last report may have acknowledged the commit.
        let is_resumed = |event: &&Value| {
            let is_new = event["event"] == "assigned" || event["event"] == "committed";
            is_new && event["partition"] == partition && event_time_ms(event) >= killed
        };
        let next = events
            .iter()
            .find(is_resumed)
            .expect("every partition is committed");
        let took = Duration::from_millis(event_time_ms(next) - killed);
        assert!(took < FAILOVER_MAX, "partition {partition}: {took:?}");
    }
}

/// Each worker exits at a different step of two-phase commit: after receiving the decision, after
/// an unreported prepare, and after an unreported commit. Another worker resolves the prepared
/// transactions, so they block nothing and no partition is committed twice.
#[tokio::test(flavor = "multi_thread")]
async fn workers_die_between_the_phases_of_a_commit() {
    let faults = [
        ("w1", "worker-before-commit=exit@2"),
        ("w2", "worker-after-prepare=exit@2"),
        ("w3", "worker-after-commit=exit@3"),
    ];
    let mut run = Box::pin(LargeCopy::new(row_count() / 2, 4, &faults)).await;
    // The remaining workers continue until they reach their own fault points.
    for (name, fault) in faults {
        until(&format!("{name} at {fault}"), secs(120), || {
            let exited = !run.cluster.worker(name).is_running();
            async move { exited.then_some(()) }
        })
        .await;
    }
    run.cluster.start_worker("w4", &[]);
    let status = run.assert_completes().await;
    assert_little_redone(&run, &status, 0).await;
}

/// A worker is suspended for twice its lease and resumes with partitions that were reassigned. The
/// fence, not the clock, must prevent its writes.
#[tokio::test(flavor = "multi_thread")]
async fn a_worker_freezes_for_twice_its_lease_and_wakes() {
    let mut run = Box::pin(LargeCopy::with_delay(4, PARTITION_DELAY)).await;
    run.until_committed(3).await;
    run.cluster.worker("w3").signal("STOP");
    let frozen = std::time::Instant::now();
    until("twice the lease to pass", secs(30), || async {
        (frozen.elapsed() > 2 * LEASE).then_some(())
    })
    .await;
    run.cluster.worker("w3").signal("CONT");
    let status = run.assert_completes().await;
    assert_little_redone(&run, &status, 0).await;
    assert!(
        run.cluster.worker("w3").is_running(),
        "w3 must rejoin as a new worker"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_fourth_worker_joins_and_gets_work() {
    // The three workers are delayed long enough for a fourth to join even on a busy machine. The
    // fourth has no delay.
    let mut run = Box::pin(LargeCopy::with_delay(1, Duration::from_secs(2))).await;
    run.until_committed(2).await;
    run.cluster.start_worker("w4", &[]);
    run.assert_completes().await;
    let events = run.cluster.events("big").await;
    let joined = cluster_events(&run.cluster).await;
    let id = { joined.iter() }
        .find(|event| event["event"] == "worker_joined" && event["name"] == "w4")
        .map(|event| event["worker"].clone())
        .expect("w4 joined");
    let worked =
        { events.iter() }.any(|event| event["event"] == "assigned" && event["worker"] == id);
    assert!(worked, "w4 ({id}) got no partition");
}

async fn cluster_events(cluster: &Cluster) -> Vec<Value> {
    let finished = cluster.sterna(&["events", "-o", "json"]).ok().await;
    let lines = finished.stdout.lines();
    lines
        .filter_map(|line| serde_json::from_str(line).ok())
        .collect()
}

/// Kills a worker, the leader and the database server together.
#[tokio::test(flavor = "multi_thread")]
async fn leader_worker_and_server_die_in_one_job() {
    let mut run = Box::pin(LargeCopy::with_delay(4, PARTITION_DELAY)).await;
    run.until_committed(3).await;
    run.cluster.worker("w1").kill().await;
    run.cluster.kill_leader().await;
    run.server.kill();
    run.server.launch().await;
    run.cluster.start_worker("w5", &[]);
    run.assert_completes().await;
}
