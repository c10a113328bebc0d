//! An application connection to any engine. It distinguishes key, constraint and type violations,
//! which applications rely on, from other errors such as invalid syntax.

use mysql_async::prelude::Queryable;
use sqlx::{Connection, Row};
use test_support::test_env::{self, Database, Kind};

pub enum AppSession {
    Postgres(sqlx::PgConnection),
    Mysql(mysql_async::Conn),
    Sqlite(sqlx::SqliteConnection),
}

#[derive(Debug, PartialEq)]
pub enum StatementOutcome {
    /// The first value of the result is true or 1.
    Yes,
    /// The statement succeeded and returned another value or no rows.
    Done,
    Refused,
    Failed(String),
}

impl AppSession {
    pub async fn open(database: &Database) -> AppSession {
        match database.kind {
            Kind::Postgres => AppSession::Postgres(database.pg().await),
            Kind::Mariadb | Kind::Mysql9 => {
                AppSession::Mysql(test_env::connect_mysql(&database.url).await)
            }
            Kind::Sqlite => {
                let options = sqlx::sqlite::SqliteConnectOptions::new();
                let options = options.filename(&database.name).foreign_keys(true);
                let opened = sqlx::SqliteConnection::connect_with(&options).await;
                AppSession::Sqlite(opened.expect("the database file should exist"))
            }
        }
    }

    pub async fn execute(&mut self, sql: &str) -> StatementOutcome {
        let raw = sqlx::raw_sql(sqlx::AssertSqlSafe(sql.to_owned()));
        let outcome = |yes: Option<bool>| match yes {
            Some(true) => StatementOutcome::Yes,
            _ => StatementOutcome::Done,
        };
        match self {
            AppSession::Postgres(conn) => match raw.fetch_all(conn).await {
                Ok(rows) => outcome(rows.first().and_then(|row| row.try_get(0).ok())),
                // SQLSTATE classes 22 (data exception) and 23 (integrity constraint violation).
                Err(error) if matches!(database_error_code(&error).get(..2), Some("22" | "23")) => {
                    StatementOutcome::Refused
                }
                Err(error) => StatementOutcome::Failed(error.to_string()),
            },
            AppSession::Sqlite(conn) => match raw.fetch_all(conn).await {
                Ok(rows) => outcome(rows.first().map(|row| matches!(row.try_get(0), Ok(1_i64)))),
                // SQLITE_CONSTRAINT with any extended code.
                Err(error)
                    if database_error_code(&error)
                        .parse()
                        .is_ok_and(|n: u32| n % 256 == 19) =>
                {
                    StatementOutcome::Refused
                }
                Err(error) => StatementOutcome::Failed(error.to_string()),
            },
            AppSession::Mysql(conn) => match conn.query_first::<mysql_async::Row, _>(sql).await {
                Ok(row) => outcome(row.map(|row| matches!(row.get_opt(0), Some(Ok(1_i64))))),
                // Constraint violation (23000), value out of range (1264), invalid ENUM value
                // (1265) or MySQL CHECK violation (3819).
                Err(mysql_async::Error::Server(error))
                    if error.state == "23000" || [1264, 1265, 3819].contains(&error.code) =>
                {
                    StatementOutcome::Refused
                }
                Err(error) => StatementOutcome::Failed(error.to_string()),
            },
        }
    }

    pub async fn close(self) {
        match self {
            AppSession::Postgres(conn) => drop(conn.close().await),
            AppSession::Mysql(conn) => drop(conn.disconnect().await),
            AppSession::Sqlite(conn) => drop(conn.close().await),
        }
    }
}

fn database_error_code(error: &sqlx::Error) -> String {
    let code = error.as_database_error().and_then(|error| error.code());
    code.unwrap_or_default().into_owned()
}
