//! Measures failover time: from `kill -9` of the leader to the next partition commit under a new
//! leader, and from `kill -9` of a worker until other workers have started all of its partitions.
//! `STERNA_FAILOVER_RUNS=20` runs each measurement 20 times and prints the median and maximum.
//! Without the variable these tests are skipped, and the large-table tests apply loose bounds
//! instead. The copy is checked only by the job's own verification.
//!
//! All times come from this machine's clock: the kill from the test, a commit from the leader's
//! Raft log entry, and a partition's start from its fence row on the target, polled every 25 ms.

use std::collections::BTreeMap;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use mysql_async::prelude::Queryable;
use serde_json::Value;
use test_support::data::dataset;
use test_support::processes::cluster::{Cluster, slow_partitions};
use test_support::servers::mariadb;
use test_support::skip::report_skip;
use test_support::wait::{secs, until};

const DEFAULT_LEASE: Duration = Duration::from_secs(5);
/// Limits that are looser than the goals (2 s for a leader, the lease plus 1 s for a worker),
/// because the machine may be three times slower and busy with other tests.
const LEADER_FAILOVER_MAX: Duration = Duration::from_secs(12);
const WORKER_GRACE: Duration = Duration::from_secs(10);
const JOB_TIMEOUT: Duration = Duration::from_secs(600);
const ROWS: u64 = 150_000;
/// Settings for a few hundred partitions. With a delay in each, they give a steady stream of
/// commits for several seconds.
const CHUNKS: &str = "[chunk]\npartition_bytes = \"64KiB\"\nbucket_bytes = \"32KiB\"\n\
                      split_bytes_min = \"64KiB\"\n";
const PARTITION_DELAY: Duration = Duration::from_millis(700);

/// Returns the number of measurements per failover, or `None` if the test is skipped.
fn requested_runs() -> Option<usize> {
    let Ok(text) = std::env::var("STERNA_FAILOVER_RUNS") else {
        report_skip("STERNA_FAILOVER_RUNS is not set, so failover was not measured");
        return None;
    };
    Some(text.parse().expect("a number of runs"))
}

/// A cluster and a source table that is copied once per measurement.
struct FailoverBench {
    server: mariadb::PooledMariadb,
    cluster: Cluster,
    source: String,
}

/// The job and target database of one measurement.
struct BenchJob {
    name: String,
    database: String,
}

impl FailoverBench {
    async fn new() -> FailoverBench {
        let server = mariadb::acquire().await;
        let source = dataset::narrow_table(&server, "big", ROWS).await;
        let mut bench = FailoverBench {
            server,
            cluster: Cluster::unstarted_with_tls(3),
            source,
        };
        bench.cluster.start_coordinators().await;
        for name in ["w1", "w2", "w3"] {
            bench.start_worker(name);
        }
        bench.cluster.wait_workers(3).await;
        bench
    }

    fn start_worker(&mut self, name: &str) {
        let pauses = slow_partitions(PARTITION_DELAY);
        self.cluster.workers.retain(|worker| worker.name != name);
        self.cluster
            .start_worker(name, &[("STERNA_FAULT", &pauses)]);
    }

    /// Starts a job and waits until it commits steadily.
    async fn start_steady_job(&self, name: String) -> BenchJob {
        let database = format!("copy_{}", name.replace('-', "_"));
        let target = self.server.create(&database).await;
        self.cluster
            .apply(&name, &self.source, &target, CHUNKS)
            .await
            .expect_ok();
        let what = "some partitions to be committed";
        let enough = |status: &Value| status["partitions"]["committed"].as_u64() >= Some(12);
        let reached = self.cluster.wait_status(&name, what, secs(60), enough);
        let status = reached.await;
        assert_eq!(
            status["phase"], "Copying",
            "copying finished before the fault could be injected: {status}"
        );
        BenchJob { name, database }
    }

    /// Waits for the job to complete, asserts that it was verified, and drops its target.
    async fn finish(&self, job: &BenchJob) {
        let finished = self.cluster.wait_completed(&job.name, JOB_TIMEOUT).await;
        assert_eq!(finished.code, 0, "{finished}");
        let status = self.cluster.status(&job.name).await;
        assert_eq!(status["verified"], true, "{status}");
        let drop = format!("DROP DATABASE `{}`", job.database);
        self.server.exec("", &[&drop]).await;
    }
}

pub fn now_ms() -> u64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH);
    since.expect("the clock is set").as_millis() as u64
}

pub fn event_time_ms(event: &Value) -> u64 {
    event["at"]
        .as_u64()
        .or(event["at_ms"].as_u64())
        .expect("a time")
}

