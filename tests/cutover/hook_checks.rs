//! No hook is first tried after the commit point, and status reports only what was observed.

use serde_json::Value;
use test_support::processes::cluster::{Cluster, http_get};
use test_support::processes::fault_hold::FaultHold;
use test_support::processes::sterna_command::{CommandOutput, TestDir, short_wait};

use super::engine_pairs::DatabasePair;
use crate::faults::fixture::server_pool::Engine;

/// Fails on a worker with `UNFIT`, and while a file named after the call and the side exists.
const HOOK: &str = "# sterna-check\n\
    test -z \"$UNFIT\" && test ! -e \"$0.$STERNA_HOOK.$STERNA_AUTHORITY\"\n";

async fn start(dir: &TestDir, env: &[(&str, &str)]) -> (Cluster, DatabasePair) {
    let pair = Box::pin(DatabasePair::new([Engine::Sqlite; 2], dir))
        .await
        .expect("available");
    let allow = [("STERNA_ALLOW_COMMANDS", "true")];
    let mut cluster = Box::pin(Cluster::with_env(1, 0, &allow)).await;
    cluster.start_worker("first", env);
    let hook = dir.file("hook");
    std::fs::write(&hook, HOOK).expect("writable");
    let more = format!("[follow]\nmode = 'live'\n[cutover]\nswitch.exec = ['sh', '{hook}']");
    cluster
        .apply("shop", &pair.source.url, &pair.target.url, &more)
        .await
        .expect_ok();
    until(&cluster, "a sync", |status| {
        status["phase"] == "Following" && status["follow"]["in_sync"] == true
    })
    .await;
    (cluster, pair)
}

async fn until(cluster: &Cluster, what: &str, condition: impl Fn(&Value) -> bool) -> Value {
    cluster
        .wait_status("shop", what, short_wait(), condition)
        .await
}

async fn run(cluster: &Cluster, args: &[&str]) -> CommandOutput {
    cluster.sterna(args).args(&["-j", "shop"]).run().await
}

async fn is_alerting(cluster: &Cluster) -> bool {
    let (_, metrics) = http_get(&cluster.coordinators[0].http, "/metrics")
        .await
        .expect("metrics");
    metrics.contains("sterna_cutover_unfinished{job=\"shop\",migration=\"shop\"} 1")
}

#[tokio::test(flavor = "multi_thread")]
async fn a_failed_check_refuses_and_a_failed_switch_alerts() {
    let dir = TestDir::new();
    let (mut cluster, _pair) = Box::pin(start(&dir, &[])).await;
    let fail_next =
        |from: &str, to: &str| std::fs::rename(dir.file(from), dir.file(to)).expect("renamed");
    std::fs::write(dir.file("hook.check.target"), "").expect("writable");
    std::fs::write(dir.file("hook"), "exit 1").expect("writable");
    let dry_run = run(&cluster, &["cutover", "--dry-run"]).await;
    assert!(
        dry_run.code == 0 && dry_run.stdout.contains("unchecked"),
        "{dry_run}"
    );
    std::fs::write(dir.file("hook"), HOOK).expect("writable");
    for args in [
        &["cutover", "--dry-run"][..],
        &["cutover", "--yes", "--wait"],
    ] {
        let refused = run(&cluster, args).await;
        assert!(
            refused.code == 13 && refused.to_string().contains("hook-switch"),
            "{refused}"
        );
    }

    fail_next("hook.check.target", "hook.switch.target");
    run(&cluster, &["cutover", "--yes"]).await.expect_ok();
    let status = until(&cluster, "the alert", |status| {
        status["stalled"].is_object()
    })
    .await;
    assert_eq!(status["cutover"]["step"], "switching", "{status:#}");
    assert!(is_alerting(&cluster).await);
    let text = run(&cluster, &["cutover", "status"]).await.stdout;
    assert!(!text.contains("traffic switched"), "{text}");

    fail_next("hook.switch.target", "hook.check.source");
    until(&cluster, "reverse replication", |status| {
        status["cutover"]["step"] == "done" && status["cutover"]["reverse"]["lag_ms"].is_u64()
    })
    .await;
    let refused = run(&cluster, &["reverse", "--yes", "--wait"]).await;
    assert!(
        refused.code == 13 && refused.to_string().contains("hook-switch"),
        "{refused}"
    );
    assert!(!is_alerting(&cluster).await);

    cluster.worker("first").kill().await;
    until(&cluster, "an unknown lag", |status| {
        status["cutover"]["reverse"]["lag_ms"].is_null()
    })
    .await;
    let text = run(&cluster, &["cutover", "status"]).await.stdout;
    assert!(!text.contains("available: replicating"), "{text}");
}

#[tokio::test(flavor = "multi_thread")]
async fn only_a_worker_that_passed_the_check_reaches_the_commit_point() {
    for (is_killed, step, side) in [(false, "done", "target"), (true, "undone", "source")] {
        let (dir, hold) = (TestDir::new(), FaultHold::new());
        let fault = hold.at("cutover-armed");
        let (mut cluster, _pair) = Box::pin(start(&dir, &[("STERNA_FAULT", &fault)])).await;
        run(&cluster, &["cutover", "--yes"]).await.expect_ok();
        until(&cluster, "the checks", |status| {
            status["cutover"]["step"] == "arming"
        })
        .await;
        // This worker has the most free slots.
        cluster.slots += 4;
        cluster.start_worker("unfit", &[("UNFIT", "1")]);
        cluster.wait_workers(2).await;
        if is_killed {
            cluster.worker("first").kill().await;
        }
        hold.release();
        let status = until(&cluster, step, |status| status["cutover"]["step"] == step).await;
        assert_eq!(status["authority"], side, "{status:#}");
    }
}
