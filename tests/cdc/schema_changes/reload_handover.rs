//! Changes that are committed while a reloaded table is handed over to the main job arrive exactly once.

use test_support::processes::fault_hold::FaultHold;
use test_support::processes::sterna_command::short_wait;
use test_support::test_env::{Kind, TestEnv};

/// Only the reloaded table is written, so the main job, which still skips that table, sees an idle source.
async fn writes_during_the_handover_arrive(from: Kind, columns: &str) {
    let lab = TestEnv::new(&[from]).await.expect("available");
    let source = lab.database(from, "handover").await;
    let target = lab.database(Kind::Sqlite, "handover_copy").await;
    if from == Kind::Sqlite {
        source.exec(&["PRAGMA journal_mode = WAL"]).await;
    }
    let create = format!("CREATE TABLE t ({columns})");
    source
        .exec(&[&create, "CREATE TABLE other (id int PRIMARY KEY)"])
        .await;
    lab.follow_until_synced(&source, &target, &[]).await;
    source
        .exec(&["DROP TABLE t", &create, "INSERT INTO t VALUES (1)"])
        .await;
    let stopped = lab.follow(&source, &target, &["--complete"]).run().await;
    assert!(stopped.stderr.contains("ST2015"), "{stopped}");
    let (before, after) = (FaultHold::new(), FaultHold::new());
    let faults = [
        before.at("join-before-replay"),
        after.at("join-after-replay"),
    ];
    let job = lab.follow(&source, &target, &["--reload", "t", "--complete"]);
    let mut job = job
        .env("STERNA_FAULT", &faults.join(","))
        .env("STERNA_LOG", "warn")
        .spawn();
    job.wait_output("join-before-replay", short_wait()).await;
    source.exec(&["INSERT INTO t VALUES (10)"]).await;
    before.release();
    job.wait_output("join-after-replay", short_wait()).await;
    source.exec(&["INSERT INTO t VALUES (100)"]).await;
    after.release();
    job.finish(short_wait()).await.expect_ok();
    assert_eq!(
        target.query_bool("SELECT sum(id) = 111 FROM t").await,
        Ok(true)
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn from_sqlite() {
    writes_during_the_handover_arrive(Kind::Sqlite, "id integer PRIMARY KEY").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn from_sqlite_without_a_key() {
    writes_during_the_handover_arrive(Kind::Sqlite, "id int").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn from_mariadb() {
    writes_during_the_handover_arrive(Kind::Mariadb, "id int PRIMARY KEY").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn from_postgres() {
    writes_during_the_handover_arrive(Kind::Postgres, "id int PRIMARY KEY").await;
}
