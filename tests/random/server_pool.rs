//! A pool of database servers for randomized runs. Each run has exclusive use of a source and a
//! target server and returns them empty. Runs therefore cannot affect each other, and a seed is
//! reproducible.

use std::path::Path;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU32, Ordering};

use mysql_async::prelude::Queryable;
use sqlx::Connection;
use test_support::oracle::hex;
use test_support::servers::{mariadb, mysql9, postgres};
use test_support::test_env::{Database, Kind, connect_mysql};
use test_support::wait::{secs, until};

use crate::cdc::fixture::endpoints;
use crate::faults::fixture::server_pool::{self, Engine};

/// Returns the settings that restore the server defaults which the harness overrides.
fn stock_settings(kind: Kind) -> &'static [&'static str] {
    match kind {
        Kind::Sqlite => &[],
        Kind::Mariadb => &[
            "--skip-log-bin",
            "--binlog-format=MIXED",
            "--max-allowed-packet=16M",
        ],
        Kind::Mysql9 => &[
            "--gtid-mode=OFF",
            "--enforce-gtid-consistency=OFF",
            "--local-infile=0",
            "--max-allowed-packet=64M",
        ],
        Kind::Postgres => &[
            "wal_level=replica",
            "max_prepared_transactions=0",
            "max_connections=100",
            "max_replication_slots=10",
            "max_wal_senders=10",
        ],
    }
}

/// Idle servers, by kind and by whether they have default settings.
#[derive(Default)]
pub struct RunServerPool(Mutex<Vec<((Kind, bool), RunServer)>>);

/// A server reserved for one run. SQLite needs no server.
pub enum RunServer {
    File,
    Mariadb(mariadb::MariadbServer),
    Mysql9(mysql9::Mysql9),
    Postgres(postgres::PgServer),
}

impl RunServerPool {
    /// Takes an idle server or starts a new one. Returns `None` if MySQL 9 is requested but
    /// unavailable.
    pub async fn acquire(&self, kind: Kind, is_stock: bool) -> Option<RunServer> {
        static COUNT: AtomicU32 = AtomicU32::new(0);
        if kind == Kind::Sqlite {
            return Some(RunServer::File);
        }
        {
            let mut idle = self.0.lock().expect("the mutex is not poisoned");
            if let Some(at) = idle.iter().position(|(key, _)| *key == (kind, is_stock)) {
                return Some(idle.swap_remove(at).1);
            }
        }
        // Reuse idle servers of other tests, except MariaDB servers, which all have the same server
        // ID.
        let left = match kind {
            _ if is_stock => None,
            Kind::Mysql9 => endpoints::take_idle_server(Engine::Mysql9),
            Kind::Postgres => endpoints::take_idle_server(Engine::PostgresPrepared),
            _ => None,
        };
        match left {
            Some(server_pool::TestServer::Mysql9(server)) => {
                return Some(RunServer::Mysql9(server));
            }
            Some(server_pool::TestServer::Postgres(server)) => {
                return Some(RunServer::Postgres(server));
            }
            _ => {}
        }
        // Replication treats servers with the same server ID as one server.
        let id = format!("--server-id={}", 10 + COUNT.fetch_add(1, Ordering::Relaxed));
        let small = "--innodb-buffer-pool-size=64M";
        let settings = if is_stock { stock_settings(kind) } else { &[] };
        if kind == Kind::Mariadb {
            let options = [&[small, "--innodb-log-file-size=32M", &id], settings].concat();
            return Some(RunServer::Mariadb(
                mariadb::MariadbServer::start(&options).await,
            ));
        }
        let start = move || match kind {
            Kind::Postgres => Some(RunServer::Postgres(postgres::PgServer::start(settings))),
            _ => mysql9::Mysql9::start_with(&[&[small, &id], settings].concat())
                .map(RunServer::Mysql9),
        };
        let started = tokio::task::spawn_blocking(start).await;
        started.expect("the server should start")
    }

    /// Drops the run's database and, if that succeeds, returns the server to the pool.
    pub async fn release(&self, server: RunServer, database: &Database, is_stock: bool) {
        if !matches!(server, RunServer::File) && drop_database(database).await {
            let mut idle = self.0.lock().expect("the mutex is not poisoned");
            idle.push(((database.kind, is_stock), server));
        }
    }
}

