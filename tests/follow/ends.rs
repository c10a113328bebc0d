//! Source and target servers for CDC tests: pooled, durable or on a size-limited disk, with a check
//! for leftovers.

use std::sync::Mutex;

use crate::faults::pool::{Engine, Server, fresh_name};
use crate::harness::disk::Disk;
use crate::harness::lab::Database;
use crate::harness::mysql9::Mysql9;
use crate::harness::process::Dir;
use crate::harness::proxy::Proxy;
use crate::harness::{leftovers, postgres, server};

pub async fn proxy(server: Option<&Server>) -> Option<Proxy> {
    Some(Proxy::to(server?.port()).await)
}

static POOL: Mutex<Vec<(Engine, Server)>> = Mutex::new(Vec::new());

/// Borrows or starts a server. Returns `None` if MySQL 9 is needed but disabled, and `Some(None)`
/// for SQLite.
pub async fn lend(engine: Engine) -> Option<Option<Server>> {
    if engine == Engine::Sqlite {
        return Some(None);
    }
    match idle(engine) {
        Some(server) => Some(Some(server)),
        None => Some(Some(Server::start(engine).await?)),
    }
}

/// Takes an idle server of `engine` from the pool, if there is one.
pub fn idle(engine: Engine) -> Option<Server> {
    let mut pool = POOL.lock().expect("never held across a panic");
    let found = pool.iter().position(|(of, _)| *of == engine);
    found.map(|i| pool.swap_remove(i).1)
}

/// Starts a server with durable settings. A MariaDB target writes no binlog. Returns `None` for
/// SQLite.
pub async fn durable(engine: Engine, is_source: bool) -> Option<Server> {
    let flushed = "--innodb-flush-log-at-trx-commit=1";
    match engine {
        Engine::Mariadb => {
            let log = if is_source {
                "--sync-binlog=1"
            } else {
                "--skip-log-bin"
            };
            let id = if is_source {
                "--server-id=1"
            } else {
                "--server-id=2"
            };
            let server = server::Server::start(&[flushed, log, id]).await;
            Some(Server::Mariadb(server))
        }
        Engine::Mysql9 => Mysql9::with(&[flushed, "--sync-binlog=1"]).map(Server::Mysql9),
        Engine::Sqlite => None,
        _ => Some(Server::Postgres(postgres::Server::start(&["fsync=on"]))),
    }
}

pub async fn on_disk(engine: Engine, disk: &Disk) -> Option<Server> {
    let place = disk.path().join("server");
    match engine {
        Engine::Mariadb => {
            std::fs::create_dir(&place).expect("an empty disk");
            let small = [
                "--innodb-log-file-size=16M",
                "--innodb-buffer-pool-size=64M",
            ];
            let server = server::Server::start_in(place, &small).await;
            Some(Server::Mariadb(server))
        }
        Engine::Sqlite => None,
        Engine::Mysql9 => panic!("MySQL 9 uses its own data directory and cannot run on a size-limited disk"),
        _ => Some(Server::Postgres(postgres::Server::start_in(place, &[]))),
    }
}

pub async fn database(
    engine: Engine,
    server: Option<&Server>,
    dir: &Dir,
    end: &str,
    disk: Option<&Disk>,
) -> Database {
    let kind = engine.kind();
    let Some(server) = server else {
        let path = match disk {
            Some(disk) => disk.path().join("target.db").display().to_string(),
            None => dir.file(&format!("{end}.db")),
        };
        return Database {
            kind,
            url: format!("sqlite:{path}"),
            name: path,
        };
    };
    let name = format!("{end}_{}", fresh_name());
    server.create(&name).await;
    Database {
        kind,
        url: server.url(&name),
        name,
    }
}

/// Drops the database and returns the server to the pool.
pub async fn give_back(engine: Engine, server: Option<Server>, database: &Database) {
    let Some(server) = server else { return };
    server.drop_database(&database.name).await;
    let mut pool = POOL.lock().expect("never held across a panic");
    pool.push((engine, server));
}

/// Asserts that Sterna left nothing in the database or on its server.
pub async fn clean(server: Option<&Server>, database: &Database) {
    match server {
        Some(server) => server.assert_clean(database).await,
        None => leftovers::none_named_in_sqlite(&database.name).await,
    }
}
