//! Backup of a source that receives writes: the backup's files alone hold a consistent state of the
//! source.

use crate::archived::archive;
use crate::harness::dumps;
use crate::harness::hold::Hold;
use crate::harness::lab::{Kind, Lab};
use crate::harness::wait::secs;

pub const BEFORE: &[&str] = &[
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
pub const MEANWHILE: &[&str] = &[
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
async fn what_is_written_meanwhile_is_in_the_files() {
    let lab = Lab::new(&[Kind::Postgres]).await.expect("always there");
    let source = lab.database(Kind::Postgres, "src").await;
    let target = lab.database(Kind::Postgres, "tgt").await;
    source.exec(BEFORE).await;
    let archive = archive(&lab, Kind::Postgres);
    let backup = lab.clone(&source, &archive, &["--partition-size", "1MiB"]);
    // Some partitions are read before the changes, some after.
    let hold = Hold::new();
    let backup = backup.env("STERNA_FAULT", &(hold.at("worker-before-prepare") + "@2"));
    let mut backup = backup.env("STERNA_LOG", "warn").spawn();
    backup.says("fault point stalls", secs(60)).await;
    source.exec(MEANWHILE).await;
    hold.let_go();
    backup.finish(secs(120)).await.expect_ok();
    lab.copy(&archive, &target, &[]).await;
    dumps::assert_same(&source, &target, &[]).await;
}
