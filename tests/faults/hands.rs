//! Engine-independent control of test database servers: stopping and starting them, listing and
//! killing sessions, and running statements as the administrator.

use mysql_async::prelude::Queryable;
use sqlx::Row;

use super::pool::Server;
use super::scene::Scene;
use crate::harness::lab::{Database, Kind, mysql};
use crate::harness::oracle;
use crate::harness::wait::{secs, until};

/// A server session other than the caller's.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Client {
    pub id: u64,
    /// Whether the session is executing a statement.
    pub busy: bool,
}

impl Server {
    pub fn is_postgres(&self) -> bool {
        matches!(self, Server::Postgres(_))
    }

    /// Kills the server with SIGKILL. [`Server::run`] restarts it.
    pub fn kill(&mut self) {
        match self {
            Server::Mariadb(server) => server.kill(),
            Server::Mysql9(server) => server.kill(),
            Server::Postgres(server) => server.kill(),
        }
    }

    /// Kills the server unless it has already exited.
    pub fn kill_if_running(&mut self) {
        match self {
            Server::Postgres(server) if !server.is_running() => {}
            _ => self.kill(),
        }
    }

    /// Shuts the server down cleanly. [`Server::run`] restarts it.
    pub async fn stop(&mut self) {
        match self {
            Server::Mariadb(server) => server.stop().await,
            Server::Mysql9(server) => server.stop(),
            Server::Postgres(server) => server.stop(),
        }
    }

    /// Starts the server on its existing data and waits until it accepts connections.
    pub async fn run(&mut self) {
        match self {
            Server::Mariadb(server) => server.run().await,
            Server::Mysql9(server) => server.run(),
            Server::Postgres(server) => server.restart(),
        }
    }

    /// Returns the database used for server-wide administrative statements.
    fn home(&self) -> Database {
        let (kind, name) = match self {
            Server::Mariadb(_) => (Kind::Mariadb, ""),
            Server::Mysql9(_) => (Kind::Mysql9, ""),
            Server::Postgres(_) => (Kind::Postgres, "postgres"),
        };
        Database {
            kind,
            url: self.url(name),
            name: name.to_owned(),
        }
    }

    /// Runs statements as the administrator. Panics with the server's error message if one fails.
    pub async fn exec(&self, statements: &[&str]) {
        self.home().exec(statements).await;
    }

    /// Returns all client sessions except the caller's.
    pub async fn clients(&self) -> Vec<Client> {
        let sql = if self.is_postgres() {
            "SELECT pid || ' ' || CASE state WHEN 'active' THEN 'busy' ELSE '' END \
                 FROM pg_stat_activity WHERE pid <> pg_backend_pid() \
                 AND backend_type = 'client backend' AND state IS NOT NULL"
        } else {
            "SELECT CONCAT(id, ' ', IF(command = 'Sleep', '', 'busy')) \
                 FROM information_schema.processlist WHERE id <> CONNECTION_ID() \
                 AND command NOT IN ('Daemon', 'Binlog Dump') \
                 AND user NOT IN ('system user', 'event_scheduler', 'unauthenticated user')"
        };
        let client = |row: String| {
            let (id, does) = row.split_once(' ')?;
            Some(Client {
                id: id.parse().ok()?,
                busy: does == "busy",
            })
        };
        let rows = texts(&self.home(), sql).await;
        rows.into_iter().filter_map(client).collect()
    }

    /// Cancels the session's current statement. Returns whether the session existed.
    pub async fn kill_query(&self, client: &Client) -> bool {
        self.end(client, "KILL QUERY", "pg_cancel_backend").await
    }

    /// Terminates the session. Returns whether it existed.
    pub async fn kill_session(&self, client: &Client) -> bool {
        self.end(client, "KILL CONNECTION", "pg_terminate_backend")
            .await
    }

    async fn end(&self, client: &Client, kill: &str, function: &str) -> bool {
        let home = self.home();
        if self.is_postgres() {
            let sql = format!("SELECT {function}({})::text", client.id);
            return texts(&home, &sql).await == ["true"];
        }
        // MySQL returns an error if the session has already ended.
        let mut conn = mysql(&home.url).await;
        let killed = conn.query_drop(format!("{kill} {}", client.id)).await;
        let _ = conn.disconnect().await;
        killed.is_ok()
    }
}

