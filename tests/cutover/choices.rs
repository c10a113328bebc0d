//! Blocking writes to the source without triggers: with read-only mode, with a hook, or manually.
//! Also covers a write that bypasses the block.

use super::pairs::{FIRST, GIVEN_UP, Pair};
use super::scene::Scene;
use crate::faults::hands::Holder;
use crate::faults::pool::Engine;
use crate::harness::hold::Hold;
use crate::harness::process::Dir;

async fn read_only() {
    let dir = Dir::new();
    let engines = [Engine::PostgresPrepared; 2];
    let pair = Pair::new(engines, &dir).await.expect("never off");
    let (source, target) = (&pair.source, &pair.target);
    let stop = "stop = \"read-only\"\n";
    let scene = Scene::follow(dir, &source.url, &target.url, stop, &[]).await;
    let last = pair.work(source, FIRST).await;
    scene.lead("cutover").await;
    let mut session = Holder::of(source).await;
    let refused = session.run("INSERT INTO word VALUES ('late', 0)").await;
    let told = refused.expect_err("it isn't the authority");
    assert!(told.contains("read-only transaction"), "{told}");
    session.let_go().await;
    // Reverse replication can still write to the read-only source.
    let last = pair.work(target, last).await;
    pair.until_same().await;
    scene.lead("reverse").await;
    pair.work(source, last).await;
    pair.until_same().await;
    let dir = scene.complete().await;
    pair.end().await;
    drop(dir);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_database_is_made_read_only_and_led_back() {
    Box::pin(read_only()).await;
}

/// Starts a cutover and, when prompted, confirms that writers were stopped manually.
async fn stopped_by_hand(scene: &Scene) {
    scene.ask(&["cutover", "--yes"]).await.expect_ok();
    let asks = scene.until("the prompt to stop writers", |status| {
        let what = status["cutover"]["by_hand"].as_str().unwrap_or_default();
        what.contains("sterna cutover stopped -j shop")
    });
    asks.await;
    scene.ask(&["cutover", "stopped"]).await.expect_ok();
}

async fn by_hand() {
    let dir = Dir::new();
    let pair = Pair::new([Engine::Sqlite; 2], &dir)
        .await
        .expect("never off");
    let (source, target) = (&pair.source, &pair.target);
    let (hold, stop) = (Hold::new(), "stop = \"by-hand\"\n");
    let held = [("STERNA_FAULT", hold.at("cutover-settled"))];
    let scene = Scene::follow(dir, &source.url, &target.url, stop, &held).await;
    let last = pair.work(source, FIRST).await;
    let refused = scene.ask(&["cutover", "stopped"]).await;
    assert_ne!(refused.code, 0, "no cutover is waiting for confirmation: {refused}");
    stopped_by_hand(&scene).await;
    let settles = |status: &serde_json::Value| status["cutover"]["step"] == "settling";
    scene.until("the settling step", settles).await;
    // Simulate a writer that the operator forgot to stop.
    let late = "INSERT INTO word VALUES ('late', 0)";
    source.exec(&[late]).await;
    hold.let_go();
    let undone = |status: &serde_json::Value| status["cutover"]["step"] == "undone";
    let status = scene.until("the late write to abort the cutover", undone).await;
    let why = status["cutover"]["failure"].to_string();
    assert!(
        why.contains("wrote to word") && why.contains("go on"),
        "{why}"
    );
    let last = pair.work(source, last).await;
    pair.until_same().await;
    stopped_by_hand(&scene).await;
    let waited = scene
        .ask(&["wait", "--for", "CutOver", "--timeout", "5m"])
        .await;
    waited.expect_ok();
    let last = pair.work(target, last).await;
    pair.until_same().await;
    scene.lead("reverse").await;
    let status = scene.ask(&["cutover", "status"]).await;
    assert!(
        status.stdout.contains("write at the source go on"),
        "{status}"
    );
    pair.work(source, last).await;
    let dir = scene.complete().await;
    pair.end().await;
    drop(dir);
}

#[tokio::test(flavor = "multi_thread")]
async fn writers_are_stopped_by_hand_and_one_who_was_forgotten_is_noticed() {
    Box::pin(by_hand()).await;
}

async fn by_hook() {
    let dir = Dir::new();
    let pair = Pair::new([Engine::Sqlite; 2], &dir)
        .await
        .expect("never off");
    let (source, target) = (&pair.source, &pair.target);
    let (script, calls) = (dir.file("stop"), dir.file("calls"));
    let refuses = |status: u8| {
        let text = format!(
            "echo $STERNA_HOOK $STERNA_AUTHORITY >> {calls}\n[ $STERNA_HOOK = open ] || exit {status}\n"
        );
        std::fs::write(&script, text).expect("written");
    };
    refuses(1);
    let stop = format!("stop = {{ exec = [\"sh\", {script:?}] }}\n");
    let scene = Scene::follow(dir, &source.url, &target.url, &stop, &[]).await;
    let refused = scene.ask(&["cutover", "--yes", "--wait"]).await;
    assert_eq!(refused.code, GIVEN_UP, "{refused}");
    let last = pair.work(source, FIRST).await;
    refuses(0);
    scene.lead("cutover").await;
    let last = pair.work(target, last).await;
    pair.until_same().await;
    // Exit status 75 means "try again", so the hook is called repeatedly.
    refuses(75);
    scene.ask(&["reverse", "--yes"]).await.expect_ok();
    // `complete` lists what it would remove and keep before it fails because of the running
    // failback.
    let early = scene.ask(&["complete", "--yes"]).await;
    let at = |text: &str| early.stderr.find(text).unwrap_or_else(|| panic!("{early}"));
    assert!(
        at("removed: the gate at the target") < at("error["),
        "{early}"
    );
    refuses(0);
    scene.lead("reverse").await;
    pair.work(source, last).await;
    let called = std::fs::read_to_string(&calls).expect("the hook was called");
    let mut called: Vec<&str> = called.lines().collect();
    called.dedup();
    // The first pair of calls belongs to the aborted cutover, the second to the cutover and
    // failback.
    let wanted = ["close", "open", "close", "open"].map(|word| format!("{word} source"));
    assert_eq!(called, wanted);
    let dir = scene.complete().await;
    pair.end().await;
    drop(dir);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_program_of_the_users_stops_writers_and_lets_them_go_on() {
    Box::pin(by_hook()).await;
}
