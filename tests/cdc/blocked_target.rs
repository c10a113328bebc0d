//! CDC while the target is locked or read-only: the job reports its lag and the blocking session,
//! and continues once the target is available.

use serde_json::Value;
use test_support::processes::sterna_command::short_wait;
use test_support::servers::postgres;
use test_support::test_env::{Database, Kind, TestEnv};
use test_support::wait::until;

use super::fixture::CdcSetup;
use crate::faults::fixture::server_control::HeldSession;
use crate::faults::fixture::server_pool::Engine;
use crate::faults::injection::statements::metadata_table;

fn lag_exceeds(status: &Value, ms: u64) -> bool {
    status["follow"]["lag_ms"]
        .as_u64()
        .is_some_and(|lag| lag > ms)
}

/// Locks the fence, which every commit needs, and checks that the status names the blocking
/// session.
async fn check_blocker_reported(engine: Engine) {
    let Some(mut fixture) = CdcSetup::new(engine, engine).start_caught_up().await else {
        return;
    };
    let mut holder = HeldSession::connect(&fixture.target).await;
    let fence = metadata_table(&fixture.target, "fence");
    let lock = format!("SELECT n FROM {fence} FOR UPDATE");
    for statement in ["BEGIN", lock.as_str()] {
        holder.run(statement).await.expect("the lock is granted");
    }
    let database = fixture.target.name.clone();
    let named = |status: &Value| {
        let blocker = status["waits_for"].as_str().unwrap_or_default();
        blocker.contains("session ") && blocker.contains(&database)
    };
    let is_reported = |status: &Value| named(status) && lag_exceeds(status, 3_000);
    let status = fixture
        .until("the blocking session in the status", is_reported)
        .await;
    assert_eq!(status["follow"]["in_sync"], false, "{status:#}");
    holder.run("ROLLBACK").await.expect("the lock is released");
    holder.close().await;
    fixture.drain_and_compare().await;
    fixture
        .until("the end of the lock wait", |status| !named(status))
        .await;
    fixture.complete().await;
}

/// A managed server is read-only while it is out of space or failing over.
#[tokio::test(flavor = "multi_thread")]
async fn cdc_waits_for_a_temporarily_read_only_target() {
    let engine = Engine::PostgresPrepared;
    let fixture = CdcSetup::new(engine, engine).start_caught_up().await;
    let mut fixture = fixture.expect("PostgreSQL is always available");
    let database = fixture.target.name.clone();
    let alter = |clause: &str| format!("ALTER DATABASE \"{database}\" {clause}");
    let terminate = "SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE application_name = \
                'sterna' AND datname = current_database()";
    let read_only = alter("SET default_transaction_read_only = on");
    fixture.target.exec(&[read_only.as_str(), terminate]).await;
    let refused = |status: &Value| {
        let why = status["limited_by"].as_str().unwrap_or_default();
        why.contains("read-only") && lag_exceeds(status, 1_000)
    };
    fixture
        .until("the read-only error in the status", refused)
        .await;
    let fix = alter("RESET default_transaction_read_only");
    fixture
        .target
        .exec(&["SET default_transaction_read_only = off", &fix])
        .await;
    fixture.drain_and_compare().await;
    fixture.complete().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn blocking_session_is_reported_on_mariadb() {
    Box::pin(check_blocker_reported(Engine::Mariadb)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn blocking_session_is_reported_on_mysql9() {
    Box::pin(check_blocker_reported(Engine::Mysql9)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn blocking_session_is_reported_on_postgres() {
    Box::pin(check_blocker_reported(Engine::PostgresPrepared)).await;
}

/// First a writer locks the source before change capture is set up. Then a reader locks the target,
/// which is not in WAL mode.
#[tokio::test(flavor = "multi_thread")]
async fn blocking_process_is_reported_on_sqlite() {
    let lab = TestEnv::new(&[Kind::Sqlite]).await.expect("available");
    let source = lab.database(Kind::Sqlite, "src").await;
    let target = lab.database(Kind::Sqlite, "tgt").await;
    source
        .exec(&[
            "PRAGMA journal_mode = WAL",
            "CREATE TABLE t (id INTEGER PRIMARY KEY)",
        ])
        .await;
    // An existing target keeps its rollback journal.
    target.exec(&["VACUUM"]).await;
    let program = std::fs::read_to_string("/proc/self/comm").expect("Linux");
    let us = format!("process {} ({})", std::process::id(), program.trim());
    let locked = |file: &str| format!("{us}, which has locked {file}");

    let mut writer = HeldSession::connect(&source).await;
    for statement in ["BEGIN", "INSERT INTO t VALUES (1)"] {
        writer.run(statement).await.expect("the lock is granted");
    }
    let mut follows = lab.follow(&source, &target, &[]).spawn();
    follows
        .wait_output(&locked(&source.name), short_wait())
        .await;
    writer.run("COMMIT").await.expect("the lock is released");
    follows.wait_output("in sync", short_wait()).await;

    let mut reader = HeldSession::connect(&target).await;
    for statement in ["BEGIN", "SELECT count(*) FROM t"] {
        reader.run(statement).await.expect("the lock is granted");
    }
    source.exec(&["INSERT INTO t VALUES (2)"]).await;
    follows
        .wait_output(&locked(&target.name), short_wait())
        .await;
    reader.run("COMMIT").await.expect("the lock is released");
    follows.kill().await;
    lab.follow(&source, &target, &["--complete"]).ok().await;
    assert_eq!(
        target.query_bool("SELECT count(*) = 2 FROM t").await,
        Ok(true)
    );
}

/// Autovacuum yields only to a session that has waited for `deadlock_timeout`, which here exceeds
/// every lock timeout.
#[tokio::test(flavor = "multi_thread")]
async fn table_swap_succeeds_during_autovacuum() {
    let lab = TestEnv::new(&[Kind::Postgres]).await.expect("available");
    let source = lab.database(Kind::Postgres, "vacuumed").await;
    let server = postgres::PgServer::start(&["autovacuum_naptime=1s", "deadlock_timeout=1h"]);
    server.create("copy");
    let target = Database {
        kind: Kind::Postgres,
        url: server.url("copy"),
        name: "copy".to_owned(),
    };
    source
        .exec(&[
            "CREATE TABLE t (id int PRIMARY KEY)",
            "INSERT INTO t VALUES (0)",
        ])
        .await;
    lab.follow_until_synced(&source, &target, &[]).await;
    target
        .exec(&[
            "ALTER TABLE t SET (fillfactor = 10, autovacuum_vacuum_cost_delay = 100, autovacuum_vacuum_cost_limit = 1)",
            "INSERT INTO t SELECT generate_series(1, 100000)",
        ])
        .await;
    let is_so = async |what: &str, sql: &str| {
        until(what, short_wait(), || async {
            (server.sql("copy", sql) == "t").then_some(())
        })
        .await;
    };
    let vacuums = "SELECT count(*) > 0 FROM pg_stat_progress_vacuum WHERE relid = 't'::regclass";
    is_so("autovacuum", vacuums).await;
    let _job = lab.follow(&source, &target, &["--reload", "t"]).spawn();
    is_so("the reloaded table", "SELECT count(*) = 1 FROM t").await;
}
