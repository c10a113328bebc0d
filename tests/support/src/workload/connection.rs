//! An engine-independent database connection for the workload. It returns errors instead of
//! panicking, because sessions conflict and tests kill servers.

use std::time::Duration;

use mysql_async::prelude::Queryable;
use sqlx::{Connection, Row, ValueRef};

use crate::test_env::{Database, Kind};

/// Statement timeout. It exceeds the longest lock wait on a busy test machine.
const STATEMENT_TIMEOUT: Duration = Duration::from_secs(180);

enum DriverConnection {
    Mysql(mysql_async::Conn),
    Postgres(sqlx::PgConnection),
    Sqlite(sqlx::SqliteConnection),
}

pub struct DbSession {
    kind: Kind,
    session: DriverConnection,
}

impl DbSession {
    pub async fn open(database: &Database) -> Result<DbSession, String> {
        let opened = tokio::time::timeout(STATEMENT_TIMEOUT, open(database)).await;
        let session = opened.map_err(|_| "no answer".to_owned())??;
        let mut link = DbSession {
            kind: database.kind,
            session,
        };
        if database.kind.is_mysql() {
            let set = "SET sql_mode = 'STRICT_ALL_TABLES', time_zone = '+00:00'";
            link.run(set).await?;
        }
        Ok(link)
    }

    pub fn kind(&self) -> Kind {
        self.kind
    }

    /// Runs one statement.
    pub async fn run(&mut self, sql: &str) -> Result<(), String> {
        let ran = tokio::time::timeout(STATEMENT_TIMEOUT, self.execute(sql)).await;
        ran.unwrap_or_else(|_| Err("no answer".to_owned()))
    }

    async fn execute(&mut self, sql: &str) -> Result<(), String> {
        let text = sqlx::AssertSqlSafe(sql.to_owned());
        match &mut self.session {
            DriverConnection::Mysql(conn) => conn.query_drop(sql).await.map_err(|e| e.to_string()),
            DriverConnection::Postgres(conn) => {
                let ran = sqlx::raw_sql(text).execute(conn).await;
                ran.map(|_| ()).map_err(|e| e.to_string())
            }
            DriverConnection::Sqlite(conn) => {
                let ran = sqlx::raw_sql(text).execute(conn).await;
                ran.map(|_| ()).map_err(|e| e.to_string())
            }
        }
    }

    /// Runs a query with integer columns and returns its rows. NULL is returned as 0.
    pub async fn query_ints(&mut self, sql: &str) -> Result<Vec<Vec<i64>>, String> {
        let read = tokio::time::timeout(STATEMENT_TIMEOUT, self.query(sql)).await;
        read.unwrap_or_else(|_| Err("no answer".to_owned()))
    }

    async fn query(&mut self, sql: &str) -> Result<Vec<Vec<i64>>, String> {
        let text = sqlx::AssertSqlSafe(sql.to_owned());
        match &mut self.session {
            DriverConnection::Mysql(conn) => {
                let rows: Vec<mysql_async::Row> =
                    conn.query(sql).await.map_err(|e| e.to_string())?;
                let cell = |value: mysql_async::Value| match value {
                    mysql_async::Value::Bytes(text) => {
                        parse_integer(&String::from_utf8_lossy(&text))
                    }
                    _ => 0,
                };
                let row = |row: mysql_async::Row| row.unwrap().into_iter().map(cell).collect();
                Ok(rows.into_iter().map(row).collect())
            }
            DriverConnection::Postgres(conn) => {
                let rows = sqlx::raw_sql(text).fetch_all(conn).await;
                let rows = rows.map_err(|e| e.to_string())?;
                let cell = |row: &sqlx::postgres::PgRow, i: usize| {
                    let raw = row.try_get_raw(i).expect("counted");
                    if raw.is_null() {
                        0
                    } else {
                        parse_integer(
                            raw.as_str()
                                .expect("the simple query protocol returns text"),
                        )
                    }
                };
                let row =
                    |row: &sqlx::postgres::PgRow| (0..row.len()).map(|i| cell(row, i)).collect();
                Ok(rows.iter().map(row).collect())
            }
            DriverConnection::Sqlite(conn) => {
                let rows = sqlx::raw_sql(text).fetch_all(conn).await;
                let rows = rows.map_err(|e| e.to_string())?;
                let row = |row: &sqlx::sqlite::SqliteRow| {
                    (0..row.len()).map(|i| row.get_unchecked(i)).collect()
                };
                Ok(rows.iter().map(row).collect())
            }
        }
    }

    pub async fn is_alive(&mut self) -> bool {
        self.query_ints("SELECT 1").await.is_ok()
    }

    pub async fn close(self) {
        let close = async {
            match self.session {
                DriverConnection::Mysql(conn) => drop(conn.disconnect().await),
                DriverConnection::Postgres(conn) => drop(conn.close().await),
                DriverConnection::Sqlite(conn) => drop(conn.close().await),
            }
        };
        // The connection may already be closed.
        let _ = tokio::time::timeout(STATEMENT_TIMEOUT, close).await;
    }
}

fn parse_integer(text: &str) -> i64 {
    let whole = text.split('.').next().unwrap_or_default();
    match whole.parse() {
        Ok(number) => number,
        Err(_) => panic!("{text:?} is not a number"),
    }
}

async fn open(database: &Database) -> Result<DriverConnection, String> {
    match database.kind {
        Kind::Mariadb | Kind::Mysql9 => {
            let opts = mysql_async::Opts::from_url(&database.url).map_err(|e| e.to_string())?;
            let opts = mysql_async::OptsBuilder::from_opts(opts)
                .prefer_socket(false)
                .max_allowed_packet(Some(256 << 20));
            let conn = mysql_async::Conn::new(opts).await;
            conn.map(DriverConnection::Mysql).map_err(|e| e.to_string())
        }
        Kind::Postgres => {
            let url = database.url.split('?').next().unwrap_or_default();
            let conn = sqlx::PgConnection::connect(url).await;
            conn.map(DriverConnection::Postgres)
                .map_err(|e| e.to_string())
        }
        Kind::Sqlite => {
            use sqlx::ConnectOptions;
            use sqlx::sqlite::SqliteConnectOptions;
            let options = SqliteConnectOptions::new().filename(&database.name);
            let options = options.busy_timeout(Duration::from_secs(120));
            let conn = options.connect().await;
            conn.map(DriverConnection::Sqlite)
                .map_err(|e| e.to_string())
        }
    }
}
