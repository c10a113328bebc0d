//! Tests of the backup catalog: selecting the backup for a URL, completing or abandoning a backup,
//! and detecting corruption.

use std::path::Path;

use common::archive::{
    DataObject, FORMAT, Kind, MANIFEST, Manifest, Moment, SCHEMA, Source, Table, backup_name,
};
use common::code::Code;
use common::digest::Digest;
use common::id::{JobUid, Millis};
use common::schema::Engine;
use worker::connector::archive::Bucket;
use worker::connector::archive::check::{Depth, check};
use worker::connector::archive::shelf::{self, State};

use super::s3::S3;
use super::{open, text};

const DAY: u64 = 86_400_000;

fn name(day: u64) -> String {
    backup_name(
        Millis(day * DAY),
        &JobUid(format!("{day:032x}").chars().rev().collect()),
    )
}

/// Writes a backup of one table without publishing its manifest.
async fn written(archive: &Bucket, day: u64) -> (Bucket, Manifest) {
    let backup = archive.within(&name(day));
    let schema = backup.write(SCHEMA, text("{}")).await.expect("written");
    let stored = backup.write("data/orders/0.parquet", text("rows")).await;
    let object = DataObject {
        stored: stored.expect("written"),
        rows: 2,
        digest: Digest::default(),
        exact: 0,
    };
    let manifest = Manifest {
        format: FORMAT,
        sterna: "0.1.0".to_owned(),
        kind: Kind::Full,
        parent: None,
        job: format!("{day:032}"),
        began: Moment::default(),
        ended: Moment::default(),
        source: Source {
            engine: Engine::Sqlite,
            version: "3".to_owned(),
            identity: None,
            database: None,
            scope: None,
        },
        from: None,
        to: None,
        until: None,
        schema,
        tables: vec![Table {
            name: "orders".to_owned(),
            rows: 2,
            objects: vec![object],
        }],
        transactions: Vec::new(),
        notes: Vec::new(),
    };
    (backup, manifest)
}

fn folder(path: &Path) -> Bucket {
    let url = url::Url::from_file_path(path).expect("an absolute path");
    open(url.as_str())
}

#[tokio::test]
async fn the_newest_whole_backup_is_what_an_archive_means() {
    let place = tempfile::tempdir().expect("a folder");
    let archive = folder(place.path());
    let nothing = shelf::choose(&archive).await.expect_err("the archive is empty");
    assert_eq!(nothing.failure.code, Code::NoSuchBackup);
    for day in 1..=3 {
        let (backup, manifest) = written(&archive, day).await;
        if day < 3 {
            shelf::publish(&backup, &manifest).await.expect("whole");
            shelf::publish(&backup, &manifest)
                .await
                .expect("repeatable");
        }
    }
    std::fs::create_dir(place.path().join("lost+found")).expect("made");
    let (_, newest, manifest) = shelf::choose(&archive).await.expect("two backups are complete");
    assert_eq!((newest, manifest.rows()), (name(2), 2));
    let (_, said, _) = shelf::choose(&archive.within(&name(1)))
        .await
        .expect("the backup is complete");
    assert_eq!(said, name(1));
    // A point-in-time restore can need an earlier backup than the one that the URL names.
    let beside = shelf::chain(&archive.within(&name(2)), &name(1)).await;
    assert_eq!(beside.expect("the backup is complete")[0].name, name(1));
    let open = shelf::choose(&archive.within(&name(3)))
        .await
        .expect_err("it isn't");
    assert_eq!(open.failure.code, Code::NoSuchBackup);
    let found = shelf::backups(&archive).await.expect("listed");
    let whole = found.iter().map(|one| matches!(one.state, State::Whole(_)));
    assert_eq!(whole.collect::<Vec<_>>(), [true, true, false]);
    // A corrupt backup must not be silently skipped in favor of an older one.
    std::fs::write(place.path().join(name(2)).join(MANIFEST), "{").expect("written");
    let damaged = shelf::choose(&archive).await.expect_err("it can't be read");
    assert_eq!(damaged.failure.code, Code::ArchiveDamaged);
}

