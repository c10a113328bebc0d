//! PostgreSQL servers whose history breaks while their identity stays: a revert to a disk snapshot, and
//! the promotion of a standby beside its running primary.

use serde_json::Value;
use test_support::processes::cluster::Cluster;
use test_support::processes::sterna_command::{Sterna, TestDir, short_wait};
use test_support::servers::postgres::PgServer;
use test_support::wait::until;

const ROWS: &str = "SELECT string_agg(id::text, ',' ORDER BY id) FROM item";
/// Takes the WAL past the job's position.
const FILLER: &str = "SELECT pg_logical_emit_message(false, 'filler', repeat('x', 4000000));
    INSERT INTO item VALUES (100)";

fn server_with(script: &str) -> PgServer {
    let server = PgServer::start(&[]);
    server.create("shop");
    server.sql("shop", script);
    server
}

fn source_server() -> PgServer {
    server_with("CREATE TABLE item (id int PRIMARY KEY); INSERT INTO item VALUES (1)")
}

async fn follow(source: &str, target: &PgServer) -> Cluster {
    let (cluster, target) = (Cluster::start(1, 1).await, target.url("shop"));
    let options = "[follow]\nmode = 'live'\n[cutover]\n";
    cluster
        .apply("shop", source, &target, options)
        .await
        .expect_ok();
    run(&cluster, &["wait", "--for", "Following"]).await;
    cluster
}

async fn run(cluster: &Cluster, command: &[&str]) {
    cluster.sterna(command).args(&["-j", "shop"]).ok().await;
}

async fn replicate(id: u32, from: &PgServer, to: &PgServer) {
    from.sql("shop", &format!("INSERT INTO item VALUES ({id})"));
    until("equal rows", short_wait(), || async {
        (from.sql("shop", ROWS) == to.sql("shop", ROWS)).then_some(())
    })
    .await;
}

/// All refusals share one code, so `reason` tells them apart.
async fn until_refused(cluster: &Cluster, reason: &str) {
    let has_failed = |status: &Value| status["phase"] == "Failed";
    let status = cluster
        .wait_status("shop", "the refusal", short_wait(), has_failed)
        .await;
    assert_eq!(status["failure"]["code"], "ST2014", "{status:#}");
    assert!(status["failure"].to_string().contains(reason), "{status:#}");
}

/// Waits until a dry run fails at `check`.
async fn until_cutover_fails(cluster: &Cluster, check: &str) {
    until(check, short_wait(), || async {
        let dry_run = cluster
            .sterna(&["cutover", "--dry-run", "-j", "shop"])
            .run()
            .await;
        assert_ne!(dry_run.code, 0, "{dry_run}");
        let is_it = |line: &str| line.starts_with("FAIL") && line.contains(check);
        dry_run.stdout.lines().any(is_it).then_some(())
    })
    .await;
}

/// Reverts the server and lets its WAL grow before the worker connects again.
fn revert_unobserved(cluster: &Cluster, server: &PgServer) {
    cluster.workers[0].signal("STOP");
    server.revert_to_disk_snapshot();
    server.sql("shop", FILLER);
    cluster.workers[0].signal("CONT");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_crash_is_survived_but_a_revert_needs_a_resync() {
    let (source, target) = (source_server(), server_with(""));
    // A cutover of this many tables relies on an earlier verification.
    let tables = (0..8).map(|no| format!("CREATE TABLE t{no} (id int PRIMARY KEY);"));
    source.sql("shop", &String::from_iter(tables));
    let cluster = follow(&source.url("shop"), &target).await;
    replicate(2, &source, &target).await;
    run(&cluster, &["verify"]).await;
    source.take_disk_snapshot();
    replicate(3, &source, &target).await;
    until_cutover_fails(&cluster, "continuity").await;

    revert_unobserved(&cluster, &source);
    until_refused(&cluster, "disk snapshot").await;
    run(&cluster, &["resume"]).await;
    until_refused(&cluster, "disk snapshot").await;
    assert_eq!(target.sql("shop", ROWS), "1,2,3");
    run(&cluster, &["resync"]).await;
    replicate(4, &source, &target).await;
    until_cutover_fails(&cluster, "proof").await;
    run(&cluster, &["verify"]).await;
    run(&cluster, &["cutover", "--dry-run"]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_reverted_target_stops_reverse_replication() {
    let (source, target) = (source_server(), server_with(""));
    let cluster = follow(&source.url("shop"), &target).await;
    run(&cluster, &["cutover", "--yes", "--wait"]).await;
    replicate(2, &target, &source).await;
    target.take_disk_snapshot();
    replicate(3, &target, &source).await;
    revert_unobserved(&cluster, &target);
    let is_reported = |status: &Value| status.to_string().contains("disk snapshot");
    cluster
        .wait_status("shop", "the refusal", short_wait(), is_reported)
        .await;
    assert_eq!(source.sql("shop", ROWS), "1,2,3");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_reverted_source_ends_a_backup_chain() {
    let (source, dir) = (source_server(), TestDir::new());
    let (url, archive) = (source.url("shop"), format!("file:{}", dir.file("archive")));
    let backup = |options: &[&str]| {
        Sterna::new(dir.path(), &["backup", "create", &url, &archive]).args(options)
    };
    backup(&["--full-every", "7d"]).ok().await;
    source.sql("shop", "INSERT INTO item VALUES (2)");
    backup(&["--since", "latest"]).ok().await;
    source.take_disk_snapshot();
    source.sql("shop", "INSERT INTO item VALUES (3)");
    backup(&["--since", "latest"]).ok().await;
    source.revert_to_disk_snapshot();
    source.sql("shop", FILLER);
    let refused = backup(&["--since", "latest"]).run().await;
    assert!(
        refused.code != 0 && refused.stderr.contains("ST2014"),
        "{refused}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_promoted_listed_standby_stops_the_job() {
    let (source, target) = (source_server(), server_with(""));
    let standby = source.standby();
    let hosts = source
        .url("shop")
        .replace("/shop", &format!(",127.0.0.1:{}/shop", standby.port));
    let cluster = follow(&hosts, &target).await;
    replicate(2, &source, &target).await;
    standby.promote();
    until_refused(&cluster, "promoted to timeline 2").await;
    standby.stop();
    run(&cluster, &["resume"]).await;
    replicate(3, &source, &target).await;
    // Completion does not wait for the next poll.
    run(&cluster, &["pause"]).await;
    standby.restart();
    run(&cluster, &["complete"]).await;
    run(&cluster, &["resume"]).await;
    until_refused(&cluster, "promoted to timeline 2").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_promoted_standby_of_the_target_prevents_a_cutover() {
    let (source, target) = (source_server(), server_with(""));
    let standby = target.standby();
    let hosts = target
        .url("shop")
        .replace("/shop", &format!(",127.0.0.1:{}/shop", standby.port));
    let (cluster, options) = (
        Cluster::start(1, 1).await,
        "[follow]\nmode = 'live'\n[cutover]\n",
    );
    cluster
        .apply("shop", &source.url("shop"), &hosts, options)
        .await
        .expect_ok();
    run(&cluster, &["wait", "--for", "Following"]).await;
    replicate(2, &source, &target).await;
    standby.promote();
    until_cutover_fails(&cluster, "continuity").await;
    standby.stop();
    run(&cluster, &["cutover", "--yes", "--wait"]).await;
}
