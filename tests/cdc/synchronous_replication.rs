//! A CDC job never acknowledges a commit in place of a replica.

use test_support::processes::sterna_command::{SternaProcess, short_wait};
use test_support::servers::mariadb::MariadbServer;
use test_support::servers::postgres::PgServer;
use test_support::test_env::{Database, Kind, TestEnv};
use test_support::wait::until;

async fn follow(lab: &TestEnv, kind: Kind, url: String) -> (Database, Database, SternaProcess) {
    let name = "shop".to_owned();
    let source = Database { kind, url, name };
    source.exec(&["CREATE TABLE t (id int PRIMARY KEY)"]).await;
    let target = lab.database(Kind::Sqlite, "copy").await;
    let mut job = lab.follow(&source, &target, &[]).spawn();
    job.wait_output("in sync", short_wait()).await;
    (source, target, job)
}

async fn until_true(database: &Database, sql: &str) {
    let is_true = || async { (database.query_bool(sql).await == Ok(true)).then_some(()) };
    until(sql, short_wait(), is_true).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_wildcard_never_makes_the_job_a_synchronous_standby() {
    let lab = TestEnv::new(&[]).await.expect("available");
    let server = PgServer::start(&["wal_level=logical"]);
    server.create("shop");
    let (source, target, _job) = follow(&lab, Kind::Postgres, server.url("shop")).await;
    let until_source = async |sql: &str| {
        let is_true = || async { (server.sql("shop", sql) == "t").then_some(()) };
        until(sql, short_wait(), is_true).await;
    };
    let set_standbys = async |names: &str| {
        let set = format!("ALTER SYSTEM SET synchronous_standby_names = '{names}'");
        source
            .exec(&[set.as_str(), "SELECT pg_reload_conf()"])
            .await;
    };
    set_standbys("ANY 1 (*)").await;
    // Commits wait once the checkpointer has read the setting.
    until_source("SELECT current_setting('synchronous_standby_names') <> ''").await;
    source.exec(&["CHECKPOINT"]).await;
    let commit = source.exec(&["SET synchronous_commit = on", "INSERT INTO t VALUES (1)"]);
    let observe = async {
        let waits = "SELECT count(*) = 1 FROM pg_stat_activity WHERE wait_event = 'SyncRep' AND query LIKE 'INSERT%'";
        until_source(waits).await;
        let end = server.sql("shop", "SELECT pg_current_wal_flush_lsn()");
        let advanced = format!("SELECT confirmed_flush_lsn >= '{end}' FROM pg_replication_slots");
        until_source(&advanced).await;
        let is_async =
            "SELECT sync_state = 'async' FROM pg_stat_replication WHERE state = 'streaming'";
        until_source(is_async).await;
        assert_eq!(server.sql("shop", waits), "t");
        set_standbys("").await;
    };
    tokio::join!(Box::pin(commit), Box::pin(observe));
    source.exec(&["INSERT INTO t VALUES (2)"]).await;
    until_true(&target, "SELECT count(*) = 2 FROM t").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_job_is_not_a_semisynchronous_replica() {
    let lab = TestEnv::new(&[]).await.expect("available");
    let options = [
        "--rpl-semi-sync-master-enabled",
        "--rpl-semi-sync-master-timeout=10",
    ];
    let server = MariadbServer::start(&options).await;
    let (source, target, _job) = follow(&lab, Kind::Mariadb, server.create("shop").await).await;
    source.exec(&["INSERT INTO t VALUES (1)"]).await;
    until_true(&target, "SELECT count(*) = 1 FROM t").await;
    let is_ignored = "SELECT sum(variable_value) = 0 FROM information_schema.global_status WHERE \
                      variable_name IN ('Rpl_semi_sync_master_clients', 'Rpl_semi_sync_master_yes_tx')";
    assert_eq!(source.query_bool(is_ignored).await, Ok(true));
}