/// Creates an empty database.
pub async fn create_database(server: &RunServer, name: &str, dir: &Path) -> Database {
    let (kind, url) = match server {
        RunServer::File => {
            let path = dir.join(format!("{name}.db")).display().to_string();
            std::fs::write(&path, "").expect("writable");
            return Database {
                kind: Kind::Sqlite,
                url: format!("sqlite:{path}"),
                name: path,
            };
        }
        RunServer::Mariadb(server) => (Kind::Mariadb, server.url(name)),
        RunServer::Mysql9(server) => {
            let url = format!("mysql://root@127.0.0.1:{}/{name}", server.port);
            (Kind::Mysql9, url)
        }
        RunServer::Postgres(server) => (Kind::Postgres, server.url(name)),
    };
    let name = name.to_owned();
    let database = Database { kind, url, name };
    let create = match kind {
        Kind::Postgres => format!("CREATE DATABASE \"{}\" TEMPLATE template0", database.name),
        _ => format!("CREATE DATABASE `{}`", database.name),
    };
    maintenance_database(&database).exec(&[create]).await;
    database
}

/// Returns the maintenance database, from which other databases are created and dropped.
fn maintenance_database(database: &Database) -> Database {
    let (server, _) = database
        .url
        .rsplit_once('/')
        .expect("a URL with a database");
    let name = match database.kind {
        Kind::Postgres => "postgres",
        _ => "",
    };
    Database {
        kind: database.kind,
        url: format!("{server}/{name}"),
        name: name.to_owned(),
    }
}

/// Drops a database, along with anything that a failed job left behind. Returns false on failure.
pub async fn drop_database(database: &Database) -> bool {
    match database.kind {
        Kind::Postgres => remove_postgres(database).await,
        _ => remove_mysql(database).await,
    }
}

async fn remove_postgres(database: &Database) -> bool {
    let (name, server) = (&database.name, maintenance_database(database));
    let mut conn = database.pg().await;
    let prepared = "SELECT gid FROM pg_prepared_xacts WHERE database = current_database()";
    let prepared: Vec<String> = sqlx::query_scalar(prepared)
        .fetch_all(&mut conn)
        .await
        .unwrap_or_default();
    let _ = conn.close().await;
    let end = { prepared.iter() }.map(|gid| format!("ROLLBACK PREPARED '{gid}'"));
    database.exec(&end.collect::<Vec<_>>()).await;
    let slots = format!("FROM pg_replication_slots WHERE database = '{name}'");
    let drop_slots = format!(
        "SELECT pg_terminate_backend(active_pid) {slots} AND active; \
         SELECT pg_drop_replication_slot(slot_name) {slots} AND NOT active"
    );
    let count = format!("SELECT count(*) {slots}");
    // A WAL sender holds its replication slot briefly after the client disconnects.
    until("the replication slots to be dropped", secs(20), || async {
        let mut conn = server.pg().await;
        let drop = sqlx::AssertSqlSafe(drop_slots.clone());
        let _ = sqlx::raw_sql(drop).execute(&mut conn).await;
        let count = sqlx::query_scalar(sqlx::AssertSqlSafe(count.clone()));
        let left: Option<i64> = count.fetch_one(&mut conn).await.ok();
        let _ = conn.close().await;
        (left == Some(0)).then_some(())
    })
    .await;
    let drop = format!("DROP DATABASE \"{name}\" WITH (FORCE)");
    server.exec(&[drop]).await;
    true
}

async fn remove_mysql(database: &Database) -> bool {
    let mut conn = connect_mysql(&maintenance_database(database).url).await;
    let prepared: Vec<mysql_async::Row> = conn.query("XA RECOVER").await.unwrap_or_default();
    for row in prepared {
        let (length, data): (Option<u64>, Option<Vec<u8>>) = (row.get(1), row.get(3));
        let (format, data): (Option<u64>, _) = (row.get(0), data.unwrap_or_default());
        let (first, second) = data.split_at(length.unwrap_or_default() as usize);
        let (first, second, format) = (hex(first), hex(second), format.unwrap_or(1));
        let end = format!("XA ROLLBACK X'{first}', X'{second}', {format}");
        let _ = conn.query_drop(end).await;
    }
    let mut dropped = conn.query_drop("SET lock_wait_timeout = 5").await.is_ok();
    for name in [database.name.as_str(), "sterna"] {
        let drop = format!("DROP DATABASE IF EXISTS `{name}`");
        dropped &= conn.query_drop(drop).await.is_ok();
    }
    let _ = conn.disconnect().await;
    dropped
}
