//! Catch-up time of native replication for the same transactions and server settings: a MariaDB
//! replica with four optimistic threads and a complete relay log, and a PostgreSQL subscription
//! that was disabled during the writes.

use std::time::{Duration, Instant};

use mysql_async::prelude::Queryable;
use test_support::test_env::Database;
use test_support::wait::until;
use test_support::workload::{WorkloadOptions, populate};

use super::CATCH_UP_TIMEOUT;
use super::load::{self, WriteLoad};
use crate::cdc::fixture::endpoints::start_durable_server;
use crate::faults::fixture::server_pool::{Engine, TestServer};

async fn start_filled_server(engine: Engine, is_source: bool) -> (TestServer, Database) {
    let server = start_durable_server(engine, is_source)
        .await
        .expect("available");
    server.create("shop").await;
    let database = Database {
        kind: engine.kind(),
        url: server.url("shop"),
        name: "shop".to_owned(),
    };
    populate(&database, WorkloadOptions::new(1)).await;
    database.exec(&load::tables(&database)).await;
    (server, database)
}

async fn until_caught_up(load: &WriteLoad, target: &Database, transactions: u64) {
    until("the replica to catch up", CATCH_UP_TIMEOUT, || async {
        (load.applied_count(target).await? == transactions).then_some(())
    })
    .await;
}

pub async fn measure_mariadb_replica(transactions: u64) -> Duration {
    let (source_server, source) = start_filled_server(Engine::Mariadb, true).await;
    let (target_server, target) = start_filled_server(Engine::Mariadb, false).await;
    let mut conn = test_support::test_env::connect_mysql(&source.url).await;
    let status: Option<mysql_async::Row> = conn
        .query_first("SHOW MASTER STATUS")
        .await
        .expect("a position");
    let status = status.expect("the binlog is enabled");
    let (file, offset): (String, u64) = (
        status.get(0).expect("a file"),
        status.get(1).expect("an offset"),
    );
    let _ = conn.disconnect().await;
    let load = WriteLoad::new(&source, 0);
    load.run(transactions, None).await;
    let change = format!(
        "CHANGE MASTER TO master_host='127.0.0.1', master_port={}, master_user='root', \
         master_log_file='{file}', master_log_pos={offset}",
        source_server.port()
    );
    let settings = [
        "SET GLOBAL slave_parallel_threads=4",
        "SET GLOBAL slave_parallel_mode='optimistic'",
        &change,
        "START SLAVE IO_THREAD",
    ];
    target_server.exec(&settings).await;
    until("the relay log", CATCH_UP_TIMEOUT, || async {
        let mut conn = test_support::test_env::connect_mysql(&target.url).await;
        let row: Option<mysql_async::Row> = conn.query_first("SHOW SLAVE STATUS").await.ok()?;
        let _ = conn.disconnect().await;
        let read: u64 = row?.get("Read_Master_Log_Pos")?;
        let mut conn = test_support::test_env::connect_mysql(&source.url).await;
        let row: Option<mysql_async::Row> = conn.query_first("SHOW MASTER STATUS").await.ok()?;
        let _ = conn.disconnect().await;
        let end: u64 = row?.get(1)?;
        (read == end).then_some(())
    })
    .await;
    let started = Instant::now();
    target_server.exec(&["START SLAVE SQL_THREAD"]).await;
    until_caught_up(&load, &target, transactions).await;
    started.elapsed()
}

pub async fn measure_postgres_subscription(transactions: u64) -> Duration {
    let (_source_server, source) = start_filled_server(Engine::PostgresPrepared, true).await;
    let (_target_server, target) = start_filled_server(Engine::PostgresPrepared, false).await;
    source
        .exec(&["CREATE PUBLICATION own FOR ALL TABLES"])
        .await;
    let port = source.port();
    let create = format!(
        "CREATE SUBSCRIPTION own CONNECTION 'host=127.0.0.1 port={port} user=postgres dbname=shop' \
         PUBLICATION own WITH (copy_data = false)"
    );
    target
        .exec(&[create.as_str(), "ALTER SUBSCRIPTION own DISABLE"])
        .await;
    let load = WriteLoad::new(&source, 0);
    load.run(transactions, None).await;
    let started = Instant::now();
    target.exec(&["ALTER SUBSCRIPTION own ENABLE"]).await;
    until_caught_up(&load, &target, transactions).await;
    let took = started.elapsed();
    target.exec(&["DROP SUBSCRIPTION own"]).await;
    took
}
