//! An engine-independent test environment: creates databases, runs SQL in them and copies them with
//! the real binary.
//!
//! Each MariaDB and MySQL 9 server is used by one test at a time. The PostgreSQL server is shared,
//! because Sterna keeps all its state inside the database.

use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Mutex, OnceLock};

use mysql_async::prelude::Queryable;
use sqlx::Connection;

use crate::oracle::leftovers;
use crate::processes::sterna_command::{CommandOutput, Sterna, TestDir, short_wait};
use crate::servers::mariadb::{self, PooledMariadb};
use crate::servers::mysql9::Mysql9;
use crate::servers::postgres;

#[derive(
    Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, serde::Serialize, serde::Deserialize,
)]
#[serde(rename_all = "lowercase")]
pub enum Kind {
    Sqlite,
    Mariadb,
    Mysql9,
    Postgres,
}

impl Kind {
    /// Returns true for MariaDB and MySQL.
    pub fn is_mysql(self) -> bool {
        matches!(self, Kind::Mariadb | Kind::Mysql9)
    }

    /// Returns true if Sterna treats both kinds as the same engine.
    pub fn same_engine(self, other: Kind) -> bool {
        self == other || (self.is_mysql() && other.is_mysql())
    }
}

/// The database servers and the temporary directory of a test.
pub struct TestEnv {
    pub dir: TestDir,
    pub mariadb: Option<PooledMariadb>,
    pub mysql9: Option<PooledMysql9>,
    pub postgres: Option<&'static postgres::PgServer>,
}

/// A test database on any engine.
#[derive(Clone, Debug)]
pub struct Database {
    pub kind: Kind,
    /// The URL to pass to `sterna`.
    pub url: String,
    /// The database name, or the file path for SQLite.
    pub name: String,
}

/// Accepts unique keys that ignore case on only one side, as in existing tables of another engine.
pub const ACCEPT_CASE: &str = "--accept=changed-results:case-sensitivity";

static NEXT_ID: AtomicU32 = AtomicU32::new(0);

/// Idle MySQL 9 servers. The pool grows to the number of tests that need one concurrently.
static MYSQL9_POOL: Mutex<Vec<Mysql9>> = Mutex::new(Vec::new());

/// A pooled MySQL 9 server that one test uses exclusively.
pub struct PooledMysql9(Option<Mysql9>);

impl PooledMysql9 {
    /// Returns the URL of a database, for root without a password.
    pub fn url(&self, database: &str) -> String {
        let server = self.0.as_ref().expect("taken only by drop");
        format!("mysql://root@127.0.0.1:{}/{database}", server.port)
    }
}

impl Drop for PooledMysql9 {
    /// Returns the server to the pool, unless the test failed.
    fn drop(&mut self) {
        if let Some(server) = self.0.take()
            && !std::thread::panicking()
        {
            MYSQL9_POOL
                .lock()
                .expect("the mutex is not poisoned")
                .push(server);
        }
    }
}

/// Takes an idle server from the pool or starts one. Returns `None` if MySQL 9 tests are disabled.
async fn acquire_mysql9() -> Option<PooledMysql9> {
    // Check on the test's thread, so that a skip is reported under the test's name.
    if !Mysql9::is_enabled() {
        return None;
    }
    let idle = MYSQL9_POOL.lock().expect("the mutex is not poisoned").pop();
    let server = match idle {
        Some(server) => server,
        None => { tokio::task::spawn_blocking(Mysql9::start).await }.expect("MySQL 9 starts")?,
    };
    let lent = PooledMysql9(Some(server));
    // Remove metadata left by a previous test.
    mysql_exec(&lent.url(""), &["DROP DATABASE IF EXISTS sterna"]).await;
    Some(lent)
}

/// Returns the PostgreSQL server that all tests share. Each test uses its own databases.
pub fn shared_postgres() -> &'static postgres::PgServer {
    static SHARED: OnceLock<postgres::PgServer> = OnceLock::new();
    SHARED.get_or_init(|| postgres::PgServer::start_shared(&[]))
}

impl TestEnv {
    /// Acquires a server for each kind. Reports a skip and returns `None` if a kind is disabled
    /// (`STERNA_TEST_MYSQL9=off`).
    pub async fn new(kinds: &[Kind]) -> Option<TestEnv> {
        let mut lab = TestEnv {
            dir: TestDir::new(),
            mariadb: None,
            mysql9: None,
            postgres: None,
        };
        for kind in kinds {
            match kind {
                Kind::Sqlite => {}
                Kind::Mariadb if lab.mariadb.is_none() => {
                    lab.mariadb = Some(mariadb::acquire().await);
                }
                Kind::Mysql9 if lab.mysql9.is_none() => {
                    lab.mysql9 = Some(acquire_mysql9().await?);
                }
                Kind::Postgres if lab.postgres.is_none() => {
                    lab.postgres = Some(shared_postgres());
                }
                _ => {}
            }
        }
        Some(lab)
    }

