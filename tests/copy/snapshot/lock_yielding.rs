//! The application does not wait behind Sterna's locks, and the job still finishes.

use std::time::Duration;

use test_support::oracle::row_diff;
use test_support::processes::fault_hold::FaultHold;
use test_support::processes::sterna_command::{Sterna, short_wait};
use test_support::test_env::{Database, Kind, TestEnv};
use test_support::wait::{pause, until};
use test_support::workload::connection::DbSession;

use super::bank_fixture::{Bank, assert_balanced, held_midway, transfer};

/// Two seconds, and an allowance for a busy test machine.
const WAIT_MAX: Duration = Duration::from_secs(5);

async fn assert_prompt(database: &Database, sql: &str) {
    let done = tokio::time::timeout(WAIT_MAX, Box::pin(database.exec(&[sql]))).await;
    assert!(done.is_ok(), "{:?}: {sql} is blocked", database.kind);
}

async fn finishes_despite_repeated_ddl(kind: Kind) {
    let lab = TestEnv::new(&[]).await.expect("available");
    let Some(bank) = Bank::open_with(&lab, kind, &[]).await else {
        return;
    };
    let (setup, exclusive): (&str, &[&str]) = match kind {
        Kind::Postgres => (
            "GRANT SELECT ON staging TO auditor",
            &["TRUNCATE staging", "VACUUM FULL account"],
        ),
        Kind::Sqlite => ("PRAGMA journal_mode = DELETE", &["PRAGMA user_version = 0"]),
        _ => ("DO 1", &["TRUNCATE staging", "LOCK TABLES account WRITE"]),
    };
    bank.db
        .exec(&["CREATE TABLE staging (id int PRIMARY KEY)", setup])
        .await;
    transfer(&bank.db, 1, 2).await;
    let copy = lab.database(Kind::Sqlite, "copy").await;
    let clone = bank.command(&lab, &["clone"], &copy.url);
    let (mut running, hold) = held_midway(clone, "worker-mid-read").await;
    assert_prompt(&bank.db, exclusive[exclusive.len() - 1]).await;
    hold.release();
    let application = async {
        while running.is_running() {
            for sql in exclusive {
                assert_prompt(&bank.db, sql).await;
            }
            transfer(&bank.db, 1, 3_999).await;
            pause(Duration::from_millis(300)).await;
        }
    };
    let ended = tokio::time::timeout(short_wait() * 4, Box::pin(application)).await;
    assert!(ended.is_ok(), "{}", running.err());
    running.finish(short_wait()).await.expect_ok();
    assert_balanced(&copy).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_snapshot_copy_finishes_despite_repeated_ddl_on_postgres() {
    Box::pin(finishes_despite_repeated_ddl(Kind::Postgres)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_snapshot_copy_finishes_despite_repeated_ddl_on_mariadb() {
    Box::pin(finishes_despite_repeated_ddl(Kind::Mariadb)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_snapshot_copy_finishes_despite_repeated_ddl_on_mysql() {
    Box::pin(finishes_despite_repeated_ddl(Kind::Mysql9)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_snapshot_copy_finishes_despite_writes_without_a_wal() {
    Box::pin(finishes_despite_repeated_ddl(Kind::Sqlite)).await;
}

/// Creates a source and a target that both have the table `t`.
async fn existing_tables(lab: &TestEnv, kind: Kind) -> [Database; 2] {
    let source = lab.database(kind, "locked").await;
    let target = lab.database(kind, "locked_copy").await;
    let table = "CREATE TABLE t (id int PRIMARY KEY, v text)";
    let rows =
        Vec::from_iter((0..1_000).map(|id| format!("({id}, NULLIF('{id:0200}', '{:0200}'))", 7)));
    source
        .exec(&[table, &format!("INSERT INTO t VALUES {}", rows.join(", "))])
        .await;
    target.exec(&[table, "INSERT INTO t VALUES (-1, '')"]).await;
    [source, target]
}

#[tokio::test(flavor = "multi_thread")]
async fn a_throttled_read_and_a_load_yield_without_a_failed_attempt() {
    let lab = TestEnv::new(&[Kind::Postgres, Kind::Mariadb, Kind::Sqlite])
        .await
        .expect("available");
    let postgres_lock = "BEGIN; LOCK TABLE t; COMMIT";
    for (kind, side, lock) in [
        (Kind::Postgres, 0, postgres_lock),
        (Kind::Postgres, 1, postgres_lock),
        (Kind::Mariadb, 1, "LOCK TABLES t READ"),
        (Kind::Sqlite, 0, "BEGIN EXCLUSIVE; COMMIT"),
    ] {
        let (sides, hold) = (existing_tables(&lab, kind).await, FaultHold::new());
        let options = [
            "--target-mode",
            "truncate",
            "--set",
            "throttle.max_rate.rows=1000/s",
        ];
        let mut running = lab
            .clone(&sides[0], &sides[1], &options)
            .env("STERNA_LOG", "warn")
            .env("STERNA_FAULT", &hold.at("worker-mid-load"))
            .spawn();
        running
            .wait_output("fault point stalls", short_wait())
            .await;
        assert_prompt(&sides[side], lock).await;
        hold.release();
        let finished = running.finish(short_wait()).await;
        finished.expect_ok();
        let log = &finished.stderr;
        assert!(
            log.contains("yielding") && !log.contains("work unit failed"),
            "{kind:?} {side}: {finished}"
        );
        row_diff::assert_same(&sides[0], &sides[1], &[]).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_throttled_load_finishes_despite_repeated_locks_on_the_target() {
    let lab = TestEnv::new(&[Kind::Postgres]).await.expect("available");
    let [source, target] = existing_tables(&lab, Kind::Postgres).await;
    let options = [
        "--target-mode",
        "truncate",
        "--verify",
        "none",
        "--set",
        "throttle.max_rate.rows=100/s",
    ];
    let mut running = lab.clone(&source, &target, &options).spawn();
    let application = async {
        while running.is_running() {
            assert_prompt(&target, "BEGIN; LOCK TABLE t; COMMIT").await;
            pause(Duration::from_millis(500)).await;
        }
    };
    let ended = tokio::time::timeout(short_wait() * 4, Box::pin(application)).await;
    assert!(ended.is_ok(), "{}", running.err());
    running.finish(short_wait()).await.expect_ok();
    row_diff::assert_same(&source, &target, &[]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn check_reports_waits_that_cannot_be_noticed() {
    let lab = TestEnv::new(&[Kind::Mariadb, Kind::Sqlite])
        .await
        .expect("available");
    for (kind, warnings) in [(Kind::Mariadb, 0), (Kind::Sqlite, 1)] {
        let [source, target] = existing_tables(&lab, kind).await;
        let checked = Sterna::new(lab.dir.path(), &["check", &source.url, &target.url])
            .args(&["--target-mode", "append", "-o", "json"])
            .args(&["--include-check", "lock-waits"])
            .ok()
            .await;
        assert_eq!(checked.json()["warnings"], warnings, "{checked}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn queued_ddl_lets_the_queries_behind_it_pass() {
    let kinds = [Kind::Postgres, Kind::Mariadb];
    let lab = TestEnv::new(&kinds).await.expect("available");
    for kind in kinds {
        let [source, target] = existing_tables(&lab, kind).await;
        let mut report = DbSession::open(&target).await.expect("connected");
        for sql in ["BEGIN", "SELECT count(*) FROM t"] {
            report.run(sql).await.expect("permitted");
        }
        let clone = lab.clone(&source, &target, &["--target-mode", "truncate"]);
        let running = clone.env("STERNA_LOG", "warn").spawn();
        until("TRUNCATE to yield", short_wait(), || async {
            assert_prompt(&target, "SELECT count(*) FROM t").await;
            running.err().contains("yielding").then_some(())
        })
        .await;
        report.close().await;
        running.finish(short_wait()).await.expect_ok();
        row_diff::assert_same(&source, &target, &[]).await;
    }
}
