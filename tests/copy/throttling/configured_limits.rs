//! Configured throttling: rate limits, time windows, external checks and critical load. The job
//! obeys each limit, reports it, and continues as soon as the limit is lifted.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Instant;

use axum::Router;
use axum::http::StatusCode;
use axum::routing::get;
use serde_json::Value;
use test_support::data::dataset::ids_sqlite;
use test_support::processes::cluster::{Cluster, http_get};
use test_support::processes::sterna_command::{Sterna, TestDir, clone, short_wait};
use test_support::test_env::{Kind, TestEnv};
use test_support::wait::{secs, until};

/// Starts an HTTP check that returns 200 while `yes` is true and 503 otherwise. Returns its URL.
async fn start_http_check(yes: Arc<AtomicBool>) -> String {
    let answer = move || async move {
        if yes.load(Ordering::Relaxed) {
            StatusCode::OK
        } else {
            StatusCode::SERVICE_UNAVAILABLE
        }
    };
    let router = Router::new().route("/ok", get(answer));
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await;
    let listener = listener.expect("a free port");
    let address = listener.local_addr().expect("it listens");
    tokio::spawn(async move { axum::serve(listener, router).await });
    format!("http://{address}/ok")
}

pub fn throttle_reasons(status: &Value) -> Vec<&str> {
    let reasons = status["throttle"]["reasons"].as_array();
    let kinds = reasons.into_iter().flatten();
    kinds
        .filter_map(|reason| reason["reason"].as_str())
        .collect()
}

