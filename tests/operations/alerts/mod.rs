//! Tests of stall detection, webhooks, alerting rules and the Grafana dashboard.

mod prometheus;
mod stalls;
mod webhooks;

use serde_json::Value;
use test_support::data::dataset;
use test_support::processes::cluster::Cluster;
use test_support::processes::sterna_command::short_wait;

const STALL_AFTER_MS: u64 = 3_000;
const LIVE: &str = "[follow]\nmode = \"live\"\n";

/// Writes a job file with a short `stall_after`, and returns its path.
fn job_file(cluster: &Cluster, name: &str, (source, target): (&str, &str), more: &str) -> String {
    let path = cluster.job_file(name, source, target, more);
    let text = std::fs::read_to_string(&path).expect("readable");
    let text = format!("stall_after = \"{STALL_AFTER_MS}ms\"\n{text}");
    std::fs::write(&path, text).expect("writable");
    path
}

/// Writes a job that copies the new SQLite database `NAME.db` to `NAME-copy.db`.
async fn sqlite_job_file(cluster: &Cluster, name: &str, more: &str) -> String {
    let source = dataset::ids_sqlite(&cluster.dir.file(&format!("{name}.db")), 10).await;
    let target = format!("sqlite:{}", cluster.dir.file(&format!("{name}-copy.db")));
    job_file(cluster, name, (&source, &target), more)
}

async fn apply(cluster: &Cluster, file: &str) {
    cluster.sterna(&["apply", "-f", file]).ok().await;
}

async fn wait_in_sync(cluster: &Cluster, job: &str) -> Value {
    let is_in_sync = |status: &Value| {
        assert!(status["failure"].is_null(), "{status}");
        status["phase"] == "Following"
            && status["follow"]["in_sync"] == true
            && status["stalled"].is_null()
    };
    cluster
        .wait_status(job, "CDC to be in sync", short_wait(), is_in_sync)
        .await
}

/// Waits until the job is stalled for a reason that contains `reason`.
async fn wait_stalled(cluster: &Cluster, job: &str, reason: &str) -> Value {
    let is_stalled = |status: &Value| {
        assert!(status["failure"].is_null(), "{status}");
        let found = status["stalled"]["reason"].as_str();
        found.is_some_and(|found| found.contains(reason))
    };
    let what = format!("a stall because of {reason:?}");
    cluster
        .wait_status(job, &what, short_wait(), is_stalled)
        .await
}

/// Watches the job for twice its `stall_after` time, during which it must not be stalled.
async fn assert_never_stalled(cluster: &Cluster, job: &str) -> Value {
    let now_ms = |status: &Value| status["now_ms"].as_u64().expect("a time");
    let end_ms = now_ms(&cluster.status(job).await) + 2 * STALL_AFTER_MS;
    let is_over = |status: &Value| {
        assert!(status["stalled"].is_null(), "{status}");
        now_ms(status) >= end_ms
    };
    cluster
        .wait_status(job, "the end of the observation", short_wait(), is_over)
        .await
}
