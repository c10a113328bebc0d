//! Restore of an incremental backup chain, to its end and to an earlier point in time.

use std::process::Command;
use std::time::SystemTime;

use serde_json::json;
use test_support::oracle::{row_diff, schema_dumps};
use test_support::processes::sterna_command::Sterna;
use test_support::test_env::{Database, Kind, TestEnv};

use super::fixture::ChainFixture;
use crate::backup::concurrent_writes::{CONCURRENT_WRITES, SETUP};
use crate::backup::external_readers::{duckdb_python, manual_code_block};
use crate::backup::restore::round_trip::local_archive;
use crate::verify::assertions;

/// Adds a column generated from `n` and `body`. The WAL omits unchanged TOAST values, so it does
/// not give this column's value after an update of `n`.
const ADD_GENERATED_COLUMN: &str =
    "ALTER TABLE large ADD size int GENERATED ALWAYS AS (n + length(body)) STORED";

/// Changes before the restore point. Some of these rows no longer exist at the end of the chain.
const BEFORE_RESTORE_POINT: &[&str] = &[
    "UPDATE large SET n = -n WHERE id % 3 = 0",
    "UPDATE large SET id = id + 20000 WHERE id % 19 = 0",
];

/// Changes after the restore point.
const AFTER_RESTORE_POINT: &[&str] = &[
    "UPDATE large SET id = id + 50000 WHERE id % 11 = 0",
    "UPDATE large SET body = 'short' WHERE id % 13 = 0",
    "DELETE FROM large WHERE id % 7 = 0",
    "INSERT INTO keyless SELECT 5, 'x5' FROM generate_series(1, 3)",
    "DELETE FROM keyless WHERE a = 7",
];

const DROP_SLOTS_AND_PUBLICATIONS: &[&str] = &[
    "SELECT pg_drop_replication_slot(slot_name) FROM pg_replication_slots WHERE database = current_database()",
    "DO $$ DECLARE p name; BEGIN FOR p IN SELECT pubname FROM pg_publication LOOP \
     EXECUTE format('DROP PUBLICATION %I', p); END LOOP; END $$",
];

async fn back_up(lab: &TestEnv, source: &Database, archive: &Database, args: &[&str]) {
    let state = tempfile::tempdir_in(lab.dir.path()).expect("a directory");
    let state = state.keep().display().to_string();
    Sterna::new(
        lab.dir.path(),
        &["backup", "create", &source.url, &archive.url],
    )
    .args(&["--state-dir", &state, "--progress", "none"])
    .args(args)
    .ok()
    .await;
}

fn restore(lab: &TestEnv, archive: &Database, target: &Database, time: &str) -> Sterna {
    let state = tempfile::tempdir_in(lab.dir.path()).expect("a directory");
    let state = state.keep().display().to_string();
    Sterna::new(lab.dir.path(), &["restore", &archive.url, &target.url])
        .args(&["--state-dir", &state, "--progress", "none"])
        .args(&["--to-time", time])
}

