//! Recovery from a backup or restore that cannot be resumed because the source schema changed or
//! its files were removed. Running the same command again starts over.

use super::Scene;
use crate::archived::archive;
use crate::harness::hold::Hold;
use crate::harness::lab::{Kind, Lab};
use crate::harness::oracle::values;
use crate::harness::process::Sterna;
use crate::harness::wait::secs;

async fn altered(kind: Kind, point: &str, statement: &str) {
    let lab = Lab::new(&[kind]).await.expect("never off");
    let source = lab.database(kind, "src").await;
    let (archive, target) = (archive(&lab, kind), lab.database(kind, "copy").await);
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
    let (first, hold) = (backup().env("STERNA_LOG", "warn"), Hold::new());
    let mut first = first.env("STERNA_FAULT", &hold.at_each(point)).spawn();
    first.says("fault point stalls", secs(60)).await;
    source.exec(&[statement]).await;
    hold.let_go();
    let lost = first.finish(secs(150)).await;
    let is_told = lost.stderr.contains("begins a new backup") && !lost.stderr.contains("reload");
    assert!(lost.code == 1 && is_told, "{lost}");
    backup().ok().await;
    lab.copy(&archive, &target, &[]).await;
    values::assert_same(&source, &target, &[]).await;
    let has_table = target.says("SELECT count(*) = 1 FROM t").await.is_ok();
    assert_eq!(has_table, !statement.starts_with("DROP"));
    lab.no_leftovers(&source).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_same_command_makes_a_new_backup_after_a_table_was_altered() {
    let wider = "ALTER TABLE t ADD w int DEFAULT 5";
    altered(Kind::Mariadb, "worker-before-begin", "DROP TABLE t").await;
    altered(Kind::Postgres, "worker-before-commit", wider).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_backup_whose_beginning_was_removed_is_made_anew_in_the_same_run() {
    for point in ["worker-before-begin", "verify-midway"] {
        let (scene, hold) = (Scene::new().await, Hold::new());
        let first = scene.copy(&["backup", "create", &scene.source, &scene.archive]);
        let first = first.env("STERNA_LOG", "warn");
        let mut first = first.env("STERNA_FAULT", &hold.at_each(point)).spawn();
        first.says("fault point stalls", secs(60)).await;
        first.kill().await;
        for begun in std::fs::read_dir(scene.dir.file("archive")).expect("the archive exists") {
            std::fs::remove_dir_all(begun.expect("listed").path()).expect("removed");
        }
        scene.back_up().await;
        let same = ["verify", &scene.source, &scene.archive];
        scene.sterna(&same).ok().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restore_whose_backup_was_removed_begins_anew() {
    let (scene, hold) = (Scene::new().await, Hold::new());
    let old = scene.back_up().await;
    let target = format!("sqlite:{}", scene.dir.file("copy.db"));
    let words = ["restore", &scene.archive, &target];
    let restore = || scene.copy(&words);
    let (first, held) = (restore().env("STERNA_LOG", "warn"), "worker-before-begin");
    let mut first = first.env("STERNA_FAULT", &hold.at_each(held)).spawn();
    first.says("fault point stalls", secs(60)).await;
    first.kill().await;
    scene.back_up().await;
    std::fs::remove_dir_all(scene.dir.file(&format!("archive/{old}"))).expect("removed");
    let lost = restore().run().await;
    let is_told = lost.stderr.contains("ST5003") && lost.stderr.contains("begins anew");
    assert!(is_told, "{lost}");
    restore().args(&["--target-mode", "recreate"]).ok().await;
    scene.sterna(&["verify", &scene.source, &target]).ok().await;
}
