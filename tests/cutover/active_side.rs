//! Reporting of the active side in status, metrics and `sterna wait`, and the error when no
//! coordinator is reachable.

use serde_json::Value;
use test_support::network::ports::free_port;
use test_support::processes::cluster::{Cluster, http_get};
use test_support::processes::sterna_command::Sterna;
use test_support::wait::secs;

use super::engine_pairs::DatabasePair;
use crate::faults::fixture::server_pool::Engine;

/// Exit status when the active side cannot be determined.
const EXIT_SIDE_UNKNOWN: i32 = 14;

async fn check_active_side_reported() {
    let cluster = Cluster::start(1, 1).await;
    let pair = DatabasePair::new([Engine::Sqlite; 2], &cluster.dir).await;
    let pair = pair.expect("available");
    let (source, target) = (&pair.source.url, &pair.target.url);
    let live = "[follow]\nmode = \"live\"";
    cluster
        .apply("shop", source, target, live)
        .await
        .expect_ok();
    let in_sync =
        |status: &Value| status["follow"]["in_sync"] == true && status["phase"] == "Following";
    cluster
        .wait_status("shop", "a sync", secs(60), in_sync)
        .await;
    let metric = async |side: &str| {
        let metrics = http_get(&cluster.coordinators[0].http, "/metrics").await;
        let (_, metrics) = metrics.expect("metrics");
        let name =
            format!("sterna_job_authority{{job=\"shop\",side=\"{side}\",migration=\"shop\"}} ");
        let mut values = metrics.lines().filter_map(|line| line.strip_prefix(&name));
        let value = values.next()?;
        Some(value.trim_end_matches(".0").to_owned())
    };
    assert_eq!(metric("source").await.as_deref(), Some("1"));
    let wait = ["wait", "-j", "shop", "--for", "CutOver"];
    let early = cluster
        .sterna(&wait)
        .args(&["--timeout", "10ms"])
        .run()
        .await;
    assert!(
        early.stderr.contains("has not reached phase CutOver"),
        "{early}"
    );
    let cutover = ["cutover", "-j", "shop", "--yes"];
    cluster.sterna(&cutover).ok().await;
    cluster.sterna(&wait).args(&["--timeout", "5m"]).ok().await;
    // `wait` must return only after traffic has been switched.
    let status = cluster.status("shop").await;
    let found = (&status["authority"], &status["cutover"]["step"]);
    assert_eq!(found, (&"target".into(), &"done".into()), "{status:#}");
    assert_eq!(metric("source").await.as_deref(), Some("0"));
    assert_eq!(metric("target").await.as_deref(), Some("1"));
    let end = ["complete", "-j", "shop", "--lift", "--yes"];
    cluster.sterna(&end).ok().await;
    cluster.wait_completed("shop", secs(60)).await.expect_ok();
    pair.tear_down().await;
}

async fn check_coordinator_unreachable() {
    let address = format!("127.0.0.1:{}", free_port());
    let dir = tempfile::tempdir().expect("a directory");
    let args = ["-C", &address, "cutover", "status", "-j", "shop"];
    let output = Sterna::new(dir.path(), &args).run().await;
    assert_eq!(output.code, EXIT_SIDE_UNKNOWN, "{output}");
    // The error gives the exact command to run once a coordinator is reachable.
    let again = format!("sterna -C {address} cutover status -j shop");
    assert!(output.stderr.contains(&again), "{output}");
}

#[tokio::test(flavor = "multi_thread")]
async fn active_side_is_reported_or_declared_unknown() {
    tokio::join!(
        Box::pin(check_active_side_reported()),
        Box::pin(check_coordinator_unreachable())
    );
}