    /// Creates an empty database with a unique name that starts with `name`.
    pub async fn database(&self, kind: Kind, name: &str) -> Database {
        let name = format!("{name}_{}", NEXT_ID.fetch_add(1, Ordering::Relaxed));
        let (name, url) = match kind {
            Kind::Sqlite => {
                let path = self.dir.file(&format!("{name}.db"));
                (path.clone(), format!("sqlite:{path}"))
            }
            Kind::Mariadb => {
                let server = self
                    .mariadb
                    .as_ref()
                    .expect("the test environment was created with MariaDB");
                let url = server.create(&name).await;
                (name, url)
            }
            Kind::Mysql9 => {
                let server = self
                    .mysql9
                    .as_ref()
                    .expect("the test environment was created with MySQL 9");
                let create = format!("CREATE DATABASE `{name}`");
                mysql_exec(&server.url(""), &[create]).await;
                let url = server.url(&name);
                (name, url)
            }
            Kind::Postgres => {
                let server = self
                    .postgres
                    .expect("the test environment was created with PostgreSQL");
                server.create(&name);
                let url = server.url(&name);
                (name, url)
            }
        };
        Database { kind, url, name }
    }

    /// Builds a `sterna clone` command with a new state directory.
    pub fn clone(&self, from: &Database, to: &Database, args: &[&str]) -> Sterna {
        let number = NEXT_ID.fetch_add(1, Ordering::Relaxed);
        let state = self.dir.file(&format!("state-{number}"));
        Sterna::new(self.dir.path(), &["clone", &from.url, &to.url])
            .args(&["--state-dir", &state, "--progress", "none"])
            .args(args)
    }

    /// Builds a `sterna clone --follow` command. It reuses the state directory of earlier runs with
    /// the same target, so it resumes their job.
    pub fn follow(&self, from: &Database, to: &Database, args: &[&str]) -> Sterna {
        let name = to.name.rsplit('/').next().unwrap_or_default();
        let state = self.dir.file(&format!("follows-{name}"));
        Sterna::new(self.dir.path(), &["clone", &from.url, &to.url])
            .args(&["--follow", "--state-dir", &state, "--progress", "plain"])
            .args(args)
    }

    /// Runs `sterna clone --follow` until the target is in sync, then interrupts it.
    pub async fn follow_until_synced(&self, from: &Database, to: &Database, args: &[&str]) {
        let mut first = self.follow(from, to, args).spawn();
        first.wait_output("in sync", short_wait()).await;
        first.signal("INT");
        first.finish(short_wait()).await;
    }

    /// Runs `sterna clone` and asserts that it succeeds and leaves no Sterna objects on the target.
    pub async fn copy(&self, from: &Database, to: &Database, args: &[&str]) -> CommandOutput {
        let finished = self.clone(from, to, args).run().await;
        assert_eq!(
            finished.code, 0,
            "{:?} to {:?}: {finished}",
            from.kind, to.kind
        );
        self.no_leftovers(to).await;
        finished
    }

    /// Asserts that no Sterna objects, prepared transactions or sessions remain for `database`.
    pub async fn no_leftovers(&self, database: &Database) {
        match database.kind {
            Kind::Sqlite => leftovers::none_in_sqlite(&database.name).await,
            Kind::Mariadb => {
                leftovers::none_in_mariadb(
                    self.mariadb
                        .as_ref()
                        .expect("the test environment was created with MariaDB"),
                )
                .await
            }
            Kind::Mysql9 => {
                leftovers::none_in_mysql9(
                    &self
                        .mysql9
                        .as_ref()
                        .expect("the test environment was created with MySQL 9")
                        .url(""),
                )
                .await;
            }
            Kind::Postgres => leftovers::none_in_postgres(database).await,
        }
    }
}

impl Database {
    /// Runs statements in order in one session.
    pub async fn exec<S: AsRef<str>>(&self, statements: &[S]) {
        match self.kind {
            Kind::Sqlite => {
                let all: Vec<&str> = statements.iter().map(AsRef::as_ref).collect();
                crate::data::dataset::sqlite_exec(&self.name, &all.join(";\n")).await;
            }
            Kind::Mariadb | Kind::Mysql9 => mysql_exec(&self.url, statements).await,
            Kind::Postgres => {
                let mut conn = self.pg().await;
                for statement in statements {
                    let statement = statement.as_ref();
                    let sql = sqlx::AssertSqlSafe(statement.to_owned());
                    if let Err(error) = sqlx::raw_sql(sql).execute(&mut conn).await {
                        panic!("{error}: {}", truncate_sql(statement));
                    }
                }
                let _ = conn.close().await;
            }
        }
    }

