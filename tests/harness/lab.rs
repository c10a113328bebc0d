//! One way to speak of a database of any kind: make an empty one, run SQL in it, copy it with the
//! real binary. A MariaDB and a MySQL 9 belong to one test at a time; the PostgreSQL server is
//! shared, as everything Sterna keeps there is inside the database. Doesn't judge.

use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Mutex, OnceLock};

use mysql_async::prelude::Queryable;
use sqlx::Connection;

use super::mysql9::Mysql9;
use super::process::{Dir, Finished, Sterna, soon};
use super::server::{self, Lent};
use super::{leftovers, postgres};

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Kind {
    Sqlite,
    Mariadb,
    Mysql9,
    Postgres,
}

impl Kind {
    /// Both speak the MySQL dialect.
    pub fn is_mysql(self) -> bool {
        matches!(self, Kind::Mariadb | Kind::Mysql9)
    }

    /// Whether `sterna` takes the two for one engine.
    pub fn same_engine(self, other: Kind) -> bool {
        self == other || (self.is_mysql() && other.is_mysql())
    }
}

/// The servers a test works with, and its directory.
pub struct Lab {
    pub dir: Dir,
    pub mariadb: Option<Lent>,
    pub mysql9: Option<LentMysql9>,
    pub postgres: Option<&'static postgres::Server>,
}

/// A database of any kind.
#[derive(Clone, Debug)]
pub struct Database {
    pub kind: Kind,
    /// As `sterna` takes it.
    pub url: String,
    /// Its name; a path for SQLite.
    pub name: String,
}

static COUNT: AtomicU32 = AtomicU32::new(0);

/// Idle servers: as many are started as tests need one at once.
static MYSQL9S: Mutex<Vec<Mysql9>> = Mutex::new(Vec::new());

/// A MySQL 9 that belongs to one test.
pub struct LentMysql9(Option<Mysql9>);

impl LentMysql9 {
    /// The URL of a database for `sterna`, as root without a password.
    pub fn url(&self, database: &str) -> String {
        let server = self.0.as_ref().expect("taken only by drop");
        format!("mysql://root@127.0.0.1:{}/{database}", server.port)
    }
}

impl Drop for LentMysql9 {
    /// Back for the next test, unless this one failed.
    fn drop(&mut self) {
        if let Some(server) = self.0.take()
            && !std::thread::panicking()
        {
            MYSQL9S
                .lock()
                .expect("never held across a panic")
                .push(server);
        }
    }
}

/// One that is idle, or a new one; None when MySQL 9 is off.
async fn lend_mysql9() -> Option<LentMysql9> {
    // Asked here, on the test's own thread.
    if !Mysql9::is_wanted() {
        return None;
    }
    let idle = MYSQL9S.lock().expect("never held across a panic").pop();
    let server = match idle {
        Some(server) => server,
        None => {
            { tokio::task::spawn_blocking(Mysql9::start).await }.expect("MySQL 9 starts")?
        }
    };
    let lent = LentMysql9(Some(server));
    // What another test left isn't this one's fault.
    mysql_exec(&lent.url(""), &["DROP DATABASE IF EXISTS sterna"]).await;
    Some(lent)
}

/// The server all tests share, each in databases of its own.
pub fn shared_postgres() -> &'static postgres::Server {
    static SHARED: OnceLock<postgres::Server> = OnceLock::new();
    SHARED.get_or_init(|| postgres::Server::start_shared(&[]))
}

impl Lab {
    /// None when a kind isn't to be tested here (`STERNA_TEST_MYSQL9=off`), which is said aloud.
    pub async fn new(kinds: &[Kind]) -> Option<Lab> {
        let mut lab = Lab {
            dir: Dir::new(),
            mariadb: None,
            mysql9: None,
            postgres: None,
        };
        for kind in kinds {
            match kind {
                Kind::Sqlite => {}
                Kind::Mariadb if lab.mariadb.is_none() => {
                    lab.mariadb = Some(server::lend().await);
                }
                Kind::Mysql9 if lab.mysql9.is_none() => {
                    lab.mysql9 = Some(lend_mysql9().await?);
                }
                Kind::Postgres if lab.postgres.is_none() => {
                    lab.postgres = Some(shared_postgres());
                }
                _ => {}
            }
        }
        Some(lab)
    }

    /// A fresh, empty database; `name` is only a hint for people.
    pub async fn database(&self, kind: Kind, name: &str) -> Database {
        let name = format!("{name}_{}", COUNT.fetch_add(1, Ordering::Relaxed));
        let (name, url) = match kind {
            Kind::Sqlite => {
                let path = self.dir.file(&format!("{name}.db"));
                (path.clone(), format!("sqlite:{path}"))
            }
            Kind::Mariadb => {
                let server = self.mariadb.as_ref().expect("the test environment was created with MariaDB");
                let url = server.create(&name).await;
                (name, url)
            }
            Kind::Mysql9 => {
                let server = self.mysql9.as_ref().expect("the test environment was created with MySQL 9");
                let create = format!("CREATE DATABASE `{name}`");
                mysql_exec(&server.url(""), &[create]).await;
                let url = server.url(&name);
                (name, url)
            }
            Kind::Postgres => {
                let server = self.postgres.expect("the test environment was created with PostgreSQL");
                server.create(&name);
                let url = server.url(&name);
                (name, url)
            }
        };
        Database { kind, url, name }
    }

