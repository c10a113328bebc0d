//! Pool of database servers for the fault matrix. Each fixture borrows a source server with the
//! dataset and a target server, as separate processes that it may kill. A pair is reused after a
//! successful test and discarded after a failure.

use std::path::Path;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU32, Ordering};

use mysql_async::prelude::Queryable;
use tokio::sync::OnceCell;

use super::dataset;
use crate::harness::lab::{Database, Kind, mysql, mysql_exec};
use crate::harness::mysql9::Mysql9;
use crate::harness::{leftovers, postgres, server};

/// Engine configurations under test. PostgreSQL appears with and without support for prepared
/// transactions.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Engine {
    Mariadb,
    Mysql9,
    PostgresPrepared,
    PostgresHeld,
    Sqlite,
}

impl Engine {
    pub const ALL: [Engine; 5] = [
        Engine::Mariadb,
        Engine::Mysql9,
        Engine::PostgresPrepared,
        Engine::PostgresHeld,
        Engine::Sqlite,
    ];

    pub fn name(self) -> &'static str {
        match self {
            Engine::Mariadb => "mariadb",
            Engine::Mysql9 => "mysql9",
            Engine::PostgresPrepared => "postgres-prepared",
            Engine::PostgresHeld => "postgres-held",
            Engine::Sqlite => "sqlite",
        }
    }

    pub fn kind(self) -> Kind {
        match self {
            Engine::Mariadb => Kind::Mariadb,
            Engine::Mysql9 => Kind::Mysql9,
            Engine::PostgresPrepared | Engine::PostgresHeld => Kind::Postgres,
            Engine::Sqlite => Kind::Sqlite,
        }
    }
}

/// A database server process owned by one test.
pub enum Server {
    Mariadb(server::Server),
    Mysql9(Mysql9),
    Postgres(postgres::Server),
}

impl Server {
    /// Starts a server. Returns `None` if `engine` is MySQL 9 and MySQL 9 is disabled.
    pub async fn start(engine: Engine) -> Option<Server> {
        // Check before spawning, because a skipped test is identified by its thread.
        if engine == Engine::Mysql9 && !Mysql9::is_wanted() {
            return None;
        }
        let blocking = tokio::task::spawn_blocking(move || match engine {
            Engine::Mysql9 => Mysql9::start().map(Server::Mysql9),
            Engine::PostgresHeld => Some(Server::Postgres(postgres::Server::start(&[
                "max_prepared_transactions=0",
            ]))),
            _ => Some(Server::Postgres(postgres::Server::start(&[]))),
        });
        match engine {
            Engine::Mariadb => Some(Server::Mariadb(server::Server::start(&[]).await)),
            _ => blocking.await.expect("the server starts"),
        }
    }

    pub fn port(&self) -> u16 {
        match self {
            Server::Mariadb(server) => server.port,
            Server::Mysql9(server) => server.port,
            Server::Postgres(server) => server.port,
        }
    }

    /// Returns the superuser's URL for `database`.
    pub fn url(&self, database: &str) -> String {
        match self {
            Server::Postgres(server) => server.url(database),
            _ => format!("mysql://root@127.0.0.1:{}/{database}", self.port()),
        }
    }

    pub async fn create(&self, database: &str) {
        match self {
            Server::Postgres(server) => server.create(database),
            _ => mysql_exec(&self.url(""), &[format!("CREATE DATABASE `{database}`")]).await,
        }
    }

    pub async fn drop_database(&self, database: &str) {
        match self {
            Server::Postgres(server) => {
                let drop = format!("DROP DATABASE \"{database}\" WITH (FORCE)");
                server.sql("postgres", &drop);
            }
            _ => mysql_exec(&self.url(""), &[format!("DROP DATABASE `{database}`")]).await,
        }
    }

    /// Asserts that Sterna left nothing in `database` or elsewhere on the server.
    pub async fn assert_clean(&self, database: &Database) {
        match self {
            Server::Mariadb(server) => leftovers::none_on(server).await,
            Server::Mysql9(_) => leftovers::none_at(&self.url("")).await,
            Server::Postgres(_) => leftovers::none_in_postgres(database).await,
        }
    }
}

/// The source and target servers of a fixture. Both are `None` for SQLite.
pub struct Servers {
    pub source: Option<Server>,
    pub target: Option<Server>,
}

/// A server pair borrowed from the pool, with its source database.
pub struct Lent {
    pub servers: Servers,
    pub source: Database,
    /// Checksum of the source's content.
    pub content: String,
    pub engine: Engine,
}

static POOL: Mutex<Vec<Lent>> = Mutex::new(Vec::new());

