//! CDC without a cluster: `sterna clone --follow` is interrupted, resumed and ended with
//! `--complete`, and `sterna follow` starts from the position that a point-in-time copy reported.

use serde_json::Value;
use test_support::oracle::row_diff;
use test_support::processes::sterna_command::{Sterna, short_wait};
use test_support::workload::audit::{Auditor, assert_consistent};
use test_support::workload::{Workload, WorkloadOptions, wait_replicated};

use super::fixture::{CdcFixture, CdcSetup};
use crate::faults::fixture::server_control::query_strings;
use crate::faults::fixture::server_pool::Engine;

/// Exit status after SIGINT.
const EXIT_INTERRUPTED: i32 = 130;

fn command(fixture: &CdcFixture, verb: &str, state: &str) -> Sterna {
    let dir = &fixture.cluster.dir;
    let urls = [fixture.source.url.as_str(), fixture.target.url.as_str()];
    Sterna::new(dir.path(), &[verb, urls[0], urls[1]]).args(&[
        "--state-dir",
        &dir.file(state),
        "--progress",
        "plain",
    ])
}

async fn check_interrupt_and_resume(engine: Engine) {
    let Some(fixture) = CdcSetup::new(engine, engine).build().await else {
        return;
    };
    let workload = Workload::start(&fixture.source, WorkloadOptions::new(4)).await;
    let live = |name| {
        command(&fixture, "clone", "live")
            .args(&["--follow", "--partition-size", "128KiB"])
            .named(name)
    };
    let mut first = live("first").spawn();
    first
        .wait_output("in sync", super::fixture::WAIT_TIMEOUT)
        .await;
    let auditor = Auditor::start(&fixture.target);
    workload.wait_commits(60).await;
    first.signal("INT");
    let stopped = first.finish(short_wait()).await;
    assert_eq!(stopped.code, EXIT_INTERRUPTED, "{stopped}");
    workload.wait_commits(60).await;
    let mut second = live("second").spawn();
    second
        .wait_output("in sync", super::fixture::WAIT_TIMEOUT)
        .await;
    workload.wait_commits(60).await;
    second.kill().await;
    workload.wait_commits(20).await;
    let (acknowledged, _) = workload.stop().await;
    let ended = live("third").args(&["--complete", "-o", "json"]).ok().await;
    let report: Value = ended.json();
    assert_eq!(report["verified"], true, "{report:#}");
    let tables = report["tables"].as_array().expect("a list").iter();
    let names = tables.filter_map(|table| table["target"].as_str());
    let counts = Vec::from_iter(names.map(|name| format!("(SELECT count(*) FROM {name})")));
    let rows = &report["report"]["rows_verified"];
    let total = format!("SELECT concat({})", counts.join(" + "));
    assert_eq!(
        query_strings(&fixture.target, &total).await,
        [rows.to_string()]
    );
    wait_replicated(&fixture.target, &acknowledged, short_wait()).await;
    auditor.assert_clean(5).await;
    row_diff::assert_same(&fixture.source, &fixture.target, &[]).await;
    fixture.discard().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn resumes_after_interruption_on_mariadb() {
    Box::pin(check_interrupt_and_resume(Engine::Mariadb)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn resumes_after_interruption_on_postgres() {
    Box::pin(check_interrupt_and_resume(Engine::PostgresPrepared)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn resumes_after_interruption_on_sqlite() {
    Box::pin(check_interrupt_and_resume(Engine::Sqlite)).await;
}

/// A point-in-time copy is brought up to date later by applying the changes since its position.
#[tokio::test(flavor = "multi_thread")]
async fn follow_starts_from_a_given_position() {
    let setup = CdcSetup::new(Engine::Mariadb, Engine::Mariadb);
    let fixture = setup.build().await.expect("MariaDB is always available");
    let workload = Workload::start(&fixture.source, WorkloadOptions::new(5)).await;
    workload.wait_commits(40).await;
    let copy = command(&fixture, "clone", "copy").args(&["-o", "json"]);
    let copied = copy.ok().await.json();
    let position = copied["report"]["position"]
        .as_str()
        .expect("a position")
        .to_owned();
    assert_consistent(&fixture.target).await;
    workload.wait_commits(80).await;
    let (acknowledged, _) = workload.stop().await;
    let rest = command(&fixture, "follow", "rest");
    rest.args(&["--from", &position, "--follow", "--complete"])
        .ok()
        .await;
    wait_replicated(&fixture.target, &acknowledged, short_wait()).await;
    row_diff::assert_same(&fixture.source, &fixture.target, &[]).await;
    fixture.discard().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_running_clone_reports_a_table_that_it_cannot_copy() {
    let fixture = CdcSetup::new(Engine::Sqlite, Engine::Sqlite).build().await;
    let fixture = fixture.expect("SQLite is always available");
    let clone = command(&fixture, "clone", "live").args(&["--follow", "--drift", "apply"]);
    let mut running = clone.spawn();
    running.wait_output("in sync", short_wait()).await;
    let create = "CREATE TABLE memo (id int PRIMARY KEY)";
    fixture
        .target
        .exec(&[create, "INSERT INTO memo VALUES (7)"])
        .await;
    fixture.source.exec(&[create]).await;
    running
        .wait_output("already has its own table memo", short_wait())
        .await;
}
