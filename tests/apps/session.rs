//! A connection as an application holds one, to any engine. Tells a statement that a key, a constraint or a
//! type refuses from one that the database doesn't understand: only the first is what applications count on.

use mysql_async::prelude::Queryable;
use sqlx::{Connection, Row};

use crate::harness::lab::{self, Database, Kind};

pub enum Session {
    Postgres(sqlx::PgConnection),
    Mysql(mysql_async::Conn),
    Sqlite(sqlx::SqliteConnection),
}

#[derive(Debug, PartialEq)]
pub enum Answer {
    /// Its first cell is true, or 1.
    Yes,
    /// It ran, and said something else or nothing.
    Done,
    Refused,
    Failed(String),
}

impl Session {
    pub async fn open(database: &Database) -> Session {
        match database.kind {
            Kind::Postgres => Session::Postgres(database.pg().await),
            Kind::Mariadb | Kind::Mysql9 => Session::Mysql(lab::mysql(&database.url).await),
            Kind::Sqlite => {
                let options = sqlx::sqlite::SqliteConnectOptions::new();
                let options = options.filename(&database.name).foreign_keys(true);
                let opened = sqlx::SqliteConnection::connect_with(&options).await;
                Session::Sqlite(opened.expect("the database file should exist"))
            }
        }
    }

    pub async fn send(&mut self, sql: &str) -> Answer {
        let raw = sqlx::raw_sql(sqlx::AssertSqlSafe(sql.to_owned()));
        let said = |yes: Option<bool>| match yes {
            Some(true) => Answer::Yes,
            _ => Answer::Done,
        };
        match self {
            Session::Postgres(conn) => match raw.fetch_all(conn).await {
                Ok(rows) => said(rows.first().and_then(|row| row.try_get(0).ok())),
                // A value that the type hasn't; a constraint.
                Err(error) if matches!(code(&error).get(..2), Some("22" | "23")) => Answer::Refused,
                Err(error) => Answer::Failed(error.to_string()),
            },
            Session::Sqlite(conn) => match raw.fetch_all(conn).await {
                Ok(rows) => said(rows.first().map(|row| matches!(row.try_get(0), Ok(1_i64)))),
                // SQLITE_CONSTRAINT, of any kind.
                Err(error) if code(&error).parse().is_ok_and(|n: u32| n % 256 == 19) => {
                    Answer::Refused
                }
                Err(error) => Answer::Failed(error.to_string()),
            },
            Session::Mysql(conn) => match conn.query_first::<mysql_async::Row, _>(sql).await {
                Ok(row) => said(row.map(|row| matches!(row.get_opt(0), Some(Ok(1_i64))))),
                // A constraint; out of range, no member of the enumeration, MySQL's CHECK.
                Err(mysql_async::Error::Server(error))
                    if error.state == "23000" || [1264, 1265, 3819].contains(&error.code) =>
                {
                    Answer::Refused
                }
                Err(error) => Answer::Failed(error.to_string()),
            },
        }
    }

    pub async fn close(self) {
        match self {
            Session::Postgres(conn) => drop(conn.close().await),
            Session::Mysql(conn) => drop(conn.disconnect().await),
            Session::Sqlite(conn) => drop(conn.close().await),
        }
    }
}

fn code(error: &sqlx::Error) -> String {
    let code = error.as_database_error().and_then(|error| error.code());
    code.unwrap_or_default().into_owned()
}
