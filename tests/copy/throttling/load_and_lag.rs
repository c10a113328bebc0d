//! Throttling by source latency, server load and replica lag. The job slows down, reports the
//! reason, and returns to full speed when the cause is gone.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use mysql_async::prelude::Queryable;
use serde_json::Value;
use sqlx::Connection;
use test_support::data::dataset::ids_sqlite;
use test_support::network::fault_proxy::Proxy;
use test_support::processes::cluster::Cluster;
use test_support::processes::sterna_command::short_wait;
use test_support::servers::mariadb::{self, MariadbServer};
use test_support::servers::postgres;
use test_support::test_env::{Kind, TestEnv};
use test_support::wait::{pause, secs, until};

use super::configured_limits::throttle_reasons;

fn throttle_reason(status: &Value) -> &str {
    status["limited_by"].as_str().unwrap_or_default()
}

#[tokio::test(flavor = "multi_thread")]
async fn copy_is_throttled_while_it_slows_the_source() {
    let lab = TestEnv::new(&[Kind::Mariadb]).await.expect("available");
    let source = lab.database(Kind::Mariadb, "src").await;
    let target = lab.database(Kind::Sqlite, "dst").await;
    source
        .exec(&[
            "CREATE TABLE t (id INT PRIMARY KEY, v VARCHAR(100))",
            "INSERT INTO t SELECT seq, REPEAT('x', 100) FROM seq_1_to_100000",
        ])
        .await;
    let port = lab.mariadb.as_ref().expect("asked for").port;
    let active = Arc::new(AtomicBool::new(true));
    let workload = tokio::spawn({
        let (active, mut conn) = (
            active.clone(),
            lab.mariadb.as_ref().expect("asked for").connect("").await,
        );
        async move {
            while active.load(Ordering::Relaxed) {
                conn.query_drop("SELECT 1")
                    .await
                    .expect("the server responds");
                pause(Duration::from_millis(2)).await;
            }
        }
    });
    // A proxy adds latency to the source, independently of this machine's load.
    let proxy = Proxy::to(port).await;
    let url = source
        .url
        .replace(&port.to_string(), &proxy.port.to_string());
    let cluster = Cluster::with_env(1, 1, &[("STERNA_NO_GOVERNOR", "false")]).await;
    let limits = "[throttle]\nmax_rate = { rows = \"1k/s\" }\nmin_speed = \"3%\"";
    let applied = cluster.apply("shop", &url, &target.url, limits).await;
    applied.expect_ok();
    // The source is slow whenever the job exceeds its minimum speed.
    let slows_down = |status: &Value| {
        let percent = status["throttle"]["speed_percent"].as_u64().unwrap_or(100);
        assert!(percent >= 3, "{status}");
        let is_harmful = (4..100).contains(&percent);
        proxy.delay(Duration::from_millis(if is_harmful { 40 } else { 0 }));
        throttle_reason(status).contains("without this job") && percent == 3
    };
    let status = cluster
        .wait_status("shop", "the job to slow down", short_wait(), slows_down)
        .await;
    assert!(throttle_reasons(&status).contains(&"governor"), "{status}");

    proxy.delay(Duration::ZERO);
    active.store(false, Ordering::Relaxed);
    workload.await.expect("the other session's queries succeed");
    let speeds_up = |status: &Value| status["throttle"]["speed_percent"] == 100;
    let status = cluster
        .wait_status("shop", "the job to speed up", short_wait(), speeds_up)
        .await;
    assert!(!throttle_reasons(&status).contains(&"governor"), "{status}");
    let free = ["set", "-j", "shop", "--unset", "throttle.max_rate"];
    cluster.sterna(&free).ok().await;
    cluster.wait_completed("shop", secs(60)).await.expect_ok();
    let all = "SELECT count(*) = 100000 FROM t";
    assert_eq!(target.query_bool(all).await, Ok(true));
}

/// Enough rows for a job to run two minutes at 500 rows per second.
const ROWS: u64 = 60_000;

/// Keeps a session active until it is terminated.
async fn run_busy_session(url: String) {
    let mut conn = sqlx::PgConnection::connect(&url)
        .await
        .expect("the server responds");
    let _ = sqlx::raw_sql("SELECT pg_sleep(900)")
        .execute(&mut conn)
        .await;
}