    /// `sterna clone` of one into the other, with a state directory of its own.
    pub fn clone(&self, from: &Database, to: &Database, args: &[&str]) -> Sterna {
        let number = COUNT.fetch_add(1, Ordering::Relaxed);
        let state = self.dir.file(&format!("state-{number}"));
        Sterna::new(self.dir.path(), &["clone", &from.url, &to.url])
            .args(&["--state-dir", &state, "--progress", "none"])
            .args(args)
    }

    /// `sterna clone --follow` of one into the other, which goes on with what an earlier one left.
    pub fn follow(&self, from: &Database, to: &Database, args: &[&str]) -> Sterna {
        let name = to.name.rsplit('/').next().unwrap_or_default();
        let state = self.dir.file(&format!("follows-{name}"));
        Sterna::new(self.dir.path(), &["clone", &from.url, &to.url])
            .args(&["--follow", "--state-dir", &state, "--progress", "plain"])
            .args(args)
    }

    /// The same, stopped once it is in sync.
    pub async fn follow_a_while(&self, from: &Database, to: &Database, args: &[&str]) {
        let mut first = self.follow(from, to, args).spawn();
        first.says("in sync", soon()).await;
        first.signal("INT");
        first.finish(soon()).await;
    }

    /// Copies and expects success and no leftovers.
    pub async fn copy(&self, from: &Database, to: &Database, args: &[&str]) -> Finished {
        let finished = self.clone(from, to, args).run().await;
        assert_eq!(
            finished.code, 0,
            "{:?} to {:?}: {finished}",
            from.kind, to.kind
        );
        self.no_leftovers(to).await;
        finished
    }

    /// Nothing of ours is left where `database` is.
    pub async fn no_leftovers(&self, database: &Database) {
        match database.kind {
            Kind::Sqlite => leftovers::none_in_sqlite(&database.name).await,
            Kind::Mariadb => leftovers::none_on(self.mariadb.as_ref().expect("the test environment was created with MariaDB")).await,
            Kind::Mysql9 => {
                leftovers::none_at(&self.mysql9.as_ref().expect("the test environment was created with MySQL 9").url("")).await;
            }
            Kind::Postgres => leftovers::none_in_postgres(database).await,
        }
    }
}

impl Database {
    /// Runs statements, one after the other, in one session.
    pub async fn exec<S: AsRef<str>>(&self, statements: &[S]) {
        match self.kind {
            Kind::Sqlite => {
                let all: Vec<&str> = statements.iter().map(AsRef::as_ref).collect();
                super::dataset::sqlite_exec(&self.name, &all.join(";\n")).await;
            }
            Kind::Mariadb | Kind::Mysql9 => mysql_exec(&self.url, statements).await,
            Kind::Postgres => {
                let mut conn = self.pg().await;
                for statement in statements {
                    let statement = statement.as_ref();
                    let sql = sqlx::AssertSqlSafe(statement.to_owned());
                    if let Err(error) = sqlx::raw_sql(sql).execute(&mut conn).await {
                        panic!("{error}: {}", shown(statement));
                    }
                }
                let _ = conn.close().await;
            }
        }
    }

    /// Whether a statement says yes: true or 1 in its first cell. Err = it was refused.
    pub async fn says(&self, statement: &str) -> Result<bool, String> {
        let first = match self.kind {
            Kind::Sqlite => {
                let mut conn = super::oracle::sqlite(&self.name).await;
                let sql = sqlx::AssertSqlSafe(statement.to_owned());
                let answer = sqlx::query_scalar::<_, Option<i64>>(sql).fetch_optional(&mut conn);
                let answer = answer.await.map_err(|error| error.to_string())?;
                answer.flatten().map(|number| number.to_string())
            }
            Kind::Mariadb | Kind::Mysql9 => {
                let mut conn = mysql(&self.url).await;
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

    /// Runs a script of the engine's own client (`DELIMITER`, `\copy`, …).
    pub async fn script(&self, text: &str) {
        match self.kind {
            Kind::Sqlite => super::dataset::sqlite_exec(&self.name, text).await,
            Kind::Mariadb | Kind::Mysql9 => {
                let port = self.port();
                let args = ["--no-defaults", "-h127.0.0.1", "-uroot", "--binary-mode"];
                let mut command = Command::new("mariadb");
                command.args(args).arg(format!("-P{port}"));
                command.args([
                    "--default-character-set=utf8mb4",
                    "--max-allowed-packet=64M",
                ]);
                feed(command.arg(&self.name), text);
            }
            Kind::Postgres => {
                shared_postgres().sql(&self.name, text);
            }
        }
    }

    /// A connection of the test's own to a PostgreSQL database.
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

/// Runs statements as root in one session, in which everything is allowed.
pub async fn mysql_exec<S: AsRef<str>>(url: &str, statements: &[S]) {
    let mut conn = mysql(url).await;
    for statement in statements {
        let statement = statement.as_ref();
        if let Err(error) = conn.query_drop(statement).await {
            panic!("{error}: {}", shown(statement));
        }
    }
    let _ = conn.disconnect().await;
}

/// A connection of the test's own.
pub async fn mysql(url: &str) -> mysql_async::Conn {
    let opts = mysql_async::OptsBuilder::from_opts(
        mysql_async::Opts::from_url(url).expect("a URL of ours"),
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

fn feed(command: &mut Command, text: &str) {
    let file = tempfile::NamedTempFile::new().expect("a temporary file");
    std::fs::write(file.path(), text).expect("writable");
    let input = std::fs::File::open(file.path()).expect("just written");
    let output = command.stdin(input).stdout(Stdio::null()).output();
    let output = output.unwrap_or_else(|error| panic!("{command:?}: {error}"));
    let said = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{command:?}: {said}");
}

fn shown(statement: &str) -> String {
    statement.chars().take(300).collect()
}
