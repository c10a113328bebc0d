//! CDC jobs queue for a worker slot, and keep it beside copies and through cutover and failback.

use serde_json::Value;
use sqlx::{AssertSqlSafe, Connection, SqliteConnection};
use test_support::data::dataset;
use test_support::processes::cluster::{Cluster, http_get};
use test_support::processes::fault_hold::FaultHold;
use test_support::processes::sterna_command::short_wait;
use test_support::wait::until;

const LIVE: &str = "[follow]\nmode = \"live\"\n";

/// Submits a job from the new SQLite database `NAME.db` to `NAME-copy.db`.
async fn submit(cluster: &Cluster, name: &str, options: &str) {
    let path = cluster.dir.file(&format!("{name}.db"));
    let source = dataset::ids_sqlite(&path, 10).await;
    let target = format!("sqlite:{}", cluster.dir.file(&format!("{name}-copy.db")));
    cluster
        .apply(name, &source, &target, options)
        .await
        .expect_ok();
}

async fn wait_in_sync(cluster: &Cluster, job: &str) {
    let is_in_sync =
        |status: &Value| status["phase"] == "Following" && status["follow"]["in_sync"] == true;
    cluster
        .wait_status(job, "CDC", short_wait(), is_in_sync)
        .await;
}

async fn count(path: &str, query: &str) -> i64 {
    let connection = SqliteConnection::connect(&format!("sqlite:{path}")).await;
    let mut connection = connection.expect("a SQLite file");
    let query = sqlx::query_scalar::<_, i64>(AssertSqlSafe(query.to_owned()));
    query.fetch_one(&mut connection).await.expect("a count")
}

/// Inserts a row into the file `from`, and waits until it arrives in the file `to`.
async fn assert_replicates(cluster: &Cluster, from: &str, to: &str, id: u32) {
    let insert = format!("INSERT INTO t (id) VALUES ({id})");
    dataset::sqlite_exec(&cluster.dir.file(from), &insert).await;
    let query = format!("SELECT count(*) FROM t WHERE id = {id}");
    until("the row to arrive", short_wait(), || async {
        (count(&cluster.dir.file(to), &query).await == 1).then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_queued_job_changes_nothing_and_leaves_the_slot_to_reverse_replication() {
    let mut cluster = Cluster::start(1, 0).await;
    cluster.slots = 1;
    cluster.start_worker("w1", &[]);
    submit(&cluster, "a", LIVE).await;
    wait_in_sync(&cluster, "a").await;
    submit(&cluster, "b", LIVE).await;
    let queued = cluster.status("b").await["queued"].clone();
    assert_eq!(queued["position"], 1);
    assert_eq!(queued["resource"], "worker_slot");
    assert_eq!(cluster.json(&["jobs"]).await["jobs"][1]["queued"], queued);
    let text = cluster.sterna(&["status", "-j", "b"]).ok().await;
    assert!(text.stdout.contains("queued at position 1"), "{text}");
    let metrics = http_get(&cluster.coordinators[0].http, "/metrics").await;
    let (_, metrics) = metrics.expect("metrics");
    assert!(metrics.contains("sterna_job_queue_position{job=\"b\",migration=\"b\"} 1"));

    cluster
        .sterna(&["cutover", "-j", "a", "--yes", "--wait"])
        .ok()
        .await;
    assert_replicates(&cluster, "a-copy.db", "a.db", 100).await;
    cluster
        .sterna(&["reverse", "-j", "a", "--yes", "--wait"])
        .ok()
        .await;
    assert_replicates(&cluster, "a.db", "a-copy.db", 101).await;

    assert_eq!(cluster.status("b").await["queued"], queued);
    let source = cluster.dir.file("b.db");
    let triggers = "SELECT count(*) FROM sqlite_schema WHERE type = 'trigger'";
    assert_eq!(count(&source, triggers).await, 0);
    assert!(!std::path::Path::new(&cluster.dir.file("b-copy.db")).exists());
    cluster.complete("a").await;
    wait_in_sync(&cluster, "b").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn streams_move_to_a_worker_whose_only_slot_a_copy_occupies() {
    let hold = FaultHold::new();
    let mut cluster = Cluster::start(1, 0).await;
    cluster.slots = 1;
    cluster.start_worker(
        "busy",
        &[("STERNA_FAULT", &hold.at("worker-before-prepare"))],
    );
    submit(&cluster, "big", "").await;
    let is_copying = |status: &Value| status["partitions"]["in_flight"] == 1;
    cluster
        .wait_status("big", "the copy", short_wait(), is_copying)
        .await;
    cluster.sterna(&["node", "drain", "busy"]).ok().await;
    cluster.slots = 2;
    cluster.start_worker("leaving", &[]);
    for job in ["a", "b"] {
        submit(&cluster, job, LIVE).await;
        wait_in_sync(&cluster, job).await;
    }
    cluster.sterna(&["node", "undrain", "busy"]).ok().await;
    cluster.sterna(&["node", "drain", "leaving"]).ok().await;
    let is_overcommitted = |status: &Value| status["overcommitted"]["streams"] == 2;
    cluster
        .wait_status("a", "the move", short_wait(), is_overcommitted)
        .await;
    assert_replicates(&cluster, "a.db", "a-copy.db", 100).await;
    assert_replicates(&cluster, "b.db", "b-copy.db", 100).await;
    assert!(is_copying(&cluster.status("big").await));
    hold.release();
    cluster
        .wait_completed("big", short_wait())
        .await
        .expect_ok();
}
