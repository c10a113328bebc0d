//! Creation of incremental backups: an interrupted job records each change exactly once, and a
//! chain that cannot be continued is reported.

use serde_json::Value;
use test_support::processes::sterna_command::Sterna;
use test_support::test_env::{Database, Kind, TestEnv};

use crate::backup::restore::round_trip::local_archive;

/// Changes to the source, one transaction each.
const CHANGES: &[&str] = &[
    "UPDATE a SET v = 'y' WHERE id = 1",
    "DELETE FROM a WHERE id = 2",
    "INSERT INTO a VALUES (10, 'z'), (11, 'z')",
];

fn backup_name(report: &Value) -> String {
    let name = report["report"]["backup"].as_str();
    name.expect("the report names the backup").to_owned()
}

/// Asserts that the archive rejects a backup of a second database, which would make `latest`
/// ambiguous.
async fn assert_rejects_other_database(lab: &TestEnv, archive: &Database) {
    let other = lab.database(Kind::Postgres, "other").await;
    let mixed = lab.clone(&other, archive, &[]).run().await;
    let is_reported = mixed
        .stderr
        .contains("a separate archive for each database");
    assert!(mixed.code != 0 && is_reported, "{mixed}");
}

/// Asserts that an incremental backup fails with `reason` and suggests starting a new chain.
async fn assert_requires_full_backup(backup: Sterna, reason: &str) {
    let failed = backup.run().await;
    assert_ne!(failed.code, 0, "{failed}");
    for text in [reason, "--keep-log"] {
        assert!(failed.stderr.contains(text), "{text}: {failed}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn chain_is_created_resumed_pruned_and_checked() {
    let lab = TestEnv::new(&[Kind::Postgres]).await.expect("available");
    let source = lab.database(Kind::Postgres, "src").await;
    let archive = local_archive(&lab, Kind::Postgres);
    let run = |words: &[&str]| {
        let sterna = Sterna::new(lab.dir.path(), words).args(&["-o", "json"]);
        sterna.env("XDG_STATE_HOME", &lab.dir.file("state"))
    };
    let create = |option: &[&str]| {
        let words = ["backup", "create", &source.url, &archive.url];
        run(&words).args(&["--progress", "none"]).args(option)
    };
    let ddl = "CREATE TABLE a AS SELECT i AS id, 'x' || i AS v FROM generate_series(1, 9) i";
    source
        .exec(&[ddl, "ALTER TABLE a ADD PRIMARY KEY (id)"])
        .await;
    let full = backup_name(&create(&["--keep-log"]).ok().await.json());
    assert_rejects_other_database(&lab, &archive).await;
    source.exec(CHANGES).await;
    // The first commit only records the start position, so exit at the second.
    let dies = create(&["--since", "latest"]).env("STERNA_FAULT", "follow-after-commit=exit@2");
    assert_ne!(dies.run().await.code, 0);
    let report = create(&["--since", "latest"]).ok().await.json();
    let (next, changes) = (backup_name(&report), &report["report"]["changes"]);
    let counts = (
        &changes["since"],
        &changes["rows"],
        &changes["transactions"],
    );
    assert_eq!(counts, (&full.as_str().into(), &4.into(), &3.into()));

    // After a new chain starts, the source retains WAL only for that chain, even if the older
    // backup is missing.
    let (original, away) = (format!("{}/{full}", archive.name), lab.dir.file("away"));
    std::fs::rename(&original, &away).expect("the backup is moved away");
    let other = backup_name(&create(&["--keep-log"]).ok().await.json());
    std::fs::rename(&away, &original).expect("the backup is moved back");
    let slots = run(&["operator", "slot", "list", &source.url]).ok().await;
    assert_eq!(slots.json()["slots"].as_array().map(Vec::len), Some(1));
    assert_requires_full_backup(create(&["--since", &next]), "no longer exists").await;
    let other_tables = ["--since", "latest", "-x", "a"];
    assert_requires_full_backup(create(&other_tables), "table a was removed").await;

    let prune = ["backup", "prune", &archive.url, "--keep-last", "2"];
    let pruned = run(&prune).ok().await.json();
    let stays = pruned["backups"].as_array().expect("a list").iter();
    assert!(stays.clone().all(|one| one["removed"] == false), "{pruned}");
    assert_eq!(stays.count(), 3);
    let manifest = format!("{}/{full}/manifest.json", archive.name);
    std::fs::remove_file(manifest).expect("the manifest exists");
    let checked = run(&["backup", "check", &archive.url]).run().await;
    assert_eq!(checked.code, 12, "{checked}");
    let reports = |what: String| checked.stderr.contains(&what);
    assert!(
        reports(format!("{next}: its parent backup {full} is missing")),
        "{checked}"
    );
    assert!(reports(format!("--backup {other}")), "{checked}");
}
