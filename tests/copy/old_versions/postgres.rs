//! PostgreSQL 9.6 to 13. A copy must equal what `pg_dump` restores on the target's server.

use std::process::Command;

use test_support::oracle::{row_diff, schema_dumps};
use test_support::processes::fault_hold::FaultHold;
use test_support::processes::sterna_command::{Sterna, TestDir, short_wait};
use test_support::servers::old_version::OldServer;
use test_support::servers::postgres::bin_dir;
use test_support::test_env::{Database, Kind, TestEnv};
use test_support::wait::until;

use super::version_tests;
use crate::cutover::fixture::CutoverFixture;
use crate::faults::fixture::server_control::query_strings;
use crate::verify::assertions::assert_verifies_equal;

version_tests! {
    torture_9_6 = torture("postgres-9.6");
    default_settings_9_6 = default_settings("postgres-9.6");
    limits_are_reported_9_6 = limits_are_reported("postgres-9.6");
    torture_10 = torture("postgres-10");
    default_settings_10 = default_settings("postgres-10");
    cutover_10 = cutover("postgres-10");
    changes_10 = changes("postgres-10");
    in_place_10 = in_place("postgres-10");
    late_truncate_10 = late_truncate("postgres-10");
    split_comparison_10 = split_comparison("postgres-10");
    detach_after_snapshot_10 = detach_after_snapshot("postgres-10");
    torture_11 = torture("postgres-11");
    default_settings_11 = default_settings("postgres-11");
    cutover_11 = cutover("postgres-11");
    changes_11 = changes("postgres-11");
    torture_12 = torture("postgres-12");
    default_settings_12 = default_settings("postgres-12");
    cutover_12 = cutover("postgres-12");
    changes_12 = changes("postgres-12");
    torture_13 = torture("postgres-13");
    default_settings_13 = default_settings("postgres-13");
    cutover_13 = cutover("postgres-13");
    changes_13 = changes("postgres-13");
}

const VERSION_SPECIFIC: &str = include_str!("postgres.sql");

async fn start(version: &str) -> Option<(OldServer, TestEnv, Database, Database)> {
    let server = OldServer::start(version, true).await?;
    let lab = TestEnv::new(&[Kind::Postgres]).await?;
    let (source, target) = (
        server.database("shop").await,
        lab.database(Kind::Postgres, "upgraded").await,
    );
    Some((server, lab, source, target))
}

async fn assert_equals_dump(lab: &TestEnv, source: &Database, target: &Database) {
    let dump = Command::new(bin_dir().join("pg_dump"))
        .args(["--no-owner", "--no-acl", &source.url])
        .output()
        .expect("pg_dump runs");
    assert!(dump.status.success(), "{dump:?}");
    let restored = lab.database(Kind::Postgres, "dumped").await;
    restored
        .script(&String::from_utf8_lossy(&dump.stdout))
        .await;
    row_diff::assert_same(&restored, target, &[]).await;
    schema_dumps::assert_same(&restored, target, &[]).await;
    assert_verifies_equal(lab, source, target, &[]).await;
}

async fn torture(version: &str) -> Option<()> {
    let (server, lab, source, target) = start(version).await?;
    if let OldServer::Postgres(server) = &server {
        // Each version skips the statements that it does not know.
        let script = include_str!("../../torture/pg_torture.sql");
        server.sql(&source.name, &format!("\\set ON_ERROR_STOP off\n{script}"));
    }
    source
        .exec(&[
            VERSION_SPECIFIC,
            "DELETE FROM torture.bulk WHERE id > 9000",
            // Before PostgreSQL 15, such a "char" is printed as invalid UTF-8, which no server reads back.
            "UPDATE torture.t_text SET c1 = NULL WHERE c1::int < 0",
        ])
        .await;
    lab.copy(&source, &target, &[]).await;
    assert_equals_dump(&lab, &source, &target).await;
    assert_verifies_equal(&lab, &source, &target, &["--fast", "-t", "measure"]).await;
    Some(())
}

async fn default_settings(version: &str) -> Option<()> {
    super::copy_with_default_settings(version, &[Kind::Postgres, Kind::Mariadb, Kind::Sqlite]).await
}

async fn cutover(version: &str) -> Option<()> {
    super::cut_over_and_fail_back(version, &[Kind::Postgres, Kind::Mariadb]).await
}

