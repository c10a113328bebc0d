//! Backup of a source that receives writes: the backup's files alone hold a consistent state of the
//! source.

use test_support::oracle::schema_dumps;
use test_support::processes::fault_hold::FaultHold;
use test_support::test_env::{Kind, TestEnv};
use test_support::wait::secs;

use super::restore::round_trip::local_archive;

pub const SETUP: &[&str] = &[
    "CREATE TABLE large (id int PRIMARY KEY, n int, body text, twice int GENERATED ALWAYS AS (n * 2) STORED)",
    "ALTER TABLE large ALTER body SET STORAGE EXTERNAL",
    "INSERT INTO large (id, n, body) SELECT i, i, repeat(md5(i::text), 100) FROM generate_series(1, 600) i",
    "CREATE TABLE keyless (a int, b text)",
    "ALTER TABLE keyless REPLICA IDENTITY FULL",
    "INSERT INTO keyless SELECT i % 100, 'x' || i % 7 FROM generate_series(1, 1000) i",
    "CREATE TABLE emptied (id serial PRIMARY KEY, v text)",
    "INSERT INTO emptied (v) SELECT 'old' FROM generate_series(1, 50)",
];

/// Writes during the backup: key changes of rows with unchanged TOAST values, changes to duplicate
/// rows, and a TRUNCATE.
pub const CONCURRENT_WRITES: &[&str] = &[
    "UPDATE large SET n = n + 1 WHERE id % 10 = 0",
    "UPDATE large SET id = id + 10000 WHERE id % 17 = 0",
    "UPDATE large SET n = 7 WHERE id > 10000",
    "DELETE FROM large WHERE id % 23 = 0",
    "INSERT INTO large (id, n, body) SELECT i, i, 'new' FROM generate_series(601, 620) i",
    "INSERT INTO large (id, n, body) VALUES (23, 5, 'again')",
    "DELETE FROM keyless WHERE ctid IN (SELECT ctid FROM keyless WHERE a = 5 LIMIT 3)",
    "UPDATE keyless SET b = 'y' WHERE a = 9",
    "INSERT INTO keyless VALUES (5, 'x5'), (5, 'x5')",
    "TRUNCATE emptied",
    "INSERT INTO emptied (v) VALUES ('new'), ('gone')",
    "DELETE FROM emptied WHERE v = 'gone'",
];

#[tokio::test(flavor = "multi_thread")]
async fn backup_includes_concurrent_writes() {
    let lab = TestEnv::new(&[Kind::Postgres]).await.expect("available");
    let source = lab.database(Kind::Postgres, "src").await;
    let target = lab.database(Kind::Postgres, "tgt").await;
    source.exec(SETUP).await;
    let archive = local_archive(&lab, Kind::Postgres);
    let backup = lab.clone(&source, &archive, &["--partition-size", "1MiB"]);
    // Some partitions are read before the changes, some after.
    let hold = FaultHold::new();
    let backup = backup.env("STERNA_FAULT", &(hold.at("worker-before-prepare") + "@2"));
    let mut backup = backup.env("STERNA_LOG", "warn").spawn();
    backup.wait_output("fault point stalls", secs(60)).await;
    source.exec(CONCURRENT_WRITES).await;
    hold.release();
    backup.finish(secs(120)).await.expect_ok();
    lab.copy(&archive, &target, &[]).await;
    schema_dumps::assert_same(&source, &target, &[]).await;
}
