//! Blocking writes to the source without triggers: with read-only mode, with a hook, or manually.
//! Also covers a write that bypasses the block.

use test_support::processes::fault_hold::FaultHold;
use test_support::processes::sterna_command::TestDir;

use super::engine_pairs::{DatabasePair, EXIT_ABORTED, INITIAL_LAST_ID};
use super::fixture::CutoverFixture;
use crate::faults::fixture::server_control::HeldSession;
use crate::faults::fixture::server_pool::Engine;

async fn check_read_only_block() {
    let dir = TestDir::new();
    let engines = [Engine::PostgresPrepared; 2];
    let pair = DatabasePair::new(engines, &dir).await.expect("available");
    let (source, target) = (&pair.source, &pair.target);
    let stop = "stop = \"read-only\"\n";
    let fixture = CutoverFixture::start(dir, &source.url, &target.url, stop, &[]).await;
    let last = pair.run_writes(source, INITIAL_LAST_ID).await;
    fixture.switch("cutover").await;
    let mut session = HeldSession::connect(source).await;
    let refused = session.run("INSERT INTO word VALUES ('late', 0)").await;
    let error = refused.expect_err("the inactive side rejects writes");
    assert!(error.contains("read-only transaction"), "{error}");
    session.close().await;
    // Reverse replication can still write to the read-only source.
    let last = pair.run_writes(target, last).await;
    pair.until_equal().await;
    fixture.switch("reverse").await;
    pair.run_writes(source, last).await;
    pair.until_equal().await;
    let dir = fixture.complete().await;
    pair.tear_down().await;
    drop(dir);
}

#[tokio::test(flavor = "multi_thread")]
async fn read_only_mode_blocks_writes_until_failback() {
    Box::pin(check_read_only_block()).await;
}

/// Starts a cutover and, when prompted, confirms that writers were stopped manually.
async fn confirm_manual_stop(fixture: &CutoverFixture) {
    fixture.run(&["cutover", "--yes"]).await.expect_ok();
    let prompted = fixture.until("the prompt to stop writers", |status| {
        let what = status["cutover"]["by_hand"].as_str().unwrap_or_default();
        what.contains("sterna cutover stopped -j shop")
    });
    prompted.await;
    fixture.run(&["cutover", "stopped"]).await.expect_ok();
}

async fn check_manual_block() {
    let dir = TestDir::new();
    let pair = DatabasePair::new([Engine::Sqlite; 2], &dir)
        .await
        .expect("available");
    let (source, target) = (&pair.source, &pair.target);
    let (hold, stop) = (FaultHold::new(), "stop = \"by-hand\"\n");
    let held = [("STERNA_FAULT", hold.at("cutover-settled"))];
    let fixture = CutoverFixture::start(dir, &source.url, &target.url, stop, &held).await;
    let last = pair.run_writes(source, INITIAL_LAST_ID).await;
    let refused = fixture.run(&["cutover", "stopped"]).await;
    assert_ne!(
        refused.code, 0,
        "no cutover is waiting for confirmation: {refused}"
    );
    confirm_manual_stop(&fixture).await;
    let settles = |status: &serde_json::Value| status["cutover"]["step"] == "settling";
    fixture.until("the settling step", settles).await;
    // Simulate a writer that the operator forgot to stop.
    let late = "INSERT INTO word VALUES ('late', 0)";
    source.exec(&[late]).await;
    hold.release();
    let undone = |status: &serde_json::Value| status["cutover"]["step"] == "undone";
    let status = fixture
        .until("the late write to abort the cutover", undone)
        .await;
    let why = status["cutover"]["failure"].to_string();
    assert!(
        why.contains("table word was modified") && why.contains("resume the writers"),
        "{why}"
    );
    let last = pair.run_writes(source, last).await;
    pair.until_equal().await;
    confirm_manual_stop(&fixture).await;
    let waited = fixture
        .run(&["wait", "--for", "CutOver", "--timeout", "5m"])
        .await;
    waited.expect_ok();
    let last = pair.run_writes(target, last).await;
    pair.until_equal().await;
    fixture.switch("reverse").await;
    let status = fixture.run(&["cutover", "status"]).await;
    assert!(
        status
            .stdout
            .contains("resume the writers that you stopped on the source"),
        "{status}"
    );
    pair.run_writes(source, last).await;
    let dir = fixture.complete().await;
    pair.tear_down().await;
    drop(dir);
}

#[tokio::test(flavor = "multi_thread")]
async fn manual_stop_detects_a_late_write() {
    Box::pin(check_manual_block()).await;
}

async fn check_hook_block() {
    let dir = TestDir::new();
    let pair = DatabasePair::new([Engine::Sqlite; 2], &dir)
        .await
        .expect("available");
    let (source, target) = (&pair.source, &pair.target);
    let (script, calls) = (dir.file("stop"), dir.file("calls"));
    let set_hook_exit = |status: u8| {
        let text = format!(
            "echo $STERNA_HOOK $STERNA_AUTHORITY >> {calls}\n[ $STERNA_HOOK = open ] || exit {status}\n"
        );
        std::fs::write(&script, text).expect("written");
    };
    set_hook_exit(1);
    let stop = format!("stop = {{ exec = [\"sh\", {script:?}] }}\n");
    let fixture = CutoverFixture::start(dir, &source.url, &target.url, &stop, &[]).await;
    let refused = fixture.run(&["cutover", "--yes", "--wait"]).await;
    assert_eq!(refused.code, EXIT_ABORTED, "{refused}");
    let last = pair.run_writes(source, INITIAL_LAST_ID).await;
    set_hook_exit(0);
    fixture.switch("cutover").await;
    let last = pair.run_writes(target, last).await;
    pair.until_equal().await;
    // Exit status 75 means "try again", so the hook is called repeatedly.
    set_hook_exit(75);
    fixture.run(&["reverse", "--yes"]).await.expect_ok();
    // `complete` lists what it would remove and keep before it fails because of the running
    // failback.
    let early = fixture.run(&["complete", "--yes"]).await;
    let at = |text: &str| early.stderr.find(text).unwrap_or_else(|| panic!("{early}"));
    assert!(
        at("removed: the write block on the target") < at("error["),
        "{early}"
    );
    set_hook_exit(0);
    fixture.switch("reverse").await;
    pair.run_writes(source, last).await;
    let called = std::fs::read_to_string(&calls).expect("the hook was called");
    let mut called: Vec<&str> = called.lines().collect();
    called.dedup();
    // The first pair of calls belongs to the aborted cutover, the second to the cutover and
    // failback.
    let expected = ["close", "open", "close", "open"].map(|word| format!("{word} source"));
    assert_eq!(called, expected);
    let dir = fixture.complete().await;
    pair.tear_down().await;
    drop(dir);
}

#[tokio::test(flavor = "multi_thread")]
async fn stop_hook_blocks_and_unblocks_writers() {
    Box::pin(check_hook_block()).await;
}