/// Floating-point values, TRUNCATE and new table partitions, within the engine and to another one.
async fn changes(version: &str) -> Option<()> {
    let (_server, lab, source, target) = start(version).await?;
    let merged = lab.database(Kind::Sqlite, "merged").await;
    source
        .exec(&[
            VERSION_SPECIFIC,
            "DELETE FROM measure WHERE id BETWEEN 99 AND 22000",
            "CREATE TABLE cache (id int PRIMARY KEY)",
            "CREATE TABLE visit (id int NOT NULL) PARTITION BY RANGE (id)",
            "CREATE TABLE early PARTITION OF visit (PRIMARY KEY (id)) FOR VALUES FROM (0) TO (10)",
            "INSERT INTO visit VALUES (1); INSERT INTO cache VALUES (1), (2)",
        ])
        .await;
    let options = ["--drift", "apply"];
    for copy in [&target, &merged] {
        lab.follow_until_synced(&source, copy, &options).await;
    }
    source
        .exec(&[
            "UPDATE measure SET id = -id",
            "UPDATE visit SET id = 2",
            "TRUNCATE cache; INSERT INTO cache VALUES (2), (3)",
            "CREATE TABLE late PARTITION OF visit (PRIMARY KEY (id)) FOR VALUES FROM (10) TO (20)",
            "INSERT INTO visit VALUES (11)",
        ])
        .await;
    for copy in [&target, &merged] {
        lab.follow_until_synced(&source, copy, &options).await;
    }
    source.exec(&["UPDATE visit SET id = id + 1"]).await;
    for copy in [&target, &merged] {
        lab.follow(&source, copy, &options)
            .args(&["--complete"])
            .ok()
            .await;
    }
    assert_equals_dump(&lab, &source, &target).await;
    row_diff::assert_same(&target, &merged, &[]).await;
    Some(())
}

/// Before a cutover the old server is traced, and afterwards it is altered and reloaded.
async fn in_place(version: &str) -> Option<()> {
    let (_server, lab, source, target) = start(version).await?;
    let schema = "CREATE TYPE mood AS ENUM ('sad');
        CREATE TABLE t (id serial PRIMARY KEY, name varchar(5), mood mood, a int, b int, c int);
        CREATE TABLE filled (id int PRIMARY KEY);
        INSERT INTO t (name, mood, c) VALUES ('ann', 'sad', 1); INSERT INTO filled VALUES (1)";
    source.exec(&[schema]).await;
    let options = ["--drift", "apply"];
    lab.follow_until_synced(&source, &target, &options).await;
    let before_cutover = [
        "INSERT INTO t (mood, c) VALUES ('sad', 2)",
        "ALTER TABLE t ADD note text, DROP a, ALTER name TYPE varchar(9), ALTER c SET NOT NULL",
        "ALTER TYPE mood RENAME VALUE 'sad' TO 'bad'",
        "ALTER TABLE t RENAME c TO d; ALTER TABLE t RENAME TO u",
        "INSERT INTO u (mood, d, note) VALUES ('bad', 3, 'new')",
        // PostgreSQL 10 rewrites the table for a default.
        "ALTER TABLE filled ADD n int DEFAULT 7",
    ];
    source.exec(&before_cutover).await;
    // A sync or a reload would overwrite this value.
    target.exec(&["UPDATE t SET b = -1"]).await;
    lab.follow_until_synced(&source, &target, &options).await;
    let is_kept = "SELECT b = -1 FROM u WHERE id = 1";
    assert_eq!(target.query_bool(is_kept).await, Ok(true));
    target.exec(&["UPDATE u SET b = NULL"]).await;
    lab.follow(&source, &target, &options)
        .args(&["--complete"])
        .ok()
        .await;
    assert_equals_dump(&lab, &source, &target).await;

    let target = lab.database(Kind::Postgres, "active").await;
    let urls = (source.url.as_str(), target.url.as_str());
    let job = CutoverFixture::start_with(TestDir::new(), urls, "", &[], &options).await;
    job.switch("cutover").await;
    let oid = query_strings(&source, "SELECT 'u'::regclass::oid::text").await;
    let after_cutover = [
        "ALTER TYPE mood ADD VALUE 'glad'",
        "ALTER TABLE u ADD n int NOT NULL DEFAULT 7, DROP b, ALTER name TYPE text, ADD CHECK (d > 0)",
        "ALTER TABLE u RENAME d TO e; ALTER TABLE u RENAME TO v",
        "INSERT INTO v (mood, e) VALUES ('glad', 4)",
        // Another key needs a reload.
        "ALTER TABLE filled DROP CONSTRAINT filled_pkey, ADD PRIMARY KEY (id, n)",
        "INSERT INTO filled VALUES (1, 8)",
    ];
    target.exec(&after_cutover).await;
    for (table, rows) in [("filled", "2"), ("v", "4")] {
        let count = format!("SELECT count(*)::text FROM {table}");
        until("the new row on the source", short_wait(), || async {
            (query_strings(&source, &count).await == [rows]).then_some(())
        })
        .await;
    }
    job.until_ready("reverse").await;
    job.switch("reverse").await;
    job.complete().await;
    row_diff::assert_same(&source, &target, &[]).await;
    assert_eq!(
        query_strings(&source, "SELECT 'v'::regclass::oid::text").await,
        oid
    );
    Some(())
}