/// Runs a query and returns the first column of each row as text.
pub async fn texts(database: &Database, sql: &str) -> Vec<String> {
    match database.kind {
        Kind::Mariadb | Kind::Mysql9 => {
            let mut conn = mysql(&database.url).await;
            let rows = conn.query::<String, _>(sql).await;
            let _ = conn.disconnect().await;
            rows.unwrap_or_else(|error| panic!("{error}: {sql}"))
        }
        Kind::Postgres => {
            let mut conn = database.pg().await;
            let rows = sqlx::query_scalar::<_, String>(sqlx::AssertSqlSafe(sql.to_owned()));
            let rows = rows.fetch_all(&mut conn).await;
            rows.unwrap_or_else(|error| panic!("{error}: {sql}"))
        }
        Kind::Sqlite => {
            let mut conn = oracle::sqlite(&database.name).await;
            let rows = sqlx::query(sqlx::AssertSqlSafe(sql.to_owned()));
            let rows = rows.fetch_all(&mut conn).await;
            let rows = rows.unwrap_or_else(|error| panic!("{error}: {sql}"));
            let text = |row: &sqlx::sqlite::SqliteRow| row.get_unchecked::<String, _>(0);
            rows.iter().map(text).collect()
        }
    }
}

/// A test connection that keeps its locks and open transaction until it is closed.
pub enum Holder {
    Mysql(mysql_async::Conn),
    Postgres(sqlx::PgConnection),
    Sqlite(sqlx::SqliteConnection),
}

impl Holder {
    pub async fn of(database: &Database) -> Holder {
        match database.kind {
            Kind::Mariadb | Kind::Mysql9 => Holder::Mysql(mysql(&database.url).await),
            Kind::Postgres => Holder::Postgres(database.pg().await),
            Kind::Sqlite => {
                use sqlx::{ConnectOptions, sqlite::SqliteConnectOptions};
                let options = SqliteConnectOptions::new().filename(&database.name);
                let options = options.busy_timeout(secs(300));
                Holder::Sqlite(options.connect().await.expect("the test opens the file"))
            }
        }
    }

    /// Connects, or returns `None` if the server refuses the connection.
    pub async fn try_of(database: &Database) -> Option<Holder> {
        match database.kind {
            Kind::Mariadb | Kind::Mysql9 => {
                let opts = mysql_async::Opts::from_url(&database.url).expect("a URL of ours");
                let opts = mysql_async::OptsBuilder::from_opts(opts).prefer_socket(false);
                let conn = mysql_async::Conn::new(opts).await.ok()?;
                Some(Holder::Mysql(conn))
            }
            Kind::Postgres => {
                use sqlx::Connection;
                let url = database.url.split('?').next().unwrap_or_default();
                let conn = sqlx::PgConnection::connect(url).await.ok()?;
                Some(Holder::Postgres(conn))
            }
            Kind::Sqlite => Some(Holder::of(database).await),
        }
    }

    /// Runs a statement. The error contains the server's message.
    pub async fn run(&mut self, sql: &str) -> Result<(), String> {
        let text = sqlx::AssertSqlSafe(sql.to_owned());
        let done = match self {
            Holder::Mysql(conn) => conn.query_drop(sql).await.map_err(|e| e.to_string()),
            Holder::Postgres(conn) => {
                let ran = sqlx::raw_sql(text).execute(conn).await;
                ran.map(|_| ()).map_err(|e| e.to_string())
            }
            Holder::Sqlite(conn) => {
                let ran = sqlx::raw_sql(text).execute(conn).await;
                ran.map(|_| ()).map_err(|e| e.to_string())
            }
        };
        done.map_err(|said| format!("{said}: {sql}"))
    }

    /// Closes the connection, which releases its locks.
    pub async fn let_go(self) {
        use sqlx::Connection;
        match self {
            Holder::Mysql(conn) => {
                let _ = conn.disconnect().await;
            }
            Holder::Postgres(conn) => {
                let _ = conn.close().await;
            }
            Holder::Sqlite(conn) => {
                let _ = conn.close().await;
            }
        }
    }
}

/// Waits for `time`, to keep a fault in effect for that long.
pub async fn pass(time: std::time::Duration) {
    let started = std::time::Instant::now();
    until("time to pass", time + secs(10), || async {
        (started.elapsed() >= time).then_some(())
    })
    .await;
}

/// Restarts every coordinator that has exited, with no fault point armed.
pub fn start_again(scene: &mut Scene) {
    for index in 0..scene.cluster.coordinators.len() {
        let process = &mut scene.cluster.coordinators[index].process;
        let ended = process.as_mut().is_none_or(|process| !process.is_running());
        if ended {
            scene.cluster.set_coordinator_env(&[]);
            scene.cluster.start_coordinator(index);
        }
    }
}
