//! Archives that mix sources and table selections.

use serde_json::Value;
use sha2::{Digest, Sha256};
use test_support::data::dataset::sqlite_exec;
use test_support::oracle::assert_equal;

use super::BackupFixture;

/// Edits a manifest and renews its last key, the checksum of all preceding lines.
fn edit_manifest(fixture: &BackupFixture, backup: &str, edit: impl FnOnce(&mut Value)) {
    let path = fixture.manifest_path(backup);
    let text = std::fs::read(&path).expect("readable");
    let mut manifest: Value = serde_json::from_slice(&text).expect("valid");
    manifest
        .as_object_mut()
        .expect("an object")
        .remove("sha256");
    edit(&mut manifest);
    let body = format!("{manifest:#}").replace("\n}", ",\n");
    let checksum = hex::encode(Sha256::digest(&body));
    let text = format!("{body}  \"sha256\": \"{checksum}\"\n}}\n");
    std::fs::write(path, text).expect("writable");
}

#[tokio::test(flavor = "multi_thread")]
async fn retention_applies_per_source_and_selection() {
    let fixture = BackupFixture::new().await;
    let other = fixture.dir.file("other.db");
    std::fs::copy(fixture.dir.file("shop.db"), &other).expect("copied");
    let complete = fixture.back_up_on(1, &fixture.source, &[]).await;
    let expired = fixture
        .back_up_on(2, &fixture.source, &["-t", "items"])
        .await;
    let partial = fixture
        .back_up_on(3, &fixture.source, &["-t", "items"])
        .await;
    let foreign = fixture.back_up_on(4, &format!("sqlite:{other}"), &[]).await;
    let last = ["--keep-last", "1"];
    assert_eq!(fixture.prune(&last).await, [expired]);
    let copy = format!("sqlite:{}", fixture.dir.file("copy.db"));
    let restore = || fixture.sterna_json(&["restore", &fixture.archive, &copy]);
    let guessed = restore().run().await;
    assert!(
        guessed.code == 8 && guessed.stderr.contains("ST5005"),
        "{guessed}"
    );
    restore().args(&["--backup", &complete]).ok().await;

    // Backups that record no scope are displaced only by one that has all of their tables.
    std::fs::remove_dir_all(fixture.dir.file(&format!("archive/{foreign}"))).expect("removed");
    for backup in [&complete, &partial] {
        edit_manifest(&fixture, backup, |manifest| {
            manifest["source"]["scope"] = Value::Null
        });
    }
    assert!(fixture.prune(&last).await.is_empty());
    fixture.back_up_on(5, &fixture.source, &[]).await;
    assert_eq!(fixture.prune(&last).await, [complete, partial]);
}

#[tokio::test(flavor = "multi_thread")]
async fn restore_takes_the_latest_backup_that_has_the_requested_tables() {
    let fixture = BackupFixture::new().await;
    let url = |name: &str| format!("sqlite:{}", fixture.dir.file(name));
    let restore = |name: &str| fixture.sterna_json(&["restore", &fixture.archive, &url(name)]);
    let complete = fixture.back_up_on(1, &fixture.source, &[]).await;
    std::fs::copy(fixture.dir.file("shop.db"), fixture.dir.file("before.db")).expect("copied");
    sqlite_exec(
        &fixture.dir.file("shop.db"),
        "DELETE FROM items WHERE id > 1",
    )
    .await;
    fixture
        .back_up_on(2, &fixture.source, &["-t", "items"])
        .await;

    restore("all.db").ok().await;
    assert_equal(&url("before.db"), &url("all.db")).await;
    restore("items.db").args(&["-t", "items"]).ok().await;
    sqlite_exec(&fixture.dir.file("shop.db"), "DROP TABLE orders").await;
    assert_equal(&fixture.source, &url("items.db")).await;

    edit_manifest(&fixture, &complete, |manifest| {
        manifest["until"] = "2020-01-01T00:00:00Z".into()
    });
    let stale = restore("stale.db").run().await;
    assert!(
        stale.code == 8 && stale.stderr.contains("ST5005"),
        "{stale}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn keep_within_refuses_the_unit_m() {
    let fixture = BackupFixture::new().await;
    let older = fixture.back_up_on(1, &fixture.source, &[]).await;
    fixture.back_up_on(2, &fixture.source, &[]).await;
    for (within, is_refused) in [
        ("6m", true),
        ("1y6m", true),
        ("6min", false),
        ("6months", false),
    ] {
        let prune = [
            "backup",
            "prune",
            &fixture.archive,
            "-n",
            "--keep-within",
            within,
        ];
        let pruned = fixture.sterna(&prune).run().await;
        assert_eq!(pruned.code, if is_refused { 2 } else { 0 }, "{pruned}");
    }
    assert!(
        fixture
            .prune(&["--keep-within", "6months"])
            .await
            .is_empty()
    );
    assert_eq!(fixture.prune(&["--keep-within", "6min"]).await, [older]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_backup_with_a_wrong_clock_does_not_stay_the_latest() {
    let fixture = BackupFixture::new().await;
    let ahead = fixture.back_up_on(9, &fixture.source, &[]).await;
    edit_manifest(&fixture, &ahead, |manifest| {
        for key in ["began", "ended", "rank"] {
            manifest[key] = "2099-01-01T00:00:00Z".into();
        }
    });
    sqlite_exec(&fixture.dir.file("shop.db"), "DELETE FROM items").await;
    fixture.back_up_on(1, &fixture.source, &[]).await;
    let copy = format!("sqlite:{}", fixture.dir.file("copy.db"));
    fixture
        .sterna_json(&["restore", &fixture.archive, &copy])
        .ok()
        .await;
    assert_equal(&fixture.source, &copy).await;
    assert_eq!(fixture.prune(&["--keep-last", "1"]).await, [ahead]);
}