fn print_summary(what: &str, mut took: Vec<Duration>) {
    took.sort();
    let (median, worst) = (took[took.len() / 2], took[took.len() - 1]);
    println!(
        "{what}: median {median:?}, worst {worst:?} of {}",
        took.len()
    );
    println!("{what}: {took:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn commits_resume_after_the_leader_is_killed() {
    let Some(runs) = requested_runs() else { return };
    let mut bench = Box::pin(FailoverBench::new()).await;
    let mut took = Vec::new();
    for run in 0..runs {
        let job = bench.start_steady_job(format!("leader-{run}")).await;
        let leader = bench.cluster.leader().await;
        let index = bench
            .cluster
            .index_of(&leader)
            .expect("the leader is a known coordinator");
        let process = bench.cluster.coordinators[index].process.take();
        let mut process = process.expect("the process runs");
        process.kill().await;
        // The process has exited, so any later event was recorded by a new leader.
        let killed = now_ms();
        let next = until("a commit under the new leader", secs(30), || async {
            let events = job_events(&bench.cluster, &job.name).await?;
            let mut commits = { events.iter() }.filter(|event| event["event"] == "committed");
            commits
                .find(|event| event_time_ms(event) >= killed)
                .map(event_time_ms)
        })
        .await;
        took.push(Duration::from_millis(next - killed));
        bench.finish(&job).await;
        bench.cluster.start_coordinator(index);
        let follows = |peer: &Value| peer["state"] == "leader" || peer["state"] == "follower";
        let what = "the old leader to rejoin";
        let all = |peers: &[Value]| peers.iter().all(follows);
        bench.cluster.wait_peers(what, all).await;
    }
    print_summary("leader killed, next partition committed", took.clone());
    let worst = took.into_iter().max().expect("at least one measurement");
    assert!(worst < LEADER_FAILOVER_MAX, "{worst:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn partitions_of_a_killed_worker_are_reassigned() {
    let Some(runs) = requested_runs() else { return };
    let mut bench = Box::pin(FailoverBench::new()).await;
    let mut took = Vec::new();
    for run in 0..runs {
        let job = bench.start_steady_job(format!("worker-{run}")).await;
        bench.cluster.worker("w2").kill().await;
        let killed = now_ms();
        took.push(reassignment_time(&bench, &job, killed).await);
        bench.finish(&job).await;
        bench.start_worker("w2");
        bench.cluster.wait_workers(3).await;
    }
    print_summary("worker killed, last of its partitions begun", took.clone());
    let worst = took.into_iter().max().expect("at least one measurement");
    assert!(worst < DEFAULT_LEASE + WORKER_GRACE, "{worst:?}");
}

/// Returns the time from `killed` until every partition that w2 held has started under a higher
/// epoch.
async fn reassignment_time(bench: &FailoverBench, job: &BenchJob, killed: u64) -> Duration {
    let dead = worker_id(&bench.cluster, "w2", killed).await;
    let held = until("the events before the kill", secs(30), || async {
        let events = job_events(&bench.cluster, &job.name).await?;
        Some(partitions_held_by(&events, &dead, killed))
    })
    .await;
    assert!(!held.is_empty(), "w2 held nothing when it was killed");
    let mut conn = bench.server.connect("").await;
    let conn = tokio::sync::Mutex::new(&mut conn);
    let reassigned = until(
        "the partitions of w2 to start on other workers",
        secs(60),
        || async {
            let rows: Vec<(String, u64)> = { conn.lock().await }
                .query("SELECT unit, epoch FROM sterna.fence")
                .await
                .ok()?;
            let fences: BTreeMap<String, u64> = rows.into_iter().collect();
            let higher = |(no, epoch): (&u64, &u64)| fences.get(&format!("p{no}")) > Some(epoch);
            held.iter().all(higher).then(now_ms)
        },
    )
    .await;
    Duration::from_millis(reassigned - killed)
}

/// Returns the job's events, or `None` if no coordinator answered.
async fn job_events(cluster: &Cluster, job: &str) -> Option<Vec<Value>> {
    let args = ["events", "-j", job, "-o", "json"];
    let finished = cluster.sterna(&args).run().await;
    let lines = finished.stdout.lines();
    let events = lines.map(|line| serde_json::from_str(line).ok());
    events
        .collect::<Option<Vec<Value>>>()
        .filter(|_| finished.code == 0)
}

/// Returns the id that the worker `name` had at the time `before`.
pub async fn worker_id(cluster: &Cluster, name: &str, before: u64) -> Value {
    let finished = cluster.sterna(&["events", "-o", "json"]).ok().await;
    let events = { finished.stdout.lines() }.filter_map(|line| serde_json::from_str(line).ok());
    let mut joined = events.filter(|event: &Value| {
        event["event"] == "worker_joined" && event["name"] == name && event_time_ms(event) < before
    });
    let last = joined.next_back().expect("it joined");
    last["worker"].clone()
}

/// Returns the partitions, with their epochs, that were assigned to `worker` and uncommitted at
/// `at_ms`.
pub fn partitions_held_by(events: &[Value], worker: &Value, at_ms: u64) -> BTreeMap<u64, u64> {
    let mut held = BTreeMap::new();
    for event in events.iter().filter(|event| event_time_ms(event) < at_ms) {
        let Some(partition) = event["partition"].as_u64() else {
            continue;
        };
        if event["event"] == "assigned" && event["worker"] == *worker {
            held.insert(partition, event["epoch"].as_u64().expect("an epoch"));
        } else if event["event"] == "assigned" || event["event"] == "committed" {
            held.remove(&partition);
        }
    }
    held
}
