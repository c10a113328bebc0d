//! Verification after a restore. Archive files do not correspond to key ranges of the target, so a
//! large table is verified in parallel over ranges sampled from the target. A wrong row in any
//! range is detected.

use test_support::processes::fault_hold::FaultHold;
use test_support::test_env::{Kind, TestEnv};
use test_support::wait::secs;

use super::round_trip::local_archive;

/// Tables with an integer key, a text key and no key.
const TABLES: [&str; 3] = [
    "CREATE TABLE numbered (id INTEGER PRIMARY KEY, v VARCHAR(40));
     WITH RECURSIVE n (i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 4000)
     INSERT INTO numbered SELECT i, hex(randomblob(16)) FROM n",
    "CREATE TABLE named (v VARCHAR(40) NOT NULL, id INT NOT NULL, PRIMARY KEY (v, id)) WITHOUT ROWID;
     INSERT INTO named SELECT v, id FROM numbered",
    "CREATE TABLE heap (id INT, v VARCHAR(40)); INSERT INTO heap SELECT * FROM numbered",
];
const SMALL_PARTITIONS: [&str; 2] = ["--partition-size", "64KiB"];

async fn check_verified_in_ranges(kind: Kind) {
    let Some(lab) = TestEnv::new(&[kind]).await else {
        return;
    };
    let source = lab.database(Kind::Sqlite, "src").await;
    source.exec(&TABLES).await;
    let archive = local_archive(&lab, Kind::Sqlite);
    lab.clone(&source, &archive, &[]).ok().await;
    for table in ["numbered", "named", "heap"] {
        let target = lab.database(kind, table).await;
        let restore = lab.clone(&archive, &target, &SMALL_PARTITIONS);
        let restored = restore.args(&["-t", table, "-vv"]).ok().await;
        let is_verify = |line: &&str| line.contains("work unit started") && line.contains("verify");
        let tasks = restored.stderr.lines().filter(is_verify).count();
        assert!(tasks >= 4, "{tasks} for {table}: {restored}");
    }

    let (target, hold) = (lab.database(kind, "changed").await, FaultHold::new());
    let restore = lab
        .clone(&archive, &target, &SMALL_PARTITIONS)
        .args(&["--slots", "1"]);
    let restore = restore.env("STERNA_FAULT", &hold.at_each("verify-midway"));
    let mut restore = restore.env("STERNA_LOG", "warn").spawn();
    restore.wait_output("fault point stalls", secs(60)).await;
    // The row falls into the last range, which has not been read yet.
    target
        .exec(&["INSERT INTO numbered VALUES (4001, 'too long for a gap in an earlier page')"])
        .await;
    hold.release();
    let failed = restore.finish(secs(60)).await;
    let expected = "table numbered: 4000 rows were copied and the target has 4001 rows";
    assert!(
        failed.code != 0 && failed.stderr.contains(expected),
        "{failed}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn verifies_in_ranges_on_mariadb() {
    check_verified_in_ranges(Kind::Mariadb).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn verifies_in_ranges_on_mysql9() {
    check_verified_in_ranges(Kind::Mysql9).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn verifies_in_ranges_on_postgres() {
    check_verified_in_ranges(Kind::Postgres).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn verifies_in_ranges_on_sqlite() {
    check_verified_in_ranges(Kind::Sqlite).await;
}
