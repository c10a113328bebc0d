//! The life cycle of a backup: create, list, show, restore, check and prune.

use std::path::PathBuf;
use std::time::UNIX_EPOCH;

use serde_json::Value;
use test_support::oracle::assert_equal;
use test_support::wait::{secs, until};

use super::BackupFixture;

/// Returns the data files of `table` in `backup`.
pub fn table_data_files(fixture: &BackupFixture, backup: &str, table: &str) -> Vec<PathBuf> {
    let data = PathBuf::from(fixture.dir.file("archive"))
        .join(backup)
        .join("data");
    let folders = std::fs::read_dir(data).expect("the backup has data");
    let own = |folder: &PathBuf| {
        let name = folder.file_name().and_then(|name| name.to_str());
        name.is_some_and(|name| name.starts_with(&format!("{table}-")))
    };
    let folder = { folders.flatten() }.map(|entry| entry.path()).find(own);
    let files = std::fs::read_dir(folder.expect("the table has a folder"))
        .expect("the table's folder is readable");
    files.flatten().map(|entry| entry.path()).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn backup_is_created_listed_and_restored() {
    let fixture = BackupFixture::new().await;
    let empty = fixture
        .sterna(&["backup", "list", &fixture.archive])
        .run()
        .await;
    assert_eq!(
        empty.code, 8,
        "the archive folder does not exist yet: {empty}"
    );
    let name = fixture.back_up().await;
    let list = ["backup", "list", &fixture.archive, "-o", "json"];
    let listed = fixture.sterna(&list).ok().await.json();
    let backup = &listed["backups"][0];
    assert_eq!(
        (&backup["backup"], &backup["state"]),
        (&Value::from(&*name), &"full".into())
    );
    assert_eq!(
        (&backup["tables"], &backup["rows"]),
        (&2.into(), &6_000.into())
    );
    let shown = fixture
        .sterna(&["backup", "show", &fixture.archive])
        .ok()
        .await;
    for word in [name.as_str(), "orders", "3 000", "SQLite"] {
        assert!(shown.stdout.contains(word), "{word}: {shown}");
    }
    let copy = format!("sqlite:{}", fixture.dir.file("copy.db"));
    fixture
        .sterna_json(&["restore", &fixture.archive, &copy])
        .ok()
        .await;
    assert_equal(&fixture.source, &copy).await;
    let none = [
        "restore",
        &fixture.archive,
        &copy,
        "--backup",
        "2026-12-18T170000Z-00000000",
    ];
    let none = fixture.sterna_json(&none).run().await;
    assert_eq!(none.code, 6, "{none}");
}

#[tokio::test(flavor = "multi_thread")]
async fn check_reports_damaged_and_restorable_tables() {
    let fixture = BackupFixture::new().await;
    let name = fixture.back_up().await;
    let check = |more: &[&str]| {
        let words = ["backup", "check", &fixture.archive, "-o", "json"];
        fixture.sterna(&words).args(more).run()
    };
    let intact = check(&["--read-data", "100%"]).await;
    assert_eq!(intact.code, 0, "{intact}");
    // Flip one bit, so that the file size stays correct.
    let file = table_data_files(&fixture, &name, "orders")
        .pop()
        .expect("the table has a data file");
    let mut data = std::fs::read(&file).expect("readable");
    let middle = data.len() / 2;
    data[middle] ^= 1;
    std::fs::write(&file, data).expect("writable");
    assert_eq!(check(&[]).await.code, 0);
    let damaged = check(&["--read-data", "100%"]).await;
    assert_eq!(damaged.code, 12, "{damaged}");
    let found = damaged.json();
    assert_eq!(found["backups"][0]["damages"][0]["table"], "orders");
    assert_eq!(
        found["backups"][0]["restorable"],
        serde_json::json!(["items"])
    );
    assert!(
        damaged.stderr.contains("ST5001") && damaged.stderr.contains("-x orders"),
        "{damaged}"
    );
    // Only the intact table can be restored.
    let copy = format!("sqlite:{}", fixture.dir.file("copy.db"));
    let all = fixture
        .sterna_json(&["restore", &fixture.archive, &copy])
        .run()
        .await;
    assert!(all.code == 12 && all.stderr.contains("orders"), "{all}");
    let rest = format!("sqlite:{}", fixture.dir.file("rest.db"));
    fixture
        .sterna_json(&["restore", &fixture.archive, &rest, "-x", "orders"])
        .ok()
        .await;
    // For a manifest in a newer format, only the version that wrote it is reported.
    let manifest = fixture
        .dir
        .path()
        .join("archive")
        .join(&name)
        .join("manifest.json");
    std::fs::write(manifest, r#"{"format": 99, "sterna": "9.9.9"}"#).expect("writable");
    let newer = check(&[]).await;
    assert!(newer.code == 8 && newer.stderr.contains("9.9.9"), "{newer}");
}

#[tokio::test(flavor = "multi_thread")]
async fn prune_removes_expired_and_abandoned_backups() {
    let fixture = BackupFixture::new().await;
    let older = fixture.back_up().await;
    // Backups started in the same second have no defined order.
    let second = || UNIX_EPOCH.elapsed().expect("a clock").as_secs();
    let created_at = second();
    let next = || async move { (second() > created_at).then_some(()) };
    until("the next second", secs(5), next).await;
    let names = [older, fixture.back_up().await];
    // Simulate an unfinished backup of an abandoned job.
    let unfinished = fixture
        .dir
        .path()
        .join("archive/2020-01-01T000000Z-0badcafe");
    std::fs::create_dir_all(unfinished.join("job")).expect("made");
    std::fs::write(unfinished.join("job/open"), "{}").expect("written");
    let prune = |more: &[&str]| {
        let words = [
            "backup",
            "prune",
            &fixture.archive,
            "--keep-last",
            "1",
            "-o",
            "json",
        ];
        fixture.sterna(&words).args(more).ok()
    };
    let removed = |found: &Value| -> Vec<String> {
        let all = found["backups"].as_array().expect("a list").iter();
        let removed = all.filter(|backup| backup["removed"] == true);
        removed
            .map(|backup| backup["backup"].as_str().expect("a name").to_owned())
            .collect()
    };
    // The unfinished backup is kept because it was modified recently.
    let shown = prune(&["--dry-run"]).await.json();
    assert_eq!(removed(&shown), [names[0].clone()]);
    assert!(fixture.dir.path().join("archive").join(&names[0]).exists());
    let done = prune(&["--unfinished-after", "0s"]).await.json();
    assert_eq!(removed(&done), ["2020-01-01T000000Z-0badcafe", &names[0]]);
    assert!(!fixture.dir.path().join("archive").join(&names[0]).exists());
    assert!(!unfinished.join("job/open").exists());
    let copy = format!("sqlite:{}", fixture.dir.file("copy.db"));
    fixture
        .sterna_json(&["restore", &fixture.archive, &copy])
        .ok()
        .await;
    assert_equal(&fixture.source, &copy).await;
}