/// A TRUNCATE just before writes stop is in neither the stream nor the last schema poll.
async fn late_truncate(version: &str) -> Option<()> {
    let (_server, _lab, source, target) = start(version).await?;
    source
        .exec(&["CREATE TABLE cache (id int PRIMARY KEY); INSERT INTO cache VALUES (1)"])
        .await;
    let hooks = format!(
        "hold = {{ exec = ['{}', '-Xc', 'TRUNCATE cache', '{}'] }}\nrelease = {{ exec = ['true'] }}",
        bin_dir().join("psql").display(),
        source.url
    );
    let job = CutoverFixture::start(TestDir::new(), &source.url, &target.url, &hooks, &[]).await;
    let cutover = job.run(&["cutover", "--yes", "--wait"]).await;
    assert_eq!(
        query_strings(&source, "SELECT count(*)::text FROM cache").await,
        ["0"],
        "{cutover}"
    );
    assert_ne!(cutover.code, 0, "{cutover}");
    let (_dir, ended) = job.stop("INT").await;
    assert!(
        format!("{cutover}{ended}").contains("truncated"),
        "{cutover}{ended}"
    );
    Some(())
}

async fn limits_are_reported(version: &str) -> Option<()> {
    let (server, lab, source, target) = start(version).await?;
    source
        .exec(&[
            "CREATE TABLE numbered (id serial PRIMARY KEY) WITH OIDS",
            "GRANT SELECT ON numbered, numbered_id_seq TO job_reader",
        ])
        .await;
    let refused = lab.follow(&source, &target, &[]).run().await;
    assert!(
        refused.code == 8 && refused.stderr.contains("10 or newer"),
        "{refused}"
    );
    let reader = source.url.replace(
        "//postgres@",
        &format!(
            "//job_reader:{}@",
            test_support::servers::postgres::ACCOUNT_PASSWORD
        ),
    );
    let report = Sterna::new(lab.dir.path(), &["clone", &reader, &target.url])
        .ok()
        .await;
    assert!(
        report.stdout.contains("oid column of table numbered"),
        "{report}"
    );
    let refused = lab
        .clone(&target, &server.database("back").await, &[])
        .run()
        .await;
    assert!(
        refused.code != 0 && refused.stderr.contains("14 or newer"),
        "{refused}"
    );
    Some(())
}

/// A large table is compared in slices, by a hash that both servers must compute alike.
async fn split_comparison(version: &str) -> Option<()> {
    let (_server, lab, source, target) = start(version).await?;
    source.exec(&["CREATE TABLE event AS SELECT md5(n::text), ARRAY[random()] FROM generate_series(1, 9000) n"]).await;
    for copy in [target, lab.database(Kind::Sqlite, "events").await] {
        lab.copy(&source, &copy, &[]).await;
        assert_verifies_equal(&lab, &source, &copy, &["--partition-size", "128KiB"]).await;
    }
    Some(())
}

/// The old snapshot would show the rows neither in the partitioned table nor in a table of their own.
async fn detach_after_snapshot(version: &str) -> Option<()> {
    let (_server, lab, source, _) = start(version).await?;
    source
        .exec(&[
            "CREATE TABLE visit (id int) PARTITION BY LIST (id)",
            "CREATE TABLE one PARTITION OF visit FOR VALUES IN (1)",
            "CREATE TABLE two PARTITION OF visit FOR VALUES IN (2)",
            "INSERT INTO visit VALUES (1), (2)",
        ])
        .await;
    let (copy, hold) = (lab.database(Kind::Sqlite, "visits").await, FaultHold::new());
    let mut running = lab
        .clone(
            &source,
            &copy,
            &["--snapshot", "-t", "visit", "--target-mode", "truncate"],
        )
        .env("STERNA_LOG", "warn")
        .env("STERNA_FAULT", &hold.at("worker-before-begin"))
        .spawn();
    running
        .wait_output("fault point stalls", short_wait())
        .await;
    source
        .exec(&["ALTER TABLE visit DETACH PARTITION two; INSERT INTO visit VALUES (1)"])
        .await;
    hold.release();
    running.finish(short_wait()).await.expect_ok();
    assert_eq!(
        copy.query_bool("SELECT count(*) = 2 FROM visit").await,
        Ok(true)
    );
    Some(())
}
