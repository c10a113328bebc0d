//! Cutover, failback and completion with tables that the change log does not cover.

use test_support::oracle::row_diff;
use test_support::processes::sterna_command::TestDir;
use test_support::test_env::{Database, Kind, TestEnv};

use super::engine_pairs::DatabasePair;
use super::fixture::CutoverFixture;
use crate::faults::fixture::server_control::{HeldSession, query_strings};
use crate::faults::fixture::server_pool::Engine;

const TABLES: [&str; 3] = ["a", "b", "c"];

/// Inserts, updates and deletes a row of each table.
async fn write_round(side: &Database, round: u32) {
    for table in TABLES {
        side.exec(&[
            format!("INSERT INTO {table} VALUES ({round}, 1), ({round} + 100, 1)"),
            format!("UPDATE {table} SET n = 2 WHERE id = {round} - 1"),
            format!("DELETE FROM {table} WHERE id = {round} + 99"),
        ])
        .await;
    }
}

async fn check_round_trip(engine: Engine, definitions: [&str; 3]) {
    let dir = TestDir::new();
    let pair = DatabasePair::new([engine; 2], &dir)
        .await
        .expect("available");
    let (source, target) = (&pair.source, &pair.target);
    source.exec(&definitions).await;
    write_round(source, 1).await;
    let fixture = CutoverFixture::start(dir, &source.url, &target.url, "", &[]).await;
    for (round, verb, old) in [(2, "cutover", source), (3, "reverse", target)] {
        write_round(old, round).await;
        if verb == "cutover" {
            fixture.run(&["verify"]).await.expect_ok();
            let dry_run = fixture.run(&[verb, "--dry-run"]).await;
            assert!(dry_run.stdout.contains("deferred-tables"), "{dry_run}");
        }
        fixture.switch(verb).await;
        pair.until_equal().await;
        let mut session = HeldSession::connect(old).await;
        for table in TABLES {
            let late = session.run(&format!("DELETE FROM {table}")).await;
            assert!(late.is_err(), "{table} accepts writes after {verb}");
        }
        session.close().await;
    }
    if target.kind == Kind::Postgres {
        let key = "SELECT convalidated::text FROM pg_constraint WHERE conname = 'a_n_fkey'";
        assert_eq!(query_strings(target, key).await, ["true"]);
    }
    let dir = fixture.complete().await;
    pair.tear_down().await;
    drop(dir);
}

#[tokio::test(flavor = "multi_thread")]
async fn unlogged_tables_are_synced_at_each_switch() {
    let definitions = [
        "CREATE UNLOGGED TABLE a (id int PRIMARY KEY, n int REFERENCES customer)",
        "CREATE UNLOGGED TABLE b (id int, n int)",
        "CREATE UNLOGGED TABLE c (id int UNIQUE, n int)",
    ];
    Box::pin(check_round_trip(Engine::PostgresPrepared, definitions)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn other_storage_engines_are_synced_at_each_switch() {
    let definitions = [
        "CREATE TABLE a (id int PRIMARY KEY, n int) ENGINE = Aria",
        "CREATE TABLE b (id int, n int) ENGINE = MyISAM",
        "CREATE TABLE c (id int PRIMARY KEY, n int) WITH SYSTEM VERSIONING",
    ];
    Box::pin(check_round_trip(Engine::Mariadb, definitions)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn tables_that_leave_the_log_are_synced_at_completion() {
    let lab = TestEnv::new(&[Kind::Mariadb]).await.expect("available");
    let source = lab.database(Kind::Mariadb, "deferred").await;
    let target = lab.database(Kind::Mariadb, "deferred_copy").await;
    source
        .exec(&[
            "CREATE TABLE a (id int PRIMARY KEY, n int) ENGINE = MEMORY",
            "CREATE TABLE b (id int PRIMARY KEY, n int)",
        ])
        .await;
    lab.follow_until_synced(&source, &target, &["--drift", "apply"])
        .await;
    source
        .exec(&[
            "ALTER TABLE b ENGINE = MyISAM",
            "CREATE TABLE c (id int, n int) ENGINE = MyISAM",
        ])
        .await;
    write_round(&source, 1).await;
    lab.follow(&source, &target, &["--drift", "apply", "--complete"])
        .ok()
        .await;
    row_diff::assert_same(&source, &target, &[]).await;
}
