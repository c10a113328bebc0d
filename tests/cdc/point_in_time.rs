//! `sterna clone` of a source that receives writes produces a point-in-time copy: all transactions
//! up to one position, and none after it.

use std::time::Duration;

use test_support::oracle::row_diff;
use test_support::processes::fault_hold::FaultHold;
use test_support::processes::sterna_command::Sterna;
use test_support::wait::{secs, until};
use test_support::workload::audit::{AuditSample, assert_consistent};
use test_support::workload::{Workload, WorkloadOptions};

use super::fixture::{CdcFixture, CdcSetup};
use crate::faults::fixture::server_pool::Engine;

/// Builds the clone command. For SQLite, point-in-time mode must be requested, because it creates
/// triggers in the source.
fn command(fixture: &CdcFixture, state: &str) -> Sterna {
    let dir = &fixture.cluster.dir;
    let (source, target) = (&fixture.source.url, &fixture.target.url);
    let sterna = match fixture.from {
        Engine::Sqlite => {
            let more = "[follow]\nmode = \"point-in-time\"";
            let file = fixture.cluster.job_file(state, source, target, more);
            Sterna::new(dir.path(), &["clone", "-f", &file])
        }
        _ => Sterna::new(dir.path(), &["clone", source, target]),
    };
    sterna
        .args(&["--state-dir", &dir.file(state), "--progress", "none"])
        .args(&["-o", "json", "--partition-size", "128KiB"])
}

/// Checks a copy that starts and ends while the workload runs.
async fn check_copy_under_writes(from: Engine, to: Engine) {
    let Some(fixture) = CdcSetup::new(from, to).build().await else {
        return;
    };
    let (source, target) = (fixture.source.clone(), fixture.target.clone());
    let workload = Workload::start(&source, WorkloadOptions::new(2)).await;
    workload.wait_commits(40).await;
    let before = workload.acknowledged();
    let finished = command(&fixture, "moment").ok().await;
    let (after, _) = workload.stop().await;
    let seen = assert_consistent(&target).await;
    assert_between(&seen, &before, &after);
    let report = finished.json();
    assert!(
        report["report"]["position"].is_string(),
        "the report has no position: {report:#}"
    );
    println!(
        "moment {} to {}: {seen}",
        from.name(),
        to.name(),
        seen = seen.last.len()
    );
    fixture.discard().await;
}

/// Asserts that each session's last transaction on the target lies between its last commits before
/// and after the copy.
fn assert_between(seen: &AuditSample, before: &[u64], after: &[u64]) {
    for (session, (before, after)) in (0..).zip(before.iter().zip(after)) {
        let applied = seen.last.get(&session).copied().unwrap_or_default();
        let applied = u64::try_from(applied).expect("from 1");
        let in_range = before <= &applied && &applied <= after;
        assert!(
            in_range,
            "session {session}: {applied} of {before} to {after}"
        );
    }
}

/// Checks that a backup taken while the workload runs restores to a consistent state.
async fn check_backup_under_writes(from: Engine, to: Engine) {
    let Some(fixture) = CdcSetup::new(from, to).build().await else {
        return;
    };
    let (source, target) = (fixture.source.clone(), fixture.target.clone());
    let dir = &fixture.cluster.dir;
    let archive = format!("file://{}", dir.file("archive"));
    let copy = |verb: &[&str], state: &str| {
        let state = dir.file(state);
        let more = ["--state-dir", &state, "--progress", "none", "-o", "json"];
        Sterna::new(dir.path(), verb)
            .args(&more)
            .args(&["--partition-size", "128KiB"])
    };
    let workload = Workload::start(&source, WorkloadOptions::new(4)).await;
    workload.wait_commits(40).await;
    let before = workload.acknowledged();
    let backup = copy(&["backup", "create", &source.url, &archive], "there")
        .ok()
        .await;
    let (after, _) = workload.stop().await;
    let report = backup.json();
    assert!(report["report"]["position"].is_string(), "{report:#}");
    copy(&["restore", &archive, &target.url], "back").ok().await;
    assert_between(&assert_consistent(&target).await, &before, &after);
    fixture.discard().await;
}

/// Checks that the target has the source's final state if the workload stops during the copy.
async fn check_source_becoming_idle(from: Engine, to: Engine) {
    let Some(fixture) = CdcSetup::new(from, to).build().await else {
        return;
    };
    let (source, target) = (fixture.source.clone(), fixture.target.clone());
    let workload = Workload::start(&source, WorkloadOptions::new(3)).await;
    workload.wait_commits(20).await;
    let clone = command(&fixture, "asleep").env("STERNA_LOG", "warn");
    let hold = FaultHold::new();
    let clone = clone.env("STERNA_FAULT", &(hold.at("worker-before-prepare") + "@3"));
    let clone = clone.named("asleep").spawn();
    until(
        "the clone to pause at the fault point",
        secs(60),
        || async { clone.err().contains("fault point").then_some(()) },
    )
    .await;
    workload.wait_commits(60).await;
    workload.stop().await;
    hold.release();
    clone.finish(Duration::from_secs(240)).await.expect_ok();
    assert_consistent(&target).await;
    row_diff::assert_same(&source, &target, &[]).await;
    fixture.discard().await;
}

pairs! {
    mariadb: check_copy_under_writes, Mariadb, Mariadb;
    mysql9: check_copy_under_writes, Mysql9, Mysql9;
    postgres: check_copy_under_writes, PostgresPrepared, PostgresPrepared;
    sqlite: check_copy_under_writes, Sqlite, Sqlite;
    mariadb_to_postgres: check_copy_under_writes, Mariadb, PostgresPrepared;
    postgres_to_mariadb: check_copy_under_writes, PostgresPrepared, Mariadb;
    archive_of_mariadb: check_backup_under_writes, Mariadb, Mariadb;
    idle_source_mariadb: check_source_becoming_idle, Mariadb, Mariadb;
    idle_source_mysql9: check_source_becoming_idle, Mysql9, Mysql9;
    idle_source_postgres: check_source_becoming_idle, PostgresPrepared, PostgresPrepared;
    idle_source_sqlite: check_source_becoming_idle, Sqlite, Sqlite;
}