#[tokio::test(flavor = "multi_thread")]
async fn chain_restores_to_a_point_in_time() {
    let lab = TestEnv::new(&[Kind::Postgres]).await.expect("available");
    let source = lab.database(Kind::Postgres, "src").await;
    let then = lab.database(Kind::Postgres, "then").await;
    let target = lab.database(Kind::Postgres, "tgt").await;
    let archive = local_archive(&lab, Kind::Postgres);
    source.exec(SETUP).await;
    source.exec(&[ADD_GENERATED_COLUMN]).await;
    back_up(&lab, &source, &archive, &["--keep-log"]).await;
    source.exec(CONCURRENT_WRITES).await;
    back_up(&lab, &source, &archive, &["--since", "latest"]).await;
    source.exec(BEFORE_RESTORE_POINT).await;
    let copy = [
        format!("DROP DATABASE {}", then.name),
        format!("CREATE DATABASE {} TEMPLATE {}", then.name, source.name),
    ];
    target.exec(&copy).await;
    let time = humantime::format_rfc3339_millis(SystemTime::now()).to_string();
    source.exec(AFTER_RESTORE_POINT).await;
    back_up(&lab, &source, &archive, &["--since", "latest"]).await;
    let early = restore(&lab, &archive, &target, "2020-01-01T00:00:00Z")
        .run()
        .await;
    let expected = "can be restored to any point from";
    assert!(
        early.code == 6 && early.stderr.contains(expected),
        "{early}"
    );
    restore(&lab, &archive, &target, &time).ok().await;
    // Remove the replication objects that the source keeps for later incremental backups.
    then.exec(DROP_SLOTS_AND_PUBLICATIONS).await;
    schema_dumps::assert_same(&then, &target, &[]).await;
    let end = lab.database(Kind::Postgres, "end").await;
    lab.copy(&archive, &end, &["--partition-size", "1MiB"])
        .await;
    source.exec(DROP_SLOTS_AND_PUBLICATIONS).await;
    schema_dumps::assert_same(&source, &end, &[]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn chain_restores_to_another_engine() {
    let kinds = [Kind::Mariadb, Kind::Postgres];
    let lab = TestEnv::new(&kinds).await.expect("available");
    let source = lab.database(Kind::Mariadb, "src").await;
    let target = lab.database(Kind::Postgres, "tgt").await;
    let archive = local_archive(&lab, Kind::Mariadb);
    let before = [
        "CREATE TABLE orders (id int PRIMARY KEY AUTO_INCREMENT, v varchar(20), at timestamp(3) NULL, f double, b blob)",
        "INSERT INTO orders (v, at, f, b) SELECT seq, '2026-12-18 17:00:00.5', seq / 3, x'00ff' FROM seq_1_to_500",
        "CREATE TABLE still (id int PRIMARY KEY)",
        "INSERT INTO still VALUES (1)",
    ];
    source.exec(&before).await;
    back_up(&lab, &source, &archive, &[]).await;
    let after = [
        "UPDATE orders SET v = NULL, f = 0.1 WHERE id % 5 = 0",
        "DELETE FROM orders WHERE id % 7 = 0",
        "INSERT INTO orders (id, v, b) VALUES (501, 'ä', x'5c'), (502, '', NULL)",
    ];
    source.exec(&after).await;
    back_up(&lab, &source, &archive, &["--since", "latest"]).await;
    assertions::assert_verifies_equal(&lab, &source, &archive, &[]).await;
    lab.copy(&archive, &target, &[]).await;
    row_diff::assert_same(&source, &target, &[]).await;
    assert_duckdb_reads_chain(&archive);
}

/// On another engine, `digest` is an ordinary column, and the WAL lacks one of its inputs in row 1.
#[tokio::test(flavor = "multi_thread")]
async fn restore_to_another_engine_reports_inexact_generated_values() {
    let setup = [
        "CREATE TABLE note (id int PRIMARY KEY, title text, body text, \
         digest text GENERATED ALWAYS AS (title || md5(body)) STORED)",
        "ALTER TABLE note ALTER body SET STORAGE EXTERNAL",
        "INSERT INTO note VALUES (1, 'a', repeat('x', 3000)), (2, 'a', 'x')",
    ];
    let chain = ChainFixture::new(Kind::Postgres, &setup).await;
    chain.create(&["--keep-log"]).ok().await;
    chain.source.exec(&["UPDATE note SET title = 'b'"]).await;
    let time = chain.moment().await;
    chain.source.exec(&["UPDATE note SET title = 'c'"]).await;
    chain.create(&["--since", "latest"]).ok().await;

    let target = chain.lab.database(Kind::Sqlite, "moment").await;
    let command = restore(&chain.lab, &chain.archive, &target, &time);
    let accept = "--accept=changed-results:note.digest";
    let report = command.args(&["-o", "json", accept]).ok().await.json();
    assert_eq!(report["tables"][0]["uncompared_columns"], json!(["digest"]));
    assert!(
        report["notes"]
            .to_string()
            .contains("note.digest: not verified"),
        "{report}"
    );
    let other_values_are_exact = "SELECT count(*) = 2 FROM note WHERE title = 'b' AND \
         (id = 1 AND length(body) = 3000 OR id = 2 AND digest = 'b9dd4e461268c8034f5c8564e155c67a6')";
    assert_eq!(target.query_bool(other_values_are_exact).await, Ok(true));

    // At the end of a backup, every value is exact.
    let end = chain.lab.database(Kind::Sqlite, "end").await;
    chain.lab.copy(&chain.archive, &end, &[accept]).await;
    row_diff::assert_same(&chain.source, &end, &[]).await;
    chain.source.exec(DROP_SLOTS_AND_PUBLICATIONS).await;
}

/// Asserts that the manual's DuckDB query returns the table's state at the end of the chain.
fn assert_duckdb_reads_chain(archive: &Database) {
    let Some(python) = duckdb_python() else {
        return;
    };
    let backups = std::fs::read_dir(&archive.name).expect("the archive exists");
    let names = backups.flatten().map(|entry| entry.file_name());
    let mut names: Vec<String> = names.map(|name| name.display().to_string()).collect();
    names.sort();
    let second = |name: &str| name.split_once('Z').map(|(time, _)| time.to_owned());
    assert_ne!(
        second(&names[0]),
        second(&names[1]),
        "backups started in the same second have no defined order"
    );
    let full = &names[0];
    let query =
        manual_code_block("### Query an incremental chain").replace("ARCHIVE", &archive.name);
    let query = query.replace("FULL", full);
    let script = "import duckdb, sys; rows = duckdb.sql(sys.argv[1]); \
                  print(*rows.aggregate('count(*), sum(id), count(v)').fetchall()[0])";
    let output = Command::new(python).args(["-c", script, &query]).output();
    let stdout = String::from_utf8_lossy(&output.expect("the process runs").stdout).into_owned();
    // Of 500 rows, 71 were deleted; 2 more were inserted.
    assert_eq!(stdout.trim(), "431 108361 345");
}