/// Asserts that the metrics and the event history report that the job is throttled.
async fn assert_throttle_metric_and_event(cluster: &Cluster) {
    let (_, metrics) = http_get(&cluster.coordinators[0].http, "/metrics")
        .await
        .expect("metrics");
    let metric = "sterna_throttled{job=\"shop\",reason=\"critical_load\",migration=\"shop\"} 1";
    assert!(metrics.contains(metric), "{metrics}");

    until("the throttled event", short_wait(), || async {
        let events = cluster.events("shop").await;
        let mut events = events.iter();
        events.find(|event| event["event"] == "throttled")?;
        Some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn job_pauses_for_each_throttle_condition_and_reports_it() {
    let lab = TestEnv::new(&[Kind::Mariadb]).await.expect("available");
    let source = lab.database(Kind::Mariadb, "src").await;
    let target = lab.database(Kind::Sqlite, "dst").await;
    source
        .exec(&[
            "CREATE TABLE t (id INT PRIMARY KEY)",
            "INSERT INTO t VALUES (1), (2), (3)",
            "CREATE TABLE knob (id INT PRIMARY KEY, busy INT)",
            "INSERT INTO knob VALUES (1, 100)",
        ])
        .await;
    let cluster = Cluster::with_env(1, 1, &[("STERNA_ALLOW_COMMANDS", "true")]).await;
    let allowed = Arc::new(AtomicBool::new(false));
    let http = start_http_check(Arc::clone(&allowed)).await;
    let flag = cluster.dir.file("no-copy");
    std::fs::write(&flag, "").expect("writable");
    let knob = format!("SELECT busy FROM {}.knob", source.name);
    let limits = format!(
        "[throttle]\nhttp = \"{http}\"\ncommand = \"test ! -e {flag}\"\n[throttle.critical_load]\n\
         recheck = \"100ms\"\nsource = {{ \"{knob}\" = 50 }}\n[[windows]]\ntz = \"UTC\"\npause = true"
    );
    let applied = cluster
        .apply("shop", &source.url, &target.url, &limits)
        .await;
    applied.expect_ok();
    let all = ["window", "check", "critical_load"];
    let held = |status: &Value| status["phase"] == "Copying" && throttle_reasons(status) == all;
    let status = cluster
        .wait_status("shop", "all throttle reasons", short_wait(), held)
        .await;
    assert_eq!(status["partitions"]["committed"], 0);

    let unset = ["set", "-j", "shop", "--unset", "windows"];
    let output = cluster.sterna(&unset).ok().await;
    assert!(output.stdout.contains("-> not set"), "{output}");
    allowed.store(true, Ordering::Relaxed);
    std::fs::remove_file(&flag).expect("the flag file exists");
    let critical = |status: &Value| throttle_reasons(status) == ["critical_load"];
    let status = cluster
        .wait_status(
            "shop",
            "critical_load to be the only reason",
            short_wait(),
            critical,
        )
        .await;
    let reason = status["limited_by"].as_str().unwrap_or_default();
    assert!(
        reason.contains("busy") && reason.contains("is 100 (critical limit 50)"),
        "{reason}"
    );
    assert_throttle_metric_and_event(&cluster).await;

    source.exec(&["UPDATE knob SET busy = 1"]).await;
    cluster.wait_completed("shop", secs(60)).await.expect_ok();
    assert_eq!(
        target.query_bool("SELECT count(*) = 3 FROM t").await,
        Ok(true)
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn verification_obeys_the_rate_limit() {
    let dir = TestDir::new();
    // Enough rows to reach the limit on any machine. The filter excludes them all, but filtered
    // rows count too.
    let one = ids_sqlite(&dir.file("a.db"), 60_000).await;
    let other = ids_sqlite(&dir.file("b.db"), 1).await;
    let mut running = Sterna::new(dir.path(), &["verify", &one, &other])
        .args(&["--set", "throttle.max_rate.rows=3000/s"])
        .args(&["--set", "table=[{ name = \"t\", filter = \"1 > 2\" }]"])
        .args(&["--state-dir", &dir.file("state"), "--progress", "plain"])
        .spawn();
    // This text appears only after a range has waited for the rate limit. Elapsed time is
    // unreliable on a busy machine.
    running
        .wait_output("rate limit of 3k rows/s", short_wait())
        .await;
    running.kill().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn filtered_rows_count_toward_the_rate_limit() {
    let dir = TestDir::new();
    let from = ids_sqlite(&dir.file("a.db"), 60_000).await;
    let to = format!("sqlite:{}", dir.file("b.db"));
    let mut running = clone(&dir, &from, &to)
        .args(&["--set", "throttle.max_rate.rows=3000/s"])
        .args(&["--set", "table=[{ name = \"t\", filter = \"1 > 2\" }]"])
        .args(&["--progress", "plain"])
        .spawn();
    running
        .wait_output("rate limit of 3k rows/s", short_wait())
        .await;
    running.kill().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn rate_limit_applies_from_the_start_and_can_be_changed() {
    let dir = TestDir::new();
    // Enough rows to reach the limit on any machine.
    let from = ids_sqlite(&dir.file("a.db"), 60_000).await;
    let to = format!("sqlite:{}", dir.file("b.db"));
    let started = Instant::now();
    let limited = [
        "--set",
        "throttle.max_rate.rows=3000/s",
        "--follow",
        "--progress",
        "plain",
    ];
    let mut running = clone(&dir, &from, &to).args(&limited).spawn();
    running
        .wait_output("rate limit of 3k rows/s", short_wait())
        .await;
    let stderr = running.err();
    let address = stderr.split_once("sterna -C ").map(|(_, rest)| rest);
    let address = address
        .and_then(|rest| rest.split(' ').next())
        .expect("its address");
    let set = |words: &[&str]| {
        let args = [&["-C", address, "set", "-j", "b"][..], words].concat();
        Sterna::new(dir.path(), &args)
    };
    let status = ["-C", address, "status", "-j", "b", "-o", "json"];
    let status = Sterna::new(dir.path(), &status).ok().await.json();
    let rows = ["rows_copied", "rows_in_flight"].map(|name| status[name].as_f64());
    let rows: f64 = rows.into_iter().flatten().sum();
    // Allow for half a second of burst and one batch in flight.
    let max_rows = 3_000.0 * (started.elapsed().as_secs_f64() + 1.0);
    assert!(rows <= max_rows, "{rows} rows, at most {max_rows}");
    let shown = set(&["throttle.max_rate=?"]).ok().await;
    assert_eq!(shown.stdout.trim(), "throttle.max_rate.rows  3k/s");
    let changed = set(&["throttle.max_rate.rows=1M/s", "throttle.governor=false"])
        .ok()
        .await;
    assert!(changed.stdout.contains("3k/s -> 1M/s"), "{changed}");
    running.wait_output("in sync", short_wait()).await;
    for (setting, expected) in [
        ("throttle.max_rate.rows=fast", "is not a valid row rate"),
        ("throttle.max_rat=1", "did you mean"),
        ("throttle.max_rat=?", "did you mean"),
        ("--unset=throttle.max_rat", "did you mean"),
        ("tables.include=x", "edit the job file"),
        ("throttle", "expected KEY=VALUE"),
    ] {
        let refused = set(&[setting]).run().await;
        assert_eq!(refused.code, 2, "{refused}");
        assert!(refused.stderr.contains(expected), "{setting}: {refused}");
    }
    set(&["windows=[{ tz = \"UTC\", pause = true }]"])
        .ok()
        .await;
    running
        .wait_output("CDC is also throttled", short_wait())
        .await;
    running.signal("INT");
    running.finish(short_wait()).await;
}
