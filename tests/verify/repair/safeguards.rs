//! Resync, adoption and repair check their direction, stop at large deletions, offer a dry run, and
//! save the rows that they remove.

use std::fs::File;
use std::os::unix::fs::PermissionsExt;
use std::time::UNIX_EPOCH;

use serde_json::{Value, json};
use test_support::oracle::row_diff;
use test_support::processes::fault_hold::FaultHold;
use test_support::processes::sterna_command::{CommandOutput, Sterna, short_wait};
use test_support::test_env::{Database, Kind, TestEnv};

use super::{ACCEPT, verify};

const TABLES: [&str; 4] = [
    "CREATE TABLE large (id INTEGER PRIMARY KEY)",
    "CREATE TABLE small (id INTEGER PRIMARY KEY, v VARCHAR(20) UNIQUE)",
    "INSERT INTO large WITH RECURSIVE n (id) AS (SELECT 1 UNION ALL SELECT id + 1 FROM n WHERE id < 300) SELECT id FROM n",
    "INSERT INTO small VALUES (1, 'a'), (2, 'b'), (3, 'c'), (4, 'é\n')",
];
/// Deletes half of `large` and one row of `small`, in which two rows exchange a unique value.
const CHANGES: [&str; 5] = [
    "DELETE FROM large WHERE id > 150",
    "DELETE FROM small WHERE id = 4",
    "UPDATE small SET v = NULL WHERE id = 1",
    "UPDATE small SET v = 'a' WHERE id = 2",
    "UPDATE small SET v = 'b' WHERE id = 1",
];
const TARGET_ONLY_COLUMN: [&str; 2] = [
    "ALTER TABLE small ADD COLUMN own INTEGER",
    "UPDATE small SET own = id",
];
const UNUSABLE_DIRECTORY: &str = "/dev/null/rows";

async fn databases(from: Kind, to: Kind) -> (TestEnv, Database, Database) {
    let lab = TestEnv::new(&[from, to]).await.expect("available");
    let source = lab.database(from, "guarded_src").await;
    let target = lab.database(to, "guarded_tgt").await;
    if from == Kind::Sqlite {
        source.exec(&["PRAGMA journal_mode = WAL"]).await;
    }
    source.exec(&TABLES).await;
    (lab, source, target)
}

async fn assert_refused(output: &CommandOutput, [code, flag]: [&str; 2], target: &Database) {
    assert!(
        output.stderr.contains(code) && output.stderr.contains(flag),
        "{output}"
    );
    let is_unchanged =
        "SELECT count(*) = 600 FROM large, small s WHERE s.id = 4 OR (s.id = 1 AND v = 'a')";
    assert_eq!(target.query_bool(is_unchanged).await, Ok(true));
}

pub fn read_saved_rows(directory: &str) -> Vec<Value> {
    let mut saved: Vec<Value> = Vec::new();
    for file in std::fs::read_dir(directory).expect("a directory").flatten() {
        let mode = file.metadata().expect("a file").permissions().mode();
        assert_eq!(mode & 0o777, 0o600);
        let text = std::fs::read_to_string(file.path()).expect("readable");
        saved.extend(
            text.lines()
                .map(|line| line.parse::<Value>().expect("JSON")),
        );
    }
    saved
}

/// Checks the target and the saved rows after [`CHANGES`] were rewritten.
async fn assert_rewritten(lab: &TestEnv, report: &Value, target: &Database) {
    let directory = lab.dir.file("saved-rows");
    assert!(
        report["notes"].to_string().contains(&directory),
        "{report:#}"
    );
    let mut saved = read_saved_rows(&directory);
    assert_eq!(saved.len(), 153);
    saved.retain(|line| line["table"] == "small");
    for (action, id, v) in [("deleted", "4", "é\n"), ("overwritten", "1", "a")] {
        let line =
            json!({"table": "small", "action": action, "row": {"id": id, "v": v, "own": id}});
        assert!(saved.contains(&line), "{saved:?}");
    }
    let is_kept = "SELECT count(*) = 3 FROM small WHERE own = id";
    assert_eq!(target.query_bool(is_kept).await, Ok(true));
}

