//! CDC while the target is locked or read-only: the job reports its lag and the blocking session,
//! and continues once the target is available.

use serde_json::Value;

use super::living::Set;
use crate::faults::hands::Holder;
use crate::faults::pool::Engine;
use crate::faults::statements::books;
use crate::harness::lab::{Database, Kind, Lab};
use crate::harness::postgres;
use crate::harness::process::soon;
use crate::harness::wait::until;

fn lags(status: &Value, ms: u64) -> bool {
    status["follow"]["lag_ms"]
        .as_u64()
        .is_some_and(|lag| lag > ms)
}

/// Locks the fence, which every commit needs, and checks that the status names the blocking
/// session.
async fn locked(engine: Engine) {
    let Some(mut living) = Set::new(engine, engine).caught_up().await else {
        return;
    };
    let mut holder = Holder::of(&living.target).await;
    let fence = books(&living.target, "fence");
    let lock = format!("SELECT n FROM {fence} FOR UPDATE");
    for statement in ["BEGIN", lock.as_str()] {
        holder.run(statement).await.expect("the lock is granted");
    }
    let named = |status: &Value| {
        let who = status["waits_for"].as_str().unwrap_or_default();
        who.contains("session ")
    };
    let told = |status: &Value| named(status) && lags(status, 3_000);
    let status = living.until("the blocking session in the status", told).await;
    assert_eq!(status["follow"]["in_sync"], false, "{status:#}");
    holder.run("ROLLBACK").await.expect("the lock is released");
    holder.let_go().await;
    living.settle().await;
    living.until("the end of the lock wait", |status| !named(status)).await;
    living.complete().await;
}

/// A managed server is read-only while it is out of space or failing over.
#[tokio::test(flavor = "multi_thread")]
async fn a_target_that_is_read_only_for_a_while_is_waited_for() {
    let engine = Engine::PostgresPrepared;
    let living = Set::new(engine, engine).caught_up().await;
    let mut living = living.expect("PostgreSQL is always available");
    let database = living.target.name.clone();
    let alter = |how: &str| format!("ALTER DATABASE \"{database}\" {how}");
    let ends = "SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE application_name = \
                'sterna' AND datname = current_database()";
    let read_only = alter("SET default_transaction_read_only = on");
    living.target.exec(&[read_only.as_str(), ends]).await;
    let refused = |status: &Value| {
        let why = status["limited_by"].as_str().unwrap_or_default();
        why.contains("read-only") && lags(status, 1_000)
    };
    living.until("the read-only error in the status", refused).await;
    let mend = alter("RESET default_transaction_read_only");
    living
        .target
        .exec(&["SET default_transaction_read_only = off", &mend])
        .await;
    living.settle().await;
    living.complete().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn who_locks_a_mariadb_is_named() {
    Box::pin(locked(Engine::Mariadb)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn who_locks_a_mysql9_is_named() {
    Box::pin(locked(Engine::Mysql9)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn who_locks_a_postgres_is_named() {
    Box::pin(locked(Engine::PostgresPrepared)).await;
}

/// First a writer locks the source before change capture is set up. Then a reader locks the target,
/// which is not in WAL mode.
#[tokio::test(flavor = "multi_thread")]
async fn who_locks_an_sqlite_file_is_named() {
    let lab = Lab::new(&[Kind::Sqlite]).await.expect("always there");
    let source = lab.database(Kind::Sqlite, "src").await;
    let target = lab.database(Kind::Sqlite, "tgt").await;
    source
        .exec(&[
            "PRAGMA journal_mode = WAL",
            "CREATE TABLE t (id INTEGER PRIMARY KEY)",
        ])
        .await;
    let program = std::fs::read_to_string("/proc/self/comm").expect("Linux");
    let us = format!("process {} ({})", std::process::id(), program.trim());
    let locked = |file: &str| format!("{us}, which has locked {file}");

    let mut writer = Holder::of(&source).await;
    for statement in ["BEGIN", "INSERT INTO t VALUES (1)"] {
        writer.run(statement).await.expect("the lock is granted");
    }
    let mut follows = lab.follow(&source, &target, &[]).spawn();
    follows.says(&locked(&source.name), soon()).await;
    writer.run("COMMIT").await.expect("the lock is released");
    follows.says("in sync", soon()).await;

    let mut reader = Holder::of(&target).await;
    for statement in ["BEGIN", "SELECT count(*) FROM t"] {
        reader.run(statement).await.expect("the lock is granted");
    }
    source.exec(&["INSERT INTO t VALUES (2)"]).await;
    follows.says(&locked(&target.name), soon()).await;
    reader.run("COMMIT").await.expect("the lock is released");
    follows.kill().await;
    lab.follow(&source, &target, &["--complete"]).ok().await;
    assert_eq!(target.says("SELECT count(*) = 2 FROM t").await, Ok(true));
}

/// Autovacuum yields only to a session that has waited for `deadlock_timeout`, which here exceeds
/// every lock timeout.
#[tokio::test(flavor = "multi_thread")]
async fn a_copy_takes_the_place_of_a_table_that_is_being_vacuumed() {
    let lab = Lab::new(&[Kind::Postgres]).await.expect("never off");
    let source = lab.database(Kind::Postgres, "vacuumed").await;
    let server = postgres::Server::start(&["autovacuum_naptime=1s", "deadlock_timeout=1h"]);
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
    lab.follow_a_while(&source, &target, &[]).await;
    target
        .exec(&[
            "ALTER TABLE t SET (fillfactor = 10, autovacuum_vacuum_cost_delay = 100, autovacuum_vacuum_cost_limit = 1)",
            "INSERT INTO t SELECT generate_series(1, 100000)",
        ])
        .await;
    let is_so = async |what: &str, sql: &str| {
        until(what, soon(), || async {
            (server.sql("copy", sql) == "t").then_some(())
        })
        .await;
    };
    let vacuums = "SELECT count(*) > 0 FROM pg_stat_progress_vacuum WHERE relid = 't'::regclass";
    is_so("autovacuum", vacuums).await;
    let _job = lab.follow(&source, &target, &["--reload", "t"]).spawn();
    is_so("the reloaded table", "SELECT count(*) = 1 FROM t").await;
}
