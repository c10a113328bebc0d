//! Measures write downtime during cutover and failback of a job with many tables, from the last
//! accepted write on one side to the first on the other. `STERNA_CUTOVER_TABLES` sets the number of
//! tables; without it the tests are skipped.

use std::time::{Duration, Instant};

use serde_json::Value;
use test_support::processes::sterna_command::TestDir;
use test_support::skip::report_skip;

use super::fixture::CutoverFixture;
use crate::cdc::fixture::endpoints;
use crate::faults::cutover::application::{Application, WriteMode};
use crate::faults::cutover::fixture::{application_tables, auto_key_type};
use crate::faults::fixture::server_pool::Engine;

/// Limit on write downtime, which must hold even on a busy machine.
const MAX_DOWNTIME: Duration = Duration::from_secs(3);

/// Returns statements that create `count` tables besides the application's. In each, the row with
/// the highest generated id is deleted.
fn extra_tables(engine: Engine, count: u64) -> Vec<String> {
    let table = |no: u64| {
        [
            format!(
                "CREATE TABLE t{no} (id {}, v varchar(20) NOT NULL)",
                auto_key_type(engine)
            ),
            format!("INSERT INTO t{no} (v) VALUES ('a'), ('b'), ('gone')"),
            format!("DELETE FROM t{no} WHERE v = 'gone'"),
        ]
    };
    (0..count).flat_map(table).collect()
}

async fn measure_switch(
    fixture: &CutoverFixture,
    verb: &str,
    applications: [&Application; 2],
    is_first: bool,
) {
    let started = Instant::now();
    let [old, new] = applications;
    fixture.run(&[verb, "--yes"]).await.expect_ok();
    let guarded = |status: &Value| {
        let step = status["cutover"]["step"].as_str().unwrap_or_default();
        !["checking", "defining", "arming"].contains(&step)
    };
    fixture
        .until("write blocks to be installed on both sides", guarded)
        .await;
    let mode = if is_first {
        WriteMode::Tries
    } else {
        WriteMode::Writes
    };
    new.set_mode(mode).await;
    let is_over = |status: &Value| {
        let step = &status["cutover"]["step"];
        step == "done" || step == "undone"
    };
    let status = fixture.until("the cutover attempt to end", is_over).await;
    assert_eq!(status["cutover"]["step"], "done", "{status:#}");
    new.set_mode(WriteMode::Writes).await;
    new.until_write_result(true).await;
    let last = old
        .written_since(started, false)
        .last()
        .map(|write| write.end_requested_at);
    let first = new.written_since(started, true)[0].accepted_at;
    let downtime = first - last.expect("the old side accepted a write");
    println!(
        "{verb}: write downtime {downtime:?}, {}",
        status["cutover"]["took"]
    );
    assert!(downtime < MAX_DOWNTIME, "{verb}: {downtime:?}");
}

async fn measure_downtime(engine: Engine) {
    let Ok(count) = std::env::var("STERNA_CUTOVER_TABLES") else {
        report_skip("STERNA_CUTOVER_TABLES is not set, so write downtime was not measured");
        return;
    };
    let count: u64 = count.parse().expect("a number of tables");
    let dir = TestDir::new();
    let acquire = || Box::pin(endpoints::acquire_server(engine));
    let (Some(one), Some(two)) = tokio::join!(acquire(), acquire()) else {
        return;
    };
    let source = endpoints::create_database(engine, one.as_ref(), &dir, "source", None).await;
    let target = endpoints::create_database(engine, two.as_ref(), &dir, "target", None).await;
    source.exec(&application_tables(engine)).await;
    source.exec(&extra_tables(engine, count)).await;
    let fixture = CutoverFixture::start(dir, &source.url, &target.url, "", &[]).await;
    // Verify beforehand, because this many tables cannot be verified while writes are blocked.
    fixture.run(&["verify"]).await.expect_ok();
    let at_source = Application::start('s', &source);
    let at_target = Application::start('t', &target);
    at_source.set_mode(WriteMode::Writes).await;
    at_source.until_write_result(true).await;
    measure_switch(&fixture, "cutover", [&at_source, &at_target], true).await;
    at_source.until_write_result(false).await;
    measure_switch(&fixture, "reverse", [&at_target, &at_source], false).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn many_tables_on_postgres() {
    Box::pin(measure_downtime(Engine::PostgresPrepared)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn many_tables_on_mariadb() {
    Box::pin(measure_downtime(Engine::Mariadb)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn many_tables_on_mysql9() {
    Box::pin(measure_downtime(Engine::Mysql9)).await;
}