    /// Runs a query and returns whether its first value is true or 1. Returns the server's error if
    /// the query fails.
    pub async fn query_bool(&self, statement: &str) -> Result<bool, String> {
        let first = match self.kind {
            Kind::Sqlite => {
                let mut conn = crate::oracle::open_sqlite(&self.name).await;
                let sql = sqlx::AssertSqlSafe(statement.to_owned());
                let answer = sqlx::query_scalar::<_, Option<i64>>(sql).fetch_optional(&mut conn);
                let answer = answer.await.map_err(|error| error.to_string())?;
                answer.flatten().map(|number| number.to_string())
            }
            Kind::Mariadb | Kind::Mysql9 => {
                let mut conn = connect_mysql(&self.url).await;
                let answer = conn.query_first::<Option<String>, _>(statement).await;
                let _ = conn.disconnect().await;
                answer.map_err(|error| error.to_string())?.flatten()
            }
            Kind::Postgres => {
                let server = shared_postgres();
                Some(server.try_sql(&self.name, statement)?.trim().to_owned())
            }
        };
        Ok(matches!(first.as_deref(), Some("1" | "t")))
    }

    /// Runs a script that may use commands of the engine's command-line client, such as `DELIMITER`
    /// or `\copy`.
    pub async fn script(&self, text: &str) {
        match self.kind {
            Kind::Sqlite => crate::data::dataset::sqlite_exec(&self.name, text).await,
            Kind::Mariadb | Kind::Mysql9 => {
                let port = self.port();
                let args = ["--no-defaults", "-h127.0.0.1", "-uroot", "--binary-mode"];
                let mut command = Command::new("mariadb");
                command.args(args).arg(format!("-P{port}"));
                command.args([
                    "--default-character-set=utf8mb4",
                    "--max-allowed-packet=64M",
                ]);
                run_with_stdin(command.arg(&self.name), text);
            }
            Kind::Postgres => {
                shared_postgres().sql(&self.name, text);
            }
        }
    }

    /// Opens a connection to this PostgreSQL database.
    pub async fn pg(&self) -> sqlx::PgConnection {
        let url = self.url.split('?').next().unwrap_or_default();
        match sqlx::PgConnection::connect(url).await {
            Ok(conn) => conn,
            Err(error) => panic!("cannot connect to the test PostgreSQL server: {error}"),
        }
    }

    pub fn port(&self) -> &str {
        let after = self.url.split("127.0.0.1:").nth(1).unwrap_or_default();
        after.split('/').next().unwrap_or_default()
    }
}

/// Runs statements as root in one session whose SQL mode allows invalid dates and zero
/// AUTO_INCREMENT values.
pub async fn mysql_exec<S: AsRef<str>>(url: &str, statements: &[S]) {
    let mut conn = connect_mysql(url).await;
    for statement in statements {
        let statement = statement.as_ref();
        if let Err(error) = conn.query_drop(statement).await {
            panic!("{error}: {}", truncate_sql(statement));
        }
    }
    let _ = conn.disconnect().await;
}

/// Opens a MySQL or MariaDB connection with the session settings of the tests.
pub async fn connect_mysql(url: &str) -> mysql_async::Conn {
    let opts = mysql_async::OptsBuilder::from_opts(
        mysql_async::Opts::from_url(url).expect("a valid test URL"),
    );
    let opts = opts
        .prefer_socket(false)
        .max_allowed_packet(Some(256 << 20));
    let mut conn = match mysql_async::Conn::new(opts).await {
        Ok(conn) => conn,
        Err(error) => panic!("cannot connect to the test server at {url}: {error}"),
    };
    let session = "SET sql_mode = 'NO_AUTO_VALUE_ON_ZERO,ALLOW_INVALID_DATES,STRICT_ALL_TABLES', \
                   time_zone = '+00:00', group_concat_max_len = 1000000";
    conn.query_drop(session).await.expect("a session");
    conn
}

fn run_with_stdin(command: &mut Command, text: &str) {
    let file = tempfile::NamedTempFile::new().expect("a temporary file");
    std::fs::write(file.path(), text).expect("writable");
    let input = std::fs::File::open(file.path()).expect("just written");
    let output = command.stdin(input).stdout(Stdio::null()).output();
    let output = output.unwrap_or_else(|error| panic!("{command:?}: {error}"));
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{command:?}: {stderr}");
}

fn truncate_sql(statement: &str) -> String {
    statement.chars().take(300).collect()
}
