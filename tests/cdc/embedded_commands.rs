//! CDC without a cluster: `sterna clone --follow` is interrupted, resumed and ended with
//! `--complete`, and `sterna follow` starts from the position that a point-in-time copy reported.

use serde_json::Value;
use test_support::oracle::row_diff;
use test_support::processes::sterna_command::{Sterna, short_wait};
use test_support::workload::audit::{Auditor, assert_consistent};
use test_support::workload::{Workload, WorkloadOptions, wait_replicated};

use super::fixture::{CdcFixture, CdcSetup};
use crate::faults::fixture::server_pool::Engine;

/// Exit status after SIGINT.
const EXIT_INTERRUPTED: i32 = 130;

fn command(living: &CdcFixture, verb: &str, state: &str) -> Sterna {
    let dir = &living.cluster.dir;
    let ends = [living.source.url.as_str(), living.target.url.as_str()];
    Sterna::new(dir.path(), &[verb, ends[0], ends[1]]).args(&[
        "--state-dir",
        &dir.file(state),
        "--progress",
        "plain",
    ])
}

async fn check_interrupt_and_resume(engine: Engine) {
    let Some(living) = CdcSetup::new(engine, engine).build().await else {
        return;
    };
    let workload = Workload::start(&living.source, WorkloadOptions::new(4)).await;
    let live = |name| {
        command(&living, "clone", "live")
            .args(&["--follow", "--partition-size", "128KiB"])
            .named(name)
    };
    let mut first = live("first").spawn();
    first
        .wait_output("in sync", super::fixture::WAIT_TIMEOUT)
        .await;
    let auditor = Auditor::start(&living.target);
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
    wait_replicated(&living.target, &acknowledged, short_wait()).await;
    auditor.assert_clean(5).await;
    row_diff::assert_same(&living.source, &living.target, &[]).await;
    living.discard().await;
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
    let set = CdcSetup::new(Engine::Mariadb, Engine::Mariadb);
    let living = set.build().await.expect("MariaDB is always available");
    let workload = Workload::start(&living.source, WorkloadOptions::new(5)).await;
    workload.wait_commits(40).await;
    let copy = command(&living, "clone", "copy").args(&["-o", "json"]);
    let copied = copy.ok().await.json();
    let position = copied["report"]["position"]
        .as_str()
        .expect("a position")
        .to_owned();
    assert_consistent(&living.target).await;
    workload.wait_commits(80).await;
    let (acknowledged, _) = workload.stop().await;
    let rest = command(&living, "follow", "rest");
    rest.args(&["--from", &position, "--follow", "--complete"])
        .ok()
        .await;
    wait_replicated(&living.target, &acknowledged, short_wait()).await;
    row_diff::assert_same(&living.source, &living.target, &[]).await;
    living.discard().await;
}
