//! Tests of the backup catalog: selecting the backup for a URL, completing or abandoning a backup,
//! and detecting corruption.

use std::path::Path;

use common::archive::{
    ArchiveTimestamp, BackupKind, BackupSource, DataObject, MANIFEST_FILE, MANIFEST_FORMAT,
    Manifest, ManifestTable, SCHEMA_FILE, backup_name,
};
use common::base::error_code::Code;
use common::base::id::{JobUid, Millis};
use common::row::digest::Digest;
use common::schema::Engine;
use connector_archive::StoreFolder;
use connector_archive::backup::backup_catalog::{self, BackupState};
use connector_archive::restore::integrity_check::{ChecksumSample, check_integrity};
use test_support::servers::s3::S3;

use crate::{open_archive, text};

const DAY_MS: u64 = 86_400_000;

fn name_for_day(day: u64) -> String {
    backup_name(
        Millis(day * DAY_MS),
        &JobUid(format!("{day:032x}").chars().rev().collect()),
    )
}

/// Writes a backup of one table without publishing its manifest.
async fn write_backup(archive: &StoreFolder, day: u64) -> (StoreFolder, Manifest) {
    let backup = archive.within(&name_for_day(day));
    let schema = backup
        .write(SCHEMA_FILE, text("{}"))
        .await
        .expect("written");
    let stored = backup.write("data/orders/0.parquet", text("rows")).await;
    let object = DataObject {
        stored: stored.expect("written"),
        rows: 2,
        digest: Digest::default(),
        exact: 0,
    };
    let manifest = Manifest {
        superseded_by: None,
        table_changes: Default::default(),
        format: MANIFEST_FORMAT,
        sterna: "0.1.0".to_owned(),
        kind: BackupKind::Full,
        parent: None,
        job: format!("{day:032}"),
        began: ArchiveTimestamp::default(),
        ended: ArchiveTimestamp::default(),
        source: BackupSource {
            engine: Engine::Sqlite,
            version: "3".to_owned(),
            identity: None,
            database: None,
            scope: None,
        },
        from: None,
        to: None,
        until: None,
        rank: None,
        schema,
        tables: vec![ManifestTable {
            name: "orders".to_owned(),
            rows: 2,
            objects: vec![object],
        }],
        transactions: Vec::new(),
        notes: Vec::new(),
    };
    (backup, manifest)
}

fn open_directory(path: &Path) -> StoreFolder {
    let url = url::Url::from_file_path(path).expect("an absolute path");
    open_archive(url.as_str())
}

#[tokio::test]
async fn archive_url_selects_the_newest_complete_backup() {
    let dir = tempfile::tempdir().expect("a folder");
    let archive = open_directory(dir.path());
    let nothing = backup_catalog::resolve_backup(&archive)
        .await
        .expect_err("the archive is empty");
    assert_eq!(nothing.failure.code, Code::NoSuchBackup);
    for day in 1..=3 {
        let (backup, manifest) = write_backup(&archive, day).await;
        if day < 3 {
            backup_catalog::publish_manifest(&backup, &manifest)
                .await
                .expect("whole");
            backup_catalog::publish_manifest(&backup, &manifest)
                .await
                .expect("repeatable");
        }
    }
    std::fs::create_dir(dir.path().join("lost+found")).expect("created");
    let (_, newest, manifest) = backup_catalog::resolve_backup(&archive)
        .await
        .expect("two backups are complete");
    assert_eq!((newest, manifest.rows()), (name_for_day(2), 2));
    let (_, resolved, _) = backup_catalog::resolve_backup(&archive.within(&name_for_day(1)))
        .await
        .expect("the backup is complete");
    assert_eq!(resolved, name_for_day(1));
    // A point-in-time restore can need an earlier backup than the one that the URL names.
    let sibling =
        backup_catalog::load_chain(&archive.within(&name_for_day(2)), &name_for_day(1)).await;
    assert_eq!(
        sibling.expect("the backup is complete")[0].name,
        name_for_day(1)
    );
    let open = backup_catalog::resolve_backup(&archive.within(&name_for_day(3)))
        .await
        .expect_err("the operation should fail");
    assert_eq!(open.failure.code, Code::NoSuchBackup);
    let found = backup_catalog::list_backups(&archive)
        .await
        .expect("listed");
    let complete = found
        .iter()
        .map(|entry| matches!(entry.state, BackupState::Whole(_)));
    assert_eq!(complete.collect::<Vec<_>>(), [true, true, false]);
    // A corrupt backup must not be silently skipped in favor of an older one.
    std::fs::write(dir.path().join(name_for_day(2)).join(MANIFEST_FILE), "{").expect("written");
    let damaged = backup_catalog::resolve_backup(&archive)
        .await
        .expect_err("it can't be read");
    assert_eq!(damaged.failure.code, Code::ArchiveDamaged);
}