async fn resync(kind: Kind) {
    let (lab, source, target) = databases(kind, kind).await;
    lab.follow_until_synced(&source, &target, &[]).await;
    let swapped = lab.clone(&target, &source, &["--resync"]);
    let swapped = swapped
        .superuser("each test account serves one side")
        .run()
        .await;
    assert_refused(&swapped, ["ST3009", "opposite direction"], &source).await;
    let check = Sterna::new(
        lab.dir.path(),
        &["check", &target.url, &source.url, "--resync"],
    );
    let mut check = check.env("STERNA_SAVED_ROWS_DIR", UNUSABLE_DIRECTORY);
    // A job leaves no trace on a MariaDB source.
    if kind != Kind::Mariadb {
        check = check.env("XDG_STATE_HOME", &lab.dir.file("another-user"));
    }
    let checked = check
        .superuser("each test account serves one side")
        .run()
        .await;
    for words in ["opposite direction", "saved-rows"] {
        assert!(checked.stdout.contains(words), "{checked}");
    }

    source.exec(&CHANGES).await;
    target.exec(&TARGET_ONLY_COLUMN).await;
    let resync = |flags: &[&str]| {
        lab.follow(
            &source,
            &target,
            &["--resync", "--complete", "--verify", "none", "-o", "json"],
        )
        .args(flags)
    };
    let preview = resync(&["--dry-run"]).ok().await.json();
    let expected =
        json!({"table": "large", "rows": 300, "inserted": 0, "updated": 0, "deleted": 150});
    assert_eq!(preview["tables"][0], expected, "{preview:#}");
    assert!(preview["notes"].to_string().contains("--allow-mass-delete"));
    assert_refused(
        &resync(&[]).run().await,
        ["ST3009", "--allow-mass-delete"],
        &target,
    )
    .await;
    let report = resync(&["--allow-mass-delete"]).ok().await.json();
    assert_rewritten(&lab, &report, &target).await;
    target.exec(&["ALTER TABLE small DROP COLUMN own"]).await;
    row_diff::assert_same(&source, &target, &[]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn resync_within_sqlite() {
    Box::pin(resync(Kind::Sqlite)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn resync_within_postgres() {
    Box::pin(resync(Kind::Postgres)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn resync_within_mariadb() {
    Box::pin(resync(Kind::Mariadb)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn repair_between_engines() {
    let (lab, source, target) = databases(Kind::Sqlite, Kind::Postgres).await;
    lab.copy(&source, &target, ACCEPT).await;
    source.exec(&CHANGES).await;
    target.exec(&TARGET_ONLY_COLUMN).await;
    verify(&lab, &source, &target, &["--plan", "all.json"]).await;
    verify(
        &lab,
        &source,
        &target,
        &["--plan", "one.json", "-t", "large"],
    )
    .await;
    let repair = |plan: &str| {
        Sterna::new(
            lab.dir.path(),
            &[
                "repair",
                "--plan",
                plan,
                "--state-dir",
                "state",
                "-o",
                "json",
            ],
        )
        .env("STERNA_SAVED_ROWS_MIB", "1")
    };
    let preview = repair("all.json").args(&["--dry-run"]).ok().await.json();
    assert!(preview["notes"].to_string().contains("--allow-mass-delete"));
    for plan in ["one.json", "all.json", "all.json"] {
        assert_refused(
            &repair(plan).run().await,
            ["ST3009", "--allow-mass-delete"],
            &target,
        )
        .await;
    }

    // A full directory stops the repair until its files have expired.
    std::fs::create_dir(lab.dir.file("saved-rows")).expect("writable");
    let earlier =
        File::create(lab.dir.file("saved-rows/saved-rows-earlier.jsonl")).expect("writable");
    earlier.set_len(1 << 20).expect("writable");
    let allowed = || repair("all.json").args(&["--allow-mass-delete"]);
    assert_refused(
        &allowed().run().await,
        ["ST8002", "--no-save-rows"],
        &target,
    )
    .await;
    earlier.set_modified(UNIX_EPOCH).expect("writable");
    assert_rewritten(&lab, &allowed().ok().await.json(), &target).await;
    lab.no_leftovers(&target).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn resync_of_an_altered_table() {
    let (lab, source, target) = databases(Kind::Sqlite, Kind::Sqlite).await;
    lab.follow_until_synced(&source, &target, &[]).await;
    let changes = [CHANGES[0], "ALTER TABLE large ADD COLUMN n INT DEFAULT 1"];
    source.exec(&changes).await;
    let resync = || lab.follow(&source, &target, &["--resync", "--complete"]);
    let refused = resync().run().await;
    assert_refused(&refused, ["150 of 300", "--allow-mass-delete"], &target).await;
    let ended = resync().args(&["--allow-mass-delete"]).ok().await;
    let directory = lab.dir.file("saved-rows");
    assert!(ended.to_string().contains(&directory), "{ended}");
    assert_eq!(read_saved_rows(&directory).len(), 150);
    row_diff::assert_same(&source, &target, &[]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn table_partitions_share_the_deletion_limit() {
    let (lab, source, target) = databases(Kind::Postgres, Kind::Postgres).await;
    let partitioned = [
        "CREATE TABLE p (id int PRIMARY KEY) PARTITION BY RANGE (id)",
        "CREATE TABLE p1 PARTITION OF p FOR VALUES FROM (0) TO (75)",
        "CREATE TABLE p2 PARTITION OF p DEFAULT",
        "INSERT INTO p SELECT generate_series(1, 150)",
    ];
    source.exec(&partitioned).await;
    lab.copy(&source, &target, &[]).await;
    source.exec(&["DELETE FROM p"]).await;
    let adopt = |flag| lab.clone(&source, &target, &[flag]);
    let refused = adopt("--resync").run().await;
    assert_refused(&refused, ["ST3009", "150 of 150"], &target).await;
    adopt("--cancel").run().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn adoption_does_not_overwrite_most_rows() {
    let (lab, source, target) = databases(Kind::Sqlite, Kind::Sqlite).await;
    source.exec(&["ALTER TABLE large ADD COLUMN n INT"]).await;
    lab.copy(&source, &target, &[]).await;
    target.exec(&["UPDATE large SET n = 1"]).await;
    let refused = lab.clone(&source, &target, &["--resync"]).run().await;
    assert_refused(&refused, ["ST3009", "overwrite 300"], &target).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn adoption_stops_if_the_target_is_being_written() {
    let (lab, source, target) = databases(Kind::Sqlite, Kind::Sqlite).await;
    target.exec(&["PRAGMA journal_mode = WAL"]).await;
    target.exec(&TABLES).await;
    // Only a read that returns rows reaches the fault point.
    source.exec(&["DELETE FROM small"]).await;
    let hold = FaultHold::new();
    let adopt = lab
        .clone(&source, &target, &["--resync", "-t", "small"])
        .env("STERNA_LOG", "warn");
    let mut adopt = adopt.env("STERNA_FAULT", &hold.at("verify-midway")).spawn();
    adopt.wait_output("fault point stalls", short_wait()).await;
    target
        .exec(&["UPDATE small SET v = 'z' WHERE id = 3"])
        .await;
    hold.release();
    let refused = adopt.finish(short_wait()).await;
    assert_refused(&refused, ["ST3009", "is writing"], &target).await;
}
