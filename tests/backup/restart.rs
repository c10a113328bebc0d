//! Recovery from a backup or restore that cannot be resumed because the source schema changed or
//! its files were removed. The same run or the next one starts over.

use test_support::oracle::row_diff;
use test_support::processes::fault_hold::FaultHold;
use test_support::processes::sterna_command::Sterna;
use test_support::test_env::{Kind, TestEnv};
use test_support::wait::secs;

use super::BackupFixture;
use super::restore::round_trip::local_archive;

async fn check_backup_after_ddl(kind: Kind, point: &str, statement: &str) {
    let lab = TestEnv::new(&[kind]).await.expect("available");
    let source = lab.database(kind, "src").await;
    let (archive, target) = (local_archive(&lab, kind), lab.database(kind, "copy").await);
    source
        .exec(&[
            "CREATE TABLE t (id int PRIMARY KEY, v int)",
            "CREATE TABLE u (id int PRIMARY KEY)",
            "INSERT INTO t VALUES (1, 1)",
        ])
        .await;
    let state = lab.dir.file("state");
    let create = ["backup", "create", &source.url, &archive.url];
    let backup = || Sterna::new(lab.dir.path(), &create).args(&["--state-dir", &state]);
    let (first, hold) = (backup().env("STERNA_LOG", "warn"), FaultHold::new());
    let mut first = first.env("STERNA_FAULT", &hold.at_each(point)).spawn();
    first.wait_output("fault point stalls", secs(60)).await;
    source.exec(&[statement]).await;
    hold.release();
    let ended = first.finish(secs(150)).await;
    let is_reported =
        ended.stderr.contains("backup cannot be finished") && !ended.stderr.contains("reload");
    assert!(ended.code == 0 && is_reported, "{ended}");
    lab.copy(&archive, &target, &[]).await;
    row_diff::assert_same(&source, &target, &[]).await;
    let has_table = target
        .query_bool("SELECT count(*) = 1 FROM t")
        .await
        .is_ok();
    assert_eq!(has_table, !statement.starts_with("DROP"));
    lab.no_leftovers(&source).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_backup_starts_over_after_ddl() {
    let wider = "ALTER TABLE t ADD w int DEFAULT 5";
    check_backup_after_ddl(Kind::Mariadb, "worker-before-begin", "DROP TABLE t").await;
    check_backup_after_ddl(Kind::Postgres, "worker-before-commit", wider).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn backup_restarts_if_its_partial_files_were_removed() {
    for point in ["worker-before-begin", "verify-midway"] {
        let (fixture, hold) = (BackupFixture::new().await, FaultHold::new());
        let first = fixture.sterna_json(&["backup", "create", &fixture.source, &fixture.archive]);
        let first = first.env("STERNA_LOG", "warn");
        let mut first = first.env("STERNA_FAULT", &hold.at_each(point)).spawn();
        first.wait_output("fault point stalls", secs(60)).await;
        first.kill().await;
        for partial in std::fs::read_dir(fixture.dir.file("archive")).expect("the archive exists") {
            std::fs::remove_dir_all(partial.expect("listed").path()).expect("removed");
        }
        fixture.back_up().await;
        let same = ["verify", &fixture.source, &fixture.archive];
        fixture.sterna(&same).ok().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn restore_restarts_if_its_backup_was_removed() {
    let (fixture, hold) = (BackupFixture::new().await, FaultHold::new());
    let old = fixture.back_up().await;
    let target = format!("sqlite:{}", fixture.dir.file("copy.db"));
    let words = ["restore", &fixture.archive, &target];
    let restore = || fixture.sterna_json(&words);
    let (first, held) = (restore().env("STERNA_LOG", "warn"), "worker-before-begin");
    let mut first = first.env("STERNA_FAULT", &hold.at_each(held)).spawn();
    first.wait_output("fault point stalls", secs(60)).await;
    first.kill().await;
    fixture.back_up().await;
    std::fs::remove_dir_all(fixture.dir.file(&format!("archive/{old}"))).expect("removed");
    let lost = restore().run().await;
    let is_reported = lost.stderr.contains("ST5003")
        && lost
            .stderr
            .contains("restarts from a backup that still exists");
    assert!(is_reported, "{lost}");
    restore().args(&["--target-mode", "recreate"]).ok().await;
    fixture
        .sterna(&["verify", &fixture.source, &target])
        .ok()
        .await;
}
