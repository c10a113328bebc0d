//! Measures write downtime during cutover and failback of a job with many tables, from the last
//! accepted write on one side to the first on the other. `STERNA_CUTOVER_TABLES` sets the number of
//! tables; without it the tests are skipped.

use std::time::{Duration, Instant};

use serde_json::Value;

use super::scene::Scene;
use crate::faults::cutover::application::{Application, Does};
use crate::faults::cutover::scene::{number, tables};
use crate::faults::pool::Engine;
use crate::follow::ends;
use crate::harness::process::Dir;
use crate::harness::skip::skipped;

/// Limit on write downtime, which must hold even on a busy machine.
const LONGEST: Duration = Duration::from_secs(3);

/// Returns statements that create `count` tables besides the application's. In each, the row with
/// the highest generated id is deleted.
fn more_tables(engine: Engine, count: u64) -> Vec<String> {
    let table = |no: u64| {
        [
            format!(
                "CREATE TABLE t{no} (id {}, v varchar(20) NOT NULL)",
                number(engine)
            ),
            format!("INSERT INTO t{no} (v) VALUES ('a'), ('b'), ('gone')"),
            format!("DELETE FROM t{no} WHERE v = 'gone'"),
        ]
    };
    (0..count).flat_map(table).collect()
}

async fn led(scene: &Scene, verb: &str, applications: [&Application; 2], is_first: bool) {
    let began = Instant::now();
    let [old, new] = applications;
    scene.ask(&[verb, "--yes"]).await.expect_ok();
    let guarded = |status: &Value| {
        let step = status["cutover"]["step"].as_str().unwrap_or_default();
        !["checking", "defining", "arming"].contains(&step)
    };
    scene.until("write blocks to be installed on both sides", guarded).await;
    let does = if is_first { Does::Tries } else { Does::Writes };
    new.set(does).await;
    let is_over = |status: &Value| {
        let step = &status["cutover"]["step"];
        step == "done" || step == "undone"
    };
    let status = scene.until("the cutover attempt to end", is_over).await;
    assert_eq!(status["cutover"]["step"], "done", "{status:#}");
    new.set(Does::Writes).await;
    new.until_told(true).await;
    let last = old.written_since(began, false).last().map(|one| one.ending);
    let first = new.written_since(began, true)[0].allowed;
    let stood = first - last.expect("the old side accepted a write");
    println!(
        "{verb}: write downtime {stood:?}, {}",
        status["cutover"]["took"]
    );
    assert!(stood < LONGEST, "{verb}: {stood:?}");
}

async fn measured(engine: Engine) {
    let Ok(count) = std::env::var("STERNA_CUTOVER_TABLES") else {
        skipped("STERNA_CUTOVER_TABLES is not set, so write downtime was not measured");
        return;
    };
    let count: u64 = count.parse().expect("a number of tables");
    let dir = Dir::new();
    let lend = || Box::pin(ends::lend(engine));
    let (Some(one), Some(two)) = tokio::join!(lend(), lend()) else {
        return;
    };
    let source = ends::database(engine, one.as_ref(), &dir, "source", None).await;
    let target = ends::database(engine, two.as_ref(), &dir, "target", None).await;
    source.exec(&tables(engine)).await;
    source.exec(&more_tables(engine, count)).await;
    let scene = Scene::follow(dir, &source.url, &target.url, "", &[]).await;
    // Verify beforehand, because this many tables cannot be verified while writes are blocked.
    scene.ask(&["verify"]).await.expect_ok();
    let at_source = Application::start('s', &source);
    let at_target = Application::start('t', &target);
    at_source.set(Does::Writes).await;
    at_source.until_told(true).await;
    led(&scene, "cutover", [&at_source, &at_target], true).await;
    at_source.until_told(false).await;
    led(&scene, "reverse", [&at_target, &at_source], false).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn many_tables_on_postgres() {
    Box::pin(measured(Engine::PostgresPrepared)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn many_tables_on_mariadb() {
    Box::pin(measured(Engine::Mariadb)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn many_tables_on_mysql9() {
    Box::pin(measured(Engine::Mysql9)).await;
}
