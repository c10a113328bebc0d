//! Archives that mix sources and table selections.

use common::archive::Manifest;
use test_support::data::dataset::sqlite_exec;
use test_support::oracle::assert_equal;

use super::BackupFixture;

fn edit_manifest(scene: &BackupFixture, backup: &str, edit: impl FnOnce(&mut Manifest)) {
    let path = scene.manifest_path(backup);
    let text = std::fs::read(&path).expect("readable");
    let mut manifest = Manifest::parse(backup, &text).expect("valid");
    edit(&mut manifest);
    std::fs::write(path, manifest.to_text()).expect("writable");
}

#[tokio::test(flavor = "multi_thread")]
async fn retention_applies_per_source_and_selection() {
    let scene = BackupFixture::new().await;
    let other = scene.dir.file("other.db");
    std::fs::copy(scene.dir.file("shop.db"), &other).expect("copied");
    let complete = scene.back_up_on(1, &scene.source, &[]).await;
    let expired = scene.back_up_on(2, &scene.source, &["-t", "items"]).await;
    let partial = scene.back_up_on(3, &scene.source, &["-t", "items"]).await;
    let foreign = scene.back_up_on(4, &format!("sqlite:{other}"), &[]).await;
    let last = ["--keep-last", "1"];
    assert_eq!(scene.prune(&last).await, [expired]);

    // Backups that record no scope are displaced only by one that has all of their tables.
    std::fs::remove_dir_all(scene.dir.file(&format!("archive/{foreign}"))).expect("removed");
    for backup in [&complete, &partial] {
        edit_manifest(&scene, backup, |manifest| manifest.source.scope = None);
    }
    assert!(scene.prune(&last).await.is_empty());
    scene.back_up_on(5, &scene.source, &[]).await;
    assert_eq!(scene.prune(&last).await, [complete, partial]);
}

#[tokio::test(flavor = "multi_thread")]
async fn restore_takes_the_latest_backup_that_has_the_requested_tables() {
    let scene = BackupFixture::new().await;
    let url = |name: &str| format!("sqlite:{}", scene.dir.file(name));
    let restore = |name: &str| scene.sterna_json(&["restore", &scene.archive, &url(name)]);
    let complete = scene.back_up_on(1, &scene.source, &[]).await;
    std::fs::copy(scene.dir.file("shop.db"), scene.dir.file("before.db")).expect("copied");
    sqlite_exec(&scene.dir.file("shop.db"), "DELETE FROM items WHERE id > 1").await;
    scene.back_up_on(2, &scene.source, &["-t", "items"]).await;

    restore("all.db").ok().await;
    assert_equal(&url("before.db"), &url("all.db")).await;
    restore("items.db").args(&["-t", "items"]).ok().await;
    sqlite_exec(&scene.dir.file("shop.db"), "DROP TABLE orders").await;
    assert_equal(&scene.source, &url("items.db")).await;

    edit_manifest(&scene, &complete, |manifest| {
        manifest.until = "2020-01-01".parse().ok()
    });
    let stale = restore("stale.db").run().await;
    assert!(
        stale.code == 8 && stale.stderr.contains("ST5005"),
        "{stale}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn keep_within_warns_that_m_means_minutes() {
    let scene = BackupFixture::new().await;
    let older = scene.back_up_on(1, &scene.source, &[]).await;
    scene.back_up_on(2, &scene.source, &[]).await;
    for (within, warns) in [
        ("6m", true),
        ("1y6m", true),
        ("6min", false),
        ("6months", false),
    ] {
        let prune = [
            "backup",
            "prune",
            &scene.archive,
            "-n",
            "--keep-within",
            within,
        ];
        let pruned = scene.sterna(&prune).ok().await;
        assert_eq!(pruned.stderr.contains("minutes"), warns, "{pruned}");
    }
    assert!(scene.prune(&["--keep-within", "6months"]).await.is_empty());
    assert_eq!(scene.prune(&["--keep-within", "6m"]).await, [older]);
}