#[tokio::test]
async fn the_newest_backup_is_the_one_with_the_latest_changes() {
    let place = tempfile::tempdir().expect("a folder");
    let archive = folder(place.path());
    // The third backup started and finished while the second was running.
    for (day, ended) in [(1, 2), (2, 9), (3, 4)] {
        let (backup, mut manifest) = written(&archive, day).await;
        manifest.ended = Moment(Millis(ended * DAY));
        shelf::publish(&backup, &manifest).await.expect("whole");
    }
    let (_, newest, _) = shelf::choose(&archive).await.expect("complete backups exist");
    assert_eq!(newest, name(2));
    // An incremental backup is newer than its parent, even if its machine's clock is behind.
    let (backup, mut manifest) = written(&archive, 4).await;
    manifest.began = Moment(Millis(8 * DAY));
    (manifest.kind, manifest.parent) = (Kind::Incremental, Some(name(2)));
    shelf::publish(&backup, &manifest).await.expect("whole");
    let (_, newest, _) = shelf::choose(&archive).await.expect("complete backups exist");
    assert_eq!(newest, name(4));
}

#[tokio::test]
async fn a_backup_is_finished_or_given_up_never_both() {
    let place = tempfile::tempdir().expect("a folder");
    let archive = folder(place.path());
    let (backup, manifest) = written(&archive, 1).await;
    assert!(
        shelf::give_up(&archive, &name(1), Millis(9))
            .await
            .expect("settled")
    );
    assert!(
        shelf::give_up(&archive, &name(1), Millis(10))
            .await
            .expect("repeatable")
    );
    let late = shelf::publish(&backup, &manifest)
        .await
        .expect_err("too late");
    assert!(late.failure.what.contains("given up"), "{late}");
    shelf::sweep(&archive, &name(1)).await.expect("removed");
    let late = shelf::publish(&backup, &manifest)
        .await
        .expect_err("the backup's objects were deleted");
    assert_eq!(late.failure.code, Code::ArchiveDamaged);

    let (backup, manifest) = written(&archive, 2).await;
    shelf::publish(&backup, &manifest).await.expect("whole");
    assert!(
        !shelf::give_up(&archive, &name(2), Millis(9))
            .await
            .expect("settled")
    );
    let checked = check(&backup, &manifest, Depth::default())
        .await
        .expect("looked at");
    assert!(checked.damages.is_empty() && checked.read == 0);
    shelf::delete(&archive, &name(2)).await.expect("removed");
    assert_eq!(archive.folders().await.expect("listed"), [name(1)]);
}

#[tokio::test]
async fn a_flipped_bit_and_a_missing_object_are_found() {
    let place = tempfile::tempdir().expect("a folder");
    let archive = folder(place.path());
    let (backup, manifest) = written(&archive, 1).await;
    let object = place.path().join(name(1)).join("data/orders/0.parquet");
    std::fs::write(&object, "rowt").expect("written");
    let sizes = check(&backup, &manifest, Depth::default())
        .await
        .expect("looked at");
    assert!(sizes.damages.is_empty(), "the object's size is unchanged");
    let all = Depth {
        permille: 1_000,
        seed: 1,
    };
    let read = check(&backup, &manifest, all).await.expect("read");
    assert_eq!((read.read, read.damages.len()), (2, 1));
    assert_eq!(read.damages[0].table.as_deref(), Some("orders"));
    std::fs::remove_file(&object).expect("removed");
    let gone = check(&backup, &manifest, Depth::default())
        .await
        .expect("looked at");
    assert_eq!(gone.damages[0].what, "is missing");
}

/// S3 returns at most 1,000 keys per list request.
#[tokio::test]
async fn a_long_list_of_backups_is_whole() {
    let place = tempfile::tempdir().expect("a folder");
    let Some(server) = S3::start(place.path()) else {
        return;
    };
    let archive = open(&S3::url(server.port, "shop"));
    let (backup, manifest) = written(&archive, 1).await;
    shelf::publish(&backup, &manifest).await.expect("whole");
    // The test server stores each object as a file.
    let manifest = server.folder().join("shop").join(name(1)).join(MANIFEST);
    for day in 2..=1_100 {
        let backup = server.folder().join("shop").join(name(day));
        std::fs::create_dir(&backup).expect("made");
        std::fs::copy(&manifest, backup.join(MANIFEST)).expect("copied");
    }
    let found = shelf::backups(&archive).await.expect("listed");
    assert_eq!(found.len(), 1_100);
    assert_eq!(found[1_099].name, name(1_100));
    assert!({ found.iter() }.all(|one| matches!(one.state, State::Whole(_))));
    assert_eq!(archive.list("").await.expect("listed").len(), 1_102);
}
