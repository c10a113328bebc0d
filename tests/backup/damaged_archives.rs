//! A damaged backup is detected before `restore` or `prune` destroys anything, and never aborts the process.

use std::path::{Path, PathBuf};

use test_support::test_env::{Database, Kind, TestEnv};

use super::BackupFixture;
use super::commands::table_data_files;

fn flip_bit(file: &Path) {
    let mut data = std::fs::read(file).expect("readable");
    let middle = data.len() / 2;
    data[middle] ^= 1;
    std::fs::write(file, data).expect("writable");
}

fn data_file(fixture: &BackupFixture, backup: &str) -> PathBuf {
    table_data_files(fixture, backup, "orders")
        .pop()
        .expect("a file")
}

#[tokio::test(flavor = "multi_thread")]
async fn restore_checks_the_archive_before_it_drops_anything() {
    let kinds = [Kind::Sqlite, Kind::Mariadb, Kind::Postgres];
    let lab = TestEnv::new(&kinds).await.expect("available");
    let fixture = BackupFixture::new().await;
    let archive = Database {
        kind: Kind::Sqlite,
        url: fixture.archive.clone(),
        name: String::new(),
    };
    let source = lab.database(Kind::Sqlite, "source").await;
    let table = [
        "CREATE TABLE orders (id bigint NOT NULL PRIMARY KEY)",
        "INSERT INTO orders VALUES (1)",
    ];
    source.exec(&table).await;
    let file = data_file(&fixture, &fixture.back_up_on(1, &source.url, &[]).await);
    flip_bit(&file);
    for (kind, mode) in kinds.into_iter().zip(["recreate", "recreate", "truncate"]) {
        let live = lab.database(kind, "live").await;
        live.exec(&table).await;
        let failed = lab
            .clone(&archive, &live, &["--target-mode", mode])
            .run()
            .await;
        assert_eq!(failed.code, 12, "{failed}");
        assert_eq!(
            live.query_bool("SELECT count(*) = 1 FROM orders").await,
            Ok(true)
        );
        lab.no_leftovers(&live).await;
    }
    // A missing file stops any restore before it creates a table.
    std::fs::remove_file(file).expect("removed");
    let empty = lab.database(Kind::Postgres, "empty").await;
    let failed = lab.clone(&archive, &empty, &[]).run().await;
    assert_eq!(failed.code, 12, "{failed}");
    assert_eq!(
        empty
            .query_bool("SELECT to_regclass('orders') IS NULL")
            .await,
        Ok(true)
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_damaged_backup_does_not_displace_a_good_one() {
    let fixture = BackupFixture::new().await;
    let mut names = Vec::new();
    for day in 1..=4 {
        names.push(fixture.back_up_on(day, &fixture.source, &[]).await);
    }
    flip_bit(&data_file(&fixture, &names[2]));
    assert!(
        fixture
            .prune(&["--keep-last", "3", "--verify-all"])
            .await
            .is_empty()
    );
    std::fs::remove_file(data_file(&fixture, &names[3])).expect("removed");
    assert_eq!(fixture.prune(&["--keep-last", "1"]).await, names[..1]);
    fixture.back_up_on(5, &fixture.source, &[]).await;
    assert_eq!(fixture.prune(&["--keep-last", "1"]).await, names[1..]);
}

#[tokio::test(flavor = "multi_thread")]
async fn oversized_files_are_rejected_without_being_read() {
    let fixture = BackupFixture::new().await;
    let name = fixture.back_up().await;
    for path in [
        data_file(&fixture, &name),
        fixture.manifest_path(&name).into(),
    ] {
        // Sparse, and larger than any machine's memory.
        let file = std::fs::File::options().write(true).open(path);
        file.expect("writable").set_len(1 << 42).expect("extended");
        let verified = fixture
            .sterna(&["verify", &fixture.source, &fixture.archive])
            .run()
            .await;
        assert_eq!(verified.code, 12, "{verified}");
    }
    let listed = fixture
        .sterna(&["backup", "list", &fixture.archive, "-o", "json"])
        .ok()
        .await;
    assert_eq!(listed.json()["backups"][0]["state"], "unreadable");
}

#[tokio::test(flavor = "multi_thread")]
async fn check_fails_when_nothing_can_be_restored() {
    let fixture = BackupFixture::new().await;
    std::fs::remove_file(fixture.manifest_path(&fixture.back_up().await)).expect("removed");
    let checked = fixture
        .sterna(&["backup", "check", &fixture.archive])
        .run()
        .await;
    assert_eq!(checked.code, 6, "{checked}");
}

#[tokio::test(flavor = "multi_thread")]
async fn an_unreadable_backup_stops_a_guess_but_no_other_backup() {
    let fixture = BackupFixture::new().await;
    let damaged = fixture.back_up_on(1, &fixture.source, &[]).await;
    std::fs::write(fixture.manifest_path(&damaged), "{").expect("writable");
    let intact = fixture.back_up().await;
    let target = format!("sqlite:{}", fixture.dir.file("restored.db"));
    let restore = || fixture.sterna(&["restore", &fixture.archive, &target]);
    let refused = restore().run().await;
    assert_eq!(refused.code, 12, "{refused}");
    restore().args(&["--backup", &intact]).ok().await;
}