fn is_throttled_by_replica(replica: &str) -> impl Fn(&Value) -> bool {
    let prefix = format!("replica {replica} is ");
    move |status| {
        throttle_reasons(status).contains(&"replica_lag")
            && throttle_reason(status).contains(&prefix)
            && throttle_reason(status).contains(" s behind (limit 500ms)")
            && status["throttle"]["speed_percent"].as_u64() < Some(100)
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_standby_that_stops_replaying_slows_a_job_down() {
    let cluster = Cluster::start(1, 1).await;
    let source = ids_sqlite(&cluster.dir.file("a.db"), ROWS).await;
    let primary = postgres::PgServer::start(&[]);
    primary.create("dst");
    primary.sql("dst", "GRANT pg_read_all_stats TO job_target");
    let standby = primary.standby();
    standby.sql("postgres", "SELECT pg_wal_replay_pause()");
    let limits = "[throttle]\nmax_rate = { rows = \"500/s\" }\nmax_replica_lag = \"500ms\"\n\
                  replicas = [\"target:walreceiver\"]";
    let applied = cluster
        .apply("shop", &source, &primary.url("dst"), limits)
        .await;
    applied.expect_ok();
    let listed = is_throttled_by_replica("target:walreceiver");
    cluster
        .wait_status("shop", "lag reported by the primary", short_wait(), listed)
        .await;
    let url = standby.url("postgres");
    let setting = format!("throttle.replicas=[\"{url}\"]");
    let set = ["set", "-j", "shop", &setting];
    cluster.sterna(&set).ok().await;
    cluster
        .wait_status(
            "shop",
            "lag reported by the standby",
            short_wait(),
            is_throttled_by_replica(&url),
        )
        .await;

    standby.sql("postgres", "SELECT pg_wal_replay_resume()");
    let free = |status: &Value| status["throttle"]["speed_percent"] == 100;
    cluster
        .wait_status("shop", "the job to speed up", short_wait(), free)
        .await;
    // Next, limit the number of active sessions.
    let busy = [(); 3].map(|()| tokio::spawn(run_busy_session(primary.url("dst"))));
    let set_max_load = [
        "set",
        "-j",
        "shop",
        "throttle.max_load.target=active_sessions=2",
    ];
    cluster.sterna(&set_max_load).ok().await;
    let is_busy = |status: &Value| {
        throttle_reasons(status).contains(&"max_load")
            && throttle_reason(status).contains("target: active_sessions ")
            && throttle_reason(status).contains(" (limit 2), for the last ")
            && !free(status)
    };
    cluster
        .wait_status("shop", "throttling by server load", short_wait(), is_busy)
        .await;
    let end = "SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE query LIKE 'SELECT pg_sleep%'";
    primary.sql("dst", end);
    for session in busy {
        session.await.expect("it ended");
    }
    let unset = ["set", "-j", "shop", "--unset", "throttle.max_load"];
    cluster.sterna(&unset).ok().await;
    let all = ["set", "-j", "shop", "--unset", "throttle.max_rate"];
    cluster.sterna(&all).ok().await;
    cluster.wait_completed("shop", secs(60)).await.expect_ok();
    let copied = primary.sql("dst", "SELECT count(*) FROM t");
    assert_eq!(copied.trim(), ROWS.to_string());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_replica_that_stops_applying_slows_a_job_down() {
    let cluster = Cluster::start(1, 1).await;
    let source = ids_sqlite(&cluster.dir.file("a.db"), ROWS).await;
    let primary = mariadb::acquire().await;
    let target = primary.create("dst").await;
    let replica = MariadbServer::start(&["--server-id=2"]).await;
    let change = format!(
        "CHANGE MASTER TO MASTER_HOST='127.0.0.1', MASTER_PORT={}, MASTER_USER='root', \
         MASTER_USE_GTID=slave_pos",
        primary.port
    );
    replica.exec("", &[&change, "START SLAVE"]).await;
    until("replication to start", short_wait(), || async {
        let all = replica.databases().await;
        all.contains(&"dst".to_owned()).then_some(())
    })
    .await;
    let mut lock = replica.connect("").await;
    let locked = lock.query_drop("FLUSH TABLES WITH READ LOCK").await;
    locked.expect("the lock is granted");

    let url = replica.url("dst");
    let limits = |rate: &str| {
        format!("[throttle]\n{rate}max_replica_lag = \"500ms\"\nreplicas = [\"{url}\"]")
    };
    let slow = limits("max_rate = { rows = \"500/s\" }\n");
    let applied = cluster.apply("shop", &source, &target, &slow).await;
    applied.expect_ok();
    cluster
        .wait_status(
            "shop",
            "lag reported by the replica",
            short_wait(),
            is_throttled_by_replica(&url),
        )
        .await;

    let unlocked = lock.query_drop("UNLOCK TABLES").await;
    unlocked.expect("the lock is released");
    // Applying the changed job file has the same effect as `sterna set`.
    let free = cluster.apply("shop", &source, &target, &limits("")).await;
    free.expect_ok();
    cluster.wait_completed("shop", secs(60)).await.expect_ok();
    assert_eq!(primary.count("dst.t").await, ROWS);
    until("the replica to catch up", short_wait(), || async {
        (replica.count("dst.t").await == ROWS).then_some(())
    })
    .await;
    // Stop reading the binlog before the next test reuses the primary.
    replica.exec("", &["STOP SLAVE"]).await;
}
