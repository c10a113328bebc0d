//! Jobs that make no progress are reported as stalled with the reason, and healthy jobs are not.

use mysql_async::prelude::Queryable;
use serde_json::Value;
use test_support::data::dataset;
use test_support::processes::cluster::{Cluster, http_get};
use test_support::processes::fault_hold::FaultHold;
use test_support::processes::sterna_command::short_wait;
use test_support::test_env::{Kind, TestEnv, connect_mysql};
use test_support::wait::until;

use super::{
    LIVE, apply, assert_never_stalled, job_file, sqlite_job_file, wait_in_sync, wait_stalled,
};

/// Waits until the first coordinator exports at least `min` for the job.
async fn wait_metric(cluster: &Cluster, name: &str, job: &str, min: f64) {
    let series = format!("{name}{{job=\"{job}\",migration=\"{job}\"}} ");
    until(&series, short_wait(), || async {
        let (_, text) = http_get(&cluster.coordinators[0].http, "/metrics").await?;
        let value = text.lines().find_map(|line| line.strip_prefix(&series))?;
        (value.parse::<f64>().ok()? >= min).then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn queued_paused_and_idle_jobs_are_not_stalled_and_a_paused_job_has_a_lag() {
    let mut cluster = Cluster::start(1, 0).await;
    cluster.slots = 2;
    cluster.start_worker("w1", &[]);
    for name in ["one", "two"] {
        apply(&cluster, &sqlite_job_file(&cluster, name, LIVE).await).await;
        wait_in_sync(&cluster, name).await;
    }
    apply(&cluster, &sqlite_job_file(&cluster, "three", LIVE).await).await;
    cluster.sterna(&["pause", "-j", "one"]).ok().await;
    let (paused, idle) = ("one", "two");
    let (queued, _, _) = tokio::join!(
        assert_never_stalled(&cluster, "three"),
        assert_never_stalled(&cluster, paused),
        assert_never_stalled(&cluster, idle)
    );
    assert_eq!(queued["queued"]["resource"], "worker_slot");
    wait_metric(&cluster, "sterna_cdc_lag_seconds", paused, 5.0).await;

    // A leader that never saw the paused job run still counts from the pause.
    let mut leader = cluster.coordinators[0].process.take().expect("running");
    leader.kill().await;
    cluster.start_coordinators().await;
    wait_in_sync(&cluster, idle).await;
    let metrics = http_get(&cluster.coordinators[0].http, "/metrics").await;
    let (_, metrics) = metrics.expect("metrics");
    let series = "sterna_cdc_lag_seconds{job=\"one\",migration=\"one\"} ";
    let lag = metrics.lines().find_map(|line| line.strip_prefix(series));
    let lag: f64 = lag.expect("a lag").parse().expect("a number");
    assert!(lag >= 5.0, "{lag}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_long_index_build_is_not_stalled_but_a_stuck_partition_is() {
    let (load, index) = (FaultHold::new(), FaultHold::new());
    let faults = [load.at("worker-before-prepare"), index.at("index-midway")].join(",");
    let mut cluster = Cluster::start(1, 0).await;
    cluster.slots = 1;
    cluster.start_worker("w1", &[("STERNA_FAULT", &faults)]);
    let source = dataset::numbers_sqlite(&cluster.dir.file("source.db"), 100).await;
    let target = format!("sqlite:{}", cluster.dir.file("target.db"));
    apply(
        &cluster,
        &job_file(&cluster, "shop", (&source, &target), ""),
    )
    .await;
    wait_stalled(&cluster, "shop", "not responding").await;

    apply(&cluster, &sqlite_job_file(&cluster, "next", "").await).await;
    let status = wait_stalled(&cluster, "next", "free slot").await;
    assert_eq!(status["limited_by"], status["stalled"]["reason"]);
    let text = cluster.sterna(&["status", "-j", "next"]).ok().await;
    assert!(text.stdout.contains("\nstalled "), "{text}");
    wait_metric(&cluster, "sterna_job_stalled", "next", 1.0).await;
    cluster.sterna(&["cancel", "-j", "next"]).ok().await;

    load.release();
    let is_indexing = |status: &Value| status["phase"] == "Indexing" && status["stalled"].is_null();
    cluster
        .wait_status("shop", "the index build", short_wait(), is_indexing)
        .await;
    let status = assert_never_stalled(&cluster, "shop").await;
    assert_eq!(status["phase"], "Indexing");
    index.release();
    let completed = cluster.wait_completed("shop", short_wait()).await;
    completed.expect_ok();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_lock_on_the_target_stalls_replication_until_it_is_released() {
    let lab = TestEnv::new(&[Kind::Mariadb]).await.expect("available");
    let target = lab.database(Kind::Mariadb, "target").await;
    let cluster = Cluster::start(1, 1).await;
    let path = cluster.dir.file("source.db");
    let source = dataset::ids_sqlite(&path, 10).await;
    apply(
        &cluster,
        &job_file(&cluster, "shop", (&source, &target.url), LIVE),
    )
    .await;
    wait_in_sync(&cluster, "shop").await;

    let mut session = connect_mysql(&target.url).await;
    let locked = session
        .query_drop("BEGIN; SELECT * FROM t FOR UPDATE")
        .await;
    locked.expect("the rows are locked");
    dataset::sqlite_exec(&path, "DELETE FROM t WHERE id = 1").await;
    let holder = format!("session {}", session.id());
    wait_stalled(&cluster, "shop", &holder).await;
    session.disconnect().await.expect("the session ends");
    wait_in_sync(&cluster, "shop").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_failed_job_shows_the_wal_that_it_retains() {
    let server = test_support::servers::postgres::PgServer::start(&[]);
    server.create("shop");
    server.create("moved");
    server.sql("shop", "CREATE TABLE t (id int PRIMARY KEY)");
    let cluster = Cluster::start(1, 1).await;
    cluster
        .apply("shop", &server.url("shop"), &server.url("moved"), LIVE)
        .await
        .expect_ok();
    wait_in_sync(&cluster, "shop").await;
    server.sql("moved", "ALTER TABLE t ADD CHECK (id < 0)");
    server.sql("shop", "INSERT INTO t SELECT generate_series(1, 2000)");
    let is_measured = |status: &Value| status["retained_log_bytes"].as_u64() > Some(100_000);
    cluster
        .wait_status("shop", "the size of the WAL", short_wait(), is_measured)
        .await;
}