#[tokio::test]
async fn the_newest_backup_is_the_one_with_the_latest_changes() {
    let dir = tempfile::tempdir().expect("a folder");
    let archive = open_directory(dir.path());
    // The third backup started and finished while the second was running.
    for (day, ended) in [(1, 2), (2, 9), (3, 4)] {
        let (backup, mut manifest) = write_backup(&archive, day).await;
        manifest.ended = ArchiveTimestamp(Millis(ended * DAY_MS));
        backup_catalog::publish_manifest(&backup, &manifest)
            .await
            .expect("whole");
    }
    let (_, newest, _) = backup_catalog::resolve_backup(&archive)
        .await
        .expect("complete backups exist");
    assert_eq!(newest, name_for_day(2));
    // An incremental backup is newer than its parent, even if its machine's clock is behind.
    let (backup, mut manifest) = write_backup(&archive, 4).await;
    manifest.began = ArchiveTimestamp(Millis(8 * DAY_MS));
    (manifest.kind, manifest.parent) = (BackupKind::Incremental, Some(name_for_day(2)));
    backup_catalog::publish_manifest(&backup, &manifest)
        .await
        .expect("whole");
    let (_, newest, _) = backup_catalog::resolve_backup(&archive)
        .await
        .expect("complete backups exist");
    assert_eq!(newest, name_for_day(4));
}

#[tokio::test]
async fn backup_is_either_completed_or_abandoned() {
    let dir = tempfile::tempdir().expect("a folder");
    let archive = open_directory(dir.path());
    let (backup, manifest) = write_backup(&archive, 1).await;
    assert!(
        backup_catalog::abandon_backup(&archive, &name_for_day(1), Millis(9))
            .await
            .expect("settled")
    );
    assert!(
        backup_catalog::abandon_backup(&archive, &name_for_day(1), Millis(10))
            .await
            .expect("repeatable")
    );
    let late = backup_catalog::publish_manifest(&backup, &manifest)
        .await
        .expect_err("too late");
    assert!(late.failure.what.contains("marked as abandoned"), "{late}");
    backup_catalog::delete_abandoned_files(&archive, &name_for_day(1))
        .await
        .expect("removed");
    let late = backup_catalog::publish_manifest(&backup, &manifest)
        .await
        .expect_err("the backup's objects were deleted");
    assert_eq!(late.failure.code, Code::ArchiveDamaged);

    let (backup, manifest) = write_backup(&archive, 2).await;
    backup_catalog::publish_manifest(&backup, &manifest)
        .await
        .expect("whole");
    assert!(
        !backup_catalog::abandon_backup(&archive, &name_for_day(2), Millis(9))
            .await
            .expect("settled")
    );
    let checked = check_integrity(&backup, &manifest, ChecksumSample::default())
        .await
        .expect("the archive should be readable");
    assert!(checked.damages.is_empty() && checked.read == 0);
    backup_catalog::delete_backup(&archive, &name_for_day(2))
        .await
        .expect("removed");
    assert_eq!(archive.folders().await.expect("listed"), [name_for_day(1)]);
}

#[tokio::test]
async fn a_flipped_bit_and_a_missing_object_are_found() {
    let dir = tempfile::tempdir().expect("a folder");
    let archive = open_directory(dir.path());
    let (backup, manifest) = write_backup(&archive, 1).await;
    let object = dir
        .path()
        .join(name_for_day(1))
        .join("data/orders/0.parquet");
    std::fs::write(&object, "rowt").expect("written");
    let sizes = check_integrity(&backup, &manifest, ChecksumSample::default())
        .await
        .expect("the archive should be readable");
    assert!(sizes.damages.is_empty(), "the object's size is unchanged");
    let all = ChecksumSample {
        permille: 1_000,
        seed: 1,
    };
    let read = check_integrity(&backup, &manifest, all)
        .await
        .expect("read");
    assert_eq!((read.read, read.damages.len()), (2, 1));
    assert_eq!(read.damages[0].table.as_deref(), Some("orders"));
    std::fs::remove_file(&object).expect("removed");
    let missing = check_integrity(&backup, &manifest, ChecksumSample::default())
        .await
        .expect("the archive should be readable");
    assert_eq!(missing.damages[0].what, "is missing");
}

/// S3 returns at most 1,000 keys per list request.
#[tokio::test]
async fn listing_backups_reads_all_pages() {
    let dir = tempfile::tempdir().expect("a folder");
    let Some(server) = S3::start(dir.path()) else {
        return;
    };
    let archive = open_archive(&S3::url(server.port, "shop"));
    let (backup, manifest) = write_backup(&archive, 1).await;
    backup_catalog::publish_manifest(&backup, &manifest)
        .await
        .expect("whole");
    // The test server stores each object as a file.
    let manifest = server
        .bucket_dir()
        .join("shop")
        .join(name_for_day(1))
        .join(MANIFEST_FILE);
    for day in 2..=1_100 {
        let backup = server.bucket_dir().join("shop").join(name_for_day(day));
        std::fs::create_dir(&backup).expect("created");
        std::fs::copy(&manifest, backup.join(MANIFEST_FILE)).expect("copied");
    }
    let found = backup_catalog::list_backups(&archive)
        .await
        .expect("listed");
    assert_eq!(found.len(), 1_100);
    assert_eq!(found[1_099].name, name_for_day(1_100));
    assert!({ found.iter() }.all(|one| matches!(one.state, BackupState::Whole(_))));
    assert_eq!(archive.list("").await.expect("listed").len(), 1_102);
}