/// Borrows a server pair for `engine`, or creates a SQLite source file in `dir`. Returns `None` if
/// MySQL 9 is needed but disabled.
pub async fn lend(engine: Engine, dir: &Path) -> Option<Lent> {
    if engine == Engine::Sqlite {
        return Some(in_file(dir).await);
    }
    let idle = {
        let mut pool = POOL.lock().expect("never held across a panic");
        let found = pool.iter().position(|lent| lent.engine == engine);
        found.map(|i| pool.swap_remove(i))
    };
    match idle {
        Some(lent) => Some(lent),
        None => build(engine).await,
    }
}

async fn build(engine: Engine) -> Option<Lent> {
    let kind = engine.kind();
    let server = Server::start(engine).await?;
    let target = Server::start(engine).await?;
    server.create("shop").await;
    let source = Database {
        kind,
        url: server.url("shop"),
        name: "shop".to_owned(),
    };
    source.exec(&dataset::statements(kind)).await;
    Some(Lent {
        servers: Servers {
            source: Some(server),
            target: Some(target),
        },
        content: content(&source).await,
        source,
        engine,
    })
}

async fn in_file(dir: &Path) -> Lent {
    static BYTES: OnceCell<Vec<u8>> = OnceCell::const_new();
    let path = dir.join("source.db").display().to_string();
    let source = Database {
        kind: Kind::Sqlite,
        url: format!("sqlite:{path}"),
        name: path.clone(),
    };
    let make = || async {
        let all = dataset::statements(Kind::Sqlite).join(";\n");
        source.script(&format!("BEGIN;\n{all};\nCOMMIT")).await;
        std::fs::read(&path).expect("just written")
    };
    let bytes = BYTES.get_or_init(make).await;
    std::fs::write(&path, bytes).expect("writable");
    Lent {
        servers: Servers {
            source: None,
            target: None,
        },
        content: content(&source).await,
        source,
        engine: Engine::Sqlite,
    }
}

impl Lent {
    /// Creates an empty target database.
    pub async fn target(&self, name: &str) -> Database {
        let target = self.servers.target.as_ref().expect("not SQLite");
        target.create(name).await;
        Database {
            kind: self.engine.kind(),
            url: target.url(name),
            name: name.to_owned(),
        }
    }

    /// Drops the target database and returns the pair to the pool. The pool keeps one pair per
    /// engine, because idle servers use memory.
    pub async fn give_back(self, target: &Database) {
        let Some(server) = &self.servers.target else {
            return;
        };
        server.drop_database(&target.name).await;
        let mut pool = POOL.lock().expect("never held across a panic");
        if pool.iter().all(|lent| lent.engine != self.engine) {
            pool.push(self);
        }
    }
}

/// Returns a unique name for a target database.
pub fn fresh_name() -> String {
    static COUNT: AtomicU32 = AtomicU32::new(0);
    format!("copy_{}", COUNT.fetch_add(1, Ordering::Relaxed))
}

/// Asserts that Sterna left nothing on the source or the target.
pub async fn assert_clean(servers: &Servers, source: &Database, target: &Database) {
    for (server, database) in [(&servers.source, source), (&servers.target, target)] {
        match server {
            Some(server) => server.assert_clean(database).await,
            None => leftovers::none_in_sqlite(&database.name).await,
        }
    }
}

/// Returns a checksum of the dataset's tables, computed by the server. For SQLite, hashes the file.
pub async fn content(database: &Database) -> String {
    const TABLES: [&str; 7] = [
        "customer",
        "product",
        "purchase",
        "purchase_line",
        "reading",
        "logbook",
        "nothing_yet",
    ];
    match database.kind {
        Kind::Sqlite => {
            let bytes = std::fs::read(&database.name).expect("the source's file");
            // The page size is a multiple of 8 bytes.
            let words = bytes.chunks(8).map(|word| {
                let word = word.try_into().expect("the file size is a multiple of 8");
                u64::from_le_bytes(word)
            });
            let sum = words.fold(0u64, |sum, word| {
                sum.wrapping_mul(0x0100_0000_01B3).rotate_left(7) ^ word
            });
            format!("{} bytes {sum:x}", bytes.len())
        }
        Kind::Postgres => {
            let mut conn = database.pg().await;
            let mut all = String::new();
            for table in TABLES {
                let query =
                    format!("SELECT md5(string_agg(t::text, '|' ORDER BY t::text)) FROM {table} t");
                let sum: Option<String> = sqlx::query_scalar(sqlx::AssertSqlSafe(query))
                    .fetch_one(&mut conn)
                    .await
                    .expect("a sum");
                all.push_str(&format!("{table} {sum:?} "));
            }
            all
        }
        _ => {
            let mut conn = mysql(&database.url).await;
            let query = format!("CHECKSUM TABLE {}", TABLES.join(", "));
            let sums: Vec<(String, Option<u64>)> = conn.query(query).await.expect("sums");
            let _ = conn.disconnect().await;
            format!("{sums:?}")
        }
    }
}
